package raftnode

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/consensus"
	"github.com/stavedb/stave/snapshots"
)

// Membership changes are made at the leader; elsewhere they fail with
// ErrNotLeader.

// requireLeader returns the term in which this node serves as leader, or an error if it does
// not.
func (n *Node) requireLeader() (*leadership, error) {
	if err := n.Err(); err != nil {
		return nil, err
	}
	l := n.leading()
	if l == nil {
		return nil, n.notLeader()
	}
	return l, nil
}

// AddMember adds a node as non-voter. The node must run at the raft address and answer with
// the id. It takes part once it learns that it was added. Adding a member again at its
// address changes nothing. A known id with another data directory is refused: remove the
// member first.
func (n *Node) AddMember(ctx context.Context, id, raftAddr string) error {
	if _, err := n.requireLeader(); err != nil {
		return err
	}
	if !validID.MatchString(id) {
		return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf("node id %q: want 1 to 64 letters, digits, '.', '_' or '-'", id)}
	}
	if err := checkAdvertised("raft address", raftAddr); err != nil {
		return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: err.Error()}
	}
	return n.callError(n.replica.AddMember(ctx, id, raftAddr))
}

// catchUpTimeout is how long a promotion waits for the node to catch up.
const catchUpTimeout = 5 * time.Second

// PromoteMember makes a non-voter a voter. The node must have announced itself and applied
// everything that the leader had applied at the time of the call. Otherwise the next failure
// could leave a majority that has to wait for this node. PromoteMember waits five seconds for
// that: ErrUnavailable says that the node does not answer or has not announced itself, and
// ErrBusy that it is still catching up.
func (n *Node) PromoteMember(ctx context.Context, id string) error {
	l, err := n.requireLeader()
	if err != nil {
		return err
	}
	if m, known := n.replica.Member(id); !known || m.Voter {
		return n.callError(n.replica.PromoteMember(id)) // an error if it is unknown
	}
	// The node's disk may have failed since the last entry: the node must store another one
	// first.
	if _, err := n.proposeFenced(ctx, l, catalog.Checksum{}); err != nil {
		return err
	}
	if err := n.caughtUp(ctx, id); err != nil {
		return err
	}
	return n.callError(n.replica.PromoteMember(id))
}

// caughtUp waits until a member has applied everything that this node has applied now, and
// has announced itself.
func (n *Node) caughtUp(ctx context.Context, id string) error {
	want := n.fsm.Index()
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout+n.replica.Slack())
	defer cancel()
	var last MemberAnswer
	for {
		a := n.AskMembers(ctx)[id]
		if a.Reachable {
			last = a
		}
		applied := last.Reachable && last.Index >= want
		if m, ok := n.fsm.State().Member(id); applied && ok && m.Build != "" {
			return nil
		}
		if n.pause(ctx) == nil {
			continue
		}
		switch err := n.Err(); {
		case err != nil:
			return err
		case !last.Reachable:
			return unavailable("node %s does not answer", id)
		case applied:
			return unavailable("node %s has not announced itself yet", id)
		}
		return &catalog.Error{
			Code: catalog.ErrBusy, Limit: want, Size: last.Index,
			Message: fmt.Sprintf("node %s has applied the log up to index %d of %d and is still catching up", id, last.Index, want),
		}
	}
}

// RemoveMember takes a node out of the cluster. After an error it can be called again to
// finish the removal. A leader cannot remove itself: it hands leadership over and returns a
// *NotLeaderError that names the new leader, which can remove it.
func (n *Node) RemoveMember(ctx context.Context, id string) error {
	l, err := n.requireLeader()
	if err != nil {
		return err
	}
	_, known := n.replica.Member(id)
	switch members := n.replica.Members(); {
	case known && len(members) == 1:
		return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: "node " + id + " is the only member"}
	case known && id == n.cfg.ID && len(consensus.Voters(members)) == 1:
		return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: "node " + id + " is the only voter: promote another one first"}
	case known && id == n.cfg.ID:
		if err := n.TransferLeadership(ctx, ""); err != nil && n.leading() == l {
			return unavailable("node %s leads and cannot hand leadership over before it is removed: %s", id, err)
		}
		return n.notLeader()
	}
	// An interrupted removal leaves only the member's record in the state.
	if _, left := n.fsm.State().Member(id); known || !left {
		if err := n.replica.RemoveMember(id); err != nil {
			return n.callError(err)
		}
	}
	_, err = n.proposeFenced(ctx, l, catalog.ForgetMember{NodeID: id})
	n.nextChanges.Store(nil) // it may name this member
	if err != nil && known {
		return partlyApplied("node %s was removed, but its member record may remain; repeat the removal: %s", id, err)
	}
	return err
}

// TransferLeadership hands leadership to the voter id or, if id is empty, to the first voter
// that has every entry. When it returns nil, that voter leads. It serves once it has opened
// its term.
func (n *Node) TransferLeadership(ctx context.Context, id string) error {
	if _, err := n.requireLeader(); err != nil || id == n.cfg.ID {
		return err
	}
	return n.callError(n.replica.TransferLeadership(ctx, id))
}

// Snapshot reads the state at a level, writes a snapshot of it to w and returns it. The
// context bounds the read, not the writing. Without a majority only Stale and AtLeast work.
// They write what this node has applied, which is nearly everything that is left if all other
// voters are lost. A node that was restarted without a majority has not applied the end of
// its log and returns ErrUnavailable: use ReplayDir, which includes it. Other errors are those
// of Read and of w.
func (n *Node) Snapshot(ctx context.Context, level Level, w io.Writer) (*catalog.State, error) {
	if from, to := n.replica.Unapplied(); to > 0 && level.kind != levelLinearizable {
		return nil, unavailable("the state of node %s lacks entries %d to %d of its log, which may be acknowledged writes, until there is a leader; "+
			"if there will be none, stop the node, and 'stave snapshot save FILE --data-dir %s' writes them as well", n.cfg.ID, from, to, n.cfg.Dir)
	}
	st, err := n.Read(ctx, level)
	if err != nil {
		return nil, err
	}
	if err := snapshots.Write(w, snapshots.Content{State: st.WithoutRestore()}); err != nil {
		return nil, fmt.Errorf("write snapshot: %w", err)
	}
	return st, nil
}
