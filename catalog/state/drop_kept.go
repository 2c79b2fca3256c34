package state

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// maxDue limits SweepDropped.Due.
const maxDue = 1024

func memberKey(d *catalog.DroppedObject) string { return string(objectKey(d.Table, d.Partition)) }

// droppedID returns the ID by which Undrop and Purge refer to a record.
func droppedID(d *catalog.DroppedObject) uint64 {
	switch {
	case d.Kind() == catalog.DroppedDatabase:
		return uint64(d.Rows.Database.CreateRevision)
	case d.Partition.Set:
		return uint64(d.Partition.V)
	}
	return uint64(d.Table)
}

// namePrefix returns the prefix of the keptKey of all records with a name. The partition is empty for a table, and the
// path of a database is its name.
func namePrefix(path, partition string) string { return path + "\x00" + partition + "\x00" }

// keptKey sorts records by path, partition name and ID.
func keptKey(d *catalog.DroppedObject) string { return waitingKey(d.Path, d.Name, droppedID(d)) }

func waitingKey(path, partition string, id uint64) string {
	return fmt.Sprintf("%s%016x", namePrefix(path, partition), id)
}

// keptWithPrefix returns an iterator over the kept records whose keptKey has a prefix.
func (s *State) keptWithPrefix(prefix string) iter.Seq[*catalog.DroppedObject] {
	return func(yield func(*catalog.DroppedObject) bool) {
		tree.Ascend(&s.keptDrops, prefix, func(key string, d *catalog.DroppedObject) bool {
			return strings.HasPrefix(key, prefix) && yield(d)
		})
	}
}

// memberFrom returns the first record in State.droppedMembers whose table has at least the given ID, or nil.
func (s *State) memberFrom(id catalog.TableID) (first *catalog.DroppedObject) {
	tree.Ascend(&s.droppedMembers, tablePrefix(id), func(_ string, d *catalog.DroppedObject) bool {
		first = d
		return false
	})
	return first
}

// firstMember returns the record of a partition that was dropped with a table, or nil.
func (s *State) firstMember(id catalog.TableID) *catalog.DroppedObject {
	if d := s.memberFrom(id); d != nil && d.Table == id {
		return d
	}
	return nil
}

// canReturn reports whether a table is dropped, and can be undropped.
func (s *State) canReturn(id catalog.TableID) bool {
	d, ok := tree.Get(&s.droppedTables, id)
	return ok && d.Kind().CanReturn()
}

// removalOf returns the record that says whether the rows of a table or partition are kept or released. It returns nil
// if the object exists, or is unknown.
func (s *State) removalOf(ref catalog.ObjectRef) *catalog.DroppedObject {
	table, _ := tree.Get(&s.droppedTables, ref.Table)
	isTableReleased := table != nil && !table.IsKept()
	if !ref.Partition.Set || isTableReleased { // the deletion of a table covers all of its partitions
		return table
	}

	if d, ok := tree.Get(&s.droppedParts, ref.Partition.V); ok {
		return d
	}
	if d, ok := tree.Get(&s.droppedMembers, string(objectKey(ref.Table, ref.Partition))); ok {
		return d
	}
	if tree.Has(&s.partIDs, ref.Partition.V) {
		return table // if the table is dropped, the sweep has yet to reach the partition
	}
	return nil
}

// keptOwner returns the row that a record can put back. The table of a partition has only its ID and its path.
func keptOwner(d *catalog.DroppedObject) bucketOwner {
	if p := d.Rows.Partition; p != nil {
		return bucketOwner{table: &catalog.Table{ID: d.Table, Path: d.Path}, partition: p}
	}
	return bucketOwner{table: d.Rows.Table}
}

// DueReleases identifies some of the records whose grace period has ended, for SweepDropped. It may scan all kept
// records, so that the command does not have to.
func (s *State) DueReleases(now catalog.Clocks) (due []string) {
	for key, d := range tree.All(&s.keptDrops) {
		if s.isDue(d, now) {
			due = append(due, key)
		}
		if len(due) == maxDue {
			break
		}
	}
	return due
}

func (tx *Txn) releaseDue(keys []string, step step) {
	for _, key := range keys {
		if step.done() {
			return
		}

		tx.addWork(readRowWork)
		d, ok := tree.Get(&tx.state.keptDrops, key)
		if ok && tx.state.isDue(d, tx.state.cluster.Clocks) {
			tx.release(d)
		}
	}
}

