package state

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/rowhash"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/base/knob"
)

// Check scans the whole state and verifies the invariants listed in the package documentation. It
// returns up to 100 violations as a joined error.
func (s *State) Check() error { return s.CheckPaced(nil) }

// CheckPaced is like Check, but calls pause every few hundred rows, unless pause is nil.
func (s *State) CheckPaced(pause func()) error {
	if err := s.checkRows(pause); err != nil {
		return err // the remaining checks assume that the other invariants hold
	}

	c := checker{state: s, pause: pause}
	c.usage()
	c.health()
	c.provisional()
	c.hosts()
	c.loads()
	return errors.Join(c.errs...)
}

// CheckRows is the part of Check that decides whether a Loader accepts the rows of s. It skips the
// totals and the index of replicas, which a Loader derives from the rows.
func (s *State) CheckRows() error { return s.checkRows(nil) }

func (s *State) checkRows(pause func()) error {
	c := checker{state: s, pause: pause, checked: map[catalog.Placement]bool{}}
	for _, kind := range rowKinds[catalog.ObjectCluster:] {
		kind.check(&c)
	}
	if want := c.hash; want != s.hash {
		c.failf("I11: rolling hash is %016x, but a scan computed %016x", s.hash, want)
	}
	return errors.Join(c.errs...)
}

// CheckChanges verifies the databases, tables and partitions that the given events changed, except for
// their hashes and buckets. The state must include the events. It takes a few lookups per change.
func (s *State) CheckChanges(events []*catalog.Event) error {
	c := checker{state: s, shallow: true}
	for _, e := range events {
		for _, change := range e.Changes {
			c.changedRow(cmp.Or(change.After, change.Before))
		}
	}
	return errors.Join(c.errs...)
}

// changedRow checks the current version of a row or, if it was deleted, that nothing depends on it.
func (c *checker) changedRow(o catalog.Object) {
	s := c.state
	switch row := o.(type) {
	case *catalog.Database:
		for _, t := range s.firstTables(row.Name, 1) {
			c.table(t.ID, t)
		}
	case *catalog.Table:
		if t, ok := tree.Get(&s.tableIDs, row.ID); ok {
			c.table(row.ID, t)
		} else {
			c.leftBehind(row.ID)
		}
	case *catalog.Partition:
		if p, ok := tree.Get(&s.partIDs, row.ID); ok {
			c.partition(row.ID, p)
		}
	}
}

// leftBehind checks that a table without a row has no partitions, and past partitions only if it can return.
func (c *checker) leftBehind(id catalog.TableID) {
	set, ok := tree.Get(&c.state.parts, id)
	if !ok {
		return
	}
	if tree.Len(&set.byName) > 0 || !c.state.canReturn(id) {
		c.failf("I7: table %d has partitions, but does not exist", id)
	}
}

type checker struct {
	pause      func() // may be nil
	sincePause int    // rows and buckets
	shallow    bool   // whether to skip the checks of a row that take more than a few lookups
	state      *State
	hasher     hasher
	hash       uint64
	errs       []error
	liveTables int
	// checked contains placements that have been checked. Many partitions have equal ones.
	checked map[catalog.Placement]bool
	servers [stackServers]catalog.ServerID // scratch space
}

const maxViolations = 100

var maxValid = knob.New("state.maxValid", 16_384, 1) // limits the size of checker.checked

// pauseEvery is the number of rows and buckets between two calls to checker.pause.
var pauseEvery = knob.New("state.pauseEvery", 256, 1)

// advance records that n rows or buckets were examined.
func (c *checker) advance(n int) {
	c.sincePause += n
	if c.pause != nil && c.sincePause >= pauseEvery.Get() {
		c.sincePause = 0
		c.pause()
	}
}

func (c *checker) failf(format string, args ...any) {
	if len(c.errs) < maxViolations {
		c.errs = append(c.errs, fmt.Errorf(format, args...))
	}
}

func (c *checker) cluster() {
	cl := &c.state.cluster
	if cl.Coordinator < noCoordinator {
		c.failf("I9: coordinator epoch %d is below %d", cl.Coordinator, noCoordinator)
	}
	if cl.NextClient < 1 {
		c.failf("I6: client ID counter is 0, want at least 1")
	}
	if cl.Lease < 0 || cl.Wall < 0 || cl.Held() > AgeHold {
		c.failf("I9: clocks are %+v, want no negative values and HeldUntil at most %d ms after Lease", cl.Clocks, AgeHold)
	}
}

// scan adds the hash of a row to the total. The key argument identifies the row in error messages.
func scan[K, T any, P row[T]](c *checker, key K, v P) {
	c.advance(1)
	scanned := c.hasher.row(v)
	c.hash += scanned
	if cached := *rowhash.Of(v); cached != scanned {
		c.failf("I11: row hash of %s %v is %016x, but a scan computed %016x", v.Object(), key, cached, scanned)
	}
}

