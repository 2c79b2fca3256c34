package catalog

import (
	"iter"
	"maps"
	"slices"
)

// RemoteStorage describes the data that a table or partition stores outside its tablet servers:
// bucket snapshots, and the offsets that have been tiered to the lake. It is immutable, and is
// deleted with its table or partition.
//
// Offsets and Snapshots are either nil or have one element per bucket.
type RemoteStorage struct {
	Table TableID
	// Partition is unset if the row describes a table.
	Partition Opt[PartitionID]
	// Lake is the latest lake snapshot. It is set only if the row describes a table.
	Lake LakeSnapshot
	// Offsets[b] is the first log offset in bucket b that has not been tiered to the lake. Readers
	// continue from that offset.
	Offsets []LogOffset
	// Snapshots[b] holds the retained snapshots of bucket b, in ascending order.
	Snapshots [][]BucketSnapshot `hash:"-"`
}

// LakeSnapshot identifies a snapshot of a table in its lake. ID 0 means that there is none.
type LakeSnapshot struct {
	ID SnapshotID
	// CommitTime and Revision are the Unix time and revision of the commit.
	CommitTime Millis
	Revision   Revision
}

// BucketSnapshot describes a copy of a bucket in remote storage.
type BucketSnapshot struct {
	ID SnapshotID
	// Offset is the first log offset that the snapshot does not include.
	Offset LogOffset
	// Location is where the snapshot is stored. Stave does not interpret it.
	Location string
}

// Limits of bucket snapshots.
const (
	maxLocationBytes = 512
	// maxSnapshots and defaultSnapshots are the maximum and default values of propSnapshots.
	maxSnapshots     = 16
	defaultSnapshots = 2
)

// snapshotsKept returns the number of snapshots to retain for each bucket.
func (t *Table) snapshotsKept() int { return t.propertyInt(propSnapshots, defaultSnapshots) }

// RemoteStorage returns the remote storage row of a table or of one of its partitions.
func (s *State) RemoteStorage(t TableID, p Opt[PartitionID]) (*RemoteStorage, bool) {
	return s.stored.get(string(objectKey(t, p)))
}

// RemoteStorageOf returns an iterator over the remote storage rows of a table. It yields the
// table's own row first, and then the rows of the table's partitions in ID order.
func (s *State) RemoteStorageOf(t TableID) iter.Seq[*RemoteStorage] {
	return func(yield func(*RemoteStorage) bool) {
		s.stored.ascend(tablePrefix(t), func(_ string, r *RemoteStorage) bool { return r.Table == t && yield(r) })
	}
}

// LakeSnapshot returns the newest lake snapshot of a table; its ID is 0 if there
// is none.
func (s *State) LakeSnapshot(t TableID) LakeSnapshot {
	if r, ok := s.RemoteStorage(t, Opt[PartitionID]{}); ok {
		return r.Lake
	}
	return LakeSnapshot{}
}

func (r *RemoteStorage) key() string { return string(objectKey(r.Table, r.Partition)) }

// editStored returns the current row and a copy to modify. If there is no row, it returns nil and
// an empty row.
func (s *State) editStored(t TableID, p Opt[PartitionID]) (old, edited *RemoteStorage) {
	old, ok := s.RemoteStorage(t, p)
	if !ok {
		return nil, &RemoteStorage{Table: t, Partition: p}
	}
	n := *old
	return old, &n
}

// putStored writes a RemoteStorage row. It emits no event, because these rows change frequently and
// readers query the rows that they need. The buckets argument lists the buckets whose snapshots
// differ between the old row and r.
func (tx *Txn) putStored(old, r *RemoteStorage, buckets ...BucketID) {
	tx.s.hash += tx.hash.row(r)
	bytes := storedListsSize(r)
	tx.addWork(bytes)
	if old != nil {
		tx.s.hash -= tx.hash.row(old)
		bytes -= storedListsSize(old)
	}
	for _, i := range buckets {
		tx.s.hash += tx.hash.snapshots(r, i)
		bytes += snapshotsSize(r, i)
		if old != nil {
			tx.s.hash -= tx.hash.snapshots(old, i)
			bytes -= snapshotsSize(old, i)
		}
	}
	tx.charge(r, bytes)
	tx.s.stored.set(tx.s.gen, r.key(), r)
}

// deleteStored deletes the RemoteStorage row of a dropped table or partition.
func (tx *Txn) deleteStored(t TableID, p Opt[PartitionID]) {
	if r, ok := tx.s.RemoteStorage(t, p); ok {
		tx.s.hash -= tx.hash.stored(r)
		size := sizeOf(r)
		tx.charge(r, -size)
		tx.addWork(size)
		tx.s.stored.delete(tx.s.gen, r.key())
	}
}

