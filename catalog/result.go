package catalog

import "github.com/stavedb/stave/catalog/znode"

// Result is the outcome of a command. It is immutable and identical on every node. If a registered
// client sent the command, the result is stored until that client acknowledges it.
//
// Each field has one meaning, and is zero for the commands that it does not apply to.
type Result struct {
	// Rejection describes why the command was rejected, in which case only Revision is also set. Its
	// code is Done if the command succeeded. See [Result.Err].
	Rejection Error
	// Revision is the revision at which the command was executed. A retry returns the original
	// revision.
	Revision Revision
	// Changed is false if the command had no effect.
	Changed bool
	// More is true if the command left part of its work for later. The command's documentation says
	// whether the leader continues it or the caller must repeat it.
	More bool

	// Table is the ID of the table that was created, altered, rescaled, dropped or undropped.
	Table Opt[TableID]
	// Partitions lists the IDs of the partitions that were created, found or dropped. If Truncated is
	// true, there were too many ranges, and the remaining IDs must be read from the table.
	Partitions []IDRange
	Truncated  bool
	// BucketCount and LayoutEpoch are the layout of the table, or of the last partition in
	// CreatePartitions.
	BucketCount int32
	LayoutEpoch Epoch

	// Version is the new version of the last key that was put.
	Version uint64
	// Deleted is the number of keys that were deleted, or of objects that were purged.
	Deleted int32
	// FirstID is the first ID that AllocateIDs allocated.
	FirstID uint64

	// Client is the ID of the client that was registered, or of the attached ZooKeeper session.
	Client ClientID
	// ServerIncarnation identifies the registration that a tablet server has just made.
	ServerIncarnation ServerIncarnation
	// Buckets holds one code for each bucket that the command lists, in order, as in ElectLeaders
	// and CommitSnapshots.
	Buckets []Code
	// Moves is the number of bucket moves that were started or canceled.
	Moves int32
	// LedBuckets is the number of buckets that a server still leads after a controlled shutdown.
	LedBuckets int32
	// LostBuckets is the number of buckets whose only complete replica UnregisterServer abandoned.
	LostBuckets int32

	// The next four fields are only set by commands that Stave's nodes send.

	// Coordinator is the coordinator epoch that a new term or a restore started.
	Coordinator CoordinatorEpoch
	// NextSequence is the sequence number of an attached ZooKeeper session's next command.
	NextSequence uint64
	// Znodes holds the results of a write to znodes. They can be large, so a follower that forwarded
	// the command must read them from its own state. FailedOp is the 1-based position of the
	// operation that failed, or 0.
	Znodes   []znode.Result `hash:"-"`
	FailedOp int32

	// PendingRescale is set if a RescaleTable command leaves a rescale pending.
	PendingRescale PendingRescale `since:"1"`
	// KeepUntil is the Unix time until which a drop can be undone, or 0 if it cannot. For an Undrop, it refers to what
	// was replaced.
	KeepUntil Millis `since:"1"`
}

// IDRange is a range of Count consecutive IDs starting at First.
type IDRange struct{ First, Count uint64 }

// Err returns nil if the command succeeded, and an *Error otherwise.
func (r *Result) Err() error {
	if r.Rejection.Code == Done {
		return nil
	}
	return new(r.Rejection)
}
