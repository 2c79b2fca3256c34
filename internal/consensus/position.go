package consensus

import (
	"context"
	"encoding/json"
)

// position describes the end of a replica's log and the leader that it follows. The field names are
// JSON keys in the peer protocol.
type position struct {
	Follows bool   // whether the replica is a follower and is eligible to lead, even if it knows no leader
	Held    bool   // whether the replica's disk is not accepting writes
	Leader  string // directory ID, or empty if unknown
	Term    uint64
	// Last and LastTerm are the index and term of the last entry. LastTerm is 0 if the entry was
	// deleted; see snapshotLog.GetLog.
	Last, LastTerm uint64
	Unsynced       bool   // whether the last entry is not on disk yet
	Applied        uint64 // the last index that the state machine has finished
}

// position returns this replica's current position.
func (i *instance) position() position {
	follower, term, leader := i.view()
	p := position{Term: term, Leader: leader}
	p.Follows = follower && !i.replica.terms.has(anyBlocker)
	p.Held = i.replica.terms.has(blockerDisk)
	p.Last = i.raft.LastIndex()
	p.Unsynced = i.Synced(p.Last) < p.Last
	p.LastTerm, _ = i.replica.termAt(p.Last)
	p.Applied = i.applied()
	return p
}

// LogEnd returns the term and index of the last log entry, or zeros if Raft is not running. It may
// block on the disk.
func (r *Replica) LogEnd() (term, index uint64) {
	if r.current.Load() == nil {
		return 0, 0
	}
	index = r.lastIndex()
	term, _ = r.termAt(index)
	return term, index
}

func (r *Replica) servePosition(context.Context, Member, []byte) ([]byte, error) {
	i := r.current.Load()
	if i == nil {
		return nil, ErrUnavailable
	}
	return json.Marshal(i.position())
}

// hasNewerLog reports whether p's log is more up to date than q's log. A voter rejects a
// candidate whose log is less up to date than the voter's own (Raft dissertation, section 3.6.1).
func (p position) hasNewerLog(q position) bool {
	if p.LastTerm != q.LastTerm {
		return p.LastTerm > q.LastTerm
	}
	return p.Last > q.Last
}

// decodePosition returns the position in a response to methodPosition, or false if the call failed.
func decodePosition(response Response) (position, bool) {
	if response.Err != nil {
		return position{}, false
	}

	var p position
	err := json.Unmarshal(response.Data, &p)
	return p, err == nil
}
