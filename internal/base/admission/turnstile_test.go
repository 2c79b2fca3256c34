package admission

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// slowTurnstile returns a turnstile that starts one request per millisecond, in rounds of ten.
func slowTurnstile() *Turnstile {
	return &Turnstile{roundSize: 10, free: 10, yield: func(bool) bool {
		time.Sleep(10 * time.Millisecond)
		return false
	}}
}

func TestTurnstile_LoneCallerNeverQueues(t *testing.T) {
	yields := 0
	turnstile := &Turnstile{roundSize: 10, free: 10, yield: func(backlog bool) bool {
		yields++
		if backlog {
			t.Error("a backlog was reported")
		}
		return false
	}}
	for range 100 {
		if err := turnstile.Wait(t.Context(), time.Time{}, 0); err != nil {
			t.Fatal(err)
		}
	}
	if yields != 10 {
		t.Errorf("100 requests yielded %d times, want 10", yields)
	}
}

func TestTurnstile_StartsRequestsInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turnstile := slowTurnstile()
		start := time.Now()
		var requests sync.WaitGroup
		for i := range 1000 {
			requests.Go(func() {
				err := turnstile.Wait(t.Context(), time.Time{}, 0)
				want := time.Duration((i+1)/10) * 10 * time.Millisecond // the last one of a round also ends it
				if got := time.Since(start); err != nil || got != want {
					t.Errorf("request %d: Wait returned %v after %s, want nil after %s", i, err, got, want)
				}
			})
			synctest.Wait()
		}
		requests.Wait()
	})
}

// In the order of arrival, every request would start at the end of its timeout, and none would finish.
func TestTurnstile_OverloadStartsRequestsThatCanFinish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout, work, duration = 250 * time.Millisecond, 100 * time.Millisecond, 5 * time.Second
		turnstile := slowTurnstile()
		end := time.Now().Add(duration)
		var finished atomic.Int64
		var clients sync.WaitGroup
		for range 1000 {
			time.Sleep(timeout / 1000)
			clients.Go(func() {
				for time.Now().Before(end) {
					deadline := time.Now().Add(timeout)
					if turnstile.Wait(t.Context(), deadline, 0) != nil {
						continue
					}
					time.Sleep(work)
					if time.Now().Before(deadline) {
						finished.Add(1)
					}
				}
			})
		}

		clients.Wait()
		if capacity := duration.Milliseconds(); finished.Load() < capacity*9/10 {
			t.Errorf("%d requests finished in time, want 90%% of %d", finished.Load(), capacity)
		}
	})
}

func TestTurnstile_WaitOfInputMakesRequestLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turnstile := &Turnstile{roundSize: 1, free: 1, yield: func(bool) bool {
			time.Sleep(time.Millisecond)
			return false
		}}

		inputDelays := []time.Duration{0, 2 * time.Second, time.Second / 2}
		started := make(chan int, len(inputDelays))
		for i, delay := range inputDelays {
			go func() {
				_ = turnstile.Wait(t.Context(), time.Now().Add(time.Second), delay) // the order shows a failure
				started <- i
			}()
			synctest.Wait()
		}

		if got, want := []int{<-started, <-started, <-started}, []int{0, 2, 1}; !slices.Equal(got, want) {
			t.Errorf("the requests started in the order %v, want %v", got, want)
		}
	})
}

func TestTurnstile_InputGoesFirstButCannotStopRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, rounds = starvedRound, 10
		turnstile := &Turnstile{roundSize: 1000, free: 1, yield: func(bool) bool {
			time.Sleep(time.Second)
			return true
		}}

		var waiters sync.WaitGroup
		waiters.Go(turnstile.AwaitInput) // ends the first round
		synctest.Wait()

		var requests, inputs atomic.Int64
		for range 2 * size * rounds {
			waiters.Go(func() {
				if turnstile.Wait(t.Context(), time.Time{}, 0) == nil {
					requests.Add(1)
				}
			})
		}
		synctest.Wait()
		for range 2 * size * rounds {
			waiters.Go(func() {
				turnstile.AwaitInput()
				inputs.Add(1)
			})
		}

		time.Sleep(rounds*time.Second + time.Millisecond)
		wantRequests := int64(rounds * size / requestShare)
		wantInputs := rounds*size - wantRequests - 1 // one is ending its round
		if requests.Load() != wantRequests || inputs.Load() != wantInputs {
			t.Errorf("%d requests and %d inputs started, want %d and %d",
				requests.Load(), inputs.Load(), wantRequests, wantInputs)
		}
		waiters.Wait()
	})
}

// A fleet may send nothing but renewals, which take no place in a round.
func TestTurnstile_CutRoundDetectsStarvationWithoutRequests(t *testing.T) {
	turnstile := &Turnstile{roundSize: 100, free: 100}
	for _, isStarved := range []bool{false, true, false} {
		turnstile.yield = func(bool) bool { return isStarved }
		turnstile.CutRound()
		if got := turnstile.IsStarved(); got != isStarved {
			t.Errorf("IsStarved() = %t, want %t", got, isStarved)
		}
	}
}

func TestTurnstile_CutRoundLeavesEndingRoundAlone(t *testing.T) {
	turnstile := &Turnstile{roundSize: 1, free: 1}
	yields := 0
	turnstile.yield = func(bool) bool {
		yields++
		if yields == 1 {
			turnstile.CutRound()
		}
		return false
	}

	turnstile.AwaitInput()
	if yields != 1 {
		t.Errorf("the round ended %d times, want 1", yields)
	}
}

func TestTurnstile_DropsAbandonedRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turnstile := slowTurnstile()
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond) // as a round starts
		defer cancel()

		errs := make([]error, 1000)
		var requests sync.WaitGroup
		for i := range errs {
			requests.Go(func() { errs[i] = turnstile.Wait(ctx, time.Time{}, 0) })
		}
		requests.Wait()

		started := slices.DeleteFunc(errs, func(err error) bool { return errors.Is(err, context.DeadlineExceeded) })
		if len(started) > 70 || turnstile.Waiting() > 0 {
			t.Errorf("%d requests started and %d still wait, want at most 70 and 0", len(started), turnstile.Waiting())
		}
		if err := turnstile.Wait(t.Context(), time.Time{}, 0); err != nil { // synctest reports a round that never ends
			t.Error(err)
		}
	})
}

// The real scheduler must run other goroutines after a few rounds, however many requests wait.
func TestTurnstile_OtherWorkGoesFirst(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	const n = 1000
	turnstile := NewTurnstile()
	hold := make(chan struct{})
	turnstile.yield = func(backlog bool) bool {
		<-hold
		yieldToOthers(backlog)
		return false
	}

	var started atomic.Int64
	var requests sync.WaitGroup
	for range n {
		requests.Go(func() {
			_ = turnstile.Wait(t.Context(), time.Time{}, 0) // the count below shows a failure
			started.Add(1)
		})
	}
	for turnstile.Waiting() < n-roundPerProcessor {
		runtime.Gosched()
	}

	close(hold)
	for before := started.Load(); before < n; before = started.Load() {
		runtime.Gosched()
		if ahead := started.Load() - before; ahead > 3*roundPerProcessor {
			t.Fatalf("%d requests started while another goroutine was runnable", ahead)
		}
	}
	requests.Wait()
}