func (c *checker) tables() {
	s := c.state
	for id, t := range tree.All(&s.tableIDs) {
		scan(c, id, t)
		c.table(id, t)
	}

	if n := tree.Len(&s.tables); n != c.liveTables {
		c.failf("I10: %d table names for %d tables that are not dropped", n, c.liveTables)
	}

	for id := range tree.All(&s.unplacedTables) {
		if t, ok := tree.Get(&s.tableIDs, id); !ok || t.Partitioned() || t.Placement != nil || t.Dropped {
			c.failf("I10: table %d is wrongly indexed as unassigned", id)
		}
	}

	for id := range tree.All(&s.dropping) {
		if t, ok := tree.Get(&s.tableIDs, id); !ok || !t.Dropped {
			c.failf("I10: table %d is wrongly indexed as dropped", id)
		}
	}
}

func (c *checker) table(id catalog.TableID, t *catalog.Table) {
	s := c.state
	if t.ID != id {
		c.failf("I10: table %s with ID %d is indexed under %d", t.Path, t.ID, id)
	}
	if id >= s.cluster.NextTable {
		c.failf("I6: table %s has ID %d, but the next table ID is %d", t.Path, id, s.cluster.NextTable)
	}
	if !t.Dropped && !t.Origin.IsPending() {
		c.liveTables++
		if n, ok := tree.Get(&s.tables, t.Path); !ok || n != t {
			c.failf("I10: table %s is not found by its name", t.Path)
		}
		if !tree.Has(&s.databases, t.Database()) {
			c.failf("I7: database of table %s does not exist", t.Path)
		}
	}

	if n := len(t.History); n == 0 || t.History[n-1].Epoch != t.Epoch || t.History[n-1].Buckets != t.Buckets {
		c.failf("I3: layout history of table %s does not end at epoch %d with %d buckets", t.Path, t.Epoch, t.Buckets)
	}

	for i := 1; i < len(t.History); i++ {
		if t.History[i].Epoch <= t.History[i-1].Epoch {
			c.failf("I3: layout history of table %s goes from epoch %d back to %d", t.Path,
				t.History[i-1].Epoch, t.History[i].Epoch)
		}
	}

	if t.Dropped && !tree.Has(&s.dropping, id) {
		c.failf("I10: dropped table %s is missing from the index of dropped tables", t.Path)
	}

	record, recorded := tree.Get(&s.droppedTables, id)
	wrongPath := recorded && record.Path != t.Path
	if recorded != t.Dropped || wrongPath {
		c.failf("I6: the drop record for ID %d is inconsistent with table %s (table dropped: %v, record exists: %v)", id,
			t.Path, t.Dropped, recorded)
	}
	if t.Importing() && !c.shallow {
		if i, ok := tree.Get(&s.imports, t.Import.String()); !ok || !slices.Contains(i.Tables, id) {
			c.failf("I10: import %s is creating table %s, but does not list that table", t.Import, t.Path)
		}
	}
	wasResharded := t.Origin != nil
	if !t.Partitioned() && t.Epoch != 0 && !wasResharded {
		c.failf("I3: table %s is not partitioned and is at layout epoch %d", t.Path, t.Epoch)
	}
	if t.LegacyCount.Set && t.Epoch == 0 {
		c.failf("I1: table %s at layout epoch 0 has legacy count %d", t.Path, t.LegacyCount.V)
	}
	if t.Partitioned() && t.Placement != nil {
		c.failf("I2: partitioned table %s has its own placement", t.Path)
	}
	if !t.Partitioned() && !t.Dropped && t.Placement == nil && !tree.Has(&s.unplacedTables, id) {
		c.failf("I10: unassigned table %s is missing from the index of unassigned tables", t.Path)
	}
	if err := checkPeriodSizes(t.PeriodSizes); err != nil {
		c.failf("I3: period sizes of table %s: %s", t.Path, err.Message)
	}
	c.placement(catalog.ObjectTable, uint64(id), t.Placement, int(t.Buckets))
}

