package watch

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
)

// Filter selects the changes that a subscription receives. The zero value selects all changes.
//
// If any of Databases, Tables and KeyPrefix is set, a change must match at least one of them. The
// cluster, servers, members, counters, rebalances and imports then never match. If Kinds is set, the
// changed object must also have one of those kinds.
type Filter struct {
	// Databases lists database names. Each matches the database itself, its tables and their
	// partitions, and the records of dropped tables and partitions.
	Databases []string
	// Tables lists table paths of the form "database.table". Each matches every table that was
	// created at that path, including a dropped table that is still being purged, along with its
	// partitions and drop records.
	Tables []string
	// KeyPrefix matches the keys that start with it.
	KeyPrefix string
	// Kinds lists the object kinds to match.
	Kinds []catalog.ObjectKind
	// Server selects the events that concern a tablet server according to Config.Servers, each with all
	// its changes. It cannot be combined with another field.
	Server catalog.Opt[catalog.ServerID]
}

// filter is the compiled, immutable form of a Filter.
type filter struct {
	// prefixes are the beginnings of the matching topics.
	prefixes topicSet
	// wholeEvents is true if a matching event is delivered with all its changes.
	wholeEvents bool
}

// compile validates and copies f.
func (f Filter) compile() (filter, error) {
	if err := f.validate(); err != nil {
		return filter{}, err
	}
	if f.Server.Set {
		return filter{prefixes: newTopicSet([]topic{allServers, serverTopic(f.Server.V)}), wholeEvents: true}, nil
	}

	var prefixes []topic
	for kind := catalog.ObjectCluster; space(kind) < spaces; kind++ {
		if len(f.Kinds) > 0 && !slices.Contains(f.Kinds, kind) {
			continue
		}
		for _, name := range f.namesOf(kind) {
			prefixes = append(prefixes, topic{space(kind), name})
		}
	}
	return filter{prefixes: newTopicSet(prefixes), wholeEvents: f.selectsAll()}, nil
}

func (f Filter) isScoped() bool { return len(f.Databases)+len(f.Tables)+len(f.KeyPrefix) > 0 }

func (f Filter) selectsAll() bool { return !f.isScoped() && len(f.Kinds) == 0 }

// namesOf returns the prefixes of the topic names that the filter selects among the rows of one kind.
func (f Filter) namesOf(kind catalog.ObjectKind) (names []string) {
	if !f.isScoped() {
		return []string{""}
	}

	belongsToTable := kind == catalog.ObjectTable || kind == catalog.ObjectPartition || kind == catalog.ObjectDropped
	if belongsToTable {
		for _, path := range f.Tables {
			names = append(names, tableName(path))
		}
	}
	if belongsToTable || kind == catalog.ObjectDatabase {
		for _, database := range f.Databases {
			names = append(names, databaseName(database))
		}
	}
	if kind == catalog.ObjectKeyValue && f.KeyPrefix != "" {
		names = append(names, f.KeyPrefix)
	}
	return names
}

func (f Filter) validate() error {
	if f.Server.Set && !f.selectsAll() {
		return invalid("filter: a server cannot be combined with another field")
	}
	for _, k := range f.Kinds {
		if k < catalog.ObjectCluster || k > catalog.ObjectImport {
			return invalid("filter: unknown object kind %d", k)
		}
	}
	for _, d := range f.Databases {
		if d == "" || strings.Contains(d, ".") {
			return invalid("filter: %q is not a valid database name", d)
		}
	}
	for _, t := range f.Tables {
		if database, table, _ := strings.Cut(t, "."); database == "" || table == "" {
			return invalid("filter: %q is not a valid table path", t)
		}
	}
	return nil
}

func invalid(format string, args ...any) error {
	return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf(format, args...)}
}

// match reports whether the filter selects change c of record r.
func (f *filter) match(r *record, c catalog.Change) bool {
	return slices.ContainsFunc(f.prefixes, topicOf(c, r.tables).hasPrefix)
}