// release ends the grace period of a record. The feed then requests the deletion of its rows.
func (tx *Txn) release(old *catalog.DroppedObject) {
	tx.addWork(16 * readRowWork) // the rows are small, but they are in many indexes
	if old.Kind() == catalog.DroppedDatabase {
		tx.deleteDropped(old)
		return
	}

	if old.Kind() == catalog.DroppedPartition && tx.state.tableOf(old.Table) != nil {
		tx.rememberDeletion(old.Rows.Partition, old.Revision)
	}

	d := *old
	d.GraceTime = 0
	d.Rows = nil
	d.IsReplicated = false
	d.IsHeld = false
	d.Pending = tx.deletersOf(old)
	d.Revision = tx.rev
	tx.putDropped(old, &d)
	if d.Replacement != nil {
		tx.updateHandovers(&d)
	}

	isRemovedTable := !d.Partition.Set && !tree.Has(&tx.state.tableIDs, d.Table)
	if isRemovedTable {
		tx.deletePartitionSet(d.Table)
	}
}

// deletersOf returns the servers that must delete the rows of a kept record. Shared rows outlive the servers that had
// them at the drop, so a live one stands in if none of those is left.
func (tx *Txn) deletersOf(d *catalog.DroppedObject) []catalog.PendingDeletion {
	if d.IsReplicated { // the rows may have moved since the drop
		return tx.currentHolders(d)
	}

	s := &tx.state
	isAlive := func(p catalog.PendingDeletion) bool { return s.isAlive(p.Server) }
	if !s.sharedStorage() || len(d.Pending) == 0 || slices.ContainsFunc(d.Pending, isAlive) {
		return d.Pending
	}

	deleters := map[catalog.ServerID]bool{}
	for _, p := range d.Pending {
		deleters[p.Server] = true
	}
	for id := range tree.All(&s.servers) {
		tx.addWork(readRowWork)
		if s.isAlive(id) {
			deleters[id] = true
			break
		}
	}
	return pendingOf(deleters)
}

// currentHolders returns the servers that may have replicas of the rows in a replicated record.
func (tx *Txn) currentHolders(d *catalog.DroppedObject) []catalog.PendingDeletion {
	holders := map[catalog.ServerID]bool{}
	for member := range tx.state.withMembers(d) {
		tx.addWork(readRowWork)
		tx.addHolders(holders, member.Rows.Placement())
		if tx.surveyTooLong() {
			tx.addAllServers(holders)
		}
		if len(holders) == tree.Len(&tx.state.servers) {
			break
		}
	}
	return pendingOf(holders)
}

// WaitingCause is why rows wait for their deletion.
type WaitingCause uint8

// Causes of a Waiting object.
const (
	WaitingDropped WaitingCause = iota
	WaitingResharded
	WaitingExpired
)

// Waiting describes a database, table or partition whose grace period is running.
type Waiting struct {
	// Path is the name of a database, or the path of a table. Partition is the name of one of its partitions, or empty.
	Path, Partition string
	// PartitionKeys is set for a partition.
	PartitionKeys []string
	// Table is the table of a partition that was dropped or resharded.
	Table catalog.TableID
	ID    uint64
	Cause WaitingCause
	// Revision is the revision at which the object started to wait.
	Revision catalog.Revision
	// Since and Until are the Unix times of the drop and of the end of the grace period. Until is 0 if the object is
	// held; see catalog.DroppedObject.IsHeld.
	Since, Until catalog.Millis
	// Actor is that of the drop record. It is empty for an expired partition.
	Actor string

	record  *catalog.DroppedObject
	expired bucketOwner // set instead of record
}

// Selection selects Waiting objects, like the fields of a catalog.Purge. The zero value selects all of them.
type Selection struct {
	Database, Table, Partition string
	ID                         catalog.Opt[uint64]
}

