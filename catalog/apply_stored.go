package catalog

import (
	"maps"
	"slices"
)

// commitSnapshots refuses the whole command if any part of it is malformed.
// Otherwise it accepts or refuses each bucket separately.
func (tx *Txn) commitSnapshots(c CommitSnapshots) (Result, *Error) {
	if n := len(c.Snapshots); n < 1 || n > MaxBucketChanges {
		return Result{}, refuseLimit(ErrInvalidArgument, MaxBucketChanges, uint64(n), "%d snapshots are not in 1..%d", n, MaxBucketChanges)
	}
	for i := range c.Snapshots {
		s := &c.Snapshots[i]
		if s.Snapshot.Offset < 0 {
			return Result{}, refuse(ErrInvalidArgument, "offset %d of the snapshot of %s is below 0", s.Snapshot.Offset, s.Bucket)
		}
		if err := checkText("place of a snapshot", s.Snapshot.Place, maxPlaceBytes); err != nil {
			return Result{}, err
		}
	}
	if err := tx.caller(c.Server, c.Incarnation); err != nil {
		return Result{}, err
	}
	r := Result{Buckets: make([]Code, len(c.Snapshots))}
	edits := snapshotEdits{}
	for i := range c.Snapshots {
		r.Buckets[i] = tx.commitSnapshot(c.Server, &c.Snapshots[i], edits)
	}
	r.Changed = len(edits) > 0
	return r, tx.putSnapshots(edits)
}

// snapshotEdits collects the snapshot lists that one command changes. Writing a row copies the
// slice of all its buckets, so each row is written only once.
type snapshotEdits map[BucketRef][]BucketSnapshot

// putSnapshots writes the edits. It stops early at the quota, and relies on applyMeasured to undo
// the rows before.
func (tx *Txn) putSnapshots(edits snapshotEdits) *Error {
	refs := slices.SortedFunc(maps.Keys(edits), BucketRef.Compare)
	for i := 0; i < len(refs); {
		first := refs[i]
		old, n := tx.s.editStored(first.Table, first.Partition)
		if n.Snapshots = slices.Clone(n.Snapshots); n.Snapshots == nil {
			p, _ := tx.s.bucket(first)
			if err := tx.s.roomFor(tx.s.databaseOf(n), sliceBytes*int64(len(p.Buckets))); err != nil {
				return err
			}
			n.Snapshots = make([][]BucketSnapshot, len(p.Buckets))
		}
		var buckets []BucketID
		for ; i < len(refs) && refs[i].sameObject(first); i++ {
			n.Snapshots[refs[i].Bucket] = edits[refs[i]]
			buckets = append(buckets, refs[i].Bucket)
		}
		tx.putStored(old, n, buckets...)
	}
	return nil
}

// commitSnapshot adds one snapshot to edits. If the newest snapshot is sent again,
// nothing changes.
func (tx *Txn) commitSnapshot(server ServerID, c *SnapshotCommit, edits snapshotEdits) Code {
	p, ok := tx.s.bucket(c.Bucket)
	if !ok {
		return ErrUnknownTableOrBucket
	}
	switch s := &p.Buckets[c.Bucket.Bucket]; {
	case c.LeaderEpoch > s.LeaderEpoch:
		return ErrInvalidCoordinator
	case c.LeaderEpoch < s.LeaderEpoch || s.Leader != server:
		return ErrFencedLeaderEpoch
	}
	list, edited := edits[c.Bucket]
	if row, ok := tx.s.Stored(c.Bucket.Table, c.Bucket.Partition); ok && !edited && len(row.Snapshots) > 0 {
		list = row.Snapshots[c.Bucket.Bucket]
	}
	if k := len(list); k > 0 && c.Snapshot == list[k-1] {
		return Done
	} else if k > 0 && c.Snapshot.ID <= list[k-1].ID {
		return ErrInvalidUpdateVersion
	}
	t, _ := tx.s.tableIDs.get(c.Bucket.Table)
	first := max(0, len(list)+1-t.snapshotsKept())
	edits[c.Bucket] = append(slices.Clone(list[first:]), c.Snapshot)
	return Done
}

