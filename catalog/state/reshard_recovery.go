package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/catalog/internal/serverlist"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/syscmd"
)

// A recovered state can have a table or partition that was resharded or deleted later. Its files prove nothing: those of
// a successor may be an unfinished copy, and an empty log may be all that there ever was. Tablet servers therefore record
// each commit and each deletion, and report that record before they report a log. No bucket then gets a leader without
// an operator's decision.

func (tx *Txn) reportRemovals(c syscmd.ReportRemovals) (catalog.Result, *catalog.Error) {
	if err := validateRemovals(c); err != nil {
		return catalog.Result{}, err
	}
	if err := tx.checkCaller(c.Server, c.Incarnation); err != nil {
		return catalog.Result{}, err
	}

	// Work only grows, so a record that is not checked is not applied either.
	step := tx.startStep(stepBytes.Get())
	for i := 0; i < len(c.Replaced) && step.admits(i); i++ {
		if err := tx.checkSourceNotDropped(&c.Replaced[i]); err != nil {
			return catalog.Result{}, err
		}
	}

	codes := make([]catalog.Code, len(c.Replaced)+len(c.Deleted))
	for i := range codes {
		switch {
		case !step.admits(i):
			codes[i] = catalog.ErrBusy
		case i < len(c.Replaced):
			tx.recordReplacement(&c.Replaced[i])
		default:
			tx.recordDeletion(c.Deleted[i-len(c.Replaced)])
		}
	}
	return catalog.Result{Changed: len(tx.changes) > 0, Buckets: codes}, nil
}

// validateRemovals runs the checks that do not depend on the state.
func validateRemovals(c syscmd.ReportRemovals) *catalog.Error {
	if err := checkReportCount("removals", max(len(c.Deleted), len(c.Replaced))); err != nil {
		return err
	}

	for _, r := range c.Replaced {
		if n, limit := len(r.Replicas), catalog.MaxLimits().Buckets; n < 1 || n > int(limit) {
			return rejectLimit(catalog.ErrInvalidArgument, uint64(limit), uint64(n),
				"the successor of %s has %d buckets, want 1..%d", r.Source, n, limit)
		}

		isPartitionOfTable := r.Successor.Partition.Set && r.Successor.Table == r.Source.Table
		bothAreTables := !r.Source.Partition.Set && !r.Successor.Partition.Set
		bothArePartitions := r.Source.Partition.Set && isPartitionOfTable
		isSameKind := bothAreTables || bothArePartitions
		if r.Source == r.Successor || !isSameKind {
			return reject(catalog.ErrInvalidArgument, "%s cannot be the successor of %s", r.Successor, r.Source)
		}

		for i, replicas := range r.Replicas {
			if !isValidReplicaList(replicas) {
				return reject(catalog.ErrInvalidArgument,
					"bucket %d of the successor of %s has %d replicas, want a list of distinct server IDs", i, r.Source, len(replicas))
			}
		}
	}
	return nil
}

// checkSourceNotDropped rejects a commit that cannot be recorded, but still matters, because its source can return. The
// server then does not report the successor as an orphan.
func (tx *Txn) checkSourceNotDropped(r *catalog.Replacement) *catalog.Error {
	tx.addWork(readRowWork)
	source, exists := tx.state.survivorOf(r.Source)
	canReturn := exists && source.isDropped && source.creation() == r.SourceCreation
	if !canReturn || tx.wasDiscarded(r) {
		return nil
	}
	return reject(catalog.ErrInvalidAlterTable,
		"%s (%s) is dropped, but was resharded after the state that was restored, and its successor has its rows; "+
			"undrop it and run 'stave recover', or purge it", source.table.Path, r.Source)
}

// recordDeletion keeps the buckets of an object that a server has deleted from electing an empty log. Once an operator
// has given a bucket a leader, the deletion no longer matters.
func (tx *Txn) recordDeletion(ref catalog.ObjectRef) {
	tx.addWork(readRowWork)
	tx.rewriteBuckets(ref, func(b *catalog.Bucket) bool {
		if b.Leader != catalog.NoServer || !election.HasReturned(&b.BucketState) {
			return false
		}
		election.RequireOperator(b)
		return true
	})
}

