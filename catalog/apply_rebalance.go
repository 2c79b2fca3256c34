package catalog

import "slices"

// Bounds of a plan.
const (
	// MaxMoves bounds the moves of one plan, and so the row that holds it.
	MaxMoves = 4096
	// DefaultInFlight is how many moves copy data at the same time if the plan sets
	// no number; MaxInFlight is the highest number it may set.
	DefaultInFlight = 32
	MaxInFlight     = 1024
)

// running returns the plan that is being carried out, or nil.
func (s *State) running() *Rebalance {
	if r := s.rebal; r != nil && r.Status == RebalanceRunning {
		return r
	}
	return nil
}

// find returns the move of a bucket.
func (r *Rebalance) find(ref BucketRef) (*Move, bool) {
	i, ok := slices.BinarySearchFunc(r.Moves, ref, func(m Move, ref BucketRef) int { return m.Bucket.Compare(ref) })
	if !ok {
		return nil, false
	}
	return &r.Moves[i], true
}

func (tx *Txn) startRebalance(c StartRebalance) (Result, *Error) {
	if err := tx.checkPlan(c); err != nil {
		return Result{}, err
	}
	moves, err := tx.checkMoves(c.Moves, false)
	if err != nil {
		return Result{}, err
	}
	inFlight := c.InFlight
	if inFlight == 0 {
		inFlight = DefaultInFlight
	}
	r := &Rebalance{ID: c.ID, Status: RebalanceRunning, Moves: moves, InFlight: inFlight, Started: tx.s.cluster.Wall, Revision: tx.rev}
	tx.putRebalance(r)
	tx.stepPlan(r)
	return Result{Changed: true, Count: int32(len(moves))}, nil
}

func (tx *Txn) checkPlan(c StartRebalance) *Error {
	if c.ID == "" {
		return refuse(ErrInvalidArgument, "rebalance id is empty")
	}
	if err := checkText("rebalance id", c.ID, maxNameBytes); err != nil {
		return err
	}
	if c.InFlight > MaxInFlight {
		return refuseLimit(ErrInvalidArgument, MaxInFlight, uint64(c.InFlight), "%d moves in flight are above %d", c.InFlight, MaxInFlight)
	}
	switch r := tx.s.rebal; {
	case r == nil:
	case r.Status == RebalanceRunning:
		return refuse(ErrRebalanceFailure, "rebalance %s is running; wait for it or cancel it", r.ID)
	case r.ID == c.ID:
		return refuse(ErrRebalanceFailure, "rebalance %s has been run already; give the new plan another id", r.ID)
	}
	return nil
}

// checkMoves validates moves and returns them sorted, with the current replicas of
// each bucket as From. With lax it leaves out moves that change nothing, and accepts
// an empty From.
func (tx *Txn) checkMoves(in []Move, lax bool) ([]Move, *Error) {
	if n := len(in); n < 1 || n > MaxMoves {
		return nil, refuseLimit(ErrInvalidArgument, MaxMoves, uint64(n), "%d moves are not in 1..%d", n, MaxMoves)
	}
	out := make([]Move, 0, len(in))
	for _, m := range in {
		replicas, err := tx.checkMove(m, lax)
		if err != nil {
			return nil, err
		}
		if !slices.Equal(replicas, m.To) {
			out = append(out, Move{Bucket: m.Bucket, From: replicas, To: m.To})
		} else if !lax {
			return nil, refuse(ErrInvalidArgument, "the move of %s changes nothing: it has replicas %s", m.Bucket, idList(replicas))
		}
	}
	slices.SortFunc(out, func(a, b Move) int { return a.Bucket.Compare(b.Bucket) })
	for i := 1; i < len(out); i++ {
		if out[i].Bucket == out[i-1].Bucket {
			return nil, refuse(ErrInvalidArgument, "%s is named twice", out[i].Bucket)
		}
	}
	return out, nil
}

