package raftnode

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/consensus"
)

// membersTimeout is how long to wait for the members' responses on a local network. Callers extend
// it for slow links.
const membersTimeout = time.Second

// MemberProgress is a member's response to Monitor.QueryMembers.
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
	// UpToDate is true if the member serves, and has recently applied all that a leader had committed.
	UpToDate bool
}

// report is what a node adds to the status of its replica. The fields are part of peer protocol v1.
type report struct {
	Index        uint64
	Revision     catalog.Revision
	Wall         catalog.Millis       // the member's wall clock
	Level        catalog.FeatureLevel // of the running build
	AwaitRestore bool                 // see Config.AwaitRestore
	UpToDate     bool                 `since:"1"`
}

// memberReport is what is known about a member. If it did not respond, only the Member is set.
type memberReport struct {
	consensus.Member
	MemberProgress
	Level        catalog.FeatureLevel
	AwaitRestore bool
	DiskBlocked  bool
	behind       time.Duration // how far the member's wall clock is behind this node's wall clock
}

// reporter adds this node's report to the status of its replica, and decodes those of the members.
type reporter struct {
	*core
	serving *serving
}

// QueryMembers concurrently queries all members of the latest configuration, including this node.
// It waits for up to one second plus a few round trips, or until ctx is done, and returns the
// responses that arrived.
func (m *Monitor) QueryMembers(ctx context.Context) map[string]MemberProgress {
	return m.reporter.queryProgress(ctx)
}

// queryProgress implements Monitor.QueryMembers.
func (rp *reporter) queryProgress(ctx context.Context) map[string]MemberProgress {
	out := map[string]MemberProgress{}
	for _, r := range rp.queryReports(ctx) {
		out[r.ID] = r.MemberProgress
	}
	return out
}

// queryReports returns a current report for each member.
func (rp *reporter) queryReports(ctx context.Context) []memberReport {
	return rp.queryReportsOf(ctx, rp.replica.Members())
}

// queryReportsOf returns a current report for each of the given members.
func (rp *reporter) queryReportsOf(ctx context.Context, members []consensus.Member) []memberReport {
	ctx, cancel := context.WithTimeout(ctx, membersTimeout+rp.replica.Slack())
	defer cancel()

	samples := map[string]*consensus.Sample{}
	for s := range rp.replica.QueryStatus(ctx, members) {
		samples[s.Member.Directory] = s
	}

	out := make([]memberReport, len(members))
	for i, m := range members {
		out[i] = rp.decodeReport(m, samples[m.Directory])
	}
	return out
}

// latestReports is like queryReports, but uses the replica's table instead of waiting for the other members.
func (rp *reporter) latestReports(ctx context.Context) []memberReport {
	table := rp.replica.Peers()
	out := rp.queryReportsOf(ctx, []consensus.Member{table.Self.Member})
	for _, p := range table.Others {
		var sample *consensus.Sample
		if table.IsResponsive(p) {
			sample = p.Latest()
		}
		out = append(out, rp.decodeReport(p.Member, sample))
	}

	slices.SortFunc(out, func(a, b memberReport) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

// decodeReport converts a member's sample, which is nil if the member did not respond.
func (rp *reporter) decodeReport(m consensus.Member, s *consensus.Sample) memberReport {
	out := memberReport{Member: m}
	if s == nil {
		return out
	}
	var r report
	if err := codec.Unmarshal(s.Report, &r); err != nil {
		return out
	}

	out.MemberProgress = MemberProgress{
		Reachable: true, Index: r.Index, Revision: r.Revision, LastContact: s.LastContact,
		LogTerm: s.LastTerm, LogIndex: s.Last, UpToDate: r.UpToDate && !s.DiskBlocked,
	}
	out.Level = r.Level
	out.AwaitRestore = r.AwaitRestore
	out.DiskBlocked = s.DiskBlocked

	if m.ID != rp.cfg.ID {
		halfway := s.Sent.Add(s.Arrived.Sub(s.Sent) / 2) // about when the member read its clock
		theirs := time.UnixMilli(int64(r.Wall)).Add(time.Since(halfway))
		out.behind = rp.cfg.Clock.Wall().Sub(theirs)
	}
	return out
}

// report implements consensus.Config.Report.
func (rp *reporter) report() (age time.Duration, encoded []byte) {
	encoded, _ = codec.Marshal(&report{ // numbers always encode
		Index:        rp.fsm.Index(),
		Revision:     rp.fsm.State().Revision(),
		Wall:         catalog.Millis(rp.cfg.Clock.Wall().UnixMilli()),
		Level:        rp.cfg.featureLevel,
		AwaitRestore: rp.cfg.AwaitRestore,
		UpToDate:     rp.serving.isUpToDate(),
	})
	return rp.serving.age(), encoded
}
