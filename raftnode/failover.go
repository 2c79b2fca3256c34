package raftnode

import (
	"context"
	"slices"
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

// stepsPerEntry is the number of failover steps or elections that share a log entry. Other commands wait for at most
// one such entry.
const stepsPerEntry = 4

// The leader waits for the tablet servers that are between minFeedLag and maxFeedLag entries behind. A server only
// falls further behind if it needs more than failoverInterval per step, so a hung one costs about three seconds.
const (
	minFeedLag = 4
	maxFeedLag = 12
)

// failOver proposes failover steps until none is needed.
func (d *leaderDuties) failOver(ctx context.Context, l *leadership) error {
	pacer := feedPacer{duties: d, leadership: l}
	for d.fsm.State().FailingOver() {
		if err := pacer.propose(ctx, slices.Repeat([]catalog.Command{state.StepFailover{}}, stepsPerEntry)); err != nil {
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
		var elections []catalog.Command
		for refs := range slices.Chunk(balancer.Next(st, l.clocksAfter(st).Wall), catalog.MaxBucketChanges) {
			elections = append(elections, catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: refs})
		}

		pacer := feedPacer{duties: d, leadership: l}
		for entry := range slices.Chunk(elections, stepsPerEntry) {
			if d.fsm.State().FailingOver() {
				return nil
			}
			if err := pacer.propose(ctx, entry); err != nil {
				return err
			}
		}
		return nil
	}
}

// feedAudience implements watch.Config.Servers.
func (n *Node) feedAudience(e *catalog.Event) ([]catalog.ServerID, bool) {
	return feed.Audience(e, n.fsm.State())
}

// feedPacer proposes the commands of a long job as fast as the tablet servers acknowledge them, whichever node serves
// their feeds. A lease is only extended once its feed is current, and a feed that falls out of the watch history starts
// over with a snapshot. A job that outran the feeds would therefore stop healthy servers until it has finished.
type feedPacer struct {
	duties     *leaderDuties
	leadership *leadership
	// entries has the last revision of each of the latest entries, newest first, or 0 before the start.
	entries [maxFeedLag + 1]catalog.Revision
}

// propose proposes the commands of one entry, and then waits for the servers that lag.
func (p *feedPacer) propose(ctx context.Context, commands []catalog.Command) error {
	var list []Submission
	for _, cmd := range commands {
		list = append(list, p.leadership.fenced(cmd))
	}

	outcomes := p.duties.proposer.submitLocal(ctx, p.leadership, list)
	for _, o := range outcomes {
		if o.Err != nil {
			return o.Err
		}
	}

	copy(p.entries[1:], p.entries[:])
	p.entries[0] = outcomes[len(outcomes)-1].Result.Revision
	return p.awaitServers(ctx)
}

func (p *feedPacer) awaitServers(ctx context.Context) error {
	deadline := time.Now().Add(stepsPerEntry * failoverInterval)
	for v := range p.duties.fsm.State().Servers() {
		if p.lacks(v.ID, p.entries[maxFeedLag]) {
			continue
		}
		for p.lacks(v.ID, p.entries[minFeedLag]) && time.Now().Before(deadline) {
			if err := platform.Sleep(ctx, time.Millisecond); err != nil {
				return err
			}
		}
	}
	return nil
}

// lacks reports whether a server follows its feed, and has yet to acknowledge an update with the given revision.
func (p *feedPacer) lacks(id catalog.ServerID, rev catalog.Revision) bool {
	v, ok := p.duties.fsm.State().Server(id)
	followsFeed := ok && v.Live && v.Seen >= v.Failover.Registered
	if !followsFeed || v.Seen >= rev {
		return false
	}

	// A server only acknowledges the commands that concern it.
	sub, err := p.duties.history.Subscribe(watch.Options{From: rev - 1, Filter: watch.Filter{Server: catalog.Some(id)}})
	if err != nil {
		return true // the update has left the history
	}
	defer sub.Close()
	return sub.IsBehind(rev)
}
