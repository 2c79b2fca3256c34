package routing

import (
	"errors"
	"fmt"
	"runtime"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// partial returns an incomplete layout of the current state. The layout contains only
// the named partitions.
func (w *testCatalog) partial(names ...string) *Layout {
	w.t.Helper()
	st := w.b.Publish()
	tab, _ := st.Table("d.t")
	var list []*catalog.Partition
	for p := range st.Partitions(tab.ID, "") {
		for _, n := range names {
			if p.Name == n {
				list = append(list, p)
			}
		}
	}

	var servers []*catalog.Server
	for s := range st.Servers() {
		servers = append(servers, s)
	}

	l, err := NewLayout(st.Incarnation(), st.Revision(), tab, list, servers)
	if err != nil {
		w.t.Fatal(err)
	}
	return l
}

func (w *testCatalog) drop(name string) {
	w.t.Helper()
	w.must(catalog.DropPartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: name}}}})
}

func names(l *Layout) string {
	out := ""
	for _, p := range l.Known() {
		out += fmt.Sprintf("%s/%d ", p.Name, p.Count)
	}
	return out
}

// Merging responses in any order yields the same layout. An older response never replaces newer
// information, but it adds partitions that the other responses lack.
func TestLayout_With_AnyOrder(t *testing.T) {
	w := newTestCatalog(t)
	w.create("a")
	w.create("b")
	all := []*Layout{w.partial("b")} // only this response has b
	w.create("c")
	all = append(all, w.partial("a", "c"))
	w.drop("a")
	w.must(catalog.RescaleTable{Table: "d.t", Buckets: 5})
	w.create("a")
	all = append(all, w.partial("a"))
	w.must(catalog.RescaleTable{Table: "d.t", Buckets: 7})
	all = append(all, w.partial("c"))
	permute(all, 0, func(order []*Layout) {
		held := order[0]
		for _, l := range order[1:] {
			held = held.With(l)
		}
		if got := names(held); got != "b/2 c/2 a/5 " || held.Table().Buckets != 7 ||
			held.Revision() != w.rev || held.complete {
			t.Errorf("unexpected merged layout: partitions %q, revision %d, default bucket count %d", got, held.Revision(),
				held.Table().Buckets)
		}
	})
}

// A complete layout removes dropped partitions, and older responses do not re-add them.
// Layout.Partitions only succeeds for a complete layout.
func TestLayout_With_Complete(t *testing.T) {
	w := newTestCatalog(t)
	w.create("a")
	w.create("b")
	early := w.partial("a", "b")
	whole := w.layout()
	w.drop("a")
	late := w.layout()
	w.create("c")
	newest := w.partial("c")
	permute([]*Layout{early, whole, late, newest}, 0, func(order []*Layout) {
		held := order[0]
		for _, l := range order[1:] {
			held = held.With(l)
		}
		if got := names(held); got != "b/2 c/2 " {
			t.Errorf("partitions = %q, want b and c", got)
		}
		if _, err := held.Partitions(); !errors.Is(err, ErrPartialLayout) {
			t.Errorf("Partitions() after merging a newer partial layout: error = %v, want ErrPartialLayout", err)
		}
	})

	full := newest.With(early).With(w.layout())
	if list, err := full.Partitions(); err != nil || len(list) != 2 {
		t.Errorf("Partitions() on a complete layout = %v, %v; want 2 partitions", list, err)
	}
	if _, err := early.Partitions(); !errors.Is(err, ErrPartialLayout) {
		t.Errorf("Partitions() on a partial layout: error = %v, want ErrPartialLayout", err)
	}
}

// A newer incarnation or table replaces the whole layout. An older one changes nothing.
func TestLayout_With_Incarnations(t *testing.T) {
	w := newTestCatalog(t)
	w.create("a")
	old := w.layout()
	next := *old
	next.incarnation.Number++
	next.revision = 1
	if got := old.With(&next); got != &next {
		t.Error("a new incarnation did not replace the layout")
	}

	if got := next.With(old); got != &next {
		t.Error("an old incarnation replaced the layout")
	}

	again := *old
	table := *old.table
	table.ID += 3
	again.table = &table
	again.revision++
	if old.With(&again) != &again || again.With(old) != &again {
		t.Error("an older table with the same path replaced the layout")
	}

	undropped := *old
	undropped.revision += 2
	if again.With(&undropped) != &undropped || undropped.With(&again) != &undropped {
		t.Error("a table that was undropped did not replace the layout of one with a higher ID")
	}
}

