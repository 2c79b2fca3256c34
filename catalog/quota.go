package catalog

import (
	"cmp"
	"errors"
	"iter"
	"maps"
	"math"
	"slices"
	"sort"
	"strings"
)

// Usage is the size of a state in bytes. It estimates the heap memory that the rows occupy, and is
// the same on every node.
type Usage struct {
	// Data is the size of all rows except client and member rows. The quota applies to this value.
	Data int64
	// Dropped is the part of Data that is used by the records of dropped tables, partitions and
	// replicas.
	Dropped int64
	// Clients is the size of the client records and their stored results. They have a separate
	// budget, so that they cannot exhaust the quota, and so that clients can still delete data when
	// the quota is exhausted.
	Clients int64
}

// usage holds the usage totals of a state. They are derived from the rows, and are updated together
// with the state hash.
type usage struct {
	Usage
	databases tree[string, int64] // Usage.Data for each database; zero values are omitted
	owners    tree[string, int64] // Usage.Clients for each principal; zero values are omitted
}

// Usage returns the size of the state.
func (s *State) Usage() Usage { return s.usage.Usage }

// DatabaseUsage is the part of Usage.Data that belongs to a database. It covers the database row,
// its tables and partitions, their bucket snapshots, and the database's drop records.
type DatabaseUsage struct {
	Name string
	// Used and Quota are in bytes. Quota is 0 if only the cluster quota applies.
	Used, Quota int64
}

// DatabaseUsages returns an iterator over the usage of each database in name order.
func (s *State) DatabaseUsages() iter.Seq[DatabaseUsage] {
	return func(yield func(DatabaseUsage) bool) {
		s.databases.all(func(name string, d *Database) bool {
			used, _ := s.usage.databases.get(name)
			return yield(DatabaseUsage{Name: name, Used: used, Quota: int64(d.Limits.Bytes)})
		})
	}
}

// LargestDatabases returns the usage of up to 100 databases, largest first. If the filter function
// is not nil, only the databases for which it returns true are considered.
func (s *State) LargestDatabases(include func(name string) bool) (out []DatabaseUsage) {
	const limit = 100
	for u := range s.DatabaseUsages() {
		at := sort.Search(len(out), func(i int) bool { return out[i].Used < u.Used })
		if at < limit && (include == nil || include(u.Name)) {
			out = slices.Insert(out[:min(len(out), limit-1)], at, u)
		}
	}
	return out
}

// Quota returns the limit on Usage.Data. If the cluster's Limits.Bytes is set, that value is the
// limit. Otherwise, the limit is the smallest quota that any voter has announced. Zero means no
// limit.
func (s *State) Quota() int64 {
	quota := s.cluster.Limits.Bytes
	if quota == 0 {
		for _, m := range s.members.all {
			if m.Quota > 0 && (quota == 0 || m.Quota < quota) {
				quota = m.Quota
			}
		}
	}
	return int64(min(quota, math.MaxInt64))
}

// add adds a byte count, which may be negative, to the usage totals that the given row counts
// toward. The row belongs to state s.
func (u *usage) add(s *State, o Object, bytes int64) {
	if bytes == 0 {
		return
	}
	switch r := o.(type) {
	case *Client:
		u.Clients += bytes
		addTo(&u.owners, s.gen, r.Owner, bytes)
		return
	case *DroppedObject:
		u.Dropped += bytes
	}
	u.Data += bytes
	if database := s.databaseOf(o); database != "" {
		addTo(&u.databases, s.gen, database, bytes)
	}
}

func addTo(t *tree[string, int64], gen uint64, key string, bytes int64) {
	if n, _ := t.get(key); n+bytes == 0 {
		t.delete(gen, key)
	} else {
		t.set(gen, key, n+bytes)
	}
}

// databaseOf returns the database that a row counts toward, if any.
func (s *State) databaseOf(o Object) string {
	var t *Table
	switch r := o.(type) {
	case *Database:
		return r.Name
	case *DroppedObject: // a drop record can outlive its table by a long time
		database, _, _ := strings.Cut(r.Path, ".")
		return database
	case *Table:
		t = r
	case *Partition:
		t, _ = s.tableIDs.get(r.Table)
	case *PastPartition:
		t, _ = s.tableIDs.get(r.Table)
	case *RemoteStorage:
		t, _ = s.tableIDs.get(r.Table)
	}
	if t == nil {
		return ""
	}
	return t.Database()
}

// charge adds bytes to the usage totals that row o counts toward. If the row belongs to a table,
// that table must be in the state.
func (tx *Txn) charge(o Object, bytes int64) {
	tx.s.usage.add(&tx.s, o, bytes)
	if tx.grown != nil && bytes > 0 {
		tx.grown[tx.s.databaseOf(o)] = true
	}
}

