package tablet

import (
	"context"
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/syscmd"
)

// maxAcks is the maximum number of deletions that one command acknowledges.
const maxAcks = 1024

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

// withdrawDeletions cancels all deletions except the listed ones. The caller must hold s.mu.
func (s *Server) withdrawDeletions(keep []feed.Deletion) {
	kept := make(map[Deletion]bool, len(keep))
	for _, d := range keep {
		kept[Deletion(d)] = true
	}
	for id, d := range s.mu.deletions {
		if !kept[id] {
			d.withdraw()
		}
	}
}

// startDeletions stops the buckets that the deletions cover, and schedules the Store.Delete calls.
// The caller must hold s.mu.
func (s *Server) startDeletions(list []feed.Deletion) {
	for _, requested := range list {
		id := Deletion(requested)
		var idle []chan struct{}
		for _, b := range s.mu.buckets.coveredBy(id) {
			b.assigned = false
			s.reconciler.reconcile(b)
			if b.idle != nil {
				idle = append(idle, b.idle)
			}
		}

		if d := s.mu.deletions[id]; d != nil {
			d.wanted = true
			continue
		}
		d := &deletion{wanted: true}
		s.mu.deletions[id] = d
		s.deleters.Go(func() { s.runDeletion(id, d, idle) })
	}
}

// forceDeletion starts a deletion that the cluster has not requested. No Store may be serving its buckets. The caller
// must hold s.mu.
func (s *Server) forceDeletion(id Deletion) {
	d := s.mu.deletions[id]
	if d == nil {
		d = &deletion{}
		s.mu.deletions[id] = d
		s.deleters.Go(func() { s.runDeletion(id, d, nil) })
	}
	s.commitToDeletion(id, d)
}

// commitToDeletion makes a deletion of local data irrevocable. The caller must hold s.mu.
func (s *Server) commitToDeletion(id Deletion, d *deletion) {
	d.irrevocable = s.dir != nil
	for _, l := range s.mu.logs.coveredBy(id) {
		l.update(func() { l.setPhase(deleting) })
	}
}

// deleteData deletes data under a tombstone, which makes a restarted server finish the deletion.
func (s *Server) deleteData(ctx context.Context, d Deletion) error {
	if s.dir == nil {
		return s.deleteShared(ctx, d)
	}

	if err := s.dir.putTombstone(d); err != nil {
		return err
	}
	if err := s.deleteLogs(ctx, d); err != nil {
		return err
	}
	return s.dir.removeTombstone(d)
}

// slowDeletionTTLs is the number of TTLs after which a running deletion is reported.
const slowDeletionTTLs = 12

// runDeletion waits for the affected buckets to stop, and then calls Store.Delete until the call
// succeeds. It does not report failures, because the cluster gives up on a deletion after five
// reported failures, and the data would then never be deleted.
func (s *Server) runDeletion(id Deletion, d *deletion, idle []chan struct{}) {
	for _, c := range idle {
		<-c
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if d.wanted {
		s.commitToDeletion(id, d)
	}
	for failures := 0; d.wanted || d.irrevocable; failures++ {
		if s.ctx.Err() != nil {
			return
		}
		ctx, cancel := context.WithCancel(s.ctx)
		d.cancel = cancel
		s.mu.Unlock()

		finish := s.warnIfLate(id, slowDeletionTTLs*s.cfg.TTL, fmt.Sprintf("deleting data of table %d", id.Table))
		err := s.deleteData(ctx, id)
		finish()
		if err != nil && ctx.Err() == nil {
			s.warn(id, fmt.Sprintf("deleting data of table %d failed, and is retried; check the storage: %s", id.Table, err))
			_ = platform.Sleep(ctx, backoff(failures)) // the loop handles cancellation
		}

		cancel()

		s.mu.Lock()
		if err == nil {
			break
		}
	}

	if d.wanted {
		s.mu.reg.queueAck(id) // reg is not nil, because losing the registration withdraws all deletions
	}
	delete(s.mu.deletions, id)
	s.warnings.clear(id)
	s.replaceDeletedLogs(id)
	if d.blocksBucket {
		for _, b := range s.mu.buckets.coveredBy(id) {
			s.reconciler.reconcile(b)
			s.maintainer.maybeQueue(b)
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
func (s *Server) acknowledgeDeletions(ctx context.Context, reg *registration) {
	failures := 0
	limit := maxAcks
	for ctx.Err() == nil {
		s.mu.RLock()
		n := min(len(reg.pendingAcks), limit)
		acks := reg.pendingAcks[:n:n]
		s.mu.RUnlock()
		if n == 0 {
			select {
			case <-reg.wakeAck:
			case <-ctx.Done():
			}
			continue
		}

		_, err := s.client.Do(ctx, syscmd.AckDeletion{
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
			s.cfg.Logger.Warn("acknowledging deletions failed, retrying", "error", err)
			failures++
			continue
		}

		failures = 0
		s.mu.Lock()
		reg.pendingAcks = reg.pendingAcks[n:]
		s.mu.Unlock()
	}
}
