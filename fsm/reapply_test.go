package fsm

import (
	"errors"
	"testing"
)

// The state never moves backward, and no entry is applied twice. The FSM stops at an entry that it
// has already applied, and rejects a snapshot that is not newer than its state.
func TestFSM_NeverReapplies(t *testing.T) {
	stopped := make(chan *StopError, 1)
	f := New(Config{OnStop: func(e *StopError) { stopped <- e }})
	logs := workload(t, 100, 11)
	applyIn(f, logs[:60], func() int { return 16 })
	file := persisted(t, f)
	applyIn(f, logs[60:80], func() int { return 16 })
	state := f.State()
	if err := f.Restore(readCloser(file)); !errors.Is(err, ErrRepeated) {
		t.Errorf("restoring an older snapshot returned %v, want it rejected", err)
	}

	ended := make(chan struct{})
	go func() {
		defer close(ended)
		f.ApplyBatch(logs[79:])
	}()

	if e := <-stopped; e.Index != logs[79].Index || !errors.Is(e, ErrRepeated) {
		t.Errorf("the FSM stopped with %v, want %v at index %d", e, ErrRepeated, logs[79].Index)
	}
	if f.State() != state {
		t.Error("the rejected snapshot or entry changed the state")
	}

	f.Close()
	<-ended
}
