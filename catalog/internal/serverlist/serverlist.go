// Package serverlist derives lists of tablet servers from other lists. Buckets share their lists, so none is modified.
package serverlist

import (
	"slices"

	"github.com/stavedb/stave/catalog"
)

// Filter returns the IDs for which f is true, in order. If f accepts every ID, Filter returns the
// original slice instead of a copy.
func Filter(ids []catalog.ServerID, f func(catalog.ServerID) bool) []catalog.ServerID {
	for i, id := range ids {
		if f(id) {
			continue
		}
		var out []catalog.ServerID
		out = append(out, ids[:i]...)
		for _, id := range ids[i+1:] {
			if f(id) {
				out = append(out, id)
			}
		}
		return out
	}
	return ids
}

// With returns a list that includes id. It never modifies ids, but may return it.
func With(ids []catalog.ServerID, id catalog.ServerID) []catalog.ServerID {
	if slices.Contains(ids, id) {
		return ids
	}
	return append(slices.Clip(ids), id)
}

// Without returns a list that lacks id. It never modifies ids, but may return it.
func Without(ids []catalog.ServerID, id catalog.ServerID) []catalog.ServerID {
	if i := slices.Index(ids, id); i >= 0 {
		return slices.Concat(ids[:i], ids[i+1:])
	}
	return ids
}
