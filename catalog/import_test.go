package catalog

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

var importID = ImportID{Incarnation: Incarnation{Number: 7, Random: 9}, Revision: 42}

// The exported function returns a table row as it appears in an export.
func exported(id TableID, path string, buckets int32, edit ...func(*Table)) ImportTable {
	t := Table{
		ID: id, Path: path, NextColumn: 2, Buckets: buckets, CreateTime: 5, UpdateTime: 6,
		Schemas: []Schema{
			{ID: 1, Columns: []Column{{ID: 0, Name: "a", Type: "INT NOT NULL"}, {ID: 1, Name: "dt", Type: "STRING NOT NULL"}}},
		},
		PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
		Properties: []Property{{PropReplication, "1"}},
		History:    []LayoutEntry{{Epoch: 0, Buckets: buckets, Revision: 3, UpdateTime: 5}},
	}
	for _, f := range edit {
		f(&t)
	}
	return ImportTable{Table: t}
}

// The rescaled helper returns a function that advances an exported table to a later layout epoch.
func rescaled(buckets int32, legacy Opt[int32]) func(*Table) {
	return func(t *Table) {
		t.Epoch++
		t.Buckets, t.LegacyCount = buckets, legacy
		t.History = append(t.History, LayoutEntry{Epoch: t.Epoch, Buckets: buckets, UpdateTime: 6})
	}
}

func legacyRow(table TableID, id PartitionID, name string) ImportPartition {
	return ImportPartition{Table: table, ID: id, Name: name, Legacy: true}
}

// importLegacy imports shop.orders with ID 5 and legacy partitions with IDs starting at 20.
func importLegacy(h *history, buckets int32, partitions ...string) {
	h.t.Helper()
	b := ImportBatch{Import: importID, Last: true, Databases: []Database{{Name: "shop"}}, Tables: []ImportTable{
		exported(5, "shop.orders", buckets),
	}}
	for i, n := range partitions {
		b.Partitions = append(b.Partitions, legacyRow(5, PartitionID(20+i), n))
	}
	h.must(b)
}

// An import can span several batches with other commands in between. Its tables are read-only until
// the last batch.
func TestImport_Batches(t *testing.T) {
	h := newHistory(t)
	first := ImportBatch{
		Import: importID, Counters: Some(ImportCounters{NextTable: 10, NextPartition: 100}),
		Databases: []Database{{Name: "shop", Comment: "c", Limits: Limits{Buckets: 64}, CreateTime: 4}},
		Tables:    []ImportTable{exported(5, "shop.orders", 4), exported(6, "shop.clicks", 2)},
	}
	second := ImportBatch{Import: importID, Skip: 3, Partitions: []ImportPartition{
		legacyRow(5, 21, "l1"), {Table: 6, ID: 20, Name: "p", Buckets: 2, CreateTime: 8}, legacyRow(5, 22, "l2"),
	}}
	third := ImportBatch{
		Import: importID, Skip: 6, Last: true, KeyValues: []ImportKeyValue{{Key: "k", Value: []byte("v"), Version: 9}},
		IDCounters: []ImportCounter{{Name: "n", Next: 50}},
	}
	closed := func() {
		t.Helper()
		h.mustReject(ErrTableImporting, RescaleTable{Table: "shop.orders", Buckets: 8}, "shop.orders")
		h.mustReject(ErrTableImporting, CreatePartitions{Table: "shop.orders", Specs: dt("x")})
		h.mustReject(ErrTableImporting, DropPartitions{Table: "shop.orders", Specs: dt("l1")})
		h.mustReject(ErrTableImporting, AlterTable{Table: "shop.orders", Comment: Some("x")})
	}
	h.must(first)
	closed()
	h.must(second)
	closed()
	if d := cmp.Diff(map[string]int32{"l1": 4, "l2": 4}, h.counts("shop.orders")); d != "" {
		t.Error(d)
	}
	h.must(plainTableIn(h, "own"))
	// Rerunning the import from the start resumes it, because existing rows are skipped.
	for _, again := range []ImportBatch{first, second} {
		if res := h.must(again); len(res.IDs) != 0 {
			t.Errorf("rerunning the import returned IDs %v, want none", res.IDs)
		}
	}
	h.must(third)
	c := h.last.Cluster()
	if c.NextTable != 11 || c.NextPartition != 100 {
		t.Errorf("ID counters = %d and %d, want 11 and 100", c.NextTable, c.NextPartition)
	}
	if v, _ := h.last.KeyValue("k"); v.Version != 9 || v.Revision != h.rev {
		t.Errorf("imported key = %+v, want version 9 at the current revision", v)
	}
	if n, _ := h.last.Counter("n"); n.Next != 50 {
		t.Errorf("imported counter = %+v, want Next = 50", n)
	}
	if got := h.table("shop.orders"); got.Importing() || got.History[0].Revision >= h.rev || got.CreateTime != 5 ||
		got.UpdateTime != 6 {
		t.Errorf("table has unexpected fields: %+v", got)
	}
	h.must(RescaleTable{Table: "shop.orders", Buckets: 6})
	h.create("shop.orders", "n1")
	if d := cmp.Diff(map[string]int32{"l1": 4, "l2": 4, "n1": 6}, h.counts("shop.orders")); d != "" {
		t.Error(d)
	}
	// A complete rerun conflicts with the rescale, and changes nothing.
	h.mustReject(ErrTableAlreadyExist, first, "shop.orders", "differs")
}

