// Package leases measures the cost of many tablet server leases. It runs three nodes on loopback.
// Each simulated server renews its lease three times per TTL, and sends each renewal as a separate
// request to an arbitrary node. The command prints the CPU usage of each node and the number of log
// entries per second.
package leases

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/syscmd"
)

type options struct {
	stave       string
	dir         string
	servers     int
	connections int
	ttl         time.Duration
	duration    time.Duration
}

// Run implements "bench leases". It exits the process if it cannot parse a flag.
func Run(ctx context.Context, args []string) (err error) {
	var o options
	f := flag.NewFlagSet("bench leases", flag.ExitOnError)
	f.StringVar(&o.stave, "stave", "bin/stave", "path of the stave binary")
	f.StringVar(&o.dir, "dir", os.TempDir(), "directory for the nodes' data")
	f.IntVar(&o.servers, "servers", 10_000, "number of tablet servers")
	f.IntVar(&o.connections, "connections", 100, "number of connections per node, shared by the tablet servers")
	f.DurationVar(&o.ttl, "ttl", 10*time.Second, "lease TTL")
	f.DurationVar(&o.duration, "duration", 30*time.Second, "how long to measure")
	if err := f.Parse(args); err != nil {
		return err
	}
	if o.servers < 1 || o.connections < 1 || o.ttl < time.Second || o.duration < time.Second {
		return errors.New("-servers and -connections must be at least 1, and -ttl and -duration at least 1s")
	}

	o.stave, err = filepath.Abs(o.stave)
	if err != nil {
		return err
	}

	c, err := cluster.Start(ctx, cluster.Stave, cluster.Programs{Stave: o.stave}, o.dir, cluster.Three)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	fleet, err := dial(c.Endpoints(), o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, fleet.close()) }()
	return fleet.measure(ctx, c)
}

// fleet is the set of simulated tablet servers.
type fleet struct {
	options
	endpoints  []string
	registrar  *client.Client
	conns      []*grpc.ClientConn
	registered atomic.Int64
	renewed    atomic.Int64
	failed     atomic.Int64
	lost       atomic.Int64
	firstErr   atomic.Pointer[error] // the first renewal error
}

func dial(endpoints []string, o options) (*fleet, error) {
	registrar, err := client.New(endpoints)
	if err != nil {
		return nil, err
	}

	f := &fleet{options: o, endpoints: endpoints, registrar: registrar}
	for i := range o.connections * len(endpoints) {
		conn, err := grpc.NewClient(endpoints[i%len(endpoints)], grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			return nil, errors.Join(err, f.close())
		}
		f.conns = append(f.conns, conn)
	}
	return f, nil
}

func (f *fleet) close() error {
	errs := []error{f.registrar.Close()}
	for _, c := range f.conns {
		errs = append(errs, c.Close())
	}
	return errors.Join(errs...)
}

// measure starts the servers and waits until all of them are renewing their leases. It then reports
// the difference between two samples.
func (f *fleet) measure(ctx context.Context, c *cluster.Cluster) error {
	ctx, cancel := context.WithCancel(ctx)
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()

	for i := range f.servers {
		all.Go(func() { f.serve(ctx, i) })
	}

	deadline := time.Now().Add(3 * time.Minute)
	for f.registered.Load() < int64(f.servers) {
		if ctx.Err() != nil || time.Now().After(deadline) {
			return fmt.Errorf("only %d of %d servers registered within three minutes", f.registered.Load(), f.servers)
		}
		time.Sleep(100 * time.Millisecond)
	}

	if err := platform.Sleep(ctx, f.ttl); err != nil {
		return err
	}

	before, err := f.takeSample(ctx, c)
	if err != nil {
		return err
	}
	if err := platform.Sleep(ctx, f.duration); err != nil {
		return err
	}

	after, err := f.takeSample(ctx, c)
	if err != nil {
		return err
	}

	return f.report(before, after)
}

func (f *fleet) report(before, after sample) error {
	took := after.takenAt.Sub(before.takenAt).Seconds()
	fmt.Printf("%d tablet servers with a TTL of %s, %d connections, measured for %.1f s\n", f.servers,
		f.ttl, len(f.conns), took)
	fmt.Printf("%.0f renewals/s (%.0f expected), %d failed, %d leases lost\n",
		float64(after.renewed-before.renewed)/took, 3*float64(f.servers)/f.ttl.Seconds(), f.failed.Load(), f.lost.Load())
	if err := f.firstErr.Load(); err != nil {
		fmt.Printf("first error: %v\n", *err)
	}

	fmt.Printf("%.1f log entries/s\n", float64(after.revision-before.revision)/took)
	for i := range f.endpoints {
		role := "follower"
		if f.endpoints[i] == after.leader {
			role = "leader"
		}
		fmt.Printf("n%d, %s: %.1f %% of a core\n", i+1, role, 100*(after.cpu[i]-before.cpu[i]).Seconds()/took)
	}

	if before.leader != after.leader {
		return errors.New("the leader changed during the measurement")
	}
	return nil
}

// sample is a point-in-time reading of the counters.
type sample struct {
	takenAt  time.Time
	leader   string
	revision uint64
	renewed  int64
	cpu      []time.Duration
}

func (f *fleet) takeSample(ctx context.Context, c *cluster.Cluster) (sample, error) {
	st, err := pb.NewClusterClient(f.registrar).Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return sample{}, err
	}
	cpu, err := c.CPUTime()
	h := st.GetHeader()
	return sample{
		takenAt:  time.Now(),
		leader:   h.GetLeader().GetAddress(),
		revision: h.GetRevision(),
		renewed:  f.renewed.Load(),
		cpu:      cpu,
	}, err
}

// serve simulates one tablet server. It registers and then renews its lease periodically until ctx
// is done.
func (f *fleet) serve(ctx context.Context, i int) {
	id := catalog.ServerID(i)
	period := f.ttl / 3
	node := pb.NewPlacementClient(f.conns[i%len(f.conns)])
	lease := f.register(ctx, id)
	f.registered.Add(1)
	next := time.Now().Add(period * time.Duration(i) / time.Duration(f.servers))
	for platform.Sleep(ctx, time.Until(next)) == nil {
		call, cancel := context.WithTimeout(ctx, f.ttl)
		r, err := node.KeepAlive(call, &pb.KeepAliveRequest{Leases: []*pb.Lease{lease}})
		cancel()
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			f.failed.Add(1)
			f.firstErr.CompareAndSwap(nil, &err)
		case len(r.GetLost()) > 0:
			f.lost.Add(1)
			lease = f.register(ctx, id)
		default:
			f.renewed.Add(1)
		}
		next = next.Add(period)
	}
}

func (f *fleet) register(ctx context.Context, id catalog.ServerID) *pb.Lease {
	for {
		r, err := f.registrar.Do(ctx, syscmd.RegisterServer{
			ID: id, DirectoryID: fmt.Sprint("d", id), Listeners: []string{fmt.Sprintf("10.0.0.1:%d", 1+id)},
			TTL: catalog.Millis(f.ttl.Milliseconds()),
		})
		if err == nil {
			return &pb.Lease{ServerId: int32(id), Incarnation: uint64(r.ServerIncarnation)}
		}
		if platform.Sleep(ctx, 100*time.Millisecond) != nil {
			return &pb.Lease{}
		}
	}
}
