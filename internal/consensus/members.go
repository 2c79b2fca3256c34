package consensus

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// Members returns the latest configuration that this replica knows.
func (r *Replica) Members() []Member {
	if i := r.current.Load(); i != nil {
		return i.members()
	}
	return nil
}

// Member returns the member with a node id.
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

func find(members []Member, match func(Member) bool) (Member, bool) {
	i := slices.IndexFunc(members, match)
	if i < 0 {
		return Member{}, false
	}
	return members[i], true
}

// Leader returns the node id of the leader; empty if this replica knows none.
func (r *Replica) Leader() string {
	i := r.current.Load()
	if i == nil {
		return ""
	}
	_, _, leader := i.view()
	m, _ := find(i.members(), func(m Member) bool { return m.Directory == leader })
	return m.ID
}

// Address returns the address of a member's raft port; empty if unknown.
func (r *Replica) Address(m Member) string { return r.book.peer(m).Addr }

// resolver implements raftnet.Resolver for a replica.
type resolver Replica

// Resolve implements raftnet.Resolver.
func (r *resolver) Resolve(directory string) (string, bool) {
	m, ok := find((*Replica)(r).Members(), func(m Member) bool { return m.Directory == directory })
	if !ok {
		m.Directory = directory
	}
	return r.book.resolve(m)
}

// Unreachable implements raftnet.Resolver.
func (r *resolver) Unreachable(directory, addr string) { r.book.unreachable(directory, addr) }

// leading returns the instance while this replica leads.
func (r *Replica) leading() (*instance, error) {
	i := r.current.Load()
	if i == nil || !r.terms.leads() {
		return nil, ErrNotLeader
	}
	return i, nil
}

// AddMember adds a node as non-voter. The node must run at the address and answer with the id. Adding a
// member again at its address changes nothing. A known id with another directory is refused, by raft too:
// the majorities before and after a change must overlap, which is not guaranteed if one directory
// replaces another in a single step.
func (r *Replica) AddMember(ctx context.Context, id, addr string) error {
	a, asked := r.askIdentity(ctx, addr)
	return r.changeMember(id, func(i *instance, m Member, known bool) error {
		switch {
		case known && r.Address(m) == addr:
			return nil
		case asked != nil && known:
			return invalid("node %s is a member already, at %s, not %s, where it does not answer: start it with its directory there, or run 'stave cluster remove %s' first",
				id, r.Address(m), addr, id)
		case asked != nil:
			return unavailable("node %s does not answer at %s: %s; start it first, it then waits to be added", id, addr, asked)
		case a.Node != id:
			return invalid("node %s answers at %s, not %s", a.Node, addr, id)
		case a.Cluster != "" && a.Cluster != r.ClusterID():
			return invalid("node %s at %s belongs to cluster %s, this is %s", id, addr, a.Cluster, r.ClusterID())
		case known && m.Directory != a.Directory:
			return invalid("node %s is a member already, with directory %s at %s; the one at %s has directory %s: run 'stave cluster remove %s' first",
				id, m.Directory, r.Address(m), addr, a.Directory, id)
		}
		// If all other members change their addresses now, they and the new member find each other by this
		// address.
		r.book.learn(a.Peer)
		if err := r.book.save(append(i.members(), Member{ID: id, Directory: a.Directory})); err != nil {
			return unavailable("add %s: %s", id, err)
		}
		if known {
			return nil
		}
		return configured(i.finish(i.raft.AddNonvoter(raft.ServerID(a.Directory), raft.ServerAddress(id), 0, enqueueTimeout)), "add "+id)
	})
}

// changeMember runs changes of the members one at a time, at the leader. It calls change with the member,
// if that is known. Raft also runs them one at a time, but accepts a change that was decided before the
// previous one: it would add a node again that was removed while its promotion waited.
func (r *Replica) changeMember(id string, change func(i *instance, m Member, known bool) error) error {
	select {
	case r.changing <- struct{}{}:
		defer func() { <-r.changing }()
	case <-time.After(enqueueTimeout):
		return errChanging
	}
	i, err := r.leading()
	if err != nil {
		return err
	}
	if err := i.awaitCommitted(); err != nil {
		return err
	}
	m, known := find(i.members(), func(m Member) bool { return m.ID == id })
	return change(i, m, known)
}

var errChanging = fmt.Errorf("another change of the members is under way: %w", ErrBusy)

