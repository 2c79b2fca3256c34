package raftnode

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"sync"

	"github.com/stavedb/stave/catalog"
)

// leadership is one term in which this node serves as leader, from the moment its NewTerm
// is applied. After a restore a copy of it continues in the new incarnation.
type leadership struct {
	term  uint64
	fence catalog.Fence
	clock *termClock
	ended <-chan struct{} // closed when the term is over
	// packer takes the commands of the term, so that commands of two terms never share an
	// entry.
	packer *packer
	next   chan *leadership // cap 1: the leadership that continues after a restore
}

// leading returns the term in which this node serves as leader, nil if it does not.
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

// envelope sets the clocks of a command's envelope to those of the leader.
func (l *leadership) envelope(env catalog.Envelope) catalog.Envelope {
	env.Lease, env.Wall = l.clock.now()
	return env
}

// lead serves as leader and runs the leader's tasks until ctx ends with the term. If the
// term cannot be opened, the replica hands leadership over.
func (n *Node) lead(ctx context.Context, term uint64) {
	var l *leadership
	for l == nil {
		var err error
		if l, err = n.openTerm(ctx, term); err != nil {
			n.log.Debug("term not opened, trying again", "term", term, "error", err)
			if n.pause(ctx) != nil {
				return
			}
		}
	}
	defer context.AfterFunc(ctx, l.packer.end)()
	n.current.Store(l)
	n.log.Debug("serving as leader", "term", l.term, "coordinator_epoch", l.fence.Coordinator, "incarnation", l.fence.Incarnation)
	for l != nil {
		l = n.runTasks(ctx, l)
	}
	n.log.Debug("no longer the leader", "term", term)
	n.current.Store(nil)
	n.taskErrors.Clear()
	n.nextChanges.Store(nil)
}

// runTasks runs the leader's tasks until the term ends or a restore begins a new
// incarnation. After a restore it returns the leadership in the new incarnation, in which
// decisions of the old tasks must not take effect.
func (n *Node) runTasks(ctx context.Context, l *leadership) (next *leadership) {
	own, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { n.compareClocks(l, n.askReports(own, 0)) }) // at once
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

// restored makes this node continue as leader of a restored state.
func (n *Node) restored(l *leadership, fence catalog.Fence) {
	next := *l
	next.fence, next.next = fence, make(chan *leadership, 1)
	n.current.CompareAndSwap(l, &next) // not if the term has ended
	l.next <- &next
}

// newLeadership returns the leadership of a term, with the fence and the clocks of the
// current state.
func (n *Node) newLeadership(ctx context.Context, term uint64) *leadership {
	c := n.fsm.State().Cluster()
	return &leadership{
		term: term, fence: n.currentFence(),
		clock: newTermClock(n.cfg.Clock, c.Clocks), ended: ctx.Done(), packer: &packer{n: n}, next: make(chan *leadership, 1),
	}
}

// currentFence returns the only fence that the current state accepts.
func (n *Node) currentFence() catalog.Fence {
	c := n.fsm.State().Cluster()
	return catalog.Fence{Incarnation: c.Incarnation.Number, Coordinator: c.Coordinator}
}

// openTerm commits NewTerm, and an incarnation if the cluster has none.
func (n *Node) openTerm(ctx context.Context, term uint64) (*leadership, error) {
	if _, err := n.proposeUnfenced(ctx, catalog.NewTerm{Term: term, Leader: n.cfg.ID}); err != nil {
		return nil, err
	}
	if n.fsm.State().Incarnation().IsZero() {
		first := nextIncarnation(catalog.Incarnation{}, catalog.Millis(n.cfg.Clock.Wall().UnixMilli()))
		begin := catalog.ActivateIncarnation{ClusterID: n.replica.ClusterID(), Incarnation: first, Level: catalog.FirstLevel}
		if _, err := n.proposeUnfenced(ctx, begin); err != nil {
			return nil, err
		}
	}
	// Clients that learn of this leader must also find its addresses.
	if a := n.announcement(); !n.announced(a) {
		if _, err := n.proposeUnfenced(ctx, a); err != nil {
			n.log.Debug("announcement not taken yet", "error", err) // keepAnnounced tries again
		}
	}
	if n.fsm.State().Cluster().Term != term || ctx.Err() != nil {
		return nil, &NotLeaderError{}
	}
	return n.newLeadership(ctx, term), nil
}

// nextIncarnation returns an incarnation above prev and, if the clocks are right, above
// every earlier one of the cluster.
func nextIncarnation(prev catalog.Incarnation, wall catalog.Millis) catalog.Incarnation {
	var b [8]byte
	rand.Read(b[:]) //nolint:errcheck // crypto/rand never fails
	return catalog.Incarnation{
		Number: max(prev.Number+1, uint64(max(wall, 0))),
		Random: binary.BigEndian.Uint64(b[:]),
	}
}

// proposeUnfenced proposes a command of the leader before it serves. The clocks do not
// advance until then.
func (n *Node) proposeUnfenced(ctx context.Context, cmd catalog.Command) (catalog.Result, error) {
	o := n.submitLocal(ctx, n.newLeadership(ctx, 0), []Submission{{Command: cmd}})[0]
	return o.Result, o.Err
}

// proposeFenced proposes a command that takes effect only in the term it was decided in.
func (n *Node) proposeFenced(ctx context.Context, l *leadership, cmd catalog.Command) (catalog.Result, error) {
	o := n.submitLocal(ctx, l, []Submission{l.fenced(cmd)})[0]
	return o.Result, o.Err
}

func (l *leadership) fenced(cmd catalog.Command) Submission {
	return Submission{Envelope: catalog.Envelope{Fence: catalog.Some(l.fence)}, Command: cmd}
}
