package state

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/catalog/internal/tree"
)

func (tx *Txn) createTable(c catalog.CreateTable) (catalog.Result, *catalog.Error) {
	database, _, invalid := catalog.SplitPath(c.Table)
	err := asError(invalid)
	if err != nil {
		return catalog.Result{}, err
	}
	if !tree.Has(&tx.state.databases, database) {
		return catalog.Result{}, reject(catalog.ErrDatabaseNotExist, "database %s does not exist", database)
	}

	if t, ok := tree.Get(&tx.state.tables, c.Table); ok {
		if c.IfNotExists {
			return catalog.Result{
				Table:       catalog.Some(t.ID),
				BucketCount: t.Buckets,
				LayoutEpoch: t.Epoch,
			}, nil
		}
		return catalog.Result{}, rejectExisting(
			catalog.ErrTableAlreadyExist,
			uint64(t.ID),
			"table %s already exists with ID %d",
			c.Table,
			t.ID,
		)
	}

	limits := tx.state.Limits(database)
	t, err := tablerules.NewTable(c, limits, tx.automaticReplication())
	if err != nil {
		return catalog.Result{}, err
	}

	cl := &tx.state.cluster
	t.ID = cl.NextTable
	t.CreateTime = cl.Wall
	t.UpdateTime = cl.Wall
	t.CreateRevision = tx.rev
	t.Revision = tx.rev
	t.History = []catalog.LayoutEntry{
		{Epoch: 0, Buckets: t.Buckets, Revision: tx.rev, UpdateTime: cl.Wall, Actor: tx.author},
	}
	if !t.Partitioned() {
		p := tx.placer(limits)
		bytes, err := p.reserve(t, t.Buckets)
		if err != nil {
			return catalog.Result{}, err
		}
		// applyMeasured would reject the table too, but only after its placement is built.
		if err := tx.state.checkQuota(database, tableSize(t)+bytes); err != nil {
			return catalog.Result{}, err
		}
		t.Placement = p.build(new(catalog.Placement), uint64(t.ID), t, t.Buckets)
	}

	historical, err := tx.historicalRow(t)
	if err != nil {
		return catalog.Result{}, err
	}

	cl.NextTable++
	tx.inheritLake(t)
	tx.putTable(nil, t)
	tx.createHistorical(historical)
	return catalog.Result{
		Changed: true, Table: catalog.Some(t.ID), BucketCount: t.Buckets, PendingRescale: t.PendingRescale,
	}, nil
}
