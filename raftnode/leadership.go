package raftnode

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// leadership represents one term in which this node serves as leader. It starts when the term's
// NewTerm command is applied. After a restore, the term continues with a copy of this struct for
// the new incarnation.
type leadership struct {
	term  uint64
	fence state.Fence
	clock *termClock
	ended <-chan struct{} // closed when the term ends
	// packer batches the commands of this term. Each term has its own packer, so that commands from
	// different terms never share an entry.
	packer *packer
	next   chan *leadership // receives the new leadership after a restore (capacity 1)
}

// The leading method returns this node's current leadership, or nil if it is not serving as leader.
func (n *Node) leading() *leadership {
	l := n.current.Load()
	if l == nil {
		return nil
	}
	select {
	case <-l.ended:
		return nil
	default:
		return l
	}
}

// envelope returns env stamped with the leader's clocks.
func (l *leadership) envelope(env state.Envelope) state.Envelope {
	env.Lease, env.Wall = l.clock.now()
	return env
}

// lead serves as leader and runs the leader tasks until ctx is canceled at the end of the term. If
// openTerm keeps failing, the replica transfers leadership.
func (n *Node) lead(ctx context.Context, term uint64) {
	var l *leadership
	for l == nil {
		var err error
		l, err = n.openTerm(ctx, term)
		if err != nil {
			n.log.Debug("failed to open term; retrying", "term", term, "error", err)
			if n.pause(ctx) != nil {
				return
			}
		}
	}
	defer context.AfterFunc(ctx, l.packer.close)()

	n.current.Store(l)
	n.log.Debug("serving as leader", "term", l.term, "coordinator_epoch", l.fence.Coordinator, "incarnation",
		l.fence.Incarnation)
	for l != nil {
		l = n.runTasks(ctx, l)
	}

	n.log.Debug("no longer the leader", "term", term)
	n.current.Store(nil)
	n.taskErrors.Clear()
	n.outlook.Store(nil)
}

// runTasks runs the leader tasks until the term ends or a restore starts a new incarnation. After a
// restore, it returns the leadership for the new incarnation. Decisions made by the old tasks must
// not take effect in that incarnation.
func (n *Node) runTasks(ctx context.Context, l *leadership) (next *leadership) {
	own, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { n.compareClocks(l, n.queryReports(own, 0)) }) // do not wait for the first tick
	for _, t := range n.leaderTasks() {
		running.Go(func() { n.runTask(own, l, t) })
	}

	select {
	case next = <-l.next:
	case <-ctx.Done():
	}

	cancel()
	running.Wait()
	return next
}

// The restored method switches the leadership to the new incarnation after a restore, so that this
// node remains the leader.
func (n *Node) restored(l *leadership, fence state.Fence) {
	next := *l
	next.fence, next.next = fence, make(chan *leadership, 1)
	n.current.CompareAndSwap(l, &next) // no effect if the term has ended
	l.next <- &next
}

// newLeadership creates the leadership for a term, using the fence and clocks of the current state.
func (n *Node) newLeadership(ctx context.Context, term uint64) *leadership {
	c := n.fsm.State().Cluster()
	return &leadership{
		term: term, fence: n.currentFence(),
		clock: newTermClock(n.cfg.Clock, c.Clocks), ended: ctx.Done(), packer: &packer{n: n}, next: make(chan *leadership, 1),
	}
}

// currentFence returns the only fence that the current state accepts.
func (n *Node) currentFence() state.Fence {
	c := n.fsm.State().Cluster()
	return state.Fence{Incarnation: c.Incarnation.Number, Coordinator: c.Coordinator}
}

// openTerm commits a NewTerm command. If the cluster has no incarnation yet, it also activates the
// first one.
func (n *Node) openTerm(ctx context.Context, term uint64) (*leadership, error) {
	if _, err := n.proposeUnfenced(ctx, state.NewTerm{Term: term, Leader: n.cfg.ID}); err != nil {
		return nil, err
	}
	if n.fsm.State().Incarnation().IsZero() {
		first := nextIncarnation(catalog.Incarnation{}, catalog.Millis(n.cfg.Clock.Wall().UnixMilli()))
		begin := state.ActivateIncarnation{ClusterID: n.replica.ClusterID(), Incarnation: first, Level: n.initialLevel(ctx)}
		if _, err := n.proposeUnfenced(ctx, begin); err != nil {
			return nil, err
		}
	}

	// Clients that discover this leader must also be able to find its addresses.
	if a := n.announcement(); !n.announced(a) {
		if _, err := n.proposeUnfenced(ctx, a); err != nil {
			n.log.Debug("failed to announce member; retrying", "error", err) // retried by keepAnnounced
		}
	}
	if n.fsm.State().Cluster().Term != term || ctx.Err() != nil {
		return nil, &catalog.NotLeaderError{}
	}
	return n.newLeadership(ctx, term), nil
}

// nextIncarnation returns an incarnation greater than prev. If the clocks are correct, it is also
// greater than every earlier incarnation of the cluster.
func nextIncarnation(prev catalog.Incarnation, wall catalog.Millis) catalog.Incarnation {
	var b [8]byte
	rand.Read(b[:]) //nolint:errcheck // crypto/rand never fails
	return catalog.Incarnation{
		Number: max(prev.Number+1, uint64(max(wall, 0))),
		Random: binary.BigEndian.Uint64(b[:]),
	}
}

// proposeUnfenced proposes a command on behalf of a leader that is not serving yet. The clocks do
// not advance until the leader starts serving.
func (n *Node) proposeUnfenced(ctx context.Context, cmd catalog.Command) (catalog.Result, error) {
	l := n.newLeadership(ctx, 0)
	defer l.packer.close()
	o := n.submitLocal(ctx, l, []Submission{{Command: cmd}})[0]
	return o.Result, o.Err
}

// proposeFenced proposes a command that can take effect only in the term of the given leadership.
func (n *Node) proposeFenced(ctx context.Context, l *leadership, cmd catalog.Command) (catalog.Result, error) {
	o := n.submitLocal(ctx, l, []Submission{l.fenced(cmd)})[0]
	return o.Result, o.Err
}

func (l *leadership) fenced(cmd catalog.Command) Submission {
	return Submission{Envelope: state.Envelope{Fence: catalog.Some(l.fence)}, Command: cmd}
}

// clocksAfter returns the clocks that st will have after the next command in this term.
func (l *leadership) clocksAfter(st *state.State) catalog.Clocks {
	return state.ClocksAfter(st.Cluster().Clocks, l.envelope(state.Envelope{}))
}

// notLeader returns a *catalog.NotLeaderError that identifies the leader, if it is known.
func (n *Node) notLeader() error {
	id := n.Leader()
	if id == n.cfg.ID {
		id = ""
	}
	e := &catalog.NotLeaderError{Leader: id}
	if m, ok := n.fsm.State().Member(id); ok {
		e.Addr = m.APIAddr
	}
	return e
}

// Leader returns the leader's ID, or an empty string if the leader is unknown.
func (n *Node) Leader() string { return n.replica.Leader() }

// Leads reports whether this node is the leader and has applied everything that was committed
// before its term.
func (n *Node) Leads() bool { return n.leading() != nil }
