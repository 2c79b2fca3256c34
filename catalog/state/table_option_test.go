package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/internal/syscmd"
)

// importOrders returns a batch that imports shop.orders after applying edit to it.
func importOrders(edit func(*catalog.Table)) syscmd.ImportBatch {
	return syscmd.ImportBatch{
		Import: importID, Last: true, Databases: []catalog.Database{{Name: "shop"}},
		Tables: []syscmd.ImportTable{exportedTable(5, "shop.orders", 4, edit)},
	}
}

// An option that affects routing in another system is rejected, no matter how it is set. The error
// suggests an alternative.
func TestRoutingOptions_Rejected(t *testing.T) {
	for key, remedy := range map[string]string{
		"bucket.key":                           "set the bucket key",
		" Bucket.Key":                          "set the bucket key",
		"paimon.bucket-key":                    "set the bucket key",
		"paimon.bucket":                        "rescale the table",
		"paimon.primary-key":                   "set the primary key",
		"paimon.partition":                     "set the partition keys",
		"bucket-function.type":                 "default bucket function",
		"paimon.bucket-function.type":          "default bucket function",
		"hudi.hoodie.bucket.index.num.buckets": "set the bucket count",
		"hudi.index.type":                      "default bucket function",
		"datalake.format":                      catalog.PropLakeFormat,
	} {
		t.Run(key, func(t *testing.T) {
			set := []catalog.Property{{Key: key, Value: "mod"}}
			h := newHistory(t)
			h.mustReject(catalog.ErrInvalidConfig, importOrders(func(t *catalog.Table) { t.CustomProperties = set }), key,
				remedy)
			h.orders(4)
			custom := ordersTable("shop.t", 4)
			own := ordersTable("shop.t", 4)
			custom.CustomProperties = set
			own.Properties = set
			for _, c := range []catalog.Command{
				custom, own, catalog.AlterTable{Table: "shop.orders", Set: set}, catalog.AlterTable{Table: "shop.orders", Reset: []string{key}},
			} {
				h.mustReject(catalog.ErrInvalidConfig, c, key, remedy)
			}
		})
	}

	h := newHistory(t)
	h.orders(4)
	h.mustReject(catalog.ErrInvalidConfig,
		catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{{Key: "table.bucket.key", Value: "a"}}},
		"set the bucket key")
	h.must(catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{
		{
			Key:   "paimon.bucket-function.type",
			Value: "DEFAULT",
		},
		{Key: "paimon.file.format", Value: "orc"},
		{Key: "s3.bucket", Value: "logs"},
	}})
	h.must(catalog.AlterTable{Table: "shop.orders", Reset: []string{"paimon.bucket-function.type"}})
}

// A bucket key that the lake would bucket differently is rejected when a table is created or imported.
func TestLakeKey_Rejected(t *testing.T) {
	for _, tt := range []struct {
		format string
		typ    datatype.Type
		keys   []string
		more   []catalog.Property
		want   string
	}{
		{"iceberg", "DOUBLE", []string{"a"}, nil, "column 'a' of type DOUBLE"},
		{"iceberg", "FLOAT", []string{"a"}, nil, "column 'a' of type FLOAT"},
		{"hudi", "TIMESTAMP(3)", []string{"a"}, nil, "column 'a' of type TIMESTAMP(3)"},
		{"hudi", "INT", []string{"dt", "a"}, nil, "reorder the bucket key [dt, a]"},
		{"paimon", "BINARY(4)", []string{"a"}, []catalog.Property{{Key: tablerules.PropKVFormat, Value: "INDEXED"}}, "use STRING or BYTES"},
	} {
		props := append(
			[]catalog.Property{{Key: catalog.PropLakeFormat, Value: tt.format}, {Key: catalog.PropKVFormatVersion, Value: "2"}},
			tt.more...)
		h := newHistory(t)
		h.mustReject(catalog.ErrInvalidConfig, importOrders(func(t *catalog.Table) {
			t.Schemas[0].Columns[0].Type = tt.typ
			t.PartitionKeys = nil
			t.BucketKeys = tt.keys
			t.Properties = props
		}), tt.want)

		h.must(catalog.CreateDatabase{Name: "d"})
		h.mustReject(catalog.ErrInvalidConfig, catalog.CreateTable{
			Table: "d.t", Columns: []catalog.NewColumn{{Name: "a", Type: tt.typ}, {Name: "dt", Type: "STRING"}},
			PrimaryKey: []string{"a", "dt"}, BucketKeys: tt.keys, Properties: props,
		}, tt.want)
	}
}

// Setting or importing a property changes nothing if the new value is only a different spelling of
// the current value.
func TestProperties_EquivalentValues(t *testing.T) {
	with := func(props ...catalog.Property) syscmd.ImportBatch {
		return importOrders(func(t *catalog.Table) { t.Properties = props })
	}
	h := newHistory(t)
	h.must(
		with(
			catalog.Property{Key: catalog.PropLakeFormat, Value: "paimon"},
			catalog.Property{Key: tablerules.PropLogTTL, Value: "1d"},
			catalog.Property{Key: catalog.PropAutoZone, Value: "UTC"},
		),
	)
	same := []catalog.Property{
		{Key: catalog.PropLakeFormat, Value: "PAIMON"},
		{Key: tablerules.PropLogTTL, Value: "24 h"},
		{Key: catalog.PropAutoZone, Value: "UTC"},
		{Key: catalog.PropReplication, Value: "01"},
	}

	h.mustNotChange(catalog.AlterTable{Table: "shop.orders", Set: same})
	h.must(with(same...))
	h.must(catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{
		{Key: catalog.PropAutoEnabled, Value: "true"}, {Key: catalog.PropAutoRetention, Value: "-1"},
	}})
	for _, p := range []catalog.Property{
		{Key: catalog.PropLakeFormat, Value: "iceberg"}, {Key: catalog.PropAutoZone, Value: "utc"},
	} {
		h.mustReject(catalog.ErrInvalidAlterTable, catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{p}},
			"cannot be altered")
	}
	h.mustReject(catalog.ErrInvalidConfig,
		catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{{Key: catalog.PropReplication, Value: "1ms"}}})
}

