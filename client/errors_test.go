package client

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
)

// The final error includes the last error from each node. This applies to batched and unbatched
// reads, and to a write whose client failed to register.
func TestCallError_ReportsEachNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 2)
		f.hook(func(n *fakeNode, _ any) error {
			return &catalog.Error{Code: catalog.ErrUnavailable, Message: "the disk of " + n.id + " hangs"}
		}, nil)

		batched := f.client()
		plain := f.client(WithBatching(false))
		for name, call := range map[string]func() error{
			"batched read": func() error { _, _, err := batched.KeyValue(t.Context(), "k"); return err },
			"read":         func() error { _, _, err := plain.KeyValue(t.Context(), "k"); return err },
		} {
			err := call()
			for _, n := range f.nodes {
				if err == nil || !strings.Contains(err.Error(), "the disk of "+n.id+" hangs") {
					t.Errorf("%s: error = %v, want it to include the error from %s", name, err, n.id)
				}
			}
		}

		for name, c := range map[string]*Client{"batched write": batched, "write": plain} {
			_, err := allocate(t.Context(), c)
			if !errors.Is(err, catalog.ErrUnavailable) || !strings.Contains(err.Error(), "has not confirmed") ||
				!strings.Contains(err.Error(), "hangs") {
				t.Errorf("%s: %v", name, err)
			}
		}
	})
}

// The final error lists the attempts and their addresses.
func TestCallError_ReportsAttempts(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 2)
		reg := prometheus.NewRegistry()
		c := f.client(WithTimeout(time.Second), WithRegisterer(reg))
		if _, err := New([]string{"x:1"}, WithRegisterer(reg)); err != nil {
			t.Errorf("New() with a shared registerer failed: %v", err)
		}

		f.hook(func(*fakeNode, any) error { return &catalog.Error{Code: catalog.ErrBusy, Message: "full"} }, nil)
		_, _, err := c.KeyValue(t.Context(), "k")
		var call *CallError
		if !errors.As(err, &call) || call.Attempts < 3 || len(call.Addresses) == 0 || !errors.Is(err, catalog.ErrBusy) ||
			!errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("error = %v, want a CallError that wraps DeadlineExceeded", err)
		}

		families, err := reg.Gather()
		if err != nil {
			t.Fatal(err)
		}

		counted := map[string]float64{}
		for _, m := range families {
			for _, s := range m.GetMetric() {
				counted[m.GetName()] += s.GetCounter().GetValue()
			}
		}

		if n := counted["stave_client_attempts_total"]; int(n) != call.Attempts ||
			counted["stave_client_retries_total"] == 0 {
			t.Errorf("the metric counted %v attempts, the error reports %d", counted, call.Attempts)
		}

		for _, n := range f.nodes {
			n.stop()
		}

		_, _, err = c.KeyValue(t.Context(), "k")
		if !errors.Is(err, catalog.ErrUnavailable) || !strings.Contains(err.Error(), "n1:7401") {
			t.Errorf("with no reachable node: error = %v, want UNAVAILABLE with the node's address", err)
		}
	})
}

// If the leader returns an error and the other nodes only redirect to it, the call fails with the
// leader's error.
func TestCallError_LeadersReason(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 2))
		c := f.client(WithBatching(false), WithTimeout(2*connection.Memory))
		f.hook(func(n *fakeNode, req any) error {
			if _, ok := req.(*pb.GetRequest); !ok {
				return nil
			}
			if n.id == "n1" {
				return &catalog.Error{Code: catalog.ErrUnavailable, Message: "node n9 does not respond"}
			}
			return &catalog.NotLeaderError{Leader: "n1"}
		}, nil)

		for range 5 { // repeat, so that different nodes are tried last
			_, _, err := c.KeyValue(t.Context(), "k")
			if api.CodeOf(err) != catalog.ErrUnavailable ||
				!strings.Contains(err.Error(), "last: UNAVAILABLE: node n9 does not respond") {
				t.Errorf("error = %v, want the leader's error", err)
			}
		}
	})
}

func TestCallError_DoesNotMatchCodeOfContextsCause(t *testing.T) {
	for _, code := range []catalog.Code{
		catalog.ErrKeyNotExist, catalog.ErrTableNotExist, catalog.ErrVersionConflict, catalog.ErrOutcomeUnknown,
	} {
		inBubble(t, func(t *testing.T) {
			c := withKey(newFake(t, 1)).client()
			mustRead(t, c)
			ctx, cancel := context.WithCancelCause(t.Context())
			cancel(lockLost(&catalog.Error{Code: code}))

			_, _, readErr := c.KeyValue(ctx, "k")
			_, writeErr := allocate(ctx, c)
			for _, err := range []error{readErr, writeErr} {
				_, isRejection := errors.AsType[*catalog.Error](err)
				if errors.Is(err, code) || isRejection || !errors.Is(err, ErrLockLost) {
					t.Errorf("error = %v, want it to match ErrLockLost, but not %s", err, code)
				}
			}
		})
	}
}
