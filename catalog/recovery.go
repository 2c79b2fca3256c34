package catalog

// Recovery is the condition under which a bucket that has no complete live replica elects the
// replica with the most recent log.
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
	// RecoverUndropped is like RecoverQuorum, but also waits for every live suspect, because one that has not learned
	// of the drop may still be serving.
	RecoverUndropped
	// RecoverManual applies if the replicas are known to have lost the rows, or to be outdated. Only an operator can
	// elect a leader.
	RecoverManual
)

// LogEnd is the end of one replica's log.
type LogEnd struct {
	Server ServerID
	// Epoch is the leader epoch of the last record, or -1 if the log has no records. Offset is the
	// offset of the next record.
	Epoch  LeaderEpoch
	Offset LogOffset
}
