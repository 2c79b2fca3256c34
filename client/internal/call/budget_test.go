package call

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/backoff"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestBudget_TimeoutsShrinkWindowAndThenPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = time.Second
		b := newBudget()
		b.used = 8 * minSendWindow.Get()
		timeOut := func() {
			f := flight{size: 1, sent: time.Now(), took: timeout, timeout: timeout}
			time.Sleep(timeout)
			b.recordTimeout(f)
			b.recordTimeout(f) // the calls of one round trip count once
		}

		for _, windows := range []int{4, 2, 1} {
			timeOut()
			wantEqual(t, "window", b.limit, windows*minSendWindow.Get())
			wantEqual(t, "pause", b.pauseFor(timeout), 0)
		}
		for want := congestedAfter; want <= 2*maxPause; want *= 2 {
			timeOut()
			wantEqual(t, "pause", b.pause, min(want, maxPause))
		}

		wantEqual(t, "a similar call is held back", b.pauseFor(timeout) >= maxPause/2, true)
		wantEqual(t, "pause of a patient call", b.pauseFor(3*timeout), 0)
	})
}

func TestBudget_AdmitsOnlyCallsThatCanComplete(t *testing.T) {
	const (
		size      = 1 << 20
		roundTrip = 100 * time.Millisecond
	)
	for timeLeft, want := range map[time.Duration]bool{roundTrip / 2: false, 2 * roundTrip: true} {
		synctest.Test(t, func(t *testing.T) {
			b := &budget{limit: size, used: size, shrunkAt: time.Now(), distance: roundTrip}
			time.AfterFunc(roundTrip, func() { b.release(size) })

			ctx, cancel := context.WithTimeout(t.Context(), roundTrip+timeLeft)
			defer cancel()
			if got := b.acquire(ctx, size, nil); got != want {
				t.Errorf("acquire() with %s left = %t, want %t", timeLeft, got, want)
			}
		})
	}
}

func TestBudget_CancellationsTakeRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &budget{limit: 2 * writeOverhead, shrunkAt: time.Now()}
		b.startCancellation()
		b.startCancellation()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		start := time.Now()
		wantEqual(t, "the first call is admitted", b.acquire(ctx, writeOverhead, nil), true)
		wantEqual(t, "wait of the first call", time.Since(start), 0)

		time.AfterFunc(time.Second, b.finishCancellation)
		time.AfterFunc(2*time.Second, b.finishCancellation)
		wantEqual(t, "the second call is admitted", b.acquire(ctx, writeOverhead, nil), true)
		wantEqual(t, "wait of the second call", time.Since(start), 2*time.Second)
	})
}

// Time that the client has spent on attempts is not a pause, so it must not lengthen the next one.
func TestBudget_PauseExceedsOnlyIdleTime(t *testing.T) {
	const timeout = 2 * time.Second
	for isIdle, want := range map[bool]time.Duration{true: 2 * timeout, false: 2 * congestedAfter} {
		synctest.Test(t, func(t *testing.T) {
			b := newBudget()
			attempt := func(timesOut bool) {
				b.acquire(t.Context(), 1, nil)
				defer b.release(1)

				f := flight{size: 1, sent: time.Now(), took: timeout, timeout: timeout}
				time.Sleep(timeout)
				if timesOut {
					b.recordTimeout(f)
				}
			}

			attempt(true)
			if isIdle {
				time.Sleep(timeout)
			} else {
				attempt(false) // it is rejected
			}
			attempt(true)
			wantEqual(t, "pause", b.pause, want)
		})
	}
}

func TestBudget_SlowResponseRepeatsPause(t *testing.T) {
	const timeout = 2 * time.Second
	for _, c := range []struct {
		name     string
		timeouts int
		later    time.Duration
		took     time.Duration
		want     bool
	}{
		{"slow", 3, maxPause, timeout * 3 / 4, true},
		{"prompt", 3, maxPause, timeout / 4, false},
		{"slow after a single timeout", 1, maxPause, timeout * 3 / 4, false},
		{"slow long after the timeouts", 3, connection.Memory, timeout * 3 / 4, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newBudget()
			attempt := func(took time.Duration) flight {
				f := flight{size: 1, sent: time.Now(), took: took, left: timeout - took, timeout: timeout}
				time.Sleep(took)
				return f
			}
			for range c.timeouts {
				b.recordTimeout(attempt(timeout))
			}

			time.Sleep(c.later)
			b.recordServed(attempt(c.took))
			wantEqual(t, c.name+": paused", b.pauseFor(timeout) > 0, c.want)
		})
	}
}

func TestBudget_SlowResponsesAloneSoonStopPausing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout, took = time.Second, 600 * time.Millisecond
		b := newBudget()
		b.pause = maxPause
		b.shrunkAt = time.Now()
		b.tooShort = timeout

		var paused time.Duration
		for range 100 {
			b.recordServed(flight{size: 1, sent: time.Now(), took: took, left: timeout - took, timeout: timeout})
			pause := b.pauseFor(timeout)
			paused += pause
			time.Sleep(pause + took)
		}
		if paused > 2*maxPause {
			t.Errorf("the client paused for %s, want at most %s", paused, 2*maxPause)
		}
	})
}

