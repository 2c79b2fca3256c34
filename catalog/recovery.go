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
	// Damaged reports that the replica has failed, and removes it from the ISR. The bucket may have a leader.
	// Of the other fields, only Bucket and AssignmentEpoch are used, which must be the bucket's current one.
	Damaged bool `since:"1"`
	// Seal, if not 0, is the Expiry.Seal of a sealed partition. The report then comes from the bucket's leader, which has
	// stopped accepting rows, and End is the end of all rows. Of the other fields, only Bucket and LeaderEpoch are used.
	Seal Revision `since:"1"`
}

// ReportLogs reports logs of buckets that have no leader. Each report is accepted or rejected
// separately; see Result.Buckets. If a bucket has suspects, the report that satisfies its Recovery
// condition elects its leader.
type ReportLogs struct {
	Server      ServerID
	Incarnation ServerIncarnation
	Logs        []LogReport
	// If Inventory is set, the command has no Logs, and replaces Server.Orphans. Unassigned then has one replica of
	// each table or partition that the server stores without an assignment, up to MaxBucketChanges.
	Inventory  bool        `since:"1"`
	Unassigned []BucketRef `since:"1"`
	// If Status is set, the command has no Logs, and replaces Server.Warnings and Server.Checkpoint.
	Status     bool     `since:"1"`
	Warnings   []string `since:"1"`
	Checkpoint uint64   `since:"1"`
}
