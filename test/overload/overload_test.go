// Package overload checks that abusive callers cannot exhaust the nodes of a real cluster, and measures
// how much they delay other callers. See "Overload" in docs/internals/testing.md.
package overload

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
)

var (
	duration = flag.Duration("duration", 0, "how long to attack the cluster; 0 skips the test")
	only     = flag.String("attacks", "", "comma-separated list of attacks to run, or 'none' (default: all but floods)")
	scale    = flag.Float64("scale", 1, "multiplier for the rates of all attacks")
	follower = flag.Bool("follower", false, "attack a follower instead of the leader")
)

const (
	victimTimeout = 5 * time.Second
	leaseTTL      = 10 * time.Second
	blobs         = 128
	blobBytes     = 256 << 10
)

// run holds a cluster, its attackers and its well-behaved callers (victims).
type run struct {
	*cluster
	target  *node
	loops   []func(context.Context)
	victims map[string]*tally
	scale   float64
	// recoveries holds the calls that must succeed once the attacks have ended.
	recoveries             map[string]func(context.Context) error
	keyWrites, znodeWrites ledger
	elections              uint64
}

func skipUnlessRequested(t *testing.T) {
	if *duration == 0 || runtime.GOOS != "linux" {
		t.Skip("needs -duration and Linux")
	}
}

func TestOverload(t *testing.T) {
	skipUnlessRequested(t)
	if os.Getenv(attackerEnv) != "" {
		runAttacks(t, selectAttacks(t, *only))
	} else {
		overload(t, *only, *scale, *duration)
	}
}

// overload attacks a new cluster, and checks what does not depend on the machine's speed. The names have
// the format of the -attacks flag.
func overload(t *testing.T, names string, scale float64, duration time.Duration) *run {
	selected := selectAttacks(t, names)
	r := &run{
		cluster: startCluster(t), scale: scale, victims: map[string]*tally{},
		recoveries: map[string]func(context.Context) error{},
	}
	leader, before := r.leader()
	r.target = leader
	if *follower {
		r.target = r.nodes[(slices.Index(r.nodes, leader)+1)%len(r.nodes)]
	}

	plan := r.prepare(selected)

	ctx, stop := context.WithCancel(t.Context())
	defer time.AfterFunc(duration, stop).Stop() // avoid a context deadline, because it would be sent to the nodes

	start := time.Now()
	var wg sync.WaitGroup
	for _, n := range r.nodes {
		wg.Go(func() { r.watchMemory(ctx, n, stop) })
	}

	wg.Go(func() {
		d := min(duration, time.Minute)
		r.saveProfile(r.target, fmt.Sprint("profile?seconds=", int(d.Seconds())), "cpu", d+victimTimeout)
	})

	for _, loop := range r.loops {
		wg.Go(func() { loop(ctx) })
	}

	r.attack(ctx, names, plan)
	stop()
	wg.Wait()

	t.Logf("attacked %s for %v; victims used %v of CPU time", r.target.id,
		time.Since(start).Round(time.Second), cpuTime(os.Getpid()))
	for _, name := range slices.Sorted(maps.Keys(r.victims)) {
		v := r.victims[name]
		t.Logf("victim %-16s p50 %v, p99 %v, max %v; %v", name, v.percentile(50), v.percentile(99), v.percentile(100), v)
		if err := v.err(); err != nil {
			t.Logf("victim %-16s %v", name, err)
		}
	}

	defer r.checkMemory() // also explains why a node does not recover
	r.awaitRecovery()
	for _, n := range r.nodes {
		r.checkWrites(n)
	}

	for _, c := range testkit.Must(pb.NewClusterClient(r.admin).Status(t.Context(), &pb.StatusRequest{}))(t).GetConditions() {
		t.Logf("condition %s: %s", c.GetCode(), c.GetMessage())
	}

	_, after := r.leader()
	t.Logf("Raft term: %d before the attacks, %d after", before, after)
	r.elections = after - before
	return r
}

// awaitRecovery waits until each victim's call succeeds again.
func (r *run) awaitRecovery() {
	start := time.Now()
	for _, name := range slices.Sorted(maps.Keys(r.recoveries)) {
		testkit.AwaitNoError(r.t, name+" after the attacks", func() error {
			ctx, cancel := context.WithTimeout(r.t.Context(), victimTimeout)
			defer cancel()
			return r.recoveries[name](ctx)
		})
	}
	r.t.Logf("all victims recovered within %v", time.Since(start).Round(time.Millisecond))
}

func selectAttacks(t *testing.T, names string) (selected []attack) {
	all := append(attacks(), zooKeeperAttacks()...)
	if names == "" {
		return all
	}

	all = append(all, floods()...)
	for name := range strings.SplitSeq(names, ",") {
		if i := slices.IndexFunc(all, func(a attack) bool { return a.name == name }); i >= 0 {
			selected = append(selected, all[i])
		} else if name != "none" {
			t.Fatalf("unknown attack %q: see attacks_test.go", name)
		}
	}
	return selected
}

