package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/call"
	"github.com/stavedb/stave/internal/syscmd"
)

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
		"starts near its end": {false, outage - time.Second, 2*time.Second + call.MaxBackoff},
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
