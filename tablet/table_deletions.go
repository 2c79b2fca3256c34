package tablet

import (
	"context"
	"slices"

	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/routing"
)

// deletion is a Store.Delete call that is pending or running. The affected buckets stay stopped for as long as the
// deletion exists. bucketTable.mu protects all fields.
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

// deletionSet has the deletions that are pending or running.
type deletionSet map[Deletion]*deletion

// cover reports whether any of them covers a bucket.
func (set deletionSet) cover(id routing.TableBucket) bool {
	for _, d := range deletionsCovering(id) {
		if set[d] != nil {
			return true
		}
	}
	return false
}

// withdrawAllBut cancels all deletions except the listed ones.
func (set deletionSet) withdrawAllBut(keep []feed.Deletion) {
	kept := make(map[Deletion]bool, len(keep))
	for _, d := range keep {
		kept[Deletion(d)] = true
	}
	for id, d := range set {
		if !kept[id] {
			d.withdraw()
		}
	}
}

// startDeletions stops the buckets that the deletions cover, and schedules the Store.Delete calls.
// The caller must hold t.mu.
func (t *bucketTable) startDeletions(list []feed.Deletion) {
	for _, requested := range list {
		id := Deletion(requested)
		var idle []chan struct{}
		for _, b := range t.buckets.coveredBy(id) {
			b.assigned = false
			t.reconcile(b)
			if b.idle != nil {
				idle = append(idle, b.idle)
			}
		}

		if d := t.deletions[id]; d != nil {
			d.wanted = true
			continue
		}
		t.deletions[id] = &deletion{wanted: true}
		t.startDeletion(id, idle)
	}
}

// forceDeletion starts a deletion that the cluster has not requested. No Store may be serving its buckets. The caller
// must hold t.mu.
func (t *bucketTable) forceDeletion(id Deletion) {
	d := t.deletions[id]
	if d == nil {
		d = &deletion{}
		t.deletions[id] = d
		t.startDeletion(id, nil)
	}
	t.commitToDeletion(id, d)
}

// commitToDeletion makes a deletion of local data irrevocable. The caller must hold t.mu.
func (t *bucketTable) commitToDeletion(id Deletion, d *deletion) {
	d.irrevocable = !t.cfg.isShared()
	for _, r := range t.replicas.coveredBy(id) {
		r.update(func() { r.setPhase(deleting) })
	}
}

// resumeDeletions starts the deletions that an earlier process has not finished.
func (t *bucketTable) resumeDeletions(tombstones []Deletion) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, id := range tombstones {
		t.forceDeletion(id)
	}
}

// continueDeletion is called before the first attempt of a deletion, and after each one. It returns the context for the
// next attempt, or false if there is none.
func (t *bucketTable) continueDeletion(id Deletion, hasSucceeded bool) (context.Context, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	d := t.deletions[id]
	if d.cancel != nil {
		d.cancel()
	} else if d.wanted {
		t.commitToDeletion(id, d)
	}

	mustRun := d.wanted || d.irrevocable
	if hasSucceeded || !mustRun {
		t.finishDeletion(id, d)
		return nil, false
	}
	if t.core.ctx.Err() != nil {
		return nil, false
	}

	ctx, cancel := context.WithCancel(t.core.ctx)
	d.cancel = cancel
	return ctx, true
}

// finishDeletion lets the buckets run that were assigned again meanwhile. The caller must hold t.mu.
func (t *bucketTable) finishDeletion(id Deletion, d *deletion) {
	if d.wanted {
		t.reg.acks.add(id) // reg is not nil, because losing the registration withdraws all deletions
	}
	delete(t.deletions, id)
	t.core.warnings.clear(id)

	t.replaceDeletedReplicas(id)
	if d.blocksBucket {
		for _, b := range t.buckets.coveredBy(id) {
			t.reconcile(b)
			t.queues.maybeQueue(b)
		}
	}
}

