package catalog

import (
	"math"
	"slices"
)

// Rebalance is the running or most recent rebalance. Its progress is derived from the replicas of
// its buckets; see [State.Phase]. The row is only written when the rebalance starts and finishes,
// so that thousands of moves do not flood the watch history.
//
// Moves is sorted by bucket and has no duplicates. While the rebalance runs, each moved bucket has
// one of three replica lists: Move.From, Move.To, or Move.To followed by the remaining servers of
// Move.From.
type Rebalance struct {
	ID     string
	Status RebalanceStatus
	Moves  []Move
	// InFlight is the maximum number of moves that copy data concurrently.
	InFlight  uint32
	StartTime Millis
	Revision  Revision
	// Rollback is set while a running rebalance rolls back its moves, if that takes several steps.
	Rollback Opt[Rollback]
	hashed
}

// Rollback is the progress of a rebalance that was canceled or has failed.
type Rollback struct {
	// Status is the status that the rebalance will finish with.
	Status RebalanceStatus
	// Next is the first bucket that is still to be rolled back. The earlier buckets may have any
	// replicas, as in a finished rebalance.
	Next BucketRef
}

// RebalanceStatus is the status of a rebalance.
type RebalanceStatus uint8

// Rebalance statuses, numbered as in Fluss.
const (
	RebalanceNotStarted RebalanceStatus = iota
	RebalanceRunning
	RebalanceFailed
	RebalanceCompleted
	RebalanceCanceled
	RebalanceTimedOut
)

// Move changes the replicas of one bucket. The first server in To is the preferred leader.
type Move struct {
	Bucket   BucketRef
	From, To []ServerID
	// Done is true if the move completed. The field is only filled in when the rebalance finishes.
	Done bool
}

// Limits of a rebalance.
const (
	// MaxMoves is the maximum number of moves in one rebalance. Every step examines all moves, so
	// fewer fit if buckets have more than 14 replicas. Error.Limit then says how many.
	MaxMoves = 4096
	// DefaultInFlight and MaxInFlight are the default and maximum number of moves that copy data
	// concurrently.
	DefaultInFlight = 32
	MaxInFlight     = 1024
)

// running returns the running rebalance, or nil.
func (s *State) running() *Rebalance {
	if r := s.rebal; r != nil && r.Status == RebalanceRunning {
		return r
	}
	return nil
}

// find returns the move for the given bucket, if the rebalance has one.
func (r *Rebalance) find(ref BucketRef) (*Move, bool) {
	i, ok := slices.BinarySearchFunc(r.Moves, ref, func(m Move, ref BucketRef) int { return m.Bucket.Compare(ref) })
	if !ok {
		return nil, false
	}
	return &r.Moves[i], true
}

// StartRebalance starts executing a plan. It fails with ErrRebalanceFailure if another rebalance is
// running, and with ErrVersionConflict if any Move.From differs from the bucket's current replicas.
// Result.Count is the number of moves.
type StartRebalance struct {
	// ID identifies the rebalance. It must differ from the ID of the previous one.
	ID    string
	Moves []Move
	// InFlight limits the moves that copy data concurrently. Zero means DefaultInFlight.
	InFlight uint32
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
	r := &Rebalance{
		ID: c.ID, Status: RebalanceRunning, Moves: moves, InFlight: inFlight, StartTime: tx.s.cluster.Wall, Revision: tx.rev,
	}
	if err := tx.s.checkPlanSize(r); err != nil {
		return Result{}, err
	}
	if err := tx.checkTargets(moves); err != nil {
		return Result{}, err
	}
	tx.putRebalance(r)
	tx.stepPlan(r)
	return Result{Changed: true, Count: int32(len(moves))}, nil
}

