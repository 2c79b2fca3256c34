package state

import (
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// fill creates n partitions in large batches.
func fill(h *history, path string, n int) {
	h.t.Helper()
	for at := 0; at < n; {
		var specs []catalog.PartitionSpec
		for ; at < n && len(specs) < 2_000; at++ {
			specs = append(specs, catalog.PartitionSpec{{Key: "dt", Value: utoa(uint64(1_000_000 + at))}})
		}
		h.must(catalog.CreatePartitions{Table: path, Specs: specs})
	}
}

// A large table is marked as dropped immediately, which frees its name, and is then purged in
// steps.
func TestDrop_LargeTable(t *testing.T) {
	testkit.Slow(t)
	h := newHistory(t)
	h.servers(1, 2)
	was := h.orders(2)
	fill(h, "shop.orders", 10_000)
	h.must(catalog.DropTable{Table: "shop.orders"})
	if _, ok := h.last.Table("shop.orders"); ok {
		t.Fatal("the dropped table is still found by name")
	}

	if old, ok := h.last.TableByID(was.ID); !ok || !old.Dropped {
		t.Fatalf("TableByID() = %+v, %v, want the table marked as dropped", old, ok)
	}

	var record *catalog.DroppedObject
	for d := range h.last.DroppedTables() {
		record = d
	}

	if d := cmp.Diff([]catalog.PendingDeletion{{Server: 1}, {Server: 2}}, record.Pending); d != "" ||
		record.Buckets != 2 ||
		record.Path != "shop.orders" {
		t.Errorf("drop record = %+v, want shop.orders with 2 buckets, pending on servers 1 and 2", record)
	}

	now := h.orders(3)
	h.create("shop.orders", "1000000")
	h.mustNotChange(PurgeDropped{})
	left := h.last.PartitionCount(was.ID)
	for left > 0 {
		h.must(PurgeDropped{Max: 1_500})
		n := h.last.PartitionCount(was.ID)
		if n != max(0, left-1_500) {
			t.Fatalf("purging 1500 partitions changed the count from %d to %d", left, n)
		}
		left = n
	}

	if _, ok := h.last.TableByID(was.ID); ok {
		t.Error("the purged table still exists")
	}
	if got := h.counts("shop.orders"); got["1000000"] != 3 || h.table("shop.orders") != now {
		t.Errorf("the new table was modified: %v", got)
	}

	// The drop record is kept until its servers acknowledge the deletion and the record is old
	// enough.
	h.env.Wall += 500
	h.mustNotChange(PurgeDropped{Max: 10, Before: h.env.Wall})
	if h.last.Counts().Tables != 1 {
		t.Errorf("unexpected row counts: %+v", h.last.Counts())
	}
}

// A table below the size limit is removed with its partitions in one command. Its drop record is
// purged once the record is old enough and no deletion is pending.
func TestDrop_SmallTable(t *testing.T) {
	h := newHistory(t)
	h.orders(1)
	fill(h, "shop.orders", 4096)
	h.must(catalog.DropTable{Table: "shop.orders"})
	if c := h.last.Counts(); c.Tables+c.Partitions+c.Unassigned != 0 {
		t.Errorf("rows remain that should have been removed: %+v", c)
	}

	h.mustNotChange(PurgeDropped{Max: 10, Before: h.env.Wall})
	h.env.Wall++
	h.must(PurgeDropped{Max: 10, Before: h.env.Wall})
	for d := range h.last.DroppedTables() {
		t.Errorf("drop record %+v was not purged", d)
	}
}

// When a database is dropped, the limit of one step applies to all of its tables combined.
func TestDropDatabase_Large(t *testing.T) {
	testkit.Slow(t)
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "shop"})
	for _, n := range []string{"a", "b", "c"} {
		h.must(ordersTable("shop."+n, 1))
		fill(h, "shop."+n, 5_000)
	}

	h.must(catalog.DropDatabase{Name: "shop", Cascade: true})
	if c := h.last.Counts(); c.Tables != 0 || c.Databases != 0 || c.Partitions != 5_000 {
		t.Errorf("unexpected row counts: %+v", c)
	}

	h.must(catalog.CreateDatabase{Name: "shop"})
	h.must(ordersTable("shop.c", 1))
	h.must(PurgeDropped{Max: 5_000})
	if c := h.last.Counts(); c.Partitions != 0 || c.Tables != 1 {
		t.Errorf("unexpected row counts: %+v", c)
	}
}