// awaitCommitted waits until this leader has committed its whole log. Until then its latest configuration
// may still be replaced: an operator who deletes the directory of a removed node could destroy a voter.
func (i *instance) awaitCommitted() error {
	term, last := i.r.terms.term(), i.raft.LastIndex()
	for began := time.Now(); i.raft.CommitIndex() < last && i.r.terms.term() == term; {
		if time.Since(began) > max(enqueueTimeout, i.r.ElectionTimeout()) {
			return errChanging
		}
		if !i.r.Sleep(i.r.cfg.Timeout / 100) {
			break
		}
	}
	if term == 0 || i.r.terms.term() != term {
		return ErrNotLeader
	}
	return nil
}

// PromoteMember makes a non-voter a voter. The caller must make sure that it has caught up. The change is
// refused if too few of the resulting voters answer.
func (r *Replica) PromoteMember(id string) error {
	return r.changeMember(id, func(i *instance, m Member, known bool) error {
		if !known {
			return notMember(id)
		}
		if m.Voter {
			return nil
		}
		m.Voter = true
		if err := r.majorityOf(append(Voters(i.members()), m), "promote "+id); err != nil {
			return err
		}
		return configured(i.finish(i.raft.AddVoter(raft.ServerID(m.Directory), raft.ServerAddress(id), 0, enqueueTimeout)), "promote "+id)
	})
}

// RemoveMember takes another node out of the cluster. The node can be added again only with an empty
// directory. The change is refused if too few of the remaining voters answer.
func (r *Replica) RemoveMember(id string) error {
	return r.changeMember(id, func(i *instance, m Member, known bool) error {
		switch {
		case !known:
			return notMember(id)
		case id == r.cfg.ID:
			return invalid("node %s leads: transfer leadership before it is removed", id)
		}
		if m.Voter {
			left := slices.DeleteFunc(Voters(i.members()), func(o Member) bool { return o.Directory == m.Directory })
			if err := r.majorityOf(left, "remove "+id); err != nil {
				return err
			}
		}
		return r.remove(i, m)
	})
}

func (r *Replica) remove(i *instance, m Member) error {
	err := configured(i.finish(i.raft.RemoveServer(raft.ServerID(m.Directory), 0, enqueueTimeout)), "remove "+m.ID)
	if err == nil {
		r.mux.Disconnect(m.Directory)
	}
	return err
}

// majorityOf returns nil if a majority of the voters after a change answers and can write. Otherwise the
// change would never be committed, this replica would lose its leadership, and no other replica could
// repair the cluster.
func (r *Replica) majorityOf(voters []Member, change string) error {
	ctx, cancel := context.WithTimeout(r.Context(), askTimeout+r.Slack())
	defer cancel()
	unhealthy := slices.DeleteFunc(slices.Clone(voters), func(m Member) bool { return m.ID == r.cfg.ID })
	answers := r.Ask(ctx, voters, methodPosition, nil)
	for more := true; more; {
		if len(unhealthy) < len(voters)-len(voters)/2 {
			return nil
		}
		var a Answer
		var p position
		if a, more = <-answers; more && a.Err == nil && json.Unmarshal(a.Data, &p) == nil && !p.Held {
			unhealthy = slices.DeleteFunc(unhealthy, func(m Member) bool { return m.ID == a.Member.ID })
		}
	}
	names := make([]string, len(unhealthy))
	for i, m := range unhealthy {
		names[i] = m.ID
	}
	return invalid("%s is refused: of the %d voters that there would be, %s would not answer or cannot write, and the cluster could never write again; repair or remove those first",
		change, len(voters), strings.Join(names, ", "))
}

func notMember(id string) error { return invalid("node %s is not a member", id) }

// configured maps raft's error for a configuration change.
func configured(err error, what string) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrNotLeader):
		return ErrNotLeader
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return fmt.Errorf("%s: %w", what, ErrBusy)
	default: // includes errors of the log store, which may have written the entry
		return fmt.Errorf("%s: %w: %w", what, ErrOutcomeUnknown, err)
	}
}

// TransferLeadership hands leadership to a voter, or, if id is empty, to the first that has every entry.
// When it returns nil, that voter leads and this replica does not.
//
// Raft's own transfer is not used: if it is interrupted at the wrong moment, raft refuses every later
// entry. This transfer refuses entries with ErrNotLeader until the voter has all entries under way, for
// half an election timeout at most, and for the same time again while the voter is being elected.
func (r *Replica) TransferLeadership(ctx context.Context, id string) error {
	return r.transfer(ctx, id, func() bool { return true })
}

var errTransferUnneeded = errors.New("the transfer is no longer needed")

