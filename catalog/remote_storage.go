package catalog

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
	// Offsets[b] is the position up to which bucket b has been tiered to the lake. Readers continue
	// from that position.
	Offsets []LogPosition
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
	// Position is the end of the records that the snapshot includes.
	Position LogPosition
	// Location is where the snapshot is stored. Stave does not interpret it.
	Location string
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

// CommitLakeSnapshot atomically records a table's latest lake snapshot and the log offsets that the
// snapshot covers. Buckets that are not listed keep their previous positions. A position may move
// back, because a log can. The command fails with
// ErrVersionConflict if ID is not higher than the latest snapshot ID, or if the Expected field is
// set to a different ID. Error.Current is then the latest snapshot ID. It fails with ErrTooLarge if
// the listed partitions have more than about 500,000 buckets in total, or number more than 30,000.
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

// LakeOffsets holds the log position up to which each bucket has been tiered to the lake. It
// describes one partition or one unpartitioned table.
type LakeOffsets struct {
	Partition Opt[PartitionID]
	// Buckets must be sorted by bucket ID, and must not list a bucket twice.
	Buckets []BucketOffset
}

// BucketOffset holds the position up to which a bucket has been tiered to the lake.
type BucketOffset struct {
	Bucket   BucketID
	Position LogPosition
}
