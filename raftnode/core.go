package raftnode

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/consensus"
	"github.com/stavedb/stave/internal/protocol/autopartition"
)

// core is what all components of a node share. Its fields do not change after newNode, and it has no
// reference to a component.
type core struct {
	cfg Config
	log *slog.Logger
	fsm *fsm.FSM
	// replica also runs the components' goroutines, and waits for them when it is closed.
	replica    *consensus.Replica
	violations scanner[state.Violation]
	doubts     scanner[autopartition.Doubt]
}

// retryInterval is the delay between retries.
const retryInterval = 20 * time.Millisecond

// pause waits for retryInterval. It returns an error if ctx is done or the node stops first.
func (c *core) pause(ctx context.Context) error {
	t := time.NewTimer(retryInterval)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-c.replica.Done():
		return c.replica.Err()
	}
}

// currentFence returns the only fence that the current state accepts.
func (c *core) currentFence() state.Fence {
	cluster := c.fsm.State().Cluster()
	return state.Fence{Incarnation: cluster.Incarnation.Number, Coordinator: cluster.Coordinator}
}

// notLeader returns a *catalog.NotLeaderError that identifies the leader, if it is known.
func (c *core) notLeader() error {
	id := c.replica.Leader()
	if id == c.cfg.ID {
		id = ""
	}
	e := &catalog.NotLeaderError{Leader: id}
	if m, ok := c.fsm.State().Member(id); ok {
		e.Addr = m.APIAddr
	}
	return e
}

// callError translates a replica error to one of the errors that this package documents.
func (c *core) callError(err error) error {
	switch {
	case errors.Is(err, consensus.ErrInvalid):
		return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: err.Error()}
	case errors.Is(err, consensus.ErrUnavailable):
		return &catalog.Error{Code: catalog.ErrUnavailable, Message: err.Error()}
	case errors.Is(err, consensus.ErrBusy):
		return &catalog.Error{Code: catalog.ErrBusy, Message: err.Error()}
	case errors.Is(err, consensus.ErrNotLeader):
		return c.notLeader()
	case errors.Is(err, consensus.ErrOutcomeUnknown):
		return fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
	}
	return err
}