// checkMove validates one move and returns the replicas of its bucket.
func (tx *Txn) checkMove(m Move, lax bool) ([]ServerID, *Error) {
	_, replicas, ok := tx.s.Bucket(m.Bucket)
	if !ok {
		return nil, refuse(ErrUnknownTableOrBucket, "%s does not exist or has no replicas yet", m.Bucket)
	}
	if t, _ := tx.s.tableIDs.get(m.Bucket.Table); t.Importing() || t.Dropped {
		return nil, refuse(ErrTableImporting, "table %s of %s is being imported or dropped", t.Path, m.Bucket)
	}
	if (!lax || len(m.From) > 0) && !slices.Equal(replicas, m.From) {
		return nil, refuse(ErrVersionConflict, "%s has replicas %s, not %s: plan again", m.Bucket, idList(replicas), idList(m.From))
	}
	if n := len(m.To); n < 1 || n > maxReplication {
		return nil, refuseLimit(ErrInvalidReplicationFactor, maxReplication, uint64(n), "%s is to have %d replicas, want 1..%d", m.Bucket, n, maxReplication)
	}
	for i, id := range m.To {
		v, ok := tx.s.servers.get(id)
		switch {
		case slices.Contains(m.To[:i], id):
			return nil, refuse(ErrInvalidArgument, "tablet server %d is given twice for %s", id, m.Bucket)
		case slices.Contains(replicas, id): // it stays, registered or not
		case !ok:
			return nil, refuse(ErrServerNotExist, "tablet server %d, a new replica of %s, is not registered", id, m.Bucket)
		case !v.assignable():
			return nil, refuse(ErrIneligibleReplica, "tablet server %d, a new replica of %s, is not live, is draining or has a tag", id, m.Bucket)
		}
	}
	return replicas, nil
}

// idList writes ids as [1 2 3]. It truncates a list that is too long to be valid.
func idList(ids []ServerID) string {
	s := "["
	for i, id := range ids {
		if i == maxReplication {
			return s + " ...]"
		}
		if i > 0 {
			s += " "
		}
		s += itoa(int64(id))
	}
	return s + "]"
}

// assignable reports whether a server may be the target of a move, or in the ISR of a new bucket.
func (v *Server) assignable() bool { return v.Live && !v.ShuttingDown && v.Tag == NoTag }

func (tx *Txn) stepRebalance(c StepRebalance) (Result, *Error) {
	r := tx.s.running()
	if r == nil || r.ID != c.ID {
		return Result{}, refuse(ErrNoRebalanceInProgress, "rebalance %q is not running", c.ID)
	}
	return Result{Changed: tx.stepPlan(r)}, nil
}

func (tx *Txn) cancelRebalance(c CancelRebalance) (Result, *Error) {
	r := tx.s.running()
	switch {
	case r == nil:
		return Result{}, refuse(ErrNoRebalanceInProgress, "no rebalance is running")
	case c.ID != "" && r.ID != c.ID:
		return Result{}, refuse(ErrNoRebalanceInProgress, "rebalance %q is not running, %s is", c.ID, r.ID)
	}
	return Result{Changed: true, Count: int32(tx.endPlan(r, RebalanceCanceled))}, nil
}

// reassign moves buckets at an operator's request: as a plan of its own, or by
// adding the moves to the running plan without waiting for its end.
func (tx *Txn) reassign(c Reassign) (Result, *Error) {
	moves, err := tx.checkMoves(c.Moves, true)
	if err != nil || len(moves) == 0 {
		return Result{}, err
	}
	for _, m := range moves {
		if o := tx.s.obstacle(m, tx.s.cluster.Lease); o.final {
			return Result{}, refuse(ErrRebalanceFailure, "%s cannot be moved: %s", m.Bucket, o.why)
		}
	}
	r := &Rebalance{
		ID: "reassign-" + utoa(uint64(tx.rev)), Status: RebalanceRunning, InFlight: MaxInFlight, Started: tx.s.cluster.Wall, Revision: tx.rev,
	}
	if old := tx.s.running(); old != nil {
		if r, err = tx.joined(old, moves); err != nil {
			return Result{}, err
		}
	} else {
		r.Moves = moves
	}
	tx.putRebalance(r)
	tx.moveBuckets(moves, begun)
	tx.stepPlan(r)
	return Result{Changed: true, Count: int32(len(moves))}, nil
}

