package routing

import (
	"cmp"
	"errors"
	"testing"

	"github.com/stavedb/stave/catalog"
)

// twoAndFour returns a catalog in which partition p1 has 2 buckets and p2 has 4.
func twoAndFour(t *testing.T) *testCatalog {
	t.Helper()
	w := newTestCatalog(t)
	w.create("p1")
	w.must(catalog.RescaleTable{Table: "d.t", Buckets: 4})
	w.create("p2")
	return w
}

// Enumeration uses each partition's own bucket count, and fails for an incomplete layout.
func TestLayout_Enumerate(t *testing.T) {
	w := twoAndFour(t)
	all, err := w.layout().TableBuckets()
	if err != nil || len(all) != 6 {
		t.Errorf("%v, %v", all, err)
	}

	per := map[catalog.PartitionID]int{}
	for _, b := range all {
		per[b.Partition]++
	}

	l := w.layout()
	for name, want := range map[string]int{"p1": 2, "p2": 4} {
		if p, _ := l.Partition(name); per[p.ID] != want {
			t.Errorf("partition %s has the wrong number of buckets: %d", name, per[p.ID])
		}
	}

	if _, err := w.partial("p1", "p2").TableBuckets(); !errors.Is(err, ErrPartialLayout) {
		t.Errorf("TableBuckets() on a partial layout: error = %v, want ErrPartialLayout", err)
	}
}

// Buckets sort by table ID, partition ID and bucket ID. The test also checks their String form.
func TestTableBucket_CompareAndString(t *testing.T) {
	sorted := []TableBucket{
		{Table: 1, Partition: NoPartition, Bucket: 5},
		{Table: 1, Partition: 0, Bucket: 4},
		{Table: 1, Partition: 2, Bucket: 0},
		{Table: 1, Partition: 2, Bucket: 1},
		{Table: 2, Partition: 0},
	}

	for i, a := range sorted {
		for j, b := range sorted {
			if got := a.Compare(b); got != cmp.Compare(i, j) {
				t.Errorf("Compare(%s, %s) = %d, which is the wrong order", a, b, got)
			}
		}
	}

	if got := sorted[0].String(); got != "table 1 bucket 5" {
		t.Errorf("%q", got)
	}
}
