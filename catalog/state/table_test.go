package state

import (
	"testing"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tablerules"
)

// Creating an existing database is rejected, or has no effect with IfNotExists.
func TestCreateDatabase_Duplicate(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d", Comment: "first", Properties: []catalog.Property{{Key: "k", Value: "1"}}})
	h.mustReject(catalog.ErrDatabaseAlreadyExist, catalog.CreateDatabase{Name: "d", Comment: "second"},
		"database d already exists")
	h.mustNotChange(catalog.CreateDatabase{Name: "d", Comment: "second", IfNotExists: true})
	d, _ := h.last.Database("d")
	if d.Comment != "first" || !cmp.Equal(d.Properties, []catalog.Property{{Key: "k", Value: "1"}}) {
		t.Errorf("database = %+v, want its original comment and properties", d)
	}
}

// A database that contains tables can be dropped only with Cascade.
func TestDropDatabase_NotEmpty(t *testing.T) {
	h := newHistory(t)
	h.orders(2)
	h.create("shop.orders", "p1")
	h.mustReject(catalog.ErrDatabaseNotEmpty, catalog.DropDatabase{Name: "shop"}, "shop", "1 tables")
	h.table("shop.orders")
	h.must(catalog.DropDatabase{Name: "shop", Cascade: true})
	if c := h.last.Counts(); c.Databases+c.Tables+c.Partitions != 0 {
		t.Errorf("rows remain that should have been removed: %+v", c)
	}
}

// There is no default database. The rejection identifies the missing database.
func TestDatabase_Missing(t *testing.T) {
	h := newHistory(t)
	h.mustReject(catalog.ErrDatabaseNotExist, catalog.DropDatabase{Name: "fluss"}, "fluss")
	h.mustNotChange(catalog.DropDatabase{Name: "fluss", IfExists: true})
	h.must(catalog.CreateDatabase{Name: "fluss"})
	h.must(catalog.DropDatabase{Name: "fluss"})
	h.mustReject(catalog.ErrDatabaseNotExist, plainTable("fluss.t", 1), "fluss")
	h.mustReject(catalog.ErrDatabaseNotExist,
		catalog.AlterDatabase{Name: "fluss", Set: []catalog.Property{{Key: "k", Value: "v"}}})
	h.mustNotChange(catalog.AlterDatabase{Name: "fluss", IfExists: true})
}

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
