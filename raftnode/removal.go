package raftnode

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/base/shellquote"
	"github.com/stavedb/stave/internal/consensus"
)

// restartTime is how long a member must be unreachable before its removal is suggested. During a rollout, it may be
// back by the time that the suggestion is read.
const restartTime = 2 * time.Minute

// memberView is a member as the leader sees it.
type memberView struct {
	consensus.Member
	unreachableFor time.Duration // how long the member has been unreachable, or 0 if it is reachable
	diskBlocked    bool
}

// nextRemoval returns the ID of the voter to remove now, if any. For each unreachable member, it
// also returns a message that explains what will happen to the member and why.
//
// A voter is removed once it has been unreachable for RemoveAfter. In addition, at least s.Voters
// voters must be reachable, and they must form a quorum after the removal. In practice, this means
// that a replacement voter must join first.
func nextRemoval(s catalog.MemberSettings, members []memberView) (remove string, next []PlannedChange) {
	after := time.Duration(cmp.Or(s.RemoveAfter, catalog.DefaultRemoveAfter)) * time.Millisecond
	voters := 0
	reachable := 0
	joins := "join a node on a new machine to add one"
	for _, m := range members {
		switch {
		case m.Voter && m.unreachableFor == 0:
			voters++
			reachable++
		case m.Voter:
			voters++
		case m.unreachableFor == 0:
			joins = m.ID + " is reachable but is not a voter yet"
		}
	}

	wanted := max(int(s.Voters), (voters-1)/2+1) // never fewer than a quorum of the remaining voters
	for _, m := range members {
		if m.unreachableFor == 0 {
			continue
		}

		what := ""
		needsOperator := !m.Voter || s.Voters == 0
		switch {
		case needsOperator && m.unreachableFor < restartTime:
			what = "may be restarting"
		case !m.Voter:
			what = fmt.Sprintf("will not be removed automatically because it is a non-voter; "+
				"run %s if it is permanently lost", shellquote.Stave("cluster remove", m.ID).Inline())
		case s.Voters == 0:
			what = fmt.Sprintf("will not be removed automatically; "+
				"if it is permanently lost, run %s, or %s to do without it, "+
				"or set the number of voters with 'stave cluster settings' to enable automatic removal",
				shellquote.Stave("replace", m.ID).Inline(), shellquote.Stave("cluster remove", m.ID).Inline())
		case reachable < wanted:
			what = fmt.Sprintf("will not be removed until %d other voters are reachable (currently %d); %s",
				wanted, reachable, joins)
		case m.unreachableFor < after:
			what = fmt.Sprintf("will be removed in %s", (after - m.unreachableFor).Round(time.Second))
		case remove != "":
			what = "will be removed after " + remove
		default:
			remove = m.ID
			what = "is being removed"
		}

		message := fmt.Sprintf("%s has been unreachable for %s and %s", m.ID, m.unreachableFor.Round(time.Second), what)
		next = append(next, PlannedChange{Unreachable: m.ID, Message: message})
	}
	return remove, next
}

// memberWatch is the leader task that follows the members' reports.
type memberWatch struct {
	*membership

	lost map[string]catalog.Millis // maps a directory ID to the lease clock reading when that member first missed a poll
}

func (w *memberWatch) run(ctx context.Context, l *leadership) error {
	reports := w.reporter.latestReports(ctx)
	w.reporter.compareClocks(l, reports)
	now, _ := l.clock.now() // excludes time during which this machine was suspended
	st := w.fsm.State()
	lost := map[string]catalog.Millis{}
	var members []memberView
	for _, r := range reports {
		m := memberView{Member: r.Member, diskBlocked: r.DiskBlocked}
		if !r.Reachable {
			since, known := w.lost[r.Directory]
			if !known {
				since = now
			}
			lost[r.Directory] = since
			m.unreachableFor = max(time.Duration(now-since)*time.Millisecond, 1) // 0 would mean reachable
		}
		members = append(members, m)
	}

	w.lost = lost
	remove, next := nextRemoval(st.Cluster().MemberSettings, members)
	if step := nextUpgradeStep(st, reports); step != "" {
		next = append(next, PlannedChange{Message: step})
	}

	w.outlook.Store(&outlook{Next: next, Tolerance: int32(tolerance(members))})
	if remove == "" {
		return nil
	}

	w.log.Warn("removing unreachable member", "member", remove)
	return w.removeMember(ctx, remove)
}

// tolerance returns the number of further voters that can fail before the quorum is lost.
func tolerance(members []memberView) int {
	voters, working := 0, 0
	for _, m := range members {
		if m.Voter {
			voters++
			if m.unreachableFor == 0 && !m.diskBlocked {
				working++
			}
		}
	}
	return consensus.FailureTolerance(voters, working)
}

// PlannedChange describes, for the operator, what the leader will do or is waiting for.
type PlannedChange struct {
	// Unreachable is the member whose absence is the reason, if any. It may have returned since the leader's last poll.
	Unreachable string
	Message     string
}

// outlook is the result of the leader's latest poll of the members. It is part of peer protocol v1.
type outlook struct {
	Next      []PlannedChange
	Tolerance int32
}

// clearOutlook discards the result of the last poll, after a change that makes it misleading.
func (ms *membership) clearOutlook() { ms.outlook.Store(nil) }

// NextChanges returns the membership changes that the leader will make
// automatically, anything that blocks those changes, and the next step of an upgrade. It waits about one
// second for the leader. It returns nil if no changes are pending or the leader does not respond.
func (n *Node) NextChanges(ctx context.Context) []PlannedChange {
	o, _ := n.membership.leaderOutlook(ctx)
	return o.Next
}

func (ms *membership) leaderOutlook(ctx context.Context) (o outlook, ok bool) {
	if own := ms.outlook.Load(); own != nil && ms.role.isLeading() {
		return *own, true
	}

	leader, ok := ms.replica.RemoteLeader()
	if !ok {
		return o, false
	}

	ctx, cancel := context.WithTimeout(ctx, membersTimeout+ms.replica.Slack())
	defer cancel()

	data, err := leader.Call(ctx, methodNextChanges, nil)
	if err != nil {
		return outlook{}, false
	}
	if err := codec.Unmarshal(data, &o); err != nil {
		return outlook{}, false
	}
	return o, true
}

func (ms *membership) serveNextChanges(context.Context, consensus.Member, []byte) ([]byte, error) {
	o := ms.outlook.Load()
	if o == nil || !ms.role.isLeading() {
		return nil, ms.notLeader()
	}
	return codec.Marshal(o)
}

// forgetRemoved deletes a member record left behind by an interrupted removal. The record would
// otherwise continue to limit the quota and the feature level. It also revokes the keys of removed members.
func (ms *membership) forgetRemoved(st *state.State, now catalog.Clocks) (catalog.Command, bool) {
	isMember := func(id string) bool {
		_, ok := ms.replica.Member(id)
		return ok
	}
	for m := range st.Members() {
		if !isMember(m.NodeID) {
			return state.ForgetMember{NodeID: m.NodeID}, false
		}
	}
	return st.DueKeyRevocation(now.Lease, isMember), false
}
