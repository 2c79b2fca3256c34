package catalog

import (
	"strings"

	"github.com/stavedb/stave/internal/base/ident"
)

// CheckDatabaseName returns an *Error with code ErrInvalidDatabase if name is not a valid database
// name.
func CheckDatabaseName(name string) error {
	if why := ident.InvalidNew(name); why != "" {
		return reject(ErrInvalidDatabase, "database name %q is invalid: %s", name, why)
	}
	return nil
}

// SplitPath splits "database.table" and validates both names. The error is an *Error with code
// ErrInvalidDatabase or ErrInvalidTable.
func SplitPath(path string) (database, table string, err error) {
	database, table, ok := strings.Cut(path, ".")
	if !ok {
		return "", "", reject(ErrInvalidTable, "table path %q is invalid: want database.table", path)
	}
	if err := CheckDatabaseName(database); err != nil {
		return "", "", err
	}
	if why := ident.InvalidNew(table); why != "" {
		return "", "", reject(ErrInvalidTable, "table name %q is invalid: %s", table, why)
	}
	return database, table, nil
}

// databaseOf returns the database of a path that is known to be valid.
func databaseOf(path string) string {
	d, _, _ := strings.Cut(path, ".")
	return d
}

// Name returns the table's name without its database.
func (t *Table) Name() string {
	_, n, _ := strings.Cut(t.Path, ".")
	return n
}

// Database returns the name of the table's database.
func (t *Table) Database() string { return databaseOf(t.Path) }
