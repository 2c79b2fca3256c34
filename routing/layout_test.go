package routing

import (
	"errors"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/catalog/state"
)

// testCatalog is a catalog that tests modify by applying commands.
type testCatalog struct {
	t   testing.TB
	b   *state.Txn
	rev catalog.Revision
}

func newTestCatalog(t testing.TB, properties ...catalog.Property) *testCatalog {
	w := &testCatalog{t: t, b: state.New().Begin()}
	w.do(state.ActivateIncarnation{ClusterID: "c", Incarnation: catalog.Incarnation{Number: 1, Random: 1}, Level: 1})
	w.do(catalog.CreateDatabase{Name: "d"})
	w.do(catalog.CreateTable{
		Table: "d.t", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
		Buckets:    catalog.Some[int32](2),
		Properties: properties,
	})
	return w
}

func (w *testCatalog) do(c catalog.Command) catalog.Result {
	w.rev++
	r, _ := w.b.Apply(w.rev, state.Envelope{Wall: 1}, c)
	return r
}

func (w *testCatalog) must(c catalog.Command) {
	w.t.Helper()
	if r := w.do(c); r.Err() != nil {
		w.t.Fatal(r.Err())
	}
}

func (w *testCatalog) create(name string) {
	w.must(catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: name}}}})
}

func (w *testCatalog) layout() *Layout {
	w.t.Helper()
	l, err := layoutOf(w.b.Publish(), "d.t")
	if err != nil {
		w.t.Fatal(err)
	}
	return l
}

func row(a int32, dt string) []Value { return []Value{Int(a), String(dt)} }

// Existing partitions keep their counts after a rescale, and each row is routed using the count of
// its partition.
func TestRoute_AfterScaleUp(t *testing.T) {
	w := newTestCatalog(t)
	w.create("p1")
	w.must(catalog.RescaleTable{Table: "d.t", Buckets: 4})
	w.create("p2")
	w.must(catalog.RescaleTable{Table: "d.t", Buckets: 3})
	w.create("p3")
	l := w.layout()
	var s Scratch
	for _, tc := range []struct {
		partition string
		count     int32
		want      []int32
	}{
		{"p1", 2, []int32{0, 0, 1, 0, 0, 1, 0, 0, 1, 0, 0, 1}},
		{"p2", 4, []int32{0, 2, 3, 0, 2, 1, 2, 0, 3, 2, 0, 1}},
		{"p3", 3, []int32{0, 0, 1, 1, 0, 0, 0, 1, 2, 1, 2, 1}},
	} {
		for i, want := range tc.want {
			r, err := l.Route(row(int32(i+1), tc.partition), &s)
			if err != nil || r.Bucket != want || r.Count != tc.count || r.Epoch != 2 {
				t.Errorf("partition %s, key %d: Route() = %+v, %v; want bucket %d of %d", tc.partition, i+1, r, err, want, tc.count)
			}
		}
	}

	if _, err := l.Route(row(1, "p4"), &s); !errors.Is(err, catalog.ErrPartitionNotExists) {
		t.Errorf("unknown partition: error = %v, want PARTITION_NOT_EXISTS", err)
	}

	e, err := l.Explain(row(3, "p1"))
	if err != nil || e.Route.Bucket != 1 || e.Key != "03" || e.Why == "" {
		t.Errorf("Explain() = %+v, %v; want bucket 1, key 03 and a reason", e, err)
	}
}

// Rows are never routed to a partition whose count is unknown.
func TestRoute_UnknownCount(t *testing.T) {
	w := newTestCatalog(t)
	w.create("p1")
	w.must(catalog.RescaleTable{Table: "d.t", Buckets: 4})
	st := w.b.Publish()
	tab, _ := st.Table("d.t")
	broken := *tab
	broken.LegacyCount = catalog.Opt[int32]{}
	l, err := NewLayout(st.Incarnation(), st.Revision(), &broken, []*catalog.Partition{
		{ID: 9, Table: tab.ID, Name: "p1", Legacy: true},
	}, nil)
	if err != nil {
		t.Fatal(err)
	}

	var s Scratch
	if _, err := l.Route(row(1, "p1"), &s); !errors.Is(err, catalog.ErrStaleMetadata) {
		t.Errorf("Route() with an unknown count: error = %v, want STALE_METADATA", err)
	}
}

