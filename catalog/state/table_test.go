package state

import (
	"testing"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/internal/syscmd"
)

// A table path must consist of two valid names. TestVectors_Identifiers covers the names
// themselves.
func TestCreate_InvalidNames(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.mustReject(catalog.ErrInvalidDatabase, catalog.CreateDatabase{Name: "*invalid_db*"}, "ASCII alphanumerics")
	h.mustReject(catalog.ErrInvalidDatabase, catalog.CreateDatabase{Name: "__internal_db"}, "reserved")
	h.mustReject(catalog.ErrInvalidTable, plainTable("nodot", 1), "database.table")
	h.mustReject(catalog.ErrInvalidTable, plainTable("d.__t", 1), "reserved")
	h.mustReject(catalog.ErrInvalidDatabase, plainTable("*.t", 1))
	h.mustReject(catalog.ErrInvalidTable, catalog.RescaleTable{Table: "d.a.b", Buckets: 1})
	h.mustReject(catalog.ErrInvalidTable, catalog.AlterTable{Table: "d.*", IfExists: true})
	res := h.mustReject(catalog.ErrInvalidDatabase, catalog.CreateDatabase{Name: "\xff"})
	if !utf8.ValidString(res.Rejection.Message) {
		t.Errorf("message %q is not valid UTF-8", res.Rejection.Message)
	}
}

// A table has one bucket and one replica by default. A table with a primary key gets additional
// defaults.
func TestCreateTable_Defaults(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	res := h.must(
		catalog.CreateTable{Table: "d.t", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}}, PrimaryKey: []string{"a"}},
	)
	got := h.table("d.t")
	if got.Buckets != 1 || got.Replication != 1 || res.BucketCount != 1 {
		t.Errorf("buckets = %d, replication factor = %d, result count = %d, want 1 for each", got.Buckets,
			got.Replication, res.BucketCount)
	}

	want := []catalog.Property{
		{Key: catalog.PropKVFormatVersion, Value: "2"},
		{Key: catalog.PropStandby, Value: "true"},
	}
	if d := cmp.Diff(want, got.Properties); d != "" {
		t.Errorf("properties: -want +got\n%s", d)
	}
}

// The bucket limit applies to a non-partitioned table, and the rejection reports it.
func TestCreateTable_BucketLimit(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.must(plainTable("d.big", 4096))
	h.mustReject(catalog.ErrBucketMaxNum, plainTable("d.t", 4097))
	h.must(catalog.SetLimits{Limits: catalog.Limits{Buckets: 30}})
	h.must(plainTable("d.t30", 30))
	res := h.mustReject(catalog.ErrBucketMaxNum, plainTable("d.t31", 31),
		"bucket count 31 exceeds the limit of 30")
	if res.Rejection.Limit != 30 || res.Rejection.Size != 31 {
		t.Errorf("rejection has Limit = %d and Size = %d, want the exceeded limit and that limit + 1",
			res.Rejection.Limit, res.Rejection.Size)
	}

	// Lowering the limit later does not block other changes to the table.
	h.must(catalog.AlterTable{Table: "d.big", Comment: catalog.Some("x")})
	// A database limit overrides the cluster limit.
	h.must(catalog.SetLimits{Database: "d", Limits: catalog.Limits{Buckets: 40}})
	h.must(plainTable("d.t40", 40))
	h.must(catalog.CreateDatabase{Name: "e"})
	h.mustReject(catalog.ErrBucketMaxNum, plainTable("e.t31", 31))
	h.mustNotChange(catalog.SetLimits{Database: "d", Limits: catalog.Limits{Buckets: 40}})
	h.mustReject(catalog.ErrDatabaseNotExist, catalog.SetLimits{Database: "no", Limits: catalog.Limits{Buckets: 40}})
	h.mustReject(catalog.ErrTooLarge, catalog.SetLimits{Limits: catalog.Limits{Partitions: 10_000_001}}, "partitions",
		"10000001", "10000000")
}

