package reshard

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
)

const (
	// The example has one table, so another partition stands for another table. Both share only the servers.
	otherPartition = "other"
	lightInterval  = 20 * time.Millisecond
	baselineTime   = 30 * time.Second
	// recoveryTime follows the restart. The latencies until its end are those of a failover, not of a reshard.
	recoveryTime = 10 * time.Second

	victim      = 2
	checkedRows = 2000
	killLimit   = 2 * time.Hour
)

// killRun is a reshard at the default rate, during which a server is killed.
type killRun struct {
	*benchmark
	// These fields are set by copyWithKill. The seal and the commit follow the last state that was read during the copy.
	start, lastCopying, committed time.Time
	outage                        call
	restarts                      uint32
}

func measureWithKill(ctx context.Context, o options, rows int) (err error) {
	ctx, cancel := context.WithTimeout(ctx, killLimit)
	defer cancel()

	s, err := startServers(ctx, o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(s.explain(err), s.close()) }()

	r := &killRun{benchmark: &benchmark{servers: s, rows: rows}}
	if err := r.load(ctx); err != nil {
		return err
	}
	if err := platform.Sleep(ctx, settleTime); err != nil {
		return err
	}

	running, stop := context.WithCancel(ctx)
	defer stop()

	var own, other []call
	var probes sync.WaitGroup
	probes.Go(func() { own = r.writeLightly(ctx, running, partition) })
	probes.Go(func() { other = r.writeLightly(ctx, running, otherPartition) })

	err = errors.Join(platform.Sleep(ctx, baselineTime), r.copyWithKill(ctx), platform.Sleep(ctx, settleTime))
	stop()
	probes.Wait()
	if err != nil {
		return err
	}

	r.print(own, other)
	return r.checkRows(ctx)
}

// writeLightly overwrites a few rows of a partition, one at a time, through the machines that are not killed.
func (r *killRun) writeLightly(ctx, running context.Context, partition string) (calls []call) {
	for i := 0; platform.Sleep(running, lightInterval) == nil; i++ {
		start := time.Now()
		if _, err := r.call(ctx, i%victim, http.MethodPut, "/rows/"+partition+"/"+keyOf(i%100), value); err != nil {
			r.noteFailure(err)
		}
		calls = append(calls, call{start: start, end: time.Now()})
	}
	return calls
}

func (r *killRun) copyWithKill(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	kill := sync.OnceFunc(func() {
		group.Go(func() error {
			r.outage.start = time.Now()
			err := r.killAndRestart(ctx, victim)
			r.outage.end = time.Now().Add(recoveryTime)
			return err
		})
	})

	r.start = time.Now()
	err := r.reshard(ctx, successorBuckets, func(state *catalog.Reshard) {
		r.restarts = state.Restarts
		if state.Phase() == catalog.ReshardCopying {
			r.lastCopying = time.Now()
		}
		if copied, _ := state.Progress(); copied >= int64(r.rows/2) {
			kill()
		}
	})
	r.committed = time.Now()
	return errors.Join(err, group.Wait())
}

func (c call) overlaps(other call) bool { return c.end.After(other.start) && c.start.Before(other.end) }

// latencies returns the sorted latencies of the calls that overlap a period, but not the outage.
func (r *killRun) latencies(calls []call, period call) (sorted []time.Duration) {
	for _, c := range calls {
		if c.overlaps(period) && !c.overlaps(r.outage) {
			sorted = append(sorted, c.end.Sub(c.start))
		}
	}
	slices.Sort(sorted)
	return sorted
}

// percentile returns milliseconds, or 0 if there are no latencies.
func percentile(sorted []time.Duration, percent int) float64 {
	if len(sorted) == 0 {
		return 0
	}
	return sorted[(len(sorted)-1)*percent/100].Seconds() * 1000
}

func (r *killRun) print(own, other []call) {
	before := r.latencies(other, call{start: r.start.Add(-baselineTime), end: r.start})
	during := r.latencies(other, call{start: r.start, end: r.committed})
	switching := r.latencies(own, call{start: r.lastCopying, end: r.committed})

	fmt.Println()
	fmt.Println("| Rows | Duration | Restarts | Other writes, median | Other writes, p99 | Pause | Failed |")
	fmt.Println("| --- | --- | --- | --- | --- | --- | --- |")
	fmt.Printf("| %d | %.0f s | %d | %.1f to %.1f ms | %.1f to %.1f ms | %.2f s | %d |\n",
		r.rows, r.committed.Sub(r.start).Seconds(), r.restarts, percentile(before, 50), percentile(during, 50),
		percentile(before, 99), percentile(during, 99), percentile(switching, 100)/1000, r.failures.Load())
}

// checkRows reads rows that are spread evenly over all keys.
func (r *killRun) checkRows(ctx context.Context) error {
	for i := range checkedRows {
		key := keyOf(i * (r.rows / checkedRows))
		got, err := r.call(ctx, i, http.MethodGet, "/rows/"+partition+"/"+key, nil)
		if err != nil {
			return err
		}
		if !bytes.Equal(got, value) {
			return fmt.Errorf("row %s is %q after the reshard, want %q", key, got, value)
		}
	}
	return nil
}
