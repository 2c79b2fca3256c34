package syscmd

import (
	"github.com/stavedb/stave/catalog"
)

// AssignPending assigns replicas to tables and partitions that have none, lowest IDs first. It stops
// after one step, or before it would exceed MaxReplicas. Result.More is then true. It first raises the
// automatic replication factors that more servers now allow; see Table.Replication.
type AssignPending struct {
	MaxReplicas uint32
	// From, if set, is the first table to examine; see [state.State.Assignable].
	From catalog.Opt[catalog.TableID]
}

// ISRChange is a new ISR that the leader of a bucket requests.
type ISRChange struct {
	Bucket      catalog.BucketRef
	LeaderEpoch catalog.LeaderEpoch
	BucketEpoch catalog.BucketEpoch
	Coordinator catalog.CoordinatorEpoch
	ISR         []catalog.ServerID
	// Added names the incarnation that caught up, for each member of ISR that is not in the current
	// ISR. The change is rejected if one of these servers has registered again, because it may have
	// lost its data (Kafka's KIP-903).
	Added []catalog.Lease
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
	Server      catalog.ServerID
	Incarnation catalog.ServerIncarnation
	Changes     []ISRChange
}

// LogReport describes the reporting server's replica of a bucket that has no leader.
type LogReport struct {
	Bucket catalog.BucketRef
	// LeaderEpoch is the bucket's current epoch. The server must have stopped replicating.
	LeaderEpoch catalog.LeaderEpoch
	// LastEpoch and End are as in LogEnd.
	LastEpoch catalog.LeaderEpoch
	End       catalog.LogOffset
	// AssignmentEpoch and Replicas are the latest replica list that the server has stored, if any.
	// After a restore, the list shows where the bucket was moved since the snapshot.
	AssignmentEpoch catalog.BucketEpoch
	Replicas        []catalog.ServerID
}

// ReportLogs reports logs of buckets that have no leader. Each report is accepted or rejected
// separately; see Result.Buckets. If a bucket has suspects, the report that satisfies its Recovery
// condition elects its leader.
type ReportLogs struct {
	Server      catalog.ServerID
	Incarnation catalog.ServerIncarnation
	Logs        []LogReport
}

// DamagedReplica identifies a replica of the reporting server that has failed.
type DamagedReplica struct {
	Bucket catalog.BucketRef
	// AssignmentEpoch must be the bucket's current one, because the replica may have been repaired since an earlier one.
	AssignmentEpoch catalog.BucketEpoch
}

// ReportDamage removes failed replicas from their ISRs, and replaces them as leaders. Each replica is accepted or
// rejected separately; see Result.Buckets.
type ReportDamage struct {
	Server      catalog.ServerID
	Incarnation catalog.ServerIncarnation
	Replicas    []DamagedReplica
}

// SealedEnd is the end of all rows of a bucket whose leader has stopped accepting rows.
type SealedEnd struct {
	Bucket catalog.BucketRef
	// LeaderEpoch is the epoch in which the reporting server leads the bucket.
	LeaderEpoch catalog.LeaderEpoch
	// Seal is the Expiry.Seal of the bucket's partition.
	Seal catalog.Revision
	End  catalog.LogPosition
}

// ReportSealed reports the ends of buckets of sealed partitions; see [catalog.Expiry]. Each end is accepted or rejected
// separately; see Result.Buckets.
type ReportSealed struct {
	Server      catalog.ServerID
	Incarnation catalog.ServerIncarnation
	Buckets     []SealedEnd
}

// These constants limit the fields of a CopyReport.
const (
	MaxObstacleBytes = 400
	MaxCursorBytes   = 256
)

// MaxSuccessorEnds limits ReportCopies.Ends.
const MaxSuccessorEnds = 4096

// CopyReport is the progress of the leader of a bucket that is being resharded; see [catalog.BucketCopy].
type CopyReport struct {
	Bucket catalog.BucketRef
	// LeaderEpoch is the epoch in which the reporting server leads the bucket.
	LeaderEpoch catalog.LeaderEpoch
	// Successor and Seal are those of the reshard, as far as the server knows. The report is rejected if they have changed.
	Successor   catalog.ObjectRef
	Seal        catalog.Revision
	Stage       catalog.CopyStage
	Copied, End catalog.LogOffset
	// Obstacle, if not empty, is why the copy waits.
	Obstacle string
	// Part is catalog.CopyNothing if the leader has no position yet. Copied, Cursor and StateRows are then ignored. The
	// report is rejected if a later part is recorded.
	Part      catalog.CopyPart    `since:"1"`
	Cursor    []byte              `since:"1"`
	StateRows int64               `since:"1"`
	EndEpoch  catalog.LeaderEpoch `since:"1"`
	// Restart, if not 0, is why the copy cannot continue with this successor.
	Restart catalog.RestartCause `since:"1"`
	// SampleKeys ends a reshard that has catalog.Reshard.SamplesOnly. It has at most MaxObstacleBytes.
	SampleKeys string `since:"1"`
}

// SuccessorEnd is an offset below which a bucket of a successor has committed the copies that a server has sent to it.
type SuccessorEnd struct {
	Bucket catalog.BucketRef
	End    catalog.LogOffset
}

// ReportCopies reports the progress of a reshard; see [catalog.Reshard]. It seals the source once all copies have caught
// up, and commits the reshard once all have finished. Each report is accepted or rejected separately; see Result.Buckets.
type ReportCopies struct {
	Server      catalog.ServerID
	Incarnation catalog.ServerIncarnation
	Buckets     []CopyReport
	// Ends must cover all rows before the positions in Buckets, unless an earlier command has.
	Ends []SuccessorEnd `since:"1"`
}
