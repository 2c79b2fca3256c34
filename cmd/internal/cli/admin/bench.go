package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/cli/command"
)

// workersPerClient is the number of workers that share one client. Each client has one connection
// per node.
const workersPerClient = 64

// benchFlags configure a benchmark.
type benchFlags struct {
	kinds     []string
	workers   int
	duration  time.Duration
	valueSize int
	batch     bool
}

// benchKinds lists the available workloads in the order in which they run.
var benchKinds = []string{"kv", "partition", "rescale", "read"}

// BenchCommand returns 'stave bench'.
func BenchCommand(inv *command.Invocation) *cobra.Command {
	var f benchFlags
	c := &cobra.Command{
		Use: "bench", Short: "Benchmark writes, reads and rescales",
		Annotations: command.ReadsCluster(),
		Long: `Measure the throughput and latency of a cluster. Each operation is one gRPC call. With
--batch, all workers share one client, which batches pending operations. The benchmark
uses its own database and keys, and deletes them afterward. It needs the operator role,
because it raises the limits of that database.

The workloads are:

  kv          put a key
  partition   create a partition
  rescale     set the bucket count of a table
  read        get a database at the level given by --consistency`,
		Example: "  stave bench --clients 64 --duration 10s --kind kv,read",
		RunE: func(c *cobra.Command, _ []string) error {
			if err := f.check(); err != nil {
				return err
			}
			return runBench(c.Context(), inv, f)
		},
	}

	c.Flags().StringSliceVar(&f.kinds, "kind", benchKinds, "workloads to run: kv, partition, rescale, read")
	c.Flags().IntVar(&f.workers, "clients", 16, "number of concurrent workers")
	c.Flags().DurationVar(&f.duration, "duration", 5*time.Second, "duration of each workload")
	c.Flags().BoolVar(&f.batch, "batch", false, "share one client that batches writes and reads")
	f.valueSize = 128
	command.SizeFlag(c.Flags(), &f.valueSize, "value-size", "value size for the kv workload")
	return c
}

func (f *benchFlags) check() error {
	for _, k := range f.kinds {
		if !slices.Contains(benchKinds, k) {
			return command.Usagef("invalid --kind %q: must be one of %s", k, strings.Join(benchKinds, ", "))
		}
	}

	switch {
	case f.workers < 1 || f.workers > 10_000:
		return command.Usagef("invalid --clients %d: must be between 1 and 10000", f.workers)
	case f.duration < 100*time.Millisecond || f.duration > time.Hour:
		return command.Usagef("invalid --duration %s: must be between 100ms and 1h", f.duration)
	case f.valueSize > catalog.MaxValueBytes:
		return command.Usagef("invalid --value-size %d: must be between 0 and %d", f.valueSize, catalog.MaxValueBytes)
	}
	return nil
}

// benchResult is the JSON output for one workload.
type benchResult struct {
	Kind       string  `json:"kind"`
	Clients    int     `json:"clients"`
	DurationMS int64   `json:"duration_ms"`
	Operations int     `json:"operations"`
	Errors     int     `json:"errors"`
	PerSecond  float64 `json:"per_second"`
	P50US      int64   `json:"p50_us"`
	P90US      int64   `json:"p90_us"`
	P99US      int64   `json:"p99_us"`
	MaxUS      int64   `json:"max_us"`
	FirstError string  `json:"first_error,omitempty"`
}

func runBench(ctx context.Context, inv *command.Invocation, f benchFlags) (err error) {
	b := &bencher{inv: inv, flags: f, database: fmt.Sprintf("bench_%d", time.Now().UnixMicro())}
	defer func() { err = errors.Join(err, b.close()) }()

	if err := b.open(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.remove(context.WithoutCancel(ctx))) }()

	if err := b.prepare(ctx); err != nil {
		return err
	}

	results := []benchResult{}
	var failed error
	for _, kind := range benchKinds {
		if !slices.Contains(f.kinds, kind) {
			continue
		}
		r, err := b.measure(ctx, kind)
		if ctx.Err() != nil {
			return command.Localf("interrupted")
		}
		if r.Operations == 0 && failed == nil {
			failed = err
		}
		results = append(results, r)
	}
	return errors.Join(inv.Show(results, benchGrid(results)), failed)
}