func (c *checker) partitionSets() {
	s := c.state
	named := 0
	pending := 0
	sets := 0
	for id, set := range tree.All(&s.parts) {
		if !tree.Has(&s.tableIDs, id) {
			c.leftBehind(id)
		}

		legacy := 0
		successors := 0
		unplaced := 0
		epochs := map[catalog.Epoch]int{}
		for name, p := range tree.All(&set.byName) {
			c.advance(1)
			named++
			if q, ok := tree.Get(&s.partIDs, p.ID); !ok || q != p || nameKey(p) != name || p.Table != id {
				c.failf("I10: partition '%s' of table %d is not found by its ID %d", name, id, p.ID)
			}
			if p.Legacy {
				legacy++
			}
			if p.Origin.IsPending() {
				successors++
			}
			if p.Placement == nil {
				unplaced++
				if !tree.Has(&set.unplaced, p.ID) {
					c.failf("I10: unassigned partition %d is missing from the index of unassigned partitions", p.ID)
				}
			}
			epochs[p.Epoch]++
		}

		pending += unplaced
		if unplaced > 0 {
			sets++
		}
		if n := tree.Len(&set.unplaced); n != unplaced || tree.Has(&s.unplacedSets, id) != (unplaced > 0) {
			c.failf("I10: table %d has %d entries in its index of unassigned partitions, but a scan found %d", id, n, unplaced)
		}
		if successors != set.successors {
			c.failf("I10: table %d has a cached count of %d successors, but a scan found %d", id, set.successors, successors)
		}
		if legacy != set.legacy {
			c.failf("I10: table %d has a cached count of %d legacy partitions, but a scan found %d", id, set.legacy, legacy)
		}

		n := 0
		for e, k := range tree.All(&set.perEpoch) {
			n++
			if epochs[e] != k {
				c.failf("I10: table %d has a cached count of %d partitions at epoch %d, but a scan found %d", id, k, e, epochs[e])
			}
		}

		if n != len(epochs) {
			c.failf("I10: table %d has a cached count of %d epochs with partitions, but a scan found %d", id, n, len(epochs))
		}
	}

	if s.unplacedParts != pending || tree.Len(&s.unplacedSets) != sets {
		c.failf("I10: the index has %d unassigned partitions in %d tables, but a scan found %d in %d tables", s.unplacedParts,
			tree.Len(&s.unplacedSets), pending, sets)
	}
	if n := tree.Len(&s.partIDs); n != named {
		c.failf("I10: %d partition IDs for %d partition names", n, named)
	}
}

func (c *checker) pastPartitions() {
	for id, set := range tree.All(&c.state.parts) {
		c.past(id, set)
	}
}

func (c *checker) past(id catalog.TableID, set *partitionSet) {
	sum := uint64(0)
	for name, n := range tree.All(&set.past) {
		sum += c.hasher.row(&catalog.PastPartition{Table: id, Name: name, Buckets: n})
		if n < 0 || name == catalog.HistoricalPartition {
			c.failf("I15: past partition '%s' of table %d has %d buckets", name, id, n)
		}
	}

	c.hash += sum
	if sum != set.pastHash {
		c.failf("I11: the past partitions of table %d have the hash %016x, but a scan computed %016x", id, set.pastHash, sum)
	}

	t, ok := tree.Get(&c.state.tableIDs, id)
	if ok && !t.Dropped && !t.Returning && tree.Len(&set.past) > 0 && !tree.Has(&set.byName, catalog.HistoricalPartition) {
		c.failf("I15: table %d keeps %d past partitions, but has no historical partition", id, tree.Len(&set.past))
	}
}

func (c *checker) partitions() {
	s := c.state
	c.partitionSets()
	c.expiries()
	c.reshards()
	for id, p := range tree.All(&s.partIDs) {
		scan(c, id, p)
		c.partition(id, p)
	}
}

func (c *checker) partition(id catalog.PartitionID, p *catalog.Partition) {
	s := c.state
	if id != p.ID || id >= s.cluster.NextPartition {
		c.failf("I6: partition '%s' has ID %d and is indexed under %d; the next partition ID is %d", p.Name, p.ID, id,
			s.cluster.NextPartition)
	}

	validLegacy := p.Legacy && p.Imported && p.Buckets == 0
	validOwnCount := !p.Legacy && p.Buckets > 0
	if !validLegacy && !validOwnCount {
		c.failf("I5: partition %d has %d buckets and legacy mark %v", id, p.Buckets, p.Legacy)
	}
	if tree.Has(&s.droppedParts, id) {
		c.failf("I6: ID %d of partition '%s' has a drop record", id, p.Name)
	}

	t, ok := tree.Get(&s.tableIDs, p.Table)
	if !ok {
		c.failf("I7: table %d of partition %d does not exist", p.Table, id)
		return
	}
	if p.Epoch > t.Epoch {
		c.failf("I3: partition %d has layout epoch %d, table %s is at %d", id, p.Epoch, t.Path, t.Epoch)
	}
	if !p.Imported && !p.Origin.IsPending() && !inHistory(t, p) {
		c.failf("I4: partition %d has (epoch %d, %d buckets), which table %s never had", id, p.Epoch, p.Buckets, t.Path)
	}
	if p.Placement == nil {
		return
	}

	count, err := catalog.EffectiveCount(t, p)
	if err != nil {
		c.failf("I2: placed partition %d: %w", id, err)
		return
	}
	c.placement(catalog.ObjectPartition, uint64(id), p.Placement, int(count))
}

// inHistory reports whether the table's layout history contains the partition's epoch and bucket
// count.
func inHistory(t *catalog.Table, p *catalog.Partition) bool {
	i, ok := slices.BinarySearchFunc(t.History, p.Epoch, func(e catalog.LayoutEntry, epoch catalog.Epoch) int {
		return cmp.Compare(e.Epoch, epoch)
	})
	return ok && (t.History[i].Buckets == p.Buckets || t.History[i].PartitionBuckets == p.Buckets)
}