func (tx *Txn) commitLakeSnapshot(c CommitLakeSnapshot) (Result, *Error) {
	t, err := tx.findTable(c.Table, c.TableID)
	if err != nil {
		return Result{}, err
	}
	if err := mutable(t); err != nil {
		return Result{}, err
	}
	newest := tx.s.LakeSnapshot(t.ID).ID
	switch {
	case c.ID == 0:
		return Result{}, refuse(ErrInvalidArgument, "the lake snapshot of table %s has id 0, want 1 or above", t.Path)
	case c.Expected.Set && c.Expected.V != newest:
		return Result{}, conflict(uint64(newest), "the newest lake snapshot of table %s is %d, expected %d", t.Path, newest, c.Expected.V)
	case c.ID <= newest:
		return Result{}, conflict(uint64(newest), "lake snapshot %d of table %s is not above the newest one, %d", c.ID, t.Path, newest)
	}
	counts, err := tx.s.checkLakeOffsets(t, c.Offsets)
	if err != nil {
		return Result{}, err
	}
	if err := tx.s.roomForOffsets(t, c.Offsets, counts); err != nil {
		return Result{}, err
	}
	for i := range c.Offsets {
		tx.putLakeOffsets(t, &c.Offsets[i], counts[i])
	}
	old, n := tx.s.editStored(t.ID, Opt[PartitionID]{})
	n.Lake = LakeSnapshot{ID: c.ID, Committed: tx.s.cluster.Wall, Revision: tx.rev}
	tx.putStored(old, n)
	return Result{Changed: true}, nil
}

// checkLakeOffsets returns the bucket count of each partition named.
func (s *State) checkLakeOffsets(t *Table, offsets []LakeOffsets) ([]int32, *Error) {
	counts := make([]int32, len(offsets))
	for i := range offsets {
		o := &offsets[i]
		if i > 0 && o.Partition.V <= offsets[i-1].Partition.V {
			return nil, refuse(ErrInvalidArgument, "partition %d of the lake offsets comes after %d, want ascending ids", o.Partition.V, offsets[i-1].Partition.V)
		}
		var err *Error
		if counts[i], err = s.countOf(t, o.Partition); err != nil {
			return nil, err
		}
		for j, b := range o.Buckets {
			switch ref := (BucketRef{t.ID, o.Partition, b.Bucket}); {
			case b.Bucket < 0 || int32(b.Bucket) >= counts[i]:
				return nil, refuse(ErrUnknownTableOrBucket, "%s does not exist: there are %d", ref, counts[i])
			case j > 0 && b.Bucket <= o.Buckets[j-1].Bucket:
				return nil, refuse(ErrInvalidArgument, "%s comes after bucket %d, want ascending numbers", ref, o.Buckets[j-1].Bucket)
			case b.Offset < 0:
				return nil, refuse(ErrInvalidArgument, "lake offset %d of %s is below 0", b.Offset, ref)
			}
		}
	}
	return counts, nil
}

// roomForOffsets checks the new offset lists against the quota before they are allocated. The first
// offset of a partition creates those of all its buckets, so a small command can need gigabytes.
func (s *State) roomForOffsets(t *Table, offsets []LakeOffsets, counts []int32) *Error {
	var bytes int64
	for i, o := range offsets {
		if old, ok := s.Stored(t.ID, o.Partition); len(o.Buckets) > 0 && (!ok || len(old.Offsets) == 0) {
			bytes += offsetBytes * int64(counts[i])
		}
	}
	return s.roomFor(t.Database(), bytes)
}

// countOf returns the effective bucket count of a partition, or of a table that
// has none.
func (s *State) countOf(t *Table, id Opt[PartitionID]) (int32, *Error) {
	switch {
	case t.Partitioned() && !id.Set:
		return 0, refuse(ErrInvalidArgument, "table %s is partitioned, and a lake offset names no partition", t.Path)
	case !t.Partitioned() && id.Set:
		return 0, refuse(ErrInvalidArgument, "table %s is not partitioned, and a lake offset names partition %d", t.Path, id.V)
	case !id.Set:
		return t.Buckets, nil
	}
	p, ok := s.partIDs.get(id.V)
	if !ok || p.Table != t.ID {
		return 0, refuse(ErrPartitionNotExists, "table %s has no partition with id %d", t.Path, id.V)
	}
	n, err := EffectiveCount(t, p)
	if err != nil {
		return 0, refuse(ErrStaleMetadata, "lake offsets of partition '%s' of table %s: its bucket count is not known", p.Name, t.Path)
	}
	return n, nil
}

func (tx *Txn) putLakeOffsets(t *Table, o *LakeOffsets, count int32) {
	if len(o.Buckets) == 0 {
		return
	}
	old, n := tx.s.editStored(t.ID, o.Partition)
	n.Offsets = make([]LogOffset, count)
	if old != nil {
		copy(n.Offsets, old.Offsets)
	}
	for _, b := range o.Buckets {
		n.Offsets[b.Bucket] = b.Offset
	}
	tx.putStored(old, n)
}
