package catalog

import (
	"cmp"
	"encoding/binary"
	"maps"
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
	Ready   bool
	ISR     []ServerID
	Standby []ServerID
	// MinISR is the smallest ISR with which the leader may commit records. See PropMinISR.
	MinISR int32
	// AssignmentEpoch is the bucket epoch at which the replica list last changed, or 0.
	AssignmentEpoch BucketEpoch
	// Yield requests that the leader stop serving and then resign; see ISRChange.Resign.
	Yield bool

	// The remaining fields are only set while the ISR is smaller than MinISR.

	// Eligible lists the complete replicas outside the ISR. Suspect lists the replicas that were
	// complete until they restarted uncleanly.
	Eligible, Suspect []ServerID
	Recovery          Recovery
	// Logs lists the logs that live replicas have reported since the bucket lost its leader.
	Logs []LogEnd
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

// sameObject reports whether the two buckets belong to the same table or partition.
func (r BucketRef) sameObject(o BucketRef) bool {
	return r.Table == o.Table && r.Partition == o.Partition
}

// String returns "bucket 3 of table 7" or "bucket 3 of partition 9 of table 7".
func (r BucketRef) String() string {
	s := "bucket " + itoa(int64(r.Bucket)) + " of "
	if r.Partition.Set {
		s += "partition " + utoa(uint64(r.Partition.V)) + " of "
	}
	return s + "table " + utoa(uint64(r.Table))
}

// key returns a string that sorts in the same order as Compare. All bucket keys of one table share
// a prefix, and so do all bucket keys of one partition.
func (r BucketRef) key() string {
	k := objectKey(r.Table, r.Partition)
	return string(binary.BigEndian.AppendUint32(k, uint32(r.Bucket)))
}

func objectKey(t TableID, p Opt[PartitionID]) []byte {
	k := binary.BigEndian.AppendUint64(make([]byte, 0, 21), uint64(t))
	if !p.Set {
		return append(k, 0)
	}
	return binary.BigEndian.AppendUint64(append(k, 1), uint64(p.V))
}

// tablePrefix returns the common prefix of the keys of a table and its partitions.
func tablePrefix(t TableID) string {
	return string(binary.BigEndian.AppendUint64(nil, uint64(t)))
}

// bucket returns the placement that contains a bucket, and reports whether the bucket exists.
func (s *State) bucket(ref BucketRef) (*Placement, bool) {
	var p *Placement
	if ref.Partition.Set {
		row, ok := s.partIDs.get(ref.Partition.V)
		if !ok || row.Table != ref.Table || s.purging.has(ref.Table) {
			return nil, false
		}
		p = row.Placement
	} else if row, ok := s.tableIDs.get(ref.Table); ok && !row.Dropped {
		p = row.Placement
	}
	return p, ref.Bucket >= 0 && int(ref.Bucket) < p.Len()
}

// Bucket returns the state and the replicas of a bucket.
func (s *State) Bucket(ref BucketRef) (BucketState, []ServerID, bool) {
	p, ok := s.bucket(ref)
	if !ok {
		return BucketState{}, nil, false
	}
	b := p.Bucket(int(ref.Bucket))
	return b.BucketState, b.Replicas, true
}

// bucketEdits collects the buckets that one command changes, so that their rows are not written
// once per bucket. Every write of a row copies the row's whole placement, and the event keeps that
// copy in memory.
type bucketEdits struct {
	tx      *Txn
	buckets map[BucketRef]Bucket
	// The rows field holds the rows that were read, and is true for those that have edits.
	rows     map[objectID]bool
	settling int   // replicas examined while settling rows; see failoverStepWork
	writing  int64 // work that write will do, for the old and the new rows
}

// editBuckets starts collecting edits. The command must not be rejected afterward, because reading
// a bucket can write its row.
func (tx *Txn) editBuckets() *bucketEdits {
	return &bucketEdits{tx: tx, buckets: map[BucketRef]Bucket{}, rows: map[objectID]bool{}}
}

// bucket returns a settled bucket, with the edits applied. The code is ErrBusy if the bucket is in
// another row than the earlier ones, and those are already a step's worth of work.
func (e *bucketEdits) bucket(ref BucketRef) (Bucket, Code) {
	if b, ok := e.buckets[ref]; ok {
		return b, Done
	}
	p, ok := e.tx.s.bucket(ref)
	if !ok {
		return Bucket{}, ErrUnknownTableOrBucket
	}
	edited, read := e.rows[objectOf(ref)]
	if !edited && e.tx.work+e.writing >= stepBytes || !read && e.settling > failoverStepWork {
		return Bucket{}, ErrBusy
	}
	if !read && e.tx.s.FailingOver() {
		e.settling += p.ReplicaCount()
		e.tx.settleObject(ref)
		p, _ = e.tx.s.bucket(ref)
	}
	e.rows[objectOf(ref)] = edited
	b := p.Bucket(int(ref.Bucket))
	e.tx.addWork(readReplicaWork * int64(len(b.Replicas)))
	return b, Done
}

// set records the new value of a bucket, and increments its bucket epoch.
func (e *bucketEdits) set(ref BucketRef, b Bucket) {
	e.tx.s.stamp(&b)
	e.buckets[ref] = b
	if id := objectOf(ref); !e.rows[id] {
		e.rows[id] = true
		if p, ok := e.tx.s.partIDs.get(ref.Partition.V); ok && ref.Partition.Set {
			e.writing += 2 * sizeOf(p)
		} else {
			t, _ := e.tx.s.tableIDs.get(ref.Table)
			e.writing += 2 * sizeOf(t)
		}
	}
}

// stamp completes a change to a settled bucket. A draining server is only in the ISR while it leads.
func (s *State) stamp(b *Bucket) {
	b.demote(b.ISR, standingIf(draining, func(id ServerID) bool { return id != b.Leader && !s.alive(id) }))
	if b.normalize(); s.sharedStorage() {
		b.clearRecovery()
	}
	b.BucketEpoch++
	b.CoordinatorEpoch = s.cluster.Coordinator
}

// write writes the edits to the state, and returns the edited buckets in sorted order.
func (e *bucketEdits) write() []BucketRef {
	refs := slices.SortedFunc(maps.Keys(e.buckets), BucketRef.Compare)
	for i := 0; i < len(refs); {
		first := refs[i]
		p, _ := e.tx.s.bucket(first)
		var changed []bucketEdit
		for ; i < len(refs) && refs[i].sameObject(first); i++ {
			changed = append(changed, bucketEdit{refs[i].Bucket, e.buckets[refs[i]]})
		}
		e.tx.setPlacement(first, p.with(changed))
	}
	return refs
}

// setPlacement replaces the placement of the table or partition that contains the given bucket.
func (tx *Txn) setPlacement(ref BucketRef, q *Placement) {
	if ref.Partition.Set {
		old, _ := tx.s.partIDs.get(ref.Partition.V)
		n := *old
		n.Placement, n.Revision = q, tx.rev
		tx.putPartition(old, &n)
		return
	}
	old, _ := tx.s.tableIDs.get(ref.Table)
	n := *old
	n.Placement, n.Revision = q, tx.rev
	tx.putTable(old, &n)
}

// BucketCounts holds the number of buckets that a server leads and the number of replicas that the
// server hosts.
type BucketCounts struct{ Leaders, Replicas int }

// BucketCounts counts the buckets of all servers. It scans all placements.
func (s *State) BucketCounts() map[ServerID]BucketCounts {
	out := map[ServerID]BucketCounts{}
	s.eachBucket(func(_ BucketRef, b BucketState, replicas []ServerID) {
		for _, id := range replicas {
			n := out[id]
			n.Replicas++
			if id == b.Leader {
				n.Leaders++
			}
			out[id] = n
		}
	})
	return out
}

// eachBucket calls f for every bucket that can be moved, in order.
func (s *State) eachBucket(f func(BucketRef, BucketState, []ServerID)) {
	object := func(ref BucketRef, p *Placement) {
		for i, b := range p.Buckets() {
			ref.Bucket = BucketID(i)
			f(ref, b.BucketState, b.Replicas)
		}
	}
	for id, t := range s.tableIDs.all {
		if t.Dropped || t.Importing() {
			continue
		}
		object(BucketRef{Table: id}, t.Placement)
		for q := range s.Partitions(id, "") {
			object(BucketRef{Table: id, Partition: Some(q.ID)}, q.Placement)
		}
	}
}
