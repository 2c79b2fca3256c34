// Package reshard measures a reshard from 4 to 16 buckets on three processes of examples/kvstore.
package reshard

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
)

const (
	sourceBuckets    = 4
	successorBuckets = 16

	// A writer sends up to batchRows rows at a time.
	writers   = 8
	batchRows = 1000

	// Each probe reads or writes its own row, one call at a time. There are enough to reach most new buckets, and they
	// take turns, so one call starts every 14 ms.
	readProbes    = 24
	writeProbes   = 4
	probeInterval = 400 * time.Millisecond

	// settleTime lets the servers apply and trim what they have received.
	settleTime = 3 * time.Second
	timeLimit  = 30 * time.Minute
)

type options struct {
	kvstore, dir string
	port         int
	share        float64
}

// Run implements "bench reshard". It exits the process if it cannot parse a flag.
func Run(ctx context.Context, args []string) error {
	var o options
	f := flag.NewFlagSet("bench reshard", flag.ExitOnError)
	f.StringVar(&o.kvstore, "kvstore", "bin/kvstore", "path of the kvstore binary")
	f.StringVar(&o.dir, "dir", os.TempDir(), "directory for all data")
	f.IntVar(&o.port, "port", 23410, "first of the nine loopback ports that the servers use")
	f.Float64Var(&o.share, "write-share", 0.5, "rate of writes during the copy, relative to the copy rate without writes")
	sizes := f.String("rows", "100000,1000000", "comma-separated numbers of rows")
	killRows := f.Int("kill-rows", 10_000_000, "rows of the run with the default rate and a kill -9, or 0")
	if err := f.Parse(args); err != nil {
		return err
	}
	if o.share <= 0 {
		return fmt.Errorf("-write-share is %g, want more than 0", o.share)
	}

	fmt.Println("| Rows | Writes per second | Duration | Rows copied per second | Peak memory | Pause |",
		"Longest other call | Failed |")
	fmt.Println("| --- | --- | --- | --- | --- | --- | --- | --- |")
	for size := range strings.FieldsFuncSeq(*sizes, func(r rune) bool { return r == ',' }) {
		rows, err := strconv.Atoi(size)
		if err != nil || rows < batchRows {
			return fmt.Errorf("-rows has %q, want a number of at least %d", size, batchRows)
		}
		if err := measureSize(ctx, o, rows); err != nil {
			return fmt.Errorf("%d rows: %w", rows, err)
		}
	}

	if *killRows == 0 {
		return nil
	}
	return measureWithKill(ctx, o, *killRows)
}

// measureSize reshards the same rows without writes, and then with writes at a share of the rate that it has found. It
// lifts the limit of the copy rate.
func measureSize(ctx context.Context, o options, rows int) (err error) {
	ctx, cancel := context.WithTimeout(ctx, timeLimit)
	defer cancel()

	s, err := startServers(ctx, o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(s.explain(err), s.close()) }()

	b := &benchmark{servers: s, rows: rows}
	if err := b.load(ctx); err != nil {
		return err
	}

	unlimited := catalog.Limits{ReshardRate: catalog.MaxLimits().ReshardRate}
	if _, err := b.client.Do(ctx, catalog.SetLimits{Limits: unlimited}); err != nil {
		return err
	}

	idle, err := b.measure(ctx, 0)
	if err != nil {
		return err
	}
	if err := b.reshard(ctx, sourceBuckets, nil); err != nil {
		return err
	}
	_, err = b.measure(ctx, o.share*float64(rows)/idle.Seconds())
	return err
}

type benchmark struct {
	*servers
	rows int
	// issued counts the rows that the writers have sent, and acknowledged those that are stored.
	issued, acknowledged atomic.Int64
	// failures counts the requests that have failed during the current reshard.
	failures atomic.Int64
}

func (b *benchmark) load(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(writers)
	for first := 0; first < b.rows; first += batchRows {
		group.Go(func() error { return b.putRange(ctx, first, min(first+batchRows, b.rows)) })
	}
	return group.Wait()
}

