package failover

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
)

// The driver in bench/kafka has the same constants and events.
const (
	// victim is the server that fails.
	victim catalog.ServerID = 0
	// bucketsInUse is the number of buckets, in the middle of the table, whose leaders a client looks up.
	bucketsInUse = 256
	// writeInterval is the time between two unrelated writes.
	writeInterval = 50 * time.Millisecond
	// The nodes are quiet once they use less than quietCPU in quietPeriod, or little more than they did when empty.
	quietPeriod = 700 * time.Millisecond
	quietCPU    = 100 * time.Millisecond
)

// experiment runs the events on a fleet of simulated servers.
type experiment struct {
	*fleet
	admin        *client.Client
	longestWrite atomic.Int64 // in nanoseconds, during the current event
	results      []result
	quietLimit   time.Duration // the CPU time of a quietPeriod below which the nodes are quiet
}

func (o *options) runFleet(ctx context.Context, nodes *cluster.Cluster, c *client.Client) ([]result, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	x := &experiment{fleet: newFleet(o, nodes, cancel), admin: c}
	defer x.wg.Wait()
	defer cancel(nil)

	x.spawn(ctx, x.write)
	for _, step := range []func(context.Context) error{x.create, x.crash, x.comeBack, x.balance, x.drain} {
		if err := step(ctx); err != nil {
			cancel(err)
			return nil, context.Cause(ctx)
		}
	}
	return x.results, nil
}

func (x *experiment) create(ctx context.Context) error {
	for _, s := range x.members {
		if err := s.start(ctx); err != nil {
			return err
		}
	}
	if err := x.measureQuietLimit(ctx); err != nil {
		return err
	}
	if err := x.createPartitions(ctx, x.admin); err != nil {
		return err
	}

	allHosted := func(t *tally) bool { return t.hosted == replicas*len(x.views) }
	if err := x.await(ctx, allHosted); err != nil {
		return err
	}
	return awaitQuiet(ctx, x.cpuTime, x.quietLimit)
}

// measureQuietLimit sets quietLimit. On a slow machine, the unrelated writes alone use more than quietCPU.
func (x *experiment) measureQuietLimit(ctx context.Context) error {
	const periods = 4
	before := x.cpuTime()
	err := platform.Sleep(ctx, periods*quietPeriod)
	idle := (x.cpuTime() - before) / periods
	x.quietLimit = max(quietCPU, idle*3/2)
	return err
}

// mark is a point in the course of an event.
type mark struct {
	name      string
	isReached func(*tally) bool
}

var departureMarks = []mark{
	{"newest", func(t *tally) bool { return t.victimLeadsNewest == 0 }},
	{"leaders", func(t *tally) bool { return t.victimLeads == 0 }},
	{"isrs", func(t *tally) bool { return t.withVictim == 0 }},
}

// crash measures from the expiry of the lease. Until then, a client keeps looking up the buckets in use, as a router
// does.
func (x *experiment) crash(ctx context.Context) error {
	lookups, stopLookups := context.WithCancel(ctx)
	defer stopLookups()
	x.spawn(lookups, func(ctx context.Context) error {
		req := &pb.GetLayoutRequest{Table: table}
		for i := x.inUseFrom / x.buckets; i*x.buckets < x.inUseFrom+bucketsInUse; i++ {
			req.Names = append(req.Names, partitionName(i))
		}
		for platform.Sleep(ctx, time.Second) == nil {
			if _, err := pb.NewCatalogClient(x.admin).GetLayout(ctx, req); err != nil {
				return err
			}
		}
		return nil
	})

	select {
	case <-x.members[victim].crash():
	case <-ctx.Done():
		return ctx.Err()
	}
	stopLookups()

	inUse := mark{"in_use", func(t *tally) bool { return t.victimLeadsInUse == 0 }}
	return x.measure(ctx, "crash", append([]mark{inUse}, departureMarks...), func() error { return nil })
}

func (x *experiment) drain(ctx context.Context) error {
	defer x.members[victim].stop()
	return x.measure(ctx, "drain", departureMarks, func() error {
		_, err := x.admin.Do(ctx, catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(victim)})
		return err
	})
}

