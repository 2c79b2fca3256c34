package client

import (
	"context"
	"errors"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// errgroup.WithContext cancels its context with one call's error as the cause. The client must not
// mistake that error for the response to another call. An unsent write must not report an unknown
// outcome, and the registration that other callers depend on must survive.
func TestWrite_CauseOfContext(t *testing.T) {
	for name, cause := range map[string]error{
		"none":             nil,
		"a lease was lost": &catalog.Error{Code: catalog.ErrSessionExpired, Message: "the lease is lost"},
		"another write timed out": &CallError{
			Method: "PutKV", Code: catalog.ErrOutcomeUnknown, Cause: context.DeadlineExceeded,
		},
		"the cluster was restored": &catalog.Error{Code: catalog.ErrRestored, Message: "restored"},
	} {
		inBubble(t, func(t *testing.T) {
			f := newFake(t, 1)
			c := f.client()
			put := func(ctx context.Context, key string) error {
				_, err := c.Do(ctx, catalog.PutKV{Key: key})
				return err
			}

			if err := put(t.Context(), "first"); err != nil {
				t.Fatal(err)
			}

			before := c.State()
			start := time.Now()
			lost := false
			isOther := func(req any) bool { r, ok := req.(*pb.PutRequest); return ok && r.GetKey() == "of another caller" }
			f.hook(func(_ *fakeNode, req any) error {
				if isOther(req) && lost && time.Since(start) < time.Second {
					return status.Error(codes.Unavailable, "down")
				}
				return nil
			}, func(_ *fakeNode, req any) bool { // drop its first response to force a retry
				first := isOther(req) && !lost
				lost = lost || first
				return first
			})

			other := make(chan error, 1)
			go func() { other <- put(t.Context(), "of another caller") }()
			time.Sleep(300 * time.Millisecond)
			ctx, cancel := context.WithCancelCause(t.Context())
			cancel(cause)
			if err := put(ctx, "never sent"); err == nil || errors.Is(err, catalog.ErrOutcomeUnknown) {
				t.Errorf("%s: unsent write: error = %v, want an error other than OUTCOME_UNKNOWN", name, err)
			}

			if err := <-other; err != nil {
				t.Errorf("%s: another caller's write failed: %v", name, err)
			}

			time.Sleep(time.Minute) // unknown outcomes are resolved in the background
			if err := put(t.Context(), "last"); err != nil {
				t.Error(err)
			}
			if after := c.State(); after.Client != before.Client || after.Pending != 0 {
				t.Errorf("%s: client state = %+v, want the same registration as in %+v and no pending writes", name, after, before)
			}
		})
	}
}
