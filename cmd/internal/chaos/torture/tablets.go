package torture

import (
	"context"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// tabletFaults lists the faults of a cluster with tablet servers.
//
// An acknowledged row is on at least two servers, so it survives as long as only torturer.lossy
// loses acknowledged rows. The next round can choose another server, because it starts only after
// every ISR is full.
var tabletFaults = []fault{
	{name: "kill tablet server", weight: 3, do: func(_ context.Context, t *torturer) error {
		return t.terminate(t.cluster.Kill, t.anyTablet())
	}},
	{name: "stop tablet server", weight: 3, do: func(ctx context.Context, t *torturer) error {
		return t.stop(ctx, t.anyTablet())
	}},
	{name: "start tablet servers", weight: 6, do: func(_ context.Context, t *torturer) error {
		return t.startTablets(t.someTablets()...)
	}},
	{name: "pause tablet server", weight: 2, do: func(_ context.Context, t *torturer) error {
		return t.pause(t.anyTablet())
	}},
	{
		name: "isolate tablet server", weight: 2, needs: cluster.LinkFaults,
		do: func(_ context.Context, t *torturer) error {
			return t.cluster.Isolate(t.anyTablet(), t.rand.IntN(2) == 0)
		},
	},
	{
		name: "split tablet servers", weight: 3, needs: cluster.LinkFaults,
		do: func(_ context.Context, t *torturer) error {
			ids := t.shuffledTablets()
			return t.cluster.Partition(ids[:1], ids[1:])
		},
	},
	{name: "heal", weight: 2, do: func(_ context.Context, t *torturer) error { return t.cluster.Heal() }},
	{name: "wipe tablet server", weight: 4, do: func(_ context.Context, t *torturer) error {
		if err := t.cluster.Wipe(t.lossy); err != nil {
			return err
		}
		return t.maybeStart(t.lossy)
	}},
	{name: "tablet server loses power", weight: 3, do: func(_ context.Context, t *torturer) error {
		id := t.anyTablet()
		if t.cluster.NoSync() {
			id = t.lossy
		}
		if err := t.cluster.PowerLoss(id); err != nil {
			return err
		}
		return t.maybeStart(id)
	}},
	{name: "all tablet servers lose power", weight: 3, do: allLosePower},
	{name: "stop tablet servers in turn", weight: 2, do: stopInTurn},
	{name: "delay ISR changes", weight: 3, do: func(_ context.Context, t *torturer) error {
		return t.cluster.DelayISRChanges()
	}},
	{name: "outdated ISR change", weight: 2, needs: cluster.LinkFaults, do: outdatedISRChange},
	{name: "deliver ISR changes", weight: 2, do: attempt(deliverISRChanges)},
	{name: "move bucket", weight: 4, do: attempt(moveBucket)},
	{name: "undo move during deletion", weight: 3, do: undoMove},
	{name: "tablet disk hangs", weight: 2, do: onAny(tabletserver.HungDisk)},
	{name: "tablet disk fails", weight: 2, do: onLossy(tabletserver.FailingDisk)},
	{name: "unreadable record", weight: 2, do: onLossy(tabletserver.UnreadableRecord)},
	{name: "inbound firewall", weight: 2, do: onAny(tabletserver.InboundFirewall)},
	{name: "copy directories", weight: 1, do: copyDirectories},
	{name: "roll back directory", weight: 2, do: func(_ context.Context, t *torturer) error {
		if err := t.cluster.RestoreDir(t.lossy); err != nil {
			return err
		}
		return t.maybeStart(t.lossy)
	}},
	{name: "old copy returns first", weight: 2, do: oldCopyReturnsFirst},
	{name: "back up", weight: 1, do: attempt(backUp)},
	{name: "restore", weight: 3, do: attempt(func(ctx context.Context, t *torturer) error {
		return t.cluster.Restore(ctx, t.backup)
	})},
}

// addTabletFaults returns a round that has several tablet faults. In half of the rounds, the given
// node faults are among them. A third of the rounds trim the logs, and a third start with a trial.
func (t *torturer) addTabletFaults(round []fault) []fault {
	if len(t.Nemeses) == 0 && t.rand.IntN(2) == 0 {
		round = nil
	}
	t.lossy = t.anyTablet()
	for range 3 + t.rand.IntN(5) {
		position := t.rand.IntN(len(round) + 1)
		chosen := t.choose(tablets, false)
		round = slices.Insert(round, position, chosen...)
	}

	if t.rand.IntN(3) == 0 {
		round = slices.Insert(round, 0, fault{name: "trim", do: startTrimming})
	}
	if t.rand.IntN(3) == 0 {
		round = append(t.choose(trial, false), round...)
	}
	return round
}

func onAny(f tabletserver.Fault) func(context.Context, *torturer) error {
	return func(_ context.Context, t *torturer) error { return t.cluster.InjectTabletFault(f, t.anyTablet()) }
}

func onLossy(f tabletserver.Fault) func(context.Context, *torturer) error {
	return func(_ context.Context, t *torturer) error { return t.cluster.InjectTabletFault(f, t.lossy) }
}

func startTrimming(_ context.Context, t *torturer) error {
	if err := t.cluster.InjectTabletFault(tabletserver.Trimming, t.someTablets()...); err != nil {
		return err
	}
	return t.cluster.InjectTabletFault(tabletserver.SlowCopy, t.someTablets()...)
}

// gap returns a random time between two tablet faults. A third of the gaps are so short that the
// faults overlap, and another third can be long enough for a lease to expire.
func (t *torturer) gap() time.Duration {
	limits := []time.Duration{20 * time.Millisecond, tabletserver.TTL / 4, 2 * tabletserver.TTL}
	limit := limits[t.rand.IntN(len(limits))]
	return time.Duration(t.rand.Int64N(int64(limit)))
}

func (t *torturer) shuffledTablets() []string {
	ids := t.cluster.Tablets()
	t.rand.Shuffle(len(ids), func(i, k int) { ids[i], ids[k] = ids[k], ids[i] })
	return ids
}

func (t *torturer) anyTablet() string { return t.shuffledTablets()[0] }

// otherTablets returns all servers except t.lossy, in random order.
func (t *torturer) otherTablets() []string {
	return slices.DeleteFunc(t.shuffledTablets(), func(id string) bool { return id == t.lossy })
}

func (t *torturer) someTablets() []string {
	ids := t.shuffledTablets()
	return ids[t.rand.IntN(len(ids)):]
}

func (t *torturer) startTablets(ids ...string) error {
	return t.cluster.Start(slices.DeleteFunc(ids, func(id string) bool { return !t.cluster.IsDown(id) })...)
}

// maybeStart restarts the given servers three times out of four.
func (t *torturer) maybeStart(ids ...string) error {
	if t.rand.IntN(4) == 0 {
		return nil
	}
	return t.startTablets(ids...)
}

// allLosePower cuts the power of all tablet servers. If they do not sync, that would lose
// acknowledged rows, so all but one are only killed.
func allLosePower(_ context.Context, t *torturer) error {
	victims := t.cluster.Tablets()
	if t.cluster.NoSync() {
		if err := t.terminate(t.cluster.Kill, victims...); err != nil {
			return err
		}
		victims = []string{t.lossy}
	}

	if err := t.cluster.PowerLoss(victims...); err != nil {
		return err
	}
	return t.maybeStart(t.someTablets()...)
}

// stopInTurn stops all tablet servers, and often wipes one before it starts some again.
func stopInTurn(ctx context.Context, t *torturer) error {
	for _, id := range t.shuffledTablets() {
		if err := t.stop(ctx, id); err != nil {
			return err
		}
		cluster.Sleep(ctx, t.gap()/2)
	}
	if t.rand.IntN(2) == 0 {
		if err := t.cluster.Wipe(t.lossy); err != nil {
			return err
		}
	}
	return t.maybeStart(t.someTablets()...)
}

// outdatedISRChange lets a follower catch up, and delivers the resulting ISR changes only after
// that follower has returned with an empty disk and cannot catch up again.
func outdatedISRChange(ctx context.Context, t *torturer) error {
	const settleTime = tabletserver.TTL / 2

	// The follower leaves the ISRs.
	if err := t.stop(ctx, t.lossy); err != nil {
		return err
	}
	cluster.Sleep(ctx, settleTime)

	// It catches up, but the requests to add it again are held back.
	if err := t.cluster.DelayISRChanges(); err != nil {
		return err
	}
	if err := t.cluster.Start(t.lossy); err != nil {
		return err
	}
	cluster.Sleep(ctx, settleTime)

	// It loses its rows, and returns without a connection to the leaders.
	if err := t.cluster.Wipe(t.lossy); err != nil {
		return err
	}
	if err := t.cluster.Partition([]string{t.lossy}, t.otherTablets()); err != nil {
		return err
	}
	cluster.Sleep(ctx, settleTime)

	if err := t.cluster.Start(t.lossy); err != nil {
		return err
	}
	cluster.Sleep(ctx, settleTime+tabletserver.TTL)

	deliver := attempt(deliverISRChanges)
	return deliver(ctx, t)
}

func deliverISRChanges(ctx context.Context, t *torturer) error {
	return t.cluster.DeliverISRChanges(ctx)
}

// attempt returns a fault that only logs its error, because it needs a cluster that responds.
func attempt(do func(context.Context, *torturer) error) func(context.Context, *torturer) error {
	return func(ctx context.Context, t *torturer) error {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		if err := do(ctx, t); err != nil {
			t.Log("          %v", err)
		}
		return nil
	}
}

func backUp(ctx context.Context, t *torturer) error {
	snapshot, err := t.cluster.Backup(ctx)
	if err != nil {
		return err
	}
	t.backup = snapshot
	return nil
}

func moveBucket(ctx context.Context, t *torturer) error {
	var to []catalog.ServerID
	for _, id := range t.rand.Perm(len(t.cluster.Tablets()))[:history.RowReplicas] {
		to = append(to, catalog.ServerID(id))
	}
	return t.cluster.Move(ctx, history.RowTable, catalog.BucketID(t.rand.IntN(history.RowBuckets)), to)
}

// undoMove moves a bucket away from a server, and back while that server is deleting it. In half of the cases, the
// server crashes in between.
func undoMove(ctx context.Context, t *torturer) error {
	ids := t.cluster.Tablets()
	if len(ids) == history.RowReplicas {
		return nil
	}

	bucket := catalog.BucketID(t.rand.IntN(history.RowBuckets))
	call, cancel := context.WithTimeout(ctx, 2*tabletserver.TTL)
	defer cancel()

	from, err := t.cluster.Replicas(call, history.RowTable, bucket)
	if err != nil {
		t.Log("          %v", err)
		return nil
	}
	move := func(to []catalog.ServerID) {
		if err := t.cluster.Move(call, history.RowTable, bucket, to[:history.RowReplicas]); err != nil {
			t.Log("          %v", err)
		}
	}

	victim := ids[from[0]]
	var others []catalog.ServerID
	for _, i := range t.rand.Perm(len(ids)) {
		if ids[i] != victim {
			others = append(others, catalog.ServerID(i))
		}
	}
	if err := t.cluster.InjectTabletFault(tabletserver.StalledDeletion, victim); err != nil {
		return err
	}
	move(others)
	cluster.Sleep(ctx, tabletserver.TTL/2)

	if t.rand.IntN(2) == 0 {
		if err := t.terminate(t.cluster.Kill, victim); err != nil {
			return err
		}
	}
	move(from)
	return t.startTablets(victim)
}

func copyDirectories(_ context.Context, t *torturer) error {
	for _, id := range t.cluster.Tablets() {
		if err := t.cluster.CopyDir(id); err != nil {
			return err
		}
	}
	return nil
}

// oldCopyReturnsFirst takes all servers down, and starts two that lack the latest rows: one that was stopped before
// they were written, and one whose directory was copied before then.
func oldCopyReturnsFirst(ctx context.Context, t *torturer) error {
	if err := t.cluster.CopyDir(t.lossy); err != nil {
		return err
	}
	behind := t.otherTablets()[0]
	if err := t.stop(ctx, behind); err != nil {
		return err
	}
	cluster.Sleep(ctx, tabletserver.TTL/4+t.gap()/2)

	for _, id := range t.shuffledTablets() {
		if err := t.stopOrKill(ctx, id); err != nil {
			return err
		}
	}
	if err := t.cluster.RestoreDir(t.lossy); err != nil {
		return err
	}
	if err := t.cluster.Start(t.lossy, behind); err != nil {
		return err
	}
	cluster.Sleep(ctx, tabletserver.TTL)
	return nil
}

func (t *torturer) stopOrKill(ctx context.Context, id string) error {
	if t.rand.IntN(2) == 0 {
		return t.stop(ctx, id)
	}
	return t.terminate(t.cluster.Kill, id)
}
