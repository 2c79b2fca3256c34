package catalog

import "slices"

// The election rules follow Apache Fluss. There are no unclean elections. The preferred leader is
// the first replica that is live and in sync, except that a table with standby replicas prefers its
// standby. The outcome depends only on the bucket and the set of live servers.

// aliveFunc reports whether a server can be a leader or an ISR member.
type aliveFunc func(ServerID) bool

// startBucket returns the initial state of a new bucket, or of a bucket whose data was abandoned.
// The epochs are left unchanged. It returns false if no replica is live.
func startBucket(s BucketState, replicas []ServerID, standby bool, alive aliveFunc) (BucketState, bool) {
	live := filter(replicas, alive)
	if len(live) == 0 {
		return s, false
	}
	s.Ready, s.Leader, s.ISR = true, live[0], live
	if standby && len(live) > 1 {
		s.Standby = live[1:2:2]
	}
	return s, true
}

// electLeader chooses the first replica that is live and in the ISR. If the table uses standby
// replicas, electLeader prefers the current standby, and makes the next candidate the new standby.
func electLeader(
	replicas, isr, current []ServerID, standby bool, alive aliveFunc,
) (leader ServerID, next []ServerID, ok bool) {
	candidates := filter(replicas, func(id ServerID) bool { return alive(id) && slices.Contains(isr, id) })
	if len(candidates) == 0 {
		return NoServer, nil, false
	}
	leader = candidates[0]
	if !standby {
		return leader, nil, true
	}
	if len(current) > 0 && slices.Contains(candidates, current[0]) {
		leader = current[0]
	}
	for _, c := range candidates {
		if c != leader {
			return leader, []ServerID{c}, true
		}
	}
	return leader, nil, true
}

// The elected function returns the bucket state after an ElectDefault election. It returns false if
// no replica can become the leader.
func elected(s BucketState, replicas []ServerID, standby bool, alive aliveFunc) (BucketState, bool) {
	leader, next, ok := electLeader(replicas, s.ISR, s.Standby, standby, alive)
	if !ok {
		return s, false
	}
	s.Leader, s.Standby = leader, next
	s.LeaderEpoch++
	s.BucketEpoch++
	return s, true
}

// withoutServers returns the bucket state after the given servers have failed, and reports whether
// the state changed. Failed servers leave the ISR only if a live member remains, because the last
// ISR members have the only complete copies. If the leader failed, the leader epoch is incremented
// and another leader is elected if possible.
func withoutServers(s BucketState, replicas []ServerID, standby bool, gone, alive aliveFunc) (BucketState, bool) {
	hit := s.Leader != NoServer && gone(s.Leader)
	isr := filter(s.ISR, func(id ServerID) bool { return !gone(id) })
	shrinks := len(isr) < len(s.ISR) && slices.ContainsFunc(isr, alive)
	lost := slices.ContainsFunc(s.Standby, gone)
	if !hit && !shrinks && !lost {
		return s, false
	}
	if shrinks {
		s.ISR = isr
	}
	s.Standby = filter(s.Standby, func(id ServerID) bool { return !gone(id) })
	if !hit {
		s.BucketEpoch++
		return s, true
	}
	if next, ok := elected(s, replicas, standby, alive); ok {
		return next, true
	}
	s.Leader = NoServer
	s.LeaderEpoch++
	s.BucketEpoch++
	return s, true
}

// The abandoned function returns the state of a bucket after an operator has abandoned its data.
// The bucket gets higher epochs and restarts from whatever data its live replicas have.
func abandoned(s BucketState, replicas []ServerID, standby bool, alive aliveFunc) BucketState {
	next := BucketState{Leader: NoServer, LeaderEpoch: s.LeaderEpoch + 1, BucketEpoch: s.BucketEpoch + 1}
	next, _ = startBucket(next, replicas, standby, alive)
	return next
}

