package state

import (
	"cmp"
	"iter"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// A restore brings back names and definitions, but the rows are where they are now. A later state of the same cluster
// knows that place: a table or partition still exists, is kept in a drop record, has moved to a successor, or is gone.
// Without such a state, the tablet servers report it; see reshard_recovery.go.

// survivor is a table or partition whose rows exist. It may be dropped.
type survivor struct {
	bucketOwner
	// isDropped is set if failovers no longer update its placement.
	isDropped bool
	stored    *catalog.RemoteStorage // only set for the row of a drop record
}

// survivorOf looks up a table or partition that exists, or can return.
func (s *State) survivorOf(ref catalog.ObjectRef) (survivor, bool) {
	record := s.removalOf(ref)
	if record == nil {
		o, ok := s.owner(ref)
		return survivor{bucketOwner: o}, ok
	}
	if record.Rows == nil {
		return survivor{}, false
	}
	if record.Partition == ref.Partition {
		return survivor{bucketOwner: keptOwner(record), isDropped: true, stored: record.Rows.Stored}, true
	}

	// The record is that of a large table, and the sweep has yet to reach this partition.
	p, _ := tree.Get(&s.partIDs, ref.Partition.V)
	return survivor{bucketOwner: bucketOwner{table: record.Rows.Table, partition: p}, isDropped: true}, true
}

// objects returns an iterator over the partitions and the unpartitioned tables that have a row.
func (s *State) objects() iter.Seq[bucketOwner] {
	return func(yield func(bucketOwner) bool) {
		for t := range s.TablesByID() {
			if !t.Partitioned() && !yield(bucketOwner{table: t}) {
				return
			}
			for p := range s.Partitions(t.ID, "") {
				if !yield(bucketOwner{table: t, partition: p}) {
					return
				}
			}
		}
	}
}

// removals returns the drop records of all tables, partitions and databases.
func (s *State) removals() []*catalog.DroppedObject {
	records := slices.Collect(tree.Values(&s.droppedTables))
	records = slices.AppendSeq(records, tree.Values(&s.droppedParts))
	records = slices.AppendSeq(records, tree.Values(&s.droppedMembers))
	return slices.AppendSeq(records, tree.Values(&s.droppedDatabases))
}

// objectName is the name that a reshard passes from its source to its successor.
type objectName struct{ path, partition string }

// lineage identifies the same rows across all of their reshards.
type lineage struct {
	objectName
	first catalog.Revision
}

func (o bucketOwner) lineage() lineage {
	l := lineage{objectName: objectName{path: o.table.Path}, first: o.firstRevision()}
	if o.partition != nil {
		l.partition = o.partition.Name
	}
	return l
}

// committedSuccessors returns the survivors that a reshard has created.
func (s *State) committedSuccessors() map[lineage]survivor {
	successors := map[lineage]survivor{}
	add := func(o bucketOwner) {
		if o.origin() == nil || o.origin().IsPending() {
			return
		}
		if found, ok := s.survivorOf(o.ref()); ok && found.placement() != nil {
			successors[o.lineage()] = found
		}
	}

	for _, d := range s.removals() {
		if keptPlacement(d) != nil {
			add(keptOwner(d))
		}
	}
	for o := range s.objects() {
		add(o)
	}
	return successors
}

// keepSuccessors repeats in a restored state the reshards that a later state has committed, because a reshard is a new
// placement of the same rows.
func (tx *Txn) keepSuccessors(later *State) {
	successors := later.committedSuccessors()
	if len(successors) == 0 {
		return
	}

	replaced := map[objectName]bool{}
	for o := range tx.Publish().objects() {
		successor, ok := successors[o.lineage()]
		if ok && successor.ref() != o.ref() && !o.table.Dropped && tx.state.isUnused(successor.ref()) {
			tx.keepSuccessor(o.ref(), successor, later)
			replaced[o.lineage().objectName] = true
		}
	}

	// The files of the sources must still be deleted.
	for _, d := range later.removals() {
		isSource := d.Replacement != nil && replaced[objectName{path: d.Path, partition: d.Name}]
		if isSource && tx.state.isUnused(d.Replacement.Source) {
			tx.putDropped(nil, new(*d))
		}
	}
}

func (tx *Txn) keepSuccessor(ref catalog.ObjectRef, kept survivor, later *State) {
	source, _ := tx.state.owner(ref)
	successor := tx.successorWith(source, kept.ref(), kept.creation(), kept.placement())
	if source.partition != nil {
		tx.deletePartition(source.partition)
		tx.putPartition(nil, successor.partition)
		tx.publishPartition(source.table, successor.partition, kept.origin())
	} else {
		tx.deleteTable(source.table)
		tx.putTable(nil, successor.table)
		tx.publishTable(source.table, successor.table, kept.origin())
	}

	stored, _ := later.RemoteStorage(kept.ref().Table, kept.ref().Partition)
	stored = cmp.Or(stored, kept.stored)
	if stored != nil {
		tx.loadStored(stored)
	}
}

// restoreRemovals updates the drop records of the snapshot. Any of these objects may have been undropped and written
// since, so none loses its rows because of what the snapshot says. The argument hasForked is set after a rollback.
func (r *placementRestorer) restoreRemovals(now catalog.Millis, hasForked bool) {
	for _, d := range r.snapshot.removals() {
		ref := droppedBucket(d).Object()
		later := r.current.removalOf(ref)
		isReleasedSince := later != nil && !later.IsKept() && !isDatabase(d) && !isMember(d)
		_, hasReturned := r.current.survivorOf(ref)

		switch {
		case d.IsKept() && isReleasedSince:
			r.tx.release(d)
		case d.IsKept():
			r.restartGrace(d, now)
		case hasForked && d.Successor:
			r.tx.deleteDropped(d) // the forgotten branch may have committed it
		case hasForked || hasReturned:
			r.tx.dropPending(d, func(catalog.ServerID) bool { return true }) // its files become orphans
		}
	}
}

// restartGrace keeps the rows of a record for another grace period, and makes its placement safe to use.
func (r *placementRestorer) restartGrace(old *catalog.DroppedObject, now catalog.Millis) {
	tx := r.tx
	d := *old
	d.GraceTime = graceStart(now)
	d.Revision = tx.rev
	if d.Rows == nil || isDatabase(old) {
		tx.putDropped(old, &d)
		return
	}

	placement := r.placementOf(survivor{bucketOwner: keptOwner(old), isDropped: true})
	d.Rows = new(*old.Rows)
	holders := map[catalog.ServerID]bool{}
	if old.Partition.Set {
		d.Rows.Partition = new(*old.Rows.Partition)
		d.Rows.Partition.Placement = placement
		d.Rows.Partition.Revision = tx.rev
		tx.addHolders(holders, placement)
	} else {
		d.Rows.Table = new(*old.Rows.Table)
		d.Rows.Table.Placement = placement
		d.Rows.Table.Revision = tx.rev
		tx.addAllServers(holders) // its partitions may have been moved
	}

	if !isMember(old) {
		d.Pending = pendingOf(holders)
	}
	tx.putDropped(old, &d)
}
