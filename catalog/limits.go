package catalog

// Limits restrict what commands can create. A zero field means that the limit is inherited.
type Limits struct {
	// Buckets is the maximum bucket count of a partition or an unpartitioned table.
	Buckets uint32
	// Partitions is the maximum number of partitions per table.
	Partitions uint32
	// Replicas is the maximum number of bucket replicas that one command can create.
	Replicas uint32
	// Bytes is the storage quota of the cluster or of one database; see [state.State.Quota]. A command
	// must fit in both the cluster's quota and its database's quota.
	Bytes uint64
	// ZnodeBytes is the part of the cluster's quota that is set aside for znodes; see
	// [state.State.ZnodeQuota]. It cannot be set for a database.
	ZnodeBytes uint64
	// ReshardRate is the bytes per second that the reshards of one tablet server may write, over all replicas of their
	// successors. A row counts as at least 1 KiB. A change takes effect within seconds. It cannot be set for a database.
	ReshardRate uint64 `since:"1"`
}

// DefaultLimits returns the limits that apply when neither the cluster nor the database sets one.
func DefaultLimits() Limits {
	return Limits{Buckets: 4096, Partitions: 100_000, Replicas: 65_536, ReshardRate: 8 << 20}
}

// MaxLimits returns the highest values that SetLimits accepts.
func MaxLimits() Limits {
	return Limits{Buckets: 65_536, Partitions: 10_000_000, Replicas: 1_048_576, Bytes: 1 << 40, ReshardRate: 1 << 40}
}

// SetLimits changes the limits of the cluster or of one database. Zero fields are left unchanged.
type SetLimits struct {
	// Database is the database whose limits are set. If it is empty, the cluster's limits are set.
	Database string
	Limits   Limits
	// Reset lists the limits that are inherited again: "buckets", "partitions", "replicas", "bytes",
	// "znode_bytes" or "reshard_rate". It is applied before Limits.
	Reset []string `since:"1"`
}
