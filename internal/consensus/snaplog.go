package consensus

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// snapshotLog is the log store passed to hashicorp/raft. It retains all entries after the older of
// the two retained snapshots, so that lagging followers can catch up and the newest snapshot can be
// rebuilt if it is corrupt. On its own, the library would retain a fixed number of entries
// regardless of what the snapshots cover.
type snapshotLog struct {
	raft.LogStore
	replica *Replica
}

// IsMonotonic implements raft.MonotonicLogStore, like the underlying log store.
func (l snapshotLog) IsMonotonic() bool { return true }

// GetLog implements raft.LogStore.
//
// After installing a snapshot, hashicorp/raft deletes its log but keeps the old last index in
// memory. If that index is beyond the snapshot, the library reads the entry there to check the next
// append, and would reject the append because the entry is missing. See
// https://github.com/hashicorp/raft/issues/697.
//
// As a workaround, GetLog returns an entry with term 0 for any index beyond the end of the log. The
// library then detects a conflict, and the append replaces the stale last index. Until then, this
// replica cannot win an election, because its last entry is older than the committed ones.
func (l snapshotLog) GetLog(index uint64, out *raft.Log) error {
	err := l.LogStore.GetLog(index, out)
	if errors.Is(err, raft.ErrLogNotFound) && index > l.replica.lastIndex() {
		*out = raft.Log{Index: index}
		return nil
	}
	return err
}

// DeleteRange implements raft.LogStore. A range that includes the first entry but not the last
// entry is a compaction. A compaction deletes only the entries that the older snapshot covers. Any
// other range is deleted as requested. Such a range is either a conflicting tail, or the entire log
// after a snapshot installation.
func (l snapshotLog) DeleteRange(lo, hi uint64) error {
	first, err := l.FirstIndex()
	if err != nil {
		return err
	}

	last, err := l.LastIndex()
	if err != nil {
		return err
	}
	if lo == first && hi < last {
		previous, ok, err := l.replica.snaps.Previous()
		if err != nil {
			return fmt.Errorf("find snapshots: %w", err)
		}
		if !ok {
			return nil
		}
		hi = min(hi, previous, l.replica.compactionLimit())
		if hi < lo {
			return nil
		}
	}

	if err := l.checkNotApplied(lo); err != nil {
		return err
	}
	return l.LogStore.DeleteRange(lo, hi)
}