func plainTableIn(h *history, name string) CreateTable {
	if _, ok := h.last.Database("own"); !ok {
		h.must(CreateDatabase{Name: "own"})
	}
	return plainTable("own."+name, 1)
}

// Rerunning a finished import batch by batch has no effect.
func TestImport_Idempotent(t *testing.T) {
	h := newHistory(t)
	batches := []ImportBatch{
		{
			Import: importID, Counters: Some(ImportCounters{NextTable: 10}), Databases: []Database{{Name: "shop"}},
			Tables: []ImportTable{exported(5, "shop.orders", 4)},
		},
		{Import: importID, Skip: 2, Partitions: []ImportPartition{legacyRow(5, 21, "l1")}},
		{Import: importID, Skip: 3, Last: true, KeyValues: []ImportKeyValue{{Key: "k", Value: []byte("v"), Version: 9}}},
	}
	for _, b := range batches {
		h.must(b)
	}
	for _, b := range batches {
		h.unchanged(b)
	}
}

// Resending a finished import as a single batch has no effect.
func TestImport_IdenticalRowsSkipped(t *testing.T) {
	h := newHistory(t)
	b := ImportBatch{
		Import: importID, Last: true, Databases: []Database{{Name: "shop"}},
		Tables:     []ImportTable{exported(5, "shop.orders", 4, rescaled(6, Some[int32](4)))},
		Partitions: []ImportPartition{legacyRow(5, 20, "l"), {Table: 5, ID: 21, Name: "p", Buckets: 6, Epoch: 1}},
		KeyValues:  []ImportKeyValue{{Key: "k", Value: []byte("v"), Version: 1}},
		IDCounters: []ImportCounter{{Name: "n", Next: 5}}, Counters: Some(ImportCounters{NextTable: 6, NextPartition: 22}),
	}
	h.must(b)
	h.unchanged(b)
	h.servers(1)
	h.must(AssignPending{}) // placement is not compared
	h.unchanged(b)
}

