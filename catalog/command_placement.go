package catalog

// RegisterServer creates or replaces the record of a tablet server. A server with the same
// directory id replaces its record at once. Another directory id means other data: it is
// refused while the old lease is valid, or while only the old directory has the data of some
// bucket. Otherwise the server leaves every ISR. Result: IDs holds the server's incarnation.
type RegisterServer struct {
	ID          ServerID
	DirectoryID string
	Listeners   []string
	Rack        string
	TTL         Millis
}

// Lease names a server and its incarnation. RenewLeases renews it.
type Lease struct {
	ID          ServerID
	Incarnation ServerIncarnation
}

// RenewLeases renews the leases of tablet servers, and clients, to the envelope's lease
// clock. It creates no event.
type RenewLeases struct {
	Leases  []Lease
	Clients []ClientID
}

// Expiry names the renewal that the proposer saw.
type Expiry struct {
	ID          ServerID
	Incarnation ServerIncarnation
	RenewedAt   Revision
}

// ExpireServers marks servers dead if their last renewal is still the one named and
// their TTL is over. It re-elects the leader of every bucket they led.
type ExpireServers struct{ Servers []Expiry }

// UnregisterServer deletes a record. It is refused while the server holds replicas,
// unless the server is down and Abandon is set. Then a bucket whose complete data no
// registered server has starts again with the data of its other replicas. Result: Count
// is the number of such buckets.
type UnregisterServer struct {
	ID          ServerID
	Incarnation Opt[ServerIncarnation]
	Abandon     bool
}

// TagServer sets or, with Remove, clears a tag.
type TagServer struct {
	IDs    []ServerID
	Tag    ServerTag
	Remove bool
}

// AssignPending computes assignments for unassigned objects, oldest ids first.
type AssignPending struct{ MaxReplicas uint32 }

// ISRChange is a new ISR that the leader of a bucket requests.
type ISRChange struct {
	Bucket      BucketRef
	LeaderEpoch LeaderEpoch
	BucketEpoch BucketEpoch
	Coordinator CoordinatorEpoch
	ISR         []ServerID
	Standby     []ServerID
}

// AdjustISR changes the in-sync replicas of buckets and continues the running plan.
// Each change is accepted or refused separately.
type AdjustISR struct {
	Server      ServerID
	Incarnation ServerIncarnation
	Changes     []ISRChange
}

// ElectionReason says why leaders are elected.
type ElectionReason uint8

// Reasons of an election.
const (
	ElectDefault ElectionReason = iota
	ElectPreferred
	ElectControlledShutdown
)

// ElectLeaders elects leaders for buckets, or moves all leadership away from a server.
type ElectLeaders struct {
	Reason  ElectionReason
	Buckets []BucketRef
	Server  Opt[ServerID]
}

// Reassign changes the replicas of buckets, all or none, at once: it adds moves to the
// running plan, or creates a plan with them. From may be empty; otherwise it must equal
// the bucket's current replicas. Result: Count is how many buckets change.
type Reassign struct{ Moves []Move }

// StartRebalance begins a plan; a second one while one runs is refused with
// ErrRebalanceFailure. From must equal the current replicas of each bucket, else the
// whole plan is refused with ErrVersionConflict. Result: Count is the number of moves.
type StartRebalance struct {
	// ID names the plan. It must differ from the ID of the previous plan.
	ID    string
	Moves []Move
	// InFlight bounds the moves that copy data at the same time; 0:
	// DefaultInFlight.
	InFlight uint32
}

// StepRebalance begins waiting moves of the running plan, up to its InFlight, and ends
// the plan when no move is left. The state determines which moves begin. AdjustISR does
// the same when it finishes a move; StepRebalance is for moves that become possible
// because a server came back or was lost.
type StepRebalance struct{ ID string }

// CancelRebalance ends the running plan; an empty ID matches any plan. Finished moves
// stay, moves in flight are reverted.
type CancelRebalance struct{ ID string }

// AckDeletion reports that a server deleted, or failed to delete, its replicas.
type AckDeletion struct {
	Server      ServerID
	Incarnation ServerIncarnation
	Objects     []DeletionAck
}

// DeletionAck names a dropped object, or with Bucket the replica of one bucket
// that was moved away.
type DeletionAck struct {
	Table     TableID
	Partition Opt[PartitionID]
	Bucket    Opt[BucketID]
	Failed    bool
}

// PurgeDropped removes up to Max partitions of dropped tables, and drop records that
// are not needed any more and are older than Before, or were written while a clock was
// wrong.
type PurgeDropped struct {
	Max    uint32
	Before Millis
}

// CommitSnapshots records snapshots of buckets for the server that leads them. Each
// snapshot is accepted or refused separately. Only the newest snapshots are kept, see
// Table.snapshotsKept. Result: Buckets has a code for each: ErrFencedLeaderEpoch if the
// server does not lead the bucket under that epoch any more, ErrInvalidUpdateVersion if
// the id is not above the ids already recorded.
type CommitSnapshots struct {
	Server      ServerID
	Incarnation ServerIncarnation
	Snapshots   []SnapshotCommit
}

// SnapshotCommit is a snapshot that was taken under a leader epoch.
type SnapshotCommit struct {
	Bucket      BucketRef
	LeaderEpoch LeaderEpoch
	Snapshot    BucketSnapshot
}

// CommitLakeSnapshot makes a snapshot the newest one of a table's lake and records up
// to which offset it contains each named bucket, all or nothing. Other buckets keep the
// offsets of the previous snapshot. It fails with ErrVersionConflict, which carries the
// newest id, if ID is not above that id or Expected differs from it.
type CommitLakeSnapshot struct {
	Table   string
	TableID Opt[TableID]
	// ID is 1 or above.
	ID SnapshotID
	// Expected, if set, is the newest id that the caller knows; 0: none.
	Expected Opt[SnapshotID]
	// Offsets ascend by partition id and name each partition once.
	Offsets []LakeOffsets
}

// LakeOffsets are the offsets up to which the lake contains the buckets of one
// partition, or of a table without partitions.
type LakeOffsets struct {
	Partition Opt[PartitionID]
	// Buckets ascend and name each bucket once.
	Buckets []BucketOffset
}

// BucketOffset is the log offset up to which a bucket was read, exclusive.
type BucketOffset struct {
	Bucket BucketID
	Offset LogOffset
}
