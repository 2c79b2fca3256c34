package catalog

import (
	"maps"
	"slices"
)

// MaxBucketChanges bounds the buckets of one AdjustISR and of one ElectLeaders.
const MaxBucketChanges = 256

// caller refuses a tablet server that is not registered, or whose lease or
// incarnation is no longer valid.
func (tx *Txn) caller(id ServerID, incarnation ServerIncarnation) *Error {
	v, ok := tx.s.servers.get(id)
	switch {
	case !ok:
		return leaseOver(id, incarnation, "is not registered")
	case !v.Live && v.Incarnation == incarnation:
		return leaseOver(id, incarnation, "has lost its lease: it expired")
	case v.Incarnation != incarnation:
		return replacedBy(v, incarnation)
	}
	return nil
}

// bucket finds a bucket's state and replicas.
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
	return p, p != nil && ref.Bucket >= 0 && int(ref.Bucket) < len(p.Buckets)
}

// Bucket returns the state and the replicas of a bucket.
func (s *State) Bucket(ref BucketRef) (BucketState, []ServerID, bool) {
	p, ok := s.bucket(ref)
	if !ok {
		return BucketState{}, nil, false
	}
	return p.Buckets[ref.Bucket], p.Replicas[ref.Bucket], true
}

// bucketEdits collects the bucket states that one command changes. Writing a row copies its whole
// placement, and the event keeps that copy, so each row is written only once.
type bucketEdits map[BucketRef]BucketState

// bucket is like State.Bucket, with the edits applied.
func (e bucketEdits) bucket(s *State, ref BucketRef) (BucketState, []ServerID, bool) {
	state, replicas, ok := s.Bucket(ref)
	if edited, found := e[ref]; found {
		state = edited
	}
	return state, replicas, ok
}

// setBuckets writes the edits and returns their buckets in order.
func (tx *Txn) setBuckets(edits bucketEdits) []BucketRef {
	refs := slices.SortedFunc(maps.Keys(edits), BucketRef.Compare)
	for i := 0; i < len(refs); {
		first := refs[i]
		p, _ := tx.s.bucket(first)
		q := &Placement{Replicas: p.Replicas, Buckets: slices.Clone(p.Buckets)}
		var buckets []int
		for ; i < len(refs) && refs[i].sameObject(first); i++ {
			s := edits[refs[i]]
			s.CoordinatorEpoch = tx.s.cluster.Coordinator
			q.Buckets[refs[i].Bucket] = s
			buckets = append(buckets, int(refs[i].Bucket))
		}
		tx.setPlacement(first, q, buckets)
	}
	return refs
}

// setPlacement writes the placement of a bucket's table or partition, in which
// some buckets are changed.
func (tx *Txn) setPlacement(ref BucketRef, q *Placement, buckets []int) {
	if ref.Partition.Set {
		old, _ := tx.s.partIDs.get(ref.Partition.V)
		n := *old
		n.Placement, n.Revision = q, tx.rev
		n.sum = tx.hash.sumAfter(old.sum, old.Placement, q, buckets)
		tx.putPartition(old, &n)
		return
	}
	old, _ := tx.s.tableIDs.get(ref.Table)
	n := *old
	n.Placement, n.Revision = q, tx.rev
	n.sum = tx.hash.sumAfter(old.sum, old.Placement, q, buckets)
	tx.putTable(old, &n)
}

// adjustISR changes in-sync replicas as their leader requests. Each bucket is
// accepted or refused separately. A move of the running plan whose new replicas are
// all in sync now is finished, and the next moves begin. Result: Buckets has a code
// for each change.
func (tx *Txn) adjustISR(c AdjustISR) (Result, *Error) {
	if n := len(c.Changes); n < 1 || n > MaxBucketChanges {
		return Result{}, refuseLimit(ErrInvalidArgument, MaxBucketChanges, uint64(n), "%d ISR changes are not in 1..%d", n, MaxBucketChanges)
	}
	if err := tx.caller(c.Server, c.Incarnation); err != nil {
		return Result{}, err
	}
	r := Result{Buckets: make([]Code, len(c.Changes))}
	edits := bucketEdits{}
	for i := range c.Changes {
		ch := &c.Changes[i]
		if r.Buckets[i] = tx.checkISR(c.Server, ch, edits); r.Buckets[i] != Done {
			continue
		}
		s, _, _ := edits.bucket(&tx.s, ch.Bucket)
		s.ISR, s.Standby = ch.ISR, ch.Standby
		s.BucketEpoch++
		edits[ch.Bucket] = s
		r.Changed = true
	}
	tx.finishMoves(tx.setBuckets(edits))
	return r, nil
}

