package catalog

// AssignPending assigns replicas to tables and partitions that have none, lowest IDs first. It stops
// after one step, or before it would exceed MaxReplicas. Result.More is then true.
type AssignPending struct {
	MaxReplicas uint32
	// From, if set, is the first table to examine; see [state.State.Assignable].
	From Opt[TableID]
}
