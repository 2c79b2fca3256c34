package catalog

// MaxBucketChanges is the maximum number of buckets in one AdjustISR, ElectLeaders, ReportLogs,
// ReportDamage, ReportSealed, ReportUnassigned or CommitSnapshots command.
const MaxBucketChanges = 256

// ISRChange is a new ISR that the leader of a bucket requests.
type ISRChange struct {
	Bucket      BucketRef
	LeaderEpoch LeaderEpoch
	BucketEpoch BucketEpoch
	Coordinator CoordinatorEpoch
	ISR         []ServerID
	// Added names the incarnation that caught up, for each member of ISR that is not in the current
	// ISR. The change is rejected if one of these servers has registered again, because it may have
	// lost its data (Kafka's KIP-903).
	Added []Lease
	// Resign passes leadership to the first live replica in ISR, which may be the leader itself, and clears
	// BucketState.Yield. The leader must have stopped serving the bucket, until it learns of a later bucket epoch.
	Resign bool
	// Stall, if set, passes leadership to another complete replica. If there is none, ISR is applied instead.
	// The leader must have stopped serving, as for Resign.
	Stall Stall `since:"1"`
}

// Stall is the reason why the leader of a bucket cannot commit.
type Stall uint8

// Reasons for a stall.
const (
	NoStall Stall = iota
	// StallFollowers means that too few followers make progress. The leader's own network may be the cause.
	StallFollowers
	// StallStorage means that the leader's own storage does not respond.
	StallStorage
)

// AdjustISR changes the in-sync replicas of buckets and advances the running rebalance. Each change
// is accepted or rejected separately; see Result.Buckets. If the changes span many large partitions,
// the later ones get ErrBusy, and must be sent again.
type AdjustISR struct {
	Server      ServerID
	Incarnation ServerIncarnation
	Changes     []ISRChange
}
