package catalog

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

// DropDatabase removes a database. If Cascade is true, it also drops the database's tables. That can be undone
// until Result.KeepUntil; see [Undrop]. It fails with ErrTooLarge if the tables are too large to drop at once, which
// takes thousands of typical ones. Drop them with DropTable.WithDatabase first.
type DropDatabase struct {
	Name     string
	Cascade  bool
	IfExists bool
}
