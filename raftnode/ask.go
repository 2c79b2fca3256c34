package raftnode

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/consensus"
)

// membersTimeout is how long to wait for the members' responses on a local network.
const membersTimeout = time.Second

// MemberAnswer is the answer of a member to AskMembers.
type MemberAnswer struct {
	// Reachable is true if the member answered in time. Otherwise all other fields are
	// zero.
	Reachable bool
	// Index is the last raft index that the member has applied, Revision the revision of
	// its state.
	Index    uint64
	Revision catalog.Revision
	// LastContact is the time since the member last received a message from the leader: 0
	// at the leader itself, below 0 if there was none.
	LastContact time.Duration
	// LogTerm and LogIndex are those of the last entry of its log, committed or not. The
	// node with the higher term has the more complete log; if the terms are equal, the node
	// with the higher index.
	LogTerm, LogIndex uint64
}

// report is the answer to methodReport. Frozen: peer protocol v1, encoding/binary.
type report struct {
	MemberAnswer
	Wall catalog.Millis // the wall clock
	// HasHash is true if Hash is the hash of the state right after the requested checksum
	// marker.
	HasHash bool
	Hash    uint64
}

// memberReport is the report of a member, zero if it did not answer.
type memberReport struct {
	consensus.Member
	report
	behind time.Duration // how far its wall clock is behind that of this node
}

// AskMembers asks all members of the latest configuration at the same time, this node
// included. It waits one second plus a few RTTs, or until ctx is done, and returns the responses that
// arrived. It also works without a leader.
func (n *Node) AskMembers(ctx context.Context) map[string]MemberAnswer {
	out := map[string]MemberAnswer{}
	for _, r := range n.askReports(ctx, 0) {
		out[r.ID] = r.MemberAnswer
	}
	return out
}

// askReports does the same, and also asks for the state hash at a checksum marker.
func (n *Node) askReports(ctx context.Context, marker catalog.Revision) []memberReport {
	ctx, cancel := context.WithTimeout(ctx, membersTimeout+n.replica.Slack())
	defer cancel()
	members := n.replica.Members()
	out := make([]memberReport, len(members))
	for i, m := range members {
		if out[i].Member = m; m.ID == n.cfg.ID {
			out[i].report = n.report(marker)
		}
	}
	start := n.cfg.Clock.Monotonic()
	for a := range n.replica.Ask(ctx, members, methodReport, binary.BigEndian.AppendUint64(nil, uint64(marker))) {
		r := &out[slices.Index(members, a.Member)]
		if a.Err != nil {
			continue
		}
		if _, err := binary.Decode(a.Data, binary.BigEndian, &r.report); err == nil {
			theirs := time.UnixMilli(int64(r.Wall)).Add((n.cfg.Clock.Monotonic() - start) / 2)
			r.behind = n.cfg.Clock.Wall().Sub(theirs)
		}
	}
	return out
}

func (n *Node) report(marker catalog.Revision) report {
	r := report{Wall: catalog.Millis(n.cfg.Clock.Wall().UnixMilli())}
	r.MemberAnswer = MemberAnswer{Reachable: true, Index: n.fsm.Index(), Revision: n.fsm.State().Revision(), LastContact: -1}
	if s := n.replica.Status(); n.leading() != nil {
		r.LastContact = 0
	} else if !s.LastContact.IsZero() {
		r.LastContact = max(0, time.Since(s.LastContact))
	}
	r.LogTerm, r.LogIndex = n.replica.LogEnd()
	r.Hash, r.HasHash = n.fsm.HashAt(marker)
	return r
}

func (n *Node) serveReport(_ context.Context, _ consensus.Member, req []byte) ([]byte, error) {
	if len(req) != 8 {
		return nil, fmt.Errorf("report request of %d bytes", len(req))
	}
	return binary.Append(nil, binary.BigEndian, n.report(catalog.Revision(binary.BigEndian.Uint64(req))))
}
