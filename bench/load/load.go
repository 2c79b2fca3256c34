// Package load calls an operation from many goroutines and measures its throughput and latency.
package load

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/base/platform"
)

// Op performs the nth call of a caller. It must be safe for concurrent use.
type Op func(ctx context.Context, caller, n int) error

// Options configures Run.
type Options struct {
	Callers int
	// Warmup is how long calls run before the measurement starts.
	Warmup time.Duration
	// Duration is the length of the measurement.
	Duration time.Duration
	// Timeout is the timeout of each call. Zero disables it.
	Timeout time.Duration
	// During, if set, is called when the measurement starts, with a context that is done when the
	// measurement ends. Run waits for it to return.
	During func(window context.Context)
}

// Result contains the measurements of Run or Paced.
type Result struct {
	Elapsed time.Duration
	// Completed is the number of calls that succeeded during the measurement.
	Completed int
	// Latencies contains the sorted latencies of the successful calls. It includes the calls that
	// were still in flight when the measurement ended, so that it cannot hide a stall.
	Latencies []time.Duration
	Errors    int
	// First is the first error that one of the callers encountered. It is nil if no call failed.
	First error
}

// PerSecond returns the rate of successful calls.
func (r *Result) PerSecond() float64 {
	if r.Elapsed <= 0 {
		return 0
	}
	return float64(r.Completed) / r.Elapsed.Seconds()
}

// Quantile returns the q-quantile of the latencies, or 0 if there are none.
func (r *Result) Quantile(q float64) time.Duration { return Quantile(r.Latencies, q) }

// Quantile returns the q-quantile of a sorted slice by the nearest-rank method, or 0 if the slice
// is empty.
func Quantile(sorted []time.Duration, q float64) time.Duration {
	if len(sorted) == 0 {
		return 0
	}
	i := int(q*float64(len(sorted))+0.999999) - 1
	return sorted[min(max(i, 0), len(sorted)-1)]
}

// Run calls op in a closed loop from o.Callers goroutines, and waits for all calls to return.
//
// A call counts toward the rate if it finishes during the measurement, no matter when it started.
// Requiring both would discard one call per caller, which penalizes a system for its latency.
func Run(ctx context.Context, o Options, op Op) Result {
	begin := time.Now().Add(o.Warmup)
	end := begin.Add(o.Duration)
	parts := make([]Result, o.Callers)
	var group sync.WaitGroup
	if o.During != nil {
		group.Go(func() {
			window, cancel := context.WithDeadline(ctx, end)
			defer cancel()
			if platform.Sleep(ctx, time.Until(begin)) == nil {
				o.During(window)
			}
		})
	}

	for caller := range parts {
		group.Go(func() { parts[caller] = runCaller(ctx, o.Timeout, op, caller, begin, end) })
	}

	group.Wait()
	r := Result{Elapsed: min(o.Duration, max(time.Since(begin), 0))}
	for _, p := range parts {
		r.Latencies = append(r.Latencies, p.Latencies...)
		r.Completed += p.Completed
		r.Errors += p.Errors
		r.First = cmp.Or(r.First, p.First)
	}

	slices.Sort(r.Latencies)
	return r
}

// runCaller is the loop of one caller. The measurement lasts from begin to end.
func runCaller(ctx context.Context, timeout time.Duration, op Op, caller int, begin, end time.Time) Result {
	// With one parent for all calls, the callers would mostly contend for its mutex.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var r Result
	now := time.Now()
	for n := 0; ctx.Err() == nil && now.Before(end); n++ {
		start := now
		err := call(ctx, timeout, op, caller, n)
		now = time.Now()

		if !now.After(begin) {
			continue // still warming up
		}
		if err != nil {
			r.addError(err)
			continue
		}

		r.Latencies = append(r.Latencies, now.Sub(start))
		if !now.After(end) {
			r.Completed++
		}
	}
	return r
}

func (r *Result) addError(err error) {
	r.Errors++
	if r.First == nil {
		r.First = err
	}
}

func call(ctx context.Context, timeout time.Duration, op Op, caller, n int) error {
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	return op(ctx, caller, n)
}

// Each calls f for each index in [0, n), using at most the given number of worker goroutines. After
// the first error, it starts no further calls and returns that error.
func Each(ctx context.Context, workers, n int, f func(ctx context.Context, i int) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	work := make(chan int)
	var group sync.WaitGroup
	for range min(workers, n) {
		group.Go(func() {
			for i := range work {
				if err := f(ctx, i); err != nil {
					cancel(err)
					return
				}
			}
		})
	}

	for i := range n {
		select {
		case work <- i:
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			break
		}
	}

	close(work)
	group.Wait()
	return context.Cause(ctx)
}
