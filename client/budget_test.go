package client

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
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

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

// countAttempts makes the nodes fail every call with err for the given time, and counts those calls.
func (f *fake) countAttempts(err error, duration time.Duration) *atomic.Int64 {
	var attempts atomic.Int64
	end := time.Now().Add(duration)
	f.hook(func(*fakeNode, any) error {
		if time.Now().After(end) {
			return nil
		}
		attempts.Add(1)
		return err
	}, nil)
	return &attempts
}

func TestBudget_WaitingCallsShareRetries(t *testing.T) {
	const (
		callers = 200
		outage  = 20 * time.Second
	)
	for _, err := range []error{&catalog.NotLeaderError{}, errNotServing, catalog.ErrBusy} {
		inBubble(t, func(t *testing.T) {
			f := withKey(newFake(t, 1))
			c := f.client(WithBatching(false), WithTimeout(outage+maxBackoff+time.Second))
			mustRead(t, c)
			attempts := f.countAttempts(err, outage)

			var calls sync.WaitGroup
			for range callers {
				calls.Go(func() { mustRead(t, c) })
			}
			calls.Wait()

			if retries := attempts.Load() - callers; retries > 30 {
				t.Errorf("%d calls were retried %d times after %v, want at most 30", callers, retries, err)
			}
		})
	}
}

// A call that keeps being rejected neither runs at the pace of the other calls, nor holds them back.
func TestBudget_RejectedCallIsIndependentOfOthers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 1))
		c := f.client(WithBatching(false))
		var rejections atomic.Int64
		f.hook(func(_ *fakeNode, req any) error {
			if _, isWrite := req.(*pb.PutRequest); !isWrite {
				return nil
			}
			rejections.Add(1)
			return catalog.ErrBusy
		}, nil)

		var writer sync.WaitGroup
		writer.Go(func() { _, _ = c.Put(t.Context(), "k", nil) })
		start := time.Now()
		for range 100 {
			mustRead(t, c)
			time.Sleep(DefaultTimeout / 100)
		}
		writer.Wait()

		wantEqual(t, "duration of the reads", time.Since(start), DefaultTimeout)
		if got := rejections.Load(); got > 15 {
			t.Errorf("the write was sent %d times, want at most 15", got)
		}
	})
}

// A node that stalls repeatedly may serve only briefly, and the client stays while it does. A call that it has
// rejected must not sleep through that time.
func TestBudget_ServedCallEndsWaitForNodeThatDidNotServe(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 1))
		c := f.client(WithBatching(false))
		mustRead(t, c)

		var attempts atomic.Int64
		f.hook(func(*fakeNode, any) error {
			if attempts.Add(1) == 1 {
				return errNotServing
			}
			return nil
		}, nil)

		var rejected sync.WaitGroup
		rejected.Go(func() { mustRead(t, c) })
		time.Sleep(300 * time.Millisecond)
		wantEqual(t, "attempts before another call was served", attempts.Load(), 1)

		mustRead(t, c)
		servedAt := time.Now()
		rejected.Wait()
		wantEqual(t, "wait after another call was served", time.Since(servedAt), 0)
	})
}

func TestBudget_TimeoutCausesNoRequest(t *testing.T) {
	for _, d := range doers {
		t.Run(d.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := newFake(t, 1)
				c := f.client(append(d.opts, WithTimeout(time.Second))...)
				testkit.Must(d.do(t.Context(), c))(t)

				var cancellations atomic.Int64
				var isBusy atomic.Bool
				f.hook(func(_ *fakeNode, req any) error {
					if _, ok := req.(*pb.CancelWriteRequest); ok {
						cancellations.Add(1)
					}
					if isBusy.Load() {
						return catalog.ErrOutcomeUnknown
					}
					return nil
				}, nil)

				isBusy.Store(true)
				_, err := d.do(t.Context(), c)
				wantError(t, "write", err, catalog.ErrOutcomeUnknown)
				isBusy.Store(false)
				time.Sleep(time.Minute)
				wantEqual(t, "cancellations before the next write", cancellations.Load(), 0)

				testkit.Must(d.do(t.Context(), c))(t)
				synctest.Wait()
				wantEqual(t, "cancellations after it", cancellations.Load(), 1)
				wantEqual(t, "open sequence numbers", c.State().Open, 0)
			})
		})
	}
}

