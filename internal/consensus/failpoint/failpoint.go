// Package failpoint kills the process at a specific step of a write, for crash recovery tests.
// Without the stave_failpoints build tag, Hit is an empty function that the compiler removes.
package failpoint

// Failpoint names, in the order of a data directory's lifecycle. A "-written" failpoint is hit
// before the operation that makes the write take effect, such as a rename or a commit. A "-done"
// failpoint is hit after that operation but before the result is reported.
const (
	IdentityWritten = "identity-written"
	IdentityDone    = "identity-done"
	BootstrapBegin  = "bootstrap-begin"
	BootstrapDone   = "bootstrap-done"
	StableBegin     = "stable-begin"
	StableWritten   = "stable-written"
	StableDone      = "stable-done"
	SegmentWritten  = "segment-written"
	MetaBegin       = "wal-meta-begin"
	MetaDone        = "wal-meta-done"
	AppendBegin     = "log-append-begin"
	AppendDone      = "log-append-done"
	DeleteBegin     = "log-delete-begin"
	DeleteDone      = "log-delete-done"
	EmptyBegin      = "log-empty-begin"
	EmptyDone       = "log-empty-done"
	SnapshotCreated = "snapshot-created"
	SnapshotSum     = "snapshot-sum-written"
	SnapshotWritten = "snapshot-written"
	SnapshotDone    = "snapshot-done"
	SnapshotReap    = "snapshot-reap"
	SnapshotAside   = "snapshot-aside"
	RestoreBegin    = "fsm-restore-begin"
	RestoreDone     = "fsm-restore-done"
)

// Names returns the names of all failpoints.
func Names() []string {
	return []string{
		IdentityWritten, IdentityDone, BootstrapBegin, BootstrapDone, StableBegin, StableWritten, StableDone, SegmentWritten,
		MetaBegin, MetaDone,
		AppendBegin, AppendDone, DeleteBegin, DeleteDone, EmptyBegin, EmptyDone, SnapshotCreated, SnapshotSum,
		SnapshotWritten, SnapshotDone,
		SnapshotReap, SnapshotAside, RestoreBegin, RestoreDone,
	}
}
