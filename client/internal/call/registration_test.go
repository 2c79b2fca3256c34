package call

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// Regardless of the order in which outcomes arrive, the watermark covers exactly the contiguous
// prefix of completed sequence numbers. No sequence number is allocated beyond the window.
func TestRegistration_Watermark(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		r := newRegistration(1)
		open := map[uint64]bool{}
		highest := uint64(0)
		check := func() {
			lowest := highest + 1
			for s := range open {
				lowest = min(lowest, s)
			}
			if r.watermark() != lowest-1 {
				t.Fatalf("watermark = %d, want one less than the lowest open sequence number %d (highest %d)",
					r.watermark(), lowest, highest)
			}
			if n, _ := r.window(); n > syscmd.ClientWindow {
				t.Fatalf("%d sequence numbers are open, want at most ClientWindow", n)
			}
		}

		t.Repeat(map[string]func(*rapid.T){
			"take": func(t *rapid.T) {
				for range rapid.SampledFrom([]int{1, 7, 500, 4096}).Draw(t, "n") {
					k, wait := r.take()
					if full := highest-r.watermark() == syscmd.ClientWindow; full != (wait != nil) {
						t.Fatalf("window is full = %v, but take() blocks = %v; want equal values", full, wait != nil)
					}
					if wait != nil {
						return
					}
					if k.seq != highest+1 {
						t.Fatalf("allocated sequence number %d after %d, want consecutive numbers", k.seq, highest)
					}
					highest = k.seq
					open[k.seq] = true
				}
			},
			"settle": func(t *rapid.T) {
				if highest == 0 {
					t.Skip("no sequence number was allocated")
				}
				lo := max(1, int64(highest)-5000)
				s := uint64(rapid.Int64Range(lo, int64(highest)+1).Draw(t, "sequence"))
				r.complete(s)
				delete(open, s)
			},
			"settle many": func(t *rapid.T) {
				odd := rapid.Uint64Range(1, 3).Draw(t, "step")
				for s := range open {
					if s%odd == 0 {
						r.complete(s)
						delete(open, s)
					}
				}
			},
			"": func(*rapid.T) { check() },
		})
	})
}

// Outcomes that arrive after a registration was lost have no effect.
func TestRegistration_CompleteAfterLoss(t *testing.T) {
	r := newRegistration(1)
	k, _ := r.take()
	if !r.markLost() || r.markLost() {
		t.Error("registration.end() did not return true exactly once")
	}
	k.complete()
	if !k.isLost() {
		t.Error("the registration is not marked as lost")
	}
}

// Writes block while the window of sequence numbers is full, and State reports the full window. The
// writes continue as soon as the oldest write completes.
func TestWindow_BlocksWhenFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newStub(t)
		c := node.caller()
		first, err := c.registrar.takeTicket(t.Context())
		if err != nil {
			t.Fatal(err)
		}

		const n = syscmd.ClientWindow + 10
		var wg sync.WaitGroup
		for range n {
			wg.Go(func() {
				if _, err := allocate(t.Context(), c); err != nil {
					t.Errorf("write: %v", err)
				}
			})
		}

		synctest.Wait()
		if s := c.State(); s.Open != syscmd.ClientWindow || s.Queued+s.Sent != 0 || s.Watermark != 0 {
			t.Errorf("unexpected state while the window is full: %+v", s)
		}

		first.complete()
		wg.Wait()
		if s := c.State(); s.Open != 0 || s.Watermark != n+1 || s.Queued != 0 {
			t.Errorf("the window was not released: %+v", s)
		}
	})
}

// Close fails writes that are waiting for the window.
func TestWindow_Close(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newStub(t).caller()
		for range syscmd.ClientWindow {
			if _, err := c.registrar.takeTicket(t.Context()); err != nil {
				t.Fatal(err)
			}
		}

		ended := make(chan error)
		go func() {
			_, err := allocate(t.Context(), c)
			ended <- err
		}()

		synctest.Wait()
		start := time.Now()
		c.Close(connection.ErrClosed)
		if err := <-ended; !errors.Is(err, connection.ErrClosed) || time.Since(start) > time.Second {
			t.Errorf("call returned too late or with the wrong error: took %s, error = %v", time.Since(start), err)
		}
	})
}

