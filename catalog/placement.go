package catalog

import (
	"cmp"
	"slices"
)

// BucketState is the leader and in-sync replica set (ISR) of one bucket. A replica is complete if it
// has every committed record. docs/internals/replication.md describes the protocol.
//
// ISR, Eligible and Suspect are disjoint subsets of the bucket's replicas. Leader is a member of
// ISR, or NoServer if ISR is empty.
type BucketState struct {
	Leader           ServerID
	LeaderEpoch      LeaderEpoch
	BucketEpoch      BucketEpoch
	CoordinatorEpoch CoordinatorEpoch
	// Ready is false for a bucket whose replicas were all abandoned, until it has a live one.
	Ready bool
	ISR   []ServerID
	// MinISR is the smallest ISR with which the leader may commit records. See PropMinISR.
	MinISR int32
	// AssignmentEpoch is the bucket epoch at which the replica list last changed or a replica was damaged, or 0.
	AssignmentEpoch BucketEpoch
	// Yield requests that the leader stop serving and then resign.
	Yield bool
	// Degraded is set if the replicas outside the ISR may lack committed records. The leader sets it with an ISR
	// change before it commits without them.
	Degraded bool
	// LossEpoch is the leader epoch in which an operator last accepted a loss of rows, or 0. A replica may only
	// discard committed records of earlier epochs.
	LossEpoch LeaderEpoch

	// The remaining fields are only set while the ISR is smaller than MinISR.

	// Eligible lists the complete replicas outside the ISR.
	Eligible []ServerID
	// Suspect lists the replicas that were complete until they restarted uncleanly.
	Suspect []ServerID
	// Recovery is the condition for electing a leader by comparing logs.
	Recovery Recovery
	// Logs lists the logs that live replicas have reported since the bucket lost its leader.
	Logs []LogEnd
}

// CanRebuild reports whether enough other replicas are in sync to discard the given one and copy it again.
//
// Unstable: only Stave's own packages may use this method.
func (b *Bucket) CanRebuild(id ServerID) bool {
	others := len(b.ISR)
	if slices.Contains(b.ISR, id) {
		others--
	}
	return others > 0 && others >= min(int(b.MinISR), len(b.Replicas)-1)
}

// BucketRef identifies a bucket by table, partition and bucket ID.
type BucketRef struct {
	Table     TableID
	Partition Opt[PartitionID]
	Bucket    BucketID
}

// Compare orders buckets by table ID, partition ID and bucket ID. Within a table, a BucketRef that
// has no partition sorts first.
func (r BucketRef) Compare(o BucketRef) int {
	switch {
	case r.Table != o.Table:
		return cmp.Compare(r.Table, o.Table)
	case r.Partition.Set != o.Partition.Set:
		if o.Partition.Set {
			return -1
		}
		return 1
	case r.Partition.V != o.Partition.V:
		return cmp.Compare(r.Partition.V, o.Partition.V)
	}
	return cmp.Compare(r.Bucket, o.Bucket)
}

// String returns "bucket 3 of table 7" or "bucket 3 of partition 9 of table 7".
func (r BucketRef) String() string {
	s := "bucket " + itoa(int64(r.Bucket)) + " of "
	if r.Partition.Set {
		s += "partition " + utoa(uint64(r.Partition.V)) + " of "
	}
	return s + "table " + utoa(uint64(r.Table))
}