func benchGrid(results []benchResult) *command.Grid {
	g := command.NewGrid("KIND", "CLIENTS", "OPERATIONS", "ERRORS", "OPS/SEC", "P50", "P90", "P99", "MAX")
	us := func(n int64) time.Duration { return time.Duration(n) * time.Microsecond }
	for _, r := range results {
		g.Add(r.Kind, r.Clients, r.Operations, r.Errors, fmt.Sprintf("%.0f", r.PerSecond), us(r.P50US), us(r.P90US),
			us(r.P99US), us(r.MaxUS))
	}
	return g
}

// bencher holds the state of one benchmark run.
type bencher struct {
	inv      *command.Invocation
	flags    benchFlags
	database string
	conns    []*command.Connection
}

func (b *bencher) open() error {
	if b.flags.batch {
		conn, err := b.inv.Connect(client.WithBatching(true))
		if err != nil {
			return err
		}
		b.conns = append(b.conns, conn)
		return nil
	}

	for range (b.flags.workers + workersPerClient - 1) / workersPerClient {
		conn, err := b.inv.Connect()
		if err != nil {
			return err
		}
		b.conns = append(b.conns, conn)
	}
	return nil
}

func (b *bencher) close() error {
	var errs []error
	for _, conn := range b.conns {
		errs = append(errs, conn.Close())
	}
	return errors.Join(errs...)
}

func (b *bencher) table() string { return b.database + ".t" }

// prepare creates the benchmark's database and table, and raises the partition limit to the highest
// allowed value.
func (b *bencher) prepare(ctx context.Context) error {
	ctx, cancel := b.inv.WithTimeout(ctx)
	defer cancel()

	conn := b.conns[0]
	buckets := int32(4)
	_, err := conn.Catalog.CreateDatabase(ctx, &pb.CreateDatabaseRequest{Name: b.database})
	if err != nil {
		return err
	}

	_, err = conn.Cluster.SetLimits(ctx, &pb.SetLimitsRequest{
		Database: b.database, Limits: &pb.Limits{Partitions: catalog.MaxLimits().Partitions},
	})
	if err != nil {
		return err
	}

	_, err = conn.Catalog.CreateTable(ctx, &pb.CreateTableRequest{
		Table: b.table(), Columns: []*pb.NewColumn{{Name: "id", Type: "INT"}, {Name: "p", Type: "STRING"}},
		PartitionKeys: []string{"p"}, BucketKeys: []string{"id"}, Buckets: &buckets,
	})
	return err
}

// purge frees the quota of the benchmark's dropped database.
func (b *bencher) purge(ctx context.Context) error {
	for {
		r, err := b.conns[0].Do(ctx, catalog.Purge{Database: b.database})
		if err != nil || !r.More {
			return err
		}
	}
}

// remove deletes everything that the benchmark created.
func (b *bencher) remove(ctx context.Context) error {
	ctx, cancel := b.inv.WithTimeout(ctx)
	defer cancel()
	conn := b.conns[0]
	_, err := conn.Catalog.DropDatabase(ctx, &pb.DropDatabaseRequest{Name: b.database, Cascade: true, IfExists: true})
	if err != nil {
		return err
	}
	if err := b.purge(ctx); err != nil {
		return err
	}
	if !slices.Contains(b.flags.kinds, "kv") {
		return nil
	}

	var errs []error
	for worker := range b.flags.workers {
		_, err := conn.KV.Delete(ctx, &pb.DeleteRequest{Key: b.key(worker), IfExists: true})
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
