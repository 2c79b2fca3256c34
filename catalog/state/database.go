package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/base/plural"
)

func (tx *Txn) createDatabase(c catalog.CreateDatabase) (catalog.Result, *catalog.Error) {
	if err := asError(catalog.CheckDatabaseName(c.Name)); err != nil {
		return catalog.Result{}, err
	}
	if tree.Has(&tx.state.databases, c.Name) {
		if c.IfNotExists {
			return catalog.Result{}, nil
		}
		return catalog.Result{}, reject(catalog.ErrDatabaseAlreadyExist, "database %s already exists", c.Name)
	}

	if err := checkString("comment", c.Comment, maxComment); err != nil {
		return catalog.Result{}, err
	}

	props, err := tablerules.SortedProperties("properties", c.Properties)
	if err != nil {
		return catalog.Result{}, err
	}

	now := tx.state.cluster.Wall
	err = tx.addDatabase(&catalog.Database{
		Name: c.Name, Comment: c.Comment, Properties: props, CreateTime: now, UpdateTime: now,
		CreateRevision: tx.rev, Revision: tx.rev,
	})
	if err != nil {
		return catalog.Result{}, err
	}
	return catalog.Result{Changed: true}, nil
}

func (tx *Txn) alterDatabase(c catalog.AlterDatabase) (catalog.Result, *catalog.Error) {
	d, ok := tree.Get(&tx.state.databases, c.Name)
	if !ok {
		if c.IfExists {
			return catalog.Result{}, nil
		}
		return catalog.Result{}, reject(catalog.ErrDatabaseNotExist, "database %s does not exist", c.Name)
	}
	if c.ExpectedRevision.Set && c.ExpectedRevision.V != d.Revision {
		return catalog.Result{}, conflict(uint64(d.Revision),
			"database %s is at revision %d, expected %d", c.Name, d.Revision, c.ExpectedRevision.V)
	}

	tx.addWork(sizeOf(d)) // its properties are compared, even if nothing changes
	props, err := tablerules.AlterProperties(d.Properties, c.Set, c.Reset)
	if err != nil {
		return catalog.Result{}, err
	}

	comment := c.Comment.Or(d.Comment)
	if err := checkString("comment", comment, maxComment); err != nil {
		return catalog.Result{}, err
	}
	if comment == d.Comment && slices.Equal(props, d.Properties) {
		return catalog.Result{}, nil
	}

	n := *d
	n.Comment = comment
	n.Properties = props
	n.UpdateTime = tx.state.cluster.Wall
	n.Revision = tx.rev
	tx.putDatabase(d, &n)
	return catalog.Result{Changed: true}, nil
}

// maxDroppedTables is more tables than fit in maxAtomicWork, however small they are.
const maxDroppedTables = 16_384

// firstTables returns the first n tables of a database, or all of them if it has fewer.
func (s *State) firstTables(database string, n int) (tables []*catalog.Table) {
	for t := range s.Tables(database) {
		if len(tables) == n {
			break
		}
		tables = append(tables, t)
	}
	return tables
}

func (tx *Txn) dropDatabase(c catalog.DropDatabase) (catalog.Result, *catalog.Error) {
	d, ok := tree.Get(&tx.state.databases, c.Name)
	if !ok {
		if c.IfExists {
			return catalog.Result{}, nil
		}
		return catalog.Result{}, reject(catalog.ErrDatabaseNotExist, "database %s does not exist", c.Name)
	}

	tables := tx.state.firstTables(c.Name, maxDroppedTables+1)
	tx.addWork(readRowWork * int64(len(tables)))
	count := plural.Count(len(tables), "table")
	if len(tables) > maxDroppedTables {
		count = "more than " + plural.Count(maxDroppedTables, "table")
	}

	if len(tables) > 0 && !c.Cascade {
		return catalog.Result{}, reject(catalog.ErrDatabaseNotEmpty, "database %s has %s", c.Name, count)
	}
	if len(tables) > maxDroppedTables {
		return catalog.Result{}, rejectLimit(catalog.ErrTooLarge, maxDroppedTables, uint64(len(tables)),
			"database %s has %s, which one command cannot drop; drop the tables first", c.Name, count)
	}

	holders, err := tx.findHolders(func(p *catalog.Principal) bool { return hasAnyOn(p, d.Name) })
	if err != nil {
		return catalog.Result{}, err
	}

	err = tx.atomically(len(tables), "tables", func(i int) { tx.removeTable(tables[i], d.CreateRevision) })
	if err != nil {
		return catalog.Result{}, rejectLimit(catalog.ErrTooLarge, err.Limit, err.Size,
			"database %s has %s, but one command can only drop %d of them; drop the tables first",
			c.Name, count, err.Limit)
	}

	// The database must be able to return for as long as any of its tables.
	grace := millis(defaultGracePeriod)
	for _, t := range tables {
		grace = max(grace, gracePeriod(t))
	}

	now := tx.state.cluster.Wall
	record := &catalog.DroppedObject{
		Path: d.Name, DropTime: now, Revision: tx.rev, GraceTime: graceStart(now), GracePeriod: grace, Actor: tx.author,
		GraceJumps: tx.state.cluster.Jumps,
		Rows:       &catalog.DroppedRows{Database: withoutHash(d)},
	}
	tx.deleteDatabase(d)
	tx.markLeftovers(d, holders)
	tx.putDropped(nil, record)
	return catalog.Result{Changed: true, KeepUntil: tx.state.firstDeadline(record, tables)}, nil
}

// firstDeadline returns the time until which the drop of a database and its tables can be undone completely, or 0.
func (s *State) firstDeadline(database *catalog.DroppedObject, tables []*catalog.Table) catalog.Millis {
	deadline := s.KeepUntil(database)
	for _, t := range tables {
		record, _ := tree.Get(&s.droppedTables, t.ID)
		deadline = min(deadline, s.KeepUntil(record))
	}
	return deadline
}