// CommitSnapshots records bucket snapshots on behalf of the buckets' leader. Only the newest
// snapshots of a bucket are kept. The table property table.snapshot.num-retained sets how many are
// kept.
//
// Each snapshot is accepted or rejected separately, and Result.Buckets holds one code per snapshot.
// The code is ErrFencedLeaderEpoch if the server no longer leads the bucket in the given leader
// epoch. It is ErrInvalidUpdateVersion if the snapshot ID is not higher than the bucket's latest
// snapshot ID.
type CommitSnapshots struct {
	Server      ServerID
	Incarnation ServerIncarnation
	Snapshots   []SnapshotCommit
}

// SnapshotCommit is a bucket snapshot together with the leader epoch in which it was taken.
type SnapshotCommit struct {
	Bucket      BucketRef
	LeaderEpoch LeaderEpoch
	Snapshot    BucketSnapshot
}

// commitSnapshots rejects the whole command if any part of it is malformed. Otherwise, it accepts
// or rejects each snapshot separately.
func (tx *Txn) commitSnapshots(c CommitSnapshots) (Result, *Error) {
	if n := len(c.Snapshots); n < 1 || n > MaxBucketChanges {
		return Result{}, rejectLimit(ErrInvalidArgument, MaxBucketChanges, uint64(n), "request has %d snapshots, want 1..%d",
			n, MaxBucketChanges)
	}
	for i := range c.Snapshots {
		s := &c.Snapshots[i]
		if s.Snapshot.Offset < 0 {
			return Result{}, reject(ErrInvalidArgument,
				"snapshot offset %d of %s must not be negative", s.Snapshot.Offset, s.Bucket)
		}
		if err := checkString("snapshot location", s.Snapshot.Location, maxLocationBytes); err != nil {
			return Result{}, err
		}
	}
	if err := tx.checkCaller(c.Server, c.Incarnation); err != nil {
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

// snapshotEdits collects the snapshot lists that one command changes, so that each row is written
// only once. Every write of a row copies a slice with one element per bucket.
type snapshotEdits map[BucketRef][]BucketSnapshot

// putSnapshots writes the edits. If the quota is exceeded, it stops early and relies on
// applyMeasured to roll back the rows that it has already written.
func (tx *Txn) putSnapshots(edits snapshotEdits) *Error {
	refs := slices.SortedFunc(maps.Keys(edits), BucketRef.Compare)
	for i := 0; i < len(refs); {
		first := refs[i]
		old, n := tx.s.editStored(first.Table, first.Partition)
		if n.Snapshots = slices.Clone(n.Snapshots); n.Snapshots == nil {
			p, _ := tx.s.bucket(first)
			if err := tx.s.checkQuota(tx.s.databaseOf(n), sliceBytes*int64(p.Len())); err != nil {
				return err
			}
			n.Snapshots = make([][]BucketSnapshot, p.Len())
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

// commitSnapshot validates one snapshot and adds it to the pending edits. Resending the newest
// snapshot has no effect.
func (tx *Txn) commitSnapshot(server ServerID, c *SnapshotCommit, edits snapshotEdits) Code {
	p, ok := tx.s.bucket(c.Bucket)
	if !ok {
		return ErrUnknownTableOrBucket
	}
	switch leader, epoch := p.Leader(int(c.Bucket.Bucket)); {
	case c.LeaderEpoch > epoch:
		return ErrInvalidCoordinator
	case c.LeaderEpoch < epoch || leader != server:
		return ErrFencedLeaderEpoch
	}
	list, edited := edits[c.Bucket]
	if row, ok := tx.s.RemoteStorage(c.Bucket.Table, c.Bucket.Partition); ok && !edited && len(row.Snapshots) > 0 {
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

// CommitLakeSnapshot atomically records a table's latest lake snapshot and the log offsets that the
// snapshot covers. Buckets that are not listed keep their previous offsets. The command fails with
// ErrVersionConflict if ID is not higher than the latest snapshot ID, or if the Expected field is
// set to a different ID. Error.Current is then the latest snapshot ID. It fails with ErrTooLarge if
// the listed partitions have more than about a million buckets in total, or number more than 30,000.
type CommitLakeSnapshot struct {
	Table   string
	TableID Opt[TableID]
	// ID must be at least 1.
	ID SnapshotID
	// If Expected is set and differs from the latest snapshot ID, the command fails. Use 0 if the
	// table has no lake snapshot yet.
	Expected Opt[SnapshotID]
	// Offsets must be sorted by partition ID, and must not list a partition twice.
	Offsets []LakeOffsets
}

// LakeOffsets holds the log offset up to which each bucket has been tiered to the lake. It
// describes one partition or one unpartitioned table.
type LakeOffsets struct {
	Partition Opt[PartitionID]
	// Buckets must be sorted by bucket ID, and must not list a bucket twice.
	Buckets []BucketOffset
}

// BucketOffset holds the first log offset in a bucket that has not been tiered to the lake.
type BucketOffset struct {
	Bucket BucketID
	Offset LogOffset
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
		return Result{}, reject(ErrInvalidArgument, "lake snapshot ID of table %s is 0, want at least 1", t.Path)
	case c.Expected.Set && c.Expected.V != newest:
		return Result{}, conflict(uint64(newest),
			"the latest lake snapshot of table %s is %d, expected %d", t.Path, newest, c.Expected.V)
	case c.ID <= newest:
		return Result{}, conflict(uint64(newest),
			"lake snapshot ID %d of table %s must be higher than the latest, %d", c.ID, t.Path, newest)
	}
	tx.addWork(readRowWork * int64(len(c.Offsets)))
	counts, err := tx.s.checkLakeOffsets(t, c.Offsets)
	if err != nil {
		return Result{}, err
	}
	if err := tx.s.checkOffsetQuota(t, c.Offsets, counts); err != nil {
		return Result{}, err
	}
	if err := tx.atomically(len(c.Offsets), "partitions", func(i int) {
		tx.putLakeOffsets(t, &c.Offsets[i], counts[i])
	}); err != nil {
		return Result{}, err
	}
	old, n := tx.s.editStored(t.ID, Opt[PartitionID]{})
	n.Lake = LakeSnapshot{ID: c.ID, CommitTime: tx.s.cluster.Wall, Revision: tx.rev}
	tx.putStored(old, n)
	return Result{Changed: true}, nil
}

// checkLakeOffsets validates the offsets and returns the bucket count of each listed partition.
func (s *State) checkLakeOffsets(t *Table, offsets []LakeOffsets) ([]int32, *Error) {
	counts := make([]int32, len(offsets))
	for i := range offsets {
		o := &offsets[i]
		if i > 0 && o.Partition.V <= offsets[i-1].Partition.V {
			return nil, reject(ErrInvalidArgument,
				"lake offsets list partition %d after %d, want ascending IDs", o.Partition.V, offsets[i-1].Partition.V)
		}
		var err *Error
		if counts[i], err = s.countOf(t, o.Partition); err != nil {
			return nil, err
		}
		for j, b := range o.Buckets {
			switch ref := (BucketRef{t.ID, o.Partition, b.Bucket}); {
			case b.Bucket < 0 || int32(b.Bucket) >= counts[i]:
				return nil, reject(ErrUnknownTableOrBucket, "%s does not exist: the bucket count is %d", ref, counts[i])
			case j > 0 && b.Bucket <= o.Buckets[j-1].Bucket:
				return nil, reject(ErrInvalidArgument,
					"%s is listed after bucket %d, want ascending IDs", ref, o.Buckets[j-1].Bucket)
			case b.Offset < 0:
				return nil, reject(ErrInvalidArgument, "lake offset %d of %s must not be negative", b.Offset, ref)
			}
		}
	}
	return counts, nil
}

// checkOffsetQuota checks the new offset lists against the quota before they are allocated.
// Committing the first offset of a partition allocates offsets for all of its buckets, so a small
// command can need gigabytes.
func (s *State) checkOffsetQuota(t *Table, offsets []LakeOffsets, counts []int32) *Error {
	var bytes int64
	for i, o := range offsets {
		if old, ok := s.RemoteStorage(t.ID, o.Partition); len(o.Buckets) > 0 && (!ok || len(old.Offsets) == 0) {
			bytes += offsetBytes * int64(counts[i])
		}
	}
	return s.checkQuota(t.Database(), bytes)
}

// countOf returns the effective bucket count of a partition or an unpartitioned table.
func (s *State) countOf(t *Table, id Opt[PartitionID]) (int32, *Error) {
	switch {
	case t.Partitioned() && !id.Set:
		return 0, reject(ErrInvalidArgument, "table %s is partitioned, but a lake offset specifies no partition", t.Path)
	case !t.Partitioned() && id.Set:
		return 0, reject(ErrInvalidArgument,
			"table %s is not partitioned, but a lake offset specifies partition %d", t.Path, id.V)
	case !id.Set:
		return t.Buckets, nil
	}
	p, ok := s.partIDs.get(id.V)
	if !ok || p.Table != t.ID {
		return 0, reject(ErrPartitionNotExists, "table %s has no partition with ID %d", t.Path, id.V)
	}
	n, err := EffectiveCount(t, p)
	if err != nil {
		return 0, reject(ErrStaleMetadata,
			"cannot commit lake offsets for partition '%s' of table %s: the partition's bucket count is not known", p.Name,
			t.Path)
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
