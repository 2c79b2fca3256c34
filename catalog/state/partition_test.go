package state

import (
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

func ageTable(path string, buckets int32) catalog.CreateTable {
	return catalog.CreateTable{
		Table: path, Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: "age", Type: "STRING"}},
		PartitionKeys: []string{"age"}, Buckets: catalog.Some(buckets),
	}
}

func age(v string) []catalog.PartitionSpec { return []catalog.PartitionSpec{{{Key: "age", Value: v}}} }

func names(s *State, id catalog.TableID, from string) []string {
	var out []string
	for p := range s.Partitions(id, from) {
		out = append(out, p.Name)
	}
	return out
}

// Partitions can be created, listed and dropped, with and without IfNotExists and IfExists.
func TestPartitions_CreateListDrop(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.must(ageTable("d.t", 3))
	id := h.table("d.t").ID
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: age("10")})
	eleven := h.must(catalog.CreatePartitions{Table: "d.t", Specs: age("11")})
	if d := cmp.Diff([]string{"10", "11"}, names(h.last, id, "")); d != "" {
		t.Error(d)
	}

	h.must(catalog.DropPartitions{Table: "d.t", Specs: age("10")})
	res := h.mustReject(catalog.ErrPartitionAlreadyExists, catalog.CreatePartitions{Table: "d.t", Specs: age("11")},
		"partition 'age=11' already exists for table d.t")
	if first := eleven.Partitions[0].First; res.Rejection.Existing != first {
		t.Errorf("duplicate creation reports ID %d, want %d", res.Rejection.Existing, first)
	}

	h.mustReject(catalog.ErrPartitionNotExists, catalog.DropPartitions{Table: "d.t", Specs: age("13")},
		"partition 'age=13' does not exist for table d.t")
	again := h.mustNotChange(catalog.CreatePartitions{Table: "d.t", Specs: age("11"), IfNotExists: true})
	if !cmp.Equal(again.Partitions, eleven.Partitions) || again.BucketCount != 3 {
		t.Errorf("repeated creation returned %+v, want IDs %v and 3 buckets", again, eleven.Partitions)
	}

	h.mustNotChange(catalog.DropPartitions{Table: "d.t", Specs: age("13"), IfExists: true})
	if d := cmp.Diff([]string{"11"}, names(h.last, id, "")); d != "" {
		t.Error(d)
	}

	d, ok := tree.Get(&h.last.droppedParts, 0)
	if !ok || d.Name != "10" || d.Buckets != 3 || d.DropTime != h.env.Wall || len(d.Pending) != 0 {
		t.Errorf("drop record = %+v (found: %v), want partition 10 with 3 buckets and no pending deletions", d, ok)
	}
}

// One invalid spec causes the whole command to be rejected.
func TestCreatePartitions_Atomic(t *testing.T) {
	h := newHistory(t)
	h.orders(2)
	h.create("shop.orders", "b")
	h.mustReject(catalog.ErrPartitionAlreadyExists,
		catalog.CreatePartitions{Table: "shop.orders", Specs: dt("a", "b", "c")})
	h.mustReject(catalog.ErrPartitionSpecInvalid, catalog.CreatePartitions{Table: "shop.orders", Specs: dt("a", "$")})
	h.mustReject(catalog.ErrInvalidArgument, catalog.CreatePartitions{Table: "shop.orders", Specs: dt("a", "a")},
		"duplicate")
	h.mustReject(catalog.ErrInvalidArgument, catalog.CreatePartitions{Table: "shop.orders"}, "0 partitions")
	h.mustReject(catalog.ErrPartitionNotExists, catalog.DropPartitions{Table: "shop.orders", Specs: dt("b", "z")})
	if next := h.last.Cluster().NextPartition; next != 1 {
		t.Errorf("rejected creations consumed IDs up to %d", next)
	}

	res := h.must(catalog.CreatePartitions{Table: "shop.orders", Specs: dt("a", "b", "c"), IfNotExists: true})
	if d := cmp.Diff([]catalog.IDRange{{First: 1, Count: 1}, {First: 0, Count: 1}, {First: 2, Count: 1}},
		res.Partitions); d != "" {
		t.Errorf("IDs in the order of the specs: -want +got\n%s", d)
	}
}

// Every invalid spec is rejected with the same error code as in Fluss.
func TestCreatePartitions_InvalidSpecs(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.must(ageTable("d.t", 1))
	h.must(plainTable("d.plain", 1))
	h.mustReject(catalog.ErrPartitionSpecInvalid, catalog.CreatePartitions{Table: "d.t", Specs: age("$10")}, "$10",
		"ASCII alphanumerics")
	h.mustReject(catalog.ErrPartitionSpecInvalid, catalog.CreatePartitions{Table: "d.t", Specs: age("__18")}, "__18",
		"reserved")
	h.mustReject(catalog.ErrPartitionSpecInvalid,
		catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "name", Value: "1"}}}},
		"does not contain partition key 'age'")
	h.mustReject(catalog.ErrPartitionSpecInvalid,
		catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{}}})
	h.mustReject(catalog.ErrTableNotPartitioned, catalog.CreatePartitions{Table: "d.plain", Specs: age("1")}, "d.plain")
	h.mustReject(catalog.ErrTableNotPartitioned, catalog.DropPartitions{Table: "d.plain", Specs: age("1")})
	h.mustReject(catalog.ErrTableNotExist, catalog.CreatePartitions{Table: "d.none", Specs: age("1")}, "d.none")
	h.mustReject(catalog.ErrTableNotExist, catalog.DropPartitions{Table: "d.none", Specs: age("1"), IfExists: true})
}

