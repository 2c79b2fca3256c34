package catalog

import "slices"

// MaxImportRows bounds the rows of one ImportBatch.
const MaxImportRows = 65_536

// maxImportedID bounds ids, epochs and versions of imported rows, so that the
// counters that continue from them never overflow.
const maxImportedID = 1 << 62

// importBatch adds the rows of one batch, all or none. Later rows are checked against
// earlier ones, so it writes as it validates, and relies on applyMeasured to undo a failure.
func (tx *Txn) importBatch(c ImportBatch) (Result, *Error) {
	rows := len(c.Databases) + len(c.Tables) + len(c.Partitions) + len(c.KeyValues) + len(c.IDCounters)
	if rows > MaxImportRows {
		return Result{}, refuseLimit(ErrTooLarge, MaxImportRows, uint64(rows), "%d rows in one import batch are above %d", rows, MaxImportRows)
	}
	if c.Import == (ImportID{}) {
		return Result{}, refuse(ErrInvalidArgument, "import id is empty")
	}
	im := importer{tx: tx, c: c}
	err := im.run()
	return Result{Changed: len(tx.changes) > 0}, err
}

type importer struct {
	tx  *Txn
	c   ImportBatch
	row *Import // the record of this import
	old *Import
	// position is the number of rows visited so far, including the current one.
	position uint64
}

func (im *importer) run() *Error {
	im.old, _ = im.tx.s.imports.get(im.c.Import.String())
	im.row = &Import{ID: im.c.Import, BaseTable: im.tx.s.cluster.NextTable, BasePartition: im.tx.s.cluster.NextPartition}
	if im.old != nil {
		*im.row = *im.old
		im.row.Tables = slices.Clone(im.old.Tables)
	}
	steps := []func() *Error{im.databases, im.tables, im.partitions, im.keyValues, im.idCounters}
	for _, step := range steps {
		if err := step(); err != nil {
			err.Row = im.position
			return err
		}
	}
	if err := im.counters(); err != nil {
		return err
	}
	return im.finish()
}

func (im *importer) databases() *Error {
	for i := range im.c.Databases {
		im.position++
		d := im.c.Databases[i]
		if err := checkDatabaseName(d.Name); err != nil {
			return err
		}
		props, err := sortedProperties("properties", d.Properties)
		if err != nil {
			return err
		}
		d.Properties = props
		if have, ok := im.tx.s.databases.get(d.Name); ok {
			if have.Comment != d.Comment || !slices.Equal(have.Properties, d.Properties) || have.Limits != d.Limits || have.Created != d.Created {
				return refuse(ErrDatabaseAlreadyExist, "database %s already exists and differs from the import", d.Name)
			}
			continue
		}
		if err := checkText("comment", d.Comment, maxComment); err != nil {
			return err
		}
		if err := checkLimits(d.Limits); err != nil {
			return err
		}
		d.CreatedAt, d.Revision, d.hash = im.tx.rev, im.tx.rev, 0
		im.tx.putDatabase(nil, &d)
	}
	return nil
}

func (im *importer) tables() *Error {
	for i := range im.c.Tables {
		im.position++
		if err := im.table(im.c.Tables[i]); err != nil {
			return err
		}
	}
	return nil
}

// table creates an imported table, or skips it if it already exists.
func (im *importer) table(row ImportTable) *Error {
	t := row.Table
	database, _, err := splitPath(t.Path)
	if err != nil {
		return err
	}
	if !im.tx.s.databases.has(database) {
		return refuse(ErrDatabaseNotExist, "database %s of imported table %s does not exist", database, t.Path)
	}
	if have, ok := im.tx.s.tables.get(t.Path); ok {
		return im.sameTable(have, &t, row.Finished)
	}
	if err := im.freeTableID(&t); err != nil {
		return err
	}
	n, err := im.checkTable(&t, im.tx.s.Limits(database))
	if err != nil {
		return err
	}
	im.tx.putTable(nil, n)
	im.tx.s.cluster.NextTable = max(im.tx.s.cluster.NextTable, n.ID+1)
	im.row.Tables = append(im.row.Tables, n.ID)
	if row.Finished {
		return im.finishTable(n)
	}
	return nil
}

