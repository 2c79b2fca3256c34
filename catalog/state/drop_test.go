package state

import (
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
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
	h.mustNotChange(SweepDropped{})
	left := h.last.PartitionCount(was.ID)
	for left > 0 {
		h.must(SweepDropped{Max: 1_500})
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
	h.mustNotChange(SweepDropped{Max: 10, Before: h.env.Wall})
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

	h.purge("shop.orders")
	h.finishJobs()
	h.mustNotChange(SweepDropped{Max: 10, Before: h.env.Wall})
	h.env.Wall++
	h.must(SweepDropped{Max: 10, Before: h.env.Wall})
	for d := range h.last.DroppedTables() {
		t.Errorf("drop record %+v was not purged", d)
	}
}

// Only partitions are left to the sweep, so a table without any can return at once, however small the step is.
func TestDrop_TableWithoutPartitionsNeedsNoSweep(t *testing.T) {
	setStepBytes(t, 1)

	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.must(plainTable("d.plain", 1))
	h.must(catalog.DropTable{Table: "d.plain"})
	wantEqual(t, "sweeping", h.last.Sweeping(), false)
	h.must(catalog.Undrop{Table: "d.plain"})
}

// When a database is dropped, the limit of one step applies to all of its tables combined.
func TestDropDatabase_Large(t *testing.T) {
	testkit.Slow(t)
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "shop"})
	for _, n := range []string{"a", "b", "c"} {
		h.must(ordersTable("shop."+n, 1))
		fill(h, "shop."+n, 5_000)
		h.setGracePeriod("shop."+n, "0s")
	}

	h.must(catalog.DropDatabase{Name: "shop", Cascade: true})
	if c := h.last.Counts(); c.Tables != 0 || c.Databases != 0 || c.Partitions != 5_000 {
		t.Errorf("unexpected row counts: %+v", c)
	}

	h.must(catalog.CreateDatabase{Name: "shop"})
	h.must(ordersTable("shop.c", 1))
	h.must(SweepDropped{Max: 5_000})
	if c := h.last.Counts(); c.Partitions != 0 || c.Tables != 1 {
		t.Errorf("unexpected row counts: %+v", c)
	}
}