// handedOver returns the bucket state after a controlled shutdown: the departing servers leave the
// ISR and another replica becomes the leader. If no other replica can lead, it returns false and
// the leader does not change.
func handedOver(s BucketState, replicas []ServerID, standby bool, leaving, alive aliveFunc) (BucketState, bool) {
	isr := filter(s.ISR, func(id ServerID) bool { return !leaving(id) })
	leader, next, ok := electLeader(replicas, isr, s.Standby, standby, func(id ServerID) bool {
		return alive(id) && !leaving(id)
	})
	if !ok {
		return s, false
	}
	s.Leader, s.Standby, s.ISR = leader, next, isr
	s.LeaderEpoch++
	s.BucketEpoch++
	return s, true
}

// The reassigned function returns the bucket state after an election among the given replicas. The
// first live, in-sync replica wins.
func reassigned(s BucketState, replicas []ServerID, standby bool, alive aliveFunc) (BucketState, bool) {
	leader, next, ok := electLeader(replicas, s.ISR, nil, standby, alive)
	if !ok {
		return s, false
	}
	s.Leader, s.Standby = leader, next
	s.LeaderEpoch++
	s.BucketEpoch++
	return s, true
}

// filter returns the IDs for which f is true, in order. If f accepts every ID, filter returns the
// original slice instead of a copy.
func filter(ids []ServerID, f func(ServerID) bool) []ServerID {
	for i, id := range ids {
		if f(id) {
			continue
		}
		var out []ServerID
		out = append(out, ids[:i]...)
		for _, id := range ids[i+1:] {
			if f(id) {
				out = append(out, id)
			}
		}
		return out
	}
	return ids
}

// ElectionReason is the reason for a bucket leader election.
type ElectionReason uint8

// Election reasons.
const (
	ElectDefault ElectionReason = iota
	ElectPreferred
	ElectControlledShutdown
)

// ElectLeaders elects leaders for buckets, or moves all leadership away from a server.
type ElectLeaders struct {
	Reason  ElectionReason
	Buckets []BucketRef
	Server  Opt[ServerID]
}

// electLeaders returns a code for each listed bucket in Result.Buckets. For a controlled shutdown,
// Result.Count is the number of buckets that the server still leads.
func (tx *Txn) electLeaders(c ElectLeaders) (Result, *Error) {
	if c.Reason == ElectControlledShutdown {
		return tx.shutDownServer(c)
	}
	if c.Server.Set {
		return Result{}, reject(ErrInvalidArgument, "a server can only be specified for a controlled shutdown")
	}
	if n := len(c.Buckets); n < 1 || n > MaxBucketChanges {
		return Result{}, rejectLimit(ErrInvalidArgument, MaxBucketChanges, uint64(n),
			"election request has %d buckets, want 1..%d", n, MaxBucketChanges)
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

func (tx *Txn) electBucket(
	reason ElectionReason, ref BucketRef, s BucketState, replicas []ServerID,
) (BucketState, Code) {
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

// shutDownServer moves leadership away from a server and removes the server from the ISRs. The
// server remains the leader of any bucket that no other server can lead.
func (tx *Txn) shutDownServer(c ElectLeaders) (Result, *Error) {
	old, ok := tx.s.servers.get(c.Server.V)
	if !c.Server.Set || !ok {
		return Result{}, reject(ErrServerNotExist, "tablet server %d is not registered", c.Server.V)
	}
	if !old.Live {
		return Result{}, noLease(old.ID, old.Incarnation, "has an expired lease")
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
	tally := tx.eachPlaced(leaving, func(standby bool, s BucketState, replicas []ServerID) (BucketState, bool) {
		if s.Leader == id {
			return handedOver(s, replicas, standby, leaving, alive)
		}
		return withoutServers(s, replicas, standby, leaving, alive)
	})
	r.Changed, r.Count = r.Changed || tally.changed > 0, tally.stillLed
	return r, nil
}
