package catalog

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
	// MoveDropped means that the bucket was dropped.
	MoveDropped
)

// String returns the name used in JSON.
func (p MovePhase) String() string {
	return [...]string{"waiting", "copying", "done", "gone"}[p]
}
