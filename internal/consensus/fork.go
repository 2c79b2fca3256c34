package consensus

import "fmt"

// An applied entry was committed, so every later leader has it. If a leader's log contradicts it, other voters have
// lost acknowledged entries, for example because their directories were rolled back. This replica's state then belongs
// to another history, and the replica stops. The rule is checked wherever the two logs meet: in checkNotApplied for the
// entries that Raft compares, and in CheckApplied for those that the transport acknowledges on Raft's behalf.

// checkNotApplied stops this replica if the leader overwrites the log from an entry that the replica has applied.
func (l snapshotLog) checkNotApplied(from uint64) error {
	i := l.replica.current.Load()
	if i == nil {
		return nil
	}

	end, _ := l.replica.snaps.Newest()
	isReplacedBySnapshot := from <= end
	if isReplacedBySnapshot || from > i.raft.AppliedIndex() {
		return nil
	}
	return i.failForked(from)
}

// CheckApplied implements raftnet.Owner. It stops this replica if it returns an error.
func (i *instance) CheckApplied(leaderTerm, index, term uint64) error {
	if !i.contradictsApplied(index, term) {
		return nil
	}

	// A deposed leader may have entries that were never committed. The term is read last, so that it is at least the
	// term in which the applied entries were committed.
	isDeposed := leaderTerm < i.raft.CurrentTerm()
	if isDeposed {
		return nil
	}
	return i.failForked(index)
}

// contradictsApplied reports whether a log that has the given entry must differ from the applied entries.
func (i *instance) contradictsApplied(index, term uint64) bool {
	if index > i.raft.AppliedIndex() {
		return false
	}

	// A snapshot records only its last term, but the terms in a log never decrease.
	end, endTerm := i.replica.snaps.Newest()
	if index < end {
		return term > endTerm
	}

	appliedTerm, isKnown := i.replica.termAt(index)
	return isKnown && term != appliedTerm
}

// failForked stops this replica because the leader has another entry at an applied index, and returns the reason.
func (i *instance) failForked(index uint64) error {
	err := fmt.Errorf("%w: the leader has a different entry %d, but this node has already applied up to index %d, "+
		"so another voter has lost acknowledged entries. Find the node whose data directory was rolled back; then %s",
		ErrForked, index, i.raft.AppliedIndex(), i.replica.replaceCommands())
	i.replica.Fail(err)
	return err
}
