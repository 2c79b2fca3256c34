package load

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// The q-quantile is an observed value such that a fraction q of all values is at or below it.
func TestQuantile(t *testing.T) {
	var ten []time.Duration
	for i := range 10 {
		ten = append(ten, time.Duration(i+1))
	}

	for _, c := range []struct {
		in   []time.Duration
		q    float64
		want time.Duration
	}{
		{nil, 0.5, 0}, {ten[:1], 0.99, 1}, {ten, 0, 1}, {ten, 0.5, 5}, {ten, 0.51, 6}, {ten, 0.99, 10}, {ten, 1, 10},
	} {
		if got := Quantile(c.in, c.q); got != c.want {
			t.Errorf("Quantile(q = %g, %v) = %d, want %d", c.q, c.in, got, c.want)
		}
	}
}

// The rate does not depend on how calls straddle the start and the end of the measurement.
func TestRun_Window(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		var from, to time.Duration
		o := Options{Callers: 2, Warmup: time.Second, Duration: 3 * time.Second, During: func(window context.Context) {
			from = time.Since(start)
			<-window.Done()
			to = time.Since(start)
		}}

		r := Run(t.Context(), o, func(_ context.Context, caller, _ int) error {
			time.Sleep(300 * time.Millisecond)
			if caller == 1 {
				return errors.New("rejected")
			}
			return nil
		})
		if r.Completed != 10 || r.Elapsed != o.Duration || r.Errors != 11 || r.First == nil {
			t.Errorf("Run counted %d calls and %d errors in %s, want 10 and 11 in 3s", r.Completed, r.Errors, r.Elapsed)
		}
		if from != time.Second || to != 4*time.Second {
			t.Errorf("During ran from %s to %s, want 1s to 4s", from, to)
		}
	})
}

// A call that stalls past the end of the measurement appears in the latencies.
func TestRun_Stall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := Run(t.Context(), Options{Callers: 1, Duration: time.Second}, func(_ context.Context, _, n int) error {
			time.Sleep(time.Millisecond)
			if n == 20 {
				time.Sleep(3 * time.Second)
			}
			return nil
		})
		if r.PerSecond() != 20 || r.Quantile(1) < 3*time.Second {
			t.Errorf("rate is %g with a maximum latency of %s, want 20 and 3s", r.PerSecond(), r.Quantile(1))
		}
	})
}

// When the generator itself is delayed, it catches up, and the delay counts as latency.
func TestPaced_IntendedStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ticks := 0
		tick := func() error {
			ticks++
			if ticks == 10 {
				time.Sleep(500 * time.Millisecond)
			}
			time.Sleep(10 * time.Millisecond)
			return nil
		}

		r, err := paced(t.Context(), 10*time.Millisecond, tick, func(n int) bool { return n < 100 },
			func(context.Context, int, int) error {
				time.Sleep(100 * time.Millisecond)
				return nil
			})
		if err != nil || r.Completed != 100 || r.Quantile(0) != 100*time.Millisecond ||
			r.Quantile(0.75) != 350*time.Millisecond || r.Quantile(1) != 600*time.Millisecond {
			t.Errorf("paced() = %d calls with latencies %v, %v; want 100 calls, half of them delayed by up to 500ms",
				r.Completed, r.Latencies, err)
		}
	})
}

// Each stops at the first error and returns it.
func TestEach_Error(t *testing.T) {
	var calls atomic.Int64
	stop := errors.New("stop")
	err := Each(t.Context(), 4, 1_000_000, func(context.Context, int) error {
		calls.Add(1)
		return stop
	})
	if !errors.Is(err, stop) || calls.Load() > 4 {
		t.Errorf("Each made %d calls and returned %v, want at most 4 calls and %v", calls.Load(), err, stop)
	}
	if err := Each(t.Context(), 3, 10, func(context.Context, int) error { return nil }); err != nil {
		t.Errorf("got error %v although no call failed", err)
	}
}
