package routing

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"testing"
)

// If a rejected row is resent, it does not overwrite a newer row with the same key, because the
// newer row waits. Rows with other keys do not wait.
func TestKeyOrder_RejectedRow(t *testing.T) {
	var order KeyOrder
	stored := map[string]string{}
	none, cancel := context.WithCancel(t.Context())
	cancel()
	put := func(turn *Turn, key, value string) bool {
		if turn.Wait(none) != nil {
			return false
		}
		stored[key] = value
		turn.Leave()
		return true
	}

	older := order.Enter("k")
	newer := order.Enter("k")
	other := order.Enter("other")
	if err := older.Wait(none); err != nil {
		t.Fatal(err)
	}

	// Now the older row is rejected and routed again.
	if put(newer, "k", "new") {
		t.Error("the newer row was stored before the older one")
	}
	if !put(other, "other", "value") {
		t.Error("a row with a different key was blocked")
	}
	if !put(older, "k", "old") || !put(newer, "k", "new") || stored["k"] != "new" {
		t.Errorf("stored rows = %v, want the newer value", stored)
	}

	if n := len(order.queues); n != 0 {
		t.Errorf("%d queues remain, want 0", n)
	}
}

// If a turn is abandoned while it waits, later turns still wait for the earlier ones.
func TestKeyOrder_AbandonedTurn(t *testing.T) {
	var order KeyOrder
	ctx, cancel := context.WithCancelCause(t.Context())
	cause := errors.New("given up")
	cancel(cause)
	first := order.Enter("a", "b", "a")
	second := order.Enter("b", "c")
	third := order.Enter("c", "b")
	if err := second.Wait(ctx); !errors.Is(err, cause) {
		t.Errorf("second turn: Wait() = %v, want the context's cause", err)
	}

	second.Leave()
	second.Leave()
	if err := third.Wait(ctx); !errors.Is(err, cause) {
		t.Errorf("third turn while the first is active: Wait() = %v, want the context's cause", err)
	}

	first.Leave()
	if err := third.Wait(ctx); err != nil {
		t.Errorf("third turn: Wait() = %v, want nil", err)
	}
	third.Leave()
}

// Many writers that contend for a few keys finish without a deadlock. Each key ends up with the
// value from its last turn, and no queue remains.
func TestKeyOrder_Concurrent(t *testing.T) {
	var order KeyOrder
	var mu sync.Mutex
	last := map[string]int{}
	stored := map[string]int{}
	var wg sync.WaitGroup
	for i := range 2000 {
		keys := []string{string(rune('a' + rand.IntN(5))), string(rune('a' + rand.IntN(5)))}
		turn := order.Enter(keys...)
		for _, k := range keys {
			last[k] = i
		}

		wg.Go(func() {
			defer turn.Leave()
			if err := turn.Wait(t.Context()); err != nil {
				t.Error(err)
			}
			mu.Lock()
			defer mu.Unlock()
			for _, k := range keys {
				stored[k] = i
			}
		})
	}

	wg.Wait()
	for k, want := range last {
		if stored[k] != want {
			t.Errorf("key %s has the value of turn %d, want %d", k, stored[k], want)
		}
	}

	if n := len(order.queues); n != 0 {
		t.Errorf("%d queues remain, want 0", n)
	}
}