// joined returns the running plan with further moves. They replace finished moves of
// the same buckets.
func (tx *Txn) joined(old *Rebalance, moves []Move) (*Rebalance, *Error) {
	r := *old
	r.Revision = tx.rev
	r.Moves = slices.Clone(old.Moves)
	for _, m := range moves {
		i, found := slices.BinarySearchFunc(r.Moves, m.Bucket, func(m Move, ref BucketRef) int { return m.Bucket.Compare(ref) })
		switch {
		case !found:
			r.Moves = slices.Insert(r.Moves, i, m)
		case tx.s.Phase(r.Moves[i]) != MoveDone:
			return nil, refuse(ErrRebalanceFailure, "%s is being moved to %s by rebalance %s; wait for it or cancel it", m.Bucket, idList(r.Moves[i].To), old.ID)
		default:
			r.Moves[i] = m
		}
	}
	if n := len(r.Moves); n > MaxMoves {
		return nil, refuseLimit(ErrTooLarge, MaxMoves, uint64(n), "rebalance %s would have %d moves, above %d", old.ID, n, MaxMoves)
	}
	return &r, nil
}

// finishMoves ends the moves that can end among those of a sorted list of buckets whose ISR
// changed, and starts the next ones.
func (tx *Txn) finishMoves(refs []BucketRef) {
	r := tx.s.running()
	if r == nil {
		return
	}
	var done []Move
	for _, ref := range refs {
		m, ok := r.find(ref)
		if !ok {
			continue
		}
		s, replicas, _ := tx.s.Bucket(ref)
		if !m.begunWith(replicas) || tx.s.Phase(*m) == MoveDone && !m.grows() {
			continue
		}
		t, _ := tx.s.tableIDs.get(ref.Table)
		if _, ok := finished(m, s, t.standby(), tx.alive); ok {
			done = append(done, *m)
		}
	}
	if len(done) == 0 {
		return
	}
	tx.moveBuckets(done, func(m *Move, s BucketState, standby bool, alive aliveFunc) bucketMove {
		next, _ := finished(m, s, standby, alive)
		return bucketMove{next, m.To}
	})
	tx.stepPlan(r)
}

// moveBuckets changes the replicas of the buckets in a sorted list of moves. It
// writes one row for all buckets of a table or partition.
func (tx *Txn) moveBuckets(moves []Move, f func(*Move, BucketState, bool, aliveFunc) bucketMove) {
	for len(moves) > 0 {
		n := 1
		for n < len(moves) && moves[n].Bucket.sameObject(moves[0].Bucket) {
			n++
		}
		tx.moveObject(moves[:n], f)
		moves = moves[n:]
	}
}

func (tx *Txn) moveObject(moves []Move, f func(*Move, BucketState, bool, aliveFunc) bucketMove) {
	p, _ := tx.s.bucket(moves[0].Bucket)
	t, _ := tx.s.tableIDs.get(moves[0].Bucket.Table)
	q := &Placement{Replicas: slices.Clone(p.Replicas), Buckets: slices.Clone(p.Buckets)}
	buckets := make([]int, len(moves))
	for i := range moves {
		at := moves[i].Bucket.Bucket
		buckets[i] = int(at)
		next := f(&moves[i], p.Buckets[at], t.standby(), tx.alive)
		next.s.CoordinatorEpoch = tx.s.cluster.Coordinator
		q.Buckets[at], q.Replicas[at] = next.s, next.replicas
	}
	tx.setPlacement(moves[0].Bucket, q, buckets)
	for _, m := range moves {
		old, now := p.Replicas[m.Bucket.Bucket], q.Replicas[m.Bucket.Bucket]
		tx.regained(m.Bucket, now)
		if s := p.Buckets[m.Bucket.Bucket]; s.Ready || s.LeaderEpoch > 0 { // else the bucket had no replica yet
			tx.movedAway(m.Bucket, keep(old, func(id ServerID) bool { return !slices.Contains(now, id) }))
		}
	}
}

