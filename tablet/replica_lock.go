package tablet

import (
	"context"

	"github.com/stavedb/stave/catalog"
)

// These methods let the parts of a replica use its state and its log.

// notify wakes the callers of await. The caller must hold r.mu.
func (r *replica) notify() {
	if r.changed != nil {
		close(r.changed)
		r.changed = nil
	}
}

// await calls done with r.mu held, after each change, until it returns true or ctx is done.
func (r *replica) await(ctx context.Context, done func() bool) error {
	for {
		r.mu.Lock()
		if done() {
			r.mu.Unlock()
			return nil
		}
		if r.changed == nil {
			r.changed = make(chan struct{})
		}

		changed := r.changed
		r.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// update calls f with r.mu held, and wakes the callers of await.
func (r *replica) update(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
	r.notify()
}

// holds evaluates a condition with r.mu held.
func (r *replica) holds(condition func() bool) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return condition()
}

// withLock is like update, but wakes nobody.
func (r *replica) withLock(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

// withLeader calls f with r.mu held if the replica has a leader, which may not be active. It wakes the callers of await
// if that has committed records.
func (r *replica) withLeader(f func(*leader)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.leader == nil {
		return
	}

	before := r.state.committed
	f(r.leader)
	if r.state.committed > before {
		r.notify()
	}
}

func (r *replica) snapshot() replicaState {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state
}

func (r *replica) highWatermark() catalog.LogOffset {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.committed
}

// withLog calls f with access to an online log. The check runs with r.mu held; see localLog.use.
func (r *replica) withLog(ctx context.Context, mode access, check, f func() error) error {
	return r.log.use(ctx, mode, func() (<-chan struct{}, error) { return r.admit(check) }, f)
}

// inAnyRole is the check for operations that only need the log to be online.
func inAnyRole() error { return nil }

// admit runs a check. The channel is closed when the check must be repeated.
func (r *replica) admit(check func() error) (<-chan struct{}, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.state.phase != online {
		return nil, errOffline
	}
	if r.interrupted == nil {
		r.interrupted = make(chan struct{})
	}
	return r.interrupted, check()
}

// queueSync syncs the log in the background. Appends that are already waiting for the log share that sync.
func (r *replica) queueSync() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.isSyncQueued || r.host.cfg.NoSync {
		return
	}

	r.isSyncQueued = true
	r.host.syncs.Go(func() {
		unlock := r.log.lockWriting()
		defer unlock()

		r.mu.Lock()
		r.isSyncQueued = false
		isOnline := r.state.phase == online
		r.mu.Unlock()
		if !isOnline {
			return
		}

		finish := r.log.begin(syncAccess)
		defer finish()
		_ = r.log.sync() // a failure changes the phase, which the appends observe
	})
}
