package state

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/syscmd"
)

var importID = catalog.ImportID{Incarnation: catalog.Incarnation{Number: 7, Random: 9}, Revision: 42}

// exportedTable returns a table row as it appears in an export.
func exportedTable(id catalog.TableID, path string, buckets int32, edit ...func(*catalog.Table)) syscmd.ImportTable {
	t := catalog.Table{
		ID: id, Path: path, NextColumn: 2, Buckets: buckets, CreateTime: 5, UpdateTime: 6,
		Schemas: []catalog.Schema{
			{
				ID:      1,
				Columns: []catalog.Column{{ID: 0, Name: "a", Type: "INT NOT NULL"}, {ID: 1, Name: "dt", Type: "STRING NOT NULL"}},
			},
		},
		PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
		Properties: []catalog.Property{{Key: catalog.PropReplication, Value: "1"}},
		History:    []catalog.LayoutEntry{{Epoch: 0, Buckets: buckets, Revision: 3, UpdateTime: 5}},
	}

	for _, f := range edit {
		f(&t)
	}
	return syscmd.ImportTable{Table: t}
}

// The rescaled helper returns a function that advances an exported table to a later layout epoch.
func rescaled(buckets int32, legacy catalog.Opt[int32]) func(*catalog.Table) {
	return func(t *catalog.Table) {
		t.Epoch++
		t.Buckets = buckets
		t.LegacyCount = legacy
		t.History = append(t.History, catalog.LayoutEntry{Epoch: t.Epoch, Buckets: buckets, UpdateTime: 6})
	}
}

func legacyRow(table catalog.TableID, id catalog.PartitionID, name string) syscmd.ImportPartition {
	return syscmd.ImportPartition{Table: table, ID: id, Name: name, Legacy: true}
}

// importLegacy imports shop.orders with ID 5 and legacy partitions with IDs starting at 20.
func importLegacy(h *history, buckets int32, partitions ...string) {
	h.t.Helper()
	b := syscmd.ImportBatch{
		Import:    importID,
		Last:      true,
		Databases: []catalog.Database{{Name: "shop"}},
		Tables: []syscmd.ImportTable{
			exportedTable(5, "shop.orders", buckets),
		},
	}

	for i, n := range partitions {
		b.Partitions = append(b.Partitions, legacyRow(5, catalog.PartitionID(20+i), n))
	}
	h.must(b)
}

