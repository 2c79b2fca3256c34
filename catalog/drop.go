package catalog

// DroppedObject is the record of a dropped table or partition. The record is kept until a retention
// period has passed and all replicas are deleted.
//
// If Bucket is set, the record instead describes replicas that were moved to other servers, and the
// bucket still exists. Such a record is kept until the old replicas are deleted.
type DroppedObject struct {
	Table     TableID
	Partition Opt[PartitionID]
	Bucket    Opt[BucketID]
	// Path and Name are the table path and partition name at the time of the drop.
	Path, Name string
	// Buckets and Epoch are the effective bucket count and layout epoch at the time of the drop.
	Buckets int32
	Epoch   Epoch
	// DropTime is the Unix time of the drop.
	DropTime Millis
	Revision Revision
	// Pending lists the servers that have not acknowledged the deletion, sorted by ID.
	Pending []PendingDeletion
	// LastRescaleToken is that of a dropped table. The next table with its path inherits it.
	LastRescaleToken Revision `since:"1"`
	// KeepUntil is not 0 while the servers must keep the replicas, which is the case for the source of a committed
	// reshard. It is the Unix time at which the grace period ends.
	KeepUntil Millis `since:"1"`
	// Successor is true for the successor of a reshard that was never committed. Watches omit such a record.
	Successor bool `since:"1"`
	hashed
}

// PendingDeletion is a server that still holds replicas of a dropped object.
type PendingDeletion struct {
	Server   ServerID
	Attempts uint8
}

// DropTable removes a table and its partitions. A large table is only marked as dropped, and the
// leader then purges it in steps.
type DropTable struct {
	Table    string
	TableID  Opt[TableID]
	IfExists bool
}

// DropPartitions atomically removes partitions. If both Specs and IDs are given, IDs[i] must be the
// current ID of Specs[i]. It fails with ErrTooLarge if the partitions are too large to drop at once.
// Error.Limit is then the number of leading partitions that one command can drop.
type DropPartitions struct {
	Table    string
	TableID  Opt[TableID]
	Specs    []PartitionSpec
	IDs      []PartitionID
	IfExists bool
}
