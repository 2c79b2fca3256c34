package catalog

// MaxBucketChanges is the maximum number of buckets in one AdjustISR, ElectLeaders, ReportLogs or
// CommitSnapshots command.
const MaxBucketChanges = 256

// ISRChange is a new ISR that the leader of a bucket requests.
type ISRChange struct {
	Bucket      BucketRef
	LeaderEpoch LeaderEpoch
	BucketEpoch BucketEpoch
	Coordinator CoordinatorEpoch
	ISR         []ServerID
	Standby     []ServerID
	// Added names the incarnation that caught up, for each member of ISR that is not in the current
	// ISR. The change is rejected if one of these servers has registered again, because it may have
	// lost its data (Kafka's KIP-903).
	Added []Lease
	// Resign passes leadership to the preferred replica, which must be in ISR. The leader must have
	// stopped serving the bucket.
	Resign bool
}

// AdjustISR changes the in-sync replicas of buckets and advances the running rebalance. Each change
// is accepted or rejected separately; see Result.Buckets. If the changes span many large partitions,
// the later ones get ErrBusy, and must be sent again.
type AdjustISR struct {
	Server      ServerID
	Incarnation ServerIncarnation
	Changes     []ISRChange
}
