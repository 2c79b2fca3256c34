package codec

import (
	"bytes"
	"encoding/hex"
	"errors"
	"math"
	"reflect"
	"runtime"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"pgregory.net/rapid"
)

type option struct {
	V   int32
	Set bool `presence:""`
}

type Item struct {
	Name  string
	Count uint32
}

type sample struct {
	Item
	Signed   int64
	Unsigned uint64
	Flag     bool
	Data     []byte
	Items    []Item
	Nested   [][]int32
	Pair     [2]uint16
	Option   option
}

func mustMarshal(t testing.TB, v any) []byte {
	t.Helper()
	data, err := Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func TestRoundTrip(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		want := rapid.Make[sample]().Draw(rt, "value")
		data := mustMarshal(t, &want)
		var got sample
		if err := Unmarshal(data, &got); err != nil {
			rt.Fatal(err)
		}
		if again := mustMarshal(t, got); !bytes.Equal(again, data) || Hash(&got) != Hash(&want) {
			rt.Fatalf("the value changed in a round trip: encoded as %x, then as %x", data, again)
		}

		clear(data) // the decoded value must not share memory with its encoding
		if !want.Option.Set {
			want.Option = option{}
		}
		if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
			rt.Fatal(diff)
		}
	})
}

func TestRoundTrip_LengthBoundaries(t *testing.T) {
	for _, n := range []int{1, 15, 16, 31, 32, 255, 256, 65535, 65536} {
		want := sample{Item: Item{Name: strings.Repeat("x", n)}, Data: make([]byte, n), Items: make([]Item, n)}
		var got sample
		if err := Unmarshal(mustMarshal(t, &want), &got); err != nil || !reflect.DeepEqual(want, got) {
			t.Errorf("a value of length %d did not round-trip: error %v", n, err)
		}
	}
}

func TestRoundTrip_IntegerBoundaries(t *testing.T) {
	for shift := range 64 {
		for _, n := range []int64{1<<shift - 1, 1 << shift, -1 << shift, -1<<shift - 1} {
			want := sample{Signed: n, Unsigned: uint64(n)}
			var got sample
			if err := Unmarshal(mustMarshal(t, &want), &got); err != nil || !reflect.DeepEqual(want, got) {
				t.Errorf("%d did not round-trip: decoded as signed %d and unsigned %d, error %v", n, got.Signed, got.Unsigned, err)
			}
		}
	}
}

func TestEquivalentValuesHaveOneEncoding(t *testing.T) {
	a := sample{Nested: [][]int32{nil}}
	b := sample{Data: []byte{}, Items: []Item{}, Nested: [][]int32{{}}, Option: option{V: 7}}
	if x, y := mustMarshal(t, a), mustMarshal(t, b); !bytes.Equal(x, y) || Hash(a) != Hash(b) {
		t.Errorf("equivalent values have different encodings or hashes: %x and %x", x, y)
	}
	if b.Data == nil || b.Option.V != 7 {
		t.Error("encoding modified its argument")
	}
}

func TestHash_DistinguishesValues(t *testing.T) {
	seen := map[uint64]int{Hash(sample{}, 1, 2): -1, Hash(sample{}, 2, 1): -2}
	for i, v := range []sample{
		{},
		{Signed: 1},
		{Unsigned: 1},
		{Flag: true},
		{Item: Item{Count: 1}},
		{Signed: 1, Unsigned: 2},
		{Signed: 2, Unsigned: 1},
		{Item: Item{Name: "a"}},
		{Data: []byte("a")},
		{Data: []byte{0}},
		{Items: []Item{{}}},
		{Items: []Item{{}, {}}},
		{Nested: [][]int32{{1}, {2}}},
		{Nested: [][]int32{{2}, {1}}},
		{Nested: [][]int32{{1, 2}}},
		{Pair: [2]uint16{1, 0}},
		{Pair: [2]uint16{0, 1}},
		{Option: option{Set: true}},
	} {
		if other, ok := seen[Hash(v)]; ok {
			t.Errorf("values %d and %d have the same hash", other, i)
		}
		seen[Hash(v)] = i
	}
}