// The bucket limit applies to each partition, not to the total across partitions.
func TestBucketLimit_AppliesPerPartition(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.SetLimits{Limits: catalog.Limits{Buckets: 30}})
	h.orders(10)
	h.create("shop.orders", "1", "2", "3", "4")
	h.mustReject(catalog.ErrBucketMaxNum, ordersTable("shop.t40", 40), "bucket count 40 exceeds the limit of 30")
	h.must(catalog.SetLimits{Limits: catalog.Limits{Buckets: 9}})
	h.mustReject(catalog.ErrBucketMaxNum, catalog.CreatePartitions{Table: "shop.orders", Specs: dt("5")},
		"bucket count 10")
}

// Creating a table with too many replicas is rejected and changes nothing.
func TestCreateTable_TooManyReplicas(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.servers(0, 1, 2)
	h.mustReject(catalog.ErrInvalidConfig, plainTable("d.t", 1, replication(0)),
		"'table.replication.factor' must be greater than 0")
	h.mustReject(catalog.ErrInvalidReplicationFactor, plainTable("d.t", 1, replication(5)),
		"replication factor 5 exceeds the 3 available tablet servers")
	h.mustReject(catalog.ErrInvalidConfig,
		plainTable("d.t", 1, catalog.Property{Key: catalog.PropReplication, Value: "x"}), catalog.PropReplication, "x")
	if c := h.last.Cluster(); c.NextTable != 0 || h.last.Counts().Tables != 0 {
		t.Errorf("rejected creations changed the state: next table ID = %d, counts = %+v", c.NextTable, h.last.Counts())
	}

	// For a partitioned table, the check happens when a partition is created.
	c := ordersTable("d.p", 2)
	c.Properties = []catalog.Property{replication(5)}
	h.must(c)
	h.mustReject(catalog.ErrInvalidReplicationFactor, catalog.CreatePartitions{Table: "d.p", Specs: dt("1")},
		"5 exceeds the 3 available tablet servers")
	h.servers(3, 4)
	h.create("d.p", "1")
	h.must(catalog.SetLimits{Limits: catalog.Limits{Replicas: 100}})
	h.mustReject(catalog.ErrTooLarge, plainTable("d.big", 21, replication(5)), "105 bucket replicas, limit 100")
	h.mustReject(catalog.ErrTooLarge, catalog.CreatePartitions{
		Table: "d.p", Specs: dt("2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12"),
	}, "limit 100")
}

// The error for creating a table that already exists contains the ID of the existing table.
func TestCreateTable_Duplicate(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.must(plainTable("d.a", 1))
	first := h.must(plainTable("d.t", 3))
	res := h.mustReject(catalog.ErrTableAlreadyExist, plainTable("d.t", 5), "table d.t already exists")
	if id := uint64(first.Table.V); res.Rejection.Existing != id {
		t.Errorf("rejection has ID %d, want %d", res.Rejection.Existing, id)
	}

	again := plainTable("d.t", 5)
	again.IfNotExists = true
	got := h.mustNotChange(again)
	if got.Table != first.Table || got.BucketCount != 3 {
		t.Errorf("second creation returned ID %v with %d buckets, want ID %v with 3 buckets", got.Table, got.BucketCount,
			first.Table)
	}
}

// The ID of a dropped table is never reused, even if its name is.
func TestCreateTable_IDsNeverReused(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	for i := range 10 {
		if id := h.firstID(ordersTable("d.t"+itoa(int64(i)), 2)); id != uint64(i) {
			t.Fatalf("table #%d was assigned ID %d, want sequential IDs", i, id)
		}
	}

	h.create("d.t9", "p")
	h.must(catalog.RescaleTable{Table: "d.t9", Buckets: 7})
	h.must(catalog.DropTable{Table: "d.t9"})
	if id := h.firstID(ordersTable("d.t9", 2)); id != 10 {
		t.Errorf("re-created table got ID %d, want 10", id)
	}

	got := h.table("d.t9")
	if got.Epoch != 0 || got.Schema().ID != 1 || h.last.PartitionCount(got.ID) != 0 || got.LegacyCount.Set {
		t.Errorf("re-created table = %+v, want it to inherit nothing from the dropped table", got)
	}
	if id := h.firstID(catalog.CreatePartitions{Table: "d.t9", Specs: dt("p")}); id != 1 {
		t.Errorf("the re-created table's partition got ID %d, want 1", id)
	}
}

