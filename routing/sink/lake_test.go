package sink

import (
	"errors"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testlayout"
	"github.com/stavedb/stave/routing"
)

// Buckets are checked against the partition's own count. An unknown partition and an out-of-range lake
// bucket cause errors.
func TestCheckLakeBucket(t *testing.T) {
	w := twoAndFour(t)
	l := w.Layout()
	for name, want := range map[string]int32{"p1": 2, "p2": 4} {
		if err := CheckLakeBucket(l, name, want-1); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if err := CheckLakeBucket(l, name, want); !errors.Is(err, ErrBucketRange) {
			t.Errorf("%s: %v", name, err)
		}
	}

	if err := CheckLakeBucket(l, "p1", 3); !errors.Is(err, ErrBucketRange) {
		t.Errorf("CheckLakeBucket(p1, 3) = %v, want ErrBucketRange", err)
	}
	if err := CheckLakeBucket(l, "p1", -1); !errors.Is(err, ErrBucketRange) {
		t.Errorf("CheckLakeBucket(p1, -1) = %v, want ErrBucketRange", err)
	}

	for _, name := range []string{"p3", ""} {
		if err := CheckLakeBucket(l, name, 0); !errors.Is(err, catalog.ErrPartitionNotExists) {
			t.Errorf("%q: %v", name, err)
		}
	}

	st := w.State()
	tab, _ := st.Table("d.t")
	own := *tab
	own.LegacyCount = catalog.Opt[int32]{}
	broken, err := routing.NewCompleteLayout(st.Incarnation(), st.Revision(), &own, []*catalog.Partition{
		{ID: 9, Table: tab.ID, Name: "p1", Legacy: true},
	}, nil)
	if err != nil {
		t.Fatal(err)
	}

	if err := CheckLakeBucket(broken, "p1", 0); !errors.Is(err, catalog.ErrStaleMetadata) {
		t.Errorf("CheckLakeBucket() with an unknown count: error = %v, want STALE_METADATA", err)
	}
	if _, err := broken.TableBuckets(); !errors.Is(err, catalog.ErrStaleMetadata) {
		t.Errorf("TableBuckets() with an unknown count: error = %v, want STALE_METADATA", err)
	}

	whole := *tab
	whole.PartitionKeys = nil
	whole.Buckets = 7
	flat, err := routing.NewLayout(st.Incarnation(), st.Revision(), &whole, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	if last, beyond := CheckLakeBucket(flat, "", 6), CheckLakeBucket(flat, "", 7); last != nil || beyond == nil {
		t.Errorf("buckets 6 and 7 of an unpartitioned table with 7 buckets: errors = %v and %v", last, beyond)
	}
}

// After a rescale, a lake writer uses the new count by default. Such a writer would corrupt an
// older partition, even if the partition's files have the right count or do not exist yet.
func TestCheckLakeWriter(t *testing.T) {
	l := twoAndFour(t).Layout()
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
		if err := CheckLakeWriter(l, tt.partition, tt.writer, tt.files); !errors.Is(err, tt.want) {
			t.Errorf("CheckLakeWriter(%q, %d, %v) = %v, want %v", tt.partition, tt.writer, tt.files, err, tt.want)
		}
	}
}

// If the bucket spec was changed in the lake, comparing bucket counts detects the change, even if
// every bucket ID exists in both the lake and the catalog.
func TestCheckLakeCount(t *testing.T) {
	w := twoAndFour(t)
	w.Must(catalog.RescaleTable{Table: "d.t", Buckets: 3})
	l := w.Layout()
	for name, own := range map[string]int32{"p1": 2, "p2": 4, "": 3} {
		if err := CheckLakeCount(l, name, own); err != nil {
			t.Errorf("%q: %v", name, err)
		}
		for _, other := range []int32{own - 1, own + 1, -1} {
			if err := CheckLakeCount(l, name, other); !errors.Is(err, ErrLakeCount) {
				t.Errorf("CheckLakeCount(%q, %d) with actual count %d = %v, want ErrLakeCount", name, other, own, err)
			}
		}
	}

	if err := CheckLakeCount(l, "p3", 3); !errors.Is(err, catalog.ErrPartitionNotExists) {
		t.Errorf("unknown partition: error = %v, want PARTITION_NOT_EXISTS", err)
	}

	w.Must(catalog.CreateTable{
		Table: "d.t2", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PartitionKeys: []string{"dt"},
	})

	keyless, err := testlayout.Of(w.State(), "d.t2")
	if err != nil {
		t.Fatal(err)
	}
	if err := CheckLakeCount(keyless, "", -1); err != nil {
		t.Errorf("CheckLakeCount() without a bucket key = %v, want nil", err)
	}
}

// twoAndFour returns a catalog in which partition p1 has 2 buckets and p2 has 4.
func twoAndFour(t *testing.T) *testlayout.Catalog {
	t.Helper()
	w := testlayout.New(t)
	w.Create("p1")
	w.Must(catalog.RescaleTable{Table: "d.t", Buckets: 4})
	w.Create("p2")
	return w
}
