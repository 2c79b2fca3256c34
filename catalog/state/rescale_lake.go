package state

import (
	"cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/base/plural"
)

// A lake table stores the bucket count too, and no command can change it atomically. The rescale of such a table is
// therefore recorded as pending, with a token, and is committed once the caller confirms its write to the lake.
// catalog.RescaleTable describes the steps, and rescale_path.go what becomes of the tokens of a dropped table.

// setPending makes a rescale pending. Callers that want the same count share a token, so that they do not
// invalidate each other's work.
func (tx *Txn) setPending(t *catalog.Table, buckets int32) {
	if t.PendingRescale.Buckets != buckets {
		tx.renewPending(t, buckets)
	}
}

// renewPending makes a rescale pending with a token that exceeds all earlier ones.
func (tx *Txn) renewPending(t *catalog.Table, buckets int32) {
	t.LastRescaleToken = max(t.LastRescaleToken+1, tx.rev)
	t.PendingRescale = catalog.PendingRescale{Buckets: buckets, Token: t.LastRescaleToken}
}

// recordLakeWrite updates t after a write to its lake table. The write cannot be undone, so no quota or limit applies.
func (tx *Txn) recordLakeWrite(t *catalog.Table, c catalog.RescaleTable) *catalog.Error {
	if c.Buckets < 1 {
		return reject(catalog.ErrInvalidAlterTable, "bucket count %d must be at least 1", c.Buckets)
	}
	if c.TableID.Set && c.TableID.V != t.ID {
		tx.recordForeignWrite(t, c.Buckets)
		return nil
	}
	if err := tablerules.CheckMutable(t); err != nil {
		return err
	}
	if !t.PropagatesRescale() || !canHaveLakeWrites(t) {
		return reject(catalog.ErrInvalidAlterTable, "table %s has no lake table that can be rescaled", t.Path)
	}

	wanted := wantedCount(t)
	confirmsPending := c.Step == catalog.RescaleConfirm && c.Token == t.PendingRescale.Token
	switch {
	case c.Buckets != wanted:
		// This write may have overwritten the right count. The new token makes every caller write that count again.
		tx.renewPending(t, wanted)
	case confirmsPending:
		t.PendingRescale = catalog.PendingRescale{}
		tx.changeLayout(t, catalog.LayoutEntry{Buckets: wanted})
	}
	return nil
}

// wantedCount returns the bucket count that the lake table of t should have.
func wantedCount(t *catalog.Table) int32 { return cmp.Or(t.PendingRescale.Buckets, t.Buckets) }

// canHaveLakeWrites reports whether a rescale can write to the lake table of t. An unpartitioned table is never rescaled,
// but repairs the lake table that it has inherited.
func canHaveLakeWrites(t *catalog.Table) bool { return t.Partitioned() || t.LastRescaleToken != 0 }

// checkCommitsRescale rejects a transaction whose rescale stays pending, because its keys would take effect without the
// new layout.
func checkCommitsRescale(cmd catalog.Command, r *catalog.Result) *catalog.Error {
	c, isRescale := cmd.(catalog.RescaleTable)
	if !isRescale {
		return nil
	}
	if c.TableID.Set && c.TableID != r.Table {
		return reject(catalog.ErrTableNotExist,
			"table %s with ID %d does not exist; send this step outside of a transaction to report its write to the lake",
			c.Table, c.TableID.V)
	}
	if r.PendingRescale.IsZero() {
		return nil
	}
	return conflict(uint64(r.LayoutEpoch),
		"the rescale of table %s would stay pending; send this step outside of a transaction", c.Table)
}

// alterLake keeps the pending rescale of a table valid when its tiering is enabled or disabled.
func (tx *Txn) alterLake(old, t *catalog.Table) *catalog.Error {
	if !t.PropagatesRescale() && !t.PendingRescale.IsZero() {
		return reject(catalog.ErrInvalidAlterTable,
			"table %s has a pending rescale to %s; finish or cancel it before disabling '%s'",
			t.Path, plural.Count(t.PendingRescale.Buckets, "bucket"), catalog.PropLakeEnabled)
	}

	if !old.PropagatesRescale() {
		tx.startPropagating(t)
	}
	return nil
}

// restoreRescale makes a rescale pending for a restored table, because its lake table may have been rescaled since the
// snapshot. Only a later state of the same cluster can show that it was not.
func (tx *Txn) restoreRescale(id catalog.TableID, later *State) {
	t, _ := tree.Get(&tx.state.tableIDs, id)
	if t.Dropped || !t.PropagatesRescale() || !canHaveLakeWrites(t) {
		return
	}

	now, ok := tree.Get(&later.tableIDs, id)
	isSameTable := ok && now.CreateRevision == t.CreateRevision
	lakeHasCount := isSameTable && now.PropagatesRescale() && now.PendingRescale.IsZero() && now.Buckets == t.Buckets
	if lakeHasCount && t.PendingRescale.IsZero() {
		return
	}

	next := *t
	tx.renewPending(&next, wantedCount(t))
	next.Revision = tx.rev
	tx.putTable(t, &next)
}

// skipRescaleTokens skips the tokens that a restored table may have issued since the snapshot. Only an imported table
// can have tokens that are ahead of the revision.
func (tx *Txn) skipRescaleTokens(id catalog.TableID, b restoreBump) {
	t, _ := tree.Get(&tx.state.tableIDs, id)
	last := t.LastRescaleToken + catalog.Revision(b.ids)
	if t.Dropped || last <= tx.rev {
		return
	}

	next := *t
	next.LastRescaleToken = last
	next.Revision = tx.rev
	tx.putTable(t, &next)
}

// importRescale copies the rescale state of an exported row to table t.
func importRescale(t, exported *catalog.Table) *catalog.Error {
	pending := exported.PendingRescale
	last := max(exported.LastRescaleToken, pending.Token)
	if last > maxImportedID {
		return rejectLimit(catalog.ErrTooLarge, maxImportedID, uint64(last),
			"rescale token %d of imported table %s exceeds the limit of %d", last, t.Path, uint64(maxImportedID))
	}

	t.LastRescaleToken = last
	if pending.Buckets == 0 {
		return nil
	}

	canRescale := tablerules.CheckRescale(t, pending.Buckets, catalog.MaxLimits().Buckets) == nil
	isValidCount := pending.Buckets == t.Buckets || canRescale
	if !t.PropagatesRescale() || !isValidCount {
		return reject(catalog.ErrInvalidTable,
			"imported table %s cannot have a pending rescale to %s", t.Path, plural.Count(pending.Buckets, "bucket"))
	}

	t.PendingRescale = catalog.PendingRescale{Buckets: pending.Buckets, Token: last}
	return nil
}