// prefixes returns the prefixes that keptKey returns for the selected records.
func (sel Selection) prefixes() []string {
	switch {
	case sel.ID.Set:
		return []string{waitingKey(cmp.Or(sel.Database, sel.Table), sel.Partition, sel.ID.V)}
	case sel.Partition != "":
		return []string{namePrefix(sel.Table, sel.Partition)}
	case sel.Table != "":
		return []string{sel.Table + "\x00"}
	case sel.Database != "":
		return []string{namePrefix(sel.Database, ""), sel.Database + "."}
	}
	return []string{""}
}

// WaitingObjects returns an iterator over the selected objects: first the drop records in name order, and then the
// expired partitions. It omits the partitions that were dropped with their table.
func (s *State) WaitingObjects(sel Selection) iter.Seq[Waiting] {
	return s.scanWaiting(sel, func() {})
}

// scanWaiting implements WaitingObjects. It calls onRead for each row that it examines, whether or not that row waits.
func (s *State) scanWaiting(sel Selection, onRead func()) iter.Seq[Waiting] {
	return func(yield func(Waiting) bool) {
		for _, prefix := range sel.prefixes() {
			for d := range s.keptWithPrefix(prefix) {
				onRead()
				if !yield(s.describeKept(d)) {
					return
				}
			}
		}

		for t := range s.selectedTables(sel) {
			onRead()
			for p := range s.SealedPartitions(t.ID) {
				onRead()
				if sel.hasPartition(p) && p.Expiry.GraceTime != 0 && !yield(s.describeExpired(t, p)) {
					return
				}
			}
		}
	}
}

func (sel Selection) hasPartition(p *catalog.Partition) bool {
	if sel.ID.Set {
		return sel.ID.V == uint64(p.ID) && sel.Partition == p.Name
	}
	return sel.Partition == "" || sel.Partition == p.Name
}

func (s *State) selectedTables(sel Selection) iter.Seq[*catalog.Table] {
	if sel.Table == "" {
		return s.Tables(sel.Database)
	}
	return func(yield func(*catalog.Table) bool) {
		if t, ok := s.Table(sel.Table); ok {
			yield(t)
		}
	}
}

func (s *State) describeKept(d *catalog.DroppedObject) Waiting {
	w := Waiting{
		Path: d.Path, Partition: d.Name, ID: droppedID(d), Revision: d.Revision, Since: d.DropTime, Until: s.KeepUntil(d),
		Actor: d.Actor, record: d,
	}
	if !d.Kind().CanReturn() {
		w.Cause = WaitingResharded
	}
	if d.Partition.Set {
		w.PartitionKeys = s.partitionKeysOf(d.Table)
		w.Table = d.Table
	}
	return w
}

// partitionKeysOf returns the partition keys of a table that exists or can return.
func (s *State) partitionKeysOf(id catalog.TableID) []string {
	if table, ok := s.survivorOf(catalog.ObjectRef{Table: id}); ok {
		return table.table.PartitionKeys
	}
	return nil
}

func (s *State) describeExpired(t *catalog.Table, p *catalog.Partition) Waiting {
	start := s.correctedStart(p.Expiry.GraceTime, p.Expiry.GraceJumps)
	return Waiting{
		Path: t.Path, Partition: p.Name, PartitionKeys: t.PartitionKeys, ID: uint64(p.ID), Cause: WaitingExpired,
		Revision: p.Expiry.Seal, Since: p.Expiry.SealTime, Until: start + gracePeriod(t),
		expired: bucketOwner{table: t, partition: p},
	}
}

// Check returns an error unless the selection names a database, a table or a partition.
func (sel Selection) Check() *catalog.Error {
	switch {
	case (sel.Database == "") == (sel.Table == ""):
		return reject(catalog.ErrInvalidArgument,
			"the request has the database %.64q and the table %.64q, want exactly one of them", sel.Database, sel.Table)
	case sel.Partition != "" && sel.Table == "":
		return reject(catalog.ErrInvalidArgument, "the request has the partition %.64q, but no table", sel.Partition)
	case sel.Database != "":
		return asError(catalog.CheckDatabaseName(sel.Database))
	}

	if _, _, err := catalog.SplitPath(sel.Table); err != nil {
		return asError(err)
	}
	return checkString("partition", sel.Partition, maxComment)
}

