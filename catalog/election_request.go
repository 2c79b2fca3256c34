package catalog

// MaxBucketChanges is the maximum number of buckets in one command, such as ElectLeaders or CommitSnapshots.
const MaxBucketChanges = 256

// ElectionReason is the reason for a bucket leader election.
type ElectionReason uint8

// Election reasons.
const (
	// ElectDefault reports whether each bucket has a leader. A bucket gets one without a request once that is safe.
	// During a failover, the request only moves its table or partition ahead of the others.
	ElectDefault ElectionReason = iota
	// ElectPreferred elects the first replica of each bucket, if it is in sync. If the current leader has
	// Server.Resigns, it only sets BucketState.Yield, so that this leader stops before the next one starts.
	ElectPreferred
	// ElectControlledShutdown moves all leadership away from ElectLeaders.Server.
	ElectControlledShutdown
	// ElectReplica elects ElectLeaders.Server as the leader of one bucket.
	ElectReplica
)

// ElectLeaders elects leaders for buckets, or moves all leadership away from a server.
// Result.Buckets has a code for each listed bucket. If the buckets span many large partitions, the later ones get
// ErrBusy, and must be sent again.
//
// For a controlled shutdown, Result.LedBuckets is the number of buckets that the server still leads, and
// Result.More is true if the handover continues in later steps.
type ElectLeaders struct {
	Reason  ElectionReason
	Buckets []BucketRef
	Server  Opt[ServerID]
	// AcceptDataLoss allows ElectReplica to elect a replica that is not known to be complete, if
	// the bucket has no leader. All other replicas then discard the rows that this replica lacks.
	// If the replica already leads, it lets them discard such rows.
	AcceptDataLoss bool
	// Stopped is, for a controlled shutdown, the incarnation that has stopped serving all buckets for good, or 0 if a
	// running server is drained.
	Stopped ServerIncarnation `since:"1"`
	// Draining is, for a controlled shutdown, the running incarnation that drains itself, or 0. The command fails with
	// ErrFenced if the server has registered again.
	Draining ServerIncarnation `since:"2"`
}
