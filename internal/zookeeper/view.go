package zookeeper

import (
	"context"
	"errors"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/platform"
)

// view is the state that requests read. Watch events have been queued for all revisions up to this
// state, but not for any later revision.
type view struct {
	// state is nil while the node is not serving. No sessions are connected during that time.
	state *state.State
	// replaced is closed when the next view is published.
	replaced chan struct{}
}

func newView(st *state.State) *view { return &view{state: st, replaced: make(chan struct{})} }

var (
	errNotServing = errors.New("the node is not serving")
	errImporting  = errors.New("a migration from ZooKeeper has closed the port")
	errDetached   = errors.New("the session was closed, expired or moved to another connection")
)

// resubscribeInterval is the delay between attempts to follow the change stream.
const resubscribeInterval = 50 * time.Millisecond

// followChanges keeps the view up to date until the server is closed. The change stream fails if
// the node stops serving, the cluster was restored, or the server has fallen too far behind. In each
// case, all clients are disconnected and must reconnect.
func (s *Server) followChanges() {
	for {
		err := s.follow()
		closed := s.closeSessions(err)
		if closed > 0 && s.ctx.Err() == nil {
			s.log.Warn("closed all ZooKeeper connections", "connections", closed, "reason", err)
		}
		if err := platform.Sleep(s.ctx, resubscribeInterval); err != nil {
			return
		}
	}
}

func (s *Server) follow() error {
	if err := s.node.CheckServing(); err != nil {
		return err
	}

	ctx, cancel := s.node.WhileServing(s.ctx)
	defer cancel()

	feed := s.node.ZnodeFeed()
	current := feed.Start()
	s.publish(current, nil)
	for {
		st, events, err := feed.Next(ctx)
		if err != nil {
			return err
		}
		if s.acceptsSessions(current) && !s.acceptsSessions(st) {
			return errImporting // the importer changes znodes without events
		}
		current = st
		s.publish(current, events)
	}
}

// publish queues the watch events for the changes up to state st, and then makes st the current
// view.
func (s *Server) publish(st *state.State, events [][]znode.Event) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, command := range events {
		for _, e := range command {
			if e.Type != znode.SessionDetached {
				continue
			}
			if c := s.sessions[catalog.ClientID(e.Session)]; c != nil && !c.closing.Load() {
				delete(s.sessions, catalog.ClientID(e.Session))
				c.close(errDetached)
			}
		}
	}

	deliveries := s.watches.trigger(events)
	s.deliver(st, deliveries)
	close(s.view.replaced)
	s.view = newView(st)
}

// closeSessions stops serving and closes the connection of every session. It returns the number of
// connections that it closed.
func (s *Server) closeSessions(reason error) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := len(s.sessions)
	for _, c := range s.sessions {
		c.close(reason)
	}
	clear(s.sessions)
	close(s.view.replaced)
	s.view = newView(nil)
	return n
}

func (s *Server) currentView() *view {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.view
}

// withView calls f with the state of the view. No watch event is queued until f returns.
func (s *Server) withView(f func(*state.State)) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.view.state == nil {
		return errNotServing
	}
	f(s.view.state)
	return nil
}

// computeWithView is like Server.withView, but waits for a turn at the gate if f is heavy.
func (c *conn) computeWithView(heavy bool, f func(*state.State)) error {
	var viewErr error
	if err := c.compute(heavy, func() { viewErr = c.server.withView(f) }); err != nil {
		return err
	}
	return viewErr
}

// awaitView waits until the state of the current view satisfies the condition, and returns that state.
func (s *Server) awaitView(ctx context.Context, condition func(*state.State) bool) (*state.State, error) {
	for {
		v := s.currentView()
		if v.state != nil && condition(v.state) {
			return v.state, nil
		}
		select {
		case <-v.replaced:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

func (s *Server) awaitRevision(ctx context.Context, rev catalog.Revision) (*state.State, error) {
	return s.awaitView(ctx, func(st *state.State) bool { return st.Revision() >= rev })
}
