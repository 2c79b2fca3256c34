package raftnode

import (
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/snapshots"
)

// fsmAdapter adapts fsm.FSM to the interface that consensus.Replica requires.
type fsmAdapter struct {
	*fsm.FSM
	role      *role
	applyHook func(machine func([]*raft.Log) []any, logs []*raft.Log) []any // Config.apply
}

// Restore implements raft.FSM. It translates failures to the errors documented for Open.
func (m *fsmAdapter) Restore(source io.ReadCloser) error {
	err := m.FSM.Restore(source)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, snapshots.ErrLevel):
		return fmt.Errorf("%w: %w", ErrOldBuild, err)
	case errors.Is(err, snapshots.ErrInconsistent):
		return fmt.Errorf("%w: %w; if no node starts, %s", ErrCorrupt, err, repairAdvice)
	default:
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
}

// ApplyBatch implements raft.BatchingFSM.
func (m *fsmAdapter) ApplyBatch(logs []*raft.Log) []any {
	if m.applyHook != nil {
		return m.applyHook(m.FSM.ApplyBatch, logs)
	}
	return m.FSM.ApplyBatch(logs)
}

// Snapshot implements raft.FSM. It fails while the node is quarantined, so that the node does not
// restart from a diverged state.
func (m *fsmAdapter) Snapshot() (raft.FSMSnapshot, error) {
	if d := m.role.diverged.Load(); d != nil {
		return nil, d.err()
	}
	return m.FSM.Snapshot()
}
