package tablet

import (
	"context"
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/workpool"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/syscmd"
)

// maxAcks is the maximum number of deletions that one command acknowledges.
const maxAcks = 1024

// deleter deletes the data of dropped, moved, damaged and orphaned replicas. It owns Server.mu.deletions.
type deleter struct {
	*core
	mu         *lockedState
	logs       *logSet
	dir        *directory // nil on shared storage
	claims     *claims    // nil unless Config.Store is a Claimer
	maintainer *maintainer
	reconciler *reconciler

	pool workpool.Pool
	// inventoryLock has a capacity of one; see lockInventory.
	inventoryLock chan struct{}
}

// deletion is a Store.Delete call that is pending or running. The affected buckets stay stopped for
// as long as the deletion exists. Server.mu protects all fields.
type deletion struct {
	// wanted reports whether the deletion should still run. It is cleared if the bucket
	// was moved back to this server, or if a restore may have undone the drop.
	wanted bool
	// irrevocable is set once local data may be partly deleted. The deletion then finishes even if it is not wanted,
	// because the remainder would pass for a complete replica.
	irrevocable bool
	// blocksBucket is set if an affected bucket was assigned to this server again and is
	// waiting for Store.Delete to return.
	blocksBucket bool
	// cancel, if not nil, interrupts the current call or backoff.
	cancel context.CancelFunc
}

func (d *deletion) withdraw() {
	d.wanted = false
	if d.cancel != nil && !d.irrevocable {
		d.cancel()
	}
}

// withdrawDeletions cancels all deletions except the listed ones. The caller must hold Server.mu.
func (dl *deleter) withdrawDeletions(keep []feed.Deletion) {
	kept := make(map[Deletion]bool, len(keep))
	for _, d := range keep {
		kept[Deletion(d)] = true
	}
	for id, d := range dl.mu.deletions {
		if !kept[id] {
			d.withdraw()
		}
	}
}

// startDeletions stops the buckets that the deletions cover, and schedules the Store.Delete calls.
// The caller must hold Server.mu.
func (dl *deleter) startDeletions(list []feed.Deletion) {
	for _, requested := range list {
		id := Deletion(requested)
		var idle []chan struct{}
		for _, b := range dl.mu.buckets.coveredBy(id) {
			b.assigned = false
			dl.reconciler.reconcile(b)
			if b.idle != nil {
				idle = append(idle, b.idle)
			}
		}

		if d := dl.mu.deletions[id]; d != nil {
			d.wanted = true
			continue
		}
		d := &deletion{wanted: true}
		dl.mu.deletions[id] = d
		dl.pool.Go(func() { dl.runDeletion(id, d, idle) })
	}
}

// forceDeletion starts a deletion that the cluster has not requested. No Store may be serving its buckets. The caller
// must hold Server.mu.
func (dl *deleter) forceDeletion(id Deletion) {
	d := dl.mu.deletions[id]
	if d == nil {
		d = &deletion{}
		dl.mu.deletions[id] = d
		dl.pool.Go(func() { dl.runDeletion(id, d, nil) })
	}
	dl.commitToDeletion(id, d)
}

// commitToDeletion makes a deletion of local data irrevocable. The caller must hold Server.mu.
func (dl *deleter) commitToDeletion(id Deletion, d *deletion) {
	d.irrevocable = dl.dir != nil
	for _, l := range dl.mu.logs.coveredBy(id) {
		l.update(func() { l.setPhase(deleting) })
	}
}

// deleteData deletes data under a tombstone, which makes a restarted server finish the deletion.
func (dl *deleter) deleteData(ctx context.Context, d Deletion) error {
	if dl.dir == nil {
		return dl.deleteShared(ctx, d)
	}

	if err := dl.dir.putTombstone(d); err != nil {
		return err
	}
	if err := dl.deleteLogs(ctx, d); err != nil {
		return err
	}
	return dl.dir.removeTombstone(d)
}

// deleteShared calls Store.Delete, and then releases the records of the data that is gone.
func (dl *deleter) deleteShared(ctx context.Context, d Deletion) error {
	if d.Moved() {
		return nil // the bucket's new servers use the same data
	}
	if err := dl.cfg.Store.Delete(ctx, d); err != nil {
		return err
	}

	if dl.claims == nil {
		return nil
	}
	dl.warnings.clearCovered(d)
	return dl.claims.claimer.Release(ctx, claimDirectoryOf(d))
}

