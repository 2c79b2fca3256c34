package routing

import (
	"encoding/json"
	"math"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
)

// Partition values match the test vectors. Each vector also specifies whether its value is allowed
// in a partition name.
func TestPartitionValue_Vectors(t *testing.T) {
	type row struct {
		Type     string          `json:"type"`
		Value    json.RawMessage `json:"value"`
		Text     string          `json:"partition_value"`
		Invalid  *string         `json:"invalid_reason"`
		Reserved bool            `json:"reserved_prefix"`
	}

	for _, r := range readVectors[row](t, "partition_values.json", 58).Rows {
		c := catalog.Column{Name: "dt", Type: mustType(t, r.Type)}
		v := vectorValue(t, c.Type, r.Value)
		text, err := partitionValue(c, v)
		if err != nil || text != r.Text {
			t.Errorf("type %s, value %#v: got %q, %v; want %q", r.Type, v, text, err, r.Text)
		}

		err = catalog.CheckPartitionValue(text, false)
		if r.Invalid == nil {
			wantError(t, err, nil)
		} else if wantError(t, err, catalog.ErrPartitionSpecInvalid) && !strings.HasSuffix(err.Error(), *r.Invalid) {
			t.Errorf("error %q does not contain %q", err, *r.Invalid)
		}
		if rejected := catalog.CheckPartitionValue(text, true) != nil; rejected != (r.Invalid != nil || r.Reserved) {
			t.Errorf("creating partition %q: rejected = %v, want the opposite", text, rejected)
		}

		n, err := namerOf([]catalog.Column{c})
		if err != nil {
			t.Fatal(err)
		}

		name, err := n.Name([]Value{v})
		hasName := err == nil && name == text
		wrongName := r.Invalid == nil && !hasName
		wronglyAccepted := r.Invalid != nil && err == nil
		if wrongName || wronglyAccepted {
			t.Errorf("Name() = %q, %v, which is wrong for partition value %q", name, err, text)
		}
	}
}

// The test checks handwritten examples, including an empty BYTES value, which is not allowed in a
// partition name.
func TestPartitionValue_Literals(t *testing.T) {
	tests := []struct {
		name  string
		typ   string
		value Value
		want  string
	}{
		{"date", "DATE", Date(19727), "2024-01-05"},
		{"time", "TIME(3)", TimeOfDay(12_345_678), "03-25-45_678"},
		{"bytes", "BYTES", Bytes([]byte{0x10, 0x20, 0x30, 0x40, 0x50, 0xff}), "1020304050ff"},
		{"float", "FLOAT", Float(5.73), "5_73"},
		{"float exponent", "FLOAT", Float(1e10), "1_0E10"},
		{"nan", "DOUBLE", Double(math.NaN()), "NaN"},
		{"whole second", "TIMESTAMP(6)", Timestamp(1748662955000, 0), "2025-05-31-03-42-35_"},
		{"fraction", "TIMESTAMP_LTZ(3)", TimestampLTZ(1748662955400, 0), "2025-05-31-03-42-35_4"},
		{"year 10000", "TIMESTAMP(0)", Timestamp(253402300800000, 0), "+10000-01-01-00-00-00_"},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got, err := partitionValue(catalog.Column{Name: "k", Type: mustType(t, tt.typ)}, tt.value)
			if err != nil || got != tt.want {
				t.Errorf("got %q, %v; want %q", got, err, tt.want)
			}
		})
	}

	n, err := namerOf([]catalog.Column{{Name: "k", Type: "BYTES"}})
	if err != nil {
		t.Fatal(err)
	}

	_, err = n.Name([]Value{Bytes(nil)})
	wantError(t, err, errPartitionValue)
}

// Values are joined in key order. Nulls and values of the wrong kind are rejected. A value that
// contains the separator is also rejected, because (a$b, c) and (a, b$c) would have the same name.
func TestPartitionNamer_Append(t *testing.T) {
	n, err := namerOf([]catalog.Column{
		{Name: "region", Type: "STRING"}, {Name: "hour", Type: "INT"},
	})
	if err != nil {
		t.Fatal(err)
	}

	tests := []struct {
		name string
		row  []Value
		want string
		err  error
	}{
		{"two keys", []Value{String("us-east"), Int(7)}, "us-east$7", nil},
		{"reserved", []Value{String("__historical__"), Int(-7)}, "__historical__$-7", nil},
		{"null", []Value{String("a"), Null()}, "", errNullKey},
		{"kind", []Value{String("a"), BigInt(1)}, "", errValueKind},
		{"separator", []Value{String("a$b"), Int(1)}, "", errPartitionValue},
		{"dots", []Value{String(".."), Int(1)}, "", errPartitionValue},
		{"long", []Value{String(strings.Repeat("a", 201)), Int(1)}, "", errPartitionValue},
		{"arity", []Value{String("a")}, "", errArity},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got, err := n.Append([]byte("p:"), tt.row)
			if !wantError(t, err, tt.err) || string(got) != "p:"+tt.want {
				t.Errorf("partition name = %q, want %q", got, tt.want)
			}
		})
	}

	_, err = namerOf([]catalog.Column{{Name: "d", Type: "DECIMAL(5,0)"}})
	wantError(t, err, errUnsupportedType)
	_, err = namerOf(nil)
	wantError(t, err, errKeyColumns)
}

// partitionValue returns the string form of one partition column. The result is not necessarily a
// valid partition value.
func partitionValue(c catalog.Column, v Value) (string, error) {
	n, err := namerOf([]catalog.Column{c})
	if err != nil {
		return "", err
	}
	k := &n.cols[0]
	if v.kind != k.value || v.violation(k) != "" {
		return "", rejectValue("partition", 0, k, &v)
	}
	return string(appendPartitionValue(nil, k.kind, &v)), nil
}

// If a value cannot be part of a partition name, the error includes the column and the reason.
func TestPartitionValue_Errors(t *testing.T) {
	tests := []struct {
		name  string
		typ   string
		value Value
		want  error
	}{
		{"decimal", "DECIMAL(5, 2)", Decimal(1), errUnsupportedType},
		{"array", "ARRAY<INT>", Null(), errUnsupportedType},
		{"null", "DATE", Null(), errNullKey},
		{"kind", "DATE", Int(1), errValueKind},
		{"range", "TIME", TimeOfDay(-1), errValueRange},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			text, err := partitionValue(catalog.Column{Name: "dt", Type: mustType(t, tt.typ)}, tt.value)
			if wantError(t, err, tt.want) && (text != "" || !strings.Contains(err.Error(), `partition key column "dt"`)) {
				t.Errorf("%q, %v", text, err)
			}
		})
	}
}

// namerOf returns a namer for rows that consist of exactly the partition columns, in
// partition key order. It returns errKeyColumns if keys is empty, and a *ColumnError wrapping
// errUnsupportedType for a DECIMAL or nested column.
func namerOf(keys []catalog.Column) (*partitionNamer, error) {
	src := make([]int, len(keys))
	for i := range src {
		src[i] = i
	}
	return newPartitionNamer(keys, src, rowWidth{len(keys), len(keys)})
}

// Name is like Append, but returns the name as a string.
func (n *partitionNamer) Name(row []Value) (string, error) {
	var buf [64]byte
	name, err := n.Append(buf[:0], row)
	if err != nil {
		return "", err
	}
	return string(name), nil
}