// The newest response wins, regardless of arrival order.
func TestLayout_Order(t *testing.T) {
	w := newTestCatalog(t)
	var all []*Layout
	for _, n := range []int32{3, 4, 5, 6} {
		w.must(catalog.RescaleTable{Table: "d.t", Buckets: n})
		all = append(all, w.layout())
	}

	permute(all, 0, func(order []*Layout) {
		held := order[0]
		for _, l := range order[1:] {
			held = held.With(l)
		}
		if held.Table().Epoch != 4 || held.Revision() != w.rev {
			t.Errorf("merged layout is at epoch %d, want 4", held.Table().Epoch)
		}
	})
}

func permute(l []*Layout, i int, f func([]*Layout)) {
	if i == len(l) {
		f(l)
		return
	}
	for j := i; j < len(l); j++ {
		l[i], l[j] = l[j], l[i]
		permute(l, i+1, f)
		l[i], l[j] = l[j], l[i]
	}
}

func BenchmarkLayoutRoute(b *testing.B) {
	w := newTestCatalog(b)
	w.create("p1")
	l := w.layout()
	values := row(42, "p1")
	var s Scratch
	b.ReportAllocs()
	for b.Loop() {
		if _, err := l.Route(values, &s); err != nil {
			b.Fatal(err)
		}
	}
}

// Routing to a known partition does not allocate, whether the name is looked up as a string or as
// bytes.
func TestRoute_NoAllocations(t *testing.T) {
	for name, l := range map[string]*Layout{"text": benchLayout(t, "STRING"), "number": benchLayout(t, "INT")} {
		values := benchRow(l)
		var s Scratch
		if n := testing.AllocsPerRun(100, func() {
			if _, err := l.Route(values, &s); err != nil {
				t.Fatal(err)
			}
		}); n != 0 {
			t.Errorf("%s: got %v allocations, want 0", name, n)
		}
	}
}

// benchLayout returns the layout of a table with a three-column key and a partition key of the given type.
func benchLayout(t testing.TB, partition string) *Layout {
	t.Helper()
	w := newTestCatalog(t)
	w.must(catalog.CreateTable{
		Table: "d.u", Columns: []catalog.NewColumn{
			{Name: "a", Type: "INT"}, {Name: "b", Type: "STRING"}, {Name: "c", Type: "BIGINT"}, {
				Name: "dt", Type: datatype.Type(partition),
			},
		},
		PrimaryKey: []string{"a", "b", "c", "dt"}, PartitionKeys: []string{"dt"}, Buckets: catalog.Some[int32](16),
	})

	w.must(catalog.CreatePartitions{Table: "d.u", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "20261130"}}}})
	l, err := layoutOf(w.b.Publish(), "d.u")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func benchRow(l *Layout) []Value {
	dt := String("20261130")
	if l.Table().Schema().Columns[3].Type.Root() == datatype.Int {
		dt = Int(20261130)
	}
	return []Value{Int(123_456), String("customer-0042"), BigInt(1_698_235_273_182), dt}
}

func BenchmarkLayoutRoute_ThreeColumns(b *testing.B) {
	l := benchLayout(b, "STRING")
	values := benchRow(l)
	var s Scratch
	b.ReportAllocs()
	for b.Loop() {
		if _, err := l.Route(values, &s); err != nil {
			b.Fatal(err)
		}
	}
}

// layoutOf returns the complete layout of the table at path in st.
func layoutOf(st *state.State, path string) (*Layout, error) {
	t, ok := st.Table(path)
	if !ok {
		return nil, &catalog.Error{Code: catalog.ErrTableNotExist, Message: "table " + path + " does not exist"}
	}
	partitions := slices.Collect(st.Partitions(t.ID, ""))
	servers := slices.Collect(st.Servers())
	return NewCompleteLayout(st.Incarnation(), st.Revision(), t, partitions, servers)
}

func (w *testCatalog) route(a int32, dt string) Route {
	w.t.Helper()
	r, err := w.layout().Route(row(a, dt), &Scratch{})
	if err != nil {
		w.t.Fatal(err)
	}
	return r
}

// The count is pinned when a row is routed, and rows of different counts never share a batch.
func TestRoute_PinsCount(t *testing.T) {
	w := newTestCatalog(t)
	w.create("p1")
	first := w.route(3, "p1")
	other := first
	other.Count = 4
	w.must(catalog.RescaleTable{Table: "d.t", Buckets: 4})
	if r := first.Request(); r.Count != 2 || r.Bucket.Bucket != first.Bucket {
		t.Errorf("Request() = %+v, want the route's bucket and count 2", r)
	}

	if again := w.route(3, "p1"); first.BatchKey() != again.BatchKey() {
		t.Error("routes with the same bucket count have different batch keys, want the same key")
	}
	if first.BatchKey() == other.BatchKey() {
		t.Error("routes with different bucket counts have the same batch key, want different keys")
	}
}