// The rejection of an invalid key reports the cause. TestVectors_TableValidation covers the rules
// themselves.
func TestCreateTable_InvalidKeys(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	with := func(edit func(*catalog.CreateTable)) catalog.CreateTable {
		c := catalog.CreateTable{
			Table:         "d.t",
			Columns:       []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "b", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PrimaryKey:    []string{"a", "dt"},
			PartitionKeys: []string{"dt"},
		}
		edit(&c)
		return c
	}

	h.mustReject(catalog.ErrInvalidTable, with(func(c *catalog.CreateTable) {
		c.BucketKeys = []string{"b"}
	}), "bucket key 'b' is not in the primary key")

	h.mustReject(catalog.ErrInvalidTable, with(func(c *catalog.CreateTable) {
		c.BucketKeys = []string{"dt"}
	}), "bucket key 'dt' is a partition key")

	h.mustReject(catalog.ErrInvalidTable, with(func(c *catalog.CreateTable) { c.PrimaryKey = []string{"dt"} }), "[dt]")
	h.mustReject(catalog.ErrInvalidTable, with(func(c *catalog.CreateTable) {
		c.Columns[2].Type = "DECIMAL(10,2)"
	}), "dt", "DECIMAL(10,2)")

	h.must(with(func(c *catalog.CreateTable) { c.Columns[2].Type = "bigint" }))
	if d := cmp.Diff([]string{"a"}, h.table("d.t").BucketKeys); d != "" {
		t.Error(d)
	}
}

// Custom properties can be set and reset. Immutable properties cannot.
func TestAlterTable_Properties(t *testing.T) {
	h := newHistory(t)
	h.orders(2)
	before := h.table("shop.orders")
	h.env.Wall += 10
	h.must(
		catalog.AlterTable{
			Table: "shop.orders",
			Set: []catalog.Property{
				{Key: "k", Value: "v"},
				{Key: "a", Value: "b"},
				{Key: catalog.PropAutoRetention, Value: "3"},
			},
		},
	)
	got := h.table("shop.orders")
	if v, _ := catalog.PropertyValue(got.CustomProperties, "k"); v != "v" || got.UpdateTime != before.UpdateTime+10 ||
		got.Revision <= before.Revision {
		t.Errorf("table after setting k = %+v, want the new value, update time and revision", got)
	}

	h.must(catalog.AlterTable{Table: "shop.orders", Reset: []string{"k"}})
	if _, ok := catalog.PropertyValue(h.table("shop.orders").CustomProperties, "k"); ok {
		t.Error("property k still exists after it was reset")
	}

	// Set is applied before Reset.
	h.mustNotChange(
		catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{{Key: "n", Value: "1"}}, Reset: []string{"n"}},
	)
	h.mustReject(catalog.ErrTableNotExist,
		catalog.AlterTable{Table: "shop.no", Set: []catalog.Property{{Key: "k", Value: "v"}}})
	h.mustNotChange(catalog.AlterTable{Table: "shop.no", Set: []catalog.Property{{Key: "k", Value: "v"}}, IfExists: true})
	h.mustReject(catalog.ErrInvalidAlterTable, catalog.AlterTable{
		Table:      "shop.orders",
		AddColumns: []catalog.NewColumn{{Name: "x", Type: "INT"}},
		Set:        []catalog.Property{{Key: "k", Value: "v"}},
	})

	h.mustReject(catalog.ErrInvalidTable,
		catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{{Key: catalog.PropAutoFormat, Value: "yyyy"}}},
		catalog.PropAutoFormat)
	h.mustReject(catalog.ErrInvalidAlterTable,
		catalog.AlterTable{Table: "shop.orders", Reset: []string{catalog.PropKVFormatVersion}}, catalog.PropKVFormatVersion)
	h.mustReject(catalog.ErrInvalidConfig,
		catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{{Key: "table.log.tll", Value: "3"}}},
		"table.log.tll")
	h.mustReject(catalog.ErrInvalidConfig,
		catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{{Key: "k", Value: "1"}, {Key: "k", Value: "2"}}},
		"duplicate")
	many := make([]catalog.Property, tablerules.MaxProperties+1)
	for i := range many {
		many[i] = catalog.Property{Key: itoa(int64(i)), Value: ""}
	}

	h.mustReject(catalog.ErrTooLarge, catalog.AlterTable{Table: "shop.orders", Set: many}, "257", "256")
	h.mustReject(
		catalog.ErrTooLarge,
		catalog.AlterTable{Table: "shop.orders", Reset: make([]string, tablerules.MaxProperties+1)},
		"257",
		"256",
	)
}