// replaceDeletedReplicas gives the buckets that have been assigned again a new replica. The caller must hold t.mu.
func (t *bucketTable) replaceDeletedReplicas(d Deletion) {
	for _, old := range t.replicas.coveredBy(d) {
		if t.deletions.cover(old.id) || !old.holds(func() bool { return old.state.phase == deleting }) {
			continue
		}

		b := t.buckets.get(old.id)
		if b == nil {
			t.replicas.remove(old.id)
			t.core.warnings.clear(old.id)
			continue
		}

		b.replica = t.replicas.replace(old)
		t.reconcile(b)
		t.queues.maybeQueue(b)
	}
}

// isRunning reports whether a deletion is pending or running.
func (t *bucketTable) isRunning(d feed.Deletion) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.deletions[Deletion(d)] != nil
}

// rebuildOrReopen finishes the repair of a closed log. It decides under t.mu, so that the feed cannot change the
// bucket before the deletion has started.
func (t *bucketTable) rebuildOrReopen(r *replica) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if r.holds(func() bool { return r.damage.mustRebuild(&r.state, t.core) && r.damage.mayRepair(&r.state, t.core) }) {
		t.cfg.Logger.Warn("deleting a damaged replica to rebuild it", "bucket", r.id.String())
		t.forceDeletion(bucketDeletion(r.id))
		return
	}
	r.update(func() { r.setPhase(unopened) })
}

// deleteOrphans starts to delete the tables and partitions of some of the stored replicas, provided that the
// registration under which the cluster has confirmed them is still active.
func (t *bucketTable) deleteOrphans(
	reg *registration, orphans, stored []storedReplica,
) (started []feed.Deletion, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.reg != reg || !t.active {
		return nil, ErrLeaseExpired
	}
	for _, orphan := range orphans {
		started = append(started, t.deleteOrphan(orphan, stored)...)
	}
	return started, nil
}

// deleteOrphan starts to delete the table or partition of a replica. If another one uses its ID on this server, it only
// deletes the logs of the orphan's creation. The caller must hold t.mu.
func (t *bucketTable) deleteOrphan(orphan storedReplica, stored []storedReplica) (started []feed.Deletion) {
	whole := partitionDeletion(orphan.id)
	isAssigned := slices.ContainsFunc(t.buckets.coveredBy(whole), func(b *bucket) bool { return b.assigned })
	hasOtherData := slices.ContainsFunc(stored, func(r storedReplica) bool {
		return whole.Covers(r.id) && r.creation != orphan.creation
	})
	if !isAssigned && !hasOtherData {
		started = []feed.Deletion{feed.Deletion(whole)}
		t.startDeletions(started) // like those of the feed, so that a restore withdraws it
		return started
	}

	for _, r := range stored {
		isPart := partitionDeletion(r.id) == whole && r.creation == orphan.creation
		b := t.buckets.get(r.id)
		isInUse := b != nil && b.assigned && r.mayBelongTo(b.latest.Creation)
		if isPart && !isInUse {
			t.forceDeletion(bucketDeletion(r.id))
			started = append(started, feed.Deletion(bucketDeletion(r.id)))
		}
	}
	return started
}

// accountedData is the data that the feed accounts for.
type accountedData struct {
	// deleted has the tables and partitions that are being deleted, and creations those with an assigned bucket.
	deleted   map[Deletion]bool
	creations map[Deletion]uint64
	assigned  map[routing.TableBucket]bool
}

func (t *bucketTable) accountedData() accountedData {
	t.mu.RLock()
	defer t.mu.RUnlock()

	known := accountedData{
		deleted: map[Deletion]bool{}, creations: map[Deletion]uint64{}, assigned: map[routing.TableBucket]bool{},
	}
	for d := range t.deletions {
		known.deleted[Deletion{Table: d.Table, Partition: d.Partition}] = true
	}
	for b := range t.buckets.all() {
		if b.assigned {
			known.creations[partitionDeletion(b.id)] = b.latest.Creation
			known.assigned[b.id] = true
		}
	}
	return known
}
