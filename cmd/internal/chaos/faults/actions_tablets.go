package faults

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// randomGap returns a time between two faults. A third of the gaps are so short that the faults overlap, and
// another third can be long enough for a lease to expire.
func randomGap(r *rand.Rand) time.Duration {
	limits := []time.Duration{20 * time.Millisecond, tabletserver.TTL / 4, 2 * tabletserver.TTL}
	limit := limits[r.IntN(len(limits))]
	return time.Millisecond + time.Duration(r.Int64N(int64(limit))).Truncate(time.Millisecond)
}

// thenStart returns an action that damages servers, and starts them again if the call has its flag.
func thenStart(damage func(*cluster.Cluster, ...string) error) action {
	return func(_ context.Context, t *Target, a args) error {
		if err := damage(t.Cluster, a.hosts()...); err != nil {
			return err
		}
		if !a.flag {
			return nil
		}
		return t.Cluster.Start(a.hosts()...)
	}
}

// otherTablets returns all servers but one, in random order.
func (t *Target) otherTablets(except string) []string {
	return shuffled(t.Rand, without(t.Cluster.Tablets(), except))
}

// startSomeTablets starts a random number of servers, which may be 0.
func (t *Target) startSomeTablets() error {
	ids := shuffled(t.Rand, t.Cluster.Tablets())
	return t.Cluster.Start(ids[t.Rand.IntN(len(ids)+1):]...)
}

func (t *Target) serverIDs(hosts []string) (ids []catalog.ServerID) {
	for _, host := range hosts {
		ids = append(ids, catalog.ServerID(slices.Index(t.Cluster.Tablets(), host)))
	}
	return ids
}

func injectIntoTablets(f tabletserver.Fault) action {
	return func(_ context.Context, t *Target, a args) error { return t.Cluster.InjectTabletFault(f, a.hosts()...) }
}

func startTrimming(_ context.Context, t *Target, a args) error {
	if err := t.Cluster.InjectTabletFault(tabletserver.Trimming, a.hosts()...); err != nil {
		return err
	}
	if !a.flag {
		return nil
	}
	return t.Cluster.InjectTabletFault(tabletserver.SlowCopy, t.Cluster.Tablets()...)
}

func copyDir(c *cluster.Cluster, host string, _ args) error { return c.CopyDir(host) }

func restoreDirs(c *cluster.Cluster, hosts ...string) error {
	for _, host := range hosts {
		if err := c.RestoreDir(host); err != nil {
			return err
		}
	}
	return nil
}

func delayISRChanges(_ context.Context, t *Target, _ args) error { return t.Cluster.DelayISRChanges() }

func deliverISRChanges(ctx context.Context, t *Target, _ args) error {
	ctx, cancel := t.limitCall(ctx)
	defer cancel()
	return t.Cluster.DeliverISRChanges(ctx)
}

func moveBucket(ctx context.Context, t *Target, a args) error {
	return t.move(ctx, catalog.BucketID(a.number), t.serverIDs(a.hosts()))
}

func (t *Target) move(ctx context.Context, bucket catalog.BucketID, to []catalog.ServerID) error {
	ctx, cancel := t.limitCall(ctx)
	defer cancel()
	return t.Cluster.Move(ctx, history.RowTable, bucket, to)
}

// limitCall keeps a call to a cluster that is down from taking up a whole run. Real time needs the client's own limit.
func (t *Target) limitCall(ctx context.Context) (context.Context, context.CancelFunc) {
	if t.Cluster.Kind() != cluster.Sim {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, tabletserver.TTL)
}

// blackout only kills all servers but one if they do not sync, because a power loss would lose acknowledged rows.
func blackout(_ context.Context, t *Target, a args) error {
	unpowered := t.Cluster.Tablets()
	if t.Cluster.NoSync() {
		if err := t.Cluster.KillProcess(unpowered...); err != nil {
			return err
		}
		unpowered = a.hosts()
	}

	if err := t.Cluster.PowerLoss(unpowered...); err != nil {
		return err
	}
	return t.startSomeTablets()
}

func stopInTurn(ctx context.Context, t *Target, a args) error {
	for _, id := range shuffled(t.Rand, t.Cluster.Tablets()) {
		if err := t.Cluster.Stop(ctx, id); err != nil {
			return err
		}
		cluster.Sleep(ctx, randomGap(t.Rand)/2)
	}

	if a.flag {
		if err := t.Cluster.Wipe(a.host()); err != nil {
			return err
		}
	}
	return t.startSomeTablets()
}

