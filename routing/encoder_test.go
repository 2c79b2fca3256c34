package routing

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"math/big"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
)

// expectedEncoding is the expected result for one format in a row of key_encoders.json.
type expectedEncoding struct {
	Key *string         `json:"key"`
	B   json.RawMessage `json:"b"`
	Err string          `json:"err"`
}

type encoderRow struct {
	Group   string            `json:"g"`
	Types   []string          `json:"types"`
	Values  []json.RawMessage `json:"values"`
	Fluss   *expectedEncoding `json:"fluss"`
	Paimon  *expectedEncoding `json:"paimon"`
	Iceberg *expectedEncoding `json:"iceberg"`
	Hudi    *expectedEncoding `json:"hudi"`
}

// columns returns the key columns, named a, b, c and so on as in the Fluss run that generated the
// vectors.
func (r *encoderRow) columns(t *testing.T) []catalog.Column {
	t.Helper()
	cols := make([]catalog.Column, len(r.Types))
	for i, s := range r.Types {
		cols[i] = catalog.Column{Name: string(rune('a' + i)), Type: mustType(t, s)}
	}
	return cols
}

// hudiFloatRows lists the rows of key_encoders.json, by index, in which Fluss computes a Hudi key
// from a FLOAT or DOUBLE column. Stave rejects these columns because the key depends on how the JVM
// formats numbers.
var hudiFloatRows = map[int]string{
	19:  "FLOAT",
	20:  "FLOAT",
	21:  "FLOAT",
	22:  "FLOAT",
	23:  "FLOAT",
	24:  "DOUBLE",
	25:  "DOUBLE",
	26:  "DOUBLE",
	27:  "DOUBLE",
	28:  "DOUBLE",
	73:  "FLOAT",
	74:  "DOUBLE",
	113: "FLOAT",
	114: "FLOAT",
	115: "FLOAT",
	116: "DOUBLE",
	117: "DOUBLE",
	118: "DOUBLE",
	187: "DOUBLE, CHAR(1)",
	198: "TIMESTAMP_LTZ(6), FLOAT, TIMESTAMP_LTZ(6), TIMESTAMP_NTZ(0)",
	199: "BOOLEAN, STRING, SMALLINT, BIGINT, FLOAT",
	202: "DOUBLE, BIGINT, TIMESTAMP_NTZ(0), FLOAT",
	203: "DOUBLE, DOUBLE, DATE",
	205: "CHAR(5), DATE, DOUBLE, SMALLINT",
	212: "DOUBLE, CHAR(12), TIME(3)",
	218: "FLOAT, TIMESTAMP_NTZ(0), STRING",
	228: "FLOAT, CHAR(5), INT",
	231: "TIMESTAMP_LTZ(3), DATE, FLOAT, TIMESTAMP_NTZ(3)",
	248: "FLOAT, BIGINT, TIMESTAMP_LTZ(0)",
	255: "DATE, TIMESTAMP_LTZ(3), DOUBLE, BIGINT, CHAR(5)",
}

// For every row of key_encoders.json and every format, the encoder computes the expected key bytes
// and buckets. Where Fluss throws an exception, the encoder returns a typed error. The only
// intentional difference is that FLOAT and DOUBLE are rejected in Hudi keys.
func TestKeyEncoder_Vectors(t *testing.T) {
	file := readVectors[encoderRow](t, "key_encoders.json", 264)
	checked, rejected := 0, 0
	for n, r := range file.Rows {
		cols := r.columns(t)
		row := make([]Value, len(cols))
		for i := range cols {
			row[i] = vectorValue(t, cols[i].Type, r.Values[i])
		}

		floats, deviates := hudiFloatRows[n]
		if deviates && floats != strings.Join(r.Types, ", ") {
			t.Fatalf("row %d has types %v, want %s", n, r.Types, floats)
		}

		for f, want := range map[Format]*expectedEncoding{
			FormatFluss: r.Fluss, FormatLance: r.Fluss, FormatPaimon: r.Paimon, FormatIceberg: r.Iceberg, FormatHudi: r.Hudi,
		} {
			switch {
			case want == nil: // Iceberg does not support keys with several columns
				_, err := NewKeyEncoder(f, cols)
				wantError(t, err, errKeyColumns)
				continue
			case f == FormatHudi && deviates:
				_, err := NewKeyEncoder(f, cols)
				if wantError(t, err, errUnsupportedType) {
					rejected++
				}
				continue
			}

			checkEncoded(t, file.NumBuckets, f, cols, row, want)
			checked++
		}
	}

	if want := 4*264 + 179 - len(hudiFloatRows); checked != want || rejected != len(hudiFloatRows) {
		t.Errorf("%d encodings and %d rejections were checked, want %d and %d", checked, rejected, want, len(hudiFloatRows))
	}
}