// transfer is TransferLeadership. It calls needed once the target has every entry.
func (r *Replica) transfer(ctx context.Context, id string, needed func() bool) error {
	i := r.current.Load()
	if i == nil || i.ledTerm() == 0 {
		return ErrNotLeader
	}
	voters, err := r.candidates(ctx, id)
	if err != nil {
		return err
	}
	if !i.pause(true) {
		return unavailable("leadership is being transferred already")
	}
	resume := sync.OnceFunc(func() { i.pause(false) })
	defer resume()
	term := i.ledTerm()
	target, err := r.transferTarget(ctx, i, voters, id)
	if err != nil {
		return err
	}
	if !needed() {
		return errTransferUnneeded
	}
	if err := i.trans.StartElection(target.Directory); err != nil {
		return unavailable("transfer leadership to %s: %s", target.ID, err)
	}
	ctx, cancel := context.WithTimeout(ctx, 2*r.ElectionTimeout())
	defer cancel()
	for began := time.Now(); ; {
		if time.Since(began) >= r.transferStep() { // the election is stuck, but may still succeed
			resume()
		}
		switch _, _, leader := i.view(); {
		case i.ledTerm() == term || leader == "":
		case leader == target.Directory:
			return nil
		default:
			return unavailable("transfer leadership to %s: %s was elected", target.ID, r.Leader())
		}
		if err := Sleep(ctx, r.cfg.Timeout/100); err != nil {
			return fmt.Errorf("transfer leadership to %s: %w: %w", target.ID, ErrOutcomeUnknown, err)
		}
	}
}

// transferStep limits each step of a leadership transfer: half of the configured timeout, plus the
// time that slow disks and links add to an election.
func (r *Replica) transferStep() time.Duration { return r.ElectionTimeout() - r.cfg.Timeout/2 }

// candidates returns the voters that may be the next leader: all of them, or the voter with an id. That
// voter must answer, because no entries are accepted while the transfer waits for it.
func (r *Replica) candidates(ctx context.Context, id string) ([]Member, error) {
	if id == "" {
		return Voters(r.Members()), nil
	}
	m, known := r.Member(id)
	switch {
	case !known:
		return nil, notMember(id)
	case !m.Voter:
		return nil, invalid("node %s is not a voter", id)
	}
	ctx, cancel := context.WithTimeout(ctx, r.transferStep())
	defer cancel()
	if _, err := r.Call(ctx, m, methodPosition, nil); err != nil && id != r.cfg.ID {
		return nil, unavailable("node %s does not answer", id)
	}
	return []Member{m}, nil
}

// transferTarget waits until one of the voters has every entry of this leader, for half an election
// timeout at most.
func (r *Replica) transferTarget(ctx context.Context, i *instance, voters []Member, id string) (Member, error) {
	ctx, cancel := context.WithTimeout(ctx, r.transferStep())
	defer cancel()
	// The log may grow until all proposals are answered. The wait is bounded, because a leader that
	// commits nothing must be replaced too.
	for began := time.Now(); i.pending.Load() > 0 && time.Since(began) < r.transferStep()/2; {
		if err := Sleep(ctx, time.Millisecond); err != nil {
			return Member{}, err
		}
	}
	for {
		round, cancel := context.WithTimeout(ctx, r.cfg.Timeout/10+r.Slack()) // a hanging voter must not delay the others
		for a := range r.Ask(round, voters, methodPosition, nil) {
			var p position
			switch {
			case a.Err != nil || json.Unmarshal(a.Data, &p) != nil:
			case p.Follows && p.Leader == r.DirectoryID() && p.Last >= i.raft.LastIndex() && p.LastTerm > 0:
				cancel()
				return a.Member, nil
			case !p.Follows && id != "":
				cancel()
				return Member{}, unavailable("node %s cannot lead now", id)
			}
		}
		cancel()
		if err := Sleep(ctx, time.Millisecond); err != nil {
			if id != "" {
				return Member{}, unavailable("node %s does not answer, or lacks entries", id)
			}
			return Member{}, unavailable("no other voter answers and has every entry")
		}
	}
}

// position is the end of a replica's log, and the leader that it follows.
type position struct {
	Follows        bool   // it follows a leader or looks for one, and may lead
	Held           bool   // its disk takes no writes
	Leader         string // directory id; empty: none is known
	Term           uint64
	Last, LastTerm uint64 // of the last entry; the term is 0 if raft has deleted that, see snapshotLog.GetLog
}

// position returns the present position of this replica.
func (i *instance) position() position {
	var p position
	p.Follows, p.Term, p.Leader = i.view()
	p.Follows = p.Follows && !i.r.terms.has(^fault(0))
	p.Held = i.r.terms.has(faultDisk)
	p.Last = i.raft.LastIndex()
	p.LastTerm, _ = i.r.termAt(p.Last)
	return p
}

// LogEnd returns term and index of the last entry of the log, 0 while no raft is open. It may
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