func TestUnmarshal_RejectsInvalidInput(t *testing.T) {
	for name, tt := range map[string]struct {
		hex string
		v   any
	}{
		"empty input":            {"", new(Item)},
		"trailing byte":          {"92a00000", new(Item)},
		"missing field":          {"91a0", new(Item)},
		"extra field":            {"93a00000", new(Item)},
		"nil for a struct":       {"c0", new(Item)},
		"map for a struct":       {"80", new(Item)},
		"nil for a string":       {"92c000", new(Item)},
		"bytes for a string":     {"92c4016100", new(Item)},
		"invalid UTF-8":          {"92a1ff00", new(Item)},
		"long integer":           {"cc05", new(uint32)},
		"long negative integer":  {"d0ff", new(int32)},
		"signed positive":        {"d10100", new(int32)},
		"long string length":     {"d90161", new(string)},
		"long array length":      {"dc000101", new([]int32)},
		"negative for unsigned":  {"ff", new(uint64)},
		"uint32 overflow":        {"cf0000000100000000", new(uint32)},
		"int32 overflow":         {"ce80000000", new(int32)},
		"int64 overflow":         {"cf8000000000000000", new(int64)},
		"float":                  {"ca00000000", new(int32)},
		"empty list":             {"90", new([]int32)},
		"empty bytes":            {"c400", new([]byte)},
		"unset optional":         {"9207c2", new(option)},
		"length beyond the data": {"ddffffffff", new([]Item)},
		"unsupported type":       {"80", new(map[string]string)},
	} {
		data, err := hex.DecodeString(tt.hex)
		if err != nil {
			t.Fatal(err)
		}
		if Unmarshal(data, tt.v) == nil {
			t.Errorf("%s: invalid input was decoded as %+v", name, tt.v)
		}
	}
}

// Without this package's checks, the library would decode each nil as a zero struct and allocate
// 300 times the size of the input.
func TestUnmarshal_HostileInputAllocatesLittle(t *testing.T) {
	const count = 1 << 20
	data := append(appendArrayHeader(nil, count), bytes.Repeat([]byte{nilByte}, count)...)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	err := Unmarshal(data, new([]sample))
	runtime.ReadMemStats(&after)
	if n := after.TotalAlloc - before.TotalAlloc; err == nil || n > count {
		t.Errorf("Unmarshal allocated %d bytes and returned %v, want an error without a large allocation", n, err)
	}
}

func TestMarshal_ErrorNamesField(t *testing.T) {
	bad := sample{Items: []Item{{}, {Name: "\xff"}}}
	buf, err := Append([]byte("x"), bad)
	if want := "Items: element 1: Name: string is not valid UTF-8"; err == nil || err.Error() != want ||
		string(buf) != "x" {
		t.Errorf("Append = %q, %v, want error %q", buf, err, want)
	}
	if Hash(bad) == Hash(sample{Items: []Item{{}, {Name: "\xfe"}}}) {
		t.Error("invalid strings did not affect the hash")
	}
}

func TestLimitTag(t *testing.T) {
	type limited struct {
		Name string `limit:"2"`
	}
	mustMarshal(t, limited{"ab"})
	if _, err := Marshal(limited{"abc"}); !errors.Is(err, ErrLimit) {
		t.Errorf("Marshal = %v, want ErrLimit", err)
	}
	if err := Unmarshal(mustMarshal(t, struct{ Name string }{"abc"}), new(limited)); !errors.Is(err, ErrLimit) {
		t.Errorf("Unmarshal = %v, want ErrLimit", err)
	}
}

func TestSinceTag(t *testing.T) {
	type itemV3 struct {
		Name  string
		Count uint32
		Owner Item    `since:"2"`
		Tags  []int32 `since:"3"`
	}

	old := mustMarshal(t, []Item{{"a", 1}})
	for _, tt := range []struct {
		item    itemV3
		version uint32
	}{
		{itemV3{Name: "a", Count: 1}, 1},
		{itemV3{Name: "a", Count: 1, Owner: Item{Count: 1}}, 2},
		{itemV3{Name: "a", Count: 1, Tags: []int32{0}}, 3},
	} {
		want := []itemV3{tt.item}
		data := mustMarshal(t, want)
		var got []itemV3
		if err := Unmarshal(data, &got); err != nil || !reflect.DeepEqual(got, want) || Version(want) != tt.version {
			t.Errorf("%+v decoded as %+v with version %d, error %v", want, got, Version(want), err)
		}

		first := tt.version == 1
		if bytes.Equal(data, old) != first || (Hash(want) == Hash([]Item{{"a", 1}})) != first {
			t.Errorf("version %d was encoded as %x, but the old type was encoded as %x", tt.version, data, old)
		}
		if err := Unmarshal(data, new([]Item)); (err == nil) != first {
			t.Errorf("decoding version %d as the old type returned %v, want only the first version to succeed", tt.version, err)
		}
	}

	type misplaced struct {
		New bool `since:"2"`
		Old bool
	}

	if _, err := Marshal(misplaced{}); err == nil {
		t.Error("a type that declares a newer field before an older field was accepted")
	}
}

// Every accepted input is the only valid encoding of its value.
func FuzzUnmarshal(f *testing.F) {
	f.Add(mustMarshal(f, sample{}))
	f.Add(mustMarshal(f, sample{
		Item: Item{"é", 300}, Signed: math.MinInt64, Unsigned: math.MaxUint64, Data: []byte{1},
		Items: []Item{{}}, Nested: [][]int32{nil, {-200}}, Option: option{1, true},
	}))

	f.Fuzz(func(t *testing.T, data []byte) {
		var v sample
		if Unmarshal(data, &v) != nil {
			return
		}
		if again := mustMarshal(t, &v); !bytes.Equal(again, data) {
			t.Errorf("input %x was re-encoded as %x", data, again)
		}
	})
}
