package routing

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// keyedLayout returns the layout of a table that uses its leading columns as the bucket key. The
// partitions have 1 to 7 buckets.
func keyedLayout(t *testing.T, types []string, partitions []string) *Layout {
	t.Helper()
	tab := &catalog.Table{
		ID: 1, Path: "d.t", PartitionKeys: []string{"dt"}, Buckets: 4, History: []catalog.LayoutEntry{{Buckets: 4}},
	}
	var columns []catalog.Column
	for i, typ := range types {
		name := fmt.Sprint("k", i)
		columns = append(columns, catalog.Column{ID: catalog.ColumnID(i), Name: name, Type: datatype.Type(typ)})
		tab.BucketKeys = append(tab.BucketKeys, name)
	}

	columns = append(columns, catalog.Column{ID: catalog.ColumnID(len(types)), Name: "dt", Type: "STRING NOT NULL"})
	tab.Schemas = []catalog.Schema{{ID: 1, Columns: columns}}
	var parts []*catalog.Partition
	for i, name := range partitions {
		parts = append(parts, &catalog.Partition{
			ID: catalog.PartitionID(i + 1), Table: 1, Name: name, Buckets: int32(i%7 + 1),
		})
	}

	l, err := NewLayout(catalog.Incarnation{Number: 1}, 9, tab, parts, nil)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// RouteShort either returns the same route as Route or returns false. This holds for every type,
// for extreme values, and for names that share a cache slot. Keys never exceed the computed maximum
// length.
func TestRouteShort_MatchesRoute(t *testing.T) {
	ends := map[string][]Value{
		"BOOLEAN": {Boolean(true), Boolean(false)}, "TINYINT": {TinyInt(-128), TinyInt(127)}, "SMALLINT": {
			SmallInt(-1 << 15), SmallInt(1),
		},
		"INT": {Int(-1 << 31), Int(-1), Int(0), Int(1<<31 - 1)}, "BIGINT": {BigInt(-1 << 63), BigInt(-1), BigInt(1<<63 - 1)},
		"FLOAT": {Float(-1.5)}, "DOUBLE": {Double(1e300)}, "DATE": {Date(-1), Date(20_000)}, "TIME(3)": {
			TimeOfDay(0), TimeOfDay(86_399_999),
		},
		"TIMESTAMP(9)": {Timestamp(-1, 999_999), Timestamp(1<<62, 0)}, "TIMESTAMP_LTZ(3)": {TimestampLTZ(-1, 0)},
		"DECIMAL(18, 2)": {Decimal(-999_999_999_999_999_999)}, "DECIMAL(38, 0)": {
			mustDecimal(t, "-99999999999999999999999999999999999999"),
		},
		"STRING": {String(""), String("customer-0042"), String(strings.Repeat("x", 49))}, "BYTES": {
			Bytes([]byte("\xff\x00")),
		},
	}

	var partitions []string
	for i := range 2000 {
		partitions = append(partitions, fmt.Sprint(i), fmt.Sprintf("2026-11-30-%04d", i))
	}

	rnd := rand.New(rand.NewPCG(1, 2))
	for typ, values := range ends {
		l := keyedLayout(t, []string{typ + " NOT NULL", "INT NOT NULL"}, partitions)
		for range 3 {
			for _, name := range partitions {
				row := []Value{values[rnd.IntN(len(values))], Int(rnd.Int32()), String(name)}
				if e := l.keys.bucket; e.maxLen == 0 {
					t.Fatalf("type %s: maxLen = 0, want the fast path to be enabled", typ)
				} else if key, err := e.Append(nil, row); err != nil || len(key) > e.maxLen+len(row[0].str)+len(row[0].bytes) {
					t.Fatalf("type %s: key has %d bytes (error %v), want at most %d", typ, len(key), err, e.maxLen)
				}
				var short Route
				want, err := l.Route(row, &Scratch{})
				if err != nil || !l.RouteShort(&short, row, nil) || short != want {
					t.Fatalf("type %s, partition %s: RouteShort() = %+v, want %+v (Route error %v)", typ, name, short, want, err)
				}

				var hash uint64
				wantHash, err := l.keys.HashRow(row, &Scratch{})
				if err != nil || !l.RouteShort(&short, row, &hash) || hash != wantHash {
					t.Fatalf("type %s, partition %s: hash = %#x, want %#x (HashRow error %v)", typ, name, hash, wantHash, err)
				}
			}
		}
	}
}

// routeShape is a usual kind of table, with one of its rows. The bucket key precedes the partition key.
type routeShape struct {
	name, format   string
	key, partition []string
	row            []Value
}

var routeShapes = func() []routeShape {
	one := []string{"INT"}
	three := []string{"INT", "STRING", "BIGINT"}
	id := Int(123_456)
	day := String("2026-11-30")
	composite := []Value{id, String("customer-0042"), BigInt(1_698_235_273_182), day}
	return []routeShape{
		{"simple", "", one, []string{"STRING"}, []Value{id, day}},
		{"two strings", "", one, []string{"STRING", "STRING"}, []Value{id, day, String("eu-west")}},
		{"date and hour", "", one, []string{"DATE", "INT"}, []Value{id, Date(20_000), Int(7)}},
		{"composite", "", three, []string{"STRING"}, composite},
		{"paimon", "paimon", one, []string{"STRING"}, []Value{id, day}},
		{"paimon composite", "paimon", three, []string{"STRING"}, composite},
	}
}()

// layout returns a layout that has the partitions of the rows.
func (s routeShape) layout(t testing.TB, rows ...[]Value) *Layout {
	table := &catalog.Table{ID: 1, Path: "d.t", Buckets: 16, Schemas: []catalog.Schema{{ID: 1}}}
	if s.format != "" {
		table.Properties = []catalog.Property{{Key: catalog.PropLakeFormat, Value: s.format}}
	}
	for i, typ := range slices.Concat(s.key, s.partition) {
		column := catalog.Column{ID: catalog.ColumnID(i), Name: fmt.Sprint("c", i), Type: datatype.Type(typ)}
		table.Schemas[0].Columns = append(table.Schemas[0].Columns, column)
		table.PrimaryKey = append(table.PrimaryKey, column.Name)
	}
	table.PartitionKeys = table.PrimaryKey[len(s.key):]

	keys := testkit.Must(newTableKeys(table))(t)
	var partitions []*catalog.Partition
	for i, row := range rows {
		name := testkit.Must(keys.AppendPartition(nil, row))(t)
		partitions = append(partitions, &catalog.Partition{ID: catalog.PartitionID(i), Name: string(name), Buckets: 16})
	}
	return testkit.Must(NewLayout(catalog.Incarnation{Number: 1}, 9, table, partitions, nil))(t)
}

func BenchmarkLayout_Route(b *testing.B) {
	for _, s := range routeShapes {
		b.Run(s.name, func(b *testing.B) {
			l := s.layout(b, s.row)
			var scratch Scratch
			var route Route
			for b.Loop() {
				if !l.RouteShort(&route, s.row, nil) {
					route, _ = l.Route(s.row, &scratch)
				}
			}
		})
	}
}

// The usual kinds of tables take the fast path, which does not allocate.
func TestRouteShort_UsualTables(t *testing.T) {
	for _, s := range routeShapes {
		l := s.layout(t, s.row)
		var got Route
		var hash uint64
		allocs := testing.AllocsPerRun(10, func() { l.RouteShort(&got, s.row, &hash) })
		want := testkit.Must(l.Route(s.row, &Scratch{}))(t)
		wantHash := testkit.Must(l.keys.HashRow(s.row, &Scratch{}))(t)
		if got != want || hash != wantHash || allocs > 0 {
			t.Errorf("%s: got %+v and the hash %#x with %v allocations, want %+v and %#x with none",
				s.name, got, hash, allocs, want, wantHash)
		}
	}
}

// Whatever the values are, RouteShort accepts no row that Route rejects, and agrees with it on the others.
func TestRouteShort_AgreesOnAnyValues(t *testing.T) {
	values := []Value{
		Null(), Int(7), Int(-7), BigInt(7), Date(20_000), TimeOfDay(0), TimeOfDay(86_400_000), Timestamp(5, 0),
		Timestamp(5, 7), Bytes([]byte("ab")), Bytes([]byte("abc")), String(""), String("7"), String("7$7"), String("\xff"),
		String(strings.Repeat("x", 40)), String(strings.Repeat("x", 70)),
	}
	types := []string{"INT", "STRING", "DATE", "TIME(0)", "TIMESTAMP(3)", "TIMESTAMP(9) NOT NULL", "BINARY(2)"}
	rnd := rand.New(rand.NewPCG(1, 2))
	accepted := 0
	for range 200 {
		pick := func() []string { return []string{types[rnd.IntN(len(types))], types[rnd.IntN(len(types))]} }
		s := routeShape{format: []string{"", "paimon"}[rnd.IntN(2)], key: pick(), partition: pick()}
		keys := s.layout(t).keys

		var valid, rows [][]Value
		for _, a := range values {
			for _, b := range values {
				rows = append(rows, []Value{Null(), Null(), a, b})
				if _, err := keys.AppendPartition(nil, rows[len(rows)-1]); err == nil {
					valid = append(valid, rows[len(rows)-1])
				}
			}
		}
		l := s.layout(t, valid...)
		for i := range rows {
			for _, row := range [][]Value{append(rows[i][2:4:4], valid[0][2:]...), append(valid[0][2:4:4], rows[i][2:]...)} {
				var got Route
				if !l.RouteShort(&got, row, nil) {
					continue
				}
				accepted++
				if want, err := l.Route(row, &Scratch{}); got != want {
					t.Fatalf("%+v, row %v: RouteShort() = %+v, but Route() = %+v, %v", s, row, got, want, err)
				}
			}
		}
	}
	if accepted == 0 {
		t.Error("RouteShort has accepted no row")
	}
}

// RouteShort returns false for rows that it does not support.
func TestRouteShort_UnsupportedRows(t *testing.T) {
	l := keyedLayout(t, []string{"INT NOT NULL"}, []string{"p1"})
	text := keyedLayout(t, []string{"STRING NOT NULL"}, []string{"p1"})
	long := keyedLayout(t, []string{
		"TIMESTAMP(9) NOT NULL", "TIMESTAMP(9) NOT NULL", "TIMESTAMP(9) NOT NULL", "INT NOT NULL",
	}, []string{"p1"})
	unknown := *l.parts.byName("p1")
	unknown.ID = 2
	unknown.Name = "broken"
	unknown.Count = 0
	unknown.Err = catalog.ErrStaleMetadata
	e := l.parts.edit()
	e.put(&unknown, 0)
	broken := *l
	broken.parts = e.finish()
	ts := Timestamp(1, 1)
	for name, tc := range map[string]struct {
		l   *Layout
		row []Value
	}{
		"another partition": {l, []Value{Int(1), String("p2")}},
		"null key":          {l, []Value{Null(), String("p1")}},
		"null partition":    {l, []Value{Int(1), Null()}},
		"another type":      {l, []Value{BigInt(1), String("p1")}},
		"too few values":    {l, []Value{Int(1)}},
		"no count":          {&broken, []Value{Int(1), String("broken")}},
		"long text":         {text, []Value{String(strings.Repeat("x", 60)), String("p1")}},
		"broken text":       {text, []Value{String("\xff"), String("p1")}},
		"long":              {long, []Value{ts, ts, ts, Int(1), String("p1")}},
	} {
		var out Route
		if tc.l.RouteShort(&out, tc.row, nil) || out != (Route{}) {
			t.Errorf("%s: %+v", name, out)
		}
	}
}

// The cache of RouteShort does not keep a partition that was removed or replaced.
func TestRouteShort_CacheEviction(t *testing.T) {
	w := newTestCatalog(t)
	w.create("p1")
	first := w.layout()
	r := row(2, "p1")
	var out Route
	if !first.RouteShort(&out, r, nil) || out.Count != 2 {
		t.Fatalf("%+v", out)
	}

	if gone := first.Without(out.Partition); gone.RouteShort(&Route{}, r, nil) {
		t.Error("RouteShort() = true for an evicted partition, want false")
	}

	w.must(catalog.DropPartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "p1"}}}})
	w.must(catalog.RescaleTable{Table: "d.t", Buckets: 3})
	w.create("p1")
	var again Route
	if next := first.With(w.layout()); !next.RouteShort(&again, r, nil) ||
		again.Partition == out.Partition || again.Count != 3 {
		t.Errorf("route changed from %+v to %+v, want a new partition with 3 buckets", out, again)
	}
}

