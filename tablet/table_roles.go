package tablet

import (
	"context"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/routing"
)

// reconcileAll reconciles every bucket. The caller must hold t.mu.
func (t *bucketTable) reconcileAll() {
	for b := range t.buckets.all() {
		t.reconcile(b)
	}
}

// reconcile computes the role that a bucket should have, and starts the Store calls that are needed
// to reach that role. A role change makes Check fail immediately. The caller must hold t.mu.
func (t *bucketTable) reconcile(b *bucket) {
	want := t.roleFor(b)
	if want != b.want {
		b.wantTime = time.Now()
		if b.cancel != nil {
			b.cancel()
		}
	}

	b.want = want
	if t.cfg.Logs != nil { // a log changes its role without I/O
		if b.replica == nil {
			b.replica = t.replicas.ensure(b.id, t.deletions.cover(b.id))
		}
		if b.outgoing != nil {
			b.outgoing.observeSeal(b.latest.Seal)
		}
		b.replica.observe(&b.latest, want)
		t.resharder.reconcileCopy(b)
		b.have = want
	}
	if b.idle != nil {
		return // its Store calls are queued or running, and will follow the new role
	}

	switch {
	case b.have != b.want:
		b.idle = make(chan struct{})
		t.awaitingRole = append(t.awaitingRole, b)
		if len(t.awaitingRole) == 1 {
			t.startStoreCalls()
		}
	case !b.assigned:
		t.buckets.remove(b.id)
	}
}

// roleFor returns the role that a bucket should have. The caller must hold t.mu.
func (t *bucketTable) roleFor(b *bucket) role {
	state := &b.latest.State
	awaitsDeletion := t.cfg.Logs == nil && t.deletions.cover(b.id) // a log is offline instead
	mayRun := t.active && b.assigned && !awaitsDeletion && !t.isHandedOver(b)
	switch {
	case !mayRun || state.Leader == catalog.NoServer:
		return role{kind: stopped}
	case state.Leader != t.cfg.ID:
		return role{kind: following, epoch: state.LeaderEpoch}
	case state.Yield && t.cfg.Logs == nil:
		return role{kind: stopped} // a leader must stop serving before it resigns; a log first finishes its appends
	default:
		return role{kind: leading, epoch: state.LeaderEpoch}
	}
}

// isHandedOver reports whether a server that is leaving has no more use for a replica. An append may still learn its
// outcome from the next leader. The caller must hold t.mu.
func (t *bucketTable) isHandedOver(b *bucket) bool {
	if t.phase != leaving || slices.Contains(b.latest.State.ISR, t.cfg.ID) {
		return false
	}
	r := b.replica
	return r == nil || r.holds(func() bool { return r.appends == 0 })
}

// storeCall is a call of Store.Lead or Store.Follow that is due.
type storeCall struct {
	ctx     context.Context // canceled when the bucket needs another role
	role    role
	replica Replica
	latest  feed.Activation
	bucket  *bucket // only for the table
}

// firstStoreCall returns the call for the first bucket that awaits its role, or nil if that needs none any more. It starts
// a goroutine for the second. A change of the lease concerns every bucket, and if all their goroutines started at once,
// renewals would wait for t.mu behind them.
func (t *bucketTable) firstStoreCall() *storeCall {
	t.mu.Lock()
	defer t.mu.Unlock()

	b := t.awaitingRole[0]
	t.awaitingRole = t.awaitingRole[1:]
	if len(t.awaitingRole) > 0 {
		t.startStoreCalls()
	} else {
		t.awaitingRole = nil // release the array
	}
	return t.planStoreCall(b)
}

// nextStoreCall records the outcome of a call. It returns the bucket's next one, or nil if it has its role.
func (t *bucketTable) nextStoreCall(last *storeCall, hasSucceeded bool) *storeCall {
	t.mu.Lock()
	defer t.mu.Unlock()

	b := last.bucket
	b.cancel()
	if hasSucceeded {
		b.have = last.role
		b.needsFollow = last.role.kind == leading
	}
	return t.planStoreCall(b)
}

// planStoreCall returns the call that brings a bucket closer to its role, or makes the bucket idle. The caller must hold
// t.mu.
func (t *bucketTable) planStoreCall(b *bucket) *storeCall {
	if b.have == b.want || t.core.ctx.Err() != nil {
		t.queues.maybeQueue(b)
		close(b.idle)
		b.idle = nil
		b.cancel = nil
		if !b.assigned && b.have == b.want {
			t.buckets.remove(b.id)
		}
		return nil
	}

	ctx, cancel := context.WithCancel(t.core.ctx)
	call := &storeCall{ctx: ctx, role: b.want, replica: b.describe(), latest: b.latest, bucket: b}
	if call.role.kind == leading && b.needsFollow {
		call.role = role{kind: stopped} // Store promises a Follow call between two Lead calls
	}
	if call.role.kind == stopped {
		call.replica.Leader = catalog.NoServer
	}

	b.have = role{kind: unknown}
	b.cancel = cancel
	return call
}

// recordCreation records which creation the shared storage of a bucket belongs to.
func (t *bucketTable) recordCreation(id routing.TableBucket, creation uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if b := t.buckets.get(id); b != nil {
		b.storedCreation = creation
	}
}
