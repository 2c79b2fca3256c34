package client

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/call"
	"github.com/stavedb/stave/internal/testing/testkit"
)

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
			c := f.client(WithBatching(false), WithTimeout(outage+call.MaxBackoff+time.Second))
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