func (tx *Txn) checkPlan(c StartRebalance) *Error {
	if c.ID == "" {
		return reject(ErrInvalidArgument, "rebalance ID is empty")
	}
	if err := checkString("rebalance ID", c.ID, maxNameBytes); err != nil {
		return err
	}
	if c.InFlight > MaxInFlight {
		return rejectLimit(ErrInvalidArgument, MaxInFlight, uint64(c.InFlight),
			"%d moves in flight exceed the limit of %d", c.InFlight, MaxInFlight)
	}
	switch r := tx.s.rebal; {
	case r == nil:
	case r.Status == RebalanceRunning:
		return reject(ErrRebalanceFailure, "rebalance %s is running; wait for it or cancel it", r.ID)
	case r.ID == c.ID:
		return reject(ErrRebalanceFailure, "rebalance %s has already run; use a different ID", r.ID)
	}
	return nil
}

// checkMoves validates moves and returns them in sorted order. It sets each Move.From to the
// bucket's current replicas. If lax is true, it omits moves that change nothing, and accepts an
// empty Move.From.
func (tx *Txn) checkMoves(in []Move, lax bool) ([]Move, *Error) {
	if n := len(in); n < 1 || n > MaxMoves {
		return nil, rejectLimit(ErrInvalidArgument, MaxMoves, uint64(n), "request has %d moves, want 1..%d", n, MaxMoves)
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
			return nil, reject(ErrInvalidArgument,
				"the move of %s changes nothing: it has replicas %s", m.Bucket, idList(replicas))
		}
	}
	slices.SortFunc(out, func(a, b Move) int { return a.Bucket.Compare(b.Bucket) })
	for i := 1; i < len(out); i++ {
		if out[i].Bucket == out[i-1].Bucket {
			return nil, reject(ErrInvalidArgument, "duplicate move of %s", out[i].Bucket)
		}
	}
	return out, nil
}

// checkPlanSize checks that one command can examine all moves of a rebalance, and that the moves do
// not grow a table or partition beyond what a command could have created. A failover step always
// completes a whole row. The moves must be sorted.
func (s *State) checkPlanSize(r *Rebalance) *Error {
	var work int64
	var growth int
	for i, m := range r.Moves {
		if work += movesWork(r.Moves[i : i+1]); i == MaxMoves || work > stepBytes {
			return rejectLimit(ErrTooLarge, uint64(i), uint64(len(r.Moves)),
				"rebalance %s would have %d moves, limit %d for buckets of this size", r.ID, len(r.Moves), i)
		}
		p, ok := s.bucket(m.Bucket)
		if !ok {
			continue
		}
		growth += max(0, len(m.To)-len(p.Bucket(int(m.Bucket.Bucket)).Replicas))
		if i+1 < len(r.Moves) && r.Moves[i+1].Bucket.sameObject(m.Bucket) {
			continue
		}
		t, _ := s.tableIDs.get(m.Bucket.Table)
		if n, limit := uint64(p.ReplicaCount()+growth), uint64(s.Limits(t.Database()).Replicas); growth > 0 && n > limit {
			return rejectLimit(ErrTooLarge, limit, n,
				"the table or partition of %s would have %d bucket replicas, limit %d", s.bucketName(m.Bucket), n, limit)
		}
		growth = 0
	}
	return nil
}

// checkMove validates one move, except for its target servers, and returns the replicas of its bucket.
func (tx *Txn) checkMove(m Move, lax bool) ([]ServerID, *Error) {
	_, replicas, ok := tx.s.Bucket(m.Bucket)
	if !ok {
		return nil, reject(ErrUnknownTableOrBucket, "%s does not exist or has no replicas yet", m.Bucket)
	}
	if t, _ := tx.s.tableIDs.get(m.Bucket.Table); t.Importing() || t.Dropped {
		return nil, reject(ErrTableImporting, "table %s of %s is being imported or dropped", t.Path, m.Bucket)
	}
	if (!lax || len(m.From) > 0) && !slices.Equal(replicas, m.From) {
		return nil, reject(ErrVersionConflict,
			"%s has replicas %s, not %s; create a new plan", m.Bucket, idList(replicas), idList(m.From))
	}
	if n := len(m.To); n < 1 || n > maxReplication {
		return nil, rejectLimit(ErrInvalidReplicationFactor, maxReplication, uint64(n),
			"%s would have %d replicas, want 1..%d", m.Bucket, n, maxReplication)
	}
	return replicas, nil
}

