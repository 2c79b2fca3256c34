package wire

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// These options compare catalog values. They treat an empty list as nil. They ignore hashes,
// because a row's hash depends on the state that contains the row.
var same = cmp.Options{
	cmpopts.EquateEmpty(),
	cmpopts.IgnoreUnexported(
		catalog.Database{}, catalog.Table{}, catalog.Partition{}, catalog.Server{}, catalog.Member{}, catalog.KeyValue{},
		catalog.Counter{}, catalog.DroppedObject{}, catalog.Rebalance{}, catalog.Import{}),
	// These fields belong to the ZooKeeper listener, and the API does not expose them.
	cmpopts.IgnoreFields(catalog.Cluster{}, "ZxidOffset", "Import"),
	cmpopts.IgnoreFields(catalog.Cluster{}, "Reserved"), // only old snapshots set it
	cmpopts.IgnoreFields(catalog.Result{}, "Znodes", "FailedOp", "Coordinator", "NextSequence"),
	cmpopts.IgnoreFields(catalog.Event{}, "Znodes"),
	// The progress of a failover is internal, and changes without an event.
	cmpopts.IgnoreFields(catalog.Server{}, "Failover"),
	cmpopts.IgnoreFields(catalog.Table{}, "PeriodSizes", "Deleted"), // as above
	// Only the nodes compute deadlines.
	cmpopts.IgnoreFields(catalog.Cluster{}, "Jumps", "LastUndrop", "KeyVersionFloor", "KeyVersionBreak", "Unfinalized"),
	cmpopts.IgnoreFields(catalog.Cluster{}, "Extension"),
	cmpopts.IgnoreFields(catalog.Expiry{}, "GraceJumps"),
	cmpopts.IgnoreFields(catalog.DroppedObject{}, "GraceJumps"),
	// Only the nodes check revocations.
	cmpopts.IgnoreFields(catalog.Cluster{}, "RemovedKeys"),
	cmpopts.IgnoreFields(catalog.Member{}, "Key"),
	// The positions at which the leader continues other jobs are internal.
	cmpopts.IgnoreFields(catalog.Rebalance{}, "Rollback"),
	cmpopts.IgnoreFields(syscmd.AssignPending{}, "From"),
}

// filler sets every exported field of a value, so that tests detect any field that a conversion
// omits. It uses random values, or fixed nonzero values if t is nil.
type filler struct {
	t *rapid.T
	n int64
}

func (f *filler) number(lowest, highest int64) int64 {
	if f.t == nil {
		f.n++
		return 1 + f.n%highest
	}
	return rapid.Int64Range(lowest, highest).Draw(f.t, "int")
}

func (f *filler) length() int {
	if f.t == nil {
		return 2
	}
	return rapid.IntRange(0, 3).Draw(f.t, "len")
}

func (f *filler) flag() bool { return f.t == nil || rapid.Bool().Draw(f.t, "bool") }

func (f *filler) text() string {
	if f.t == nil {
		f.n++
		return "text" + string(rune('a'+f.n%26))
	}
	return rapid.String().Draw(f.t, "text")
}

var ranges = map[reflect.Type]int64{
	reflect.TypeFor[catalog.ServerTag]():       int64(catalog.TemporaryOffline),
	reflect.TypeFor[catalog.ElectionReason]():  int64(catalog.ElectReplica),
	reflect.TypeFor[catalog.Storage]():         int64(catalog.StorageShared),
	reflect.TypeFor[catalog.Role]():            int64(catalog.Operator),
	reflect.TypeFor[catalog.RebalanceStatus](): int64(catalog.RebalanceTimedOut),
}

func (f *filler) fill(v reflect.Value) {
	if p, ok := v.Addr().Interface().(*catalog.Placement); ok {
		f.placement(p)
		return
	}

	switch v.Kind() {
	case reflect.String:
		v.SetString(f.text())
	case reflect.Bool:
		v.SetBool(f.flag())
	case reflect.Int32, reflect.Int64, reflect.Int:
		bits := v.Type().Bits()
		v.SetInt(f.number(-1<<(bits-1), 1<<(bits-1)-1))
	case reflect.Uint8, reflect.Uint16, reflect.Uint32:
		highest, ok := ranges[v.Type()]
		if !ok {
			highest = 1<<v.Type().Bits() - 1
		}
		v.SetUint(uint64(f.number(0, highest)))
	case reflect.Uint64:
		v.SetUint(uint64(f.number(-1<<63, 1<<63-1)))
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), f.length(), 3))
		for i := range v.Len() {
			f.fill(v.Index(i))
		}
		if v.Type().Elem() == reflect.TypeFor[catalog.Property]() { // sorted, without duplicate keys
			list := v.Convert(reflect.TypeFor[[]catalog.Property]()).Interface().([]catalog.Property)
			slices.SortFunc(list, func(a, b catalog.Property) int { return strings.Compare(a.Key, b.Key) })
			v.SetLen(len(slices.CompactFunc(list, func(a, b catalog.Property) bool { return a.Key == b.Key })))
		}
	case reflect.Pointer:
		if f.flag() {
			v.Set(reflect.New(v.Type().Elem()))
			f.fill(v.Elem())
		}
	case reflect.Struct:
		f.fields(v)
	default:
		panic("cannot fill " + v.Type().String())
	}
}

func (f *filler) fields(v reflect.Value) {
	if set := v.FieldByName("Set"); v.NumField() == 2 && set.IsValid() && set.Kind() == reflect.Bool {
		set.SetBool(f.flag())
		if set.Bool() {
			f.fill(v.FieldByName("V"))
		}
		return
	}
	for i := range v.NumField() {
		if v.Type().Field(i).IsExported() {
			f.fill(v.Field(i))
		}
	}
}

func (f *filler) placement(p *catalog.Placement) {
	buckets := make([]catalog.Bucket, f.length())
	for i := range buckets {
		f.fill(reflect.ValueOf(&buckets[i]).Elem())
	}
	*p = *catalog.NewPlacement(buckets)
}

// filled returns a random value of type T. If t is nil, every field is nonzero instead.
func filled[T any](t *rapid.T) T {
	var v T
	f := filler{t: t}
	f.fill(reflect.ValueOf(&v).Elem())
	return v
}

// checkFilled checks a property first on a value in which every field is set, and then on random
// values.
func checkFilled[T any](t *testing.T, check func(t rapid.TB, v T)) {
	t.Helper()
	full := filled[T](nil)
	check(t, full)
	rapid.Check(t, func(rt *rapid.T) { check(rt, filled[T](rt)) })
}

// The filler sets every field of a command to a nonzero value.
func TestFiller_Full(t *testing.T) {
	c := filled[syscmd.ImportBatch](nil)
	var walk func(path string, v reflect.Value)
	walk = func(path string, v reflect.Value) {
		if v.Kind() == reflect.Struct {
			for i := range v.NumField() {
				if v.Type().Field(i).IsExported() {
					walk(path+"."+v.Type().Field(i).Name, v.Field(i))
				}
			}
			return
		}
		if v.IsZero() {
			t.Errorf("field %s was left at zero", path)
		}
		if v.Kind() == reflect.Slice {
			for i := range v.Len() {
				walk(path, v.Index(i))
			}
		}
	}
	walk("ImportBatch", reflect.ValueOf(c))
}
