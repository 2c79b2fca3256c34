package routing

import (
	"errors"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
)

// Each rule rejects a value that Fluss can encode, and accepts a nearby value.
func TestKeyEncoder_Bucket_LakeValues(t *testing.T) {
	for _, tt := range []struct {
		format    Format
		typ       string
		bad, good Value
		want      error
	}{
		{FormatPaimon, "TIMESTAMP(4)", Null(), Timestamp(0, 0), ErrLakeValue},
		{FormatPaimon, "DECIMAL(19,0)", Null(), Decimal(0), ErrLakeValue},
		{FormatPaimon, "DECIMAL(19,0) NOT NULL", Null(), Decimal(0), errNullKey},
		{FormatPaimon, "TIME(0)", TimeOfDay(1500), TimeOfDay(1000), ErrLakeValue},
		{FormatPaimon, "TIMESTAMP(0)", Timestamp(-1, 0), Timestamp(-1000, 0), ErrLakeValue},
		{FormatPaimon, "TIMESTAMP_LTZ(6)", TimestampLTZ(0, 1), TimestampLTZ(0, 1000), ErrLakeValue},
		{FormatPaimon, "TIMESTAMP(7)", Timestamp(startOfYear2262, 0), Timestamp(startOfYear2262-1, 0), ErrLakeValue},
		{FormatPaimon, "TIMESTAMP(6)", Timestamp(startOfYear0-1, 0), Timestamp(startOfYear0, 0), ErrLakeValue},
		{FormatPaimon, "BINARY(2)", Bytes([]byte{1}), Bytes([]byte{1, 0}), ErrLakeValue},
		{FormatIceberg, "TIMESTAMP(9)", Timestamp(-1, 1), Timestamp(0, 1), ErrLakeValue},
		{FormatIceberg, "TIMESTAMP(3)", Timestamp(1, 1000), Timestamp(1, 0), ErrLakeValue},
		{FormatIceberg, "DATE", Date(2_932_897), Date(2_932_896), ErrLakeValue},
		{FormatIceberg, "STRING", String(""), String(" "), errEmptyKey},
		{FormatHudi, "INT", Null(), Int(0), ErrLakeValue},
		{FormatHudi, "STRING", String("a:b,c"), String("a:b"), ErrLakeValue},
		{FormatHudi, "STRING", String(""), String(" "), ErrLakeValue},
	} {
		e, err := NewKeyEncoder(tt.format, []catalog.Column{{Name: "k", Type: mustType(t, tt.typ)}})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := e.Append(nil, []Value{tt.bad}); err != nil {
			t.Errorf("%s %s: Append(%#v) failed: %v", tt.format, tt.typ, tt.bad, err)
		}
		if _, _, err := e.Bucket(nil, []Value{tt.bad}, 4); !errors.Is(err, tt.want) || !strings.Contains(err.Error(), `"k"`) {
			t.Errorf("%s %s: Bucket(%#v) returned %v, want %v for column k", tt.format, tt.typ, tt.bad, err, tt.want)
		}

		if _, _, err := e.Bucket(nil, []Value{tt.good}, 4); err != nil {
			t.Errorf("%s %s: Bucket(%#v) failed: %v", tt.format, tt.typ, tt.good, err)
		}
	}
}

// Hudi finds the bucket key by splitting the primary key at commas, so a comma in another primary
// key column is also rejected.
func TestRoute_HudiRecordKey(t *testing.T) {
	table := ordersTable()
	table.PartitionKeys = nil
	table.BucketKeys = []string{"a"}
	table.Properties = properties(FormatHudi, "2")
	k, err := newTableKeys(table)
	if err != nil {
		t.Fatal(err)
	}
	_, _, err = k.BucketKey().Bucket(nil, []Value{Null(), String("x,a:2"), Int(1), BigInt(2)}, 4)
	wantError(t, err, ErrLakeValue)
	_, _, err = k.BucketKey().Bucket(nil, []Value{String("x,y"), Null(), Int(1), Null()}, 4) // a prefix lookup
	wantError(t, err, nil)
}

func TestRoute_HudiRecordKeyOfHandBuiltTable(t *testing.T) {
	table := ordersTable()
	table.PartitionKeys = nil
	table.BucketKeys = []string{"a"}
	table.Properties = properties(FormatHudi, "2")
	table.Schemas[0].Columns[1].Type = "varchar(9) not null"
	k, err := newTableKeys(table)
	wantError(t, err, nil)

	_, _, err = k.BucketKey().Bucket(nil, []Value{Null(), String("x,a:2"), Int(1), BigInt(2)}, 4)
	wantError(t, err, ErrLakeValue)
}

// Every function that maps a row to a bucket applies the lake check.
func TestLakeValue_AllPaths(t *testing.T) {
	w := newTestCatalog(t)
	w.must(catalog.DropTable{Table: "d.t"})
	w.must(catalog.CreateTable{
		Table: "d.t", Columns: []catalog.NewColumn{{Name: "a", Type: "TIME(0)"}, {Name: "dt", Type: "STRING"}},
		PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, Buckets: catalog.Some[int32](4),
		Properties: append([]catalog.Property{{Key: catalog.PropHistorical, Value: "true"}}, historicalNeeds...),
	})

	w.create("p")
	l := w.layout()
	for millis, want := range map[int32]error{1000: nil, 1001: ErrLakeValue} {
		row := []Value{TimeOfDay(millis), String("p")}
		errs := map[string]error{}
		_, errs["Route"] = l.Route(row, &Scratch{})
		_, errs["RouteAny"] = l.RouteAny(row, &Scratch{}, nil)
		_, errs["Explain"] = l.Explain(row)
		_, errs["Historical"] = l.Historical(row, 4, &Scratch{})
		for path, err := range errs {
			if !errors.Is(err, want) {
				t.Errorf("%s(%#v) returned %v, want %v", path, row, err, want)
			}
		}

		if isRouted := l.RouteShort(&Route{}, row, nil); isRouted != (want == nil) {
			t.Errorf("RouteShort(%#v) = %t, but Route returns %v", row, isRouted, want)
		}
	}
}

// historicalNeeds are the properties that a table needs for a historical partition.
var historicalNeeds = []catalog.Property{
	{Key: catalog.PropAutoEnabled, Value: "true"}, {Key: catalog.PropLakeEnabled, Value: "true"}, {
		Key: catalog.PropLakeFormat, Value: "paimon",
	},
}
