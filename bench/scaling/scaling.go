// Package scaling measures how a Stave cluster behaves as the number of partitions, tables or nodes
// grows, and fits the growth of each operation. It does not run other systems.
package scaling

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/load"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
)

const (
	database  = "scale"
	partition = "p"
	// Every partition has this many buckets, with this many replicas on this many tablet servers.
	buckets, replicas, servers = 4, 3, 6
	// perCommand is the number of partitions per command when filling a table. perTable is the
	// number of partitions per table in Tables.
	perCommand, perTable = 1000, 10
	// Callers is the number of concurrent callers in a throughput measurement. They share one client.
	Callers     = 64
	callTimeout = 30 * time.Second
	// slowTimeout is the timeout of other calls, some of which rewrite every partition.
	slowTimeout = 5 * time.Minute
	// quota has room for the largest table, whatever the default quota on this machine is.
	quota = 8 << 30
)

// Options configures the measurements.
type Options struct {
	Programs cluster.Programs
	// Dir is the data directory for the servers. It must be on a real disk to include the cost of
	// fsync.
	Dir string
	// Duration is the duration of each throughput measurement.
	Duration time.Duration
	// Settle is how long a cluster is idle before its memory is measured. A second is added for
	// each million partitions, because releasing memory takes a garbage collection.
	Settle time.Duration
	// SnapshotWait is the minimum time between loading a large state and the idle period. It allows
	// each node to start the snapshot that is due.
	SnapshotWait time.Duration
}

// testbed is a running cluster with a client.
type testbed struct {
	o Options
	*cluster.Cluster
	c *client.Client
	// The plain field is a connection to the first node, for long streams. The client would close
	// its connection if the busy node missed a health check.
	plain *grpc.ClientConn
	point *Point
	// The loaded field is the time at which the last partition was created, and the partitions
	// field is the number of partitions.
	loaded     time.Time
	partitions int
}

// step measures one or more columns and records them in the testbed's point.
type step func(ctx context.Context, b *testbed) error

// measure starts a fresh cluster and runs the steps on it until one fails.
func (o Options) measure(ctx context.Context, size int, shape cluster.Shape, steps ...step) Point {
	p := Point{Size: size, Values: map[Column]float64{}}
	p.Err = func() (err error) {
		c, err := cluster.Start(ctx, cluster.Stave, o.Programs, o.Dir, shape)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, c.Close()) }()

		b := &testbed{o: o, Cluster: c, point: &p}
		b.c, err = client.New(c.Endpoints(), client.WithTimeout(slowTimeout))
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, b.c.Close()) }()

		b.plain, err = b.dial(0)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, b.plain.Close()) }()

		for _, s := range steps {
			if err := s(ctx, b); err != nil {
				return errors.Join(err, context.Cause(ctx))
			}
		}
		return nil
	}()
	return p
}

// dial returns a connection to one node that bypasses the client.
func (b *testbed) dial(node int) (*grpc.ClientConn, error) {
	return grpc.NewClient(b.Endpoints()[node], grpc.WithTransportCredentials(insecure.NewCredentials()))
}

func (b *testbed) do(ctx context.Context, cmd catalog.Command) error {
	if _, err := b.c.Do(ctx, cmd); err != nil {
		return fmt.Errorf("%s: %w", cmd.Kind(), err)
	}
	return nil
}

// run calls op from all callers. Any failed call fails the measurement.
func (b *testbed) run(ctx context.Context, warmup time.Duration, op load.Op) (load.Result, error) {
	r := load.Run(ctx, load.Options{Callers: Callers, Warmup: warmup, Duration: b.o.Duration, Timeout: callTimeout}, op)
	if r.Errors == 0 && r.Completed == 0 {
		return r, errors.New("no call completed")
	}
	return r, r.First
}

// timed records the median duration of f in milliseconds. It calls f the given number of times, but
// stops early once the calls have taken as long as a throughput measurement.
func (b *testbed) timed(c Column, times int, f func(i int) error) error {
	var all []time.Duration
	for begin := time.Now(); len(all) == 0 || len(all) < times && time.Since(begin) < b.o.Duration; {
		start := time.Now()
		if err := f(len(all)); err != nil {
			return fmt.Errorf("%s: %w", c.Name, err)
		}
		all = append(all, time.Since(start))
	}
	slices.Sort(all)
	b.record(c, load.Quantile(all, 0.5))
	return nil
}

func (b *testbed) record(c Column, d time.Duration) { b.point.Values[c] = d.Seconds() * 1000 }

// resident records the highest resident memory among the nodes.
func resident(c Column) step {
	return func(_ context.Context, b *testbed) error {
		all, err := b.Resident()
		if err == nil {
			b.point.Values[c] = float64(slices.Max(all)) / 1e6
		}
		return err
	}
}

func settle(ctx context.Context, b *testbed) error {
	return load.Sleep(ctx, b.o.Settle+time.Duration(b.partitions)*time.Microsecond)
}
