package server

import (
	"cmp"
	"iter"
	"slices"
	"strings"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// sendSnapshot sends the rows of the watch's initial state.
func (w *watcher) sendSnapshot() error {
	st := w.snap
	w.snap = nil // do not retain the state for the lifetime of the watch
	part := func(rows []*pb.Object, more bool) error {
		return w.send(&pb.WatchResponse{Message: &pb.WatchResponse_Snapshot{
			Snapshot: &pb.WatchSnapshot{Revision: uint64(st.Revision()), Rows: rows, More: more},
		}})
	}

	list := chunker[*pb.Object]{send: func(rows []*pb.Object, _ string) error { return part(rows, true) }}
	tables := func(id catalog.TableID) *catalog.Table {
		t, _ := st.TableByID(id)
		return t
	}
	for o := range w.filter.rows(st) {
		if err := w.pace(1); err != nil {
			return err
		}
		if isPendingSuccessor(o) || w.filter.excludesDrop(o) {
			continue
		}

		row, err := wire.ObjectToProto(o, tables)
		if err != nil {
			return err
		}
		if !list.add("", row) {
			break
		}
	}

	if list.err != nil {
		return list.err
	}
	return part(list.rows, false)
}

// rows yields the rows of st that the filter selects, and of the others only drop records, which are
// not indexed by path. A table's partitions follow the table.
func (f *watchFilter) rows(st *state.State) iter.Seq[catalog.Object] {
	return func(yield func(catalog.Object) bool) {
		for kind := catalog.ObjectCluster; kind <= catalog.ObjectImport; kind++ { // watches have no later kinds
			for o := range f.section(st, kind) {
				if !yield(o) {
					return
				}
			}
		}
	}
}

// section yields the selected rows of one kind. The section of the tables includes the partitions.
func (f *watchFilter) section(st *state.State, kind catalog.ObjectKind) iter.Seq[catalog.Object] {
	switch {
	case kind == catalog.ObjectTable:
		return f.tablesAndPartitions(st)
	case kind == catalog.ObjectPartition, !f.includesKind(kind):
		return noRows
	case kind == catalog.ObjectKeyValue && !f.isScoped():
		return f.keys(st)
	case !f.isScoped(), kind == catalog.ObjectDropped:
		return st.RowsOfKind(kind)
	case kind == catalog.ObjectDatabase:
		return f.databases(st)
	}
	return noRows
}

func noRows(func(catalog.Object) bool) {}

func (f *watchFilter) keys(st *state.State) iter.Seq[catalog.Object] {
	return func(yield func(catalog.Object) bool) {
		for row := range keysWithPrefix(st, f.KeyPrefix, "") {
			if !yield(row) {
				return
			}
		}
	}
}

func (f *watchFilter) databases(st *state.State) iter.Seq[catalog.Object] {
	var list []catalog.Object
	for _, name := range f.Databases {
		if d, ok := st.Database(name); ok {
			list = append(list, d)
		}
	}
	return slices.Values(list)
}

func (f *watchFilter) tablesAndPartitions(st *state.State) iter.Seq[catalog.Object] {
	wantsTables := f.includesKind(catalog.ObjectTable)
	wantsPartitions := f.includesKind(catalog.ObjectPartition)
	if !wantsTables && !wantsPartitions {
		return noRows
	}

	return func(yield func(catalog.Object) bool) {
		for t := range f.tables(st) {
			if wantsTables && !yield(t) {
				return
			}
			if !wantsPartitions {
				continue
			}
			for p := range st.Partitions(t.ID, "") {
				if !yield(p) {
					return
				}
			}
		}
	}
}

// tables yields the tables in the filter's scope in ID order, including those that are being dropped.
func (f *watchFilter) tables(st *state.State) iter.Seq[*catalog.Table] {
	if !f.isScoped() {
		return st.TablesByID()
	}

	var list []*catalog.Table
	for _, name := range f.Databases {
		list = slices.AppendSeq(list, st.Tables(name))
	}
	for _, path := range f.Tables {
		if t, ok := st.Table(path); ok {
			list = append(list, t)
		}
	}
	for t := range st.DroppingTables() {
		if f.includesPath(t.Path) {
			list = append(list, t)
		}
	}
	slices.SortFunc(list, func(a, b *catalog.Table) int { return cmp.Compare(a.ID, b.ID) })
	return slices.Values(list)
}

// includesPath reports whether a table path is in the filter's scope.
func (f *watchFilter) includesPath(path string) bool {
	database, _, _ := strings.Cut(path, ".")
	return !f.isScoped() || slices.Contains(f.Tables, path) || slices.Contains(f.Databases, database)
}

// excludesDrop reports whether a row is a drop record outside the filter's scope.
func (f *watchFilter) excludesDrop(o catalog.Object) bool {
	d, ok := o.(*catalog.DroppedObject)
	return ok && !f.includesPath(d.Path)
}
