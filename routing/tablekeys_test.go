package routing

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/catalog/state"
)

// The lake format, the key-value format version and the bucket key determine the format of the primary key.
func TestPrimaryKeyFormat(t *testing.T) {
	tests := []struct {
		name    string
		lake    Format
		version string
		def     bool
		want    Format
		err     error
	}{
		{"no lake", FormatFluss, "2", true, FormatFluss, nil},
		{"lance", FormatLance, "1", false, FormatFluss, nil},
		{"hudi is never a primary key", FormatHudi, "1", true, FormatFluss, nil},
		{"unset is version 1", FormatPaimon, "", false, FormatPaimon, nil},
		{"version 1", FormatIceberg, "1", false, FormatIceberg, nil},
		{"version 2, default bucket key", FormatPaimon, "2", true, FormatPaimon, nil},
		{"version 2, own bucket key", FormatPaimon, "2", false, FormatFluss, nil},
		{"version 3", FormatPaimon, "3", true, 0, errFormat},
		{"version -1 of hudi", FormatHudi, "-1", true, 0, errFormat},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got, err := primaryKeyFormat(tt.lake, tt.version, tt.def)
			if !wantError(t, err, tt.err) || got != tt.want {
				t.Errorf("format = %s, want %s", got, tt.want)
			}
		})
	}
}

// Lake format names are case-insensitive. If the property is not set, the table uses the Fluss
// format.
func TestParseFormat(t *testing.T) {
	for text, want := range map[string]Format{
		"": FormatFluss, "fluss": FormatFluss, "PAIMON": FormatPaimon, "Iceberg": FormatIceberg, "hudi": FormatHudi,
		"lance": FormatLance,
	} {
		if got, err := parseFormat(text); err != nil || got != want {
			t.Errorf("%q: %s, %v", text, got, err)
		}
	}
	_, err := parseFormat("delta")
	wantError(t, err, errFormat)
}

func ordersTable() *catalog.Table {
	return &catalog.Table{
		Schemas: []catalog.Schema{{Columns: []catalog.Column{
			{Name: "note", Type: "STRING"}, {Name: "dt", Type: "STRING NOT NULL"}, {Name: "a", Type: "INT NOT NULL"}, {
				Name: "b", Type: "BIGINT NOT NULL",
			},
		}}},
		PrimaryKey: []string{"a", "dt", "b"}, PartitionKeys: []string{"dt"}, Properties: properties(FormatFluss, "2"),
	}
}

// properties returns the table properties that determine the formats of keys.
func properties(lake Format, version string) []catalog.Property {
	out := []catalog.Property{{Key: catalog.PropKVFormatVersion, Value: version}}
	if lake != FormatFluss {
		out = append(out, catalog.Property{Key: catalog.PropLakeFormat, Value: lake.String()})
	}
	slices.SortFunc(out, func(a, b catalog.Property) int { return strings.Compare(a.Key, b.Key) })
	return out
}

// A table's encoders read full rows, whatever the table's column order. They encode the bucket key
// in bucket key order. They omit the partition keys from the primary key.
func TestTableKeys_FullRows(t *testing.T) {
	row := []Value{Null(), String("2024-01-05"), Int(1), BigInt(2)}
	tests := []struct {
		name                  string
		change                func(*catalog.Table)
		bucket, primary, part string
	}{
		{"defaults", func(*catalog.Table) {}, "0102", "0102", "2024-01-05"},
		{"own bucket key", func(s *catalog.Table) { s.BucketKeys = []string{"b"} }, "02", "0102", "2024-01-05"},
		{"bucket key order", func(s *catalog.Table) { s.BucketKeys = []string{"b", "a"} }, "0201", "0102", "2024-01-05"},
		{"paimon, own bucket key", func(s *catalog.Table) {
			s.BucketKeys = []string{"a"}
			s.Properties = properties(FormatPaimon, "2")
		}, "00000000000000000100000000000000", "0102", "2024-01-05"},
		{"hudi", func(s *catalog.Table) { s.Properties = properties(FormatHudi, "2") }, "000009e2", "0102", "2024-01-05"},
		{"log table", func(s *catalog.Table) {
			s.PrimaryKey = nil
			s.PartitionKeys = nil
		}, "", "", ""},
		{"log table with bucket key", func(s *catalog.Table) {
			s.PrimaryKey = nil
			s.BucketKeys = []string{"a"}
		}, "01", "", "2024-01-05"},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			table := ordersTable()
			tt.change(table)
			k, err := newTableKeys(table)
			if err != nil {
				t.Fatal(err)
			}

			for _, e := range []struct {
				name string
				enc  *KeyEncoder
				want string
			}{{"bucket", k.BucketKey(), tt.bucket}, {"primary", k.PrimaryKey(), tt.primary}} {
				if e.want == "" {
					if e.enc != nil {
						t.Errorf("table has an unexpected %s key encoder", e.name)
					}
					continue
				}
				key, err := e.enc.Append(nil, row)
				if diff := cmp.Diff(mustHex(t, e.want), key); err != nil || diff != "" {
					t.Errorf("%s key: %v, (-want +got):\n%s", e.name, err, diff)
				}
			}

			if tt.part == "" {
				if k.partition != nil {
					t.Error("table has an unexpected partition namer")
				}
				return
			}
			if name, err := k.partition.Name(row); err != nil || name != tt.part {
				t.Errorf("unexpected partition name %q or error %v", name, err)
			}
		})
	}
}