// Any difference from an existing row causes the whole batch to be rejected.
func TestImport_Conflicts(t *testing.T) {
	base := func() ImportBatch {
		return ImportBatch{
			Import: importID, Databases: []Database{{Name: "shop"}}, Tables: []ImportTable{exported(5, "shop.orders", 4)},
			Partitions: []ImportPartition{{Table: 5, ID: 20, Name: "p", Buckets: 4}},
			KeyValues:  []ImportKeyValue{{Key: "k", Value: []byte("v"), Version: 2}},
		}
	}
	for name, c := range map[string]struct {
		edit func(*ImportBatch)
		code Code
		text string
	}{
		"database comment": {func(b *ImportBatch) { b.Databases[0].Comment = "x" }, ErrDatabaseAlreadyExist, "database shop"},
		"database limits": {func(b *ImportBatch) {
			b.Databases[0].Limits.Buckets = 9
		}, ErrDatabaseAlreadyExist, "database shop"},
		"table ID":      {func(b *ImportBatch) { b.Tables[0].Table.ID = 6 }, ErrTableAlreadyExist, "its id"},
		"table comment": {func(b *ImportBatch) { b.Tables[0].Table.Comment = "x" }, ErrTableAlreadyExist, "its comment"},
		"table property": {func(b *ImportBatch) {
			b.Tables[0].Table.CustomProperties = []Property{{"k", "v"}}
		}, ErrTableAlreadyExist, "its custom properties"},
		"table column type": {func(b *ImportBatch) {
			b.Tables[0].Table.Schemas[0].Columns[0].Type = "BIGINT NOT NULL"
		}, ErrTableAlreadyExist, "its columns"},
		"table history": {func(b *ImportBatch) {
			rescaled(8, Some[int32](4))(&b.Tables[0].Table)
		}, ErrTableAlreadyExist, "its bucket count"},
		"other path": {
			func(b *ImportBatch) { b.Tables[0].Table.Path = "shop.other" }, ErrTableAlreadyExist, "belongs to table shop.orders",
		},
		"partition ID": {
			func(b *ImportBatch) { b.Partitions[0].ID = 21 }, ErrPartitionAlreadyExists, "already exists with ID 20",
		},
		"partition count": {func(b *ImportBatch) {
			b.Partitions[0].Buckets = 3
		}, ErrPartitionAlreadyExists, "differs"},
		"partition name": {
			func(b *ImportBatch) { b.Partitions[0].Name = "q" }, ErrPartitionAlreadyExists, "belongs to partition 'p'",
		},
		"key value":   {func(b *ImportBatch) { b.KeyValues[0].Value = []byte("w") }, ErrVersionConflict, `"k"`},
		"key version": {func(b *ImportBatch) { b.KeyValues[0].Version = 3 }, ErrVersionConflict, `"k"`},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHistory(t)
			h.must(base())
			b := base()
			c.edit(&b)
			b.Databases = append([]Database{{Name: "extra"}}, b.Databases...)
			h.mustReject(c.code, b, c.text)
		})
	}
}

