package raftnode

import (
	"context"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/consensus"
)

// Status is a node's local view of itself and its cluster.
type Status struct {
	ID, DirectoryID string
	// ClusterID survives restores. It is empty until the node has applied the creation of the cluster.
	ClusterID string
	// GroupID identifies the Raft group, which is new after a restore into new directories.
	GroupID string
	// Role is "leader", "follower", "candidate", "waiting" or "stopped". A node is "waiting" while
	// its directory is new and not yet bound to a cluster.
	Role string
	// Leader is the leader's ID, or empty if the leader is unknown.
	Leader string
	Term   uint64
	// CommitIndex is the highest log index that the node knows to be committed, LastIndex is the
	// last index in its log, and AppliedIndex is the last index that it has applied. AppliedIndex
	// never exceeds CommitIndex.
	CommitIndex, LastIndex, AppliedIndex uint64
	Revision                             catalog.Revision
	// LastContact is when the node last received a message from the leader. It is zero if the node
	// is the leader or has never received such a message.
	LastContact time.Time
	Members     []MemberStatus
	// Health lists the current health issues. It is empty if the node is healthy.
	Health []HealthIssue
	// SnapshotsInstalled is the number of snapshots received from a leader since the node started.
	SnapshotsInstalled int64
}

// MemberStatus describes a member of the latest configuration.
type MemberStatus struct {
	ID       string
	Suffrage string // "voter" or "non-voter"
	Leader   bool
	RaftAddr string
}

// HealthIssue describes a finding to the operator, as a Code and a Message. docs/reference/health.md lists the codes.
// Several issues can have the same code.
type HealthIssue = consensus.Condition

// Status returns the node's status. It never blocks on a disk or a peer.
func (n *Node) Status() Status {
	r := n.replica.Status()
	s := Status{
		ID: n.cfg.ID, ClusterID: n.State().Cluster().ID, GroupID: n.replica.GroupID(), DirectoryID: n.replica.DirectoryID(),
		Role: r.Role, Leader: r.Leader, Term: r.Term, LastContact: r.LastContact, SnapshotsInstalled: r.SnapshotsInstalled,
		Revision: n.fsm.State().Revision(), AppliedIndex: n.fsm.Index(), LastIndex: r.Last, Health: n.health.issues(),
	}

	// A follower learns the commit index from the leader, so its commit index can be out of date,
	// for example on a removed node. Applied entries are always committed.
	s.CommitIndex = max(s.AppliedIndex, r.Commit)
	if r.Role == "leader" && !n.Leads() {
		s.Role = "follower" // elected, but not serving yet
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

// ElectionTimeout returns Config.HeartbeatTimeout plus an allowance for the measured disk and
// network latencies. A call that requires a quorum should use a multiple of this value as its
// timeout.
func (n *Node) ElectionTimeout() time.Duration { return n.replica.ElectionTimeout() }

// LacksMajority reports whether the only reason this node has no leader is that it cannot reach a
// quorum. In that case, the node can only wait for the other nodes.
func (n *Node) LacksMajority() bool {
	return n.role.checkReadable() == nil && n.replica.LacksMajority()
}

// Ready returns nil once this node has applied every entry that was committed at the time of the
// call, provided that it may serve; see CheckServing. It does not wait if no leader is known or the
// node's state cannot advance.
func (n *Node) Ready(ctx context.Context) error {
	if err := n.Err(); err != nil {
		return err
	}
	if err := n.serving.checkCanAdvance(); err != nil {
		return err
	}
	if n.Leader() == "" {
		return unavailable("no leader is known")
	}

	if _, err := n.Read(ctx, Linearizable); err != nil {
		return err
	}
	n.serving.update() // the read has lowered the age
	return n.CheckServing()
}
