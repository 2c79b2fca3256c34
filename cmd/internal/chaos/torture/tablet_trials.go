package torture

import (
	"context"
	"fmt"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// tabletTrials lists the faults that check for progress while they last. A trial is the first fault of its round,
// because it needs a healthy cluster. It stays in effect during the others.
var tabletTrials = []fault{
	{name: "hung disk stays", weight: 4, do: staysWritable(onLossy(tabletserver.HungDisk))},
	{name: "failing disk stays", weight: 3, do: staysWritable(onLossy(tabletserver.FailingDisk))},
	{name: "unreadable record stays", weight: 3, do: rebuildUnreadable},
	{name: "firewall stays", weight: 5, needs: cluster.LinkFaults, do: staysWritable(raiseFirewall)},
	{name: "restart behind firewall", weight: 2, needs: cluster.LinkFaults, do: restartBehindFirewall},
	{name: "rebuild while trimming", weight: 3, do: rebuildWhileTrimming},
}

// awaitSettled waits until the leases that earlier rounds have interrupted are renewed or replaced.
func (t *torturer) awaitSettled(ctx context.Context) error {
	cluster.Sleep(ctx, tabletserver.TTL)
	if err := history.AwaitApplied(ctx, t.cluster); err != nil {
		return err
	}
	return history.AwaitISR(ctx, t.cluster, history.RowReplicas, time.Minute)
}

// staysWritable returns a fault that also checks that every bucket keeps taking rows.
func staysWritable(inject func(context.Context, *torturer) error) func(context.Context, *torturer) error {
	return func(ctx context.Context, t *torturer) error {
		if err := inject(ctx, t); err != nil {
			return err
		}
		return history.CheckWritable(ctx, t.cluster, t.history, tabletserver.TTL+t.gap())
	}
}

// raiseFirewall blocks the connections from other tablet servers, and in half of the cases also those to them.
func raiseFirewall(_ context.Context, t *torturer) error {
	if t.rand.IntN(2) == 0 {
		return t.cluster.InjectTabletFault(tabletserver.InboundFirewall, t.lossy)
	}
	return t.cluster.Partition([]string{t.lossy}, t.otherTablets())
}

func restartBehindFirewall(ctx context.Context, t *torturer) error {
	const balanceTime = 13 * time.Second // the balancer ignores a server for 10 s after it has registered

	if err := t.stop(ctx, t.lossy); err != nil {
		return err
	}
	if err := raiseFirewall(ctx, t); err != nil {
		return err
	}
	if err := t.cluster.Start(t.lossy); err != nil {
		return err
	}
	return history.CheckWritable(ctx, t.cluster, t.history, balanceTime)
}

// rebuildWhileTrimming checks that an empty server catches up, although its leaders trim several times per copy.
func rebuildWhileTrimming(ctx context.Context, t *torturer) error {
	if err := t.cluster.InjectTabletFault(tabletserver.Trimming, t.cluster.Tablets()...); err != nil {
		return err
	}
	if err := t.cluster.InjectTabletFault(tabletserver.SlowCopy, t.lossy); err != nil {
		return err
	}
	if err := t.cluster.Wipe(t.lossy); err != nil {
		return err
	}
	if err := t.cluster.Start(t.lossy); err != nil {
		return err
	}
	return t.awaitRebuild(ctx)
}

// rebuildUnreadable checks that a replica with an unreadable record is replaced without an outage.
func rebuildUnreadable(ctx context.Context, t *torturer) error {
	inject := staysWritable(onLossy(tabletserver.UnreadableRecord))
	if err := inject(ctx, t); err != nil {
		return err
	}
	return t.awaitRebuild(ctx)
}

func (t *torturer) awaitRebuild(ctx context.Context) error {
	if err := history.AwaitISR(ctx, t.cluster, history.RowReplicas, 10*tabletserver.TTL); err != nil {
		return fmt.Errorf("%s did not catch up: %w", t.lossy, err)
	}
	return nil
}
