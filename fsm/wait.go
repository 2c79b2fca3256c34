package fsm

import (
	"context"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// Wait blocks until the FSM has applied the given Raft index, and returns the current state. If the
// wait is interrupted, it returns the context's cause, a *StopError or ErrClosed.
func (f *FSM) Wait(ctx context.Context, index uint64) (*state.State, error) {
	return f.await(ctx, func() bool { return f.Index() >= index })
}

// WaitRevision is like Wait, but waits for a revision instead of a Raft index.
func (f *FSM) WaitRevision(ctx context.Context, rev catalog.Revision) (*state.State, error) {
	return f.await(ctx, func() bool { return f.State().Revision() >= rev })
}

// await returns the state once the condition holds. It evaluates the condition after each change.
func (f *FSM) await(ctx context.Context, reached func() bool) (*state.State, error) {
	for {
		changed := *f.changed.Load() // load the channel before the check, so that no change is missed
		if reached() {
			return f.State(), nil
		}
		if end := f.ended.Load(); end != nil {
			return nil, *end
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// wake makes all waiting calls check their condition again.
func (f *FSM) wake() {
	next := make(chan struct{})
	previous := f.changed.Swap(&next)
	close(*previous)
}

// finish makes all waiters return the given error. Only the error from the first call is kept.
func (f *FSM) finish(why error) {
	f.ended.CompareAndSwap(nil, &why)
	f.wake()
}