func (b *benchmark) reshard(ctx context.Context, buckets int32, progress func(*catalog.Reshard)) error {
	cmd := catalog.ReshardTable{
		Table: table, Partition: catalog.PartitionSpec{{Key: "part", Value: partition}}, Buckets: buckets,
	}
	return b.client.Reshard(ctx, cmd, progress)
}

// call is one request of a probe.
type call struct{ start, end time.Time }

// measure reshards while rows are overwritten at a rate per second, prints the result, and returns the duration.
func (b *benchmark) measure(ctx context.Context, rate float64) (time.Duration, error) {
	if err := platform.Sleep(ctx, settleTime); err != nil {
		return 0, err
	}

	group, ctx := errgroup.WithContext(ctx)
	running, stop := context.WithCancel(ctx)
	defer stop()

	var peak int64
	group.Go(func() (err error) {
		peak, err = b.watchMemory(running)
		return err
	})
	probes := make([][]call, readProbes+writeProbes)
	for i := range probes {
		group.Go(func() error {
			probes[i] = b.probe(ctx, running, i)
			return nil
		})
	}
	start := time.Now()
	if rate > 0 {
		for range writers {
			group.Go(func() error {
				b.overwrite(ctx, running, start, rate)
				return nil
			})
		}
	}

	// The seal and the commit follow the last state that was read during the copy.
	copying := start
	var setback string
	var committed time.Time
	var written int64
	group.Go(func() error {
		defer stop()
		err := b.reshard(ctx, successorBuckets, func(r *catalog.Reshard) {
			if r.Phase() == catalog.ReshardCopying {
				copying = time.Now()
			}
			setback = r.Setback()
		})
		if err != nil {
			return err
		}

		committed = time.Now()
		written = b.acknowledged.Load()
		return platform.Sleep(ctx, settleTime)
	})
	if err := group.Wait(); err != nil {
		return 0, err
	}

	var pause, longest time.Duration
	for _, calls := range probes {
		for _, c := range calls {
			latency := c.end.Sub(c.start)
			if overlapsSwitch := c.end.After(copying) && c.start.Before(committed); overlapsSwitch {
				pause = max(pause, latency)
			} else {
				longest = max(longest, latency)
			}
		}
	}

	elapsed := committed.Sub(start)
	seconds := elapsed.Seconds()
	fmt.Printf("| %d | %.0f (target %.0f) | %.1f s | %.0f | %d MiB | %.2f s | %.2f s | %d | %s\n", b.rows,
		float64(written)/seconds, rate, seconds, float64(int64(b.rows)+written)/seconds, peak>>20, pause.Seconds(),
		longest.Seconds(), b.failures.Swap(0), setback)
	return elapsed, nil
}

// overwrite writes consecutive rows until running is done. It falls behind the rate if the servers are too slow.
func (b *benchmark) overwrite(ctx, running context.Context, start time.Time, rate float64) {
	for running.Err() == nil {
		sent := b.issued.Add(batchRows) - batchRows
		due := start.Add(time.Duration(float64(sent) / rate * float64(time.Second)))
		if platform.Sleep(running, time.Until(due)) != nil {
			break
		}

		first := int(sent) % (b.rows / batchRows * batchRows)
		if err := b.putRange(ctx, first, first+batchRows); err != nil {
			b.noteFailure(err)
			continue
		}
		b.acknowledged.Add(batchRows)
	}
}

// probe reads or writes one row until running is done.
func (b *benchmark) probe(ctx, running context.Context, number int) (calls []call) {
	method := http.MethodGet
	var body []byte
	if number >= readProbes {
		method = http.MethodPut
		body = value
	}

	delay := probeInterval * time.Duration(number) / (readProbes + writeProbes)
	for platform.Sleep(running, delay) == nil {
		start := time.Now()
		if _, err := b.call(ctx, number, method, "/rows/"+partition+"/"+keyOf(number), body); err != nil {
			b.noteFailure(err)
		}
		calls = append(calls, call{start: start, end: time.Now()})
		delay = probeInterval
	}
	return calls
}

func (b *benchmark) noteFailure(err error) {
	if b.failures.Add(1) == 1 {
		fmt.Fprintln(os.Stderr, "the first failed request:", err)
	}
}
