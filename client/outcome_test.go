package client

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// canceledCtx is a context that has already been canceled.
var canceledCtx = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// If a write has not been executed when its caller gives up, it is never executed, even if a
// delayed attempt arrives later.
func TestOutcome_Never(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1)
		c := f.client(WithTimeout(time.Second))
		if _, err := allocate(t.Context(), c); err != nil {
			t.Fatal(err)
		}

		start := time.Now()
		f.hook(func(*fakeNode, any) error {
			if time.Since(start) < 3*time.Second {
				return api.StatusFromError(catalog.ErrOutcomeUnknown).Err() // the write was not executed
			}
			return nil
		}, nil)

		_, err := c.Do(t.Context(), catalog.PutKV{Key: "k"})
		var call *CallError
		if !errors.As(err, &call) || call.Code != catalog.ErrOutcomeUnknown {
			t.Fatalf("error = %v, want a CallError with OUTCOME_UNKNOWN", err)
		}
		if _, s := c.Outcome(t.Context(), call.Client, call.Sequence); s != OutcomeNever {
			t.Errorf("Outcome() = %s, want never", s)
		}

		f.mu.Lock()
		defer f.mu.Unlock()

		late := f.apply(wire.Ref{Client: call.Client, Sequence: call.Sequence}, catalog.PutKV{Key: "k"})
		if _, there := f.state.KeyValue("k"); there || late.Rejection.Code == catalog.Done {
			t.Errorf("the canceled write was executed later: %+v", late)
		}
	})
}

// An authorization error on a retry reveals nothing about the first attempt, so the outcome is
// unknown.
func TestWrite_PermissionRevokedBetweenAttempts(t *testing.T) {
	for _, d := range doers {
		t.Run(d.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := newFake(t, 1)
				c := f.client(append(d.opts, WithTimeout(time.Second))...)
				if _, err := d.do(t.Context(), c); err != nil {
					t.Fatal(err)
				}

				lost := false
				f.hook(func(*fakeNode, any) error {
					if lost {
						return &catalog.Error{Code: catalog.ErrAuthorization, Message: "permission denied"}
					}
					return nil
				}, func(*fakeNode, any) bool { lost = true; return true })

				if _, err := d.do(t.Context(), c); !errors.Is(err, catalog.ErrOutcomeUnknown) {
					t.Errorf("error = %v, want OUTCOME_UNKNOWN", err)
				}
			})
		})
	}
}

// A node that refuses a retry or a cancellation has not looked up the first attempt.
func TestOutcome_RetryIsRefused(t *testing.T) {
	for _, code := range []catalog.Code{catalog.ErrTooLarge, catalog.ErrUnknownCommand, catalog.ErrInvalidArgument} {
		for _, d := range doers {
			t.Run(code.String()+"/"+d.name, func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					f := newFake(t, 1)
					c := f.client(append(d.opts, WithTimeout(time.Second))...)
					var lost time.Time
					f.hook(func(*fakeNode, any) error {
						if time.Since(lost) < 3*time.Second {
							return &catalog.Error{Code: code}
						}
						return nil
					}, func(*fakeNode, any) bool {
						first := lost.IsZero()
						if first {
							lost = time.Now()
						}
						return first
					})

					_, err := d.do(t.Context(), c)
					call, ok := errors.AsType[*CallError](err)
					if !ok || call.Code != catalog.ErrOutcomeUnknown {
						t.Fatalf("error = %v, want OUTCOME_UNKNOWN", err)
					}

					var batches int
					f.locked(func() { batches = len(f.batches) })
					if res, s := c.Outcome(t.Context(), call.Client, call.Sequence); s != OutcomeKnown || res.Err() != nil {
						t.Errorf("after %s: Outcome() = %s with %v, want known and successful", code, s, res.Err())
					}

					f.mu.Lock()
					defer f.mu.Unlock()

					if len(f.batches) <= batches {
						t.Error("the cancellation was not sent on the command stream")
					}
				})
			})
		}
	}
}

// A write that times out is canceled when its outcome is requested. The
// watermark advances past its sequence number only once the outcome is known.
func TestOutcome_AfterTimeout(t *testing.T) {
	for _, d := range doers {
		t.Run(d.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := newFake(t, 2)
				c := f.client(append(d.opts, WithTimeout(time.Second))...)
				start := time.Now()
				f.hook(nil, func(*fakeNode, any) bool { return time.Since(start) < 3*time.Second })
				_, err := d.do(t.Context(), c)
				var call *CallError
				if !errors.As(err, &call) || call.Code != catalog.ErrOutcomeUnknown || call.Sequence != 1 || call.Attempts < 2 ||
					len(call.Addresses) == 0 || !errors.Is(err, context.DeadlineExceeded) {
					t.Fatalf("error = %v, want a CallError that lists addresses and wraps DeadlineExceeded", err)
				}

				if _, s := c.Outcome(canceledCtx, call.Client, call.Sequence); s != OutcomePending {
					t.Errorf("Outcome() = %s, want pending", s)
				}
				if s := c.State(); s.Open != 1 || s.Watermark != 0 || s.Pending != 1 {
					t.Errorf("unexpected client state: %s", s)
				}

				res, s := c.Outcome(t.Context(), call.Client, call.Sequence)
				if id := res.FirstID; s != OutcomeKnown || id != 0 || res.Rejection.Code != catalog.Done {
					t.Errorf("Outcome() = %s with result %+v, want known and successful", s, res)
				}
				if s := c.State(); s.Open != 0 || s.Watermark != 1 || f.counter("c") != 1 {
					t.Errorf("unexpected counter value %d or client state %s", f.counter("c"), s)
				}
				if _, s := c.Outcome(canceledCtx, call.Client, 99); s != OutcomeNone {
					t.Errorf("Outcome() of an unknown sequence number = %s, want none", s)
				}
			})
		})
	}
}