// The cost of dropping a table does not depend on its number of partitions.
func TestDrop_MillionPartitions(t *testing.T) {
	testkit.FullOnly(t)
	s := millionPartitions(t, true)
	allocs := testing.AllocsPerRun(1, func() {
		if res, _ := s.Begin().Apply(s.Revision()+1, Envelope{},
			catalog.DropTable{Table: "shop.orders"}); res.Rejection.Code != catalog.Done {
			t.Error(res.Err())
		}
	})
	if allocs > 1000 { // deleting the rows would copy every node of their tree
		t.Errorf("the drop made %.0f allocations, want at most 1,000", allocs)
	}
}

// millionPartitions loads shop.orders with a million unassigned partitions.
func millionPartitions(tb testing.TB, legacy bool) *State {
	tb.Helper()
	h := New().Begin()
	h.Apply(1, Envelope{}, catalog.CreateDatabase{Name: "shop"})
	h.Apply(2, Envelope{}, ordersTable("shop.orders", 4))
	base := h.Publish()
	l := NewLoader()
	c := base.Cluster()
	c.NextPartition = 1_000_000
	d, _ := base.Database("shop")
	t, _ := base.Table("shop.orders")
	l.Add(&c)
	l.Add(d)
	l.Add(t)
	for i := range catalog.PartitionID(1_000_000) {
		p := &catalog.Partition{ID: i, Name: utoa(uint64(1_000_000 + i)), Buckets: 4, CreateRevision: 3, Revision: 3}
		if legacy {
			p.Buckets = 0
			p.Legacy = true
			p.Imported = true
		}
		l.Add(p)
	}

	s, err := l.Finish(3)
	if err != nil {
		tb.Fatal(err)
	}
	return s
}

func TestAckDeletion_RemovesOnlyOwnEntryOfNamedObject(t *testing.T) {
	h, ref := replicated(t, 5, catalog.StorageSynced)
	for _, to := range [][]catalog.ServerID{{1, 2, 3}, {1, 3, 4}} {
		h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: to}}})
		_, replicas := h.bucket(ref)
		h.inSync(ref, replicas...)
	}
	wantEqual(t, "pending deletions", h.toDelete(ref), ids(0, 2))

	ack := func(id catalog.ServerID, object syscmd.DeletionAck) catalog.Command {
		return syscmd.AckDeletion{Server: id, Incarnation: h.incarnation(id), Objects: []syscmd.DeletionAck{object}}
	}
	moved := syscmd.DeletionAck{Table: ref.Table, Partition: ref.Partition, Bucket: catalog.Some(ref.Bucket)}
	h.mustNotChange(ack(1, moved))
	h.mustNotChange(ack(0, syscmd.DeletionAck{Table: 99}))
	h.must(ack(0, moved))
	wantEqual(t, "pending deletions", h.toDelete(ref), ids(2))

	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
	h.mustNotChange(ack(1, syscmd.DeletionAck{Table: 99, Partition: ref.Partition}))
}

// Without the records, an import could give a dropped object's ID to another one.
func TestPurgeDropped_KeepsRecordsThatImportMayNeed(t *testing.T) {
	h := newHistory(t)
	h.orders(1)
	h.must(syscmd.ImportBatch{Import: importID, Tables: []syscmd.ImportTable{exportedTable(50, "shop.importing", 1)}})
	h.create("shop.orders", "p")
	h.must(catalog.DropPartitions{Table: "shop.orders", Specs: dt("p")})
	h.must(plainTable("shop.plain", 1))
	h.must(catalog.DropTable{Table: "shop.plain"})

	h.sleep(10)
	purge := PurgeDropped{Max: 1, Before: h.env.Wall}
	h.mustNotChange(purge)
	h.must(syscmd.ImportBatch{Import: importID, Last: true})
	wantEqual(t, "first record is purged", h.must(purge).Changed, true)
	wantEqual(t, "second record is purged", h.must(purge).Changed, true)
	h.mustNotChange(purge)
}

func TestDropPartitions_KeepsDeletionsOfOtherPartitions(t *testing.T) {
	h, _ := replicated(t, 4, catalog.StorageSynced)
	h.must(catalog.RescaleTable{Table: "d.t", Buckets: 2})
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("q"), Assignment: [][]catalog.ServerID{{0, 1, 2}, {0, 1, 2}}})
	h.must(catalog.RescaleTable{Table: "d.t", Buckets: 3})
	ref := partitionRef(h, "q", 1)
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(0, 1, 3)}}})
	h.inSync(ref, 0, 1, 2, 3)
	want := &catalog.DroppedObject{
		Table: ref.Table, Partition: ref.Partition, Bucket: catalog.Some(ref.Bucket), Path: "d.t", Name: "q",
		Buckets: 2, Epoch: 1, DropTime: h.env.Wall, Revision: h.rev, Pending: []catalog.PendingDeletion{{Server: 2}},
	}

	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
	wantEqual(t, "moved replicas", slices.Collect(h.last.DroppedBuckets()), []*catalog.DroppedObject{want})
}