func partitionNames() []string { return strings.Split("abcdefghijklmnop", "") }

// prepare creates the principals, the victims' request loops and the test data. It sets no quota, so an
// attack may fill the state.
func (r *run) prepare(selected []attack) plan {
	t := r.t
	ctx := r.t.Context()
	own := r.addVictims()
	r.addZooKeeperVictims()
	r.addTablet(r.principal("spare", everywhere(catalog.Tablet)), 2, &tally{})
	p := plan{Raft: r.target.raft, API: r.target.api, HTTP: r.target.http, ZooKeeper: r.target.zooKeeper}
	for i, at := range selected {
		caller := r.principal(at.name, at.permission)
		a := &identity{CertsDir: caller.dir}
		if at.permission.Role == catalog.Tablet {
			a.Lease = r.addTablet(caller, catalog.ServerID(10+i), &tally{})
		}
		p.Attackers = append(p.Attackers, a)
	}

	for _, db := range []string{"data", "wide"} {
		r.do(catalog.CreateDatabase{Name: db})
		r.do(catalog.CreateTable{
			Table: db + ".t", Columns: []catalog.NewColumn{{Name: "p", Type: "STRING"}, {Name: "v", Type: "INT"}},
			PartitionKeys: []string{"p"}, Buckets: catalog.Some[int32](4096),
		})
	}

	for _, name := range partitionNames() {
		r.do(catalog.CreatePartitions{Table: "data.t", Specs: []catalog.PartitionSpec{{{Key: "p", Value: name}}}})
	}

	for i := range blobs {
		r.do(catalog.PutKV{Key: fmt.Sprint("blob/", i), Value: make([]byte, blobBytes)})
	}

	// The victim's tablet server hosts none of the attackers' buckets, because reading those
	// buckets would use most of this process's CPU time.
	testkit.Must(pb.NewPlacementClient(r.admin).TagServers(ctx, &pb.TagServersRequest{
		ServerIds: []int32{int32(own.ID)}, Tag: pb.ServerTag_SERVER_TAG_TEMPORARY_OFFLINE,
	}))(t)

	for _, a := range p.Attackers {
		if a.Lease.ID != 0 {
			feedCtx, cancel := context.WithCancel(ctx)
			b := testkit.Must(testkit.Must(pb.NewPlacementClient(r.admin).Feed(feedCtx, &pb.FeedRequest{
				ServerId: int32(a.Lease.ID), Incarnation: uint64(a.Lease.Incarnation),
			}))(t).Recv())(t).GetActivations()[0]
			cancel()
			state := b.GetState()
			a.Led = &pb.ISRChange{
				Bucket: b.GetBucket(), LeaderEpoch: state.GetLeaderEpoch(), BucketEpoch: state.GetBucketEpoch(),
				CoordinatorEpoch: state.GetCoordinatorEpoch(),
			}
		}
	}
	return p
}

// addTablet registers a tablet server and renews its lease during the run.
func (r *run) addTablet(p *principal, id catalog.ServerID, renewals *tally) catalog.Lease {
	c := pb.NewPlacementClient(r.client(p))
	server := testkit.Must(c.RegisterServer(r.t.Context(), &pb.RegisterServerRequest{
		ServerId: int32(id), DirectoryId: fmt.Sprint("dir", id), Listeners: []string{"CLIENT://127.0.0.1:1"},
		TtlMs: leaseTTL.Milliseconds(),
	}))(r.t).GetServer()
	lease := catalog.Lease{ID: id, Incarnation: catalog.ServerIncarnation(server.GetIncarnation())}
	var wg sync.WaitGroup
	r.t.Cleanup(wg.Wait)
	wg.Go(func() { // start renewing now, because the lease could expire during the setup
		for ctx := r.t.Context(); platform.Sleep(ctx, leaseTTL/3) == nil; {
			sent := time.Now()
			err := renew(ctx, c, lease)
			renewals.addTimed(sent, err)
		}
	})
	return lease
}

// renew renews a lease. Once the lease is lost, it never succeeds again.
func renew(ctx context.Context, c pb.PlacementClient, lease catalog.Lease) error {
	res, err := c.KeepAlive(ctx, &pb.KeepAliveRequest{Leases: wire.LeasesToProto([]catalog.Lease{lease})})
	if len(res.GetLost()) > 0 {
		return catalog.ErrSessionExpired
	}
	return err
}

