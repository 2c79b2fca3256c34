package catalog

import "slices"

// MovePhase is the progress of a move of the running plan.
type MovePhase uint8

// Phases of a move, in the order in which a move goes through them.
const (
	// MoveWaiting: the bucket still has the replicas it had when the plan began.
	MoveWaiting MovePhase = iota
	// MoveCopying: the bucket has the old and the new replicas; the new ones
	// catch up.
	MoveCopying
	// MoveDone: the bucket has the new replicas.
	MoveDone
	// MoveGone: the bucket was dropped.
	MoveGone
)

// String returns the name used in JSON.
func (p MovePhase) String() string {
	return [...]string{"waiting", "copying", "done", "gone"}[p]
}

// Phase returns the phase of a move of the running plan. For a plan that ended,
// only MoveDone has a meaning: the bucket has the replicas in To.
func (s *State) Phase(m Move) MovePhase {
	state, replicas, ok := s.Bucket(m.Bucket)
	switch {
	case !ok:
		return MoveGone
	case slices.Equal(replicas, m.To):
		if m.grows() && state.Ready && !allIn(m.added(), state.ISR) {
			return MoveCopying
		}
		return MoveDone
	case slices.Equal(replicas, m.From):
		return MoveWaiting
	}
	return MoveCopying
}

// grows reports whether replicas are added and none is removed.
func (m *Move) grows() bool { return len(m.added()) > 0 && len(m.removed()) == 0 }

func allIn(ids, list []ServerID) bool {
	return !slices.ContainsFunc(ids, func(id ServerID) bool { return !slices.Contains(list, id) })
}

// begunWith reports whether replicas are those that the bucket has while the move
// copies data.
func (m *Move) begunWith(replicas []ServerID) bool {
	n := len(m.To)
	return len(replicas) >= n && slices.Equal(replicas[:n], m.To) && slices.Equal(replicas[n:], m.removed())
}

// added returns the servers that get a replica of the bucket, in the order of To.
// The slice is To itself if all of them are new.
func (m *Move) added() []ServerID {
	return keep(m.To, func(id ServerID) bool { return !slices.Contains(m.From, id) })
}

// removed returns the servers that lose their replica, in the order of From.
func (m *Move) removed() []ServerID {
	return keep(m.From, func(id ServerID) bool { return !slices.Contains(m.To, id) })
}

// union returns the replicas of a bucket while the move copies data: the new
// replicas, which are preferred as leaders, then the replicas to be removed.
func (m *Move) union() []ServerID { return slices.Concat(m.To, m.removed()) }

// withReplicas returns the state of a bucket whose only replicas are to: the ISR has
// no others, and the first of them that is alive and in sync leads. The leader
// epoch rises only if the leader changes. It returns false if removing the other
// replicas would lose the data or the leader.
func withReplicas(s BucketState, to []ServerID, standby bool, alive aliveFunc) (BucketState, bool) {
	within := func(id ServerID) bool { return slices.Contains(to, id) }
	next := s
	next.ISR = keep(s.ISR, within)
	if len(next.ISR) == 0 {
		return s, false
	}
	if e, ok := reassigned(next, to, standby, alive); ok {
		if e.Leader == s.Leader {
			e.LeaderEpoch = s.LeaderEpoch
		}
		return e, true
	}
	if s.Leader != NoServer && !within(s.Leader) || slices.ContainsFunc(s.ISR, alive) {
		return s, false
	}
	next.Standby = keep(s.Standby, within)
	next.BucketEpoch++
	return next, true
}

// bucketMove is the state and the replicas of a bucket after a step of its move.
type bucketMove struct {
	s        BucketState
	replicas []ServerID
}

// begun returns a bucket after its move began: with old and new replicas, or with
// the new ones only if no data has to be copied.
func begun(m *Move, s BucketState, standby bool, alive aliveFunc) bucketMove {
	if !s.Ready { // no replica has data
		if next, ok := startBucket(s, m.To, standby, alive); ok {
			s = next
		}
		return bucketMove{s, m.To}
	}
	if next, ok := finished(m, s, standby, alive); ok {
		return bucketMove{next, m.To}
	}
	union := m.union()
	if len(union) == len(m.To) { // another order, or replicas that are not in sync yet
		if next, ok := reassigned(s, m.To, standby, alive); ok && next.Leader != s.Leader {
			return bucketMove{next, m.To}
		}
	}
	s.BucketEpoch++
	return bucketMove{s, union}
}

// finished returns a bucket's state after its move, or false while a new replica
// is not in sync. A replica that the bucket had before does not delay the move if
// it is down.
func finished(m *Move, s BucketState, standby bool, alive aliveFunc) (BucketState, bool) {
	if !allIn(keep(m.To, func(id ServerID) bool { return alive(id) || !slices.Contains(m.From, id) }), s.ISR) {
		return s, false
	}
	return withReplicas(s, m.To, standby, alive)
}

// rolledBack returns a bucket after its move was cancelled: with the old replicas,
// and with the new replicas in the ISR if the old ones alone would lose the data
// or the leader.
func rolledBack(m *Move, s BucketState, standby bool, alive aliveFunc) bucketMove {
	if next, ok := withReplicas(s, m.From, standby, alive); ok {
		return bucketMove{next, m.From}
	}
	rest := keep(s.ISR, func(id ServerID) bool { return !slices.Contains(m.From, id) })
	replicas := slices.Concat(m.From, rest)
	if next, ok := withReplicas(s, replicas, standby, alive); ok {
		return bucketMove{next, replicas}
	}
	s.BucketEpoch++
	return bucketMove{s, replicas}
}
