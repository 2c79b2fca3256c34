package state

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// rescaleTable sets the bucket count of a table's future partitions and increments its layout epoch, in one write of
// the table's row. It touches no partition. The other steps are for a table whose lake must change too; see
// rescale_lake.go.
func (tx *Txn) rescaleTable(c catalog.RescaleTable) (catalog.Result, *catalog.Error) {
	id := c.TableID
	if c.Step == catalog.RescaleConfirm || c.Step == catalog.RescaleFail {
		id = catalog.Opt[catalog.TableID]{} // the write went to the lake table of the path
	}
	t, err := tx.findTable(c.Table, id)
	if err != nil {
		return catalog.Result{}, err
	}

	next := *t
	switch c.Step {
	case catalog.RescaleCommit, catalog.RescalePrepare:
		err = tx.startRescale(&next, c)
	case catalog.RescaleConfirm, catalog.RescaleFail:
		err = tx.recordLakeWrite(&next, c)
	default:
		err = reject(catalog.ErrInvalidArgument, "rescale step is %d, want 0..%d", c.Step, catalog.RescaleFail)
	}
	if err != nil {
		return catalog.Result{}, err
	}

	changed := next.Epoch != t.Epoch || next.PendingRescale != t.PendingRescale ||
		next.LastRescaleToken != t.LastRescaleToken
	if changed {
		next.Revision = tx.rev
		tx.putTable(t, &next)
	}
	return catalog.Result{
		Changed: changed, Table: catalog.Some(t.ID), BucketCount: next.Buckets, LayoutEpoch: next.Epoch,
		PendingRescale: next.PendingRescale,
	}, nil
}

// startRescale runs all checks of a rescale. It then changes the layout of t, or records the intent if the lake table
// must be changed first.
func (tx *Txn) startRescale(t *catalog.Table, c catalog.RescaleTable) *catalog.Error {
	if c.ExpectedEpoch.Set && c.ExpectedEpoch.V != t.Epoch {
		return conflict(uint64(t.Epoch), "table %s is at layout epoch %d, expected %d", t.Path, t.Epoch, c.ExpectedEpoch.V)
	}
	if c.Buckets == t.Buckets && !t.PendingRescale.IsZero() && c.Step == catalog.RescalePrepare {
		tx.setPending(t, c.Buckets) // no limit may prevent a cancellation
		return nil
	}
	if err := tablerules.CheckRescale(t, c.Buckets, tx.state.Limits(t.Database()).Buckets); err != nil {
		return err
	}

	lakeMustChange := c.Buckets != t.Buckets || !t.PendingRescale.IsZero()
	if t.PropagatesRescale() && lakeMustChange && c.Step == catalog.RescaleCommit {
		return withReason(reject(catalog.ErrInvalidAlterTable,
			"table %s is tiered to paimon: prepare the rescale, change the lake table, and then confirm the rescale",
			t.Path), catalog.ReasonLakeNotRescaled)
	}
	if c.Buckets != t.Buckets {
		if err := checkSizeTarget(t, c); err != nil {
			return err
		}
		if err := tx.state.checkQuota(t.Database(), layoutEntryBytes+int64(len(tx.author))); err != nil {
			return err
		}
	}

	if t.PropagatesRescale() && c.Step == catalog.RescalePrepare {
		tx.setPending(t, c.Buckets)
	} else {
		tx.changeLayout(t, catalog.LayoutEntry{Buckets: c.Buckets, Estimate: c.Estimate})
	}
	return nil
}

// changeLayout starts a new layout epoch of t, unless t has the count already.
func (tx *Txn) changeLayout(t *catalog.Table, e catalog.LayoutEntry) {
	if e.Buckets == t.Buckets {
		return
	}
	tx.startEpoch(t, e)
}

// startEpoch increments the layout epoch of t. The entry has the counts of the new epoch.
func (tx *Txn) startEpoch(t *catalog.Table, e catalog.LayoutEntry) {
	if t.Epoch == 0 && !t.LegacyCount.Set {
		t.LegacyCount = catalog.Some(t.Buckets)
	}

	t.Epoch++
	t.Buckets = e.Buckets
	t.UpdateTime = tx.state.cluster.Wall

	e.Epoch = t.Epoch
	e.Revision = tx.rev
	e.UpdateTime = t.UpdateTime
	e.Actor = tx.author
	t.History = tx.appendHistory(t, e)
}

// maxHistory is the length at which a layout history is pruned. Pruning removes the epochs that
// have no partitions.
const maxHistory = 1024

// appendHistory returns the layout history with e appended. If the history already has maxHistory
// entries, it first removes the epochs that have no partitions.
func (tx *Txn) appendHistory(t *catalog.Table, e catalog.LayoutEntry) []catalog.LayoutEntry {
	h := make([]catalog.LayoutEntry, 0, len(t.History)+1)
	if len(t.History) < maxHistory {
		return append(append(h, t.History...), e)
	}
	set, _ := tree.Get(&tx.state.parts, t.ID)
	for _, old := range t.History {
		if set != nil && tree.Has(&set.perEpoch, old.Epoch) {
			h = append(h, old)
		}
	}
	return append(h, e)
}

// startEpochForPartitions increments the layout epoch of a table whose count stays, and returns the new row. A table
// at epoch 0 accepts requests without a bucket count, which is only safe while all of its partitions have its count.
func (tx *Txn) startEpochForPartitions(t *catalog.Table, buckets int32) *catalog.Table {
	next := *t
	tx.startEpoch(&next, catalog.LayoutEntry{Buckets: t.Buckets, PartitionBuckets: buckets})
	next.Revision = tx.rev
	tx.putTable(t, &next)
	return &next
}
