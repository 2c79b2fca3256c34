package state

import (
	"iter"
	"maps"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// Limits of bucket snapshots.
const (
	maxLocationBytes = 512
	// maxSnapshots and defaultSnapshots are the maximum and default values of propSnapshots.
	maxSnapshots     = 16
	defaultSnapshots = 2
)

// snapshotsKept returns the number of snapshots to retain for each bucket.
func snapshotsKept(t *catalog.Table) int { return t.IntProperty(propSnapshots, defaultSnapshots) }

// RemoteStorage returns the remote storage row of a table or of one of its partitions.
func (s *State) RemoteStorage(t catalog.TableID, p catalog.Opt[catalog.PartitionID]) (*catalog.RemoteStorage, bool) {
	return tree.Get(&s.remoteStorage, string(objectKey(t, p)))
}

// RemoteStorageOf returns an iterator over the remote storage rows of a table. It yields the
// table's own row first, and then the rows of the table's partitions in ID order.
func (s *State) RemoteStorageOf(t catalog.TableID) iter.Seq[*catalog.RemoteStorage] {
	return func(yield func(*catalog.RemoteStorage) bool) {
		tree.Ascend(&s.remoteStorage, tablePrefix(t), func(_ string, r *catalog.RemoteStorage) bool {
			return r.Table == t && yield(r)
		})
	}
}

// LakeSnapshot returns the newest lake snapshot of a table; its ID is 0 if there
// is none.
func (s *State) LakeSnapshot(t catalog.TableID) catalog.LakeSnapshot {
	if r, ok := s.RemoteStorage(t, catalog.Opt[catalog.PartitionID]{}); ok {
		return r.Lake
	}
	return catalog.LakeSnapshot{}
}

func remoteStorageKey(r *catalog.RemoteStorage) string {
	return string(objectKey(r.Table, r.Partition))
}

// editStored returns the current row and a copy to modify. If there is no row, it returns nil and
// an empty row.
func (s *State) editStored(t catalog.TableID, p catalog.Opt[catalog.PartitionID]) (old, edited *catalog.RemoteStorage) {
	old, ok := s.RemoteStorage(t, p)
	if !ok {
		return nil, &catalog.RemoteStorage{Table: t, Partition: p}
	}
	n := *old
	return old, &n
}

// putStored writes a RemoteStorage row. It emits no event, because these rows change frequently and
// readers query the rows that they need. The buckets argument lists the buckets whose snapshots
// differ between the old row and r.
func (tx *Txn) putStored(old, r *catalog.RemoteStorage, buckets ...catalog.BucketID) {
	tx.state.hash += tx.hash.row(r)
	bytes := storedListsSize(r)
	tx.addWork(bytes)
	if old != nil {
		tx.state.hash -= tx.hash.row(old)
		bytes -= storedListsSize(old)
	}

	for _, i := range buckets {
		tx.state.hash += tx.hash.snapshots(r, i)
		bytes += snapshotsSize(r, i)
		if old != nil {
			tx.state.hash -= tx.hash.snapshots(old, i)
			bytes -= snapshotsSize(old, i)
		}
	}

	tx.charge(r, bytes)
	tree.Set(&tx.state.remoteStorage, tx.state.gen, remoteStorageKey(r), r)
}

// deleteStored deletes the RemoteStorage row of a dropped table or partition.
func (tx *Txn) deleteStored(t catalog.TableID, p catalog.Opt[catalog.PartitionID]) {
	if r, ok := tx.state.RemoteStorage(t, p); ok {
		tx.state.hash -= tx.hash.remoteStorage(r)
		size := sizeOf(r)
		tx.charge(r, -size)
		tx.addWork(size)
		tree.Delete(&tx.state.remoteStorage, tx.state.gen, remoteStorageKey(r))
	}
}

// commitSnapshots rejects the whole command if any part of it is malformed. Otherwise, it accepts
// or rejects each snapshot separately.
func (tx *Txn) commitSnapshots(c catalog.CommitSnapshots) (catalog.Result, *catalog.Error) {
	if n := len(c.Snapshots); n < 1 || n > catalog.MaxBucketChanges {
		return catalog.Result{}, rejectLimit(catalog.ErrInvalidArgument, catalog.MaxBucketChanges, uint64(n),
			"request has %d snapshots, want 1..%d", n, catalog.MaxBucketChanges)
	}

	for i := range c.Snapshots {
		s := &c.Snapshots[i]
		if s.Snapshot.Offset < 0 {
			return catalog.Result{}, reject(catalog.ErrInvalidArgument,
				"snapshot offset %d of %s must not be negative", s.Snapshot.Offset, s.Bucket)
		}
		if err := checkString("snapshot location", s.Snapshot.Location, maxLocationBytes); err != nil {
			return catalog.Result{}, err
		}
	}

	if err := tx.checkCaller(c.Server, c.Incarnation); err != nil {
		return catalog.Result{}, err
	}

	r := catalog.Result{Buckets: make([]catalog.Code, len(c.Snapshots))}
	edits := snapshotEdits{}
	for i := range c.Snapshots {
		r.Buckets[i] = tx.commitSnapshot(c.Server, &c.Snapshots[i], edits)
	}

	r.Changed = len(edits) > 0
	if err := tx.putSnapshots(edits); err != nil {
		return catalog.Result{}, err
	}
	return r, nil
}

// snapshotEdits collects the snapshot lists that one command changes, so that each row is written
// only once. Every write of a row copies a slice with one element per bucket.
type snapshotEdits map[catalog.BucketRef][]catalog.BucketSnapshot

// putSnapshots writes the edits. If the quota is exceeded, it stops early and relies on
// applyMeasured to roll back the rows that it has already written.
func (tx *Txn) putSnapshots(edits snapshotEdits) *catalog.Error {
	refs := slices.SortedFunc(maps.Keys(edits), catalog.BucketRef.Compare)
	for i := 0; i < len(refs); {
		first := refs[i]
		old, n := tx.state.editStored(first.Table, first.Partition)
		n.Snapshots = slices.Clone(n.Snapshots)
		if n.Snapshots == nil {
			p, _ := tx.state.bucket(first)
			if err := tx.state.checkQuota(tx.state.databaseOf(n), sliceBytes*int64(p.Len())); err != nil {
				return err
			}
			n.Snapshots = make([][]catalog.BucketSnapshot, p.Len())
		}

		var buckets []catalog.BucketID
		for ; i < len(refs) && sameObject(refs[i], first); i++ {
			n.Snapshots[refs[i].Bucket] = edits[refs[i]]
			buckets = append(buckets, refs[i].Bucket)
		}
		tx.putStored(old, n, buckets...)
	}
	return nil
}

// commitSnapshot validates one snapshot and adds it to the pending edits. Resending the newest
// snapshot has no effect.
func (tx *Txn) commitSnapshot(server catalog.ServerID, c *catalog.SnapshotCommit, edits snapshotEdits) catalog.Code {
	p, ok := tx.state.bucket(c.Bucket)
	if !ok {
		return catalog.ErrUnknownTableOrBucket
	}

	switch leader, epoch := p.Leader(int(c.Bucket.Bucket)); {
	case c.LeaderEpoch > epoch:
		return catalog.ErrInvalidCoordinator
	case c.LeaderEpoch < epoch || leader != server:
		return catalog.ErrFencedLeaderEpoch
	}

	list, edited := edits[c.Bucket]
	if row, ok := tx.state.RemoteStorage(c.Bucket.Table, c.Bucket.Partition); ok && !edited && len(row.Snapshots) > 0 {
		list = row.Snapshots[c.Bucket.Bucket]
	}
	if len(list) > 0 {
		newest := list[len(list)-1]
		if c.Snapshot == newest {
			return catalog.Done
		}
		if c.Snapshot.ID <= newest.ID {
			return catalog.ErrInvalidUpdateVersion
		}
	}

	t, _ := tree.Get(&tx.state.tableIDs, c.Bucket.Table)
	first := max(0, len(list)+1-snapshotsKept(t))
	edits[c.Bucket] = append(slices.Clone(list[first:]), c.Snapshot)
	return catalog.Done
}

func (tx *Txn) commitLakeSnapshot(c catalog.CommitLakeSnapshot) (catalog.Result, *catalog.Error) {
	t, err := tx.findTable(c.Table, c.TableID)
	if err != nil {
		return catalog.Result{}, err
	}
	if err := checkMutable(t); err != nil {
		return catalog.Result{}, err
	}

	newest := tx.state.LakeSnapshot(t.ID).ID
	switch {
	case c.ID == 0:
		return catalog.Result{}, reject(catalog.ErrInvalidArgument, "lake snapshot ID of table %s is 0, want at least 1",
			t.Path)
	case c.Expected.Set && c.Expected.V != newest:
		return catalog.Result{}, conflict(uint64(newest),
			"the latest lake snapshot of table %s is %d, expected %d", t.Path, newest, c.Expected.V)
	case c.ID <= newest:
		return catalog.Result{}, conflict(uint64(newest),
			"lake snapshot ID %d of table %s must be higher than the latest, %d", c.ID, t.Path, newest)
	}

	tx.addWork(readRowWork * int64(len(c.Offsets)))
	counts, err := tx.state.checkLakeOffsets(t, c.Offsets)
	if err != nil {
		return catalog.Result{}, err
	}
	if err := tx.state.checkOffsetQuota(t, c.Offsets, counts); err != nil {
		return catalog.Result{}, err
	}

	err = tx.atomically(len(c.Offsets), "partitions", func(i int) {
		tx.putLakeOffsets(t, &c.Offsets[i], counts[i])
	})
	if err != nil {
		return catalog.Result{}, err
	}

	old, n := tx.state.editStored(t.ID, catalog.Opt[catalog.PartitionID]{})
	n.Lake = catalog.LakeSnapshot{ID: c.ID, CommitTime: tx.state.cluster.Wall, Revision: tx.rev}
	tx.putStored(old, n)
	return catalog.Result{Changed: true}, nil
}

// checkLakeOffsets validates the offsets and returns the bucket count of each listed partition.
func (s *State) checkLakeOffsets(t *catalog.Table, offsets []catalog.LakeOffsets) ([]int32, *catalog.Error) {
	counts := make([]int32, len(offsets))
	for i := range offsets {
		o := &offsets[i]
		if i > 0 && o.Partition.V <= offsets[i-1].Partition.V {
			return nil, reject(catalog.ErrInvalidArgument,
				"lake offsets list partition %d after %d, want ascending IDs", o.Partition.V, offsets[i-1].Partition.V)
		}

		var err *catalog.Error
		counts[i], err = s.countOf(t, o.Partition)
		if err != nil {
			return nil, err
		}

		for j, b := range o.Buckets {
			ref := catalog.BucketRef{Table: t.ID, Partition: o.Partition, Bucket: b.Bucket}
			switch {
			case b.Bucket < 0 || int32(b.Bucket) >= counts[i]:
				return nil, reject(catalog.ErrUnknownTableOrBucket, "%s does not exist: the bucket count is %d", ref, counts[i])
			case j > 0 && b.Bucket <= o.Buckets[j-1].Bucket:
				return nil, reject(catalog.ErrInvalidArgument,
					"%s is listed after bucket %d, want ascending IDs", ref, o.Buckets[j-1].Bucket)
			case b.Offset < 0:
				return nil, reject(catalog.ErrInvalidArgument, "lake offset %d of %s must not be negative", b.Offset, ref)
			}
		}
	}
	return counts, nil
}

// checkOffsetQuota checks the new offset lists against the quota before they are allocated.
// Committing the first offset of a partition allocates offsets for all of its buckets, so a small
// command can need gigabytes.
func (s *State) checkOffsetQuota(t *catalog.Table, offsets []catalog.LakeOffsets, counts []int32) *catalog.Error {
	var bytes int64
	for i, o := range offsets {
		old, ok := s.RemoteStorage(t.ID, o.Partition)
		allocated := ok && len(old.Offsets) > 0
		if len(o.Buckets) > 0 && !allocated {
			bytes += offsetBytes * int64(counts[i])
		}
	}
	return s.checkQuota(t.Database(), bytes)
}

// countOf returns the effective bucket count of a partition or an unpartitioned table.
func (s *State) countOf(t *catalog.Table, id catalog.Opt[catalog.PartitionID]) (int32, *catalog.Error) {
	switch {
	case t.Partitioned() && !id.Set:
		return 0, reject(catalog.ErrInvalidArgument,
			"table %s is partitioned, but a lake offset specifies no partition", t.Path)
	case !t.Partitioned() && id.Set:
		return 0, reject(catalog.ErrInvalidArgument,
			"table %s is not partitioned, but a lake offset specifies partition %d", t.Path, id.V)
	case !id.Set:
		return t.Buckets, nil
	}

	p, ok := tree.Get(&s.partIDs, id.V)
	if !ok || p.Table != t.ID {
		return 0, reject(catalog.ErrPartitionNotExists, "table %s has no partition with ID %d", t.Path, id.V)
	}

	n, err := catalog.EffectiveCount(t, p)
	if err != nil {
		return 0, reject(catalog.ErrStaleMetadata,
			"cannot commit lake offsets for partition '%s' of table %s: the partition's bucket count is not known", p.Name,
			t.Path)
	}
	return n, nil
}

func (tx *Txn) putLakeOffsets(t *catalog.Table, o *catalog.LakeOffsets, count int32) {
	if len(o.Buckets) == 0 {
		return
	}
	old, n := tx.state.editStored(t.ID, o.Partition)
	n.Offsets = make([]catalog.LogOffset, count)
	if old != nil {
		copy(n.Offsets, old.Offsets)
	}
	for _, b := range o.Buckets {
		n.Offsets[b.Bucket] = b.Offset
	}
	tx.putStored(old, n)
}
