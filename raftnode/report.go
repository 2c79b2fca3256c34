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

// membersTimeout is how long to wait for the members' responses on a local network. Callers extend
// it for slow links.
const membersTimeout = time.Second

// MemberProgress is a member's response to QueryMembers.
type MemberProgress struct {
	// Reachable is true if the member responded in time. Otherwise, all other fields are zero.
	Reachable bool
	// Index is the last Raft index that the member has applied. Revision is the revision of its
	// state.
	Index    uint64
	Revision catalog.Revision
	// LastContact is the time since the member last received a message from the leader. It is 0 on
	// the leader itself, and negative if the member has never received such a message.
	LastContact time.Duration
	// LogTerm and LogIndex identify the last entry in the member's log, whether or not it is
	// committed. The log with the higher LogTerm is more up to date. If the terms are equal, the
	// log with the higher LogIndex is more up to date (Raft dissertation, section 3.6.1).
	LogTerm, LogIndex uint64
}

// report is the response to methodReport. Its encoding/binary layout is part of peer protocol v1
// and must not change. Readers ignore any bytes that follow it.
type report struct {
	MemberProgress
	Wall catalog.Millis // the member's wall clock
	// HasHash is true if Hash is the state hash immediately after the requested checksum marker.
	HasHash bool
	Hash    uint64
	// DiskBlocked is true if the member's disk is not accepting writes.
	DiskBlocked  bool
	Level        catalog.FeatureLevel // of the running build
	AwaitRestore bool                 // see Config.AwaitRestore
}

// memberReport pairs a member with its report, which is zero if the member did not respond.
type memberReport struct {
	consensus.Member
	report
	behind time.Duration // how far the member's wall clock is behind this node's wall clock
}

// reporter requests reports from the members, and responds to their requests.
type reporter struct {
	*core
	role *role
}

// QueryMembers concurrently queries all members of the latest configuration, including this node.
// It waits for up to one second plus a few round trips, or until ctx is done, and returns the
// responses that arrived. It does not require a leader.
func (n *Node) QueryMembers(ctx context.Context) map[string]MemberProgress {
	return n.reporter.queryProgress(ctx)
}

// queryProgress implements Node.QueryMembers.
func (rp *reporter) queryProgress(ctx context.Context) map[string]MemberProgress {
	out := map[string]MemberProgress{}
	for _, r := range rp.queryReports(ctx, 0) {
		out[r.ID] = r.MemberProgress
	}
	return out
}

// queryReports is like QueryMembers, but also requests the state hash at a checksum marker.
func (rp *reporter) queryReports(ctx context.Context, marker catalog.Revision) []memberReport {
	return rp.queryReportsOf(ctx, rp.replica.Members(), marker)
}

// queryReportsOf returns one report for each of the given members.
func (rp *reporter) queryReportsOf(
	ctx context.Context, members []consensus.Member, marker catalog.Revision,
) []memberReport {
	ctx, cancel := context.WithTimeout(ctx, membersTimeout+rp.replica.Slack())
	defer cancel()

	out := make([]memberReport, len(members))
	for i, m := range members {
		out[i].Member = m
		if m.ID == rp.cfg.ID {
			out[i].report = rp.report(marker)
		}
	}

	start := rp.cfg.Clock.Monotonic()
	req := binary.BigEndian.AppendUint64(nil, uint64(marker))
	for a := range rp.replica.Broadcast(ctx, members, methodReport, req) {
		r := &out[slices.Index(members, a.Member)]
		if a.Err != nil {
			continue
		}
		if _, err := binary.Decode(a.Data, binary.BigEndian, &r.report); err != nil {
			continue
		}

		// The member read its clock about half a round trip ago.
		roundTrip := rp.cfg.Clock.Monotonic() - start
		theirs := time.UnixMilli(int64(r.Wall)).Add(roundTrip / 2)
		r.behind = rp.cfg.Clock.Wall().Sub(theirs)
	}
	return out
}

func (rp *reporter) report(marker catalog.Revision) report {
	s := rp.replica.Status()
	r := report{Level: rp.cfg.featureLevel, DiskBlocked: s.DiskBlocked, AwaitRestore: rp.cfg.AwaitRestore}
	r.Wall = catalog.Millis(rp.cfg.Clock.Wall().UnixMilli())
	r.MemberProgress = MemberProgress{
		Reachable: true, Index: rp.fsm.Index(), Revision: rp.fsm.State().Revision(), LastContact: -1,
	}
	if rp.role.isLeading() {
		r.LastContact = 0
	} else if !s.LastContact.IsZero() {
		r.LastContact = max(0, time.Since(s.LastContact))
	}

	r.LogTerm, r.LogIndex = rp.replica.LogEnd()
	r.Hash, r.HasHash = rp.fsm.HashAt(marker)
	return r
}

func (rp *reporter) serveReport(_ context.Context, _ consensus.Member, req []byte) ([]byte, error) {
	if len(req) != 8 {
		return nil, fmt.Errorf("report request is %d bytes, want 8", len(req))
	}
	marker := catalog.Revision(binary.BigEndian.Uint64(req))
	return binary.Append(nil, binary.BigEndian, rp.report(marker))
}
