package catalog

import "slices"

// Database is a namespace for tables.
type Database struct {
	Name                   string
	Comment                string
	Properties             []Property
	CreateTime, UpdateTime Millis // Unix times
	CreateRevision         Revision
	Revision               Revision // revision of the last change
	Limits                 Limits   // zero fields are inherited from the cluster
	hashed
}

// CreateDatabase creates a database.
type CreateDatabase struct {
	Name        string
	Comment     string
	Properties  []Property
	IfNotExists bool
}

func (tx *Txn) createDatabase(c CreateDatabase) (Result, *Error) {
	if err := asError(CheckDatabaseName(c.Name)); err != nil {
		return Result{}, err
	}
	if tx.s.databases.has(c.Name) {
		if c.IfNotExists {
			return Result{}, nil
		}
		return Result{}, reject(ErrDatabaseAlreadyExist, "database %s already exists", c.Name)
	}
	if err := checkString("comment", c.Comment, maxComment); err != nil {
		return Result{}, err
	}
	props, err := sortedProperties("properties", c.Properties)
	if err != nil {
		return Result{}, err
	}
	now := tx.s.cluster.Wall
	tx.putDatabase(nil, &Database{
		Name: c.Name, Comment: c.Comment, Properties: props, CreateTime: now, UpdateTime: now,
		CreateRevision: tx.rev, Revision: tx.rev,
	})
	return Result{Changed: true}, nil
}

// AlterDatabase changes the comment and properties of a database. The properties in Set are applied
// first, and then the properties in Reset are removed.
type AlterDatabase struct {
	Name     string
	Comment  Opt[string]
	Set      []Property
	Reset    []string
	IfExists bool
	// If ExpectedRevision is set and differs from the revision of the database's last change, the
	// command fails with ErrVersionConflict.
	ExpectedRevision Opt[Revision]
}

func (tx *Txn) alterDatabase(c AlterDatabase) (Result, *Error) {
	d, ok := tx.s.databases.get(c.Name)
	if !ok {
		if c.IfExists {
			return Result{}, nil
		}
		return Result{}, reject(ErrDatabaseNotExist, "database %s does not exist", c.Name)
	}
	if c.ExpectedRevision.Set && c.ExpectedRevision.V != d.Revision {
		return Result{}, conflict(uint64(d.Revision),
			"database %s is at revision %d, expected %d", c.Name, d.Revision, c.ExpectedRevision.V)
	}
	tx.addWork(sizeOf(d)) // its properties are compared, even if nothing changes
	props, err := alterProperties(d.Properties, c.Set, c.Reset)
	if err != nil {
		return Result{}, err
	}
	comment := c.Comment.Or(d.Comment)
	if err := checkString("comment", comment, maxComment); err != nil {
		return Result{}, err
	}
	if comment == d.Comment && slices.Equal(props, d.Properties) {
		return Result{}, nil
	}
	n := *d
	n.Comment, n.Properties, n.UpdateTime, n.Revision = comment, props, tx.s.cluster.Wall, tx.rev
	tx.putDatabase(d, &n)
	return Result{Changed: true}, nil
}

// DropDatabase removes a database. If Cascade is true, it also drops the database's tables. It fails
// with ErrTooLarge if they are too large to drop at once, which takes thousands of typical tables.
// Drop them with DropTable first.
type DropDatabase struct {
	Name     string
	Cascade  bool
	IfExists bool
}

func (tx *Txn) dropDatabase(c DropDatabase) (Result, *Error) {
	d, ok := tx.s.databases.get(c.Name)
	if !ok {
		if c.IfExists {
			return Result{}, nil
		}
		return Result{}, reject(ErrDatabaseNotExist, "database %s does not exist", c.Name)
	}
	var tables []*Table
	count := ""
	for t := range tx.s.Tables(c.Name) {
		if tx.addWork(readRowWork); tx.stepDone() {
			count = "more than " // these tables already exceed maxAtomicWork
			break
		}
		tables = append(tables, t)
	}
	if len(tables) > 0 && !c.Cascade {
		return Result{}, reject(ErrDatabaseNotEmpty, "database %s has %s%d tables", c.Name, count, len(tables))
	}
	if err := tx.atomically(len(tables), "tables", func(i int) { tx.removeTable(tables[i]) }); err != nil {
		return Result{}, rejectLimit(ErrTooLarge, err.Limit, err.Size,
			"database %s has %s%d tables, but one command can only drop %d of them; drop the tables first",
			c.Name, count, err.Size, err.Limit)
	}
	tx.deleteDatabase(d)
	return Result{Changed: true}, nil
}
