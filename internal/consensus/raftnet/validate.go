package raftnet

import (
	"fmt"
	"math"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/base/knob"
)

// validate rejects messages that would make hashicorp/raft panic.
func validate(command any) error {
	switch req := command.(type) {
	case *raft.AppendEntriesRequest:
		return validateAppend(req)
	case *raft.InstallSnapshotRequest:
		return validateConfiguration(req.Configuration)
	}
	return nil
}

// validateAppend rejects an append that would make hashicorp/raft panic, either immediately or at
// its next start. It also rejects entries that are not consecutive or have term 0, because a
// follower's log may return term 0 for deleted entries.
//
// In addition, it limits the commit index to the last index at which the append proves that the two
// logs match. The library commits up to the smaller of the leader's commit index and the follower's
// last index. Without the limit, a follower whose log diverges after a matching prefix would commit
// its diverging entries.
func validateAppend(a *raft.AppendEntriesRequest) error {
	if a.PrevLogEntry > 0 && a.PrevLogTerm == 0 {
		return fmt.Errorf("append follows entry %d, which has no term: %w", a.PrevLogEntry, errMalformed)
	}

	for i, e := range a.Entries {
		if e.Term == 0 {
			return fmt.Errorf("append entry %d of %d has no term: %w", i, len(a.Entries), errMalformed)
		}
		if want := a.PrevLogEntry + 1 + uint64(i); e.Index != want {
			return fmt.Errorf("append contains entry %d, expected entry %d: %w", e.Index, want, errMalformed)
		}

		switch e.Type {
		case raft.LogCommand, raft.LogNoop, raft.LogBarrier:
		case raft.LogConfiguration:
			if err := validateConfiguration(e.Data); err != nil {
				return fmt.Errorf("append entry %d: %w", e.Index, err)
			}
		default:
			return fmt.Errorf("append entry %d has unsupported type %d: %w", e.Index, e.Type, errMalformed)
		}
	}

	verified := a.PrevLogEntry + uint64(len(a.Entries))
	if verified < a.PrevLogEntry {
		verified = math.MaxUint64
	}

	a.LeaderCommitIndex = min(a.LeaderCommitIndex, verified)
	return nil
}

// validateConfiguration returns an error if a configuration cannot be decoded, because
// hashicorp/raft would panic on it.
func validateConfiguration(b []byte) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("configuration: %w: %v", errMalformed, r)
		}
	}()
	raft.DecodeConfiguration(b)
	return nil
}

// skipSnapshot removes the part of an append that the follower's snapshot already covers, so that
// the append starts after the snapshot. It must be called only once per append.
//
// Without this change, hashicorp/raft would not find the previous entry in its log and would reject
// the append. The leader would then resend a snapshot that the follower already has, followed by
// the same append, in an endless loop. Setting the previous index to 0 makes the library skip its
// consistency check, so the owner checks the last covered entry instead. If that fails, skipSnapshot
// returns the error and does not change the append.
func skipSnapshot(a *raft.AppendEntriesRequest, owner Owner) error {
	end := owner.SnapshotEnd()
	if a.PrevLogEntry > end {
		return nil
	}

	covered := min(end-a.PrevLogEntry, uint64(len(a.Entries)))
	lastTerm := a.PrevLogTerm
	if covered > 0 {
		lastTerm = a.Entries[covered-1].Term
	}
	if err := owner.CheckApplied(a.Term, a.PrevLogEntry+covered, lastTerm); err != nil {
		return err
	}

	a.Entries = a.Entries[covered:]
	a.PrevLogEntry = 0
	a.PrevLogTerm = 0
	return nil
}

// isHeartbeat reports whether an append was sent by the hashicorp/raft heartbeat loop.
func isHeartbeat(a *raft.AppendEntriesRequest) bool {
	return a.Term != 0 && a.PrevLogEntry == 0 && a.PrevLogTerm == 0 && len(a.Entries) == 0 && a.LeaderCommitIndex == 0
}

var (
	// maxAppend limits the total size of the entries in one append, although an append always keeps
	// at least one entry. maxAppend must be less than maxMessage.
	maxAppend = knob.New("raftnet.maxAppend", 8<<20, 4<<10)
	// maxCatchUp replaces maxAppend outside a pipeline. It limits the traffic that is wasted when a
	// follower rejects the append or the connection breaks.
	maxCatchUp = knob.New("raftnet.maxCatchUp", 1<<20, 4<<10)
)

// trim shortens an append so that its entries total about the given number of bytes. It keeps at
// least one entry. hashicorp/raft computes its next index from the shortened request, so the
// remaining entries are sent in the next append.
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