// stepPlan begins and ends the moves that are due, and ends the plan if no other
// move can still complete. It reports whether anything changed.
func (tx *Txn) stepPlan(r *Rebalance) bool {
	next := tx.s.planStep(r, tx.s.cluster.Lease)
	tx.moveBuckets(next.due, begun)
	if next.left == 0 && len(next.due) > 0 { // moves without data to copy are done now
		next = tx.s.planStep(r, tx.s.cluster.Lease)
	}
	if next.left+len(next.due) > 0 {
		return len(next.due) > 0
	}
	status := RebalanceCompleted
	if next.impossible > 0 {
		status = RebalanceFailed
	}
	tx.endPlan(r, status)
	return true
}

// endPlan reverts the moves in flight, marks the completed moves as done, and
// returns how many were reverted.
func (tx *Txn) endPlan(r *Rebalance, status RebalanceStatus) int {
	var back []Move
	for _, m := range r.Moves {
		if tx.s.Phase(m) == MoveCopying {
			back = append(back, m)
		}
	}
	tx.moveBuckets(back, rolledBack)
	n := *r
	n.Status, n.Revision = status, tx.rev
	n.Moves = slices.Clone(r.Moves)
	for i := range n.Moves {
		n.Moves[i].Done = tx.s.Phase(n.Moves[i]) == MoveDone
	}
	tx.putRebalance(&n)
	return len(back)
}

// planStep describes the next step of a plan.
type planStep struct {
	// due are the moves to begin, and the moves that can end without an AdjustISR
	// from their leader.
	due []Move
	// left is the number of moves that copy data or wait, without the due ones;
	// impossible is the number of moves that cannot complete.
	left, impossible int
}

// planStep decides the next step. Moves that copy no data do not count as in flight,
// and moves that wait for a server do not delay others.
func (s *State) planStep(r *Rebalance, now Millis) planStep {
	var next planStep
	var waiting []Move
	flying := uint32(0)
	for _, m := range r.Moves {
		switch s.Phase(m) {
		case MoveCopying:
			switch o := s.obstacle(m, now); {
			case s.finishable(m):
				next.due = append(next.due, m)
			case o.final:
				next.impossible++
			default:
				if next.left++; o.why == "" {
					flying++
				}
			}
		case MoveWaiting:
			waiting = append(waiting, m)
		case MoveDone, MoveGone:
		}
	}
	for _, m := range waiting {
		copies := len(m.added()) > 0
		switch o := s.obstacle(m, now); {
		case o.final:
			next.impossible++
		case o.why != "" || copies && flying >= r.InFlight || m.begunWith(m.From) && !s.finishable(m):
			next.left++
		default:
			next.due = append(next.due, m)
			if copies {
				flying++
			}
		}
	}
	return next
}

// finishable reports whether the next step can end a move.
func (s *State) finishable(m Move) bool {
	state, _, ok := s.Bucket(m.Bucket)
	if !ok || !state.Ready {
		return ok
	}
	t, _ := s.tableIDs.get(m.Bucket.Table)
	_, ok = finished(&m, state, t.standby(), s.alive)
	return ok
}

// RebalanceDue reports whether StepRebalance would change anything when the lease
// clock is at now. It checks every move of the plan.
func (s *State) RebalanceDue(now Millis) (id string, due bool) {
	r := s.running()
	if r == nil {
		return "", false
	}
	next := s.planStep(r, max(now, s.cluster.Lease))
	return r.ID, len(next.due) > 0 || next.left == 0
}
