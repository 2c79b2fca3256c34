package raftnode

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/snapshots"
)

// publisher passes the events of applied commands to the watch history, and passes znode events to
// the ZnodeFeed. The history does not retain znode events, because ZooKeeper clients never resume
// from a revision.
type publisher struct {
	*watch.History
	znodes *ZnodeFeed
	urgent *urgentElections
	state  func() *state.State // returns the state that the events led to
}

// Publish implements fsm.Publisher.
func (p publisher) Publish(rev catalog.Revision, events []*catalog.Event) {
	p.znodes.publish(p.state(), events)
	for _, e := range events {
		e.Znodes = nil
	}
	events = slices.DeleteFunc(events, func(e *catalog.Event) bool { return len(e.Changes) == 0 })
	p.History.Publish(rev, events)
	p.urgent.wakeIfFailingOver()
	p.znodes.awaitRoom()
}

// Reset implements fsm.Publisher.
func (p publisher) Reset(
	inc catalog.Incarnation, rev catalog.Revision, events []*catalog.Event, earlier *snapshots.Summary,
) {
	p.znodes.reset(p.state())
	p.History.Reset(inc, rev, events, earlier)
}

// maxZnodeWait is how long a full ZnodeFeed delays the state machine before it fails.
const maxZnodeWait = time.Second

var (
	errSnapshotInstalled = errors.New("the node installed a snapshot, which skipped znode events")
	errZnodeBacklog      = errors.New("too many znode events were waiting to be delivered")
	// maxZnodeBacklog limits the size, in bytes, of the undelivered events in a ZnodeFeed.
	maxZnodeBacklog = knob.New[int64]("raftnode.maxZnodeBacklog", 32<<20, 4<<10)
)

// ZnodeFeed delivers successive states of a node, each with the znode events that occurred since
// the previous state. A node has one feed, which is read by the ZooKeeper listener. The feed's
// methods must not be called concurrently.
type ZnodeFeed struct {
	published chan struct{}

	mu sync.Mutex // protects the fields below
	// state is the latest state.
	state *state.State
	// events occurred since the last state was delivered.
	events [][]znode.Event
	size   int64
	// drained, if not nil, is closed when the events are delivered or discarded.
	drained chan struct{}
	// following is set while events are being collected. Start sets the flag, and an
	// error clears it until the next Start.
	following bool
	err       error
}

// ZnodeFeed returns the node's feed. The feed collects no events until its Start method is called.
func (n *Node) ZnodeFeed() *ZnodeFeed { return &n.znodes }

// Start discards all earlier events and errors, and returns the current state.
func (f *ZnodeFeed) Start() *state.State {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.drain()
	f.following = true
	f.err = nil
	return f.state
}

// Next waits for a newer state and returns it. It also returns the znode events that occurred since
// the previous state, grouped by command. Next fails if ctx is done, or if events were skipped
// because of a snapshot, a restore or a slow reader. Call Start to continue after an error.
func (f *ZnodeFeed) Next(ctx context.Context) (st *state.State, events [][]znode.Event, err error) {
	select {
	case <-f.published:
	case <-ctx.Done():
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if ctx.Err() != nil {
		f.fail(context.Cause(ctx))
	}
	events = f.drain()
	return f.state, events, f.err
}

func (f *ZnodeFeed) publish(st *state.State, events []*catalog.Event) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if old := f.state.Incarnation(); !old.IsZero() && old != st.Incarnation() {
		f.fail(&catalog.RestoredError{Incarnation: st.Incarnation()})
	}

	for _, event := range events {
		if !f.following || len(event.Znodes) == 0 {
			continue
		}
		f.events = append(f.events, event.Znodes)
		f.size += state.EventSize(event)
	}
	f.advance(st)
}

// awaitRoom waits for the reader if the backlog is full. Failing at once would let a burst of writes
// from one client disconnect all ZooKeeper clients.
func (f *ZnodeFeed) awaitRoom() {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.size <= maxZnodeBacklog.Get() {
		return
	}

	drained := make(chan struct{})
	f.drained = drained
	f.mu.Unlock()

	select {
	case <-drained:
	case <-time.After(maxZnodeWait):
	}

	f.mu.Lock()
	if f.size > maxZnodeBacklog.Get() {
		f.fail(errZnodeBacklog)
	}
}

func (f *ZnodeFeed) reset(st *state.State) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.fail(errSnapshotInstalled)
	f.advance(st)
}

func (f *ZnodeFeed) fail(err error) {
	f.drain()
	f.following = false
	f.err = err
}

// drain removes and returns the undelivered events.
func (f *ZnodeFeed) drain() (events [][]znode.Event) {
	if f.drained != nil {
		close(f.drained)
	}
	events = f.events
	f.events = nil
	f.size = 0
	f.drained = nil
	return events
}

func (f *ZnodeFeed) advance(st *state.State) {
	f.state = st
	select {
	case f.published <- struct{}{}:
	default:
	}
}
