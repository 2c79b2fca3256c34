package catalog

import (
	"strings"
	"unicode/utf8"

	"github.com/stavedb/stave/catalog/internal/ident"
)

const (
	maxNameBytes = 256
	maxComment   = 4096
	// maxProperties is the maximum number of properties of one object.
	maxProperties = 256
	// maxPropertyBytes is the maximum size of a property value.
	maxPropertyBytes = 4096
)

// IsIdentifier reports whether name is valid as a database name, table name or partition value: 1
// to 200 ASCII letters, digits, '_' and '-'. It does not allocate.
func IsIdentifier[T string | []byte](name T) bool {
	return ident.Valid(name)
}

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

func checkString(field, v string, limit int) *Error {
	if len(v) > limit {
		return rejectLimit(ErrTooLarge, uint64(limit), uint64(len(v)), "%s has %d bytes, limit %d", field, len(v), limit)
	}
	if !utf8.ValidString(v) {
		return reject(ErrInvalidArgument, "%s %q is not valid UTF-8", field, v)
	}
	return nil
}