func checkEncoded(t *testing.T, counts []int32, f Format, cols []catalog.Column, row []Value, want *expectedEncoding) {
	t.Helper()
	var key []byte
	e, err := NewKeyEncoder(f, cols)
	if err == nil {
		key, err = e.Append(nil, row)
	}
	if want.Key == nil {
		checkRejection(t, f, err, want.Err)
		return
	}
	if err != nil || hex.EncodeToString(key) != *want.Key {
		t.Errorf("format %s, columns %v, row %#v: key = %x, error = %v; want key %s", f, cols, row, key, err, *want.Key)
		return
	}

	var buckets []int32
	// the vector is {"err": ...}, because Iceberg has no bucket for an empty key
	if json.Unmarshal(want.B, &buckets) != nil {
		_, err := f.Bucket(key, counts[0])
		wantError(t, err, errEmptyKey)
		return
	}

	got := make([]int32, len(counts))
	for i, n := range counts {
		got[i], err = f.Bucket(key, n)
		if err != nil {
			t.Errorf("format %s, key %x, count %d: Bucket() failed: %v", f, key, n, err)
		}
		b, _, err := e.Bucket(nil, row, n)
		wrongBucket := err == nil && b != got[i]
		wronglyRejected := err != nil && !f.hasLakeBuckets()
		if wrongBucket || wronglyRejected {
			t.Errorf("format %s, row %#v, count %d: KeyEncoder.Bucket() = %d, %v; want %d", f, row, n, b, err, got[i])
		}
	}

	if diff := cmp.Diff(buckets, got); diff != "" {
		t.Errorf("%s %#v: buckets (-want +got):\n%s", f, row, diff)
	}
}

// checkRejection compares an error with a Fluss exception. It checks the exception's class, and
// also the column, position and type if the exception includes them.
func checkRejection(t *testing.T, f Format, err error, exception string) {
	t.Helper()
	var want error
	switch {
	case strings.Contains(exception, "Null value is not allowed"), strings.HasPrefix(exception, "NullPointerException"):
		want = errNullKey
	case strings.Contains(exception, "Unsupported"):
		want = errUnsupportedType
	case strings.Contains(exception, "',', which is Hudi's"),
		strings.Contains(exception, "reserved record-key placeholder"):
		want = errReservedValue
	default:
		t.Errorf("unrecognized Fluss exception %q", exception)
		return
	}

	var column *ColumnError
	if !wantError(t, err, want) || !errors.As(err, &column) {
		t.Errorf("format %s: error = %v (%T) for Fluss exception %q, want a *ColumnError", f, err, err, exception)
		return
	}

	_, named, ok := strings.Cut(exception, "field '")
	// Stave and Fluss reject different columns of this key
	float := column.Type.Root() == datatype.Float || column.Type.Root() == datatype.Double
	if ok && !float && !strings.HasPrefix(named, column.Column+"'") {
		t.Errorf("error reports column %q, but the exception is %q", column.Column, exception)
	}

	_, typed, ok := strings.Cut(exception, "with type ")
	if ok && strings.ReplaceAll(typed, ", ", ",") != string(column.Type)+"." {
		t.Errorf("error reports type %s, but the exception is %q", column.Type, exception)
	}
}

// A null in a NOT NULL key column is rejected in every format, except where Fluss computes a bucket
// for such rows.
func TestKeyEncoder_NullInNotNull(t *testing.T) {
	for _, f := range []Format{FormatFluss, FormatPaimon, FormatIceberg, FormatHudi, FormatLance} {
		for _, typ := range []string{"INT", "BIGINT", "STRING", "DATE"} {
			key := []catalog.Column{{Name: "k", Type: mustType(t, typ+" NOT NULL")}}
			e, err := NewKeyEncoder(f, key)
			if err != nil {
				t.Fatal(err)
			}
			if b, _, err := e.Bucket(nil, []Value{Null()}, 4); !errors.Is(err, errNullKey) {
				t.Errorf("format %s, type %s: Bucket() = %d, %v; want %v", f, typ, b, err, errNullKey)
			}
		}
	}
}