// addVictim calls f at a fixed rate, even while earlier calls are in flight, so that a longer stall
// affects proportionally more calls.
func (r *run) addVictim(name string, every time.Duration, f func(context.Context) error) {
	v := &tally{}
	r.victims[name] = v
	r.recoveries[name] = f
	r.loops = append(r.loops, func(ctx context.Context) {
		var wg sync.WaitGroup
		defer wg.Wait()
		for platform.Sleep(ctx, every) == nil {
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(r.t.Context(), victimTimeout)
				defer cancel()
				start := time.Now()
				v.addTimed(start, f(ctx))
			})
		}
	})
}

// addVictims adds the well-behaved callers and returns the lease of their tablet server. Feeds,
// Status calls and probes open a new connection to the target each time, so that failover cannot
// hide a lockout.
func (r *run) addVictims() catalog.Lease {
	app := r.client(r.principal("app", everywhere(catalog.Writer)))
	probe := r.operator.anonymous()
	// An overwrite adds no bytes, so it succeeds even when the quota is used up.
	put := catalog.PutKV{Key: "app", Value: make([]byte, 100)}
	testkit.Must(app.Do(r.t.Context(), put))(r.t)
	r.addVictim("put", 25*time.Millisecond, func(ctx context.Context) error {
		res, err := app.Do(ctx, put)
		if err != nil {
			return err
		}
		r.keyWrites.add(res.Version)
		return nil
	})
	r.addVictim("get", 25*time.Millisecond, func(ctx context.Context) error {
		_, _, err := app.KeyValue(ctx, put.Key)
		return err
	})

	tablet := r.principal("tablet", everywhere(catalog.Tablet))
	r.victims["keepalive"] = &tally{}
	lease := r.addTablet(tablet, 1, r.victims["keepalive"])
	placement := pb.NewPlacementClient(r.client(tablet))
	r.recoveries["lease"] = func(ctx context.Context) error { return renew(ctx, placement, lease) }

	r.addVictim("feed", 3*time.Second, func(ctx context.Context) error {
		conn := tablet.dial(r.target)
		defer conn.Close()
		stream, err := pb.NewPlacementClient(conn).Feed(ctx, &pb.FeedRequest{
			ServerId: int32(lease.ID), Incarnation: uint64(lease.Incarnation),
		})
		for res := (&pb.FeedResponse{More: true}); err == nil && res.GetMore(); {
			res, err = stream.Recv()
		}
		return err
	})

	r.addVictim("status", time.Second, func(ctx context.Context) error {
		conn := r.operator.dial(r.target)
		defer conn.Close()
		_, err := pb.NewClusterClient(conn).Status(ctx, &pb.StatusRequest{})
		return err
	})

	r.addVictim("readyz", time.Second, func(ctx context.Context) error {
		return probe.get(ctx, r.target, "/readyz", io.Discard)
	})

	r.addVictim("health", time.Second, func(ctx context.Context) error {
		conn := probe.dial(r.target)
		defer conn.Close()
		res, err := healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{})
		if err == nil && res.GetStatus() != healthpb.HealthCheckResponse_SERVING {
			return outcome(res.GetStatus().String())
		}
		return err
	})
	return lease
}

// outcome is an error whose message is used as its key in a tally.
type outcome string

func (o outcome) Error() string { return string(o) }

func outcomeOf(err error) outcome {
	if err == nil {
		return "OK"
	}
	if st, ok := status.FromError(err); ok {
		err = api.ErrorFromStatus(st)
	}
	if o, ok := errors.AsType[outcome](err); ok {
		return o
	} else if rpc, ok := errors.AsType[*api.RPCError](err); ok {
		return outcome(rpc.Status.String())
	} else if code, ok := errors.AsType[catalog.Code](err); ok {
		return outcome(code.String())
	}
	return "connection_error"
}

// tally counts outcomes and latencies. It is safe for concurrent use.
type tally struct {
	mu        sync.Mutex
	counts    map[outcome]int
	latencies []time.Duration
	firstErr  error
}

func (t *tally) add(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.counts == nil {
		t.counts = map[outcome]int{}
	}
	t.counts[outcomeOf(err)]++
	if t.firstErr == nil && err != nil {
		t.firstErr = fmt.Errorf("first error, at %s: %w", time.Now().Format(time.TimeOnly), err)
	}
}

func (t *tally) addTimed(start time.Time, err error) {
	t.add(err)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.latencies = append(t.latencies, time.Since(start))
}

func (t *tally) percentile(p int) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.latencies) == 0 {
		return 0
	}
	slices.Sort(t.latencies)
	return t.latencies[(len(t.latencies)*p+99)/100-1].Round(time.Millisecond)
}

func (t *tally) totals() (succeeded, total int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.counts[outcomeOf(nil)], len(t.latencies)
}

func (t *tally) err() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.firstErr
}

func (t *tally) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return strings.TrimPrefix(fmt.Sprint(t.counts), "map")
}
