package client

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
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1)
		c := f.client()
		first, err := c.registrar.takeTicket(t.Context())
		if err != nil {
			t.Fatal(err)
		}

		const n = syscmd.ClientWindow + 10
		var wg sync.WaitGroup
		for i := range n {
			wg.Go(func() {
				if _, err := c.Do(t.Context(), catalog.PutKV{Key: fmt.Sprintf("k%d", i)}); err != nil {
					t.Errorf("put: %v", err)
				}
			})
		}

		synctest.Wait()
		if s := c.State(); s.Open != syscmd.ClientWindow || s.Queued+s.Sent != 0 || s.Watermark != 0 {
			t.Errorf("unexpected state while the window is full: %s", s)
		}

		first.complete()
		wg.Wait()
		if s := c.State(); s.Open != 0 || s.Watermark != n+1 || s.Queued != 0 {
			t.Errorf("the window was not released: %s", s)
		}
	})
}

// Callers block while the window is full. If their deadline passes, they get BUSY because nothing
// was sent.
func TestDo_BackPressure(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1)
		c := f.client()
		if _, err := allocate(t.Context(), c); err != nil { // the first write registers the client
			t.Fatal(err)
		}

		hold := make(chan struct{})
		f.hook(func(*fakeNode, any) error {
			<-hold
			return nil
		}, nil)

		ctx, cancel := context.WithTimeout(t.Context(), defaultWait)
		defer cancel()

		var wg sync.WaitGroup
		for range syscmd.ClientWindow {
			wg.Go(func() {
				if _, err := allocate(context.WithoutCancel(ctx), c); err == nil {
					return
				}
			})
		}

		synctest.Wait()
		if s := c.State(); s.Queued+s.Sent != syscmd.ClientWindow {
			t.Errorf("got %d queued and %d sent commands, want %d in total", s.Queued, s.Sent, syscmd.ClientWindow)
		}

		// The fake does not respond to probes while it blocks a call.
		short, stop := context.WithTimeout(t.Context(), silenceTick)
		defer stop()

		_, err := allocate(short, c)
		if code := errCode(err); code != catalog.ErrBusy {
			t.Errorf("write with a full window: error = %v, want BUSY", err)
		}

		close(hold)
		wg.Wait()
	})
}

// Close fails writes that are waiting for the window.
func TestWindow_Close(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newFake(t, 1).client()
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
		if err := c.Close(); err != nil {
			t.Error(err)
		}
		if err := <-ended; !errors.Is(err, ErrClosed) || time.Since(start) > time.Second {
			t.Errorf("call returned too late or with the wrong error: took %s, error = %v", time.Since(start), err)
		}
	})
}

// A write keeps waiting until its own deadline, even if the shared registration attempt times out
// first. This holds whether the write started the registration or joined it later, and also when a
// client registers again.
func TestRegistration_LongOutage(t *testing.T) {
	const outage = registerBudget + 10*time.Second
	for what, tt := range map[string]struct {
		registered      bool
		starts, timeout time.Duration
	}{
		"registered":          {true, 0, 2 * time.Minute},
		"first":               {false, 0, 2 * time.Minute},
		"joins at the end":    {false, registerBudget - time.Second, 2 * outage},
		"starts near its end": {false, outage - time.Second, 2*time.Second + maxBackoff},
	} {
		inBubble(t, func(t *testing.T) {
			f := newFake(t, 1)
			c := f.client()
			if tt.registered {
				if _, err := allocate(t.Context(), c); err != nil {
					t.Fatal(err)
				}
			}

			start := time.Now()
			f.hook(func(*fakeNode, any) error {
				if time.Since(start) < outage {
					return &catalog.Error{Code: catalog.ErrUnavailable, Message: "no leader"}
				}
				return nil
			}, nil)

			if tt.starts > 0 {
				go func() { _, _ = allocate(t.Context(), c) }()
				time.Sleep(tt.starts)
			}

			ctx, cancel := context.WithTimeout(t.Context(), tt.timeout)
			defer cancel()

			if _, err := allocate(ctx, c); err != nil {
				t.Errorf("%s: write failed after %s of its %s timeout: %v", what, time.Since(start)-tt.starts, tt.timeout, err)
			}
		})
	}
}

