package server

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"
)

// A requestQueue returns items in arrival order, and stops receiving while too many are queued.
func TestRequestQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(WithCall(t.Context(), &Call{}))
		s := &Server{}
		received := 0
		in := receive(ctx, s, 10, func() ([]int, int, error) {
			received++
			return []int{received}, 4, nil
		})

		next := 1
		for _, most := range []int{4, 5, 5} { // three items exceed the limit of 10, plus one item in flight
			synctest.Wait()
			if received > next+most-1 {
				t.Errorf("the queue had received %d items when item %d was taken, which is more than its limit allows", received,
					next)
			}

			items, err := in.take(nil)
			if err != nil {
				t.Fatal(err)
			}

			for _, n := range items {
				if n != next {
					t.Fatalf("got %d, want %d", n, next)
				}
				next++
			}
		}

		cancel()
		s.group.Wait()
		for err := error(nil); err == nil; {
			_, err = in.take(nil)
		}

		if !errors.Is(in.end, context.Canceled) {
			t.Errorf("the queue was closed with %v, want context.Canceled", in.end)
		}
	})
}

// A panic in the receive function closes the stream without crashing the node.
func TestReceive_Panic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := WithCall(t.Context(), &Call{Method: "m"})
		in := receive(ctx, &Server{cfg: Config{}.withDefaults()}, 1, func() ([]int, int, error) { panic("fault") })
		if list, err := in.take(nil); len(list) != 0 || err == nil {
			t.Errorf("take() = %v, %v, want no items and an error", list, err)
		}
	})
}

// Commands are submitted in batches that are small enough for a follower to forward.
func TestCommands_Batch(t *testing.T) {
	for _, tt := range []struct {
		name  string
		sizes []int
		want  []int
	}{
		{"small", []int{1, 2, 3}, []int{3}},
		{"one large", []int{batchBytes.Get() * 2}, []int{1}},
		{"large first", []int{batchBytes.Get() + 1, 1, 1}, []int{1, 2}},
		{"large last", []int{1, 1, batchBytes.Get()}, []int{2, 1}},
		{"many", make([]int, 1025), []int{1024, 1}},
	} {
		var list []queuedCommand
		for _, n := range tt.sizes {
			list = append(list, queuedCommand{size: max(n, minCommandBytes)})
		}

		var got []int
		for len(list) > 0 {
			n := batchSize(list)
			got = append(got, n)
			list = list[n:]
		}

		if d := cmp.Diff(tt.want, got); d != "" {
			t.Errorf("%s: %s", tt.name, d)
		}
	}
}