// Setting a property to its current value has no effect.
func TestAlterTable_SameValueIsNoOp(t *testing.T) {
	h := newHistory(t)
	h.orders(2)
	h.must(
		catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{{Key: "k", Value: "v"}}, Comment: catalog.Some("c")},
	)
	before := h.table("shop.orders")
	h.env.Wall += 10
	h.mustNotChange(catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{
		{Key: "k", Value: "v"}, {Key: catalog.PropKVFormatVersion, Value: "2"},
	}, Reset: []string{"absent"}, Comment: catalog.Some("c")})

	if h.table("shop.orders") != before {
		t.Error("the table row was rewritten even though nothing changed")
	}

	h.must(catalog.AlterDatabase{Name: "shop", Set: []catalog.Property{{Key: "k", Value: "v"}}})
	h.mustNotChange(
		catalog.AlterDatabase{Name: "shop", Set: []catalog.Property{{Key: "k", Value: "v"}}, Reset: []string{"absent"}},
	)
}

// Concurrent writes to different properties are both kept. If both writes specify an expected
// revision, the second write is rejected.
func TestAlterTable_NoLostUpdate(t *testing.T) {
	h := newHistory(t)
	h.orders(2)
	for i := range 100 {
		for _, k := range []string{"x", "y"} {
			h.must(catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{{Key: k, Value: itoa(int64(i))}}})
		}
	}

	if d := cmp.Diff([]catalog.Property{{Key: "x", Value: "99"}, {Key: "y", Value: "99"}},
		h.table("shop.orders").CustomProperties); d != "" {
		t.Error(d)
	}

	at := h.table("shop.orders").Revision
	h.must(
		catalog.AlterTable{
			Table:            "shop.orders",
			Set:              []catalog.Property{{Key: "x", Value: "mine"}},
			ExpectedRevision: catalog.Some(at),
		},
	)
	res := h.mustReject(catalog.ErrVersionConflict, catalog.AlterTable{
		Table: "shop.orders", Set: []catalog.Property{{Key: "x", Value: "other"}}, ExpectedRevision: catalog.Some(at),
	})

	if want := uint64(h.table("shop.orders").Revision); res.Rejection.Current != want {
		t.Errorf("current revision in the rejection = %d, want %d", res.Rejection.Current, want)
	}

	d, _ := h.last.Database("shop")
	h.mustReject(catalog.ErrVersionConflict,
		catalog.AlterDatabase{Name: "shop", ExpectedRevision: catalog.Some(d.Revision + 1)})
}