// checkTargets validates the servers that moves name. It is slower than the other checks, so it
// follows checkPlanSize.
func (tx *Txn) checkTargets(moves []Move) *Error {
	tx.addWork(movesWork(moves))
	for _, m := range moves {
		for i, id := range m.To {
			v, ok := tx.s.servers.get(id)
			switch {
			case slices.Contains(m.To[:i], id):
				return reject(ErrInvalidArgument, "tablet server %d is listed twice for %s", id, m.Bucket)
			case slices.Contains(m.From, id): // an existing replica may stay even if its server is not registered
			case !ok:
				return reject(ErrServerNotExist, "tablet server %d, a new replica of %s, is not registered", id, m.Bucket)
			case !v.assignable():
				return reject(ErrIneligibleReplica,
					"tablet server %d, a new replica of %s, is not live, is draining or has a tag", id, m.Bucket)
			}
		}
	}
	return nil
}

// idList formats IDs as "[1 2 3]". It truncates a list that is too long to be valid.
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

// StepRebalance starts pending moves, up to the InFlight limit, and finishes the rebalance when no
// moves remain. AdjustISR does the same whenever it completes a move. StepRebalance is needed for
// moves that become unblocked when a server comes back or is lost, and for moves that were
// too much work for an earlier command. Result.More is true if the next step is already due.
type StepRebalance struct{ ID string }

func (tx *Txn) stepRebalance(c StepRebalance) (Result, *Error) {
	r := tx.s.running()
	if r == nil || r.ID != c.ID {
		return Result{}, reject(ErrNoRebalanceInProgress, "rebalance %q is not running", c.ID)
	}
	changed := tx.stepPlan(r)
	return Result{Changed: changed, More: tx.work > maxAtomicWork && tx.s.running() != nil}, nil
}

// CancelRebalance cancels the running rebalance. An empty ID matches any rebalance. Completed moves
// are kept, and moves in flight are rolled back. Result.More is true if the rebalance keeps running
// until later steps have rolled back the rest.
type CancelRebalance struct{ ID string }

func (tx *Txn) cancelRebalance(c CancelRebalance) (Result, *Error) {
	r := tx.s.running()
	switch {
	case r == nil:
		return Result{}, reject(ErrNoRebalanceInProgress, "no rebalance is running")
	case c.ID != "" && r.ID != c.ID:
		return Result{}, reject(ErrNoRebalanceInProgress,
			"rebalance %q is not running; the running rebalance is %s", c.ID, r.ID)
	}
	n := tx.endPlan(r, RebalanceCanceled)
	return Result{Changed: true, Count: int32(n), More: tx.s.running() != nil}, nil
}

// Reassign immediately starts moving the replicas of buckets. It adds the moves to the running
// rebalance, or starts a new rebalance. If any move is invalid, no move is started. Move.From must
// be empty or equal the bucket's current replicas. Result.Count is the number of buckets that
// change. If the moves span many large partitions, the leader starts the later ones in steps.
type Reassign struct{ Moves []Move }

func (tx *Txn) reassign(c Reassign) (Result, *Error) {
	moves, err := tx.checkMoves(c.Moves, true)
	if err != nil || len(moves) == 0 {
		return Result{}, err
	}
	r := &Rebalance{
		ID: "reassign-" + utoa(uint64(tx.rev)), Status: RebalanceRunning, Moves: moves, InFlight: MaxInFlight,
		StartTime: tx.s.cluster.Wall, Revision: tx.rev,
	}
	if old := tx.s.running(); old != nil {
		if r, err = tx.joined(old, moves); err != nil {
			return Result{}, err
		}
	}
	if err := tx.s.checkPlanSize(r); err != nil {
		return Result{}, err
	}
	if err := tx.checkTargets(moves); err != nil {
		return Result{}, err
	}
	for _, m := range moves {
		if o := tx.s.obstacle(m, tx.s.cluster.Lease); o.final || tx.s.awaitsRestore(m.Bucket) {
			return Result{}, reject(ErrRebalanceFailure, "%s cannot be moved: %s", m.Bucket, o.why)
		}
	}
	tx.putRebalance(r)
	tx.moveBuckets(moves, (*elector).afterStart, maxAtomicWork)
	tx.stepPlan(r)
	return Result{Changed: true, Count: int32(len(moves))}, nil
}

