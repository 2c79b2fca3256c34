package catalog

// Rebalance is the running or most recent rebalance. Its progress is derived from the replicas of
// its buckets; see [state.State.Phase]. The row is only written when the rebalance starts and finishes,
// so that thousands of moves do not flood the watch history.
//
// Moves is sorted by bucket and has no duplicates. While the rebalance runs, each moved bucket has
// one of three replica lists: Move.From, Move.To, or Move.To followed by the remaining servers of
// Move.From. On shared storage, a failover can give it another list, and its move is then skipped.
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

// StartRebalance starts executing a plan. It fails with ErrRebalanceFailure if another rebalance is
// running, and with ErrVersionConflict if any Move.From differs from the bucket's current replicas.
// Result.Moves is the number of moves.
type StartRebalance struct {
	// ID identifies the rebalance. It must differ from the ID of the previous one.
	ID    string
	Moves []Move
	// InFlight limits the moves that copy data concurrently. Zero means DefaultInFlight.
	InFlight uint32
}

// CancelRebalance cancels the running rebalance. An empty ID matches any rebalance. Completed moves
// are kept, and moves in flight are rolled back. Result.More is true if the rebalance keeps running
// until later steps have rolled back the rest.
type CancelRebalance struct{ ID string }

// Reassign immediately starts moving the replicas of buckets. It adds the moves to the running
// rebalance, or starts a new rebalance. If any move is invalid, no move is started. Move.From must
// be empty or equal the bucket's current replicas. Result.Moves is the number of buckets that
// change. If the moves span many large partitions, the leader starts the later ones in steps.
type Reassign struct{ Moves []Move }

// MovePhase is the progress of a move in the running rebalance.
type MovePhase uint8

// Move phases, in order.
const (
	// MoveWaiting means that the bucket still has its original replicas.
	MoveWaiting MovePhase = iota
	// MoveCopying means that the bucket has both its old and new replicas, and the new ones are
	// catching up.
	MoveCopying
	// MoveDone means that the bucket has only its new replicas.
	MoveDone
	// MoveDropped means that the bucket was dropped, or that a failover on shared storage has changed its replicas.
	MoveDropped
)

// String returns the name used in JSON.
func (p MovePhase) String() string {
	return [...]string{"waiting", "copying", "done", "gone"}[p]
}

// RebalancePlan is the result of PlanRebalance.
type RebalancePlan struct {
	Moves []Move
	// Copies is the number of replicas that the moves copy. A move that only changes the preferred
	// leader copies none.
	Copies int
	// More is true if another plan is needed after this one, because this plan reached the move
	// limit or some buckets cannot be placed. If buckets cannot be placed, a later call to
	// PlanRebalance returns an error.
	More bool
	// Load lists the load of each registered server before and after the plan, sorted by ID.
	Load []ServerLoad
	// Elections lists up to MaxMoves other buckets whose preferred replica is in sync and untagged,
	// but is not the leader. An ElectPreferred election restores the balance that Load describes.
	Elections []BucketRef
}

// ServerLoad holds a server's load before and after a plan: the number of replicas it hosts and the
// number of buckets for which it is the preferred leader.
type ServerLoad struct {
	ID                          ServerID
	Replicas, Leaders           int
	ReplicasAfter, LeadersAfter int
}
