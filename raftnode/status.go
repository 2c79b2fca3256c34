package raftnode

import (
	"context"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/consensus"
)

// Status is what a node knows about itself and its cluster without asking other nodes.
type Status struct {
	ID, ClusterID string
	// Role is "leader", "follower", "candidate", "waiting" for a new directory
	// that is not bound to a cluster yet, or "stopped".
	Role string
	// Leader is the id of the leader, empty if unknown.
	Leader string
	Term   uint64
	// CommitIndex is the last log index that the node knows to be committed, LastIndex the last
	// one in its log, AppliedIndex the last one that it has applied. Invariant: AppliedIndex <=
	// CommitIndex.
	CommitIndex, LastIndex, AppliedIndex uint64
	Revision                             catalog.Revision
	// LastContact is when the node last received a message from the leader; zero at the leader,
	// and if it received none.
	LastContact time.Time
	Members     []MemberStatus
	// Health lists the current faults; empty if there are none.
	Health []HealthIssue
	// SnapshotsInstalled counts the snapshots received from a leader since the start.
	SnapshotsInstalled int64
}

// MemberStatus is a node of the latest configuration.
type MemberStatus struct {
	ID       string
	Suffrage string // "voter" or "non-voter"
	Leader   bool
	RaftAddr string
}

// HealthIssue is one fault: a Code and a Message for an operator. The code is a name of the
// error table, such as NO_SPACE or DISK_STALLED, or STOPPED, REMOVED, NO_LEADER, TASK_FAILED,
// FOLLOWER_STALLED, COMMIT_STALLED, DUPLICATE_CLUSTER, CERTIFICATE,
// SNAPSHOT_DAMAGED, SNAPSHOT_FAILED or TOO_MANY_CLIENTS.
type HealthIssue = consensus.Condition

// Status returns the node's status. It never blocks on a disk or a peer.
func (n *Node) Status() Status {
	r := n.replica.Status()
	s := Status{
		ID: n.cfg.ID, ClusterID: n.replica.ClusterID(),
		Role: r.Role, Leader: r.Leader, Term: r.Term, LastContact: r.LastContact, SnapshotsInstalled: r.SnapshotsInstalled,
		Revision: n.fsm.State().Revision(), AppliedIndex: n.fsm.Index(), LastIndex: r.Last, Health: n.health(),
	}
	// A follower learns the commit index from the leader, and a removed node does not learn it.
	// Applied entries are committed in any case.
	s.CommitIndex = max(s.AppliedIndex, r.Commit)
	if r.Role == "leader" && n.leading() == nil {
		s.Role = "follower" // it leads but does not serve yet
	}
	for _, v := range r.Members {
		m := MemberStatus{ID: v.ID, Suffrage: "non-voter", Leader: v.ID == s.Leader, RaftAddr: n.replica.Address(v)}
		if v.Voter {
			m.Suffrage = "voter"
		}
		s.Members = append(s.Members, m)
	}
	return s
}

// health returns the current faults.
func (n *Node) health() []HealthIssue {
	var out []HealthIssue
	if err := n.Err(); err != nil {
		out = append(out, HealthIssue{Code: "STOPPED", Message: err.Error()})
	}
	out = append(out, n.replica.Conditions()...)
	if d := n.diverged.Load(); d != nil {
		out = append(out, HealthIssue{Code: catalog.ErrDiverged.String(), Message: d.String()})
	}
	if split := n.split.Load(); split != nil {
		out = append(out, HealthIssue{Code: catalog.ErrDiverged.String(), Message: *split})
	}
	if l := n.leading(); l != nil {
		if what := l.clock.fault(); what != "" {
			out = append(out, HealthIssue{Code: catalog.ErrClockJump.String(), Message: what})
		}
	}
	if n.cfg.TLS != nil {
		if p := n.cfg.TLS.Problem(n.cfg.APIAddr, n.cfg.HTTPAddr); p != "" {
			out = append(out, HealthIssue{Code: "CERTIFICATE", Message: p})
		}
	}
	out = append(out, n.quotaHealth(n.fsm.State())...)
	out = append(out, stateHealth(n.fsm.State())...)
	for _, err := range n.taskErrors.all() {
		out = append(out, HealthIssue{Code: "TASK_FAILED", Message: err})
	}
	return out
}

// Isolated returns an error if new writes may not reach this node: catalog.ErrDiverged while it
// is fenced, and catalog.ErrUnavailable if it has ended, was removed, or has had no contact with
// a leader for several election timeouts.
func (n *Node) Isolated() error {
	if err := n.Err(); err != nil {
		return unavailable("node %s has ended: %s", n.cfg.ID, err)
	}
	if err := n.excluded(); err != nil {
		return err
	}
	if why := n.replica.Isolated(); why.Code != "" {
		return unavailable("%s", why.Message)
	}
	return nil
}

// ElectionTimeout returns Config.HeartbeatTimeout plus the time that the measured disk and network
// latencies add to an election. Timeouts of calls that need a majority should be a multiple of it.
func (n *Node) ElectionTimeout() time.Duration { return n.replica.ElectionTimeout() }

// LacksMajority reports whether this node has no leader only because too few other nodes answer
// it. It can then only wait for them.
func (n *Node) LacksMajority() bool { return n.excluded() == nil && n.replica.LacksMajority() }

// excluded returns an error if this node must not serve its state, because it is fenced or no
// longer a member of the cluster.
func (n *Node) excluded() error {
	if d := n.diverged.Load(); d != nil {
		return d.err()
	}
	if why := n.replica.Removed(); why != "" {
		return unavailable("%s", why)
	}
	return nil
}

// Ready returns nil once this node has applied every entry that was committed at the time of the
// call. Otherwise the error says why the node does not serve: it was removed, is fenced or has
// ended, its disk takes no writes, no leader is known, or ctx ended first.
func (n *Node) Ready(ctx context.Context) error {
	switch s := n.replica.Status(); {
	case n.Err() != nil:
		return n.Err()
	case s.Held:
		return unavailable("the disk takes no writes")
	case s.Leader == "":
		return unavailable("no leader is known")
	}
	_, err := n.Read(ctx, Linearizable)
	return err
}
