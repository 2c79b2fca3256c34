package raftnode

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/feed"
)

// failoverInterval is how often the leader checks for a tablet server failover that needs more
// steps.
const failoverInterval = 100 * time.Millisecond

// A failover waits for the feeds that are between minFeedLag and maxFeedLag steps behind. A feed only falls
// further behind if it needs more than failoverInterval per step, so a hung one costs about three seconds.
const (
	minFeedLag = 4
	maxFeedLag = 36
)

// failOver proposes failover steps, one at a time, so that other commands wait for at most one
// step. After each step, it pauses for as long as the step took, which leaves the followers and their
// replica feeds time to keep up. It then waits for its own feeds.
func (d *leaderDuties) failOver(ctx context.Context, l *leadership) error {
	steps := make([]catalog.Revision, maxFeedLag) // the latest steps, oldest first; 0 before the first
	for d.fsm.State().FailingOver() {
		start := time.Now()
		step, err := d.proposer.proposeFenced(ctx, l, state.StepFailover{})
		if err != nil {
			return err
		}
		if err := platform.Sleep(ctx, min(time.Since(start), failoverInterval)); err != nil {
			return err
		}

		steps = append(steps[1:], step.Revision)
		if err := d.feeds.await(ctx, d.fsm.State(), steps[0], steps[maxFeedLag-minFeedLag]); err != nil {
			return err
		}
	}
	return nil
}

// TrackFeed declares that a subscription serves a tablet server's replica feed, until stop is called. While
// this node leads, it slows failovers down to the pace of its feeds.
func (n *Node) TrackFeed(lease catalog.Lease, sub *watch.Subscription) (stop func()) {
	n.feeds.subscriptions.Store(sub, lease)
	return func() { n.feeds.subscriptions.Delete(sub) }
}

// feedAudience implements watch.Config.Servers.
func (n *Node) feedAudience(e *catalog.Event) ([]catalog.ServerID, bool) {
	return feed.Audience(e, n.fsm.State())
}

// feedSet is the set of replica feeds on this node. A tablet server's lease is only extended once its feed is
// current. A feed that falls out of the watch history starts over with a snapshot, which takes even longer, so a
// failover that outruns the feeds stops the healthy servers until it has finished.
type feedSet struct {
	subscriptions sync.Map // *watch.Subscription to catalog.Lease
}

// await waits, for at most failoverInterval, until the feeds that have reached the revision "from" have also
// reached the revision "to". It skips the feeds of expired servers, which may be frozen.
func (f *feedSet) await(ctx context.Context, st *state.State, from, to catalog.Revision) error {
	deadline := time.Now().Add(failoverInterval)
	for key, lease := range f.subscriptions.Range {
		sub := key.(*watch.Subscription) // the only type in the map
		leaseLost := st.RenewalError(lease.(catalog.Lease), 0) != nil
		if leaseLost || sub.IsBehind(from) {
			continue
		}
		for sub.IsBehind(to) && time.Now().Before(deadline) {
			if err := platform.Sleep(ctx, time.Millisecond); err != nil {
				return err
			}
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
			elect := catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: refs}
			if _, err := d.proposer.proposeFenced(ctx, l, elect); err != nil {
				return err
			}
		}
		return nil
	}
}
