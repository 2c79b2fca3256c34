package catalog

import (
	"cmp"

	"github.com/stavedb/stave/catalog/znode"
)

// Cluster is the single row of cluster-wide state.
type Cluster struct {
	// ID identifies the cluster permanently. It changes only while AwaitsRestore is set, so applications
	// never see it change.
	ID          string
	Incarnation Incarnation
	// Term is the latest Raft term announced by NewTerm.
	Term uint64
	// Coordinator is the coordinator epoch that belongs to Term.
	Coordinator CoordinatorEpoch
	// Leader is the ID of the node that announced Term.
	Leader         string
	Level          FeatureLevel
	Limits         Limits
	MemberSettings MemberSettings
	Clocks
	// NextTable, NextPartition and NextClient are the next IDs to allocate. They never decrease.
	NextTable     TableID
	NextPartition PartitionID
	NextClient    ClientID
	// CounterFloor is the first ID of a new named counter. EpochFloor is the initial leader epoch
	// and bucket epoch of a newly placed bucket. Both are 0 until a restore raises them. A restored
	// state lacks the counters and buckets that were created after the snapshot. The floors prevent
	// their IDs and epochs from being issued again.
	CounterFloor uint64
	EpochFloor   int32
	// SessionGrace is the period after a restore during which session keys and ephemeral znodes
	// are rejected.
	// ServerGrace is the corresponding period for tablet server registrations.
	SessionGrace, ServerGrace Grace
	// ZxidOffset is added to a revision to get the revision's zxid. It never decreases. It is 0
	// until an import adds znodes whose zxids are higher than the current revision.
	ZxidOffset znode.Zxid
	// RestoreHold is the value that the latest restore assigned to HeldUntil. It is 0 if there has
	// been no restore.
	RestoreHold Millis
	// Import is the state of the latest import of a ZooKeeper ensemble.
	Import znode.Import
	// Group is the ID of the Raft group. It may be empty if it equals ID; see GroupID.
	Group string `since:"1"`
	// AwaitsRestore is set from the creation of a cluster that must receive a snapshot until the restore.
	AwaitsRestore bool `since:"1"`
	// Reserved holds a field of old snapshots, which their hashes cover.
	//
	// Unstable: only Stave's own packages may use this field.
	Reserved int64 `since:"1"`
	// PreviousGroup is the Raft group of the snapshot from which this group took ID or was copied. It is empty if there
	// is none.
	PreviousGroup string `since:"1"`
	// SeenFloor stands in for Server.Seen if a tablet server has no record. Changes to it produce no event.
	SeenFloor Revision `since:"1"`
	// Rollback is set from a tablet server's report of a rollback until the next restore.
	Rollback RollbackEvidence `since:"1"`
	// SourceTerm and SourceRevision are those of the snapshot that was last restored, or 0.
	SourceTerm     uint64   `since:"1"`
	SourceRevision Revision `since:"1"`
	// Jumps is the sum of the jumps of the wall clock, which do not count toward a grace period.
	//
	// Unstable: only Stave's own packages may use this field.
	Jumps Millis `since:"2"`
	// LastUndrop is the revision at which a dropped table last came back, or 0.
	//
	// Unstable: only Stave's own packages may use this field.
	LastUndrop Revision `since:"2"`
	// KeyVersionFloor is at least every version that a key has lost through a deletion or a restore.
	//
	// Unstable: only Stave's own packages may use this field.
	KeyVersionFloor uint64 `since:"2"`
	// KeyVersionBreak is the revision of the last restore or upgrade, before which a key may have had a higher version.
	//
	// Unstable: only Stave's own packages may use this field.
	KeyVersionBreak Revision `since:"2"`
	// Unfinalized is set from the recovery of a state of feature level 1 until the upgrade is finalized.
	//
	// Unstable: only Stave's own packages may use this field.
	Unfinalized bool `since:"2"`
	// RemovedKeys is nil until a member with a Key is removed.
	//
	// Unstable: only Stave's own packages may use this field.
	RemovedKeys *RemovedKeys `since:"2"`
	// Extension raises the TTL of all sessions while nodes are starved of CPU. Changes to it produce no event.
	//
	// Unstable: only Stave's own packages may use this field.
	Extension Extension `since:"2"`
}

// Extension keeps every client for at least TTL after its last activity, but not beyond the lease clock time Until.
//
// Unstable: only Stave's own packages may use this type.
type Extension struct{ TTL, Until Millis }

// GroupID identifies the Raft group. It differs from ID once the cluster was restored into new directories.
func (c *Cluster) GroupID() string { return cmp.Or(c.Group, c.ID) }

// Restored reports whether a snapshot was ever restored into this cluster.
func (c *Cluster) Restored() bool { return c.CounterFloor > 0 }

// Clocks holds the two replicated clocks of a cluster.
type Clocks struct {
	// Lease is the lease clock. It is monotonic and advances only while the cluster has a leader.
	Lease Millis
	// Wall is the Unix time according to the leader. It only goes backward when the leader's clock
	// jumps back by more than state.MaxClockStep, for example because a wrong clock was corrected.
	Wall Millis
	// HeldUntil is the lease clock time until which age-based deletion is suspended. It is at most
	// Lease + state.AgeHold.
	HeldUntil Millis
}

// Held returns how much longer age-based deletion is suspended, as measured by the lease clock. It
// returns 0 if deletion is not suspended.
func (c Clocks) Held() Millis { return max(0, c.HeldUntil-c.Lease) }