// An import can span several batches with other commands in between. Its tables are read-only until
// the last batch.
func TestImport_Batches(t *testing.T) {
	h := newHistory(t)
	first := syscmd.ImportBatch{
		Import: importID, Counters: catalog.Some(syscmd.ImportCounters{NextTable: 10, NextPartition: 100}),
		Databases: []catalog.Database{{Name: "shop", Comment: "c", Limits: catalog.Limits{Buckets: 64}, CreateTime: 4}},
		Tables:    []syscmd.ImportTable{exportedTable(5, "shop.orders", 4), exportedTable(6, "shop.clicks", 2)},
	}

	second := syscmd.ImportBatch{Import: importID, Skip: 3, Partitions: []syscmd.ImportPartition{
		legacyRow(5, 21, "l1"), {Table: 6, ID: 20, Name: "p", Buckets: 2, CreateTime: 8}, legacyRow(5, 22, "l2"),
	}}
	third := syscmd.ImportBatch{
		Import:     importID,
		Skip:       6,
		Last:       true,
		KeyValues:  []syscmd.ImportKeyValue{{Key: "k", Value: []byte("v"), Version: 9}},
		IDCounters: []syscmd.ImportCounter{{Name: "n", Next: 50}},
	}

	closed := func() {
		t.Helper()
		h.mustReject(catalog.ErrTableImporting, catalog.RescaleTable{Table: "shop.orders", Buckets: 8}, "shop.orders")
		h.mustReject(catalog.ErrTableImporting, catalog.CreatePartitions{Table: "shop.orders", Specs: dt("x")})
		h.mustReject(catalog.ErrTableImporting, catalog.DropPartitions{Table: "shop.orders", Specs: dt("l1")})
		h.mustReject(catalog.ErrTableImporting, catalog.AlterTable{Table: "shop.orders", Comment: catalog.Some("x")})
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
	for _, again := range []syscmd.ImportBatch{first, second} {
		if res := h.must(again); len(res.Partitions) != 0 {
			t.Errorf("rerunning the import returned IDs %v, want none", res.Partitions)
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

	if n, _ := tree.Get(&h.last.counters, "n"); n.Next != 50 {
		t.Errorf("imported counter = %+v, want Next = 50", n)
	}
	if got := h.table("shop.orders"); got.Importing() || got.History[0].Revision >= h.rev || got.CreateTime != 5 ||
		got.UpdateTime != 6 {
		t.Errorf("table has unexpected fields: %+v", got)
	}

	h.must(catalog.RescaleTable{Table: "shop.orders", Buckets: 6})
	h.create("shop.orders", "n1")
	if d := cmp.Diff(map[string]int32{"l1": 4, "l2": 4, "n1": 6}, h.counts("shop.orders")); d != "" {
		t.Error(d)
	}

	// A complete rerun conflicts with the rescale, and changes nothing.
	h.mustReject(catalog.ErrTableAlreadyExist, first, "shop.orders", "differs")
}

func plainTableIn(h *history, name string) catalog.CreateTable {
	if _, ok := h.last.Database("own"); !ok {
		h.must(catalog.CreateDatabase{Name: "own"})
	}
	return plainTable("own."+name, 1)
}

// Rerunning a finished import batch by batch has no effect.
func TestImport_Idempotent(t *testing.T) {
	h := newHistory(t)
	batches := []syscmd.ImportBatch{
		{
			Import:    importID,
			Counters:  catalog.Some(syscmd.ImportCounters{NextTable: 10}),
			Databases: []catalog.Database{{Name: "shop"}},
			Tables:    []syscmd.ImportTable{exportedTable(5, "shop.orders", 4)},
		},
		{Import: importID, Skip: 2, Partitions: []syscmd.ImportPartition{legacyRow(5, 21, "l1")}},
		{
			Import:    importID,
			Skip:      3,
			Last:      true,
			KeyValues: []syscmd.ImportKeyValue{{Key: "k", Value: []byte("v"), Version: 9}},
		},
	}

	for _, b := range batches {
		h.must(b)
	}

	for _, b := range batches {
		h.mustNotChange(b)
	}
}

// Resending a finished import as a single batch has no effect.
func TestImport_IdenticalRowsSkipped(t *testing.T) {
	h := newHistory(t)
	b := syscmd.ImportBatch{
		Import:     importID,
		Last:       true,
		Databases:  []catalog.Database{{Name: "shop"}},
		Tables:     []syscmd.ImportTable{exportedTable(5, "shop.orders", 4, rescaled(6, catalog.Some[int32](4)))},
		Partitions: []syscmd.ImportPartition{legacyRow(5, 20, "l"), {Table: 5, ID: 21, Name: "p", Buckets: 6, Epoch: 1}},
		KeyValues:  []syscmd.ImportKeyValue{{Key: "k", Value: []byte("v"), Version: 1}},
		IDCounters: []syscmd.ImportCounter{
			{Name: "n", Next: 5},
		},
		Counters: catalog.Some(syscmd.ImportCounters{NextTable: 6, NextPartition: 22}),
	}

	h.must(b)
	h.mustNotChange(b)
	h.servers(1)
	h.must(syscmd.AssignPending{}) // placement is not compared
	h.mustNotChange(b)
}

// Any difference from an existing row causes the whole batch to be rejected.
func TestImport_Conflicts(t *testing.T) {
	base := func() syscmd.ImportBatch {
		return syscmd.ImportBatch{
			Import:     importID,
			Databases:  []catalog.Database{{Name: "shop"}},
			Tables:     []syscmd.ImportTable{exportedTable(5, "shop.orders", 4)},
			Partitions: []syscmd.ImportPartition{{Table: 5, ID: 20, Name: "p", Buckets: 4}},
			KeyValues:  []syscmd.ImportKeyValue{{Key: "k", Value: []byte("v"), Version: 2}},
		}
	}

	for name, c := range map[string]struct {
		edit func(*syscmd.ImportBatch)
		code catalog.Code
		text string
	}{
		"database comment": {func(b *syscmd.ImportBatch) { b.Databases[0].Comment = "x" }, catalog.ErrDatabaseAlreadyExist, "database shop"},
		"database limits": {func(b *syscmd.ImportBatch) {
			b.Databases[0].Limits.Buckets = 9
		}, catalog.ErrDatabaseAlreadyExist, "database shop"},
		"table ID":      {func(b *syscmd.ImportBatch) { b.Tables[0].Table.ID = 6 }, catalog.ErrTableAlreadyExist, "its id"},
		"table comment": {func(b *syscmd.ImportBatch) { b.Tables[0].Table.Comment = "x" }, catalog.ErrTableAlreadyExist, "its comment"},
		"table property": {func(b *syscmd.ImportBatch) {
			b.Tables[0].Table.CustomProperties = []catalog.Property{{Key: "k", Value: "v"}}
		}, catalog.ErrTableAlreadyExist, "its custom properties"},
		"table column type": {func(b *syscmd.ImportBatch) {
			b.Tables[0].Table.Schemas[0].Columns[0].Type = "BIGINT NOT NULL"
		}, catalog.ErrTableAlreadyExist, "its columns"},
		"table history": {func(b *syscmd.ImportBatch) {
			rescaled(8, catalog.Some[int32](4))(&b.Tables[0].Table)
		}, catalog.ErrTableAlreadyExist, "its bucket count"},
		"other path": {
			func(b *syscmd.ImportBatch) { b.Tables[0].Table.Path = "shop.other" }, catalog.ErrTableAlreadyExist, "belongs to table shop.orders",
		},
		"partition ID": {
			func(b *syscmd.ImportBatch) { b.Partitions[0].ID = 21 }, catalog.ErrPartitionAlreadyExists, "already exists with ID 20",
		},
		"partition count": {func(b *syscmd.ImportBatch) {
			b.Partitions[0].Buckets = 3
		}, catalog.ErrPartitionAlreadyExists, "differs"},
		"partition name": {
			func(b *syscmd.ImportBatch) { b.Partitions[0].Name = "q" }, catalog.ErrPartitionAlreadyExists, "belongs to partition 'p'",
		},
		"key value":   {func(b *syscmd.ImportBatch) { b.KeyValues[0].Value = []byte("w") }, catalog.ErrVersionConflict, `"k"`},
		"key version": {func(b *syscmd.ImportBatch) { b.KeyValues[0].Version = 3 }, catalog.ErrVersionConflict, `"k"`},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHistory(t)
			h.must(base())
			b := base()
			c.edit(&b)
			b.Databases = append([]catalog.Database{{Name: "extra"}}, b.Databases...)
			h.mustReject(c.code, b, c.text)
		})
	}
}

// Malformed rows are rejected with an error code and change nothing.
func TestImport_BadRows(t *testing.T) {
	for name, c := range map[string]struct {
		edit func(*syscmd.ImportBatch)
		code catalog.Code
		text string
	}{
		"no import ID":     {func(b *syscmd.ImportBatch) { b.Import = catalog.ImportID{} }, catalog.ErrInvalidArgument, "import ID"},
		"database name":    {func(b *syscmd.ImportBatch) { b.Databases[0].Name = "__x" }, catalog.ErrInvalidDatabase, "__x"},
		"database limits":  {func(b *syscmd.ImportBatch) { b.Databases[0].Limits.Buckets = 1 << 20 }, catalog.ErrTooLarge, "buckets limit"},
		"missing database": {func(b *syscmd.ImportBatch) { b.Databases = nil }, catalog.ErrDatabaseNotExist, "shop"},
		"no schema":        {func(b *syscmd.ImportBatch) { b.Tables[0].Table.Schemas = nil }, catalog.ErrInvalidTable, "schema"},
		"schema without its key": {func(b *syscmd.ImportBatch) {
			t := &b.Tables[0].Table
			t.Schemas = append(t.Schemas, catalog.Schema{ID: 2, Columns: []catalog.Column{{ID: 1, Name: "dt", Type: "STRING NOT NULL"}}})
		}, catalog.ErrInvalidTable, "schema 2 does not keep column a"},
		"column counter": {func(b *syscmd.ImportBatch) {
			b.Tables[0].Table.NextColumn = 1<<32 - 1
		}, catalog.ErrInvalidTable, "column counter"},
		"column ID":   {func(b *syscmd.ImportBatch) { b.Tables[0].Table.NextColumn = 1 }, catalog.ErrInvalidTable, "column dt"},
		"no history":  {func(b *syscmd.ImportBatch) { b.Tables[0].Table.History = nil }, catalog.ErrInvalidTable, "history"},
		"history end": {func(b *syscmd.ImportBatch) { b.Tables[0].Table.Buckets = 5 }, catalog.ErrInvalidTable, "history ends"},
		"legacy count at epoch 0": {func(b *syscmd.ImportBatch) {
			b.Tables[0].Table.LegacyCount = catalog.Some[int32](3)
		}, catalog.ErrInvalidTable, "legacy count 3"},
		"legacy count above limit": {func(b *syscmd.ImportBatch) {
			rescaled(6, catalog.Some[int32](5000))(&b.Tables[0].Table)
		}, catalog.ErrBucketMaxNum, "5000"},
		"epoch of a plain table": {func(b *syscmd.ImportBatch) {
			t := &b.Tables[0].Table
			t.PartitionKeys = nil
			b.Partitions = nil
			t.BucketKeys = []string{"a"}
			rescaled(6, catalog.Opt[int32]{})(t)
		}, catalog.ErrInvalidTable, "not partitioned"},
		"epoch that would overflow": {func(b *syscmd.ImportBatch) {
			t := &b.Tables[0].Table
			t.Epoch = 1<<64 - 1
			t.History[0].Epoch = t.Epoch
		}, catalog.ErrInvalidTable, "layout epoch"},
		"table ID that would overflow": {func(b *syscmd.ImportBatch) {
			b.Tables[0].Table.ID = 1<<64 - 1
		}, catalog.ErrTooLarge, "ID 18446744073709551615"},
		"partition ID that would overflow": {func(b *syscmd.ImportBatch) {
			b.Partitions[0].ID = 1<<64 - 1
		}, catalog.ErrTooLarge, "ID 18446744073709551615"},
		"counters that would overflow": {func(b *syscmd.ImportBatch) {
			b.Counters = catalog.Some(syscmd.ImportCounters{NextPartition: 1 << 63})
		}, catalog.ErrTooLarge, "counters"},
		"partition without count or mark": {func(b *syscmd.ImportBatch) {
			b.Partitions[0].Buckets = 0
		}, catalog.ErrStaleMetadata, "not marked as legacy"},
		"legacy with a count": {func(b *syscmd.ImportBatch) {
			b.Partitions[0].Legacy = true
		}, catalog.ErrInvalidTable, "legacy"},
		"partition count above limit": {func(b *syscmd.ImportBatch) { b.Partitions[0].Buckets = 4097 }, catalog.ErrBucketMaxNum, "4097"},
		"partition epoch":             {func(b *syscmd.ImportBatch) { b.Partitions[0].Epoch = 1 }, catalog.ErrInvalidTable, "epoch 1"},
		"epoch of a legacy partition": {func(b *syscmd.ImportBatch) {
			b.Partitions[0] = legacyRow(5, 20, "p")
			b.Partitions[0].Epoch = 1
		}, catalog.ErrInvalidTable, "epoch 1"},
		"partition name":        {func(b *syscmd.ImportBatch) { b.Partitions[0].Name = "a$b" }, catalog.ErrPartitionSpecInvalid, "a$b"},
		"partition of no table": {func(b *syscmd.ImportBatch) { b.Partitions[0].Table = 77 }, catalog.ErrTableNotExist, "77"},
		"key version": {func(b *syscmd.ImportBatch) {
			b.KeyValues = []syscmd.ImportKeyValue{{Key: "k"}}
		}, catalog.ErrInvalidArgument, "version 0"},
		"counter": {func(b *syscmd.ImportBatch) {
			b.IDCounters = []syscmd.ImportCounter{{Name: "", Next: 1}}
		}, catalog.ErrInvalidArgument, "counter"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHistory(t)
			b := syscmd.ImportBatch{
				Import:     importID,
				Databases:  []catalog.Database{{Name: "shop"}},
				Tables:     []syscmd.ImportTable{exportedTable(5, "shop.orders", 4)},
				Partitions: []syscmd.ImportPartition{{Table: 5, ID: 20, Name: "p", Buckets: 4}},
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
	for _, rescales := range [][]func(*catalog.Table){nil, {rescaled(6, catalog.Some[int32](4))}} {
		h := newHistory(t)
		batch := func(list ...syscmd.ImportPartition) syscmd.ImportBatch {
			return syscmd.ImportBatch{Import: importID, Partitions: list}
		}
		h.must(
			syscmd.ImportBatch{Import: importID, Databases: []catalog.Database{{Name: "shop"}}, Tables: []syscmd.ImportTable{
				exportedTable(5, "shop.orders", 4, rescales...),
			}},
		)
		h.must(batch(syscmd.ImportPartition{Table: 5, ID: 20, Name: catalog.HistoricalPartition, Buckets: 4}))
		for _, other := range []syscmd.ImportPartition{
			{Table: 5, ID: 21, Name: "p", Buckets: 5}, {Table: 5, Name: "q", Buckets: 5, Past: true},
		} {
			if rescales == nil {
				h.mustReject(catalog.ErrInvalidTable, batch(other), "has 5 buckets", "has 4 and was never rescaled")
			} else {
				h.must(batch(other))
			}
		}
	}
}

// A legacy partition is accepted only from the running import that created its table. The table
// must be at epoch 0 or have a legacy count.
func TestImport_LegacyRows(t *testing.T) {
	other := catalog.ImportID{Incarnation: catalog.Incarnation{Number: 8}, Revision: 1}
	row := func(id catalog.ImportID) syscmd.ImportBatch {
		return syscmd.ImportBatch{Import: id, Partitions: []syscmd.ImportPartition{legacyRow(5, 20, "l")}}
	}
	begin := func(edit ...func(*catalog.Table)) syscmd.ImportBatch {
		return syscmd.ImportBatch{
			Import:    importID,
			Databases: []catalog.Database{{Name: "shop"}},
			Tables: []syscmd.ImportTable{
				exportedTable(5, "shop.orders", 4, edit...),
			},
		}
	}

	t.Run("epoch 0", func(t *testing.T) {
		h := newHistory(t)
		h.must(begin())
		h.must(row(importID))
	})

	t.Run("epoch 1 with legacy count", func(t *testing.T) {
		h := newHistory(t)
		h.must(begin(rescaled(8, catalog.Some[int32](4))))
		h.must(row(importID))
		if got := h.counts("shop.orders")["l"]; got != 4 {
			t.Errorf("effective count = %d, want 4", got)
		}
	})

	t.Run("epoch 1 without legacy count", func(t *testing.T) {
		h := newHistory(t)
		h.must(begin(rescaled(8, catalog.Opt[int32]{})))
		h.mustReject(catalog.ErrStaleMetadata, row(importID), "no legacy count")
	})

	t.Run("another import", func(t *testing.T) {
		h := newHistory(t)
		h.must(begin())
		h.mustReject(catalog.ErrInvalidTable, row(other), "did not create")
	})

	t.Run("own table", func(t *testing.T) {
		h := newHistory(t)
		h.orders(4)
		b := row(importID)
		b.Partitions[0].Table = 0
		h.mustReject(catalog.ErrInvalidTable, b, "did not create")
	})

	t.Run("finished", func(t *testing.T) {
		h := newHistory(t)
		b := begin()
		b.Tables[0].Finished = true
		h.must(b)
		h.mustReject(catalog.ErrInvalidTable, row(importID), "did not create")
		h.must(catalog.RescaleTable{Table: "shop.orders", Buckets: 8})
	})
}

// A table can be dropped while it is being imported. Its ID is never reused, even after old drop
// records are purged. An abandoned import does not delay that purge.
func TestImport_DropWhileImporting(t *testing.T) {
	h := newHistory(t)
	b := syscmd.ImportBatch{
		Import:    importID,
		Databases: []catalog.Database{{Name: "shop"}},
		Tables:    []syscmd.ImportTable{exportedTable(5, "shop.orders", 4)},
	}

	h.must(b)
	h.must(catalog.DropTable{Table: "shop.orders"})
	h.mustReject(catalog.ErrTableAlreadyExist, b, "ID 5", "was dropped")
	h.env.Wall += 1_000_000
	if !h.last.Forgettable(h.env.Wall).Set {
		t.Error("the drop record was kept for an import that has no tables left")
	}

	h.must(SweepDropped{Max: 100, Before: h.env.Wall})
	h.mustReject(catalog.ErrTableAlreadyExist, b, "ID 5", "already used")
}

// An import cannot use an ID that this cluster has already allocated.
func TestImport_UsedIDs(t *testing.T) {
	h := newHistory(t)
	h.orders(2)
	h.create("shop.orders", "a", "b")
	h.must(catalog.DropPartitions{Table: "shop.orders", Specs: dt("a")})
	h.mustReject(catalog.ErrTableAlreadyExist,
		syscmd.ImportBatch{Import: importID, Tables: []syscmd.ImportTable{exportedTable(0, "shop.x", 4)}},
		"belongs to table shop.orders")
	h.must(syscmd.ImportBatch{Import: importID, Tables: []syscmd.ImportTable{exportedTable(5, "shop.x", 4)}})
	h.mustReject(catalog.ErrPartitionAlreadyExists, syscmd.ImportBatch{
		Import: importID, Partitions: []syscmd.ImportPartition{legacyRow(5, 0, "l")},
	}, "was dropped")

	h.mustReject(catalog.ErrPartitionAlreadyExists, syscmd.ImportBatch{
		Import: importID, Partitions: []syscmd.ImportPartition{legacyRow(5, 1, "l")},
	}, "belongs to partition 'b'")
}

// An undrop would put back a second partition with the ID.
func TestImport_IDOfPartitionThatWasDroppedWithItsTable(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "shop"})
	h.must(syscmd.ImportBatch{Import: importID, Tables: []syscmd.ImportTable{exportedTable(5, "shop.x", 4)}})
	h.orders(2)
	h.create("shop.orders", "a")
	id := h.partition("shop.orders", "a").ID
	h.must(catalog.DropTable{Table: "shop.orders"})

	h.mustReject(catalog.ErrPartitionAlreadyExists, syscmd.ImportBatch{
		Import: importID, Partitions: []syscmd.ImportPartition{legacyRow(5, id, "l")},
	}, "was dropped")
}

func TestImport_RepeatedRowMustBeIdentical(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "shop"})
	h.must(catalog.PutKV{Key: "lock", Session: h.client()})
	row := syscmd.ImportPartition{Table: 5, ID: 20, Name: "p", Buckets: 2}
	h.must(syscmd.ImportBatch{
		Import: importID, Tables: []syscmd.ImportTable{exportedTable(5, "shop.t", 2)},
		Partitions: []syscmd.ImportPartition{row},
	})

	for _, change := range []func(*syscmd.ImportPartition){
		func(p *syscmd.ImportPartition) { p.ID++ },
		func(p *syscmd.ImportPartition) { p.Buckets++ },
		func(p *syscmd.ImportPartition) { p.Legacy = true },
		func(p *syscmd.ImportPartition) { p.Epoch++ },
		func(p *syscmd.ImportPartition) { p.CreateTime++ },
	} {
		other := row
		change(&other)
		cmd := syscmd.ImportBatch{Import: importID, Partitions: []syscmd.ImportPartition{other}}
		h.mustReject(catalog.ErrPartitionAlreadyExists, cmd, "differs")
	}

	again := func(change func(*catalog.Table)) syscmd.ImportBatch {
		return syscmd.ImportBatch{Import: importID, Tables: []syscmd.ImportTable{exportedTable(5, "shop.t", 2, change)}}
	}
	h.mustReject(catalog.ErrTableAlreadyExist, again(func(t *catalog.Table) { t.NextColumn++ }), "columns")
	h.mustReject(catalog.ErrInvalidTable, again(func(t *catalog.Table) { t.Schemas = nil }))
	lock := []syscmd.ImportKeyValue{{Key: "lock", Version: 1}}
	h.mustReject(catalog.ErrVersionConflict, syscmd.ImportBatch{Import: importID, KeyValues: lock})

	// Only the import that has created a table can finish it.
	finish := again(func(*catalog.Table) {})
	finish.Tables[0].Finished = true
	finish.Import.Revision++
	h.mustNotChange(finish)
	finish.Import = importID
	h.must(finish)
	wantEqual(t, "importing", h.table("shop.t").Importing(), false)
}