// NewKeyEncoder errors identify the column and the violated constraint.
func TestNewKeyEncoder_Errors(t *testing.T) {
	col := func(s string) catalog.Column { return catalog.Column{Name: "k", Type: mustType(t, s)} }
	tests := []struct {
		name   string
		format Format
		key    []catalog.Column
		want   error
		text   string
	}{
		{"no column", FormatFluss, nil, errKeyColumns, "at least one column"},
		{
			"iceberg two columns", FormatIceberg,
			[]catalog.Column{col("INT"), col("INT")},
			errKeyColumns,
			"exactly one column, got 2: k, k",
		},
		{"array", FormatFluss, []catalog.Column{col("ARRAY<INT>")}, errUnsupportedType, "nested"},
		{"map", FormatPaimon, []catalog.Column{col("MAP<INT, INT>")}, errUnsupportedType, "nested"},
		{"row", FormatLance, []catalog.Column{col("ROW<a INT>")}, errUnsupportedType, "nested"},
		{"no type", FormatFluss, []catalog.Column{{Name: "k"}}, errUnsupportedType, "want a type name"},
		{"bad kind", FormatFluss, []catalog.Column{{Name: "k", Type: "nonsense"}}, errUnsupportedType, "want a type name"},
		{
			"iceberg boolean", FormatIceberg,
			[]catalog.Column{col("BOOLEAN")},
			errUnsupportedType,
			`"k" in position 0 with type BOOLEAN`,
		},
		{"hudi float", FormatHudi, []catalog.Column{col("FLOAT")}, errUnsupportedType, "JVM"},
		{"hudi double", FormatHudi, []catalog.Column{col("INT"), col("DOUBLE")}, errUnsupportedType, "position 1"},
		{"unknown format", Format(77), []catalog.Column{col("INT")}, errFormat, "format(77)"},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			_, err := NewKeyEncoder(tt.format, tt.key)
			if wantError(t, err, tt.want) && !strings.Contains(err.Error(), tt.text) {
				t.Errorf("error %q does not contain %q", err, tt.text)
			}
		})
	}
}

// Every format rejects values that are invalid for their column, and preserves the existing
// contents of the buffer.
func TestKeyEncoder_Append_BadValues(t *testing.T) {
	tests := []struct {
		name  string
		typ   string
		value Value
		want  error
	}{
		{"int in bigint", "BIGINT", Int(1), errValueKind},
		{"text in bytes", "STRING", Bytes([]byte("x")), errValueKind},
		{"invalid UTF-8", "STRING", String("a\xff"), errValueRange},
		{"surrogate half", "CHAR(3)", String("\xed\xa0\x80"), errValueRange},
		{"time before midnight", "TIME", TimeOfDay(-1), errValueRange},
		{"time of 24 h", "TIME(3)", TimeOfDay(86_400_000), errValueRange},
		{"nanos", "TIMESTAMP(9)", Timestamp(0, 1_000_000), errValueRange},
		{"negative nanos", "TIMESTAMP(9)", Timestamp(0, -1), errValueRange},
		{"decimal", "DECIMAL(5, 2)", Decimal(100_000), errValueRange},
		{"wide decimal", "DECIMAL(20, 0)", mustDecimal(t, "-100000000000000000000"), errValueRange},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			for f := FormatFluss; f <= FormatLance; f++ {
				e, err := NewKeyEncoder(f, []catalog.Column{{Name: "k", Type: mustType(t, tt.typ)}})
				if err != nil {
					t.Fatal(err)
				}
				got, err := e.Append([]byte("kept"), []Value{tt.value})
				var column *ColumnError
				if wantError(t, err, tt.want) && (!errors.As(err, &column) || column.Reason == "") {
					t.Errorf("%s: error %v has no reason", f, err)
				}
				if string(got) != "kept" {
					t.Errorf("%s: buffer = %q after an error, want its original contents", f, got)
				}
			}
		})
	}
}

func mustDecimal(t testing.TB, s string) Value {
	t.Helper()
	n, ok := new(big.Int).SetString(s, 10)
	if !ok {
		t.Fatalf("invalid decimal %q", s)
	}
	v, err := BigDecimal(n)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func TestKeyEncoder_Append_Arity(t *testing.T) {
	e, err := NewKeyEncoder(FormatFluss, []catalog.Column{{Name: "k", Type: "INT"}})
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range [][]Value{nil, {}, {Int(1), Int(2)}} {
		_, err := e.Append(nil, row)
		wantError(t, err, errArity)
	}
}
