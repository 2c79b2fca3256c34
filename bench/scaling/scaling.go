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
	"github.com/stavedb/stave/internal/base/platform"
)

const (
	database  = "scale"
	partition = "p"
	// Every partition has this many buckets, with this many replicas on this many tablet servers.
	buckets  = 4
	replicas = 3
	servers  = 6
	// perCommand is the number of partitions per command when filling a table. perTable is the
	// number of partitions per table in Tables.
	perCommand = 1000
	perTable   = 10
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
	opts Options
	*cluster.Cluster
	client *client.Client
	// directConn is a connection to the first node, for long streams. The client would close
	// its connection if the busy node missed a health check.
	directConn *grpc.ClientConn
	point      *Point
	// loadedAt is the time at which the last partition was created.
	loadedAt   time.Time
	partitions int
}

// step measures one or more columns and records them in the testbed's point.
type step func(ctx context.Context, b *testbed) error

// measure starts a fresh cluster and runs the steps on it until one fails.
func (o Options) measure(ctx context.Context, size int, shape cluster.Shape, steps ...step) Point {
	p := Point{Size: size, Values: map[Column]float64{}}
	p.Err = o.runSteps(ctx, shape, &p, steps)
	return p
}

func (o Options) runSteps(ctx context.Context, shape cluster.Shape, point *Point, steps []step) (err error) {
	c, err := cluster.Start(ctx, cluster.Stave, o.Programs, o.Dir, shape)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	b := &testbed{opts: o, Cluster: c, point: point}
	b.client, err = client.New(c.Endpoints(), client.WithTimeout(slowTimeout))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.client.Close()) }()

	b.directConn, err = b.dial(0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.directConn.Close()) }()

	for _, s := range steps {
		if err := s(ctx, b); err != nil {
			return errors.Join(err, context.Cause(ctx))
		}
	}
	return nil
}

// dial returns a connection to one node that bypasses the client.
func (b *testbed) dial(node int) (*grpc.ClientConn, error) {
	return grpc.NewClient(b.Endpoints()[node], grpc.WithTransportCredentials(insecure.NewCredentials()))
}

func (b *testbed) do(ctx context.Context, cmd catalog.Command) error {
	if _, err := b.client.Do(ctx, cmd); err != nil {
		return fmt.Errorf("%s: %w", cmd.Kind(), err)
	}
	return nil
}

// run calls op from all callers. Any failed call fails the measurement.
func (b *testbed) run(ctx context.Context, warmup time.Duration, op load.Op) (load.Result, error) {
	r := load.Run(ctx, load.Options{Callers: Callers, Warmup: warmup, Duration: b.opts.Duration, Timeout: callTimeout}, op)
	if r.Errors == 0 && r.Completed == 0 {
		return r, errors.New("no call completed")
	}
	return r, r.First
}

// recordMedian records the median duration of f in milliseconds. It calls f the given number of times, but
// stops early once the calls have taken as long as a throughput measurement.
func (b *testbed) recordMedian(c Column, times int, f func(i int) error) error {
	var all []time.Duration
	begin := time.Now()
	for {
		start := time.Now()
		if err := f(len(all)); err != nil {
			return fmt.Errorf("%s: %w", c.Name, err)
		}
		all = append(all, time.Since(start))

		if len(all) >= times || time.Since(begin) >= b.opts.Duration {
			break
		}
	}

	slices.Sort(all)
	b.record(c, load.Quantile(all, 0.5))
	return nil
}

func (b *testbed) record(c Column, d time.Duration) { b.point.Values[c] = d.Seconds() * 1000 }

// recordResident records the highest resident memory among the nodes.
func recordResident(c Column) step {
	return func(_ context.Context, b *testbed) error {
		all, err := b.Resident()
		if err != nil {
			return err
		}

		b.point.Values[c] = float64(slices.Max(all)) / 1e6
		return nil
	}
}

func settle(ctx context.Context, b *testbed) error {
	return platform.Sleep(ctx, b.opts.Settle+time.Duration(b.partitions)*time.Microsecond)
}
