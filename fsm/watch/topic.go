package watch

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/stavedb/stave/catalog"
)

// topic names something that an event concerns. A filter is a list of topic prefixes, and matches an
// event if one of them starts a topic of the event in the same space.
//
//	change                                 space         name
//	of a key                               its kind      the key
//	of a database                          its kind      "database."
//	of a table, partition or drop record   its kind      "database.table\x00"
//	of any other row                       its kind      ""
//	that a tablet server needs             serverSpace   "ID\x00"
//	that all tablet servers need           serverSpace   "*"
//
// Snapshots store topics in their summary, so this table is part of their format.
type topic struct {
	space space
	name  string
}

// space is a catalog.ObjectKind, or serverSpace.
type space uint8

const (
	serverSpace space = 0
	spaces            = space(catalog.ObjectZnode) + 1
)

// nameEnd keeps a complete name from being a prefix of another.
const nameEnd = "\x00"

var allServers = topic{serverSpace, "*"}

func serverTopic(id catalog.ServerID) topic {
	return topic{serverSpace, strconv.Itoa(int(id)) + nameEnd}
}

func databaseName(database string) string { return database + "." }

func tableName(path string) string { return path + nameEnd }

// topicOf returns the topic of a changed row. The tables argument has the names of the partitions' tables.
func topicOf(c catalog.Change, tables map[catalog.TableID]string) topic {
	t := topic{space: space(c.Kind())}
	switch row := rowOf(c).(type) {
	case *catalog.KeyValue:
		t.name = row.Key
	case *catalog.Database:
		t.name = databaseName(row.Name)
	case *catalog.Table:
		t.name = tableName(row.Path)
	case *catalog.Partition:
		t.name = tables[row.Table]
	case *catalog.DroppedObject:
		t.name = tableName(row.Path)
	}
	return t
}

func (t topic) compare(o topic) int {
	if t.space != o.space {
		return cmp.Compare(t.space, o.space)
	}
	return strings.Compare(t.name, o.name)
}

func (t topic) hasPrefix(prefix topic) bool {
	return t.space == prefix.space && strings.HasPrefix(t.name, prefix.name)
}

// topicSet is a sorted list of distinct topics.
type topicSet []topic

// newTopicSet sorts list in place.
func newTopicSet(list []topic) topicSet {
	slices.SortFunc(list, topic.compare)
	return slices.Compact(list)
}

// matches reports whether one of the prefixes starts a topic in the set.
func (s topicSet) matches(prefixes topicSet) bool {
	for _, prefix := range prefixes {
		i, _ := slices.BinarySearchFunc(s, prefix, topic.compare)
		if i < len(s) && s[i].hasPrefix(prefix) {
			return true
		}
	}
	return false
}

// key returns a string that is equal only for equal sets.
func (s topicSet) key() string {
	var key []byte
	for _, t := range s {
		key = append(key, byte(t.space))
		key = strconv.AppendQuote(key, t.name)
	}
	return string(key)
}
