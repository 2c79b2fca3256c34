package tablet

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/feed"
)

// reconciler gives each bucket the role that follows from the feed and the lease. A bucket only has a goroutine while
// it needs a Store call.
type reconciler struct {
	*core
	mu         *lockedState
	logs       *logSet
	claims     *claims // nil unless Config.Store is a Claimer
	resharder  *resharder
	maintainer *maintainer
}

// reconcileAll reconciles every bucket. The caller must hold Server.mu.
func (rc *reconciler) reconcileAll() {
	for b := range rc.mu.buckets.all() {
		rc.reconcile(b)
	}
}

// reconcile computes the role that a bucket should have, and starts the Store calls that are needed
// to reach that role. A role change makes Check fail immediately. The caller must hold Server.mu.
func (rc *reconciler) reconcile(b *bucket) {
	want := rc.roleFor(b)
	if want != b.want {
		b.wantTime = time.Now()
		if b.cancel != nil {
			b.cancel()
		}
	}

	b.want = want
	if rc.cfg.Logs != nil { // a log changes its role without I/O
		r := rc.logs.ensure(b.id)
		if b.outgoing != nil {
			b.outgoing.observeSeal(b.latest.Seal)
		}
		r.observe(&b.latest, want)
		rc.resharder.reconcileCopy(r, b)
		b.have = want
	}
	if b.idle != nil {
		return // converge is queued or running, and will see the new role
	}

	switch {
	case b.have != b.want:
		b.idle = make(chan struct{})
		rc.mu.awaitingRole = append(rc.mu.awaitingRole, b)
		if len(rc.mu.awaitingRole) == 1 {
			rc.wg.Go(rc.convergeNext)
		}
	case !b.assigned:
		rc.mu.buckets.remove(b.id)
	}
}

// roleFor returns the role that a bucket should have. The caller must hold Server.mu.
func (rc *reconciler) roleFor(b *bucket) role {
	state := &b.latest.State
	awaitsDeletion := rc.cfg.Logs == nil && rc.mu.isDeleting(b.id) // a log is offline instead
	mayRun := rc.mu.active && b.assigned && !awaitsDeletion && !rc.isHandedOver(b)
	switch {
	case !mayRun || state.Leader == catalog.NoServer:
		return role{kind: stopped}
	case state.Leader != rc.cfg.ID:
		return role{kind: following, epoch: state.LeaderEpoch}
	case state.Yield && rc.cfg.Logs == nil:
		return role{kind: stopped} // a leader must stop serving before it resigns; a log first finishes its appends
	default:
		return role{kind: leading, epoch: state.LeaderEpoch}
	}
}

// isHandedOver reports whether a server that is leaving has no more use for a replica. An append may still learn its
// outcome from the next leader. The caller must hold Server.mu.
func (rc *reconciler) isHandedOver(b *bucket) bool {
	if rc.mu.phase != leaving || slices.Contains(b.latest.State.ISR, rc.cfg.ID) {
		return false
	}
	l := rc.mu.logs.get(b.id)
	return l == nil || l.holds(func() bool { return l.appends == 0 })
}

// convergeNext converges the first bucket that awaits its role, after it has started a goroutine for the second. A
// change of the lease concerns every bucket. If all their goroutines started at once, renewals would wait for Server.mu
// behind them.
func (rc *reconciler) convergeNext() {
	rc.mu.Lock()
	defer rc.mu.Unlock()

	b := rc.mu.awaitingRole[0]
	rc.mu.awaitingRole = rc.mu.awaitingRole[1:]
	if len(rc.mu.awaitingRole) > 0 {
		rc.wg.Go(rc.convergeNext)
	} else {
		rc.mu.awaitingRole = nil // release the array
	}
	rc.converge(b)
}

// converge calls the store until the bucket has the desired role. The caller must have set b.idle, and must hold
// Server.mu, which is released during each call.
func (rc *reconciler) converge(b *bucket) {
	for failures := 0; b.have != b.want && rc.ctx.Err() == nil; {
		next := b.want
		latest := b.latest
		r := b.replica()
		if next.kind == leading && b.needsFollow {
			next = role{kind: stopped} // Store promises a Follow call between two Lead calls
		}
		if next.kind == stopped {
			r.Leader = catalog.NoServer
		}

		method := "Follow"
		call := rc.cfg.Store.Follow
		if next.kind == leading {
			method = "Lead"
			call = func(ctx context.Context, r Replica) error { return rc.lead(ctx, &latest, r) }
		}

		ctx, cancel := context.WithCancel(rc.ctx)
		b.have = role{kind: unknown}
		b.cancel = cancel
		rc.mu.Unlock()

		err := call(ctx, r)
		if err != nil && ctx.Err() == nil {
			rc.cfg.Logger.Warn("store call failed, retrying", "method", method, "bucket", b.id.String(), "error", err)
			_ = platform.Sleep(ctx, backoff(failures)) // the loop handles cancellation
			failures++
		}

		cancel()

		rc.mu.Lock()
		if err == nil {
			b.have = next
			b.needsFollow = next.kind == leading
			failures = 0
		}
	}

	rc.maintainer.maybeQueue(b)
	close(b.idle)
	b.idle = nil
	b.cancel = nil
	if !b.assigned && b.have == b.want {
		rc.mu.buckets.remove(b.id)
	}
}

// lead calls Store.Lead, unless the data belongs to another table or partition.
func (rc *reconciler) lead(ctx context.Context, a *feed.Activation, r Replica) error {
	if rc.claims == nil {
		return rc.cfg.Store.Lead(ctx, r)
	}

	creation, err := rc.claims.claimBucket(ctx, a)
	if err != nil {
		return err
	}

	rc.mu.Lock()
	if b := rc.mu.buckets.get(r.Bucket); b != nil {
		b.storedCreation = creation
	}
	rc.mu.Unlock()

	if creation != a.Creation {
		wake(rc.foundForeignData)
		rc.warn(r.Bucket, fmt.Sprintf("replica %s: %s", r.Bucket, describeForeignData(a)))
		return errOffline
	}

	rc.warnings.clear(r.Bucket)
	return rc.cfg.Store.Lead(ctx, r)
}