func TestImport_SchemaVersionsKeepColumns(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	key := catalog.Column{Name: "a", Type: "INT"}
	value := catalog.Column{ID: 1, Name: "v", Type: "INT"}
	withSecond := func(columns ...catalog.Column) catalog.Command {
		return importedTableWith(func(t *catalog.Table) {
			t.Schemas = []catalog.Schema{{ID: 1, Columns: []catalog.Column{key, value}}, {ID: 2, Columns: columns}}
			t.NextColumn = 3
			t.PrimaryKey = []string{"a"}
			t.PartitionKeys = nil
		})
	}

	h.wantOutcome("same columns", catalog.Done, withSecond(key, value))
	h.wantOutcome("missing column", catalog.ErrInvalidTable, withSecond(key))
	h.wantOutcome("other ID", catalog.ErrInvalidTable, withSecond(key, catalog.Column{ID: 2, Name: "v", Type: "INT"}))
	h.wantOutcome("other name", catalog.ErrInvalidTable, withSecond(key, catalog.Column{ID: 1, Name: "w", Type: "INT"}))
	h.wantOutcome("other type", catalog.ErrInvalidTable, withSecond(key, catalog.Column{ID: 1, Name: "v", Type: "DATE"}))
}

func TestImport_PartitionsStayWithinLimits(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.must(catalog.SetLimits{Limits: catalog.Limits{Buckets: 4, Partitions: 2}})
	batch := func(legacy int32, rows ...syscmd.ImportPartition) catalog.Command {
		table := exportedTable(5, "d.t", 2, rescaled(3, catalog.Some(legacy)))
		return syscmd.ImportBatch{Import: importID, Tables: []syscmd.ImportTable{table}, Partitions: rows}
	}
	row := func(id catalog.PartitionID, buckets int32) syscmd.ImportPartition {
		return syscmd.ImportPartition{Table: 5, ID: id, Name: utoa(uint64(id)), Buckets: buckets}
	}

	h.wantOutcome("at the limits", catalog.Done, batch(4, row(1, 1), row(maxImportedID, 4)))
	h.wantOutcome("smallest legacy count", catalog.Done, batch(1))
	h.wantOutcome("legacy count of 0", catalog.ErrInvalidTable, batch(0))
	h.wantOutcome("negative legacy count", catalog.ErrInvalidTable, batch(-1))
	h.wantOutcome("large legacy count", catalog.ErrBucketMaxNum, batch(5))
	h.wantOutcome("too many buckets", catalog.ErrBucketMaxNum, batch(4, row(1, 5)))
	h.wantOutcome("too many partitions", catalog.ErrPartitionMaxNum, batch(4, row(1, 1), row(2, 1), row(3, 1)))
}

