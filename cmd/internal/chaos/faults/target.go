package faults

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/cmd/internal/chaos/simulation"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// Target is a running cluster that faults are injected into. It is not safe for concurrent use.
type Target struct {
	Cluster *cluster.Cluster
	History *history.History
	Load    *history.Load
	// Simulation is nil unless the cluster is one.
	Simulation *simulation.Simulation
	// Lake is nil unless the cluster has one.
	Lake *history.Lake
	// Rand makes the choices within a fault. The scheduler has its own source, so these are the same when its
	// script is repeated.
	Rand *rand.Rand

	backup      []byte // the snapshot that the next restore uses
	spares      sparesPhase
	probeTables int // the number of paths that newProbeTable has returned
}

// sparesPhase is the progress of adding or removing all spares.
type sparesPhase uint8

const (
	sparesAbsent sparesPhase = iota
	sparesJoining
	sparesPresent
	sparesLeaving
)

// membershipTimeout is the time limit for a membership change in a healthy cluster.
const membershipTimeout = time.Minute

func (t *Target) selectHosts(ctx context.Context, selectors []string) ([]string, error) {
	if isOutsider(selectors[0]) {
		return selectors, nil
	}
	return t.Cluster.Select(ctx, selectors...)
}

// Recover clears all faults, and starts the hosts that are down. It returns an error unless a write then succeeds
// within 10 s, and every ISR is full and the spares have been added or removed within a minute.
func (t *Target) Recover(ctx context.Context) error {
	if t.Simulation != nil {
		err := t.Simulation.Recover(ctx)
		if err != nil || !t.Cluster.ReplicatesRows() {
			return err
		}
	}
	if err := history.Recover(ctx, t.Cluster, t.History); err != nil {
		return err
	}

	if t.Lake != nil {
		if err := t.Lake.Recover(ctx); err != nil {
			return err
		}
	}

	err := cluster.Until(ctx, membershipTimeout, func(ctx context.Context) string {
		if err := t.continueChange(ctx); err != nil {
			return err.Error()
		}
		return ""
	})
	if err != nil {
		return fmt.Errorf("the membership change is incomplete: %w", err)
	}
	return nil
}

// AwaitCaughtUp waits until every member of a recovered cluster has caught up, while the load continues.
func (t *Target) AwaitCaughtUp(ctx context.Context) error {
	if t.Simulation != nil {
		return t.Simulation.AwaitReads(ctx)
	}
	return history.AwaitApplied(ctx, t.Cluster)
}

// AwaitSettled waits until earlier faults have no more effect on a recovered cluster.
func (t *Target) AwaitSettled(ctx context.Context) error {
	if t.Simulation != nil {
		err := t.Simulation.AwaitSettled(ctx)
		if err != nil || !t.Cluster.ReplicatesRows() {
			return err
		}
	}

	cluster.Sleep(ctx, tabletserver.TTL) // until the interrupted leases are renewed or replaced
	if err := t.AwaitCaughtUp(ctx); err != nil {
		return err
	}
	if !t.Cluster.ReplicatesRows() {
		return nil
	}
	return history.AwaitISR(ctx, t.Cluster, history.RowReplicas, time.Minute)
}

// restore restores a snapshot, and adds that to the history.
func (t *Target) restore(ctx context.Context, snapshot []byte) error {
	return t.History.Restore(snapshot, func() error { return t.Cluster.Restore(ctx, snapshot) })
}

// continueChange makes one attempt to finish adding or removing the spares.
func (t *Target) continueChange(ctx context.Context) error {
	var change func(context.Context, string) error
	var next sparesPhase
	switch t.spares {
	case sparesAbsent, sparesPresent:
		return nil
	case sparesJoining:
		change = t.Cluster.Join
		next = sparesPresent
	case sparesLeaving:
		change = t.Cluster.Leave
		next = sparesAbsent
	}

	for _, id := range t.Cluster.Spares() {
		attempt, cancel := context.WithTimeout(ctx, cluster.StepTimeout)
		err := change(attempt, id)
		cancel()
		if err != nil {
			return err
		}
	}
	t.spares = next
	return nil
}