func (tx *Txn) purge(c catalog.Purge) (catalog.Result, *catalog.Error) {
	sel := Selection{Database: c.Database, Table: c.Table, Partition: c.Partition, ID: c.ID}
	if err := sel.Check(); err != nil {
		return catalog.Result{}, err
	}

	// Iterate over a copy, because the loop changes the records.
	before := tx.state
	tx.state.gen++

	var r catalog.Result
	var step step
	countRead := func() { tx.addWork(readRowWork) }
	for w := range before.scanWaiting(sel, countRead) {
		// The step starts at the first object that is purged, because every step repeats the search for it.
		if r.Deleted == 0 {
			step = tx.startStep(tx.work + stepBytes.Get())
		}
		if step.done() {
			r.More = true
			break
		}

		isListed := c.Through == 0 || w.Revision <= c.Through
		if isListed && !tx.excludesActor(w.Path, w.Since) && tx.purgeWaiting(&w) {
			r.Deleted++
		}
	}

	r.Changed = r.Deleted > 0
	if r.Changed {
		tx.sweepTables(maxSpecs, step)
	}
	return r, nil
}

// purgeWaiting deletes the rows of an object now. It returns false if they must stay.
func (tx *Txn) purgeWaiting(w *Waiting) bool {
	if w.record != nil {
		tx.release(w.record)
		return true
	}

	// The release of its source may have rewritten the partition.
	t := w.expired.table
	p, _ := tree.Get(&tx.state.partIDs, w.expired.partition.ID)

	// The lake can have fallen behind since the grace period started.
	tx.addWork(readBucketWork * int64(p.Placement.Len()))
	if tx.state.awaitsLake(t, p) {
		return false
	}
	tx.dropPartition(t, p, removal{})
	return true
}

// keptDrops checks the kept records and their indexes.
func (c *checker) keptDrops() {
	s := c.state
	for key, d := range tree.All(&s.droppedMembers) {
		scan(c, d.Name, d)
		checkIndexKey(c, catalog.ObjectDropped, key, memberKey(d))
		c.keptRows(d)
		c.sweepIndex(d.Table)
	}

	kept := 0
	visit := func(d *catalog.DroppedObject) {
		c.keptRows(d)
		if !d.IsKept() {
			return
		}
		kept++
		if indexed, _ := tree.Get(&s.keptDrops, keptKey(d)); indexed != d {
			c.failf("I10: the drop record of %s with ID %d is missing from the index of kept records", d.Path, droppedID(d))
		}
	}
	for d := range tree.Values(&s.droppedDatabases) {
		scan(c, d.Path, d)
		visit(d)
	}
	for d := range s.dropRecords(catalog.Opt[DropRef]{}) {
		visit(d)
	}

	if n := tree.Len(&s.keptDrops); n != kept {
		c.failf("I10: the index of kept records has %d entries, but a scan found %d", n, kept)
	}
	for id := range tree.All(&s.unswept) {
		c.sweepIndex(id)
	}
}

func (c *checker) sweepIndex(id catalog.TableID) {
	if isIndexed := tree.Has(&c.state.unswept, id); isIndexed != c.state.needsSweep(id) {
		c.failf("I10: table %d is wrongly indexed for a sweep, or is missing from that index", id)
	}
}

// keptRows checks that the rows of a record match it, and could be put back.
func (c *checker) keptRows(d *catalog.DroppedObject) {
	if d.Rows == nil {
		return
	}

	s := c.state
	t := d.Rows.Table
	p := d.Rows.Partition
	isValid := false
	switch {
	case d.Kind() == catalog.DroppedDatabase:
		isValid = t == nil && p == nil && d.Rows.Database.Name == d.Path
	case t != nil:
		hasDefinition := len(t.Schemas) > 0 && len(t.History) > 0
		isValid = p == nil && hasDefinition && !d.Partition.Set && t.ID == d.Table && t.Path == d.Path
	case p != nil:
		isUnused := p.ID < s.cluster.NextPartition && !tree.Has(&s.partIDs, p.ID)
		isValid = isUnused && d.Partition == catalog.Some(p.ID) && p.Table == d.Table && p.Name == d.Name
	}

	if !isValid || !d.IsKept() || d.Bucket.Set {
		c.failf("I21: the drop record of %s with ID %d has rows that cannot return", d.Path, droppedID(d))
		return
	}
	c.placement(catalog.ObjectDropped, droppedID(d), d.Rows.Placement(), int(d.Buckets))
}
