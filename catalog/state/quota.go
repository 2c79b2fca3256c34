package state

import (
	"cmp"
	"iter"
	"maps"
	"math"
	"slices"
	"sort"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// Usage is the size of a state in bytes. It estimates the heap memory that the rows occupy, and is
// the same on every node.
type Usage struct {
	// Data is the size of all rows except client and member rows. The quota applies to this value.
	Data int64
	// Dropped is the part of Data that is used by the records of tables, partitions and replicas whose rows are no
	// longer kept.
	Dropped int64
	// Znodes is the part of Data that is used by znodes; see [State.ZnodeQuota].
	Znodes int64
	// Clients is the size of the client records and their stored results. They have separate
	// budgets, so that they cannot exhaust the quota, and so that clients can still delete data when
	// the quota is exhausted.
	Clients int64
}

// usage holds the usage totals of a state. They are derived from the rows, and are updated together
// with the state hash.
type usage struct {
	Usage
	databases tree.Map[string, int64] // Usage.Data for each database; zero values are omitted
	pools     [pools]poolUsage
	garbage   int64 // the part of Usage.Znodes that is used by empty containers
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
		tree.Scan(&s.databases, func(name string, d *catalog.Database) bool {
			used, _ := tree.Get(&s.usage.databases, name)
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
		quota = s.defaultQuota()
	}
	return int64(min(quota, math.MaxInt64))
}

// defaultQuota returns the smallest quota that a member has announced, or 0 if there is none.
func (s *State) defaultQuota() (quota uint64) {
	for _, m := range tree.All(&s.members) {
		if m.Quota > 0 && (quota == 0 || m.Quota < quota) {
			quota = m.Quota
		}
	}
	return quota
}

// room returns how many bytes the rows other than znodes may grow. It is negative if the quota is
// exceeded.
func (s *State) room() int64 {
	quota := s.Quota()
	if quota == 0 {
		return math.MaxInt64
	}
	return quota - s.QuotaUsed()
}

// QuotaUsed returns Usage.Data, plus the unused part of any quota that is set aside for znodes.
func (s *State) QuotaUsed() int64 {
	if s.cluster.Limits.ZnodeBytes == 0 {
		return s.usage.Data
	}
	return s.usage.Data + max(0, s.fixedZnodeQuota(s.Quota())-s.usage.Znodes)
}

// Znodes and other rows can each use at least 1/minTenantFraction of the quota.
const minTenantFraction = 16

func (s *State) fixedZnodeQuota(quota int64) int64 {
	n := int64(s.cluster.Limits.ZnodeBytes)
	if quota > 0 {
		return min(n, quota-quota/minTenantFraction)
	}
	return n
}

// ZnodeQuota returns the limit on Usage.Znodes. Zero means no limit.
//
// If the cluster's Limits.ZnodeBytes is set, that part of [State.Quota] is set aside for znodes.
// Otherwise, znodes may use three quarters of what the other rows leave free, and at least a
// sixteenth of the quota.
func (s *State) ZnodeQuota() int64 {
	quota := s.Quota()
	if fixed := s.fixedZnodeQuota(quota); fixed > 0 || quota == 0 {
		return fixed
	}
	otherRows := s.usage.Data - s.usage.Znodes
	return max((quota-otherRows)/4*3, quota/minTenantFraction, 1)
}

// classify adds a row of the given size to the totals that depend on its content if sign is 1, and
// removes it if sign is -1. The row's session, if it has one, must be in state s.
func (u *usage) classify(s *State, o catalog.Object, size, sign int64) {
	switch r := o.(type) {
	case *Client:
		u.pools[r.resultPool(0)].add(s.gen, r.Account, sign*(size-r.bulkSize()))
		u.pools[bulkPool].add(s.gen, r.Account, sign*r.bulkSize())
		if r.ZooKeeper() {
			u.pools[zooKeeperSessionPool].add(s.gen, r.Account, sign)
		}
	case *catalog.Server:
		u.pools[serverReserve].add(s.gen, r.Owner, sign*size)
		u.pools[serverCountPool].add(s.gen, r.Owner, sign)
	case *catalog.DroppedObject:
		if !r.IsKept() {
			u.Dropped += sign * size
		}
	case *catalog.KeyValue:
		if r.Session != 0 {
			u.pools[lockReserve].add(s.gen, s.accountOf(r.Session), sign*size)
		}
	case *Znode:
		if r.Owner != 0 {
			u.pools[ephemeralReserve].add(s.gen, s.accountOf(r.Owner), sign*size)
		} else if r.emptyContainer() {
			u.garbage += sign * size
		}
	}
}

// addResult adds a stored result of client c to the totals if sign is 1, and removes it if sign is
// -1. It returns the size of the result.
func (u *usage) addResult(gen uint64, c *Client, r *catalog.Result, sign int64) int64 {
	size := resultSize(r)
	u.Clients += sign * size
	u.pools[c.resultPool(size)].add(gen, c.Account, sign*size)
	return size
}

// add adds a byte count, which may be negative, to the usage totals that the given row counts
// toward. The row belongs to state s.
func (u *usage) add(s *State, o catalog.Object, bytes int64) {
	if bytes == 0 {
		return
	}

	switch o.(type) {
	case *catalog.Cluster, *catalog.Member:
		return
	case *Client:
		u.Clients += bytes
		return
	case *Znode:
		u.Znodes += bytes
	}

	u.Data += bytes
	if database := s.databaseOf(o); database != "" {
		addTo(&u.databases, s.gen, database, bytes)
	}
}

func addTo[K cmp.Ordered](t *tree.Map[K, int64], gen uint64, key K, bytes int64) {
	if n, _ := tree.Get(t, key); n+bytes == 0 {
		tree.Delete(t, gen, key)
	} else {
		tree.Set(t, gen, key, n+bytes)
	}
}

// databaseOf returns the database that a row counts toward, if any.
func (s *State) databaseOf(o catalog.Object) string {
	var t *catalog.Table
	switch r := o.(type) {
	case *catalog.Database:
		return r.Name
	case *catalog.DroppedObject: // a drop record can outlive its table by a long time
		database, _, _ := strings.Cut(r.Path, ".")
		return database
	case *catalog.Table:
		t = r
	case *catalog.Partition:
		t, _ = tree.Get(&s.tableIDs, r.Table)
	case *catalog.PastPartition:
		if d, isDropped := tree.Get(&s.droppedTables, r.Table); isDropped {
			return s.databaseOf(d)
		}
		t, _ = tree.Get(&s.tableIDs, r.Table)
	case *catalog.RemoteStorage:
		t, _ = tree.Get(&s.tableIDs, r.Table)
	}

	if t == nil {
		return ""
	}
	return t.Database()
}

// charge adds bytes to the usage totals that row o counts toward. If the row belongs to a table,
// that table must be in the state.
func (tx *Txn) charge(o catalog.Object, bytes int64) {
	tx.state.usage.add(&tx.state, o, bytes)
	if tx.grownDatabases != nil && bytes > 0 {
		tx.grownDatabases[tx.state.databaseOf(o)] = true
	}
}

// checkQuota returns ErrNoSpace if adding bytes would exceed the quota of the cluster or of the
// database. The database name may be empty.
func (s *State) checkQuota(database string, bytes int64) *catalog.Error {
	if bytes <= 0 {
		return nil
	}
	if bytes > s.room() {
		return s.clusterFull(bytes)
	}
	return s.checkDatabaseQuota(database, bytes)
}

func (s *State) clusterFull(bytes int64) *catalog.Error {
	return noSpace("the cluster", s.Quota(), s.QuotaUsed(), bytes)
}

func (s *State) checkZnodeQuota(bytes int64) *catalog.Error {
	if quota := s.ZnodeQuota(); bytes > 0 && quota > 0 && bytes > quota-s.usage.Znodes {
		return noSpace("the znode tree", quota, s.usage.Znodes, bytes)
	}
	return nil
}

// orReserve returns the result of a quota check, unless the bytes fit in the account's share of a
// reserve.
func (s *State) orReserve(err *catalog.Error, reserve pool, account string, bytes int64) *catalog.Error {
	if err != nil {
		if _, ok := s.share(reserve, account, bytes); ok {
			return nil
		}
	}
	return err
}

func (s *State) checkDatabaseQuota(database string, bytes int64) *catalog.Error {
	if d, ok := tree.Get(&s.databases, database); ok && bytes > 0 && d.Limits.Bytes > 0 {
		if used, _ := tree.Get(&s.usage.databases, database); uint64(used+bytes) > d.Limits.Bytes {
			return noSpace("database "+database, int64(d.Limits.Bytes), used, bytes)
		}
	}
	return nil
}

func noSpace(scope string, quota, used, bytes int64) *catalog.Error {
	return rejectLimit(catalog.ErrNoSpace, uint64(quota), uint64(used+bytes),
		"%s uses %d bytes of its quota of %d, and the command needs at least %d more; "+
			"delete data, free what was dropped with 'stave purge', or raise the quota",
		scope, used, quota, bytes)
}

// applyMeasured applies a command to a new generation of the state, and discards that generation if
// the command fails or exceeds a quota.
func (tx *Txn) applyMeasured(cmd catalog.Command) (catalog.Result, *catalog.Error) {
	before := tx.state
	grown := map[string]bool{}
	tx.state.gen++
	tx.grownDatabases = grown
	res, err := commands[cmd.Kind()].apply(tx, cmd)
	tx.grownDatabases = nil
	if err != nil {
		tx.rollBack(&before)
		return catalog.Result{}, err
	}

	if err := before.checkGrowth(&tx.state.usage, grown); err != nil {
		tx.rollBack(&before)
		return catalog.Result{}, err
	}
	return res, nil
}

// checkGrowth returns ErrNoSpace if growing from s to the given usage exceeds the quota of the znodes, of
// the cluster, or of one of the given databases.
func (s *State) checkGrowth(after *usage, databases map[string]bool) *catalog.Error {
	znodeGrowth := after.Znodes - s.usage.Znodes
	if err := s.checkZnodeQuota(znodeGrowth); err != nil {
		return err
	}

	otherGrowth := after.Data - s.usage.Data - znodeGrowth
	if err := s.checkQuota("", otherGrowth); err != nil {
		return err
	}

	for _, database := range slices.Sorted(maps.Keys(databases)) {
		was, _ := tree.Get(&s.usage.databases, database)
		now, _ := tree.Get(&after.databases, database)
		if err := s.checkDatabaseQuota(database, now-was); err != nil {
			return err
		}
	}
	return nil
}

// usage compares the incrementally maintained usage with the result of a full scan.
func (c *checker) usage() {
	var want usage
	for o := range c.state.Rows() {
		c.advance(1)
		size := sizeOf(o)
		want.add(c.state, o, size)
		want.classify(c.state, o, size, 1)
		if r, ok := o.(*Client); ok {
			for _, result := range tree.All(&r.results) {
				want.addResult(c.state.gen, r, &result.Result, 1)
			}
			if tree.Has(&c.state.sessions, r.ID) {
				want.pools[sessionPool].add(c.state.gen, r.Account, 1)
			}
		}
	}

	got := &c.state.usage
	equal := got.Usage == want.Usage && got.garbage == want.garbage &&
		maps.Equal(maps.Collect(tree.All(&got.databases)), maps.Collect(tree.All(&want.databases)))
	for p := range pools {
		if !got.pools[p].equal(&want.pools[p]) {
			equal = false
		}
	}

	if !equal {
		c.failf("I11: rolling usage is %+v, but a scan computed %+v (the difference may be in the per-database or "+
			"per-account usage)",
			got.Usage, want.Usage)
	}
}