// Malformed rows are rejected with an error code and change nothing.
func TestImport_BadRows(t *testing.T) {
	for name, c := range map[string]struct {
		edit func(*ImportBatch)
		code Code
		text string
	}{
		"no import ID":     {func(b *ImportBatch) { b.Import = ImportID{} }, ErrInvalidArgument, "import ID"},
		"database name":    {func(b *ImportBatch) { b.Databases[0].Name = "__x" }, ErrInvalidDatabase, "__x"},
		"database limits":  {func(b *ImportBatch) { b.Databases[0].Limits.Buckets = 1 << 20 }, ErrTooLarge, "buckets limit"},
		"missing database": {func(b *ImportBatch) { b.Databases = nil }, ErrDatabaseNotExist, "shop"},
		"no schema":        {func(b *ImportBatch) { b.Tables[0].Table.Schemas = nil }, ErrInvalidTable, "schema"},
		"schema without its key": {func(b *ImportBatch) {
			t := &b.Tables[0].Table
			t.Schemas = append(t.Schemas, Schema{ID: 2, Columns: []Column{{ID: 1, Name: "dt", Type: "STRING NOT NULL"}}})
		}, ErrInvalidTable, "schema 2 does not keep column a"},
		"column counter": {func(b *ImportBatch) {
			b.Tables[0].Table.NextColumn = 1<<32 - 1
		}, ErrInvalidTable, "column counter"},
		"column ID":   {func(b *ImportBatch) { b.Tables[0].Table.NextColumn = 1 }, ErrInvalidTable, "column dt"},
		"no history":  {func(b *ImportBatch) { b.Tables[0].Table.History = nil }, ErrInvalidTable, "history"},
		"history end": {func(b *ImportBatch) { b.Tables[0].Table.Buckets = 5 }, ErrInvalidTable, "history ends"},
		"legacy count at epoch 0": {func(b *ImportBatch) {
			b.Tables[0].Table.LegacyCount = Some[int32](3)
		}, ErrInvalidTable, "legacy count 3"},
		"legacy count above limit": {func(b *ImportBatch) {
			rescaled(6, Some[int32](5000))(&b.Tables[0].Table)
		}, ErrBucketMaxNum, "5000"},
		"epoch of a plain table": {func(b *ImportBatch) {
			t := &b.Tables[0].Table
			t.PartitionKeys, b.Partitions = nil, nil
			t.BucketKeys = []string{"a"}
			rescaled(6, Opt[int32]{})(t)
		}, ErrInvalidTable, "not partitioned"},
		"epoch that would overflow": {func(b *ImportBatch) {
			t := &b.Tables[0].Table
			t.Epoch = 1<<64 - 1
			t.History[0].Epoch = t.Epoch
		}, ErrInvalidTable, "layout epoch"},
		"table ID that would overflow": {func(b *ImportBatch) {
			b.Tables[0].Table.ID = 1<<64 - 1
		}, ErrTooLarge, "ID 18446744073709551615"},
		"partition ID that would overflow": {func(b *ImportBatch) {
			b.Partitions[0].ID = 1<<64 - 1
		}, ErrTooLarge, "ID 18446744073709551615"},
		"counters that would overflow": {func(b *ImportBatch) {
			b.Counters = Some(ImportCounters{NextPartition: 1 << 63})
		}, ErrTooLarge, "counters"},
		"partition without count or mark": {func(b *ImportBatch) {
			b.Partitions[0].Buckets = 0
		}, ErrStaleMetadata, "not marked as legacy"},
		"legacy with a count": {func(b *ImportBatch) {
			b.Partitions[0].Legacy = true
		}, ErrInvalidTable, "legacy"},
		"partition count above limit": {func(b *ImportBatch) { b.Partitions[0].Buckets = 4097 }, ErrBucketMaxNum, "4097"},
		"partition epoch":             {func(b *ImportBatch) { b.Partitions[0].Epoch = 1 }, ErrInvalidTable, "epoch 1"},
		"epoch of a legacy partition": {func(b *ImportBatch) {
			b.Partitions[0] = legacyRow(5, 20, "p")
			b.Partitions[0].Epoch = 1
		}, ErrInvalidTable, "epoch 1"},
		"partition name":        {func(b *ImportBatch) { b.Partitions[0].Name = "a$b" }, ErrPartitionSpecInvalid, "a$b"},
		"partition of no table": {func(b *ImportBatch) { b.Partitions[0].Table = 77 }, ErrTableNotExist, "77"},
		"key version": {func(b *ImportBatch) {
			b.KeyValues = []ImportKeyValue{{Key: "k"}}
		}, ErrInvalidArgument, "version 0"},
		"counter": {func(b *ImportBatch) {
			b.IDCounters = []ImportCounter{{Name: "", Next: 1}}
		}, ErrInvalidArgument, "counter"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHistory(t)
			b := ImportBatch{
				Import: importID, Databases: []Database{{Name: "shop"}}, Tables: []ImportTable{exported(5, "shop.orders", 4)},
				Partitions: []ImportPartition{{Table: 5, ID: 20, Name: "p", Buckets: 4}},
			}
			c.edit(&b)
			h.mustReject(c.code, b, c.text)
			if n := h.last.Counts(); n != (Counts{}) {
				t.Errorf("rows remain that should have been removed: %+v", n)
			}
		})
	}
}

// While a table is at layout epoch 0, tablet servers accept requests that specify no bucket count.
// All partitions of such a table, including dropped ones, must therefore have the table's bucket
// count.
func TestImport_CountBeforeRescale(t *testing.T) {
	for _, rescales := range [][]func(*Table){nil, {rescaled(6, Some[int32](4))}} {
		h := newHistory(t)
		batch := func(list ...ImportPartition) ImportBatch { return ImportBatch{Import: importID, Partitions: list} }
		h.must(ImportBatch{Import: importID, Databases: []Database{{Name: "shop"}}, Tables: []ImportTable{
			exported(5, "shop.orders", 4, rescales...),
		}})
		h.must(batch(ImportPartition{Table: 5, ID: 20, Name: HistoricalPartition, Buckets: 4}))
		for _, other := range []ImportPartition{
			{Table: 5, ID: 21, Name: "p", Buckets: 5}, {Table: 5, Name: "q", Buckets: 5, Past: true},
		} {
			if rescales == nil {
				h.mustReject(ErrInvalidTable, batch(other), "has 5 buckets", "has 4 and was never rescaled")
			} else {
				h.must(batch(other))
			}
		}
	}
}