// holdLeaderships keeps leaderships from returning to the victim, so that this is an event of its own.
var holdLeaderships = catalog.TagServer{IDs: []catalog.ServerID{victim}, Tag: catalog.TemporaryOffline}

func (x *experiment) comeBack(ctx context.Context) error {
	if _, err := x.admin.Do(ctx, holdLeaderships); err != nil {
		return err
	}

	marks := []mark{{"isrs", func(t *tally) bool { return t.partial == 0 }}}
	return x.measure(ctx, "return", marks, func() error {
		if err := x.members[victim].start(ctx); err != nil {
			return err
		}
		for _, s := range x.members {
			x.spawn(ctx, s.expandISRs)
		}
		return nil
	})
}

func (x *experiment) balance(ctx context.Context) error {
	const balanceDelay = 10 * time.Second
	if err := platform.Sleep(ctx, balanceDelay); err != nil {
		return err
	}

	marks := []mark{{"leaders", func(t *tally) bool { return t.displaced == 0 }}}
	return x.measure(ctx, "balance", marks, func() error {
		release := holdLeaderships
		release.Remove = true
		_, err := x.admin.Do(ctx, release)
		return err
	})
}

// measure starts an event, and records when it reaches each mark and the CPU time that the nodes use for it.
func (x *experiment) measure(ctx context.Context, event string, marks []mark, start func() error) error {
	record := func(name string, d time.Duration) { x.results = append(x.results, result{event, name, d.Seconds()}) }
	if x.profiles != "" {
		saved := make(chan struct{})
		defer func() { <-saved }()
		x.spawn(ctx, func(ctx context.Context) error {
			defer close(saved)
			return x.saveProfile(ctx, event)
		})
	}

	x.longestWrite.Store(0)
	cpuAtStart := x.cpuTime()
	startTime := time.Now()
	var waiting sync.WaitGroup
	times := make([]time.Duration, len(marks))
	for i, m := range marks {
		waiting.Go(func() {
			_ = x.await(ctx, m.isReached) // awaitQuiet reports a cancellation
			times[i] = time.Since(startTime)
		})
	}
	if err := start(); err != nil {
		x.fail(err)
	}
	waiting.Wait()

	cpuAtEnd := x.cpuTime()
	for i, m := range marks {
		record(m.name, times[i])
	}
	record("longest_write", time.Duration(x.longestWrite.Load()))
	record("cpu", cpuAtEnd-cpuAtStart)

	err := awaitQuiet(ctx, x.cpuTime, x.quietLimit)
	record("cpu_afterward", x.cpuTime()-cpuAtEnd)
	return err
}

func (x *experiment) saveProfile(ctx context.Context, event string) error {
	leader, err := x.nodes.Leader(ctx)
	if err != nil {
		return err
	}
	profile, err := x.nodes.Profile(ctx, leader, x.ttl)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(x.profiles, event+".pprof"), profile, 0o644)
}

// cpuTime returns the CPU time that all nodes have used.
func (x *experiment) cpuTime() (sum time.Duration) {
	times, err := x.nodes.CPUTime()
	if err != nil {
		x.fail(err)
	}
	for _, d := range times {
		sum += d
	}
	return sum
}

// awaitQuiet waits until processes have finished their background work, such as snapshots.
func awaitQuiet(ctx context.Context, cpuTime func() time.Duration, limit time.Duration) error {
	for range time.Minute / quietPeriod {
		before := cpuTime()
		if err := platform.Sleep(ctx, quietPeriod); err != nil {
			return err
		}
		if cpuTime()-before < limit {
			break
		}
	}
	return nil
}

func (x *experiment) write(ctx context.Context) error {
	for platform.Sleep(ctx, writeInterval) == nil {
		start := time.Now()
		if _, err := x.admin.Put(ctx, "key", []byte("value")); err != nil {
			return err
		}
		x.longestWrite.Store(max(x.longestWrite.Load(), int64(time.Since(start))))
	}
	return nil
}
