package admin

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
)

// benchRescales is the number of distinct bucket counts that the rescale workload uses.
const benchRescales = 16

// tally is the result of one worker.
type tally struct {
	latencies []time.Duration
	errors    int
	firstErr  error
}

// measure runs one workload for the configured duration and waits for in-flight calls.
func (b *bencher) measure(ctx context.Context, kind string) (benchResult, error) {
	tallies := make([]tally, b.flags.workers)
	start := time.Now()
	var group sync.WaitGroup
	for w := range tallies {
		group.Go(func() {
			op := b.operation(kind, w)
			for n := 0; ctx.Err() == nil; n++ {
				tallies[w].call(ctx, b.inv, op, n)
				if time.Since(start) >= b.flags.duration {
					return
				}
			}
		})
	}

	group.Wait()
	return summarize(kind, time.Since(start), tallies)
}

// call runs one operation and records its result.
func (t *tally) call(ctx context.Context, inv *command.Invocation, op func(context.Context, int) error, n int) {
	ctx, cancel := inv.WithTimeout(ctx)
	defer cancel()
	start := time.Now()
	if err := op(ctx, n); err != nil {
		t.errors++
		if t.firstErr == nil {
			t.firstErr = err
		}
		return
	}
	t.latencies = append(t.latencies, time.Since(start))
}

func summarize(kind string, took time.Duration, tallies []tally) (benchResult, error) {
	r := benchResult{Kind: kind, Clients: len(tallies), DurationMS: took.Milliseconds()}
	var all []time.Duration
	var first error
	for _, t := range tallies {
		all = append(all, t.latencies...)
		r.Errors += t.errors
		if first == nil {
			first = t.firstErr
		}
	}

	if first != nil {
		r.FirstError = first.Error()
	}

	r.Operations = len(all)
	r.PerSecond = float64(len(all)) / took.Seconds()
	slices.Sort(all)
	r.P50US = percentile(all, 50)
	r.P90US = percentile(all, 90)
	r.P99US = percentile(all, 99)
	r.MaxUS = percentile(all, 100)
	return r, first
}

// percentile returns the pth percentile (nearest rank) of the sorted latencies, in microseconds. It
// returns 0 if the list is empty.
func percentile(sorted []time.Duration, p int) int64 {
	if len(sorted) == 0 {
		return 0
	}
	i := (len(sorted)*p+99)/100 - 1
	return sorted[max(i, 0)].Microseconds()
}

func (b *bencher) key(worker int) string { return fmt.Sprintf("%s/%d", b.database, worker) }

// operation returns a function that runs a worker's nth operation.
func (b *bencher) operation(kind string, worker int) func(context.Context, int) error {
	conn := b.conns[worker%len(b.conns)]
	write := func(ctx context.Context, c catalog.Command) error {
		_, err := conn.Do(ctx, c)
		return err
	}
	switch kind {
	case "kv":
		value := make([]byte, b.flags.valueSize)
		return func(ctx context.Context, _ int) error {
			return write(ctx, catalog.PutKV{Key: b.key(worker), Value: value})
		}
	case "partition":
		return func(ctx context.Context, n int) error {
			spec := catalog.PartitionSpec{{Key: "p", Value: fmt.Sprintf("w%d_%d", worker, n)}}
			return write(ctx, catalog.CreatePartitions{Table: b.table(), Specs: []catalog.PartitionSpec{spec}})
		}
	case "rescale":
		return func(ctx context.Context, n int) error {
			return write(ctx, catalog.RescaleTable{Table: b.table(), Buckets: int32(1 + (worker+n)%benchRescales)})
		}
	default: // read
		return func(ctx context.Context, _ int) error {
			_, err := conn.Catalog.GetDatabase(ctx,
				&pb.GetDatabaseRequest{Consistency: b.inv.ReadConsistency(), Name: b.database})
			return err
		}
	}
}
