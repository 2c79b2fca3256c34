package routing

import (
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

// BucketCount returns the partition's own count. An unknown partition and an out-of-range lake
// bucket cause errors.
func TestLayout_CheckLakeBucket(t *testing.T) {
	w := twoAndFour(t)
	l := w.layout()
	for name, want := range map[string]int32{"p1": 2, "p2": 4} {
		if n, err := l.BucketCount(name); err != nil || n != want {
			t.Errorf("%s: %d, %v", name, n, err)
		}
		if err := l.CheckLakeBucket(name, want-1); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if err := l.CheckLakeBucket(name, want); !errors.Is(err, ErrBucketRange) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if err := l.CheckLakeBucket("p1", 3); !errors.Is(err, ErrBucketRange) {
		t.Errorf("CheckLakeBucket(p1, 3) = %v, want ErrBucketRange", err)
	}
	if err := l.CheckLakeBucket("p1", -1); !errors.Is(err, ErrBucketRange) {
		t.Errorf("CheckLakeBucket(p1, -1) = %v, want ErrBucketRange", err)
	}
	for _, name := range []string{"p3", ""} {
		if _, err := l.BucketCount(name); !errors.Is(err, catalog.ErrPartitionNotExists) {
			t.Errorf("%q: %v", name, err)
		}
	}
	st := w.b.Publish()
	tab, _ := st.Table("d.t")
	own := *tab
	own.LegacyCount = catalog.Opt[int32]{}
	broken, err := NewCompleteLayout(st.Incarnation(), st.Revision(), &own, []*catalog.Partition{
		{ID: 9, Table: tab.ID, Name: "p1", Legacy: true},
	}, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := broken.BucketCount("p1"); !errors.Is(err, catalog.ErrStaleMetadata) {
		t.Errorf("BucketCount() with an unknown count: error = %v, want STALE_METADATA", err)
	}
	if _, err := broken.Enumerate(); !errors.Is(err, catalog.ErrStaleMetadata) {
		t.Errorf("Enumerate() with an unknown count: error = %v, want STALE_METADATA", err)
	}
	whole := *tab
	whole.PartitionKeys, whole.Buckets = nil, 7
	flat, err := NewLayout(st.Incarnation(), st.Revision(), &whole, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	if n, err := flat.BucketCount(""); err != nil || n != 7 {
		t.Errorf("BucketCount() of an unpartitioned table = %d, %v; want 7", n, err)
	}
}

// After a rescale, a lake writer uses the new count by default. Such a writer would corrupt an
// older partition, even if the partition's files have the right count or do not exist yet.
func TestLayout_CheckLakeWriter(t *testing.T) {
	l := twoAndFour(t).layout()
	for _, tt := range []struct {
		partition string
		writer    int32
		files     []int32
		want      error
	}{
		{"p1", 2, nil, nil},
		{"p1", 2, []int32{2, 2}, nil},
		{"p2", 4, []int32{4}, nil},
		{"p1", 4, []int32{2}, ErrLakeCount},
		{"p1", 4, nil, ErrLakeCount},
		{"p1", 2, []int32{2, 4}, ErrLakeCount},
		{"p3", 4, nil, catalog.ErrPartitionNotExists},
		{"", 4, nil, catalog.ErrPartitionNotExists},
	} {
		if err := l.CheckLakeWriter(tt.partition, tt.writer, tt.files); !errors.Is(err, tt.want) {
			t.Errorf("CheckLakeWriter(%q, %d, %v) = %v, want %v", tt.partition, tt.writer, tt.files, err, tt.want)
		}
	}
}

// If the bucket spec was changed in the lake, comparing bucket counts detects the change, even if
// every bucket ID exists in both the lake and the catalog.
func TestLayout_CheckLakeCount(t *testing.T) {
	w := twoAndFour(t)
	w.must(catalog.RescaleTable{Table: "d.t", Buckets: 3})
	l := w.layout()
	for name, own := range map[string]int32{"p1": 2, "p2": 4, "": 3} {
		if err := l.CheckLakeCount(name, own); err != nil {
			t.Errorf("%q: %v", name, err)
		}
		for _, other := range []int32{own - 1, own + 1, -1} {
			if err := l.CheckLakeCount(name, other); !errors.Is(err, ErrLakeCount) {
				t.Errorf("CheckLakeCount(%q, %d) with actual count %d = %v, want ErrLakeCount", name, other, own, err)
			}
		}
	}
	if err := l.CheckLakeCount("p3", 3); !errors.Is(err, catalog.ErrPartitionNotExists) {
		t.Errorf("unknown partition: error = %v, want PARTITION_NOT_EXISTS", err)
	}
	w.must(catalog.CreateTable{
		Table: "d.t2", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PartitionKeys: []string{"dt"},
	})
	keyless, err := layoutOf(w.b.Publish(), "d.t2")
	if err != nil {
		t.Fatal(err)
	}
	if err := keyless.CheckLakeCount("", -1); err != nil {
		t.Errorf("CheckLakeCount() without a bucket key = %v, want nil", err)
	}
}
