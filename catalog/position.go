package catalog

// LogPosition is a position between two records of a bucket's log. The zero value is the start of every log.
//
// An offset alone does not identify a position. A log can go back, for example after an accepted data loss or when a
// dropped table is restored, and new rows then reuse its offsets. They never reuse a leader epoch, so two logs that
// have the same position have the same records before it (Kafka's KIP-101 and KIP-320). Store both fields wherever a
// reader's progress is kept.
type LogPosition struct {
	// Offset is the offset of the next record.
	Offset LogOffset
	// Epoch is the leader epoch in which the record before Offset was appended, or UnknownEpoch. It is 0 if Offset is 0.
	Epoch LeaderEpoch `qualifier:""`
}

// UnknownEpoch is the epoch of a LogPosition that is only an offset. A read from such a position cannot detect that the
// log has gone back, and the cluster never takes it as evidence that rows may be deleted.
const UnknownEpoch LeaderEpoch = -1

// AtOffset returns the position that is only an offset; see UnknownEpoch.
func AtOffset(offset LogOffset) LogPosition {
	if offset == 0 {
		return LogPosition{}
	}
	return LogPosition{Offset: offset, Epoch: UnknownEpoch}
}

// String returns "offset 7 (leader epoch 2)", or "offset 7" if there is no epoch.
func (p LogPosition) String() string {
	offset := "offset " + itoa(int64(p.Offset))
	if p.Offset == 0 || p.Epoch == UnknownEpoch {
		return offset
	}
	return offset + " (leader epoch " + itoa(int64(p.Epoch)) + ")"
}
