package sizing

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

func TestPack_IsPrecise(t *testing.T) {
	if got := pack(Unknown).bytes(); got != Unknown {
		t.Errorf("an unknown size became %d", got)
	}
	if got := pack(math.MaxInt64).bytes(); got != 1<<62 {
		t.Errorf("the largest size became %d", got)
	}
	for bytes := range int64(2049) {
		if got := pack(bytes).bytes(); got != bytes {
			t.Fatalf("%d became %d", bytes, got)
		}
	}

	rapid.Check(t, func(t *rapid.T) {
		bytes := rapid.Int64Range(1, 1<<62).Draw(t, "bytes")
		if got := pack(bytes).bytes(); math.Abs(float64(got-bytes)) > 0.0005*float64(bytes) {
			t.Fatalf("%d became %d", bytes, got)
		}
	})
}

func (c *testCatalog) wantSizes(o catalog.ObjectRef, want ...int64) {
	c.t.Helper()
	if got := c.view().Buckets(o); !slices.Equal(got, want) {
		c.t.Fatalf("%s has the sizes %v, want %v", o, got, want)
	}
}

func TestSizes_TellUnknownFromEmpty(t *testing.T) {
	c := newTestCatalog(t, nil)
	o := catalog.ObjectRef{Table: c.table().ID}
	c.wantSizes(o, Unknown, Unknown, Unknown, Unknown)

	c.report(o, 0, 7, Unknown)
	c.wantSizes(o, 0, 7, Unknown, Unknown)
	want := Totals{KnownBuckets: 2, UnknownBuckets: 2, KnownBytes: 7, LargestBytes: 7}
	if got := c.view().Totals(c.table()); got != want {
		t.Errorf("totals = %+v, want %+v", got, want)
	}
}

func TestSizes_IgnoreObsoleteReports(t *testing.T) {
	c := newTestCatalog(t, nil)
	o := catalog.ObjectRef{Table: c.table().ID}
	for name, change := range map[string]func(*Report){
		"an earlier report":      func(r *Report) { r.Sequence -= 2 },
		"another leader epoch":   func(r *Report) { r.Buckets[0].LeaderEpoch++ },
		"another registration":   func(r *Report) { r.Lease.Incarnation++ },
		"a follower":             func(r *Report) { r.Lease = c.reportOf(o.Bucket(1), 0).Lease },
		"a bucket out of range":  func(r *Report) { r.Buckets[0].Bucket.Bucket = 4 },
		"a negative bucket":      func(r *Report) { r.Buckets[0].Bucket.Bucket = -1 },
		"a table that is absent": func(r *Report) { r.Buckets[0].Bucket.Table++ },
	} {
		c.report(o, 100)
		r := c.reportOf(o.Bucket(0), 0)
		change(&r)
		c.sizes.Record(c.st, r)
		if got := c.view().Buckets(o)[0]; got != 100 {
			t.Errorf("%s changed the size to %d", name, got)
		}
	}
}

// A server that restarts may have become one that reports nothing, while its buckets keep growing.
func TestSizes_EndWithTheirServer(t *testing.T) {
	c := newTestCatalog(t, nil, catalog.PropReplication+"=1")
	o := catalog.ObjectRef{Table: c.table().ID}
	c.report(o, 1, 2, 3, 4)

	leader, _ := c.table().Placement.Leader(1)
	c.register(leader)
	c.wantSizes(o, 1, Unknown, 3, 4)

	c.report(o, 1, 5)
	c.wantSizes(o, 1, 5, 3, 4)
}

func TestSizes_PruneOnlyDroppedObjects(t *testing.T) {
	c := newTestCatalog(t, []string{"p"})
	var objects []catalog.ObjectRef
	for i := range 3 * pageSlots {
		objects = append(objects, c.create(fmt.Sprint("p", i)))
	}
	for i, o := range slices.Backward(objects) { // later reports move the earlier ones within a page
		c.report(o, int64(i), 1, 2, 3)
	}

	isKept := func(i int) bool { return i < pageSlots/2 && i%3 == 0 }
	for i, o := range objects {
		if !isKept(i) {
			c.must(catalog.DropPartitions{Table: path, IDs: []catalog.PartitionID{o.Partition.V}})
		}
	}
	c.sizes.Prune(func() *state.State { return c.st })

	for i, o := range objects {
		if isKept(i) {
			c.wantSizes(o, int64(i), 1, 2, 3)
		}
	}
	if pages := len(c.sizes.pages); pages != 1 || c.sizes.objects != c.st.Counts().Partitions {
		t.Errorf("%d pages with %d objects are left, want 1 with %d", pages, c.sizes.objects, c.st.Counts().Partitions)
	}
}
