package raftnode

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/consensus"
	"github.com/stavedb/stave/internal/msgpack"
)

// memberView is a member as the leader sees it.
type memberView struct {
	consensus.Member
	silent time.Duration // how long it has not answered; 0: it answers
	level  catalog.FeatureLevel
}

// nextRemoval returns the id of the voter to remove now, empty if none, and for each member that
// does not answer a sentence that says what happens to it and why. A voter is removed if it has not
// answered for RemoveAfter while at least as many other voters answer as the settings want, and a
// majority of the others in any case. So another voter must have taken its place first.
func nextRemoval(s catalog.MemberSettings, members []memberView) (remove string, next []string) {
	after := time.Duration(cmp.Or(s.RemoveAfter, catalog.DefaultRemoveAfter)) * time.Millisecond
	voters, answer, joins := 0, 0, "'stave server --join' on a new machine adds one"
	for _, m := range members {
		switch {
		case m.Voter && m.silent == 0:
			voters, answer = voters+1, answer+1
		case m.Voter:
			voters++
		case m.silent == 0:
			joins = m.ID + " answers and does not vote yet"
		}
	}
	wanted := max(int(s.Voters), (voters-1)/2+1) // of the others, a majority at least
	for _, m := range members {
		if m.silent == 0 {
			continue
		}
		what := ""
		switch {
		case !m.Voter:
			what = fmt.Sprintf("stays, as it does not vote; 'stave cluster remove %s' if it is permanently lost", m.ID)
		case s.Voters == 0:
			what = fmt.Sprintf("stays; 'stave cluster remove %s' if it is permanently lost, and 'stave cluster settings --voters N' lets the leader do that", m.ID)
		case answer < wanted:
			what = fmt.Sprintf("stays until %d other voters answer, now %d do; %s", wanted, answer, joins)
		case m.silent < after:
			what = fmt.Sprintf("is removed in %s", (after - m.silent).Round(time.Second))
		case remove != "":
			what = "is removed after " + remove
		default:
			remove, what = m.ID, "is being removed"
		}
		next = append(next, fmt.Sprintf("%s has not answered for %s and %s", m.ID, m.silent.Round(time.Second), what))
	}
	return remove, next
}

// nextLevel names the member that keeps the feature level of the cluster below the level that other
// members support; empty if there is none.
func nextLevel(members []memberView) string {
	var low, high memberView
	for i, m := range members {
		if i == 0 || m.level < low.level {
			low = m
		}
		if m.level > high.level {
			high = m
		}
	}
	if low.level == high.level {
		return ""
	}
	if low.level == 0 {
		return fmt.Sprintf("the feature level stays until %s has announced its own", low.ID)
	}
	return fmt.Sprintf("the feature level rises above %d when %s runs a newer build, as %s does with level %d", low.level, low.ID, high.ID, high.level)
}

// memberWatch is the leader task that polls the members.
type memberWatch struct {
	n    *Node
	lost map[string]catalog.Millis // by directory: the lease clock at the first poll that it did not answer
}

func (w *memberWatch) run(ctx context.Context, l *leadership) error {
	reports := w.n.askReports(ctx, 0)
	if ctx.Err() != nil {
		return ctx.Err() // the members did not have the time to answer
	}
	w.n.compareClocks(l, reports)
	now, _ := l.clock.now() // excludes the time in which this machine was suspended
	st, lost := w.n.fsm.State(), map[string]catalog.Millis{}
	var members []memberView
	for _, r := range reports {
		if _, known := w.n.replica.Member(r.ID); !known {
			continue // it was removed during the poll
		}
		m := memberView{Member: r.Member}
		if row, ok := st.Member(r.ID); ok {
			m.level = row.Level
		}
		if !r.Reachable {
			since, known := w.lost[r.Directory]
			if !known {
				since = now
			}
			lost[r.Directory], m.silent = since, max(time.Duration(now-since)*time.Millisecond, 1)
		}
		members = append(members, m)
	}
	w.lost = lost
	remove, next := nextRemoval(st.Cluster().Members, members)
	if level := nextLevel(members); level != "" {
		next = append(next, level)
	}
	w.n.nextChanges.Store(&next)
	if remove == "" {
		return nil
	}
	w.n.log.Warn("removing a member that does not answer", "member", remove)
	return w.n.RemoveMember(ctx, remove)
}

// NextChanges returns sentences about the changes that the leader will make to the cluster by
// itself, and about what prevents them. It waits for the leader for a second at most. It returns
// nil if there are none, or no answer.
func (n *Node) NextChanges(ctx context.Context) []string {
	if n.leading() != nil {
		if next := n.nextChanges.Load(); next != nil {
			return *next
		}
		return nil
	}
	leader, ok := n.replica.RemoteLeader()
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, membersTimeout+n.replica.Slack())
	defer cancel()
	data, err := leader.Call(ctx, methodNextChanges, nil)
	if err != nil {
		return nil
	}
	var next []string
	in := msgpack.NewDecoder(data)
	if nextChangesV1(in, &next); in.Finish() != nil {
		return nil
	}
	return next
}

func (n *Node) serveNextChanges(ctx context.Context, _ consensus.Member, _ []byte) ([]byte, error) {
	if n.leading() == nil {
		return nil, n.notLeader()
	}
	next := n.NextChanges(ctx)
	out := msgpack.NewEncoder(nil)
	nextChangesV1(out, &next)
	return out.Bytes(), out.Finish()
}

// nextChangesV1 encodes and decodes sentences. Frozen: peer protocol v1.
func nextChangesV1(c *msgpack.Codec, next *[]string) {
	msgpack.Slice(c, next, maxIssues, (*msgpack.Codec).String)
}
