package state

import (
	"fmt"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func liveHeap() int64 {
	runtime.GC()
	runtime.GC() // the first cycle only moves pooled buffers to their victim caches
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// decodedCopy returns a copy of a value that is allocated as it would be after a restart.
func decodedCopy[T any](t *testing.T, v T) T {
	t.Helper()
	out := reflect.New(reflect.TypeOf(v).Elem()).Interface()
	data, err := codec.Marshal(v)
	if err == nil {
		err = codec.Unmarshal(data, out)
	}
	if err != nil {
		t.Fatal(err)
	}
	return out.(T)
}

// An inflation makes one field of a value large.
type inflation struct {
	name  string
	apply func(reflect.Value)
}

// inflations returns one inflation for each string, list and placement that type t contains. A list
// is also inflated with copies of each inflation of its element.
func inflations(t reflect.Type, name string) (out []inflation) {
	const long, many = 4000, 200
	add := func(suffix string, apply func(reflect.Value)) { out = append(out, inflation{name + suffix, apply}) }
	switch {
	case t == reflect.TypeFor[*catalog.Placement]():
		big := []catalog.ServerID{1 << 30, 1<<30 + 1, 1<<30 + 2, 1<<30 + 3, 1<<30 + 4}
		recovering := catalog.Bucket{
			BucketState: catalog.BucketState{Leader: catalog.NoServer, Suspect: big, LeaderEpoch: 1 << 30},
			Replicas:    big,
		}
		for _, id := range big {
			recovering.Logs = append(recovering.Logs, catalog.LogEnd{Server: id, Epoch: 1 << 30, Offset: 1 << 60})
		}

		for suffix, b := range map[string]catalog.Bucket{"": {Replicas: []catalog.ServerID{1}}, "/recovering": recovering} {
			add(suffix, func(v reflect.Value) {
				v.Set(reflect.ValueOf(catalog.NewPlacement(slices.Repeat([]catalog.Bucket{b}, many))))
			})
		}
	case t == reflect.TypeFor[*catalog.Expiry]():
		add("", func(v reflect.Value) {
			v.Set(reflect.ValueOf(&catalog.Expiry{Seal: 1, Ends: make([]catalog.LogPosition, many)}))
		})
	case t == reflect.TypeFor[*catalog.Reshard]():
		failure := strings.Repeat("x", syscmd.MaxObstacleBytes)
		add("", func(v reflect.Value) {
			v.Set(reflect.ValueOf(&catalog.Reshard{Copies: make([]catalog.BucketCopy, many), Obstacle: failure}))
		})
	case t == reflect.TypeFor[*catalog.Replacement]():
		replicas := slices.Repeat([][]catalog.ServerID{{1, 2, 3}}, many)
		add("", func(v reflect.Value) { v.Set(reflect.ValueOf(&catalog.Replacement{Replicas: replicas})) })
		add("/ends", func(v reflect.Value) {
			v.Set(reflect.ValueOf(&catalog.Replacement{SourceEnds: make([]catalog.LogPosition, many)}))
		})
	case t == reflect.TypeFor[*catalog.DroppedRows]():
		placement := catalog.NewPlacement([]catalog.Bucket{{Replicas: []catalog.ServerID{1}}})
		stored := &catalog.RemoteStorage{Offsets: make([]catalog.LogPosition, many)}
		for suffix, rows := range map[string]*catalog.DroppedRows{
			"/database":  {Database: &catalog.Database{Comment: strings.Repeat("x", long)}},
			"/table":     {Table: &catalog.Table{Comment: strings.Repeat("x", long)}},
			"/partition": {Partition: &catalog.Partition{Placement: placement}},
			"/stored":    {Partition: &catalog.Partition{}, Stored: stored},
		} {
			add(suffix, func(v reflect.Value) { v.Set(reflect.ValueOf(rows)) })
		}
	case t == reflect.TypeFor[*catalog.RemovedKeys]():
		keys := slices.Repeat([]catalog.RemovedKey{{NodeID: "node", Key: strings.Repeat("x", 64)}}, many)
		add("", func(v reflect.Value) { v.Set(reflect.ValueOf(&catalog.RemovedKeys{List: keys})) })
	case t == reflect.TypeFor[*catalog.Origin]():
		add("", func(v reflect.Value) { v.Set(reflect.ValueOf(&catalog.Origin{Buckets: 1, Revision: 1})) })
		handover := catalog.Handover{
			Ends: make([]catalog.LogPosition, many), Servers: slices.Repeat([][]catalog.ServerID{{1, 2, 3}}, many),
			Starts: make([]catalog.LogOffset, many),
		}
		add("/handovers", func(v reflect.Value) {
			v.Set(reflect.ValueOf(&catalog.Origin{Handovers: []catalog.Handover{handover, handover}}))
		})
	case t.Kind() == reflect.String && strings.HasSuffix(name, ".Message"):
		add("", func(v reflect.Value) { v.SetString(strings.Repeat("x", maxMessage)) })
	case t.Kind() == reflect.String:
		add("", func(v reflect.Value) { v.SetString(strings.Repeat("x", long)) })
	case t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Uint8:
		add("", func(v reflect.Value) { v.Set(reflect.MakeSlice(t, long, long)) })
	case t.Kind() == reflect.Slice:
		add("", func(v reflect.Value) { v.Set(reflect.MakeSlice(t, many, many)) })
		for _, inner := range inflations(t.Elem(), "[]") {
			add(inner.name, func(v reflect.Value) {
				v.Set(reflect.MakeSlice(t, 2, 2))
				inner.apply(v.Index(0))
				inner.apply(v.Index(1))
			})
		}
	case t.Kind() == reflect.Struct:
		for i := range t.NumField() {
			if f := t.Field(i); f.IsExported() {
				for _, inner := range inflations(f.Type, "."+f.Name) {
					add(inner.name, func(v reflect.Value) { inner.apply(v.Field(i)) })
				}
			}
		}
	case t.Kind() == reflect.Pointer || t.Kind() == reflect.Map || t.Kind() == reflect.Interface:
		panic("cannot inflate " + name)
	}
	return out
}

// variants calls f with the plain form of a struct, and with each of its inflations. The function
// that f receives returns the i-th distinct instance.
func variants[T any](t *testing.T, zero T, f func(name string, n int, instance func(i int) T)) {
	typ := reflect.TypeOf(zero).Elem()
	for k, in := range append([]inflation{{typ.Name(), func(reflect.Value) {}}}, inflations(typ, typ.Name())...) {
		n := 40
		if k == 0 {
			n = 2000 // enough for the indexes to count
		}

		f(in.name, n, func(i int) T {
			v := reflect.New(typ)
			in.apply(v.Elem())
			for _, key := range []string{"ID", "Table", "Key", "Path", "Name", "NodeID"} {
				switch field := v.Elem().FieldByName(key); {
				case key == "Table" && (typ.Name() == "Partition" || typ.Name() == "PastPartition"):
				case field.Kind() == reflect.String:
					field.SetString(fmt.Sprintf("/%08d%s", i*7919%n, field.String()))
				case key == "ID" && field.Kind() == reflect.Struct: // an ImportID
					field.FieldByName("Revision").SetUint(uint64(i))
				case field.CanUint():
					field.SetUint(uint64(i + 1))
				case field.CanInt():
					field.SetInt(int64(i + 1))
				}
			}
			return decodedCopy(t, v.Interface().(T))
		})
	}
}

// compareWithHeap fails if the value that the build function returns retains more than 1.5 times its
// accounted size. A node's memory is planned with that factor.
func compareWithHeap(t *testing.T, name string, build func() (value any, accounted int64)) {
	t.Helper()
	const slack = 16 << 10 // for a State and its empty indexes
	var heap, accounted int64
	for range 3 { // the goroutines of earlier tests may still allocate
		before := liveHeap()
		value, size := build()
		heap = liveHeap() - before
		accounted = size
		runtime.KeepAlive(value)
		if heap <= accounted*3/2+slack {
			return
		}
	}
	t.Errorf("%s retains %d bytes, but is accounted as %d", name, heap, accounted)
}

func TestSize_CoversEveryFieldOfEveryRow(t *testing.T) {
	testkit.Slow(t)
	for k := catalog.ObjectCluster; int(k) < len(rowKinds); k++ {
		if rowKinds[k].size == nil {
			t.Fatalf("row kind %d is missing from rowKinds", k)
		}

		variants(t, NewObject(k), func(name string, n int, row func(int) catalog.Object) {
			compareWithHeap(t, name, func() (any, int64) {
				l := NewLoader()
				size := int64(0)
				for i := range n {
					o := row(i)
					l.Add(o)
					size += sizeOf(o)
				}
				return l.Built(), size
			})

			if k == catalog.ObjectZnode { // znodes have their own events
				return
			}

			compareWithHeap(t, "a history of changes to "+name, func() (any, int64) {
				events := make([]*catalog.Event, n)
				size := int64(0)
				last := catalog.Object(nil)
				for i := range events {
					var next catalog.Object
					if i%3 != 2 { // create, update and delete
						next = row(i)
					}
					events[i] = &catalog.Event{Changes: []catalog.Change{{Before: last, After: next}}}
					last = next
					size += EventSize(events[i])
				}
				return events, size
			})
		})
	}
}

func TestSize_CoversEveryFieldOfAResult(t *testing.T) {
	variants(t, new(catalog.Result), func(name string, n int, result func(int) *catalog.Result) {
		compareWithHeap(t, name, func() (any, int64) {
			l := NewLoader()
			l.Add(&Client{ID: 1})
			for i := range n {
				r := result(i)
				if r.Rejection.Message != "" {
					r.Rejection.Code = catalog.ErrKeyNotExist
				}
				if err := l.AddResult(1, uint64(i), *r); err != nil {
					t.Fatal(err)
				}
			}
			return l.Built(), l.Built().Usage().Clients
		})
	})
}

func TestSize_CoversZnodeEvents(t *testing.T) {
	variants(t, new(Znode), func(name string, n int, node func(int) *Znode) {
		compareWithHeap(t, "the events of "+name, func() (any, int64) {
			tx := New().Begin()
			for i := range n {
				z := node(i)
				tx.loadZnode(z)
				tx.notify(znode.Deleted, z)
			}
			e := &catalog.Event{Znodes: tx.znodeEvents, Actor: strings.Repeat("x", 100_000)}
			return e, EventSize(e)
		})
	})
}