// recordReplacement stops the source of a reshard whose commit the state lacks.
func (tx *Txn) recordReplacement(r *catalog.Replacement) {
	tx.addWork(readRowWork)
	source, exists := tx.state.owner(r.Source)
	isSource := exists && source.creation() == r.SourceCreation && source.placement() != nil
	if !isSource || source.origin().IsPending() || source.isUndecided() || tx.wasDiscarded(r) {
		return
	}

	tx.cancelReshard(source)
	if source.partition != nil {
		tx.unseal(source.partition) // its end is not that of the rows
	}
	tx.rewriteBuckets(r.Source, func(b *catalog.Bucket) bool {
		election.RequireOperator(b)
		return true
	})

	forgotten := *r
	forgotten.SourceEnds = nil // an adoption has no handover

	now := tx.state.cluster.Wall
	tx.putReshard(r.Source, &catalog.Reshard{
		Buckets: int32(len(r.Replicas)), StartRevision: tx.rev, StartTime: now, ProgressTime: now,
		Copies: make([]catalog.BucketCopy, source.count()), Forgotten: &forgotten,
	})
}

// rewriteBuckets edits the buckets of an object for which edit returns true. They get new epochs, so that their replicas
// stop serving and report their logs again.
func (tx *Txn) rewriteBuckets(ref catalog.ObjectRef, edit func(*catalog.Bucket) bool) {
	if _, exists := tx.state.owner(ref); !exists {
		return
	}
	tx.settleObject(ref.Bucket(0))

	p := tx.state.Placement(ref)
	tx.addWork(settleWork * int64(p.ReplicaCount()))
	var edits []catalog.BucketEdit
	for i := range p.Len() {
		b := p.Bucket(i)
		if !b.Ready || !edit(&b) {
			continue
		}

		b.Logs = nil
		b.LeaderEpoch++
		b.BucketEpoch++
		b.CoordinatorEpoch = tx.state.cluster.Coordinator
		edits = append(edits, catalog.BucketEdit{ID: catalog.BucketID(i), Bucket: b})
	}

	if len(edits) > 0 {
		tx.setPlacement(ref.Bucket(0), p.With(edits))
	}
}

// wasDiscarded reports whether an operator has kept the source of a reshard instead of its successor. The successor's drop
// record shows that. If its ID belongs to another object, only the source's LossEpoch can.
func (tx *Txn) wasDiscarded(r *catalog.Replacement) bool {
	s := &tx.state
	tx.addWork(readRowWork * int64(tree.Len(&s.droppedTables))) // see partitionRecord
	if s.isUnused(r.Successor) {
		return false
	}

	record := s.removalOf(r.Successor)
	first, _, _ := s.Bucket(r.Source.Bucket(0))
	hasAcceptedLoss := first.LossEpoch > catalog.LeaderEpoch(s.cluster.EpochFloor)
	hasRecord := record != nil && record.Successor
	return hasRecord || hasAcceptedLoss
}

// isUndecided reports whether o has a reshard in the phase catalog.ReshardUndecided. It may be the zero value.
func (o bucketOwner) isUndecided() bool {
	return o.table != nil && o.reshard() != nil && o.reshard().Forgotten != nil
}

func undecidedError(source bucketOwner) *catalog.Error {
	return withReason(reject(catalog.ErrInvalidAlterTable,
		"%s was resharded to %s after the state that was restored, so its rows are outdated; "+
			"run 'stave recover', which names the choices", source, plural.Count(source.reshard().Buckets, "bucket"),
	), catalog.ReasonReshardUndecided)
}

func (s *State) firstUndecided() (bucketOwner, bool) {
	for source := range s.reshardSources() {
		if source.isUndecided() {
			return source, true
		}
	}
	return bucketOwner{}, false
}

// UndecidedReshards returns the reshards in the phase catalog.ReshardUndecided.
func (s *State) UndecidedReshards() (undecided []StalledReshard) {
	for source := range s.reshardSources() {
		if source.isUndecided() {
			undecided = append(
				undecided,
				StalledReshard{Table: source.table, Source: source.String(), Reshard: source.reshard()},
			)
		}
	}
	return undecided
}

// SuccessorBuckets returns the bucket count of an object's successor if its reshard is undecided, and otherwise 0.
func (s *State) SuccessorBuckets(ref catalog.ObjectRef) int32 {
	if source, _ := s.owner(ref); source.isUndecided() {
		return source.reshard().Buckets
	}
	return 0
}

// isUnused reports whether an ID has been issued or skipped, but no row or drop record has it.
func (s *State) isUnused(ref catalog.ObjectRef) bool {
	if !ref.Partition.Set {
		isKnown := tree.Has(&s.tableIDs, ref.Table) || tree.Has(&s.droppedTables, ref.Table)
		return ref.Table < s.cluster.NextTable && !isKnown
	}

	id := ref.Partition.V
	isKnown := tree.Has(&s.partIDs, id) || s.partitionRecord(id) != nil
	return id < s.cluster.NextPartition && !isKnown
}

