package raftnet

import (
	"fmt"
	"math"

	"github.com/hashicorp/raft"
)

// validate refuses messages that would make raft panic.
func validate(command any) error {
	switch req := command.(type) {
	case *raft.AppendEntriesRequest:
		return validateAppend(req)
	case *raft.InstallSnapshotRequest:
		return validateConfiguration(req.Configuration)
	}
	return nil
}

// validateAppend refuses an append that would make raft panic, at once or at its next start.
// It also refuses entries that are not consecutive or have no term: a follower's log may
// return term 0 for entries that it has deleted. It limits the commit index to the entries
// that the append itself has verified.
//
// Raft commits up to min(leader's commit, own last index). A follower whose log diverges after
// a matching prefix would then commit its own entries, which were never verified.
func validateAppend(a *raft.AppendEntriesRequest) error {
	if a.PrevLogEntry > 0 && a.PrevLogTerm == 0 {
		return fmt.Errorf("append behind entry %d of no term: %w", a.PrevLogEntry, errMalformed)
	}
	for i, e := range a.Entries {
		if e == nil || e.Term == 0 {
			return fmt.Errorf("append without entry %d of %d, or its term: %w", i, len(a.Entries), errMalformed)
		}
		if want := a.PrevLogEntry + 1 + uint64(i); e.Index != want {
			return fmt.Errorf("append with entry %d at position of %d: %w", e.Index, want, errMalformed)
		}
		switch e.Type {
		case raft.LogCommand, raft.LogNoop, raft.LogBarrier:
		case raft.LogConfiguration:
			if err := validateConfiguration(e.Data); err != nil {
				return fmt.Errorf("append with entry %d: %w", e.Index, err)
			}
		default:
			return fmt.Errorf("append with entry %d of type %d: %w", e.Index, e.Type, errMalformed)
		}
	}
	verified := a.PrevLogEntry + uint64(len(a.Entries))
	if verified < a.PrevLogEntry {
		verified = math.MaxUint64
	}
	a.LeaderCommitIndex = min(a.LeaderCommitIndex, verified)
	return nil
}

// validateConfiguration returns an error if raft cannot decode a configuration: raft panics in
// that case.
func validateConfiguration(b []byte) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("configuration: %w: %v", errMalformed, r)
		}
	}()
	raft.DecodeConfiguration(b)
	return nil
}

// skipSnapshot makes an append that begins at or before the end of the follower's snapshot
// begin after it. Otherwise raft would not find the previous entry in its log and refuse the
// append. The leader would then send its snapshot, which the follower has, and the same append
// again, in an endless loop. All entries up to the snapshot's end are committed and need no
// check, and raft does not check the previous entry of an append that begins at 0. It must be
// called once per append.
func skipSnapshot(a *raft.AppendEntriesRequest, end uint64) {
	if a.PrevLogEntry > end {
		return
	}
	a.Entries = a.Entries[min(end-a.PrevLogEntry, uint64(len(a.Entries))):]
	a.PrevLogEntry, a.PrevLogTerm = 0, 0
}

// isHeartbeat reports whether an append was sent by raft's heartbeat loop.
func isHeartbeat(a *raft.AppendEntriesRequest) bool {
	return a.Term != 0 && a.PrevLogEntry == 0 && a.PrevLogTerm == 0 && len(a.Entries) == 0 && a.LeaderCommitIndex == 0
}

const (
	// maxAppend is how many bytes of entries one append may have. An append always has at
	// least one entry, whatever its size. It must be below maxMessage.
	maxAppend = 8 << 20
	// maxCatchUp replaces maxAppend outside of a pipeline. It limits the wasted traffic when a
	// follower rejects the append or the connection breaks.
	maxCatchUp = 1 << 20
	// entryOverhead is the size of an encoded entry without its data, rounded up.
	entryOverhead = 128
)

// trim shortens an append to about limit bytes of entries, but to no less than one entry. Raft
// computes its next index from the shortened request, so the next append has the remaining
// entries.
func trim(a *raft.AppendEntriesRequest, limit int) {
	size := 0
	for i, e := range a.Entries {
		size += len(e.Data) + len(e.Extensions) + entryOverhead
		if size > limit && i > 0 {
			a.Entries = a.Entries[:i:i]
			return
		}
	}
}
