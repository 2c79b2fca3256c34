package client

import (
	"errors"
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

func TestInvoke_RejectsInvalidArguments(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := connectedClient(t)
		wantError(t, "request", c.Invoke(t.Context(), "m", "text", &pb.GetResponse{}), catalog.ErrInvalidArgument)
		wantError(t, "reply", c.Invoke(t.Context(), "m", &pb.GetRequest{}, "text"), catalog.ErrInvalidArgument)
		_, err := c.Do(t.Context(), &catalog.PutKV{})
		wantError(t, "pointer to a command", err, catalog.ErrUnknownCommand)

		wantError(t, "CreatePartition", c.CreatePartition(t.Context(), orders, "p"), catalog.ErrTableNotExist)
		wantError(t, "DropPartition", c.DropPartition(t.Context(), orders, "p"), catalog.ErrTableNotExist)
	})
}

// If registration is disabled, a write is attempted only once.
func TestWithoutRegistration_OneAttempt(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 3)
		c := f.client(WithoutRegistration())
		if _, err := allocate(t.Context(), c); err != nil {
			t.Fatal(err)
		}

		f.hook(nil, func(*fakeNode, any) bool { return true })
		_, err := allocate(t.Context(), c)
		var call *CallError
		if !errors.As(err, &call) || call.Code != catalog.ErrOutcomeUnknown || call.Attempts != 1 || call.Client != 0 {
			t.Errorf("error = %v, want OUTCOME_UNKNOWN with one attempt and no client ID", err)
		}
		if n := f.counter("c"); n != 2 {
			t.Errorf("counter = %d, want 2", n)
		}
	})
}

// A list whose stream breaks is read again from its beginning.
func TestKeyValues_BreaksInTheMiddle(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 2)
		var want []string
		for i := range 9 {
			want = append(want, fmt.Sprintf("k%d", i))
			f.apply(wire.Ref{}, catalog.PutKV{Key: want[i]})
		}

		chunks := 0
		f.hook(func(*fakeNode, any) error {
			chunks++
			if chunks == 3 {
				return errLost
			}
			return nil
		}, nil)

		c := f.client()
		rows, meta, err := c.KeyValues(t.Context(), "k")
		if err != nil {
			t.Fatal(err)
		}

		var got []string
		for _, r := range rows {
			got = append(got, r.Key)
		}

		if d := cmp.Diff(want, got); d != "" || meta.Revision != f.state.Revision() {
			t.Errorf("list read at %+v (-want +got): %s", meta, d)
		}
	})
}