// A stream's context needs no deadline, but the opening of the stream has one.
func TestBudget_AdmitsListWithoutDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newStub(t)
		c := node.caller()
		testkit.Must(allocate(t.Context(), c))(t)

		wholeWindow := maxSendWindow.Get()
		c.budget.shrunkAt = time.Now()
		c.budget.acquire(t.Context(), wholeWindow, nil)
		time.AfterFunc(time.Second, func() { c.budget.release(wholeWindow) })

		stream := testkit.Must(pb.NewKVClient(c).List(t.Context(), &pb.ListRequest{}))(t)
		testkit.Must(stream.Recv())(t)
	})
}

// After an overload, thousands of outcomes may be unknown. The one that a caller waits for must not queue behind them.
func TestBudget_AwaitedOutcomeOvertakesBacklog(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		const backlog = 4000
		node := newStub(t)
		c := node.caller()
		c.cfg.Batching = false
		testkit.Must(allocate(t.Context(), c))(t)

		node.hook(func(any) error { return catalog.ErrOutcomeUnknown })
		failures := make([]*testError, backlog)
		var writers sync.WaitGroup
		for i := range failures {
			writers.Go(func() {
				_, err := allocate(t.Context(), c)
				failures[i], _ = errors.AsType[*testError](err)
			})
		}
		writers.Wait()

		var cancellations atomic.Int64
		node.hook(func(req any) error {
			if _, ok := req.(*pb.CancelWriteRequest); ok {
				time.Sleep(time.Millisecond)
				cancellations.Add(1)
			}
			return nil
		})
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		c.Outcome(canceled, failures[0].Client, failures[0].Sequence) // starts to resolve all of them
		synctest.Wait()

		last := c.results.order[backlog-1]
		_, state := c.Outcome(t.Context(), last.client, last.seq)
		wantEqual(t, "outcome", state, OutcomeNever)

		limit := int64(2*maxBatchCalls.Get() + 2) // one batch before it, and the rest of its own
		if got := cancellations.Load(); got > limit {
			t.Errorf("the outcome was known after %d cancellations, want at most %d", got, limit)
		}

		time.Sleep(time.Minute)
		wantEqual(t, "open sequence numbers", c.State().Open, 0)
	})
}

// A rejected write holds back the watermark until its retry, which needs room in the send window.
func TestBudget_WritesWithoutSequenceNumberHoldNoRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newStub(t)
		c := node.caller()
		testkit.Must(allocate(t.Context(), c))(t)
		c.budget.limit = minSendWindow.Get()
		c.budget.shrunkAt = time.Now()

		var failures atomic.Int64
		var writers sync.WaitGroup
		write := func() {
			if _, err := allocate(t.Context(), c); err != nil {
				failures.Add(1)
			}
		}

		var rejections atomic.Int64
		node.hook(func(any) error {
			rejections.Add(1)
			return catalog.ErrBusy
		})
		writers.Go(write)
		time.Sleep(backoff.First / 4)
		node.hook(nil)
		wantEqual(t, "rejections", rejections.Load(), 1)

		for range syscmd.ClientWindow - 1 { // these writes complete during its backoff
			testkit.Must(c.registrar.takeTicket(t.Context()))(t).complete()
		}
		for range minSendWindow.Get()/writeOverhead + 1 {
			writers.Go(write)
		}

		writers.Wait()
		wantEqual(t, "failed writes", failures.Load(), 0)
	})
}

func TestBudget_ForgetsOldCongestion(t *testing.T) {
	for age, want := range map[time.Duration]bool{connection.Memory / 2: false, 2 * connection.Memory: true} {
		synctest.Test(t, func(t *testing.T) {
			b := &budget{limit: 1, used: 1, shrunkAt: time.Now().Add(-age)}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			wantEqual(t, "admitted", b.acquire(ctx, 1, nil), want)
		})
	}
}

func TestBudget_TurnGoesOnlyToCallThatWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget()
		b.awaitTurn(t.Context(), nil)
		wantEqual(t, "turns after a wait without a rejection", b.rejections, 0)

		turns := b.recordRejection(time.Hour, true)
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		b.awaitTurn(canceled, nil)
		time.Sleep(2 * MaxBackoff)
		wantEqual(t, "turns after a call has left", b.recordRejection(time.Hour, false), turns+1)
	})
}

func TestBudget_PausedCallIsSentOnlyWithMostOfItsTime(t *testing.T) {
	const timeout = 4 * time.Second
	for pause, want := range map[time.Duration]error{timeout / 8: nil, timeout / 2: errCongested} {
		synctest.Test(t, func(t *testing.T) {
			c := connectedCaller(t)
			c.budget.pausedUntil = time.Now().Add(pause)
			c.budget.tooShort = timeout

			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			_, err := allocate(ctx, c)
			wantError(t, "write", err, want)
		})
	}
}

// Any node responds to a query for its status, also one without a quorum.
func TestBudget_IsNotRestoredByNodeThatDoesNotServe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := connectedCaller(t)
		linkOf(t, c).Liveness.RecordRejection(time.Hour, false)
		turns := c.budget.recordRejection(time.Hour, true)

		testkit.NoError(t, c.Invoke(t.Context(), pb.Cluster_Status_FullMethodName, &pb.StatusRequest{}, &pb.StatusResponse{}))
		wantEqual(t, "turns", c.budget.recordRejection(time.Hour, false), turns)
	})
}
