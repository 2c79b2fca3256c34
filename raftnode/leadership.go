package raftnode

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/protocol/sizing"
	"github.com/stavedb/stave/raftnode/internal/writequeue"
)

// leadership represents one term in which this node serves as leader. It starts when the term's
// NewTerm command is applied. After a restore, the term continues with a copy of this struct for
// the new incarnation.
type leadership struct {
	term  uint64
	fence state.Fence
	clock *termClock
	ended <-chan struct{} // closed when the term ends
	// outcomeDeadline returns when the commands of an ended term stop waiting for their outcomes. They share it, because
	// a caller of Node.Begin waits for one batch after another.
	outcomeDeadline func() time.Time
	// packer batches the commands of this term. Each term has its own packer, so that commands from
	// different terms never share an entry.
	packer *writequeue.Packer
	sizes  *sizing.Sizes
	next   chan *leadership // receives the new leadership after a restore (capacity 1)
}

// envelope returns env stamped with the leader's clocks.
func (l *leadership) envelope(env state.Envelope) state.Envelope {
	env.Lease, env.Wall = l.clock.now()
	return env
}

// leaderDuties opens each term that this node wins, and runs the leader tasks until it ends.
type leaderDuties struct {
	*core
	role       *role
	proposer   *proposer
	reporter   *reporter
	announcer  *announcer
	comparer   *comparer
	membership *membership
	restorer   *restorer
	history    *watch.History

	taskErrors taskErrors
}

// lead serves as leader and runs the leader tasks until ctx is canceled at the end of the term. If
// openTerm keeps failing, the replica transfers leadership.
func (d *leaderDuties) lead(ctx context.Context, term uint64) {
	l, err := d.openTerm(ctx, term)
	for err != nil {
		d.log.Debug("failed to open term; retrying", "term", term, "error", err)
		if d.pause(ctx) != nil {
			return
		}
		l, err = d.openTerm(ctx, term)
	}

	stop := context.AfterFunc(ctx, l.packer.Close)
	defer stop()

	d.role.startLeading(l)
	d.log.Debug("serving as leader", "term", l.term, "coordinator_epoch", l.fence.Coordinator, "incarnation",
		l.fence.Incarnation)
	for l != nil {
		l = d.runTasks(ctx, l)
	}

	d.log.Debug("no longer the leader", "term", term)
	d.role.stopLeading()
	d.taskErrors.Clear()
	d.membership.clearOutlook()
}

// runTasks runs the leader tasks until the term ends or a restore starts a new incarnation. After a
// restore, it returns the leadership for the new incarnation. Decisions made by the old tasks must
// not take effect in that incarnation.
func (d *leaderDuties) runTasks(ctx context.Context, l *leadership) (next *leadership) {
	own, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { // do not wait for the first tick
		reports := d.reporter.queryReports(own)
		d.reporter.compareClocks(l, reports)
	})
	for _, t := range d.leaderTasks() {
		running.Go(func() { d.runTask(own, l, t) })
	}

	select {
	case next = <-l.next:
	case <-ctx.Done():
	}

	cancel()
	running.Wait()
	return next
}

// newLeadership creates the leadership for a term, using the fence and clocks of the current state.
func (p *proposer) newLeadership(ctx context.Context, term uint64) *leadership {
	c := p.fsm.State().Cluster()
	return &leadership{
		term:   term,
		fence:  p.currentFence(),
		clock:  newTermClock(p.cfg.Clock, c.Clocks),
		ended:  ctx.Done(),
		packer: writequeue.NewPacker(p.replica, p.inFlight, p.recorder),
		sizes:  &sizing.Sizes{},
		next:   make(chan *leadership, 1),

		outcomeDeadline: sync.OnceValue(func() time.Time { return time.Now().Add(outcomeTimeout) }),
	}
}

// openTerm commits a NewTerm command. If the cluster has no incarnation yet, it also activates the
// first one.
func (d *leaderDuties) openTerm(ctx context.Context, term uint64) (*leadership, error) {
	if _, err := d.proposer.proposeUnfenced(ctx, state.NewTerm{Term: term, Leader: d.cfg.ID}); err != nil {
		return nil, err
	}
	if d.fsm.State().Incarnation().IsZero() {
		first := nextIncarnation(catalog.Incarnation{}, catalog.Millis(d.cfg.Clock.Wall().UnixMilli()))
		begin := state.ActivateIncarnation{ClusterID: d.replica.GroupID(), Incarnation: first}
		begin.AwaitRestore = d.reporter.anyAwaitsRestore(ctx)
		begin.Level = d.membership.initialLevel(ctx)
		begin.Operators = d.cfg.InitialOperators
		if _, err := d.proposer.proposeUnfenced(ctx, begin); err != nil {
			return nil, err
		}
	}

	// Clients that discover this leader must also be able to find its addresses.
	if a := d.announcer.announcement(); !d.announcer.isAnnounced(a) {
		if _, err := d.proposer.proposeUnfenced(ctx, a); err != nil {
			d.log.Debug("failed to announce member; retrying", "error", err) // retried by keepAnnounced
		}
	}
	if d.fsm.State().Cluster().Term != term || ctx.Err() != nil {
		return nil, &catalog.NotLeaderError{}
	}
	return d.proposer.newLeadership(ctx, term), nil
}

// nextIncarnation returns an incarnation greater than prev. If the clocks are correct, it is also
// greater than every earlier incarnation of the cluster.
func nextIncarnation(prev catalog.Incarnation, wall catalog.Millis) catalog.Incarnation {
	var b [8]byte
	rand.Read(b[:]) // crypto/rand never fails
	return catalog.Incarnation{
		Number: max(prev.Number+1, uint64(max(wall, 0))),
		Random: binary.BigEndian.Uint64(b[:]),
	}
}

func (l *leadership) fenced(cmd catalog.Command) Submission {
	return Submission{Envelope: state.Envelope{Fence: catalog.Some(l.fence)}, Command: cmd}
}

// clocksAfter returns the clocks that st will have after the next command in this term.
func (l *leadership) clocksAfter(st *state.State) catalog.Clocks {
	return state.ClocksAfter(st.Cluster().Clocks, l.envelope(state.Envelope{}))
}

// Leader returns the leader's ID, or an empty string if the leader is unknown.
func (n *Node) Leader() string { return n.replica.Leader() }

// Leads reports whether this node is the leader and has applied everything that was committed
// before its term.
func (n *Node) Leads() bool { return n.role.isLeading() }
