package state

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// maxHistory is the length at which a layout history is pruned. Pruning removes the epochs that
// have no partitions.
const maxHistory = 1024

func (tx *Txn) rescaleTable(c catalog.RescaleTable) (catalog.Result, *catalog.Error) {
	t, err := tx.findTable(c.Table, c.TableID)
	if err != nil {
		return catalog.Result{}, err
	}
	if c.ExpectedEpoch.Set && c.ExpectedEpoch.V != t.Epoch {
		return catalog.Result{}, conflict(uint64(t.Epoch),
			"table %s is at layout epoch %d, expected %d", t.Path, t.Epoch, c.ExpectedEpoch.V)
	}

	if err := t.CheckRescale(c.Buckets, tx.state.Limits(t.Database()).Buckets); err != nil {
		return catalog.Result{}, asError(err)
	}
	if t.PropagatesRescale() && !c.Propagated && c.Buckets != t.Buckets {
		return catalog.Result{}, withReason(reject(catalog.ErrInvalidAlterTable,
			"table %s is tiered to paimon: rescale the lake table first, then retry with propagated set",
			t.Path), catalog.ReasonLakeNotRescaled)
	}

	r := catalog.Result{Table: catalog.Some(t.ID), BucketCount: c.Buckets, LayoutEpoch: t.Epoch}
	if c.Buckets == t.Buckets {
		return r, nil
	}

	n := *t
	if t.Epoch == 0 && !t.LegacyCount.Set {
		n.LegacyCount = catalog.Some(t.Buckets)
	}

	n.Epoch++
	n.Buckets = c.Buckets
	n.Revision = tx.rev
	n.UpdateTime = tx.state.cluster.Wall
	n.History = tx.appendHistory(t, catalog.LayoutEntry{
		Epoch: n.Epoch, Buckets: n.Buckets, Revision: tx.rev, UpdateTime: n.UpdateTime,
	})

	tx.putTable(t, &n)
	r.LayoutEpoch = n.Epoch
	r.Changed = true
	return r, nil
}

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
