package load

import (
	"context"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Paced starts a call at every interval for as long as more returns true, whether or not earlier
// calls have returned (an open loop), and then waits for all calls. The argument of more is the
// number of calls started so far.
//
// Latency is measured from the time at which a call was due, so a stall of the system or of the
// generator is charged to every call that it delays. The latencies include those of failed calls.
func Paced(ctx context.Context, interval time.Duration, more func(n int) bool, op Op) (Result, error) {
	// Go's timers fire up to a millisecond late in an idle process, which would count as latency.
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return Result{}, fmt.Errorf("create timer: %w", err)
	}

	timer := os.NewFile(uintptr(fd), "timer")
	defer timer.Close() //nolint:errcheck // read-only

	start := sync.OnceValue(func() error {
		every := unix.NsecToTimespec(interval.Nanoseconds())
		return unix.TimerfdSettime(fd, 0, &unix.ItimerSpec{Interval: every, Value: every}, nil)
	})
	var expirations [8]byte
	return paced(ctx, interval, func() error {
		if err := start(); err != nil {
			return fmt.Errorf("start timer: %w", err)
		}
		_, err := timer.Read(expirations[:])
		return err
	}, more, op)
}

// paced implements Paced. The tick function blocks until the next interval starts.
func paced(
	ctx context.Context, interval time.Duration, tick func() error, more func(n int) bool, op Op,
) (r Result, err error) {
	var mu sync.Mutex
	var group sync.WaitGroup
	begin := time.Now()
	for n := 0; err == nil && more(n); n++ {
		due := begin.Add(time.Duration(n) * interval)
		for err == nil && time.Now().Before(due) {
			err = tick()
		}

		group.Go(func() {
			err := op(ctx, 0, n)
			took := time.Since(due)
			mu.Lock()
			defer mu.Unlock()
			r.Latencies = append(r.Latencies, took)
			if err != nil {
				r.addError(err)
			} else {
				r.Completed++
			}
		})
		if err != nil {
			break
		}
		err = context.Cause(ctx)
	}

	elapsed := time.Since(begin)
	group.Wait()
	r.Elapsed = elapsed
	slices.Sort(r.Latencies)
	return r, err
}
