package state

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/syscmd"
)

// If a table has a historical partition, it records the bucket count of each dropped partition,
// even across rescales. If a name was reused, the table keeps the latest count.
func TestHistorical_CountsOfDroppedPartitions(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "shop"})
	h.must(historicalTable("shop.orders", 2, "false"))
	id := h.table("shop.orders").ID
	h.create("shop.orders", "p0")
	h.drop("p0") // not kept: the table has no historical partition yet
	historical := func(v string) catalog.AlterTable {
		return catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{{Key: catalog.PropHistorical, Value: v}}}
	}

	h.must(historical("true"))
	if p, ok := h.last.Partition(id, catalog.HistoricalPartition); !ok || p.Buckets != 2 || p.ID != 1 {
		t.Fatalf("the historical partition is missing or has unexpected fields: %+v", p)
	}

	h.create("shop.orders", "p1")
	h.rescaleWithLake("shop.orders", 4)
	h.create("shop.orders", "p2", "p3")
	h.rescaleWithLake("shop.orders", 3)
	h.drop("p1", "p2", "p3")
	h.create("shop.orders", "p3")
	h.drop("p3")
	past := func(s *State) map[string]int32 {
		out := map[string]int32{}
		for p := range s.PastPartitions(id) {
			if n, ok := s.PastCount(id, p.Name); !ok || n != p.Buckets || p.Table != id {
				t.Errorf("PastCount of %+v = %d, %v, want the partition's bucket count", p, n, ok)
			}
			out[p.Name] = p.Buckets
		}
		return out
	}

	if d := cmp.Diff(map[string]int32{"p1": 2, "p2": 4, "p3": 3}, past(h.last)); d != "" {
		t.Error(d)
	}
	if n, ok := h.last.PastCount(id, "p0"); ok {
		t.Errorf("PastCount(p0) = %d, want no count because p0 was dropped before the historical partition existed", n)
	}

	h.mustReject(catalog.ErrPartitionSpecInvalid, catalog.DropPartitions{
		Table: "shop.orders", Specs: dt(catalog.HistoricalPartition),
	}, catalog.PropHistorical)

	before := h.last
	h.must(historical("false"))
	h.drop(catalog.HistoricalPartition)
	if got := past(h.last); len(got) != 0 || len(past(before)) != 3 {
		t.Errorf("bucket counts were kept even though the table has no historical partition: %v", got)
	}

	h.must(historical("true"))
	h.create("shop.orders", "p4")
	h.drop("p4")
	h.must(catalog.DropTable{Table: "shop.orders"})
	h.must(catalog.Undrop{Table: "shop.orders"})
	wantEqual(t, "past partitions after an undrop", h.last.pastCounts(id), 1)

	h.must(catalog.DropTable{Table: "shop.orders"})
	reload(t, h.last)
	h.purge("shop.orders")
	if n := h.last.pastCounts(id); n != 0 {
		t.Errorf("a purged table still has %d past partitions, want 0", n)
	}
}

// A table that is created with historical partitions enabled gets its historical partition
// immediately.
func TestHistorical_AtCreation(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.must(historicalTable("d.t", 5, "true"))
	if p, ok := h.last.Partition(h.table("d.t").ID, catalog.HistoricalPartition); !ok || p.Buckets != 5 {
		t.Errorf("the historical partition is missing or has unexpected fields: %+v", p)
	}
}

// An import includes the bucket counts of dropped partitions. Those rows must come after the
// historical partition. Resending the rows has no effect.
func TestHistorical_Import(t *testing.T) {
	h := newHistory(t)
	past := func(name string, n int32) syscmd.ImportPartition {
		return syscmd.ImportPartition{Table: 5, Name: name, Buckets: n, Past: true}
	}
	batch := func(last bool, list ...syscmd.ImportPartition) syscmd.ImportBatch {
		return syscmd.ImportBatch{Import: importID, Last: last, Partitions: list}
	}

	h.must(
		syscmd.ImportBatch{Import: importID, Databases: []catalog.Database{{Name: "shop"}}, Tables: []syscmd.ImportTable{
			exportedTable(5, "shop.orders", 4, rescaled(6, catalog.Some[int32](4))),
		}},
	)
	h.mustReject(catalog.ErrPartitionNotExists, batch(false, past("2020", 2)), "no historical partition")
	h.must(batch(false, syscmd.ImportPartition{Table: 5, ID: 20, Name: catalog.HistoricalPartition, Buckets: 4}))
	h.mustReject(catalog.ErrInvalidTable, batch(false, past("2020", 0)), "at least 1")
	h.mustReject(catalog.ErrPartitionSpecInvalid, batch(false, past("20$20", 2)), "20$20")
	h.mustReject(catalog.ErrPartitionSpecInvalid, batch(false, past(catalog.HistoricalPartition, 2)))
	h.must(batch(false, past("2020", 2), past("2021", 3)))
	h.must(batch(true, past("2020", 2)))
	if a, _ := h.last.PastCount(5, "2020"); a != 2 || h.last.pastCounts(5) != 2 {
		t.Errorf("past partition 2020 has %d buckets and the table has %d past partitions, want 2 and 2", a,
			h.last.pastCounts(5))
	}
	h.mustReject(catalog.ErrInvalidTable, batch(false, past("2022", 2)), "did not create")
}

func (h *history) drop(names ...string) {
	h.t.Helper()
	h.must(catalog.DropPartitions{Table: "shop.orders", Specs: dt(names...)})
}

// pastCounts returns the number of past partitions that a table keeps.
func (s *State) pastCounts(table catalog.TableID) int {
	set, ok := tree.Get(&s.parts, table)
	if !ok {
		return 0
	}
	return tree.Len(&set.past)
}
