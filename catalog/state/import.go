package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/rowhash"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/syscmd"
)

// maxImportedID limits the IDs, epochs and versions of imported rows. The cluster's counters
// continue from the imported values, and the limit keeps them from overflowing.
const maxImportedID = 1 << 62

// importBatch atomically adds the rows of one batch. It writes each row as soon as the row is
// validated, because later rows are checked against earlier ones. If a row is rejected,
// applyMeasured rolls back the earlier writes.
func (tx *Txn) importBatch(c syscmd.ImportBatch) (catalog.Result, *catalog.Error) {
	rows := len(c.Databases) + len(c.Tables) + len(c.Partitions) + len(c.KeyValues) + len(c.IDCounters)
	if rows > syscmd.MaxImportRows {
		return catalog.Result{}, rejectLimit(catalog.ErrTooLarge, syscmd.MaxImportRows, uint64(rows),
			"import batch has %d rows, limit %d", rows, syscmd.MaxImportRows)
	}
	if c.Import == (catalog.ImportID{}) {
		return catalog.Result{}, reject(catalog.ErrInvalidArgument, "import ID is empty")
	}
	im := importer{tx: tx, batch: c, finished: map[catalog.TableID]bool{}}
	if err := im.run(); err != nil {
		return catalog.Result{}, err
	}
	return catalog.Result{Changed: len(tx.changes) > 0, More: c.Last && len(im.row.Tables) > 0}, nil
}

type importer struct {
	tx    *Txn
	batch syscmd.ImportBatch
	row   *catalog.Import // the record of this import
	old   *catalog.Import
	// position is the 1-based number of the current row in the batch.
	position uint64
	// These tables were finished by the batch, and must be removed from the record.
	finished map[catalog.TableID]bool
}

func (im *importer) run() *catalog.Error {
	im.old, _ = tree.Get(&im.tx.state.imports, im.batch.Import.String())
	im.row = &catalog.Import{
		ID:            im.batch.Import,
		BaseTable:     im.tx.state.cluster.NextTable,
		BasePartition: im.tx.state.cluster.NextPartition,
	}
	if im.old != nil {
		*im.row = *im.old
		im.row.Tables = slices.Clone(im.old.Tables)
		im.tx.addWork(int64(len(im.row.Tables)))
	}

	steps := []func() *catalog.Error{
		im.importDatabases,
		im.importTables,
		im.importPartitions,
		im.importKeyValues,
		im.importIDCounters,
	}
	for _, step := range steps {
		if err := step(); err != nil {
			err.Row = im.position
			return err
		}
	}

	if err := im.raiseCounters(); err != nil {
		return err
	}
	return im.finish()
}

func (im *importer) importDatabases() *catalog.Error {
	for i := range im.batch.Databases {
		im.position++
		d := im.batch.Databases[i]
		if err := asError(catalog.CheckDatabaseName(d.Name)); err != nil {
			return err
		}

		props, err := tablerules.SortedProperties("properties", d.Properties)
		if err != nil {
			return err
		}

		d.Properties = props
		if have, ok := tree.Get(&im.tx.state.databases, d.Name); ok {
			if have.Comment != d.Comment || !slices.Equal(have.Properties, d.Properties) || have.Limits != d.Limits ||
				have.CreateTime != d.CreateTime {
				return reject(catalog.ErrDatabaseAlreadyExist, "database %s already exists and differs from the import", d.Name)
			}
			continue
		}

		if err := checkString("comment", d.Comment, maxComment); err != nil {
			return err
		}
		if err := checkLimits(d.Limits); err != nil {
			return err
		}

		d.CreateRevision = im.tx.rev
		d.Revision = im.tx.rev
		*rowhash.Of(&d) = 0
		im.tx.putDatabase(nil, &d)
	}

	if len(im.batch.Databases) == 0 {
		return nil
	}
	return im.tx.settleImportedNames()
}

func (im *importer) importTables() *catalog.Error {
	for i := range im.batch.Tables {
		im.position++
		if err := im.importTable(im.batch.Tables[i]); err != nil {
			return err
		}
	}
	return nil
}

// importTable creates an imported table, or skips it if it already exists.
func (im *importer) importTable(row syscmd.ImportTable) *catalog.Error {
	t := row.Table
	database, _, invalid := catalog.SplitPath(t.Path)
	err := asError(invalid)
	if err != nil {
		return err
	}
	if !tree.Has(&im.tx.state.databases, database) {
		return reject(catalog.ErrDatabaseNotExist, "database %s of imported table %s does not exist", database, t.Path)
	}

	if have, ok := tree.Get(&im.tx.state.tables, t.Path); ok {
		return im.acceptExisting(have, &t, row.Finished)
	}
	if err := im.checkTableIDUnused(&t); err != nil {
		return err
	}

	n, err := im.checkTable(&t, im.tx.state.Limits(database))
	if err != nil {
		return err
	}

	im.tx.inheritLake(n)
	im.tx.putTable(nil, n)
	im.tx.state.cluster.NextTable = max(im.tx.state.cluster.NextTable, n.ID+1)
	im.row.Tables = append(im.row.Tables, n.ID)
	if row.Finished {
		im.finishTable(n.ID)
	}
	return nil
}