// The cost of dropping a table does not depend on its number of partitions.
func TestDrop_MillionPartitions(t *testing.T) {
	testkit.Slow(t)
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
func TestSweepDropped_KeepsRecordsThatImportMayNeed(t *testing.T) {
	h := newHistory(t)
	h.orders(1)
	h.must(syscmd.ImportBatch{Import: importID, Tables: []syscmd.ImportTable{exportedTable(50, "shop.importing", 1)}})
	h.create("shop.orders", "p")
	h.must(catalog.DropPartitions{Table: "shop.orders", Specs: dt("p")})
	h.must(plainTable("shop.plain", 1))
	h.must(catalog.DropTable{Table: "shop.plain"})
	h.must(catalog.Purge{Database: "shop"})

	h.sleep(10)
	purge := SweepDropped{Max: 1, Before: h.env.Wall}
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

// wideTable returns a state with 16 servers and a table of 1,000 partitions. Each partition has 64
// buckets with 3 replicas, for 192,000 replicas in total.
func wideTable(t testing.TB) *State {
	t.Helper()
	tx := New().Begin()
	rev := catalog.Revision(0)
	do := func(c catalog.Command) {
		rev++
		if r, _ := tx.Apply(rev, Envelope{Wall: 1}, c); r.Rejection.Code != catalog.Done {
			t.Fatalf("%s: %v", c.Kind(), r.Err())
		}
	}

	do(NewTerm{Term: 1})
	do(catalog.CreateDatabase{Name: "shop"})
	for i := range catalog.ServerID(16) {
		do(syscmd.RegisterServer{ID: i, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 10_000})
	}

	c := ordersTable("shop.orders", 64)
	c.Properties = []catalog.Property{replication(3)}
	do(c)
	for i := range 10 {
		var values []string
		for j := range 100 {
			values = append(values, utoa(uint64(10_000+100*i+j)))
		}
		do(catalog.CreatePartitions{Table: "shop.orders", Specs: dt(values...)})
	}
	return tx.Publish()
}

// A table that has 1,000 partitions of 64 buckets each is dropped by a single command, which emits
// one small event. The table's rows are purged in steps of limited size. Each server has one
// pending deletion until it acknowledges the deletion or fails five times.
func TestDrop_Wide(t *testing.T) {
	s := wideTable(t)
	h := &history{t: t, tx: s.Begin(), rev: s.Revision(), last: s, env: Envelope{Wall: 1}}
	was := h.table("shop.orders")
	res, ev := h.try(catalog.DropTable{Table: "shop.orders"})
	if res.Rejection.Code != catalog.Done || len(ev.Changes) != 2 {
		t.Fatalf("drop returned %v with %d changes, want success with 2 changes", res.Err(), len(ev.Changes))
	}
	if _, ok := h.last.Table("shop.orders"); ok {
		t.Fatal("the table still exists")
	}

	if _, _, ok := h.last.Bucket(catalog.BucketRef{Table: was.ID, Partition: catalog.Some(catalog.PartitionID(5))}); ok {
		t.Error("a bucket of the dropped table is still served")
	}

	h.create(h.orders(1).Path, "10000") // the name can be reused immediately
	steps := 0
	for h.last.PartitionCount(was.ID) > 0 {
		before := h.last.PartitionCount(was.ID)
		_, ev := h.try(SweepDropped{Max: 4096})
		steps++
		n := before - h.last.PartitionCount(was.ID)
		if n < 1 || (n-1)*64*bucketBytes > int(stepBytes.Get()) || len(ev.Changes) > n+1 {
			t.Fatalf("step %d purged %d partitions with %d changes, want a nonempty step within the limits",
				steps, n, len(ev.Changes))
		}
	}

	if steps != 5 {
		t.Errorf("the removal took %d steps, want 5", steps)
	}

	h.must(catalog.Purge{Table: "shop.orders"})
	h.finishJobs()

	pending := func() (out []catalog.ServerID) {
		for d := range h.last.DroppedTables() {
			for _, p := range d.Pending {
				out = append(out, p.Server)
			}
		}
		return out
	}

	for id := range catalog.ServerID(16) {
		tries := 1
		failed := id%2 == 0
		if failed {
			tries = maxDeletionTries
		}

		for i := range tries {
			if !slices.Contains(pending(), id) {
				t.Fatalf("the pending deletion on server %d was abandoned after only %d attempts", id, i)
			}
			h.must(syscmd.AckDeletion{
				Server: id, Incarnation: h.incarnation(id), Objects: []syscmd.DeletionAck{{Table: was.ID, Failed: failed}},
			})
		}
	}

	if left := pending(); left != nil {
		t.Errorf("servers %v still have pending deletions", left)
	}

	h.env.Wall = 10
	if !h.last.Forgettable(h.env.Wall).Set {
		t.Error("Forgettable() = false for the drop record, want true")
	}

	h.must(SweepDropped{Max: 10, Before: h.env.Wall})
	for d := range h.last.DroppedTables() {
		t.Errorf("drop record %+v was not purged", d)
	}
}

// When a database is dropped, the limit of one step applies to all of its tables combined.
func TestDropDatabase_Wide(t *testing.T) {
	testkit.Slow(t)
	h := newHistory(t)
	for i := range catalog.ServerID(3) {
		h.servers(i)
	}

	h.must(catalog.CreateDatabase{Name: "d"})
	for _, name := range []string{"d.a", "d.b", "d.c"} {
		c := ordersTable(name, 1500)
		c.Properties = []catalog.Property{{Key: catalog.PropGracePeriod, Value: "0s"}, replication(3)}
		h.must(c)
		for _, values := range [][]string{{"1", "2", "3", "4", "5"}, {"6", "7", "8", "9", "10"}} {
			h.create(name, values...)
		}
	}

	h.must(catalog.DropDatabase{Name: "d", Cascade: true})
	if n := h.last.Counts().Partitions; n != 10 {
		t.Errorf("%d partitions are left to purge, want the 10 of the third table", n)
	}

	h.must(SweepDropped{Max: 4096})
	if n := h.last.Counts().Partitions; n != 0 {
		t.Errorf("%d partitions remain, want 0", n)
	}
}

// If a bucket leader is down when its partition is dropped, the server's deletion stays pending. It
// is cleared once the server returns and either deletes its replicas or fails five times.
func TestDrop_DuringOutage(t *testing.T) {
	h := newPlacedHistory(t, 3, "3", 2)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("p")})
	s, _ := h.bucket(partitionRef(h, "p", 0))
	table := h.table("d.t").ID
	part := h.partition("d.t", "p").ID
	h.env.Lease = 10_000
	h.must(ExpireServers{Servers: []Expiry{lease(h, int(s.Leader))}})
	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
	h.purge("d.t")
	waits := func(id catalog.ServerID) bool {
		d, ok := tree.Get(&h.last.droppedParts, part)
		return ok && slices.ContainsFunc(d.Pending, func(p catalog.PendingDeletion) bool { return p.Server == id })
	}

	ack := syscmd.AckDeletion{Server: s.Leader, Incarnation: h.incarnation(s.Leader), Objects: []syscmd.DeletionAck{
		{Table: table, Partition: catalog.Some(part), Failed: true},
	}}
	h.mustReject(catalog.ErrSessionExpired, ack)
	h.env.Wall += catalog.Millis(30 * 24 * time.Hour / time.Millisecond)
	h.mustNotChange(SweepDropped{Max: 10, Before: h.env.Wall}) // the record is kept while a deletion is pending
	h.must(
		syscmd.RegisterServer{ID: s.Leader, DirectoryID: dirOf(int(s.Leader)), Listeners: []string{"h:1"}, TTL: 10_000},
	)
	ack.Incarnation = h.incarnation(s.Leader)
	for i := range maxDeletionTries {
		if !waits(s.Leader) {
			t.Fatalf("the pending deletion on server %d was abandoned after only %d attempts", s.Leader, i)
		}
		h.must(ack)
	}

	if waits(s.Leader) {
		t.Errorf("server %d still has a pending deletion after %d failed attempts", s.Leader, maxDeletionTries)
	}

	for id := range catalog.ServerID(3) {
		if id != s.Leader && !waits(id) {
			t.Errorf("server %d has no pending deletion", id)
		}
	}
}

