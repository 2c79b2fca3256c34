package zkmigrate

import (
	"context"
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
)

// revoke implements cutover.StepRevoke. Stave itself rejects it if a client has just written.
func (m *migration) revoke(ctx context.Context) error {
	// ZooKeeper cannot check credentials while it is fenced, and Stave must be closed before it is unfenced.
	removesFence := !m.isManual() && !m.options.AssumeRestored
	if removesFence && m.record.UsedCredentials && !m.options.Credentials.hasIdentity() {
		return rejectf(catalog.ErrInvalidArgument, "the cut-over has used credentials for ZooKeeper, and removing the fence "+
			"needs them too; Stave still serves")
	}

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

	if !m.options.AssumeRestored {
		if !m.isManual() {
			if err := m.withFence(ctx, m.unfence); err != nil {
				return err
			}
			m.Log("ZooKeeper is serving without the fence")
		}
		if err := m.checkSourceHasData(ctx); err != nil {
			return &impasse{fmt.Errorf("Stave keeps its copy, which may be the only one: %w", err)}
		}
	}

	m.hasRestoredSource = true
	if m.isManual() {
		m.Log("unblock ZooKeeper's clients now")
	}
	m.withLock(func() {
		m.record.History = cutover.History{}
		m.record.StoppedDigest = 0
	})
	return m.advance(ctx, znode.StepWrite, cutover.PhaseMirroring)
}

// checkSourceHasData reads ZooKeeper's tree into a replica of its own, whose observer rejects a tree that has lost
// transactions. That replica writes nothing to Stave.
func (m *migration) checkSourceHasData(ctx context.Context) error {
	reader := &migration{replica: newReplica(m.stave, m.Log), options: m.options, names: m.names}
	reader.ensemble = m.currentObservation().ensemble
	reader.record = m.currentRecord()
	reader.loadedDigest = m.loadedDigest

	return withTasks(ctx, func(ctx context.Context, tasks *taskGroup) error {
		reader.commandCtx = ctx
		reader.tasks = tasks
		reader.startObserver()
		return reader.catchUp(ctx)
	})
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
	if err := m.advance(ctx, znode.StepAbort, cutover.PhaseNone); err != nil {
		return err
	}
	m.Log("Stave is empty, and has opened its ZooKeeper ports")
	return nil
}
