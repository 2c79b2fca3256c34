package zookeeper

import (
	"context"
	"errors"
	"slices"
	"testing"
)

// A connection is closed if it may have missed events. It must send nothing afterward, because a
// response would make the client restore its watches from a zxid that is too high.
func TestOutbox_SendsNothingAfterClose(t *testing.T) {
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(errNotServing)
	for range 50 { // repeat, because select chooses randomly among ready cases
		o := newOutbox()
		o.add(item{data: []byte{1}, frames: 1})
		if out, err := o.take(ctx, nil); !errors.Is(err, errNotServing) {
			t.Fatalf("take() = %d frames, error %v; want error %v", len(out.items), err, errNotServing)
		}
	}
}

// A response that is computed outside the view's lock precedes the events that follow its state.
func TestOutbox_HoldsPositionOfResponse(t *testing.T) {
	o := newOutbox()
	want := func(want ...byte) {
		t.Helper()
		var got []byte
		out, _ := o.take(t.Context(), nil)
		for _, i := range out.items {
			got = append(got, i.data...)
		}
		if !slices.Equal(got, want) {
			t.Errorf("took %v, want %v", got, want)
		}
	}

	o.add(item{data: []byte{1}})
	o.hold()
	o.add(item{data: []byte{3}})
	want(1)
	o.add(item{data: []byte{4}})
	o.resume(item{data: []byte{2}})
	o.resume(item{data: []byte{5}})
	want(2, 3, 4, 5)
	if o.backlog() != 0 {
		t.Errorf("an empty outbox has a backlog of %d bytes", o.backlog())
	}
}