// freeTableID refuses an id that this cluster allocated before: rows routed by that
// id must never reach the imported table.
func (im *importer) freeTableID(t *Table) *Error {
	if t.ID > maxImportedID {
		return refuseLimit(ErrTooLarge, maxImportedID, uint64(t.ID), "id %d of imported table %s is above %d", t.ID, t.Path, uint64(maxImportedID))
	}
	if other, ok := im.tx.s.tableIDs.get(t.ID); ok {
		return refuse(ErrTableAlreadyExist, "id %d of imported table %s belongs to table %s", t.ID, t.Path, other.Path)
	}
	if d, ok := im.tx.s.droppedTables.get(t.ID); ok {
		return refuse(ErrTableAlreadyExist, "id %d of imported table %s belonged to table %s, which was dropped at revision %d: a snapshot from before that has it, and replaces the whole state", t.ID, t.Path, d.Path, d.Revision)
	}
	if t.ID < im.row.BaseTable {
		return refuse(ErrTableAlreadyExist, "id %d of imported table %s was used here before the import", t.ID, t.Path)
	}
	return nil
}

// checkTable rebuilds an imported row through the rules of a creation.
func (im *importer) checkTable(t *Table, limits Limits) (*Table, *Error) {
	n, err := newImportedTable(t, limits)
	if err != nil {
		return nil, err
	}
	n.ID, n.Created, n.Wall = t.ID, t.Created, t.Wall
	n.CreatedAt, n.Revision, n.Import = im.tx.rev, im.tx.rev, im.c.Import
	n.History = slices.Clone(t.History)
	for i := range n.History {
		n.History[i].Revision = im.tx.rev
	}
	return n, nil
}

// sameTable accepts a table that an earlier run of this import created, if it still
// equals the imported row apart from revisions and placement.
func (im *importer) sameTable(have, t *Table, finished bool) *Error {
	n, err := im.checkTable(t, MaxLimits)
	if err != nil {
		return err
	}
	if field := tableDifference(have, n); field != "" {
		return exists(ErrTableAlreadyExist, uint64(have.ID), "table %s already exists with id %d and differs from the import in its %s", t.Path, have.ID, field)
	}
	if finished && have.Import == im.c.Import {
		return im.finishTable(have)
	}
	return nil
}

// finishTable ends the import of one table: it becomes usable.
func (im *importer) finishTable(t *Table) *Error {
	cur, ok := im.tx.s.tableIDs.get(t.ID)
	if !ok || !cur.Importing() {
		return nil
	}
	n := *cur
	n.Import, n.Revision = ImportID{}, im.tx.rev // Wall stays the source's
	im.tx.putTable(cur, &n)
	im.row.Tables = slices.DeleteFunc(im.row.Tables, func(id TableID) bool { return id == t.ID })
	return nil
}

// finish writes or ends the import's record.
func (im *importer) finish() *Error {
	n := len(im.c.Databases) + len(im.c.Tables) + len(im.c.Partitions) + len(im.c.KeyValues) + len(im.c.IDCounters)
	if im.c.Last {
		for _, id := range slices.Clone(im.row.Tables) {
			if t, ok := im.tx.s.tableIDs.get(id); ok {
				if err := im.finishTable(t); err != nil {
					return err
				}
			}
		}
		if im.old != nil {
			im.tx.deleteImport(im.old)
		}
		return nil
	}
	if im.c.Skip > maxImportedID {
		return refuseLimit(ErrTooLarge, maxImportedID, im.c.Skip, "%d rows to skip are above %d", im.c.Skip, uint64(maxImportedID))
	}
	if len(im.tx.changes) == 0 { // all rows existed already
		return nil
	}
	im.row.Rows = max(im.row.Rows, im.c.Skip+uint64(n))
	im.row.Revision = im.tx.rev
	im.tx.putImport(im.old, im.row)
	return nil
}

// leaveImport removes a dropped table from its import's record. If all tables of an
// import were dropped, the import was abandoned and its record is deleted: otherwise
// that record, and the records of all later drops, would be kept forever.
func (tx *Txn) leaveImport(t *Table) {
	old, ok := tx.s.imports.get(t.Import.String())
	if !ok {
		return
	}
	n := *old
	n.Tables = slices.DeleteFunc(slices.Clone(old.Tables), func(id TableID) bool { return id == t.ID })
	if len(n.Tables) == 0 {
		tx.deleteImport(old)
		return
	}
	tx.putImport(old, &n)
}