// Invalid keys are rejected with an error that identifies them.
func TestNewTableKeys_Errors(t *testing.T) {
	tests := []struct {
		name   string
		change func(*catalog.Table)
		want   error
		says   string
	}{
		{"unknown column", func(s *catalog.Table) {
			s.BucketKeys = []string{"x"}
		}, errKeyColumns, `the bucket key has an unknown column: "x"`},
		{"column twice", func(s *catalog.Table) {
			s.BucketKeys = []string{"a", "a"}
		}, errKeyColumns, `duplicate column: "a"`},
		{"unknown partition column", func(s *catalog.Table) {
			s.PartitionKeys = []string{"y"}
		}, errKeyColumns, `partition key has an unknown column: "y"`},
		{"only partition keys", func(s *catalog.Table) {
			s.PrimaryKey = []string{"dt"}
			s.BucketKeys = []string{"a"}
		}, errKeyColumns, "only partition keys"},
		{"iceberg with two", func(s *catalog.Table) {
			s.Properties = properties(FormatIceberg, "2")
		}, errKeyColumns, "bucket key: "},
		{"version", func(s *catalog.Table) { s.Properties = properties(FormatFluss, "9") }, errFormat, "version 9"},
		{"nested", func(s *catalog.Table) { s.Schema().Columns[2].Type = "ARRAY<INT>" }, errUnsupportedType, "ARRAY"},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			table := ordersTable()
			tt.change(table)
			_, err := newTableKeys(table)
			if wantError(t, err, tt.want) && !strings.Contains(err.Error(), tt.says) {
				t.Errorf("error %q does not contain %q", err, tt.says)
			}
		})
	}
}

// A rescaled table can have partitions with 2, 3 and 4 buckets at the same time. Keys 1..12 must
// get the listed buckets for each count.
func TestTableKeys_BucketsByPartitionCount(t *testing.T) {
	tests := []struct {
		lake  Format
		count int32
		want  []int32
	}{
		{FormatFluss, 2, []int32{0, 0, 1, 0, 0, 1, 0, 0, 1, 0, 0, 1}},
		{FormatFluss, 3, []int32{0, 0, 1, 1, 0, 0, 0, 1, 2, 1, 2, 1}},
		{FormatFluss, 4, []int32{0, 2, 3, 0, 2, 1, 2, 0, 3, 2, 0, 1}},
		{FormatFluss, 6, []int32{0, 0, 1, 4, 0, 3, 0, 4, 5, 4, 2, 1}},
		{FormatPaimon, 2, []int32{0, 0, 1, 0, 0, 0, 1, 0, 1, 0, 1, 0}},
		{FormatPaimon, 4, []int32{2, 0, 1, 2, 0, 0, 3, 0, 3, 0, 1, 0}},
		{FormatPaimon, 6, []int32{4, 2, 1, 0, 2, 0, 1, 0, 5, 4, 1, 0}},
	}

	for _, tt := range tests {
		table := ordersTable()
		table.Properties = properties(tt.lake, "2")
		table.BucketKeys = []string{"a"}
		k, err := newTableKeys(table)
		if err != nil {
			t.Fatal(err)
		}

		got := make([]int32, len(tt.want))
		for i := range got {
			row := []Value{Null(), String("p"), Int(int32(i + 1)), BigInt(0)}
			got[i], _, err = k.BucketKey().Bucket(nil, row, tt.count)
			if err != nil {
				t.Fatal(err)
			}
		}

		if diff := cmp.Diff(tt.want, got); diff != "" {
			t.Errorf("format %s with %d buckets (-want +got):\n%s", tt.lake, tt.count, diff)
		}
	}
}

// The catalog accepts a table with a lake format if and only if the table's rows can be routed.
func TestTableKeys_AcceptedTables(t *testing.T) {
	types := []datatype.Type{
		"BOOLEAN", "TINYINT", "SMALLINT", "INT", "BIGINT", "FLOAT", "DOUBLE", "DECIMAL(10, 2)", "CHAR(3)", "STRING",
		"BINARY(3)", "BYTES",
		"DATE", "TIME(0)", "TIMESTAMP(6)", "TIMESTAMP_LTZ(6)",
	}
	keys := []struct{ primary, bucket []string }{
		{[]string{"k"}, nil},
		{[]string{"k", "n"}, nil},
		{[]string{"k", "n"}, []string{"n"}},
		{[]string{"k", "n"}, []string{"k"}},
		{nil, []string{"k"}},
		{nil, []string{"k", "n"}},
		{nil, nil},
	}

	for _, lake := range []string{"paimon", "iceberg", "hudi", "lance"} {
		for _, typ := range types {
			for _, version := range []string{"1", "2"} {
				for _, k := range keys {
					c := catalog.CreateTable{
						Table: "d.t", Columns: []catalog.NewColumn{{Name: "k", Type: typ}, {Name: "n", Type: "INT"}},
						PrimaryKey: k.primary, BucketKeys: k.bucket,
						Properties: []catalog.Property{{Key: catalog.PropKVFormatVersion, Value: version}},
					}
					tx := state.New().Begin()
					tx.Apply(1, state.Envelope{Wall: 1}, catalog.CreateDatabase{Name: "d"})
					if r, _ := tx.Apply(2, state.Envelope{Wall: 1}, c); r.Err() != nil {
						t.Fatal(r.Err())
					}

					plain, _ := tx.View().Table("d.t")
					tiered := *plain
					tiered.Properties = append([]catalog.Property{{Key: catalog.PropLakeFormat, Value: lake}}, plain.Properties...)
					_, err := newTableKeys(&tiered)
					c.Table = "d.u"
					c.Properties = append(c.Properties, catalog.Property{Key: catalog.PropLakeFormat, Value: lake})
					if r, _ := tx.Apply(3, state.Envelope{Wall: 1}, c); (r.Err() == nil) != (err == nil) {
						t.Errorf("%s, %s, kv format version %s, keys %v: the catalog returned %v, but routing returned %v", lake, typ,
							version, k, r.Err(), err)
					}
				}
			}
		}
	}
}