// Appending a nullable column creates the next schema version.
func TestAlterTable_AddColumn(t *testing.T) {
	h := newHistory(t)
	h.orders(2)
	old := h.table("shop.orders")
	h.must(catalog.AlterTable{
		Table:      "shop.orders",
		AddColumns: []catalog.NewColumn{{Name: "x", Type: "decimal(5, 2)"}, {Name: "y", Type: "STRING NULL"}},
	})

	got := h.table("shop.orders")
	want := catalog.Schema{ID: 2, Columns: []catalog.Column{
		{ID: 0, Name: "a", Type: "INT NOT NULL"},
		{ID: 1, Name: "dt", Type: "STRING NOT NULL"},
		{ID: 2, Name: "x", Type: "DECIMAL(5,2)"},
		{ID: 3, Name: "y", Type: "STRING"},
	}}

	if d := cmp.Diff(want, *got.Schema()); d != "" {
		t.Errorf("schema: -want +got\n%s", d)
	}
	if d := cmp.Diff(old.Schemas[0], got.Schemas[0]); d != "" || len(old.Schemas) != 1 || got.NextColumn != 4 {
		t.Errorf("schema 1 changed: %s", d)
	}

	h.mustReject(catalog.ErrInvalidAlterTable, catalog.AlterTable{
		Table: "shop.orders", AddColumns: []catalog.NewColumn{{Name: "x", Type: "INT"}},
	}, "column x already exists")

	h.mustReject(catalog.ErrInvalidAlterTable, catalog.AlterTable{
		Table: "shop.orders", AddColumns: []catalog.NewColumn{{Name: "z", Type: "INT NOT NULL"}},
	}, "z", "nullable")

	h.mustReject(catalog.ErrInvalidTable,
		catalog.AlterTable{Table: "shop.orders", AddColumns: []catalog.NewColumn{{Name: "z", Type: "NUMBER"}}}, "z", "NUMBER")
	h.mustReject(catalog.ErrInvalidTable, catalog.AlterTable{
		Table: "shop.orders", AddColumns: []catalog.NewColumn{{Name: "__offset", Type: "INT"}},
	}, "__offset")
}

func TestCreateTable_ReplicationFactorField(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	create := func(path string, factor int32, props ...catalog.Property) catalog.CreateTable {
		c := plainTable(path, 1, props...)
		c.ReplicationFactor = factor
		return c
	}

	for _, c := range []catalog.CreateTable{
		create("d.field", 3), create("d.property", 0, replication(3)), create("d.both", 3, catalog.Property{Key: catalog.PropReplication, Value: "03"}),
	} {
		h.must(c)
		if got := h.table(c.Table); got.Replication != 3 || got.IntProperty(catalog.PropReplication, 0) != 3 {
			t.Errorf("%s has replication factor %d and properties %v, want 3", c.Table, got.Replication, got.Properties)
		}
	}

	h.mustReject(catalog.ErrInvalidConfig, create("d.t", 3, replication(2)), "replication factor 3 conflicts",
		"'table.replication.factor' = '2'")
	h.mustReject(catalog.ErrInvalidConfig, create("d.t", -1), "greater than 0")
	h.mustReject(catalog.ErrInvalidConfig, create("d.t", 129), "limit of 128")
}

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

func TestPreviewAlter_AgreesWithCommand(t *testing.T) {
	h := newHistory(t)
	h.orders(1)
	for _, set := range [][]catalog.Property{
		{{Key: tablerules.PropLogTTL, Value: "1d"}},
		{{Key: tablerules.PropLogTTL, Value: "soon"}},
		{{Key: tablerules.PropLogFormat, Value: "compacted"}},
		{{Key: catalog.PropAutoEnabled, Value: "true"}},
		{{Key: catalog.PropAutoEnabled, Value: "true"}, {Key: catalog.PropAutoRetention, Value: "1"}},
	} {
		cmd := catalog.AlterTable{Table: "shop.orders", Set: set}
		preview, isValid := h.last.PreviewAlter(h.table("shop.orders"), cmd)
		res, _ := h.try(cmd)
		wantEqual(t, "valid", isValid, res.Err() == nil)
		if isValid {
			wantEqual(t, "properties", preview.Properties, h.table("shop.orders").Properties)
		}
	}
}
