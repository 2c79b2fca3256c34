package state

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

func (tx *Txn) purge(c catalog.Purge) (catalog.Result, *catalog.Error) {
	sel := Selection{Database: c.Database, Table: c.Table, Partition: c.Partition, ID: c.ID}
	if err := sel.Check(); err != nil {
		return catalog.Result{}, err
	}

	// Iterate over a copy, because the loop changes the records.
	before := tx.state
	tx.state.gen++

	var r catalog.Result
	var step step
	countRead := func() { tx.addWork(readRowWork) }
	for w := range before.scanWaiting(sel, countRead) {
		// The step starts at the first object that is purged, because every step repeats the search for it.
		if r.Deleted == 0 {
			step = tx.startStep(tx.work + stepBytes.Get())
		}
		if step.done() {
			r.More = true
			break
		}

		isListed := c.Through == 0 || w.Revision <= c.Through
		if isListed && !tx.excludesActor(w.Path, w.Since) && tx.purgeWaiting(&w) {
			r.Deleted++
		}
	}

	r.Changed = r.Deleted > 0
	if r.Changed {
		tx.sweepTables(maxSpecs, step)
	}
	return r, nil
}

// purgeWaiting deletes the rows of an object now. It returns false if they must stay.
func (tx *Txn) purgeWaiting(w *Waiting) bool {
	if w.record != nil {
		tx.release(w.record)
		return true
	}

	// The release of its source may have rewritten the partition.
	t := w.expired.table
	p, _ := tree.Get(&tx.state.partIDs, w.expired.partition.ID)

	// The lake can have fallen behind since the grace period started.
	tx.addWork(readBucketWork * int64(p.Placement.Len()))
	if tx.state.awaitsLake(t, p) {
		return false
	}
	tx.dropPartition(t, p, removal{})
	return true
}