// deleteLogs closes and deletes the logs that d covers, which are in the deleting phase.
func (dl *deleter) deleteLogs(ctx context.Context, d Deletion) error {
	dl.mu.RLock()
	covered := dl.mu.logs.coveredBy(d)
	dl.mu.RUnlock()

	for _, l := range covered {
		if _, err := l.close(); err != nil {
			dl.cfg.Logger.Warn("closing a deleted log failed", "bucket", l.id.String(), "error", err)
		}
	}
	return dl.cfg.Logs.Delete(ctx, d)
}

// replaceDeletedLogs gives the buckets that have been assigned again a new state. The caller must hold Server.mu.
func (dl *deleter) replaceDeletedLogs(d Deletion) {
	for _, l := range dl.mu.logs.coveredBy(d) {
		if dl.mu.isDeleting(l.id) || !l.holds(func() bool { return l.state.phase == deleting }) {
			continue
		}

		dl.mu.logs.remove(l.id)
		b := dl.mu.buckets.get(l.id)
		if b == nil {
			dl.warnings.clear(l.id)
			continue
		}

		// The backoff continues, in case the disk is broken.
		l.withLock(func() {
			dl.logs.ensure(l.id).damage = damage{failures: l.damage.failures, failTime: l.damage.failTime}
		})
		dl.reconciler.reconcile(b)
		dl.maintainer.maybeQueue(b)
	}
}

// slowDeletionTTLs is the number of TTLs after which a running deletion is reported.
const slowDeletionTTLs = 12

// runDeletion waits for the affected buckets to stop, and then calls Store.Delete until the call
// succeeds. It does not report failures, because the cluster gives up on a deletion after five
// reported failures, and the data would then never be deleted.
func (dl *deleter) runDeletion(id Deletion, d *deletion, idle []chan struct{}) {
	for _, c := range idle {
		<-c
	}

	dl.mu.Lock()
	defer dl.mu.Unlock()

	if d.wanted {
		dl.commitToDeletion(id, d)
	}
	for failures := 0; d.wanted || d.irrevocable; failures++ {
		if dl.ctx.Err() != nil {
			return
		}
		ctx, cancel := context.WithCancel(dl.ctx)
		d.cancel = cancel
		dl.mu.Unlock()

		finish := dl.warnIfLate(id, slowDeletionTTLs*dl.cfg.TTL, fmt.Sprintf("deleting data of table %d", id.Table))
		err := dl.deleteData(ctx, id)
		finish()
		if err != nil && ctx.Err() == nil {
			dl.warn(id, fmt.Sprintf("deleting data of table %d failed, and is retried; check the storage: %s", id.Table, err))
			_ = platform.Sleep(ctx, backoff(failures)) // the loop handles cancellation
		}

		cancel()

		dl.mu.Lock()
		if err == nil {
			break
		}
	}

	if d.wanted {
		dl.mu.reg.queueAck(id) // reg is not nil, because losing the registration withdraws all deletions
	}
	delete(dl.mu.deletions, id)
	dl.warnings.clear(id)
	dl.replaceDeletedLogs(id)
	if d.blocksBucket {
		for _, b := range dl.mu.buckets.coveredBy(id) {
			dl.reconciler.reconcile(b)
			dl.maintainer.maybeQueue(b)
		}
	}
}

// queueAck queues the acknowledgment of a deletion. The caller must hold Server.mu.
func (reg *registration) queueAck(d Deletion) {
	ack := syscmd.DeletionAck{Table: d.Table, Partition: d.Partition, Bucket: d.Bucket}
	reg.pendingAcks = append(reg.pendingAcks, ack)
	wake(reg.wakeAck)
}

// acknowledgeDeletions reports completed deletions to the cluster until ctx is done. If a deletion remains
// unacknowledged, the cluster requests it again after the server's next registration.
func (dl *deleter) acknowledgeDeletions(ctx context.Context, reg *registration) {
	failures := 0
	limit := maxAcks
	for ctx.Err() == nil {
		dl.mu.RLock()
		n := min(len(reg.pendingAcks), limit)
		acks := reg.pendingAcks[:n:n]
		dl.mu.RUnlock()
		if n == 0 {
			select {
			case <-reg.wakeAck:
			case <-ctx.Done():
			}
			continue
		}

		_, err := dl.client.Do(ctx, syscmd.AckDeletion{
			Server: reg.lease.ID, Incarnation: reg.lease.Incarnation, Objects: acks,
		})
		if errors.Is(err, catalog.ErrTooLarge) && n > 1 {
			limit = n / 2
			continue
		}
		if err != nil {
			if platform.Sleep(ctx, backoff(failures)) != nil {
				return
			}
			dl.cfg.Logger.Warn("acknowledging deletions failed, retrying", "error", err)
			failures++
			continue
		}

		failures = 0
		dl.mu.Lock()
		reg.pendingAcks = reg.pendingAcks[n:]
		dl.mu.Unlock()
	}
}