// A client that writes nothing for an hour registers again without an error.
func TestSession_ExpiresIdle(t *testing.T) {
	for _, d := range doers {
		t.Run(d.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := newFake(t, 1)
				c := f.client(d.opts...)
				for i := range 3 {
					if _, err := d.do(t.Context(), c); err != nil {
						t.Fatalf("write %d: %v", i, err)
					}
					f.locked(f.expire)
				}
				if s := c.State(); s.Registrations != 3 || f.counter("c") != 3 {
					t.Errorf("unexpected counter value %d or client state %s", f.counter("c"), s)
				}
			})
		})
	}
}

// If a write's response was lost and the registration then expires, the write is never resent.
// Under a new client ID, it could be executed twice.
func TestSession_LostWhileSent(t *testing.T) {
	for _, restored := range []bool{false, true} {
		for _, d := range doers {
			t.Run(fmt.Sprintf("restored=%v/%s", restored, d.name), func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					f := newFake(t, 1)
					c := f.client(d.opts...)
					lost := 0
					f.hook(nil, func(*fakeNode, any) bool {
						lost++
						if lost > 1 {
							return false
						}
						if restored {
							f.restore(9)
						} else {
							f.expire()
						}
						return true
					})

					_, err := d.do(t.Context(), c)
					var call *CallError
					if !errors.As(err, &call) || !errors.Is(err, catalog.ErrOutcomeUnknown) ||
						errors.Is(err, catalog.ErrClientExpired) {
						t.Fatalf("error = %v, want an error that matches OUTCOME_UNKNOWN but not CLIENT_EXPIRED", err)
					}

					want := map[bool]uint64{false: 1}[restored] // a restore undoes the write
					if n := f.counter("c"); n != want {
						t.Errorf("command was executed %d times, want %d", n, want)
					}
					if _, err := d.do(t.Context(), c); err != nil {
						t.Errorf("the next write failed: %v", err)
					}
				})
			})
		}
	}
}

func TestTicket_AwaitsEarlierWrites(t *testing.T) {
	type waiter struct {
		client  *Client
		earlier ticket
		cancel  func()
	}
	for name, event := range map[string]func(waiter){
		"completed":         func(w waiter) { w.earlier.complete() },
		"registration lost": func(w waiter) { w.earlier.reg.markLost() },
		"canceled":          func(w waiter) { w.cancel() },
		"closed":            func(w waiter) { _ = w.client.Close() },
		"timed out": func(w waiter) {
			w.client.finishWrite(context.Background(), &call{ticket: w.earlier}, catalog.ErrOutcomeUnknown)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				c := connectedClient(t)
				r := c.registrar.active()
				first, _ := r.take()
				second, _ := r.take()
				third, _ := r.take()

				done := make(chan struct{}, 1)
				go func() {
					c.awaitEarlierWrites(ctx, third)
					notify(done)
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
	inBubble(t, func(t *testing.T) {
		s := connectedClient(t).registrar
		wantEqual(t, "without a cause", s.timeoutError(&pendingRegistration{}).Error(), errRegistration.Error())
		wantError(t, "without a node", s.timeoutError(&pendingRegistration{lastErr: ErrNoNode}), ErrNoNode)

		// The code of the registration must not be mistaken for that of the write.
		err := s.timeoutError(&pendingRegistration{lastErr: catalog.ErrBusy})
		if errors.Is(err, catalog.ErrBusy) || !strings.Contains(err.Error(), catalog.ErrBusy.Error()) {
			t.Errorf("error = %v, want it to name the cause without wrapping it", err)
		}
	})
}

func TestRegistrar_DropsOnlyLostRegistration(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := connectedClient(t)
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
	inBubble(t, func(t *testing.T) {
		c := connectedClient(t)
		for cause, isUnchanged := range map[error]bool{
			&CallError{Code: catalog.ErrUnavailable}:       true,
			&catalog.Error{Code: catalog.ErrAuthorization}: true,
			errWindow:       false,
			errRegistration: false,
		} {
			err := c.newCall("m", callClass{kind: kindWrite}).sequenceError(t.Context(), cause)
			wantError(t, "result", err, cause)
			wantEqual(t, fmt.Sprint(cause, " is returned unchanged"), err == cause, isUnchanged)
		}
	})
}
