package watch

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
)

// Filter selects the changes that a subscription receives. The zero value selects all changes.
//
// If any of Databases, Tables and TableIDs is set, a change must match at least one of them.
// Objects that do not belong to a database (the cluster, servers, members, keys, counters, clients,
// rebalances and imports) then never match. If Kinds is set, the changed object must also have one
// of those kinds.
type Filter struct {
	// Databases lists database names. Each matches the database itself, its tables and their
	// partitions, and the records of dropped tables and partitions.
	Databases []string
	// Tables lists table paths of the form "database.table". Each matches every table that was
	// created at that path, including a dropped table that is still being purged, along with its
	// partitions and drop records.
	Tables []string
	// TableIDs lists table IDs. Unlike a path, an ID does not match a table that is later recreated
	// at the same path.
	TableIDs []catalog.TableID
	// Kinds lists the object kinds to match.
	Kinds []catalog.ObjectKind
}

// filter is the compiled, immutable form of a Filter.
type filter struct {
	databases, tables []string // sorted
	ids               []catalog.TableID
	kinds             uint32 // one bit per kind; 0 selects all kinds
	scoped            bool
}

// compile validates and copies f.
func (f Filter) compile() (filter, error) {
	out := filter{databases: slices.Clone(f.Databases), tables: slices.Clone(f.Tables), ids: slices.Clone(f.TableIDs)}
	for _, k := range f.Kinds {
		if k < catalog.ObjectCluster || k > catalog.ObjectImport {
			return filter{}, invalid("filter: unknown object kind %d", k)
		}
		out.kinds |= 1 << k
	}

	for _, d := range f.Databases {
		if d == "" || strings.Contains(d, ".") {
			return filter{}, invalid("filter: %q is not a valid database name", d)
		}
	}

	for _, t := range f.Tables {
		if databaseOf(t) == "" {
			return filter{}, invalid("filter: %q is not a valid table path", t)
		}
	}

	slices.Sort(out.databases)
	slices.Sort(out.tables)
	slices.Sort(out.ids)
	out.scoped = len(out.databases)+len(out.tables)+len(out.ids) > 0
	return out, nil
}

func invalid(format string, args ...any) error {
	return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf(format, args...)}
}

// matchesAll reports whether the filter selects every change.
func (f *filter) matchesAll() bool { return !f.scoped && f.kinds == 0 }

// match reports whether the filter selects change c. The record r contains the change, and is used
// to look up table paths.
func (f *filter) match(r *record, c catalog.Change) bool {
	if f.kinds != 0 && f.kinds&(1<<c.Kind()) == 0 {
		return false
	}
	if !f.scoped {
		return true
	}

	switch row := rowOf(c).(type) {
	case *catalog.Database:
		return contains(f.databases, row.Name)
	case *catalog.Table:
		return f.matchTable(row.ID, row.Path)
	case *catalog.Partition:
		return f.matchTable(row.Table, r.paths[row.Table])
	case *catalog.DroppedObject:
		return f.matchTable(row.Table, row.Path)
	default:
		return false
	}
}

func (f *filter) matchTable(id catalog.TableID, path string) bool {
	if _, ok := slices.BinarySearch(f.ids, id); ok {
		return true
	}
	if contains(f.tables, path) {
		return true
	}
	return len(f.databases) > 0 && contains(f.databases, databaseOf(path))
}

func contains(sorted []string, s string) bool {
	_, ok := slices.BinarySearch(sorted, s)
	return ok
}

// databaseOf returns the database name in a table path, or "" if the path is invalid.
func databaseOf(path string) string {
	db, table, ok := strings.Cut(path, ".")
	if !ok || table == "" {
		return ""
	}
	return db
}