// A delayed response does not bring back a partition that was removed by Without or WithoutDropped.
func TestLayout_Without_LateResponse(t *testing.T) {
	w := newTestCatalog(t)
	w.create("a")
	old := w.partial("a")
	p, _ := old.Partition("a")
	w.create("b")
	held := w.layout()
	doubt := held.Without(p.ID)
	if doubt.complete || names(doubt.With(old)) != "b/2 " {
		t.Errorf("a delayed response re-added a removed partition: partitions = %q", names(doubt.With(old)))
	}

	if got := names(doubt.With(w.partial("a"))); got != "a/2 b/2 " {
		t.Errorf("after a fresh response at the same revision: unexpected partitions %q", got)
	}

	dropped := held.WithoutDropped("a", p.ID)
	if got := names(dropped.With(w.layout())); got != "b/2 " {
		t.Errorf("a dropped partition was re-added: partitions = %q", got)
	}
	if got := names(doubt.WithoutDropped("a", p.ID).With(w.layout())); got != "b/2 " {
		t.Errorf("a dropped partition that had never been in the layout was added: partitions = %q", got)
	}

	parts := old.With(w.partial("b")).Without(p.ID) // this layout was never complete
	if got := names(parts.With(old)); got != "b/2 " {
		t.Errorf("partial layout after a late response: partitions = %q, want only b", got)
	}

	w.drop("a")
	w.create("a")
	if got := names(dropped.With(w.partial("a"))); got != "b/2 a/2 " {
		t.Errorf("after recreating partition a: partitions = %q, want a and b", got)
	}
}

// If there are too many per-name floors, a single floor replaces them. Partitions that were read
// before that floor are still not re-added.
func TestLayout_Without_Bounded(t *testing.T) {
	w := newTestCatalog(t)
	w.create("a")
	old := w.partial("a")
	w.create("b")
	held := w.layout()
	p, _ := held.Partition("a")
	held = held.Without(p.ID)
	for i := range floorLimit + 10 {
		held = held.WithoutDropped(fmt.Sprint("x", i), catalog.PartitionID(1000+i))
	}

	if n := held.parts.floors.size; n > floorLimit {
		t.Errorf("layout has %d floors, want at most floorLimit", n)
	}
	if got := names(held.With(old)); got != "b/2 " {
		t.Errorf("a delayed response re-added a removed partition: partitions = %q", got)
	}
}

// A partition keeps its leaders even if a later response only includes other servers.
func TestLayout_Leaders(t *testing.T) {
	w := newTestCatalog(t)
	w.must(syscmd.RegisterServer{ID: 1, Listeners: []string{"h:1"}, TTL: 10_000, DirectoryID: "x"})
	w.create("a")
	w.create("b")
	first := w.partial("a")
	p, _ := first.Partition("a")
	if lead, ok := p.Leader(0); !ok || lead.Server != 1 || len(lead.Listeners) != 1 {
		t.Fatalf("Leader(0) = %+v, %v; want server 1 with its listener", lead, ok)
	}

	st := w.b.Publish()
	tab, _ := st.Table("d.t")
	later, err := NewLayout(st.Incarnation(), st.Revision()+1, tab, nil, nil)
	if err != nil {
		t.Fatal(err)
	}

	r, err := first.With(later).Route(row(1, "a"), &Scratch{})
	if err != nil {
		t.Fatal(err)
	}
	if lead, ok := r.Leader(); !ok || lead.Server != 1 || len(lead.Listeners) != 1 || r.Name() != "a" {
		t.Errorf("route %+v: Leader() = %+v, %v; want server 1 with its listener", r, lead, ok)
	}
	if _, ok := p.Leader(2); ok {
		t.Error("Leader() reported a leader for a nonexistent bucket")
	}
}

