package state

import (
	"cmp"
	"fmt"
	"iter"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// Rows returns an iterator over every row of the state, in an order that a Loader
// accepts: the cluster's row first, a table before its partitions, partitions
// before past partitions, and clients before keys and znodes.
func (s *State) Rows() iter.Seq[catalog.Object] {
	return s.rowsOfSections(func(catalog.ObjectKind) bool { return true })
}

// RowsOfKind returns the part of Rows that has the rows of one kind, without visiting the others.
// Partitions and past partitions are part of the rows of ObjectTable.
func (s *State) RowsOfKind(kind catalog.ObjectKind) iter.Seq[catalog.Object] {
	return s.rowsOfSections(func(k catalog.ObjectKind) bool { return k == kind })
}

// hiddenRows marks the rows that only exist for an Undrop. RowsOfKind omits them.
const hiddenRows catalog.ObjectKind = 0

func (s *State) rowsOfSections(include func(catalog.ObjectKind) bool) iter.Seq[catalog.Object] {
	return func(yield func(catalog.Object) bool) {
		sections := []struct {
			kind catalog.ObjectKind
			rows rowSection
		}{
			{catalog.ObjectCluster, s.yieldCluster},
			{catalog.ObjectDatabase, rowsOf(&s.databases)},
			{catalog.ObjectTable, s.tableRows},
			{catalog.ObjectServer, rowsOf(&s.servers)},
			{catalog.ObjectMember, rowsOf(&s.members)},
			{catalog.ObjectClient, rowsOf(&s.clients)},
			{catalog.ObjectKeyValue, rowsOf(&s.kv)},
			{catalog.ObjectCounter, rowsOf(&s.counters)},
			{catalog.ObjectDropped, rowsOf(&s.droppedTables)},
			{catalog.ObjectDropped, rowsOf(&s.droppedParts)},
			{catalog.ObjectDropped, rowsOf(&s.droppedBuckets)},
			{hiddenRows, rowsOf(&s.droppedMembers)},
			{hiddenRows, rowsOf(&s.droppedDatabases)},
			{hiddenRows, s.keptPastRows},
			{catalog.ObjectRebalance, s.yieldRebalance},
			{catalog.ObjectImport, rowsOf(&s.imports)},
			{catalog.ObjectRemoteStorage, s.storedRows},
			{catalog.ObjectPrincipal, rowsOf(&s.principals)},
			{catalog.ObjectZnode, rowsOf(&s.znodes.byDepth)},
		}
		for _, section := range sections {
			if include(section.kind) && !section.rows(yield) {
				return
			}
		}
	}
}

// rowSection yields some of the rows of a state. It returns false if yield returned false.
type rowSection func(yield func(catalog.Object) bool) bool

// rowsOf returns the section that consists of the rows of a tree.
func rowsOf[K cmp.Ordered, O catalog.Object](t *tree.Map[K, O]) rowSection {
	return func(yield func(catalog.Object) bool) bool { return yieldRows(t, yield) }
}

func (s *State) yieldCluster(yield func(catalog.Object) bool) bool { return yield(new(s.cluster)) }

func (s *State) yieldRebalance(yield func(catalog.Object) bool) bool {
	if s.rebalance == nil {
		return true
	}
	return yield(s.rebalance)
}

func (s *State) storedRows(yield func(catalog.Object) bool) bool {
	for r := range tree.Values(&s.remoteStorage) {
		if !yield(r.whole()) {
			return false
		}
	}
	return true
}

// tableRows yields each table, followed by its partitions. It returns false if yield returned
// false.
func (s *State) tableRows(yield func(catalog.Object) bool) bool {
	for _, t := range tree.All(&s.tableIDs) {
		if !yield(t) {
			return false
		}
		if set, ok := tree.Get(&s.parts, t.ID); ok && !yieldRows(&set.byName, yield) {
			return false
		}
		for p := range s.PastPartitions(t.ID) {
			if !yield(&p) {
				return false
			}
		}
	}
	return true
}

// keptPastRows yields the past partitions of the tables whose row is in a drop record.
func (s *State) keptPastRows(yield func(catalog.Object) bool) bool {
	for id := range tree.All(&s.parts) {
		if tree.Has(&s.tableIDs, id) || !s.canReturn(id) {
			continue
		}
		for p := range s.PastPartitions(id) {
			if !yield(&p) {
				return false
			}
		}
	}
	return true
}

// yieldRows yields the rows of a tree. It returns false if yield returned false.
func yieldRows[K cmp.Ordered, O catalog.Object](t *tree.Map[K, O], yield func(catalog.Object) bool) bool {
	for _, o := range tree.All(t) {
		if !yield(o) {
			return false
		}
	}
	return true
}

// Loader builds a state from the rows of a snapshot. It takes ownership of the rows, so the caller
// must not modify them. It is not safe for concurrent use.
type Loader struct{ tx *Txn }

// NewLoader returns an empty loader.
func NewLoader() *Loader {
	l := loaderOn(New())
	l.tx.deferredLoads = map[sharedPlacement]int32{}
	return l
}

// loaderOn returns a loader that adds rows to an existing state.
func loaderOn(s *State) *Loader { return &Loader{tx: s.Begin()} }

// Restore records that the state being loaded has a restore in progress.
func (l *Loader) Restore(r *Restore) { l.tx.state.restore = r }

// Built returns a state that contains the rows added so far, for use as Restore.State. The state
// has not been verified.
func (l *Loader) Built() *State {
	l.tx.countDeferredLoads()
	return l.tx.Publish()
}

// Add adds a row. Rows must be added in the order of [State.Rows]. A duplicate row is detected by
// Finish, because the rolling hash then covers more rows than the state has.
func (l *Loader) Add(o catalog.Object) {
	l.tx.changes = l.tx.changes[:0]
	rowKinds[o.Object()].load(l.tx, o)
}

// AddResult adds a stored result to a client that has already been added.
func (l *Loader) AddResult(id catalog.ClientID, seq uint64, r catalog.Result) error {
	c, ok := tree.Get(&l.tx.state.clients, id)
	if !ok {
		return fmt.Errorf("stored result refers to unknown client %d", id)
	}
	l.tx.storeResult(c, seq, r)
	return nil
}

// Finish sets the revision and returns the state, or an error if [State.CheckRows] finds a violation.
func (l *Loader) Finish(rev catalog.Revision) (*State, error) {
	s := l.FinishUnverified(rev)
	if err := s.CheckRows(); err != nil {
		return nil, fmt.Errorf("check of revision %d: %w", rev, err)
	}
	return s, nil
}

// FinishUnverified is like Finish, but the state may violate invariants; see [State.Repair].
func (l *Loader) FinishUnverified(rev catalog.Revision) *State {
	l.tx.state.revision = rev
	l.tx.changes = nil
	return l.Built()
}