// The joined method returns a copy of the running rebalance that also contains the given moves. A
// new move replaces a completed move of the same bucket.
func (tx *Txn) joined(old *Rebalance, moves []Move) (*Rebalance, *Error) {
	if old.Rollback.Set {
		return nil, reject(ErrRebalanceFailure, "rebalance %s is rolling back its moves; wait for it", old.ID)
	}
	tx.addWork(sizeOf(old))
	r := *old
	r.Revision = tx.rev
	r.Moves = slices.Clone(old.Moves)
	for _, m := range moves {
		i, found := slices.BinarySearchFunc(r.Moves, m.Bucket, func(m Move, ref BucketRef) int {
			return m.Bucket.Compare(ref)
		})
		switch {
		case !found:
			r.Moves = slices.Insert(r.Moves, i, m)
		case tx.s.Phase(r.Moves[i]) != MoveDone:
			return nil, reject(ErrRebalanceFailure,
				"%s is being moved to %s by rebalance %s; wait for it or cancel it", m.Bucket, idList(r.Moves[i].To), old.ID)
		default:
			r.Moves[i] = m
		}
	}
	return &r, nil
}

// finishMoves completes the moves that an ISR change has unblocked, and starts the next ones. refs
// must be sorted.
func (tx *Txn) finishMoves(refs []BucketRef) {
	r := tx.s.running()
	if r == nil {
		return
	}
	var done []Move
	for _, ref := range refs {
		m, ok := r.find(ref)
		if !ok || ref.Compare(r.Rollback.V.Next) < 0 {
			continue
		}
		_, replicas, _ := tx.s.Bucket(ref)
		if m.inProgress(replicas) && (m.grows() || tx.s.Phase(*m) != MoveDone) && tx.s.finishable(*m) {
			done = append(done, *m)
		}
	}
	if len(done) > 0 {
		// The command has just written these rows, so it can afford to write them all again.
		tx.moveBuckets(done, (*elector).afterStart, math.MaxInt64)
		tx.stepPlan(r)
	}
}

// moveBuckets changes the replicas of the buckets in a sorted list of moves. It writes each table
// or partition row only once, even if several of its buckets change. It stops after the row with
// which the command exceeds the given work, and returns the remaining moves.
func (tx *Txn) moveBuckets(moves []Move, f func(*elector, *Move, Bucket) Bucket, work int64) []Move {
	for len(moves) > 0 {
		n := 1
		for n < len(moves) && moves[n].Bucket.sameObject(moves[0].Bucket) {
			n++
		}
		tx.moveObject(moves[:n], f)
		if moves = moves[n:]; tx.work > work {
			break
		}
	}
	return moves
}

func (tx *Txn) moveObject(moves []Move, f func(*elector, *Move, Bucket) Bucket) {
	tx.addWork(2 * movesWork(moves))
	tx.settleObject(moves[0].Bucket)
	p, _ := tx.s.bucket(moves[0].Bucket)
	e := tx.s.elector(moves[0].Bucket.Table)
	edits := make([]bucketEdit, len(moves))
	for i := range moves {
		at := moves[i].Bucket.Bucket
		old := p.Bucket(int(at))
		b := f(&e, &moves[i], old)
		b.LeaderEpoch, b.BucketEpoch = old.LeaderEpoch, old.BucketEpoch
		if tx.s.stamp(&b); b.Leader != old.Leader {
			b.LeaderEpoch++
		}
		if !slices.Equal(b.Replicas, old.Replicas) {
			b.AssignmentEpoch = b.BucketEpoch
		}
		edits[i] = bucketEdit{at, b}
	}
	tx.setPlacement(moves[0].Bucket, p.with(edits))
	for i, m := range moves {
		old, now := p.Bucket(int(m.Bucket.Bucket)), edits[i].Replicas
		tx.regained(m.Bucket, now)
		tx.movedAway(m.Bucket, filter(old.Replicas, func(id ServerID) bool { return !slices.Contains(now, id) }))
	}
}