// partitionRecord returns the drop record of a partition of any table, or nil. Unless the ID has never been issued, it
// visits the dropped tables.
func (s *State) partitionRecord(id catalog.PartitionID) *catalog.DroppedObject {
	if id >= s.cluster.NextPartition {
		return nil
	}
	if d, ok := tree.Get(&s.droppedParts, id); ok {
		return d
	}

	for next := s.memberFrom(0); next != nil; next = s.memberFrom(next.Table + 1) {
		if d, ok := tree.Get(&s.droppedMembers, string(objectKey(next.Table, catalog.Some(id)))); ok {
			return d
		}
	}
	return nil
}

// adoptSuccessor repeats the commit that the state has forgotten.
func (tx *Txn) adoptSuccessor(source bucketOwner, c catalog.ReshardTable) *catalog.Error {
	switch {
	case c.Cancel || c.Buckets != 0:
		return reject(
			catalog.ErrInvalidArgument,
			"a request to adopt a successor must neither cancel nor have a bucket count",
		)
	case !source.isUndecided():
		return reject(catalog.ErrInvalidAlterTable, "%s has no undecided reshard, so there is no successor to adopt", source)
	}

	r := source.reshard().Forgotten
	if !tx.state.isUnused(r.Successor) {
		return reject(catalog.ErrInvalidAlterTable,
			"the successor of %s was %s, whose ID the cluster has issued again after it went back; to get its rows, "+
				"restore a backup from before that, and otherwise keep the source", source, r.Successor)
	}

	successor := tx.forgottenSuccessor(source, r)
	if successor.partition != nil {
		tx.putPartition(nil, successor.partition)
	} else {
		tx.putTable(nil, successor.table)
	}
	tx.replaceSource(source, successor, nil) // the successor's starts are forgotten
	return nil
}

// forgottenSuccessor returns the row of a pending successor whose buckets recover like those of a restored snapshot.
func (tx *Txn) forgottenSuccessor(source bucketOwner, r *catalog.Replacement) bucketOwner {
	e := tx.state.elector(source.table.ID)
	cl := &tx.state.cluster
	hasDirectory := func(id catalog.ServerID) bool { return e.StatusSince(id, 0) < election.Wiped }

	placement := new(catalog.Placement)
	placement.Pack(len(r.Replicas), func(i int) catalog.Bucket {
		return catalog.Bucket{Replicas: r.Replicas[i], BucketState: catalog.BucketState{
			Leader: catalog.NoServer, Ready: true, MinISR: e.MinISR(len(r.Replicas[i])),
			LeaderEpoch: catalog.LeaderEpoch(cl.EpochFloor), BucketEpoch: catalog.BucketEpoch(cl.EpochFloor),
			CoordinatorEpoch: cl.Coordinator,
			Suspect:          serverlist.Filter(r.Replicas[i], hasDirectory), Recovery: catalog.RecoverRestored,
		}}
	})
	return tx.successorWith(source, r.Successor, r.SuccessorCreation, placement)
}

// successorWith returns the row of a pending successor that was created in another state.
func (tx *Txn) successorWith(
	source bucketOwner, ref catalog.ObjectRef, creation catalog.Creation, placement *catalog.Placement,
) bucketOwner {
	successor := tx.newSuccessor(source, int32(placement.Len()))
	if p := successor.partition; p != nil {
		p.ID = ref.Partition.V
		p.CreateRevision = creation.Revision
		p.CreateTime = creation.Time
		p.Placement = placement
		return successor
	}

	t := successor.table
	t.ID = ref.Table
	t.CreateRevision = creation.Revision
	t.CreateTime = creation.Time
	t.Placement = placement
	return successor
}

// discardSuccessor lets the source of an undecided reshard recover. The successor's rows wait for the grace period.
func (tx *Txn) discardSuccessor(source bucketOwner) {
	r := source.reshard().Forgotten
	tx.putReshard(source.ref(), nil)

	// The new epoch makes each replica report again whether it has deleted the source.
	tx.rewriteBuckets(source.ref(), func(b *catalog.Bucket) bool {
		b.Recovery = catalog.RecoverRestored
		b.LossEpoch = b.LeaderEpoch + 1
		return true
	})

	if !tx.state.isUnused(r.Successor) {
		return
	}
	holders := map[catalog.ServerID]bool{}
	for _, id := range slices.Concat(r.Replicas...) {
		if tx.state.hasServer(id) {
			holders[id] = true
		}
	}

	d := tx.newDropRecord(tx.forgottenSuccessor(source, r), tx.keepRows(source.table))
	d.Rows = nil
	d.Pending = pendingOf(holders)
	tx.putDropped(nil, d)
}