// checkTableIDUnused checks that an imported table's ID is unused. It rejects an ID that this cluster has
// used before, because rows routed with that ID must never reach the imported table.
func (im *importer) checkTableIDUnused(t *catalog.Table) *catalog.Error {
	if t.ID > maxImportedID {
		return rejectLimit(catalog.ErrTooLarge, maxImportedID, uint64(t.ID),
			"ID %d of imported table %s exceeds the limit of %d", t.ID, t.Path, uint64(maxImportedID))
	}
	if other, ok := tree.Get(&im.tx.state.tableIDs, t.ID); ok {
		return reject(catalog.ErrTableAlreadyExist, "ID %d of imported table %s belongs to table %s", t.ID, t.Path,
			other.Path)
	}

	if d, ok := tree.Get(&im.tx.state.droppedTables, t.ID); ok {
		return reject(catalog.ErrTableAlreadyExist,
			"ID %d of imported table %s belonged to table %s, which was dropped at revision %d; "+
				"to get it back, restore an earlier snapshot, which replaces the whole state", t.ID, t.Path, d.Path, d.Revision)
	}
	if t.ID < im.row.BaseTable {
		return reject(catalog.ErrTableAlreadyExist,
			"ID %d of imported table %s was already used in this cluster", t.ID, t.Path)
	}
	return nil
}

// checkTable validates an imported table and returns the row to store.
func (im *importer) checkTable(t *catalog.Table, limits catalog.Limits) (*catalog.Table, *catalog.Error) {
	n, err := newImportedTable(t, limits)
	if err != nil {
		return nil, err
	}

	n.ID = t.ID
	n.CreateTime = t.CreateTime
	n.UpdateTime = t.UpdateTime
	n.CreateRevision = im.tx.rev
	n.Revision = im.tx.rev
	n.Origin = im.importOrigin(t.Origin)

	if err := importRescale(n, t); err != nil {
		return nil, err
	}

	n.Import = im.batch.Import
	n.History = slices.Clone(t.History)
	for i := range n.History {
		n.History[i].Revision = im.tx.rev
	}
	return n, nil
}

// acceptExisting accepts a table that an earlier run of this import created, provided that the table
// still equals the imported row. Revisions and placement are not compared.
func (im *importer) acceptExisting(have, t *catalog.Table, finished bool) *catalog.Error {
	n, err := im.checkTable(t, catalog.MaxLimits())
	if err != nil {
		return err
	}
	if field := tableDifference(have, n); field != "" {
		return rejectExisting(catalog.ErrTableAlreadyExist, uint64(have.ID),
			"table %s already exists with ID %d and differs from the import in its %s", t.Path, have.ID, field)
	}
	if finished && have.Import == im.batch.Import {
		im.finishTable(have.ID)
	}
	return nil
}

// finishTable completes the import of one table and makes it usable.
func (im *importer) finishTable(id catalog.TableID) {
	im.finished[id] = true
	if t, ok := tree.Get(&im.tx.state.tableIDs, id); ok && t.Importing() {
		n := *t
		n.Import = catalog.ImportID{}
		n.Revision = im.tx.rev // UpdateTime keeps the source's value
		im.tx.putTable(t, &n)
	}
}

// finish updates the import record, or deletes it once the last batch has finished all tables.
func (im *importer) finish() *catalog.Error {
	n := len(im.batch.Databases) + len(im.batch.Tables) + len(im.batch.Partitions) +
		len(im.batch.KeyValues) + len(im.batch.IDCounters)
	if im.batch.Last {
		step := im.tx.startStep(stepBytes.Get())
		for _, id := range im.row.Tables {
			im.finishTable(id)
			if step.done() {
				break
			}
		}
	}

	im.row.Tables = slices.DeleteFunc(im.row.Tables, func(id catalog.TableID) bool { return im.finished[id] })
	if im.batch.Last && len(im.row.Tables) == 0 {
		if im.old != nil {
			im.tx.deleteImport(im.old)
		}
		return nil
	}
	if im.batch.Skip > maxImportedID {
		return rejectLimit(
			catalog.ErrTooLarge,
			maxImportedID,
			im.batch.Skip,
			"%d rows to skip exceed the limit of %d",
			im.batch.Skip,
			uint64(maxImportedID),
		)
	}
	if len(im.tx.changes) == 0 { // every row in the batch already existed
		return nil
	}

	im.row.Rows = max(im.row.Rows, im.batch.Skip+uint64(n))
	im.row.Revision = im.tx.rev
	im.tx.putImport(im.old, im.row)
	return nil
}

// leaveImport removes a dropped table from its import record. If no tables remain, the import is
// considered abandoned and its record is deleted. A leftover import record would prevent all later
// drop records from being purged.
func (tx *Txn) leaveImport(t *catalog.Table) {
	old, ok := tree.Get(&tx.state.imports, t.Import.String())
	if !ok {
		return
	}
	n := *old
	n.Tables = slices.DeleteFunc(slices.Clone(old.Tables), func(id catalog.TableID) bool { return id == t.ID })
	if len(n.Tables) == 0 {
		tx.deleteImport(old)
		return
	}
	tx.putImport(old, &n)
}