// RouteShort may be called by any number of goroutines.
func TestRouteShort_Concurrent(t *testing.T) {
	var names []string
	for i := range 500 {
		names = append(names, fmt.Sprint("p", i))
	}

	l := keyedLayout(t, []string{"INT NOT NULL"}, names)
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for i, name := range names {
				var out Route
				if !l.RouteShort(&out, []Value{Int(1), String(name)}, nil) || out.Partition != catalog.PartitionID(i+1) {
					t.Errorf("%s: %+v", name, out)
				}
			}
		})
	}
	wg.Wait()
}

// A prefix lookup has only the partition key and bucket key columns. It is routed to the same
// bucket as the full rows, regardless of their other primary key columns.
func TestRoute_PrefixLookup(t *testing.T) {
	w := newTestCatalog(t)
	w.must(catalog.DropTable{Table: "d.t"})
	w.must(catalog.CreateTable{
		Table: "d.t", Columns: []catalog.NewColumn{
			{Name: "a", Type: "INT"}, {Name: "b", Type: "STRING"}, {Name: "dt", Type: "STRING"},
		},
		PrimaryKey: []string{"a", "b", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
		Buckets: catalog.Some[int32](4),
	})

	w.create("p1")
	w.must(catalog.RescaleTable{Table: "d.t", Buckets: 6})
	w.create("p2")
	l := w.layout()
	s := Scratch{}
	for name, count := range map[string]int32{"p1": 4, "p2": 6} {
		for a := range int32(20) {
			prefix, err := l.Route([]Value{Int(a), {}, String(name)}, &s)
			if err != nil || prefix.Count != count {
				t.Fatalf("prefix %d in partition %s: Route() = %+v, %v; want the partition's own count", a, name, prefix, err)
			}
			for _, b := range []string{"", "x", "another"} {
				if r, err := l.Route([]Value{Int(a), String(b), String(name)}, &s); err != nil || r.Request() != prefix.Request() {
					t.Errorf("row (%d, %q) in partition %s: request = %+v, error = %v; want %+v", a, b, name, r.Request(),
						err, prefix.Request())
				}
			}
		}
	}
}
