package consensus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// Members returns the latest configuration that this replica knows.
func (r *Replica) Members() []Member {
	if i := r.current.Load(); i != nil {
		return i.members()
	}
	return nil
}

// Member returns the member with the given node ID.
func (r *Replica) Member(id string) (Member, bool) {
	return find(r.Members(), func(m Member) bool { return m.ID == id })
}

func hasMember(members []Member, directory string) bool {
	return slices.ContainsFunc(members, func(m Member) bool { return m.Directory == directory })
}

// Voters returns the members that vote.
func Voters(members []Member) []Member {
	return slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return !m.Voter })
}

// FailureTolerance returns how many of the working voters can fail before the quorum is lost.
func FailureTolerance(voters, working int) int { return max(0, working-voters/2-1) }

func find(members []Member, match func(Member) bool) (Member, bool) {
	i := slices.IndexFunc(members, match)
	if i < 0 {
		return Member{}, false
	}
	return members[i], true
}

// Leader returns the leader's node ID, or an empty string if the leader is unknown.
func (r *Replica) Leader() string {
	i := r.current.Load()
	if i == nil {
		return ""
	}
	_, _, leader := i.view()
	m, _ := i.member(leader)
	return m.ID
}

// Address returns a member's Raft address, or an empty string if it is unknown.
func (r *Replica) Address(m Member) string {
	if m.Directory == r.DirectoryID() {
		return r.cfg.Advertise // the address book only has what others have relayed
	}
	return r.addrs.peer(m).Addr
}

// requireLeader returns the instance if this replica is the leader, and ErrNotLeader
// otherwise.
func (r *Replica) requireLeader() (*instance, error) {
	i := r.current.Load()
	if i == nil || !r.terms.leads() {
		return nil, ErrNotLeader
	}
	return i, nil
}

// AddMember adds a node as a non-voter. The node must be running at addr, and its ID must match id.
// Adding an existing member at the same address has no effect.
//
// If a member with this ID exists but has a different directory, both this method and
// hashicorp/raft reject the change. The quorums before and after a change must overlap, which is
// not guaranteed if one directory replaces another in a single step (Raft dissertation, section
// 4.1).
func (r *Replica) AddMember(ctx context.Context, id, addr string) error {
	found, queryErr := r.queryIdentity(ctx, addr)
	return r.changeMember(id, func(i *instance, m Member, known bool) error {
		isSelf := id == r.cfg.ID && found.Directory == m.Directory
		identified := queryErr == nil || found.Directory == r.DirectoryID() // a node rejects its own query
		switch {
		case known && raftnet.SameAddr(r.Address(m), addr), known && isSelf:
			return nil
		case identified && found.Node != id:
			return invalid("found node %s at %s, expected node %s", found.Node, addr, id)
		case queryErr != nil && known:
			return invalid("node %s is already a member at %s and is not responding at %s; "+
				"start it there with its data directory, or run %s first",
				id, r.Address(m), addr, removeCommand(id))
		case queryErr != nil:
			return unavailable("node %s is not responding at %s: %s; start the node first, and it will wait to be added", id,
				addr, queryErr)
		case found.Cluster != "" && found.Cluster != r.GroupID():
			return invalid("node %s at %s belongs to cluster %s, not to this cluster (%s); "+
				"check the address, or start the node with an empty data directory",
				id, addr, found.Cluster, r.GroupID())
		case known && m.Directory != found.Directory:
			return invalid("node %s is already a member with directory %s at %s, but the node at %s has directory %s; "+
				"run %s first",
				id, m.Directory, r.Address(m), addr, found.Directory, removeCommand(id))
		}

		// Save the address first. If all other members moved to new addresses now, the saved
		// address would be their only way to find the new member.
		r.addrs.learn(found.Peer)
		if err := r.addrs.save(append(i.members(), Member{ID: id, Directory: found.Directory})); err != nil {
			return unavailable("add %s: %s", id, err)
		}
		if known {
			return nil
		}

		future := i.raft.AddNonvoter(raft.ServerID(found.Directory), raft.ServerAddress(id), 0, enqueueTimeout)
		return i.awaitConfigChange(future, "add "+id)
	})
}

// changeMember serializes membership changes on the leader. It passes the member, if known, to the
// change callback.
//
// The serialization in hashicorp/raft is not enough, because the library accepts a change that was
// decided before the previous change completed. For example, it would re-add a node that was
// removed while the node's promotion was waiting.
func (r *Replica) changeMember(id string, change func(i *instance, m Member, known bool) error) error {
	select {
	case r.changing <- struct{}{}:
		defer func() { <-r.changing }()
	case <-time.After(enqueueTimeout):
		return errChanging
	}

	i, err := r.requireLeader()
	if err != nil {
		return err
	}
	if err := i.awaitCommitted(); err != nil {
		return err
	}

	m, known := find(i.members(), func(m Member) bool { return m.ID == id })
	return change(i, m, known)
}