// A column name or partition value is rejected if it is a noncanonical spelling that no row would
// match.
func TestNames_OtherSpellings(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.mustReject(
		catalog.ErrInvalidTable,
		catalog.CreateTable{Table: "d.t", Columns: []catalog.NewColumn{{Name: "`id`", Type: "INT"}}},
		`use "id"`,
	)
	h.must(catalog.CreateTable{
		Table: "d.t", PartitionKeys: []string{"n", "on", "s"},
		Columns: []catalog.NewColumn{{Name: "n", Type: "INT"}, {Name: "on", Type: "BOOLEAN"}, {Name: "s", Type: "STRING"}},
	})

	create := func(n, on string) catalog.CreatePartitions {
		return catalog.CreatePartitions{
			Table: "d.t",
			Specs: []catalog.PartitionSpec{{{Key: "n", Value: n}, {Key: "on", Value: on}, {Key: "s", Value: "07A"}}},
		}
	}

	h.mustReject(catalog.ErrPartitionSpecInvalid, create("07", "true"), "'n'", "must be written as 7")
	h.mustReject(catalog.ErrPartitionSpecInvalid, create("-0", "true"), "must be written as 0")
	h.mustReject(catalog.ErrPartitionSpecInvalid, create("7", "TRUE"), "'on'", "must be written as true")
	h.must(create("0", "true"))
	h.must(create("-7", "false"))
}

// AlterTable rejects a value that is valid on its own, but conflicts with a property that the table has.
func TestAlterTable_PropertyConflicts(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.must(historicalTable("d.t", 2, "true"))
	for _, key := range []string{catalog.PropAutoEnabled, catalog.PropLakeEnabled} {
		h.mustReject(catalog.ErrInvalidConfig,
			catalog.AlterTable{Table: "d.t", Set: []catalog.Property{{Key: key, Value: "false"}}}, catalog.PropHistorical, key)
	}

	h.mustReject(
		catalog.ErrInvalidConfig,
		catalog.AlterTable{
			Table: "d.t",
			Set:   []catalog.Property{{Key: tablerules.PropLogLocalTTL, Value: "8d"}},
		},
		"must be at most",
	)
}

// TestCreateTable_Stricter covers each case that Stave rejects but Fluss accepts.
func TestCreateTable_Stricter(t *testing.T) {
	base := func() catalog.CreateTable {
		return catalog.CreateTable{
			Table:         "db.t",
			Columns:       []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "b", Type: "INT"}, {Name: "c", Type: "STRING"}},
			PrimaryKey:    []string{"a", "b", "c"},
			PartitionKeys: []string{"c"},
		}
	}

	for name, c := range map[string]struct {
		edit func(*catalog.CreateTable)
		code catalog.Code
		text string
	}{
		"bucket_count_zero_partitioned": {
			func(c *catalog.CreateTable) { c.Buckets = catalog.Some[int32](0) }, catalog.ErrInvalidTable, "bucket count 0 must be at least 1",
		},
		"bucket_count_negative": {
			func(c *catalog.CreateTable) { c.Buckets = catalog.Some[int32](-3) }, catalog.ErrInvalidTable, "bucket count -3 must be at least 1",
		},
		"dup_partition_key": {
			func(c *catalog.CreateTable) { c.PartitionKeys = []string{"c", "c"} }, catalog.ErrInvalidTable, "duplicate partition key 'c'",
		},
		"dup_bucket_key": {func(c *catalog.CreateTable) {
			c.BucketKeys = []string{"a", "a"}
		}, catalog.ErrInvalidTable, "duplicate bucket key 'a'"},
		"precreate_negative": {func(c *catalog.CreateTable) {
			c.Properties = []catalog.Property{{Key: catalog.PropAutoEnabled, Value: "true"}, {Key: catalog.PropAutoPrecreate, Value: "-1"}}
		}, catalog.ErrInvalidConfig, "-1 must not be negative"},
		"property_twice": {func(c *catalog.CreateTable) {
			c.CustomProperties = []catalog.Property{{Key: "k", Value: "1"}, {Key: "k", Value: "2"}}
		}, catalog.ErrInvalidConfig, `duplicate key "k"`},
		"bucket_num_property": {func(c *catalog.CreateTable) {
			c.CustomProperties = []catalog.Property{{Key: "bucket.num", Value: "4"}}
		}, catalog.ErrInvalidConfig, "rescale"},
		"paimon_bucket_option": {func(c *catalog.CreateTable) {
			c.CustomProperties = []catalog.Property{{Key: "paimon.bucket", Value: "4"}}
		}, catalog.ErrInvalidConfig, "paimon.bucket"},
		"type_with_junk_behind": {func(c *catalog.CreateTable) {
			c.Columns[0].Type = "INT\x00x"
		}, catalog.ErrInvalidTable, "end of the type"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHistory(t)
			h.must(catalog.CreateDatabase{Name: "db"})
			cmd := base()
			c.edit(&cmd)
			h.mustReject(c.code, cmd, c.text)
			if n := h.last.Cluster().NextTable; n != 0 {
				t.Errorf("a rejected creation consumed table ID %d", n-1)
			}
		})
	}
}
