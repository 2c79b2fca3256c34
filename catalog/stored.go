package catalog

import (
	"iter"
)

// Stored records the data of one table or partition that exists outside its tablet
// servers: snapshots of buckets, and the offsets up to which the lake contains them.
// It is deleted with its table or partition. It is immutable.
//
// Invariant: Offsets and Snapshots are nil or have one element per bucket.
type Stored struct {
	Table TableID
	// Partition is unset in the row of a table.
	Partition Opt[PartitionID]
	// Lake is the newest lake snapshot, in the row of a table.
	Lake LakeSnapshot
	// Offsets[b] is the log offset up to which the lake has bucket b, exclusive:
	// readers continue there.
	Offsets []LogOffset
	// Snapshots[b] are the snapshots kept of bucket b, in ascending order.
	Snapshots [][]BucketSnapshot
}

// LakeSnapshot names a snapshot of a table in its lake. ID 0 stands for none.
type LakeSnapshot struct {
	ID SnapshotID
	// Committed is the wall time of the command, Revision its revision.
	Committed Millis
	Revision  Revision
}

// BucketSnapshot names a copy of a bucket outside its replicas.
type BucketSnapshot struct {
	ID SnapshotID
	// Offset is the log offset up to which the copy has the bucket, exclusive.
	Offset LogOffset
	// Place is the location of the copy. Stave does not interpret it.
	Place string
}

// Bounds of the snapshots of a bucket.
const (
	// maxPlaceBytes bounds the place of a snapshot.
	maxPlaceBytes = 512
	// maxSnapshots is the highest number of snapshots kept of a bucket, and
	// defaultSnapshots the number without propSnapshots.
	maxSnapshots     = 16
	defaultSnapshots = 2
)

// snapshotsKept returns how many snapshots of each bucket are kept. The snapshots
// with the highest ids are kept.
func (t *Table) snapshotsKept() int { return t.propertyInt(propSnapshots, defaultSnapshots) }

// Stored returns the Stored row of a table, or of one of its partitions; false if
// there is none.
func (s *State) Stored(t TableID, p Opt[PartitionID]) (*Stored, bool) {
	return s.stored.get(string(objectKey(t, p)))
}

// StoredOf returns an iterator over the Stored rows of a table and its partitions: the
// table's row first, then in partition ID order.
func (s *State) StoredOf(t TableID) iter.Seq[*Stored] {
	return func(yield func(*Stored) bool) {
		s.stored.ascend(tablePrefix(t), func(_ string, r *Stored) bool { return r.Table == t && yield(r) })
	}
}

// LakeSnapshot returns the newest lake snapshot of a table; its ID is 0 if there
// is none.
func (s *State) LakeSnapshot(t TableID) LakeSnapshot {
	if r, ok := s.Stored(t, Opt[PartitionID]{}); ok {
		return r.Lake
	}
	return LakeSnapshot{}
}

func (r *Stored) key() string { return string(objectKey(r.Table, r.Partition)) }

// editStored returns the current row, and a copy of it to be changed and written;
// nil and an empty row if there is none.
func (s *State) editStored(t TableID, p Opt[PartitionID]) (old, edited *Stored) {
	old, ok := s.Stored(t, p)
	if !ok {
		return nil, &Stored{Table: t, Partition: p}
	}
	n := *old
	return old, &n
}

// putStored writes a row without an event: there are many such changes, and readers
// request the rows they need. It updates the hash for the given buckets, whose
// snapshots differ between old and r, and for the rest of the row.
func (tx *Txn) putStored(old, r *Stored, buckets ...BucketID) {
	tx.s.hash += tx.hash.row(r)
	bytes := sizeOf(r)
	if old != nil {
		tx.s.hash -= tx.hash.row(old)
		bytes -= sizeOf(old)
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

// deleteStored deletes the Stored row of a dropped table or partition.
func (tx *Txn) deleteStored(t TableID, p Opt[PartitionID]) {
	if r, ok := tx.s.Stored(t, p); ok {
		tx.s.hash -= tx.hash.stored(r)
		tx.charge(r, -storedSize(r))
		tx.s.stored.delete(tx.s.gen, r.key())
	}
}
