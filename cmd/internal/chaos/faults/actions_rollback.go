package faults

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// FinishLake heals the cluster, lets all partitions expire, and stops the lake's workload. It returns an error if
// history.LakeRule is violated, and does nothing in a cluster without a lake.
func (t *Target) FinishLake(ctx context.Context) error {
	if t.Lake == nil {
		return nil
	}

	expireErr := t.expireHealed(ctx)
	lostErr := t.Lake.Stop()
	return errors.Join(lostErr, expireErr)
}

func (t *Target) expireHealed(ctx context.Context) error {
	if err := t.Recover(ctx); err != nil {
		return err
	}
	return t.Lake.Expire(ctx)
}

// expirePartitions slows one server, so that the ends of a sealed partition arrive at different times.
func expirePartitions(ctx context.Context, t *Target, _ args) error {
	t.Load.KeepOnlyRows() // the nodes may skip hours, which ends every session early
	if err := t.Recover(ctx); err != nil {
		return err
	}
	if err := t.Cluster.Slow(shuffled(t.Rand, t.Cluster.Tablets())[0], switchDelay); err != nil {
		return err
	}
	return t.Lake.Expire(ctx)
}

func rescaleLake(ctx context.Context, t *Target, a args) error {
	ctx, cancel := t.limitCall(ctx)
	defer cancel()
	return t.Lake.Rescale(ctx, a.flag)
}

func recreateInRescale(ctx context.Context, t *Target, _ args) error {
	return t.Lake.RecreateInRescale(ctx)
}

func dropAndRestore(ctx context.Context, t *Target, a args) error {
	drop, err := t.Lake.PrepareDrop(ctx, a.word == "table")
	if err != nil {
		return err
	}
	snapshot, err := t.Cluster.Backup(ctx)
	if err != nil {
		return err
	}

	return t.dropByMistake(ctx, drop, func(ctx context.Context) error {
		if a.flag {
			if err := drop.Purge(ctx); err != nil {
				return err
			}
			cluster.Sleep(ctx, randomGap(t.Rand)/4+tabletserver.TTL/40) // the servers may not have deleted everything yet
		}
		return t.restore(ctx, snapshot)
	})
}

func dropAndUndrop(ctx context.Context, t *Target, a args) error {
	drop, err := t.Lake.PrepareDrop(ctx, a.word == "table")
	if err != nil {
		return err
	}
	return t.dropByMistake(ctx, drop, drop.Undrop)
}

func (t *Target) dropByMistake(ctx context.Context, drop history.LakeDrop, undo func(context.Context) error) error {
	if err := drop.Drop(ctx); err != nil {
		return err
	}
	t.Cluster.Record("drop-lake", "drop %s or its partitions", history.LakeTable)
	cluster.Sleep(ctx, randomGap(t.Rand)/2) // the servers may not have learned of the drop yet

	if err := undo(ctx); err != nil {
		return err
	}
	if err := t.Recover(ctx); err != nil {
		return err
	}
	return drop.Verify(ctx)
}

// losingRows returns an action that may lose the rows that are acknowledged until the cluster has recovered from it.
func losingRows(lose action) action {
	return func(ctx context.Context, t *Target, a args) error {
		t.Cluster.Record(cluster.RowLoss, "acknowledged rows may be lost")
		t.History.NextEra()
		defer t.History.NextEra()

		err := lose(ctx, t, a)
		t.Lake.ExcuseRows()
		if err != nil {
			return err
		}
		if err := t.Recover(ctx); err != nil {
			return err
		}
		return t.Cluster.RenewCopies()
	}
}

func loseReplicas(ctx context.Context, t *Target, a args) error {
	c := t.Cluster
	survivor := a.host()
	lost := t.otherTablets(survivor)

	if err := c.Stop(ctx, survivor); err != nil {
		return err
	}
	cluster.Sleep(ctx, tabletserver.TTL) // the lake gets rows that the survivor lacks
	if err := c.Wipe(lost...); err != nil {
		return err
	}
	if err := c.Start(survivor); err != nil {
		return err
	}
	return history.OperatorOf(c, t.History).RecoverMachines(ctx, lost)
}

func blackOutAll(ctx context.Context, t *Target, a args) error {
	powerCycle := func(ctx context.Context, t *Target, _ args) error {
		if err := t.Cluster.PowerLoss(t.Cluster.Tablets()...); err != nil {
			return err
		}
		return t.Cluster.Start(t.Cluster.Tablets()...)
	}

	if t.Cluster.NoSync() {
		return losingRows(powerCycle)(ctx, t, a)
	}
	if err := powerCycle(ctx, t, a); err != nil {
		return err
	}
	return t.Recover(ctx)
}

