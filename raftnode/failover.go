package raftnode

import (
	"context"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/platform"
)

// failoverInterval is how often the leader checks for a tablet server failover that needs more
// steps.
const failoverInterval = 100 * time.Millisecond

// failOver proposes failover steps, one at a time, so that other commands wait for at most one
// step. After each step, it pauses for as long as the step took. This leaves followers and replica
// feeds time to keep up: a tablet server's lease is only extended once its feed is current.
func (d *leaderDuties) failOver(ctx context.Context, l *leadership) error {
	for d.fsm.State().FailingOver() {
		start := time.Now()
		if _, err := d.proposer.proposeFenced(ctx, l, state.StepFailover{}); err != nil {
			return err
		}
		if err := platform.Sleep(ctx, min(time.Since(start), failoverInterval)); err != nil {
			return err
		}
	}
	return nil
}

// balanceLeaders returns a leader task that gradually returns bucket leadership to the preferred
// replicas.
func (d *leaderDuties) balanceLeaders() func(context.Context, *leadership) error {
	var balancer state.LeaderBalancer
	return func(ctx context.Context, l *leadership) error {
		if d.cfg.DisableLeaderBalancing {
			return nil
		}
		st := d.fsm.State()
		buckets := balancer.Next(st, l.clocksAfter(st).Wall)
		for refs := range slices.Chunk(buckets, catalog.MaxBucketChanges) {
			elect := catalog.ElectLeaders{Reason: catalog.ElectBalance, Buckets: refs}
			if _, err := d.proposer.proposeFenced(ctx, l, elect); err != nil {
				return err
			}
		}
		return nil
	}
}