func TestTicket_AwaitsEarlierWrites(t *testing.T) {
	type waiter struct {
		client  *Caller
		earlier ticket
		cancel  func()
	}
	for name, event := range map[string]func(waiter){
		"completed":         func(w waiter) { w.earlier.complete() },
		"registration lost": func(w waiter) { w.earlier.reg.markLost() },
		"canceled":          func(w waiter) { w.cancel() },
		"closed":            func(w waiter) { w.client.Close(connection.ErrClosed) },
		"timed out": func(w waiter) {
			w.client.finishWrite(context.Background(), &call{ticket: w.earlier}, catalog.ErrOutcomeUnknown)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				c := connectedCaller(t)
				r := c.registrar.active()
				first, _ := r.take()
				second, _ := r.take()
				third, _ := r.take()

				done := make(chan struct{}, 1)
				go func() {
					c.awaitEarlierWrites(ctx, third)
					platform.Notify(done)
				}()
				synctest.Wait()
				first.complete()
				synctest.Wait()
				wantEqual(t, "results while an earlier write is open", len(done), 0)

				event(waiter{client: c, earlier: second, cancel: cancel})
				<-done
			})
		})
	}
}

func TestRegistrar_TimeoutExplainsWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := connectedCaller(t).registrar
		wantEqual(t, "without a cause", s.timeoutError(&pendingRegistration{}).Error(), errRegistration.Error())
		unreachable := s.timeoutError(&pendingRegistration{lastErr: connection.ErrNoNode})
		wantError(t, "without a node", unreachable, connection.ErrNoNode)

		// The code of the registration must not be mistaken for that of the write.
		err := s.timeoutError(&pendingRegistration{lastErr: catalog.ErrBusy})
		if errors.Is(err, catalog.ErrBusy) || !strings.Contains(err.Error(), catalog.ErrBusy.Error()) {
			t.Errorf("error = %v, want it to name the cause without wrapping it", err)
		}
	})
}

func TestRegistrar_DropsOnlyLostRegistration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := connectedCaller(t)
		lost := c.registrar.active()
		c.registrar.drop(lost)
		next := testkit.Must(c.registrar.takeTicket(t.Context()))(t)
		c.registrar.drop(lost)
		c.registrar.drop(nil)
		wantEqual(t, "client", c.State().Client, next.client())

		// A write that still has the lost ID must not send it.
		write := c.newCall("m", callClass{kind: kindWrite})
		write.ticket, _ = lost.take()
		made, _ := runScript(t.Context(), write, nil)
		wantEqual(t, "clients of a new write", made.clients, []catalog.ClientID{next.client()})

		write.ticket, _ = lost.take()
		write.phase = phaseInDoubt
		made, err := runScript(t.Context(), write, nil)
		wantError(t, "write in doubt", err, catalog.ErrOutcomeUnknown)
		wantEqual(t, "clients of a write in doubt", made.clients, nil)
	})
}

func TestWrite_ReportsWhyItGotNoSequenceNumber(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := connectedCaller(t)
		for cause, isUnchanged := range map[error]bool{
			&catalog.Error{Code: catalog.ErrAuthorization}: true,
			errWindow:       false,
			errRegistration: false,
		} {
			err := c.newCall("m", callClass{kind: kindWrite}).sequenceError(t.Context(), cause)
			wantError(t, "result", err, cause)
			wantEqual(t, fmt.Sprint(cause, " is returned unchanged"), err == cause, isUnchanged)
		}

		unanswered := &testError{Code: catalog.ErrUnavailable}
		err := c.newCall("m", callClass{kind: kindWrite}).sequenceError(t.Context(), &unansweredRegistration{unanswered})
		wantEqual(t, "the error of a registration is returned unchanged", err == error(unanswered), true)
	})
}
