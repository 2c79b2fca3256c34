package catalog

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