// If two responses contain the same partition, the layout keeps the version and leaders from the
// response with the higher revision. The arrival order does not matter. The same holds for the
// cache that RouteShort uses.
func TestLayout_With_OlderReading(t *testing.T) {
	w := newTestCatalog(t)
	for id := range catalog.ServerID(2) {
		w.must(syscmd.RegisterServer{ID: id, Listeners: []string{"h:1"}, TTL: 10_000, DirectoryID: "x"})
	}

	w.must(catalog.CreateTable{
		Table: "d.led", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PartitionKeys: []string{"dt"},
		Buckets:       catalog.Some[int32](2), Properties: []catalog.Property{{Key: catalog.PropReplication, Value: "2"}},
	})

	w.must(catalog.CreatePartitions{Table: "d.led", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "a"}}}})
	read := func() *Layout { // a partial layout with one partition
		st := w.b.Publish()
		tab, _ := st.Table("d.led")
		p, _ := st.Partition(tab.ID, "a")
		l, err := NewLayout(st.Incarnation(), st.Revision(), tab, []*catalog.Partition{p}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return l
	}

	leader := func(l *Layout) catalog.ServerID {
		p, _ := l.Partition("a")
		lead, _ := p.Leader(0)
		return lead.Server
	}
	old := read()
	w.must(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(leader(old))})
	late := read()
	if leader(old) == leader(late) {
		t.Fatal("the leader did not move")
	}

	permute([]*Layout{old, late}, 0, func(order []*Layout) {
		if l := order[0].With(order[1]); leader(l) != leader(late) {
			t.Errorf("leader is %d, want %d from the newer layout", leader(l), leader(late))
		}
	})
}

// If a partition was removed from either of two layouts, an older response does not re-add it to
// the merged layout. The merge order does not matter. The same holds after WithoutAll.
func TestLayout_With_KeepsFloors(t *testing.T) {
	w := newTestCatalog(t)
	w.create("a")
	old := w.partial("a")
	p, _ := old.Partition("a")
	w.create("b")
	plain := w.partial("b")
	for what, reduced := range map[string]*Layout{
		"in doubt": plain.With(old).Without(p.ID), "dropped": plain.WithoutDropped("a", p.ID),
		"all": plain.With(old).WithoutAll().With(plain),
	} {
		for _, joined := range []*Layout{reduced.With(plain), plain.With(reduced)} {
			if got := names(joined.With(old)); got != "b/2 " {
				t.Errorf("%s: a delayed response re-added a removed partition: partitions = %q", what, got)
			}
		}
	}

	back := plain.With(old).Without(p.ID).With(w.partial("a"))
	if n := back.parts.floors.size; n != 0 || names(back) != "a/2 b/2 " {
		t.Errorf("after the refresh: got %d floors and partitions %q, want no floors and partitions a and b", n, names(back))
	}
}

// The cost of adding one partition to a layout does not grow with the number of known partitions.
func TestLayout_With_ManySmall(t *testing.T) {
	testkit.Slow(t)
	w := newTestCatalog(t)
	st := w.b.Publish()
	tab, _ := st.Table("d.t")
	held := w.partial()
	const n = 10_000
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for i := range n {
		p := &catalog.Partition{ID: catalog.PartitionID(i), Table: tab.ID, Name: fmt.Sprint("p", i), Buckets: 2}
		l, err := NewLayout(st.Incarnation(), st.Revision()+catalog.Revision(i), tab, []*catalog.Partition{p}, nil)
		if err != nil {
			t.Fatal(err)
		}
		held = held.With(l)
	}

	runtime.ReadMemStats(&after)
	// copying all partitions would exceed this limit
	if each := (after.TotalAlloc - before.TotalAlloc) / n; each > 8*n {
		t.Errorf("adding one partition allocated %d bytes, want less than a full copy", each)
	}
	if held.Len() != n || len(held.Known()) != n {
		t.Errorf("layout has the wrong number of partitions: %d", held.Len())
	}

	for _, i := range []int{0, 1, 4999, n - 1} {
		if p, ok := held.Partition(fmt.Sprint("p", i)); !ok || p.ID != catalog.PartitionID(i) {
			t.Errorf("p%d: %+v", i, p)
		}
	}
}
