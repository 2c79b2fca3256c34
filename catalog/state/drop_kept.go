package state

import (
	"fmt"
	"iter"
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