// With a limit of ten, the eleventh partition is rejected, even if many clients are creating
// partitions. Dropping a partition makes room for another.
func TestCreatePartitions_PartitionLimit(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.SetLimits{Limits: catalog.Limits{Partitions: 10}})
	h.orders(1)
	ok := 0
	for i := range 20 {
		res, _ := h.try(catalog.CreatePartitions{Table: "shop.orders", Specs: dt(itoa(int64(i)))})
		if res.Rejection.Code == catalog.Done {
			ok++
		}
	}

	if ok != 10 {
		t.Errorf("%d of 20 creators succeeded, want 10", ok)
	}

	h.mustReject(catalog.ErrPartitionMaxNum, catalog.CreatePartitions{Table: "shop.orders", Specs: dt("11")},
		"limit of 10 partitions")
	h.must(catalog.DropPartitions{Table: "shop.orders", Specs: dt("0")})
	h.mustReject(catalog.ErrPartitionMaxNum, catalog.CreatePartitions{Table: "shop.orders", Specs: dt("11", "12")})
	h.create("shop.orders", "11")
	h.mustNotChange(catalog.CreatePartitions{Table: "shop.orders", Specs: dt("11"), IfNotExists: true})
}

// A partition name joins the values in the order of the table's partition keys.
func TestPartitionName_MultipleKeys(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.must(catalog.CreateTable{
		Table: "d.t", Columns: []catalog.NewColumn{
			{Name: "id", Type: "INT"}, {Name: "pt", Type: "STRING"}, {Name: "hour", Type: "STRING"},
		},
		PartitionKeys: []string{"pt", "hour"},
	})

	for _, s := range [][2]string{{"2024", "11"}, {"2025", "11"}, {"2025", "10"}, {"2026", "11"}} {
		h.must(
			catalog.CreatePartitions{
				Table: "d.t",
				Specs: []catalog.PartitionSpec{{{Key: "hour", Value: s[1]}, {Key: "pt", Value: s[0]}}},
			},
		)
	}

	p := h.partition("d.t", "2025$11")
	if got := qualifiedName(h.table("d.t").PartitionKeys, p.Name); got != "pt=2025/hour=11" {
		t.Errorf("qualifiedName() = %q, want pt=2025/hour=11", got)
	}
	if d := cmp.Diff(catalog.PartitionSpec{{Key: "pt", Value: "2025"}, {Key: "hour", Value: "11"}},
		h.table("d.t").Spec(p)); d != "" {
		t.Error(d)
	}

	got := names(h.last, h.table("d.t").ID, "2025$")
	if i := slices.Index(got, "2026$11"); i != 2 {
		t.Errorf("partitions starting at 2025$ = %v, want 2026$11 at index 2", got)
	}
}

// The string forms of typed values are valid partition names.
func TestPartitionName_TypedValues(t *testing.T) {
	h := newHistory(t)
	h.orders(1)
	h.create("shop.orders", "2024-01-05", "03-25-45_678", "1020304050ff", "5_73", "1_0E10", "NaN", "2025-05-31-03-42-35_",
		"2025-05-31-03-42-35_4")
	h.mustReject(catalog.ErrPartitionSpecInvalid, catalog.CreatePartitions{Table: "shop.orders", Specs: dt("")},
		"empty string")
}

// A partition is treated as absent if the given ID is not its current ID.
func TestDropPartitions_IDs(t *testing.T) {
	h := newHistory(t)
	h.orders(1)
	h.create("shop.orders", "a", "b")
	h.must(ordersTable("shop.other", 1))
	h.create("shop.other", "x")
	h.mustReject(catalog.ErrPartitionNotExists,
		catalog.DropPartitions{Table: "shop.orders", Specs: dt("a"), IDs: []catalog.PartitionID{1}}, "dt=a", "ID 1")
	h.mustReject(catalog.ErrPartitionNotExists,
		catalog.DropPartitions{Table: "shop.orders", IDs: []catalog.PartitionID{2}})
	h.mustReject(catalog.ErrInvalidArgument,
		catalog.DropPartitions{Table: "shop.orders", Specs: dt("a", "b"), IDs: []catalog.PartitionID{0}})
	h.mustReject(catalog.ErrInvalidArgument, catalog.DropPartitions{Table: "shop.orders"})
	h.mustNotChange(
		catalog.DropPartitions{Table: "shop.orders", Specs: dt("a"), IDs: []catalog.PartitionID{7}, IfExists: true},
	)
	res := h.must(catalog.DropPartitions{Table: "shop.orders", IDs: []catalog.PartitionID{1, 0, 1}})
	if d := cmp.Diff([]catalog.IDRange{{First: 1, Count: 1}, {First: 0, Count: 1}}, res.Partitions); d != "" {
		t.Error(d)
	}

	h.create("shop.orders", "a")
	h.mustReject(catalog.ErrPartitionNotExists,
		catalog.DropPartitions{Table: "shop.orders", Specs: dt("a"), IDs: []catalog.PartitionID{0}})
	h.must(catalog.DropPartitions{Table: "shop.orders", Specs: dt("a"), IDs: []catalog.PartitionID{3}})
}
