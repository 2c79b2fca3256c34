package catalog

import (
	"cmp"
	"fmt"
)

// Rows calls f for every row of the state, in an order that a Loader accepts: the
// cluster's row first, a table before its partitions, and partitions before past
// partitions.
func (s *State) Rows(f func(Object)) {
	cl := s.cluster
	f(&cl)
	rowsOf(&s.databases, f)
	for _, t := range s.tableIDs.all {
		f(t)
		if set, ok := s.parts.get(t.ID); ok {
			rowsOf(&set.byName, f)
			for name, n := range set.past.all {
				f(&PastPartition{t.ID, name, n})
			}
		}
	}
	rowsOf(&s.servers, f)
	rowsOf(&s.members, f)
	rowsOf(&s.kv, f)
	rowsOf(&s.counters, f)
	rowsOf(&s.droppedTables, f)
	rowsOf(&s.droppedParts, f)
	rowsOf(&s.droppedBuckets, f)
	if s.rebal != nil {
		f(s.rebal)
	}
	rowsOf(&s.imports, f)
	rowsOf(&s.clients, f)
	rowsOf(&s.stored, f)
	rowsOf(&s.principals, f)
}

func rowsOf[K cmp.Ordered, O Object](t *tree[K, O], f func(Object)) {
	for _, o := range t.all {
		f(o)
	}
}

// Loader builds a state from rows, as a snapshot holds them. Rows are handed
// over: the loader keeps them and the caller must not change them. It is used
// by one goroutine.
type Loader struct{ tx *Txn }

// NewLoader returns an empty loader.
func NewLoader() *Loader { return loaderOn(NewState()) }

// loaderOn returns a loader that adds to a state.
func loaderOn(s *State) *Loader { return &Loader{tx: s.Begin()} }

// Restore sets the restore under way.
func (l *Loader) Restore(r *Restore) { l.tx.s.restore = r }

// Built returns the state with the rows added so far, without a check, for Restore.State.
func (l *Loader) Built() *State { return l.tx.Publish() }

// Add adds one row, in the order of Rows. Check finds duplicate keys: the rolling hash
// then covers one row more than the state has.
func (l *Loader) Add(o Object) {
	b := l.tx
	b.changes = b.changes[:0]
	switch r := o.(type) {
	case *Cluster:
		b.s.cluster = *r
	case *Database:
		b.putDatabase(nil, r)
	case *Table:
		b.putTable(nil, r)
	case *Partition:
		b.putPartition(nil, r)
	case *PastPartition:
		set := b.partitions(r.Table)
		set.past.delete(b.s.gen, r.Name) // else putPast would subtract a duplicate's share from the hash, and Check would miss it
		b.putPast(set, *r)
	case *Server:
		b.putServer(nil, r, true)
	case *Member:
		b.putMember(nil, r)
	case *KeyValue:
		b.putKeyValue(nil, r)
	case *Counter:
		b.putCounter(nil, r)
	case *Import:
		b.putImport(nil, r)
	case *DroppedObject:
		b.putDropped(nil, r)
	case *Stored:
		b.s.hash += b.hash.stored(r)
		b.charge(r, storedSize(r))
		b.s.stored.set(b.s.gen, r.key(), r)
	case *Principal:
		account(b, nil, r)
		b.s.principals.set(b.s.gen, r.Name, r)
	case *Rebalance:
		account(b, nil, r)
		b.s.rebal = r
	case *Client:
		r.gen = b.s.gen
		account(b, nil, r)
		b.s.clients.set(b.s.gen, r.ID, r)
	}
}

// AddResult adds one stored result of a client that was added.
func (l *Loader) AddResult(id ClientID, seq uint64, r Result) error {
	c, ok := l.tx.s.clients.get(id)
	if !ok {
		return fmt.Errorf("client %d of a stored result is missing", id)
	}
	l.tx.record(c, seq, r)
	return nil
}

// Finish sets the revision and returns the state, or an error if Check finds a violation.
func (l *Loader) Finish(rev Revision) (*State, error) {
	l.tx.s.revision = rev
	l.tx.changes = nil
	s := l.tx.Publish()
	if err := s.Check(); err != nil {
		return nil, fmt.Errorf("check of revision %d: %w", rev, err)
	}
	return s, nil
}
