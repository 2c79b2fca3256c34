package tablet

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/workpool"
	"github.com/stavedb/stave/internal/syscmd"
)

// maxAcks is the maximum number of deletions that one command acknowledges.
const maxAcks = 1024

// deleter deletes the data of dropped, moved, damaged and orphaned replicas, when the table finds that due.
type deleter struct {
	*core
	table    *bucketTable
	replicas *replicaSet
	dir      *directory // nil on shared storage
	claims   *claims    // nil unless Config.Store is a Claimer

	pool workpool.Pool
	// inventoryLock has a capacity of one; see lockInventory.
	inventoryLock chan struct{}
}

func (dl *deleter) start(id Deletion, idle []chan struct{}) {
	dl.pool.Go(func() { dl.runDeletion(id, idle) })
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
	for _, r := range dl.replicas.coveredBy(d) {
		if _, err := r.close(); err != nil {
			dl.cfg.Logger.Warn("closing a deleted log failed", "bucket", r.id.String(), "error", err)
		}
	}
	return dl.cfg.Logs.Delete(ctx, d)
}

// slowDeletionTTLs is the number of TTLs after which a running deletion is reported.
const slowDeletionTTLs = 12

// runDeletion waits for the affected buckets to stop, and then calls Store.Delete until the call
// succeeds. It does not report failures, because the cluster gives up on a deletion after five
// reported failures, and the data would then never be deleted.
func (dl *deleter) runDeletion(id Deletion, idle []chan struct{}) {
	for _, c := range idle {
		<-c
	}

	ctx, isDue := dl.table.continueDeletion(id, false)
	for failures := 0; isDue; failures++ {
		finish := dl.warnIfLate(id, slowDeletionTTLs*dl.cfg.TTL, fmt.Sprintf("deleting data of table %d", id.Table))
		err := dl.deleteData(ctx, id)
		finish()
		if err != nil && ctx.Err() == nil {
			dl.warn(id, fmt.Sprintf("deleting data of table %d failed, and is retried; check the storage: %s", id.Table, err))
			_ = platform.Sleep(ctx, backoff(failures)) // the table handles cancellation
		}

		ctx, isDue = dl.table.continueDeletion(id, err == nil)
	}
}

// ackQueue has the completed deletions that have not been acknowledged. Its lock is acquired after all others.
type ackQueue struct {
	wake    chan struct{} // has a capacity of one
	mu      sync.Mutex
	pending []syscmd.DeletionAck
}

func newAckQueue() *ackQueue { return &ackQueue{wake: make(chan struct{}, 1)} }

func (q *ackQueue) add(d Deletion) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.pending = append(q.pending, syscmd.DeletionAck{Table: d.Table, Partition: d.Partition, Bucket: d.Bucket})
	platform.Notify(q.wake)
}

// peek returns the oldest acknowledgments, up to a limit.
func (q *ackQueue) peek(limit int) []syscmd.DeletionAck {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := min(len(q.pending), limit)
	return q.pending[:n:n]
}

// discard removes the n oldest acknowledgments.
func (q *ackQueue) discard(n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.pending = q.pending[n:]
}

// acknowledgeDeletions reports completed deletions to the cluster until ctx is done. If a deletion remains
// unacknowledged, the cluster requests it again after the server's next registration.
func (dl *deleter) acknowledgeDeletions(ctx context.Context, reg *registration) {
	failures := 0
	limit := maxAcks
	for ctx.Err() == nil {
		acks := reg.acks.peek(limit)
		n := len(acks)
		if n == 0 {
			select {
			case <-reg.acks.wake:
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
		reg.acks.discard(n)
	}
}