// checkISR makes the same checks as Fluss, in the same order. Unlike there, the leader itself may
// be draining: else no replica could get in sync and take over from it.
func (tx *Txn) checkISR(server ServerID, c *ISRChange, edits bucketEdits) Code {
	s, replicas, ok := edits.bucket(&tx.s, c.Bucket)
	within := func(ids []ServerID) bool {
		return !slices.ContainsFunc(ids, func(id ServerID) bool { return !slices.Contains(replicas, id) })
	}
	switch {
	case !ok:
		return ErrUnknownTableOrBucket
	case c.LeaderEpoch > s.LeaderEpoch || c.BucketEpoch > s.BucketEpoch || c.Coordinator > tx.s.cluster.Coordinator:
		return ErrInvalidCoordinator
	case c.LeaderEpoch < s.LeaderEpoch:
		return ErrFencedLeaderEpoch
	case c.BucketEpoch < s.BucketEpoch:
		return ErrInvalidUpdateVersion
	case s.Leader != server:
		return ErrFencedLeaderEpoch
	case !slices.Contains(c.ISR, s.Leader) || repeated(c.ISR):
		return ErrIneligibleReplica
	case slices.ContainsFunc(c.ISR, func(id ServerID) bool { return id != s.Leader && !tx.alive(id) }):
		return ErrIneligibleReplica
	case !within(c.ISR) || !within(c.Standby) || slices.Contains(c.Standby, s.Leader) || repeated(c.Standby):
		return ErrFencedLeaderEpoch
	}
	return Done
}

func repeated(ids []ServerID) bool {
	if len(ids) > 16 { // the scan below is quadratic
		sorted := slices.Clone(ids)
		slices.Sort(sorted)
		return len(slices.Compact(sorted)) < len(ids)
	}
	for i, id := range ids {
		if slices.Contains(ids[:i], id) {
			return true
		}
	}
	return false
}

// electLeaders elects leaders for the named buckets, or moves all leadership away
// from a server that shuts down. Result: Buckets has a code for each named bucket;
// Count is how many buckets the server still leads.
func (tx *Txn) electLeaders(c ElectLeaders) (Result, *Error) {
	if c.Reason == ElectControlledShutdown {
		return tx.shutDownServer(c)
	}
	if c.Server.Set {
		return Result{}, refuse(ErrInvalidArgument, "an election for a server needs the reason controlled shutdown")
	}
	if n := len(c.Buckets); n < 1 || n > MaxBucketChanges {
		return Result{}, refuseLimit(ErrInvalidArgument, MaxBucketChanges, uint64(n), "%d buckets to elect for are not in 1..%d", n, MaxBucketChanges)
	}
	r := Result{Buckets: make([]Code, len(c.Buckets))}
	edits := bucketEdits{}
	for i, ref := range c.Buckets {
		s, replicas, ok := edits.bucket(&tx.s, ref)
		if !ok {
			r.Buckets[i] = ErrUnknownTableOrBucket
			continue
		}
		next, code := tx.electBucket(c.Reason, ref, s, replicas)
		if r.Buckets[i] = code; code == Done && next.LeaderEpoch != s.LeaderEpoch {
			edits[ref] = next
			r.Changed = true
		}
	}
	tx.setBuckets(edits)
	return r, nil
}

func (tx *Txn) electBucket(reason ElectionReason, ref BucketRef, s BucketState, replicas []ServerID) (BucketState, Code) {
	t, _ := tx.s.tableIDs.get(ref.Table)
	switch {
	case reason == ElectPreferred && s.Leader == replicas[0]:
		return s, Done
	case reason == ElectPreferred:
		next, ok := reassigned(s, replicas[:1], false, tx.alive)
		if !ok {
			return s, ErrIneligibleReplica
		}
		next.Standby = s.Standby
		if slices.Contains(next.Standby, next.Leader) {
			next.Standby = nil
		}
		return next, Done
	case s.Leader != NoServer:
		return s, Done
	}
	next, ok := elected(s, replicas, t.standby(), tx.alive)
	if !ok {
		return s, ErrLeaderNotAvailable
	}
	return next, Done
}

// shutDownServer moves leadership away from a server and takes it out of the ISRs
// it only follows in. It keeps the buckets that no other server can lead.
func (tx *Txn) shutDownServer(c ElectLeaders) (Result, *Error) {
	old, ok := tx.s.servers.get(c.Server.V)
	if !c.Server.Set || !ok {
		return Result{}, refuse(ErrServerNotExist, "tablet server %d is not registered", c.Server.V)
	}
	if !old.Live {
		return Result{}, leaseOver(old.ID, old.Incarnation, "has lost its lease: it expired")
	}
	id := c.Server.V
	var r Result
	if !old.ShuttingDown {
		v := *old
		v.ShuttingDown, v.Revision = true, tx.rev
		tx.putServer(old, &v, false)
		r.Changed = true
	}
	alive := tx.aliveSet()
	leaving := serverSet([]ServerID{id})
	tx.eachPlaced(leaving, func(standby bool, s BucketState, replicas []ServerID) (BucketState, bool) {
		if s.Leader == id {
			next, ok := handedOver(s, replicas, standby, leaving, alive)
			if !ok {
				r.Count++
			}
			r.Changed = r.Changed || ok
			return next, ok
		}
		next, ok := withoutServers(s, replicas, standby, leaving, alive)
		r.Changed = r.Changed || ok
		return next, ok
	})
	return r, nil
}