func revertNodes(ctx context.Context, t *Target, a args) error {
	c := t.Cluster
	op, err := t.newOperator(ctx)
	if err != nil {
		return err
	}
	images, err := t.takeImages(ctx, 0)
	if err != nil {
		return err
	}

	// The servers witness a state that the images lack, with a table and a partition that have rows.
	if err := op.AwaitService(ctx, t.newProbeTable()); err != nil {
		return err
	}
	if err := t.Lake.AddFilledPartition(ctx); err != nil {
		return err
	}
	if t.Rand.IntN(2) == 0 {
		t.Cluster.Tolerate(rescaleLake(ctx, t, args{}))
	}

	returning := shuffled(t.Rand, c.Tablets())
	if a.word != "running" {
		for _, id := range returning {
			if err := t.stopOrKill(ctx, id); err != nil {
				return err
			}
		}
	}
	if err := t.revert(ctx, images); err != nil {
		return err
	}

	table := t.newProbeTable()
	if a.flag {
		t.reuseIDs(ctx, table)
	}

	if a.word == "late" {
		if err := c.Start(returning[1:]...); err != nil {
			return err
		}
		if err := op.AdviseFor(ctx, 2*tabletserver.TTL); err != nil {
			return err
		}
	}
	if err := c.Start(returning...); err != nil {
		return err
	}
	return t.bringBack(ctx, op, table)
}

// reuseIDs creates a table, a partition or both, which get the IDs of forgotten ones unless a server has reported the
// rollback. The leases in the images may have expired by then, in which case they get their replicas after the restore.
func (t *Target) reuseIDs(ctx context.Context, table string) {
	cluster.Sleep(ctx, randomGap(t.Rand))

	kinds := t.Rand.IntN(3)
	if kinds != 0 {
		t.Cluster.Tolerate(t.Cluster.WithClient(ctx, func(ctx context.Context, cl *client.Client) error {
			return history.CreateProbeTable(ctx, cl, table)
		}))
	}
	if kinds != 1 {
		call, cancel := t.limitCall(ctx)
		defer cancel()
		t.Cluster.Tolerate(t.Lake.AddPartition(call))
	}

	cluster.Sleep(ctx, randomGap(t.Rand))
}

func revertApart(ctx context.Context, t *Target, a args) error {
	op, err := t.newOperator(ctx)
	if err != nil {
		return err
	}
	images, err := t.takeImages(ctx, a.durations[0])
	if err != nil {
		return err
	}
	if err := t.revert(ctx, images); err != nil {
		return err
	}
	return t.bringBack(ctx, op, t.newProbeTable())
}

func loseQuorum(ctx context.Context, t *Target, _ args) error {
	op, err := t.newOperator(ctx)
	if err != nil {
		return err
	}

	survivors := shuffled(t.Rand, t.Cluster.Nodes())[:1]
	if err := op.RecoverQuorum(ctx, survivors); err != nil {
		return err
	}
	return t.bringBack(ctx, op, t.newProbeTable())
}

// takeImages returns an image of each node. The first and the last one are the given time apart.
func (t *Target) takeImages(ctx context.Context, span time.Duration) (map[string]string, error) {
	images := map[string]string{}
	nodes := shuffled(t.Rand, t.Cluster.Nodes())
	for i, id := range nodes {
		if i > 0 && span > 0 {
			cluster.Sleep(ctx, span/time.Duration(len(nodes)-1))
		}

		image, err := t.Cluster.TakeImage(id)
		if err != nil {
			return nil, err
		}
		images[id] = image
	}
	return images, nil
}

// revert restarts all nodes from their images. They are down for longer than a TTL, because Stave does not promise
// that the leases which the images lack are respected.
func (t *Target) revert(ctx context.Context, images map[string]string) error {
	for _, id := range t.Cluster.Nodes() {
		if err := t.Cluster.Revert(id, images[id]); err != nil {
			return err
		}
	}
	if err := t.Lake.Reconnect(); err != nil {
		return err
	}

	cluster.Sleep(ctx, tabletserver.TTL+tabletserver.TTL/4)
	return t.Cluster.Start(t.Cluster.Nodes()...)
}

// newProbeTable returns a path that no table has had.
func (t *Target) newProbeTable() string {
	t.probeTables++
	return fmt.Sprint(history.ProbeTablePrefix, t.probeTables)
}

// newOperator must be called while the cluster is healthy.
func (t *Target) newOperator(ctx context.Context) (*history.Operator, error) {
	t.Load.KeepOnlyRows()
	op := history.OperatorOf(t.Cluster, t.History)
	return op, op.PrepareToGoBack(ctx, t.Lake, t.Rand)
}

// bringBack follows the advice until a new table and all others are healthy, and then drops the new one.
func (t *Target) bringBack(ctx context.Context, op *history.Operator, table string) error {
	if err := op.AdviseFor(ctx, tabletserver.TTL); err != nil { // until every server has met the cluster
		return err
	}
	if err := op.AwaitService(ctx, table); err != nil {
		return err
	}
	if err := t.Recover(ctx); err != nil {
		return err
	}

	return t.Cluster.WithClient(ctx, func(ctx context.Context, cl *client.Client) error {
		// No backup has the orphans. Their deletion must not affect any rows that the cluster knows.
		if err := op.DeleteOrphans(ctx, cl); err != nil {
			return err
		}
		return cl.DropTable(ctx, table)
	})
}
