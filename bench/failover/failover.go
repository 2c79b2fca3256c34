// Package failover measures how a tablet server's failure affects everything else. It runs Stave
// nodes on loopback, creates partitions with random placements, and lets one server's lease expire
// while a client writes. It prints when the first and the last new leader learned of its election,
// the longest write, and whether any other server missed a renewal or stopped serving.
package failover

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/load"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
)

const (
	table    = "bench.t"
	replicas = 3
	// A client writes a key every writeInterval. Each phase without a failover lasts quietPhase.
	writeInterval = 5 * time.Millisecond
	quietPhase    = 5 * time.Second
)

type options struct {
	stave      string
	dir        string
	voters     int
	servers    int
	full       int
	partitions int
	buckets    int
	group      int
	ttl        time.Duration
}

// Run implements "bench failover". It exits the process if it cannot parse a flag.
func Run(ctx context.Context, args []string) (err error) {
	var o options
	f := flag.NewFlagSet("bench failover", flag.ExitOnError)
	f.StringVar(&o.stave, "stave", "bin/stave", "path of the stave binary")
	f.StringVar(&o.dir, "dir", os.TempDir(), "directory for the nodes' data")
	f.IntVar(&o.voters, "voters", 3, "number of Stave nodes")
	f.IntVar(&o.servers, "servers", 6, "number of tablet servers")
	f.IntVar(&o.full, "full", 1, "number of servers that run package tablet; the others follow the feed but keep no state")
	f.IntVar(&o.partitions, "partitions", 1_000_000, "number of partitions")
	f.IntVar(&o.buckets, "buckets", 4, "number of buckets per partition")
	f.IntVar(&o.group, "group", 1, "number of partitions that are created with the same random placement")
	f.DurationVar(&o.ttl, "ttl", 10*time.Second, "lease TTL")
	if err := f.Parse(args); err != nil {
		return err
	}
	enoughServers := o.servers > replicas && o.servers > o.full
	positive := min(o.voters, o.partitions, o.buckets, o.group) > 0
	if !enoughServers || !positive || o.full < 0 {
		return fmt.Errorf("-servers must be above %d and above -full, and the other numbers must be positive", replicas)
	}

	o.stave, err = filepath.Abs(o.stave)
	if err != nil {
		return err
	}

	shape := cluster.Shape{Voters: o.voters}
	nodes, err := cluster.Start(ctx, cluster.Stave, cluster.Programs{Stave: o.stave}, o.dir, shape)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, nodes.Close()) }()

	c, err := client.New(nodes.Endpoints())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	return o.measure(ctx, c, nodes)
}

func (o *options) measure(ctx context.Context, c *client.Client, nodes *cluster.Cluster) error {
	ctx, cancel := context.WithCancelCause(ctx)
	fleet := &fleet{options: o, nodes: nodes, fail: cancel}
	defer fleet.wg.Wait()
	defer cancel(nil)

	if err := o.fill(ctx, c, fleet); err != nil {
		return errors.Join(err, context.Cause(ctx))
	}

	// Wait for the snapshot that the load has made due.
	if err := platform.Sleep(ctx, min(30*time.Second, time.Duration(o.partitions)*30*time.Microsecond)); err != nil {
		return context.Cause(ctx)
	}

	w := &writer{client: c}
	start := time.Now()
	before, err := w.run(ctx, func() (bool, error) { return time.Since(start) > quietPhase, nil })
	if err != nil {
		return err
	}

	fleet.killOne()
	if _, err := w.run(ctx, func() (bool, error) { return fleet.isAboutToExpire(), fleet.sampleCPU() }); err != nil {
		return err
	}

	var finished time.Time
	during, err := w.run(ctx, func() (bool, error) {
		if err := fleet.sampleCPU(); err != nil {
			return false, err
		}
		r, err := pb.NewClusterClient(c).Status(ctx, &pb.StatusRequest{})
		finished = time.Now()
		return r.GetCounts().GetExpiredServers() > 0 && r.GetCounts().GetFailingOverServers() == 0, err
	})
	if err != nil {
		return errors.Join(err, context.Cause(ctx))
	}

	// A feed that lags can still make a lease lapse.
	if err := platform.Sleep(ctx, o.ttl); err != nil {
		return errors.Join(err, context.Cause(ctx))
	}

	fmt.Printf("%d partitions of %d buckets, %d tablet servers, %d nodes\n", o.partitions, o.buckets, o.servers, o.voters)
	fmt.Printf("writes before the failover: %s\nwrites during the failover: %s\n", summarize(before), summarize(during))
	return fleet.report(finished)
}

// fill starts the tablet servers and creates the partitions.
func (o *options) fill(ctx context.Context, c *client.Client, fleet *fleet) error {
	for _, cmd := range []catalog.Command{
		catalog.SetLimits{Limits: catalog.Limits{
			Partitions: catalog.MaxLimits().Partitions, Bytes: catalog.MaxLimits().Bytes,
		}},
		catalog.CreateDatabase{Name: "bench"},
		catalog.CreateTable{
			Table: table, Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: "p", Type: "STRING"}},
			PartitionKeys: []string{"p"}, BucketKeys: []string{"id"}, Buckets: catalog.Some(int32(o.buckets)),
			ReplicationFactor: replicas,
		},
	} {
		if _, err := c.Do(ctx, cmd); err != nil {
			return err
		}
	}

	if err := fleet.start(ctx); err != nil {
		return err
	}

	workers := max(2, 256/o.group)
	commands := (o.partitions + o.group - 1) / o.group
	return load.Each(ctx, workers, commands, func(ctx context.Context, i int) error {
		cmd := catalog.CreatePartitions{Table: table, Assignment: make([][]catalog.ServerID, o.buckets)}
		for n := i * o.group; n < min((i+1)*o.group, o.partitions); n++ {
			cmd.Specs = append(cmd.Specs, catalog.PartitionSpec{{Key: "p", Value: fmt.Sprintf("v%09d", n)}})
		}
		r := rand.New(rand.NewPCG(1, uint64(i)))
		for b := range cmd.Assignment {
			for _, id := range r.Perm(o.servers)[:replicas] {
				cmd.Assignment[b] = append(cmd.Assignment[b], catalog.ServerID(id))
			}
		}
		_, err := c.Do(ctx, cmd)
		return err
	})
}

// writer writes one key at a time.
type writer struct{ client *client.Client }

// run writes until the done function, which is polled concurrently, returns true. It returns the
// latency of each write.
func (w *writer) run(ctx context.Context, done func() (bool, error)) (latencies []time.Duration, err error) {
	polling, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	var pollErr error
	wg.Go(func() {
		defer stop()
		for platform.Sleep(polling, 20*time.Millisecond) == nil {
			finished, err := done()
			if finished || err != nil {
				pollErr = err
				return
			}
		}
	})

	for err == nil && platform.Sleep(polling, writeInterval) == nil {
		start := time.Now()
		_, err = w.client.Put(ctx, "key", []byte("value"))
		latencies = append(latencies, time.Since(start))
	}

	stop()
	wg.Wait()
	return latencies, errors.Join(err, pollErr, context.Cause(ctx))
}

func summarize(latencies []time.Duration) string {
	if len(latencies) == 0 {
		return "none"
	}
	slices.Sort(latencies)
	at := func(percent int) time.Duration {
		return latencies[(len(latencies)-1)*percent/100].Round(100 * time.Microsecond)
	}
	return fmt.Sprintf("%d, median %s, p99 %s, longest %s", len(latencies), at(50), at(99), at(100))
}
