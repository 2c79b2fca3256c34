package zkmigrate

import (
	"context"
	"errors"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
)

// revoke implements cutover.StepRevoke. Stave itself rejects it if a client has just written.
func (m *migration) revoke(ctx context.Context) error {
	err := m.advance(ctx, znode.StepRevoke, cutover.PhaseStopped)
	if errors.Is(err, catalog.ErrZnodeConflict) {
		return m.explainImpasse(cutover.FailHasWrites, sourceProbes{})
	}
	if err != nil {
		return err
	}

	m.Log("Stave has closed its ZooKeeper ports; clients that have reached it will lose their sessions")
	return nil
}

// restoreSource implements cutover.StepRestoreSource.
func (m *migration) restoreSource(ctx context.Context) error {
	if err := m.takeOver(ctx); err != nil {
		return err
	}

	switch {
	case m.isManual():
		m.Log("unblock ZooKeeper's clients now")
	case !m.options.AssumeRestored:
		if err := m.withFence(ctx, m.unfence); err != nil {
			return err
		}
		m.Log("ZooKeeper is serving without the fence")
	}
	return m.advance(ctx, znode.StepWrite, cutover.PhaseMirroring)
}

// empty implements cutover.StepEmpty. The replica is empty, so the flush deletes what was imported.
func (m *migration) empty(ctx context.Context) error {
	if err := runSteps(ctx, m.takeOver, m.compare, m.flush); err != nil {
		return err
	}
	return m.advance(ctx, znode.StepWrite, cutover.PhaseAborted)
}

// reopen implements cutover.StepReopen.
func (m *migration) reopen(ctx context.Context) error {
	if err := m.takeOver(ctx); err != nil {
		return err
	}
	return m.advance(ctx, znode.StepAbort, cutover.PhaseNone)
}
