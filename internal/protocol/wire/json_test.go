package wire

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/structpb"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestWriteJSON(t *testing.T) {
	for _, tt := range []struct {
		value any
		want  string
	}{
		{
			&pb.Counter{Name: "<a> \x1b\u009b", Next: 1<<64 - 1},
			`{"name":"<a> \u001b\u009b","next":"18446744073709551615","mod_revision":"0"}`,
		},
		{[]JSONMessage{{&pb.Lease{ServerId: 1}}}, `[{"server_id":1,"incarnation":"0"}]`},
		{ErrorJSON(fmt.Errorf("create: %w", catalog.ErrBusy)), `{"error":{"code":"BUSY","message":"create: BUSY"}}`},
		{
			ErrorJSON(&catalog.Error{
				Code: catalog.ErrTooLarge, Message: "m", Reason: catalog.ReasonTokenLimit, Current: 1, Limit: 2, Size: 3, Row: 4,
			}),
			`{"error":{"code":"TOO_LARGE","message":"m","reason":"TOKEN_LIMIT","current":"1","limit":"2","size":"3","row":"4"}}`,
		},
		{ErrorJSON(&catalog.CompactedError{Message: "m"}), `{"error":{"code":"COMPACTED","message":"m","oldest_revision":"0"}}`},
	} {
		var b bytes.Buffer
		if err := WriteJSON(&b, tt.value); err != nil || b.String() != tt.want+"\n" {
			t.Errorf("WriteJSON() wrote %s with error %v, want %s", b.String(), err, tt.want)
		}
	}
}

// fillRandomly sets about half of the fields of a message, down to some depth.
func fillRandomly(m protoreflect.Message, rnd *rand.Rand, depth int) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		if rnd.IntN(2) == 0 || depth == 0 {
			continue
		}

		switch {
		case f.IsList():
			for range rnd.IntN(3) {
				list := m.Mutable(f).List()
				list.Append(randomValue(list.NewElement(), rnd, depth))
			}
		case f.IsMap():
			for range rnd.IntN(4) {
				entries := m.Mutable(f).Map()
				key := randomValue(f.MapKey().Default(), rnd, depth).MapKey()
				entries.Set(key, randomValue(entries.NewValue(), rnd, depth))
			}
		default:
			m.Set(f, randomValue(m.NewField(f), rnd, depth))
		}
	}
}

// randomValue returns a value of the same type as zero.
func randomValue(zero protoreflect.Value, rnd *rand.Rand, depth int) protoreflect.Value {
	n := []uint64{0, 1, 2, 1 << 31, 1 << 63, 1<<64 - 1}[rnd.IntN(6)]
	text := []string{"", "a,", "B", `<"\/>`, "\x00\b\f\n\r\t\x1f\x7f", "é\u009b\u2028😀"}[rnd.IntN(6)]
	switch v := zero.Interface().(type) {
	case protoreflect.Message:
		if s, ok := v.Interface().(*structpb.Struct); ok {
			s.Fields = map[string]*structpb.Value{text: structpb.NewStringValue(text), "n": structpb.NewNumberValue(1.5)}
		} else {
			fillRandomly(v, rnd, depth-1)
		}
		return zero
	case bool:
		return protoreflect.ValueOf(n > 1)
	case string:
		return protoreflect.ValueOf(text)
	case []byte:
		return protoreflect.ValueOf([]byte(text))
	default:
		return protoreflect.ValueOf(reflect.ValueOf(n).Convert(reflect.TypeOf(v)).Interface())
	}
}

// AppendJSON encodes every message of the API as protojson does.
func TestAppendJSON_MatchesProtojson(t *testing.T) {
	rnd := rand.New(rand.NewPCG(1, 2))
	for typ := range protoregistry.GlobalTypes.RangeMessages {
		if typ.Descriptor().ParentFile().Package() != "stave.v1" {
			continue
		}
		for range 20 {
			m := typ.New()
			fillRandomly(m, rnd, 4)
			var want bytes.Buffer
			testkit.NoError(t, json.Compact(&want, testkit.Must(jsonOptions.Marshal(m.Interface()))(t)))
			if got, err := AppendJSON(nil, m.Interface()); err != nil || !bytes.Equal(got, escapeC1(want.Bytes())) {
				t.Fatalf("%s: got %s and %v, want %s", typ.Descriptor().Name(), got, err, &want)
			}
		}
	}

	if _, err := AppendJSON(nil, &pb.Counter{Name: "\xff"}); err == nil {
		t.Error("invalid UTF-8 was encoded")
	}
}

// A row costs no allocation for each of its fields.
func TestAppendJSON_Allocations(t *testing.T) {
	row := &pb.Bucket{Table: "d.t", State: &pb.BucketState{Isr: []int32{1, 2, 3}, Replicas: []int32{1, 2, 3}}}
	buffer := make([]byte, 0, 1024)
	if n := testing.AllocsPerRun(10, func() { _, _ = AppendJSON(buffer, row) }); n > 2 {
		t.Errorf("a row with two lists takes %v allocations, want one for each", n)
	}
}

// Stored strings cannot send control sequences to the terminal that displays the JSON.
func TestWriteJSON_Controls(t *testing.T) {
	in := "\x1b[2J\u009b2J £ é\u0085"
	var b bytes.Buffer
	if err := WriteJSON(&b, in); err != nil {
		t.Fatal(err)
	}
	var back string
	if err := json.Unmarshal(b.Bytes(), &back); err != nil || back != in ||
		b.String() != `"\u001b[2J\u009b2J £ é\u0085"`+"\n" {
		t.Errorf("WriteJSON wrote %q, which decodes to %q with error %v; want an escaped string that round-trips",
			b.String(), back, err)
	}
}