// A drop record whose deletion is never acknowledged does not block the purge of newer records, and
// Forgettable ignores it. The record can be purged once its server is unregistered.
func TestDrop_StuckRecord(t *testing.T) {
	h := newPlacedHistory(t, 3, "1", 1)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("old", "young")})
	parts := []catalog.PartitionID{h.partition("d.t", "old").ID, h.partition("d.t", "young").ID}
	table := h.table("d.t").ID
	stuck := catalog.NoServer
	for i, name := range []string{"old", "young"} {
		s, _ := h.bucket(partitionRef(h, name, 0))
		h.must(catalog.DropPartitions{Table: "d.t", Specs: dt(name)})
		h.purge("d.t")
		if i == 0 {
			stuck = s.Leader
			continue
		}
		h.must(syscmd.AckDeletion{Server: s.Leader, Incarnation: h.incarnation(s.Leader), Objects: []syscmd.DeletionAck{
			{Table: table, Partition: catalog.Some(parts[i])},
		}})
	}

	h.env.Wall += 10
	if !h.last.Forgettable(h.env.Wall).Set || h.last.Forgettable(0).Set {
		t.Error("the older record blocked the purge of the newer record")
	}

	h.must(SweepDropped{Max: 10, Before: h.env.Wall})
	if _, ok := tree.Get(&h.last.droppedParts, parts[0]); !ok {
		t.Error("a record with a pending deletion was purged")
	}
	if _, ok := tree.Get(&h.last.droppedParts, parts[1]); ok || h.last.Forgettable(h.env.Wall).Set {
		t.Error("a record without pending deletions was not purged")
	}

	h.must(catalog.DropTable{Table: "d.t"})
	h.must(catalog.UnregisterServer{ID: stuck})
	if !h.last.Forgettable(h.env.Wall).Set {
		t.Error("an unregistered server still has a pending deletion")
	}
}

// BenchmarkDropWide drops a table of 1,000 partitions, each with 64 buckets and 3 replicas.
func BenchmarkDropWide(b *testing.B) {
	s := wideTable(b)
	b.ResetTimer()
	for range b.N {
		s.Begin().Apply(s.Revision()+1, Envelope{}, catalog.DropTable{Table: "shop.orders"})
	}
}

// BenchmarkPurgeWide measures one of the three steps that purge the rows of a dropped wideTable.
func BenchmarkPurgeWide(b *testing.B) {
	s := wideTable(b)
	batch := s.Begin()
	batch.Apply(s.Revision()+1, Envelope{}, catalog.DropTable{Table: "shop.orders"})
	s = batch.Publish()
	b.ResetTimer()
	for range b.N {
		s.Begin().Apply(s.Revision()+1, Envelope{}, SweepDropped{Max: 4096})
	}
}