// importInto imports d.t and its partitions from another cluster.
func importInto(t *testing.T, source *history) *history {
	t.Helper()
	table := source.table("d.t")
	batch := syscmd.ImportBatch{
		Import:    importID,
		Last:      true,
		Counters:  catalog.Some(syscmd.ImportCounters{NextLeaderEpoch: source.last.NextLeaderEpoch()}),
		Databases: []catalog.Database{{Name: "d"}},
		Tables:    []syscmd.ImportTable{{Table: *table}},
	}
	for p := range source.last.Partitions(table.ID, "") {
		batch.Partitions = append(batch.Partitions,
			syscmd.ImportPartition{Table: p.Table, ID: p.ID, Name: p.Name, Buckets: p.Buckets, Epoch: p.Epoch})
	}

	h := newHistory(t)
	h.must(batch)
	return h
}

// A lake table skips a write with a lower token, and the rescale would commit without it.
func TestImport_RescaleTokensKeepIncreasing(t *testing.T) {
	h := tieredHistory(t)
	h.rev += 10 * RestoreGap
	h.rescaleWithLake("d.t", 8)
	inLake := h.table("d.t").Revision - 1

	wantHigher := func(when string, pending catalog.PendingRescale) {
		t.Helper()
		if pending.Token <= inLake {
			t.Errorf("%s: token = %d, but the lake table has %d", when, pending.Token, inLake)
		}
		inLake = max(inLake, pending.Token)
	}

	h = importInto(t, h)
	replaced := h.prepare("d.t", 6)
	wantHigher("after an import", replaced)
	wantHigher("when replacing a rescale", h.prepare("d.t", 12))
	wantHigher("after a late write", h.must(confirmation("d.t", replaced)).PendingRescale)

	h = importInto(t, h)
	h.must(confirmation("d.t", h.table("d.t").PendingRescale))
	snapshot := h.last
	wantHigher("after a second import", h.prepare("d.t", 2))

	restored, _ := New().PrepareRestore(snapshot, catalog.Incarnation{Number: 1}).Table("d.t")
	wantHigher("after a restore", restored.PendingRescale)
}

func TestImport_SkipsLeaderEpochsOfSource(t *testing.T) {
	source := sealedHistory(t)
	source.restoreInto(source.last) // raises the epochs
	_, exported := source.partition("d.t", "p").Placement.Leader(0)

	h := importInto(t, source)
	h.servers(1)
	h.assignAll()
	if _, epoch := h.partition("d.t", "p").Placement.Leader(0); epoch < exported+epochGap {
		t.Errorf("the imported bucket has leader epoch %d, want at least %d above %d", epoch, epochGap, exported)
	}

	counters := syscmd.ImportCounters{NextLeaderEpoch: maxImportedEpoch + 1}
	tooHigh := syscmd.ImportBatch{Import: importID, Counters: catalog.Some(counters)}
	h.mustReject(catalog.ErrTooLarge, tooHigh, "leader epoch")
}