func outdateISRChange(ctx context.Context, t *Target, a args) error {
	const settleTime = tabletserver.TTL / 2
	c := t.Cluster
	follower := a.host()

	// The follower leaves the ISRs.
	if err := c.Stop(ctx, follower); err != nil {
		return err
	}
	cluster.Sleep(ctx, settleTime)

	// It catches up, but the requests to add it again are held back.
	if err := c.DelayISRChanges(); err != nil {
		return err
	}
	if err := c.Start(follower); err != nil {
		return err
	}
	cluster.Sleep(ctx, settleTime)

	// It loses its rows, and returns without a connection to the leaders.
	if err := c.Wipe(follower); err != nil {
		return err
	}
	if err := c.Partition(one(follower), t.otherTablets(follower)); err != nil {
		return err
	}
	cluster.Sleep(ctx, settleTime)

	if err := c.Start(follower); err != nil {
		return err
	}
	cluster.Sleep(ctx, settleTime+tabletserver.TTL)
	t.Cluster.Tolerate(deliverISRChanges(ctx, t, a))
	return nil
}

func undoMove(ctx context.Context, t *Target, a args) error {
	c := t.Cluster
	bucket := catalog.BucketID(a.number)
	call, cancel := t.limitCall(ctx)
	defer cancel()

	from, err := c.Replicas(call, history.RowTable, bucket)
	if err != nil {
		t.Cluster.Tolerate(err)
		return nil
	}
	deleter := c.Tablets()[from[0]]
	if err := c.InjectTabletFault(tabletserver.StalledDeletion, deleter); err != nil {
		return err
	}

	away := t.serverIDs(t.otherTablets(deleter))
	t.Cluster.Tolerate(t.move(ctx, bucket, away[:history.RowReplicas]))
	cluster.Sleep(ctx, tabletserver.TTL/2)

	if a.flag {
		if err := c.Kill(deleter); err != nil {
			return err
		}
	}
	t.Cluster.Tolerate(t.move(ctx, bucket, from[:history.RowReplicas]))
	return c.Start(deleter)
}

func returnOldCopyFirst(ctx context.Context, t *Target, a args) error {
	c := t.Cluster
	copied := a.host()
	if err := c.CopyDir(copied); err != nil {
		return err
	}
	behind := t.otherTablets(copied)[0]
	if err := c.Stop(ctx, behind); err != nil {
		return err
	}
	cluster.Sleep(ctx, tabletserver.TTL/4+randomGap(t.Rand)/2)

	for _, id := range shuffled(t.Rand, c.Tablets()) {
		if err := t.stopOrKill(ctx, id); err != nil {
			return err
		}
	}
	if err := c.RestoreDir(copied); err != nil {
		return err
	}
	if err := c.Start(copied, behind); err != nil {
		return err
	}
	cluster.Sleep(ctx, tabletserver.TTL)
	return nil
}

func (t *Target) stopOrKill(ctx context.Context, id string) error {
	if t.Rand.IntN(2) == 0 {
		return t.Cluster.Stop(ctx, id)
	}
	return t.Cluster.Kill(id)
}

// staysWritable returns an action that also checks that every bucket keeps taking rows.
func staysWritable(inject action) action {
	return func(ctx context.Context, t *Target, a args) error {
		if err := inject(ctx, t, a); err != nil {
			return err
		}
		return history.CheckWritable(ctx, t.Cluster, t.History, tabletserver.TTL+randomGap(t.Rand))
	}
}

// raiseFirewall blocks the connections from other tablet servers, and with the flag also those to them.
func raiseFirewall(_ context.Context, t *Target, a args) error {
	if a.flag {
		return t.Cluster.Partition(a.hosts(), t.otherTablets(a.host()))
	}
	return t.Cluster.InjectTabletFault(tabletserver.InboundFirewall, a.host())
}

func restartBehindFirewall(ctx context.Context, t *Target, a args) error {
	const balanceTime = 13 * time.Second // the balancer ignores a server for 10 s after it has registered

	if err := t.Cluster.Stop(ctx, a.host()); err != nil {
		return err
	}
	if err := raiseFirewall(ctx, t, a); err != nil {
		return err
	}
	if err := t.Cluster.Start(a.host()); err != nil {
		return err
	}
	return history.CheckWritable(ctx, t.Cluster, t.History, balanceTime)
}

func rebuildWhileTrimming(ctx context.Context, t *Target, a args) error {
	c := t.Cluster
	if err := c.InjectTabletFault(tabletserver.Trimming, c.Tablets()...); err != nil {
		return err
	}
	if err := c.InjectTabletFault(tabletserver.SlowCopy, a.host()); err != nil {
		return err
	}
	if err := c.Wipe(a.host()); err != nil {
		return err
	}
	if err := c.Start(a.host()); err != nil {
		return err
	}
	return t.awaitRebuild(ctx, a.host())
}

func rebuildUnreadable(ctx context.Context, t *Target, a args) error {
	inject := staysWritable(injectIntoTablets(tabletserver.UnreadableRecord))
	if err := inject(ctx, t, a); err != nil {
		return err
	}
	return t.awaitRebuild(ctx, a.host())
}

func (t *Target) awaitRebuild(ctx context.Context, id string) error {
	if err := history.AwaitISR(ctx, t.Cluster, history.RowReplicas, 10*tabletserver.TTL); err != nil {
		return fmt.Errorf("%s did not catch up: %w", id, err)
	}
	return nil
}