var errChanging = fmt.Errorf("another membership change is in progress: %w", ErrBusy)

// awaitCommitted waits until this leader has committed its entire log. Until then, the leader's
// latest configuration may still be rolled back. A node could then appear to be removed while it is
// still a voter, and an operator might delete its directory.
func (i *instance) awaitCommitted() error {
	term := i.replica.terms.term()
	last := i.raft.LastIndex()
	for start := time.Now(); i.raft.CommitIndex() < last && i.replica.terms.term() == term; {
		if time.Since(start) > max(enqueueTimeout, i.replica.ElectionTimeout()) {
			return errChanging
		}
		if !i.replica.Sleep(i.replica.cfg.Timeout / 100) {
			break
		}
	}

	if term == 0 || i.replica.terms.term() != term {
		return ErrNotLeader
	}
	return nil
}

// PromoteMember promotes a non-voter to voter. The caller must ensure that the member has caught
// up. The change is rejected unless a quorum of the resulting voters is healthy.
func (r *Replica) PromoteMember(id string) error {
	return r.changeMember(id, func(i *instance, m Member, known bool) error {
		if !known {
			return notMember(id)
		}
		if m.Voter {
			return nil
		}
		m.Voter = true
		if err := r.checkQuorum(append(Voters(i.members()), m), "promote "+id); err != nil {
			return err
		}
		future := i.raft.AddVoter(raft.ServerID(m.Directory), raft.ServerAddress(id), 0, enqueueTimeout)
		return i.awaitConfigChange(future, "promote "+id)
	})
}

// RemoveMember removes another node from the cluster. The change is rejected unless a quorum of the
// remaining voters is healthy.
func (r *Replica) RemoveMember(id string) error {
	return r.changeMember(id, func(i *instance, m Member, known bool) error {
		switch {
		case !known:
			return notMember(id)
		case id == r.cfg.ID:
			return invalid("node %s is the leader; transfer leadership before removing it", id)
		}

		if m.Voter {
			left := slices.DeleteFunc(Voters(i.members()), func(o Member) bool { return o.Directory == m.Directory })
			if err := r.checkQuorum(left, "remove "+id); err != nil {
				return err
			}
		}
		return r.remove(i, m)
	})
}

func (r *Replica) remove(i *instance, m Member) error {
	future := i.raft.RemoveServer(raft.ServerID(m.Directory), 0, enqueueTimeout)
	if err := i.awaitConfigChange(future, "remove "+m.ID); err != nil {
		return err
	}

	r.mux.Disconnect(m.Directory)
	return nil
}

// awaitConfigChange waits for the outcome of a configuration change.
func (i *instance) awaitConfigChange(future raft.Future, what string) error {
	err := i.awaitFuture(future)
	return configChangeError(err, what)
}

// checkQuorum takes the set of voters that would result from a membership change. It returns nil if
// a quorum of those voters is reachable and can write to disk. Without such a quorum, the change
// would never commit, this replica would lose leadership, and no other replica could repair the
// cluster.
func (r *Replica) checkQuorum(voters []Member, change string) error {
	ctx, cancel := context.WithTimeout(r.Context(), queryTimeout+r.Slack())
	defer cancel()

	unhealthy := slices.Clone(voters)
	for s := range r.QueryStatus(ctx, voters) {
		if !s.DiskBlocked {
			unhealthy = slices.DeleteFunc(unhealthy, func(m Member) bool { return m.ID == s.Member.ID })
		}
		if healthy := len(voters) - len(unhealthy); healthy > len(voters)/2 {
			return nil
		}
	}

	names := make([]string, len(unhealthy))
	for i, m := range unhealthy {
		names[i] = m.ID
	}

	return invalid("cannot %s: the cluster would have %d voters and would permanently lose its quorum because of "+
		"unreachable or unwritable nodes (%s); repair or remove them first",
		change, len(voters), strings.Join(names, ", "))
}

func notMember(id string) error { return invalid("node %s is not a member", id) }

// configChangeError translates the hashicorp/raft error for a configuration change.
func configChangeError(err error, what string) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrNotLeader):
		return ErrNotLeader
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return fmt.Errorf("%s: %w", what, ErrBusy)
	default: // includes log store errors, in which case the entry may have been written
		return fmt.Errorf("%s: %w: %w", what, ErrOutcomeUnknown, err)
	}
}