// checkQuota returns ErrNoSpace if adding bytes would exceed the quota of the cluster or of the
// database. The database name may be empty.
func (s *State) checkQuota(database string, bytes int64) *Error {
	if bytes <= 0 {
		return nil
	}
	if quota := s.Quota(); quota > 0 && bytes > quota-s.usage.Data {
		return noSpace("the cluster", quota, s.usage.Data, bytes)
	}
	return s.checkDatabaseQuota(database, bytes)
}

func (s *State) checkDatabaseQuota(database string, bytes int64) *Error {
	if d, ok := s.databases.get(database); ok && bytes > 0 && d.Limits.Bytes > 0 {
		if used, _ := s.usage.databases.get(database); uint64(used+bytes) > d.Limits.Bytes {
			return noSpace("database "+database, int64(d.Limits.Bytes), used, bytes)
		}
	}
	return nil
}

func noSpace(scope string, quota, used, bytes int64) *Error {
	return rejectLimit(ErrNoSpace, uint64(quota), uint64(used+bytes),
		"%s uses %d bytes of its quota of %d, and the command needs at least %d more; delete data or raise the quota",
		scope, used, quota, bytes)
}

// applyMeasured applies a command to a new generation of the state, and discards that generation if
// the command fails or exceeds a quota.
func (tx *Txn) applyMeasured(cmd Command) (Result, *Error) {
	before, grown := tx.s, map[string]bool{}
	tx.s.gen++
	tx.grown = grown
	res, err := commands[cmd.Kind()].apply(tx, cmd)
	tx.grown = nil
	err = cmp.Or(err, before.checkQuota("", tx.s.usage.Data-before.usage.Data))
	for _, database := range slices.Sorted(maps.Keys(grown)) {
		was, _ := before.usage.databases.get(database)
		now, _ := tx.s.usage.databases.get(database)
		err = cmp.Or(err, before.checkDatabaseQuota(database, now-was))
	}
	if err != nil {
		tx.s, tx.changes, tx.event, tx.poolKnown = before, nil, nil, false
		return Result{}, err
	}
	return res, nil
}

// minClientBudget is the minimum budget for Usage.Clients. The actual budget is the larger of this
// value and a quarter of the quota.
const minClientBudget = 16 << 20

func (s *State) clientBudget() int64 { return max(s.Quota()/4, minClientBudget) }

// checkClientBudget returns ErrNoSpace if adding bytes to Usage.Clients would exceed its budget.
func (s *State) checkClientBudget(bytes int64) *Error {
	if budget, size := s.clientBudget(), s.usage.Clients+bytes; size > budget && s.Quota() > 0 {
		return rejectLimit(ErrNoSpace, uint64(budget), uint64(size),
			"client records and their results would use %d bytes, limit %d; retry later or raise the quota", size, budget)
	}
	return nil
}

// checkResultBudget returns ErrBusy if a client must acknowledge its results before another result
// can be stored. A principal may not use more bytes than are still free in the budget, so some
// space always remains for other principals (Choudhury and Hahne, "Dynamic queue length thresholds
// for shared-memory packet switches", 1998). A client's oldest outstanding sequence number is
// always admitted, so every client makes progress.
func (s *State) checkResultBudget(c *Client, sequence uint64) *Error {
	if sequence == c.Watermark+1 || s.usage.Clients < minClientBudget/2 || s.Quota() == 0 {
		return nil
	}
	free := max(0, s.clientBudget()-s.usage.Clients)
	if used, _ := s.usage.owners.get(c.Owner); used >= free {
		err := rejectLimit(ErrBusy, uint64(free), uint64(used),
			"the clients of principal %q hold %d bytes of unacknowledged results, limit %d; "+
				"acknowledge results or close unused clients", c.Owner, used, free)
		err.Current = c.Watermark + 1
		return err
	}
	return nil
}

// AwaitsAck reports whether err is the ErrBusy that is returned to a client with too many
// unacknowledged results. The command is accepted once all earlier sequence numbers are
// acknowledged. Error.Current is the oldest unacknowledged sequence number.
func AwaitsAck(err error) bool {
	var e *Error
	return errors.As(err, &e) && e.Code == ErrBusy && e.Current != 0
}

// usage compares the incrementally maintained usage with the result of a full scan.
func (c *checker) usage() {
	var want usage
	for o := range c.s.Rows() {
		size := sizeOf(o)
		switch r := o.(type) {
		case *RemoteStorage:
			size = storedSize(r)
		case *Client:
			for _, result := range r.results.all {
				size += resultSize(&result.Result)
			}
		}
		want.add(c.s, o, size)
	}
	got := &c.s.usage
	equal := func(a, b *tree[string, int64]) bool { return maps.Equal(maps.Collect(a.all), maps.Collect(b.all)) }
	if got.Usage != want.Usage || !equal(&got.databases, &want.databases) || !equal(&got.owners, &want.owners) {
		c.failf("I11: rolling usage is %+v, but a scan computed %+v (the difference may be in the per-database or "+
			"per-principal usage)",
			got.Usage, want.Usage)
	}
}
