package catalog

// AckDeletion reports that a server deleted, or failed to delete, its replicas. It fails with
// ErrTooLarge if the drop records list too many servers to be updated at once. Error.Limit is then
// the number of leading objects that one command can take.
type AckDeletion struct {
	Server      ServerID
	Incarnation ServerIncarnation
	Objects     []DeletionAck
}

// DeletionAck identifies a dropped table or partition. If Bucket is set, it instead identifies a
// replica that was moved to another server.
type DeletionAck struct {
	Table     TableID
	Partition Opt[PartitionID]
	Bucket    Opt[BucketID]
	Failed    bool
}
