package catalog

// Recovery is the condition under which a bucket that has no complete live replica elects the
// replica with the most recent log. Higher values are stricter.
type Recovery uint8

// Recovery conditions.
const (
	// RecoverQuorum waits for reports from MinISR replicas, including a suspect. It applies if all
	// suspects synced their writes before acknowledging them. If the bucket is degraded, replicas that
	// were out of sync do not count.
	RecoverQuorum Recovery = iota
	// RecoverAll waits for reports from all replicas, because a suspect may have lost writes.
	RecoverAll
	// RecoverRestored applies after a restore, when any replica may have been in sync. It waits for
	// all replicas, and requires that fewer than MinISR of them have lost their directory.
	RecoverRestored
)

// LogEnd is the end of one replica's log.
type LogEnd struct {
	Server ServerID
	// Epoch is the leader epoch of the last record, or -1 if the log has no records. Offset is the
	// offset of the next record.
	Epoch  LeaderEpoch
	Offset LogOffset
}

// LogReport describes the reporting server's replica of a bucket that has no leader.
type LogReport struct {
	Bucket BucketRef
	// LeaderEpoch is the bucket's current epoch. The server must have stopped replicating.
	LeaderEpoch LeaderEpoch
	// LastEpoch and End are as in LogEnd.
	LastEpoch LeaderEpoch
	End       LogOffset
	// AssignmentEpoch and Replicas are the latest replica list that the server has stored, if any.
	// After a restore, the list shows where the bucket was moved since the snapshot.
	AssignmentEpoch BucketEpoch
	Replicas        []ServerID
}

// ReportLogs reports logs of buckets that have no leader. Each report is accepted or rejected
// separately; see Result.Buckets. If a bucket has suspects, the report that satisfies its Recovery
// condition elects its leader.
type ReportLogs struct {
	Server      ServerID
	Incarnation ServerIncarnation
	Logs        []LogReport
}

// DamagedReplica identifies a replica of the reporting server that has failed.
type DamagedReplica struct {
	Bucket BucketRef
	// AssignmentEpoch must be the bucket's current one, because the replica may have been repaired since an earlier one.
	AssignmentEpoch BucketEpoch
}

// ReportDamage removes failed replicas from their ISRs, and replaces them as leaders. Each replica is accepted or
// rejected separately; see Result.Buckets.
type ReportDamage struct {
	Server      ServerID
	Incarnation ServerIncarnation
	Replicas    []DamagedReplica
}

// SealedEnd is the end of all rows of a bucket whose leader has stopped accepting rows.
type SealedEnd struct {
	Bucket BucketRef
	// LeaderEpoch is the epoch in which the reporting server leads the bucket.
	LeaderEpoch LeaderEpoch
	// Seal is the Expiry.Seal of the bucket's partition.
	Seal Revision
	End  LogPosition
}

// ReportSealed reports the ends of buckets of sealed partitions; see [Expiry]. Each end is accepted or rejected
// separately; see Result.Buckets.
type ReportSealed struct {
	Server      ServerID
	Incarnation ServerIncarnation
	Buckets     []SealedEnd
}