// After an overload, thousands of outcomes may be unknown. The one that a caller waits for must not queue behind them.
func TestBudget_AwaitedOutcomeOvertakesBacklog(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		const backlog = 4000
		f := newFake(t, 1)
		c := f.client(WithBatching(false))
		testkit.Must(allocate(t.Context(), c))(t)

		f.hook(func(*fakeNode, any) error { return catalog.ErrOutcomeUnknown }, nil)
		failures := make([]*CallError, backlog)
		var writers sync.WaitGroup
		for i := range failures {
			writers.Go(func() {
				_, err := allocate(t.Context(), c)
				failures[i], _ = errors.AsType[*CallError](err)
			})
		}
		writers.Wait()

		var cancellations atomic.Int64
		f.hook(func(_ *fakeNode, req any) error {
			if _, ok := req.(*pb.CancelWriteRequest); ok {
				time.Sleep(time.Millisecond)
				cancellations.Add(1)
			}
			return nil
		}, nil)
		c.Outcome(canceledCtx, failures[0].Client, failures[0].Sequence) // starts to resolve all of them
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

// The response to an abandoned write usually still arrives, and then nothing needs to be canceled.
func TestBudget_LateResponseResolvesOutcome(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1)
		c := f.client(WithTimeout(time.Second))
		testkit.Must(allocate(t.Context(), c))(t)

		f.net.Delay("n1", "client", 2*time.Second)
		_, err := allocate(t.Context(), c)
		failure, _ := errors.AsType[*CallError](err)
		time.Sleep(2 * time.Second)

		res, state := c.Outcome(canceledCtx, failure.Client, failure.Sequence)
		wantEqual(t, "outcome", state, OutcomeKnown)
		wantEqual(t, "ID", res.FirstID, 1)
		f.locked(func() { wantEqual(t, "messages", len(f.batches), 2) })
	})
}

// A stream's context needs no deadline, but the opening of the stream has one.
func TestBudget_AdmitsListWithoutDeadline(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 1))
		c := f.client()
		mustRead(t, c)

		wholeWindow := maxSendWindow.Get()
		c.budget.shrunkAt = time.Now()
		c.budget.acquire(t.Context(), wholeWindow, nil)
		time.AfterFunc(time.Second, func() { c.budget.release(wholeWindow) })

		stream := testkit.Must(pb.NewKVClient(c).List(t.Context(), &pb.ListRequest{}))(t)
		testkit.Must(stream.Recv())(t)
	})
}

// A rejected write holds back the watermark until its retry, which needs room in the send window.
func TestBudget_WritesWithoutSequenceNumberHoldNoRoom(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1)
		c := f.client()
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

		rejections := f.countAttempts(catalog.ErrBusy, minBackoff/4)
		writers.Go(write)
		time.Sleep(minBackoff / 4)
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

// Time that the client has spent on attempts is not a pause, so it must not lengthen the next one.
func TestBudget_PauseExceedsOnlyIdleTime(t *testing.T) {
	const timeout = 2 * time.Second
	for isIdle, want := range map[bool]time.Duration{true: 2 * timeout, false: 2 * congestedAfter} {
		inBubble(t, func(t *testing.T) {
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
		{"slow long after the timeouts", 3, memory, timeout * 3 / 4, false},
	} {
		inBubble(t, func(t *testing.T) {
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
	inBubble(t, func(t *testing.T) {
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

// Otherwise, each write that an overloaded cluster completes would cause several more.
func TestBudget_CancellationsWaitForPromptWrite(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const timeouts = 3
		f := newFake(t, 1)
		c := f.client(WithTimeout(time.Second))
		testkit.Must(allocate(t.Context(), c))(t)

		f.hook(func(*fakeNode, any) error {
			time.Sleep(2 * time.Second)
			return catalog.ErrOutcomeUnknown
		}, nil)
		for range timeouts {
			_, err := allocate(t.Context(), c)
			wantError(t, "write", err, catalog.ErrOutcomeUnknown)
			time.Sleep(maxPause)
		}

		f.hook(func(*fakeNode, any) error {
			time.Sleep(750 * time.Millisecond)
			return nil
		}, nil)
		testkit.Must(allocate(t.Context(), c))(t)
		time.Sleep(maxPause)
		wantEqual(t, "open sequence numbers after a slow write", c.State().Open, timeouts+1)

		f.hook(nil, nil)
		testkit.Must(allocate(t.Context(), c))(t)
		synctest.Wait()
		wantEqual(t, "open sequence numbers after a prompt one", c.State().Open, 0)
	})
}