// A legacy partition is accepted only from the running import that created its table. The table
// must be at epoch 0 or have a legacy count.
func TestImport_LegacyRows(t *testing.T) {
	other := ImportID{Incarnation: Incarnation{Number: 8}, Revision: 1}
	row := func(id ImportID) ImportBatch {
		return ImportBatch{Import: id, Partitions: []ImportPartition{legacyRow(5, 20, "l")}}
	}
	begin := func(edit ...func(*Table)) ImportBatch {
		return ImportBatch{Import: importID, Databases: []Database{{Name: "shop"}}, Tables: []ImportTable{
			exported(5, "shop.orders", 4, edit...),
		}}
	}
	t.Run("epoch 0", func(t *testing.T) {
		h := newHistory(t)
		h.must(begin())
		h.must(row(importID))
	})
	t.Run("epoch 1 with legacy count", func(t *testing.T) {
		h := newHistory(t)
		h.must(begin(rescaled(8, Some[int32](4))))
		h.must(row(importID))
		if got := h.counts("shop.orders")["l"]; got != 4 {
			t.Errorf("effective count = %d, want 4", got)
		}
	})
	t.Run("epoch 1 without legacy count", func(t *testing.T) {
		h := newHistory(t)
		h.must(begin(rescaled(8, Opt[int32]{})))
		h.mustReject(ErrStaleMetadata, row(importID), "no legacy count")
	})
	t.Run("another import", func(t *testing.T) {
		h := newHistory(t)
		h.must(begin())
		h.mustReject(ErrInvalidTable, row(other), "did not create")
	})
	t.Run("own table", func(t *testing.T) {
		h := newHistory(t)
		h.orders(4)
		b := row(importID)
		b.Partitions[0].Table = 0
		h.mustReject(ErrInvalidTable, b, "did not create")
	})
	t.Run("finished", func(t *testing.T) {
		h := newHistory(t)
		b := begin()
		b.Tables[0].Finished = true
		h.must(b)
		h.mustReject(ErrInvalidTable, row(importID), "did not create")
		h.must(RescaleTable{Table: "shop.orders", Buckets: 8})
	})
}

// A table can be dropped while it is being imported. Its ID is never reused, even after old drop
// records are purged. An abandoned import does not delay that purge.
func TestImport_DropWhileImporting(t *testing.T) {
	h := newHistory(t)
	b := ImportBatch{
		Import: importID, Databases: []Database{{Name: "shop"}}, Tables: []ImportTable{exported(5, "shop.orders", 4)},
	}
	h.must(b)
	h.must(DropTable{Table: "shop.orders"})
	h.mustReject(ErrTableAlreadyExist, b, "ID 5", "was dropped")
	h.env.Wall += 1_000_000
	if !h.last.Forgettable(h.env.Wall).Set {
		t.Error("the drop record was kept for an import that has no tables left")
	}
	h.must(PurgeDropped{Max: 100, Before: h.env.Wall})
	h.mustReject(ErrTableAlreadyExist, b, "ID 5", "already used")
}

// An import cannot use an ID that this cluster has already allocated.
func TestImport_UsedIDs(t *testing.T) {
	h := newHistory(t)
	h.orders(2)
	h.create("shop.orders", "a", "b")
	h.must(DropPartitions{Table: "shop.orders", Specs: dt("a")})
	h.mustReject(ErrTableAlreadyExist, ImportBatch{Import: importID, Tables: []ImportTable{exported(0, "shop.x", 4)}},
		"belongs to table shop.orders")
	h.must(ImportBatch{Import: importID, Tables: []ImportTable{exported(5, "shop.x", 4)}})
	h.mustReject(ErrPartitionAlreadyExists, ImportBatch{
		Import: importID, Partitions: []ImportPartition{legacyRow(5, 0, "l")},
	}, "was dropped")
	h.mustReject(ErrPartitionAlreadyExists, ImportBatch{
		Import: importID, Partitions: []ImportPartition{legacyRow(5, 1, "l")},
	}, "belongs to partition 'b'")
}