// stepPlan starts and completes the moves that are ready. It finishes the rebalance if no remaining
// move can complete. It reports whether anything changed.
func (tx *Txn) stepPlan(r *Rebalance) bool {
	if tx.work > maxAtomicWork { // the leader will propose StepRebalance
		return false
	}
	if r.Rollback.Set {
		tx.endPlan(r, r.Rollback.V.Status)
		return true
	}
	tx.addWork(movesWork(r.Moves))
	next := tx.s.planStep(r, tx.s.cluster.Lease)
	tx.moveBuckets(next.due, (*elector).afterStart, maxAtomicWork)
	if next.left == 0 && len(next.due) > 0 && tx.work <= maxAtomicWork { // moves that copy no data have already completed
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

// endPlan finishes a rebalance. It rolls back the moves in flight, marks the completed moves as
// done, and returns the number of moves that were in flight. If they are too much work for one
// command, it only records how far it got.
func (tx *Txn) endPlan(r *Rebalance, status RebalanceStatus) int {
	tx.addWork(movesWork(r.Moves))
	var back []Move
	for _, m := range r.Moves {
		if m.Bucket.Compare(r.Rollback.V.Next) >= 0 && tx.s.Phase(m) == MoveCopying {
			back = append(back, m)
		}
	}
	n := *r
	n.Revision = tx.rev
	if rest := tx.moveBuckets(back, (*elector).rolledBack, maxAtomicWork); len(rest) > 0 {
		n.Rollback = Some(Rollback{status, rest[0].Bucket})
		tx.putRebalance(&n)
		return len(back)
	}
	n.Status, n.Rollback = status, Opt[Rollback]{}
	n.Moves = slices.Clone(r.Moves)
	for i := range n.Moves {
		n.Moves[i].Done = tx.s.Phase(n.Moves[i]) == MoveDone
	}
	tx.putRebalance(&n)
	return len(back)
}

// planStep describes which moves of a rebalance can make progress now, and how many cannot.
type planStep struct {
	// The due field lists the moves that can start, and the moves that can complete without waiting
	// for an AdjustISR from the bucket's leader. It is sorted by bucket, as moveBuckets requires.
	due []Move
	// The left field counts the other moves that are copying data or waiting. The impossible field
	// counts the moves that cannot complete.
	left, impossible int
}

// planStep decides which moves of a rebalance to start or complete next. Moves that copy no data do
// not count as in flight, and moves that wait for a server do not delay others.
func (s *State) planStep(r *Rebalance, now Millis) planStep {
	var next planStep
	var waiting []Move
	inFlight := uint32(0)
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
					inFlight++
				}
			}
		case MoveWaiting:
			waiting = append(waiting, m)
		case MoveDone, MoveDropped:
		}
	}
	for _, m := range waiting {
		copies := len(m.added()) > 0
		switch o := s.obstacle(m, now); {
		case o.final:
			next.impossible++
		case o.why != "" || copies && inFlight >= r.InFlight || m.inProgress(m.From) && !s.finishable(m):
			next.left++
		default:
			next.due = append(next.due, m)
			if copies {
				inFlight++
			}
		}
	}
	slices.SortFunc(next.due, func(a, b Move) int { return a.Bucket.Compare(b.Bucket) })
	return next
}

// finishable reports whether the next step can complete a move.
func (s *State) finishable(m Move) bool {
	b, ok := s.settledBucket(m.Bucket)
	if !ok || !b.Ready {
		return ok
	}
	e := s.elector(m.Bucket.Table)
	_, ok = e.afterFinish(&m, b)
	return ok
}

func (s *State) awaitsRestore(ref BucketRef) bool {
	b, _, _ := s.Bucket(ref)
	return b.awaitsRestore()
}

// RebalanceDue reports whether StepRebalance would change anything at the given lease clock time.
// It checks every move of the plan.
func (s *State) RebalanceDue(now Millis) (id string, due bool) {
	r := s.running()
	if r == nil {
		return "", false
	}
	next := s.planStep(r, max(now, s.cluster.Lease))
	return r.ID, r.Rollback.Set || len(next.due) > 0 || next.left == 0
}
