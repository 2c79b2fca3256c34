package routing

import (
	"errors"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
)

// ledBy returns a partition in which only the listed buckets have a leader.
func ledBy(id catalog.PartitionID, count int32, led ...int32) *LayoutPartition {
	p := &LayoutPartition{ID: id, Count: count, leaders: make([]Leader, count)}
	for i := range p.leaders {
		p.leaders[i].Server = catalog.NoServer
		if slices.Contains(led, int32(i)) {
			p.leaders[i].Server = 1
		}
	}
	return p
}

func mustAssign(t *testing.T, a *Assigners, p *LayoutPartition) int32 {
	t.Helper()
	b, err := a.Bucket(p)
	if err != nil || b < 0 || b >= p.Count {
		t.Fatalf("Bucket() = %d, %v; want a bucket in range", b, err)
	}
	return b
}

func TestAssigners_RoundRobinUsesBucketsWithLeaders(t *testing.T) {
	a, p := NewAssigners(RoundRobin, 7), ledBy(5, 4, 0, 2, 3)
	var got []int32
	for range 6 {
		got = append(got, mustAssign(t, a, p))
	}
	if !slices.Equal(got[:3], got[3:]) || slices.Contains(got, 1) ||
		len(slices.Compact(slices.Sorted(slices.Values(got)))) != 3 {
		t.Errorf("assigned buckets = %v, want 3 distinct buckets", got)
	}
}

// Sticky mode switches buckets once per batch, even if several callers report the same full batch.
func TestAssigners_StickySwitchesOncePerBatch(t *testing.T) {
	a, p := NewAssigners(Sticky, 7), ledBy(5, 4, 0, 2, 3)
	for range 20 {
		first := mustAssign(t, a, p)
		for range 5 {
			if b := mustAssign(t, a, p); b != first || b == 1 {
				t.Fatalf("Bucket() = %d while the batch for bucket %d is open, want the open batch's bucket, "+
					"which must have a leader", b, first)
			}
		}
		a.NewBatch(p, first)
		second := mustAssign(t, a, p)
		a.NewBatch(p, first)
		if b := mustAssign(t, a, p); second == first || b != second {
			t.Fatalf("after the batch for bucket %d was full: got bucket %d and then %d, want the same new bucket twice", first,
				second, b)
		}
	}
	one := ledBy(6, 4, 2)
	a.NewBatch(one, mustAssign(t, a, one))
	if b := mustAssign(t, a, one); b != 2 {
		t.Errorf("Bucket() = %d, want 2, which is the only bucket with a leader", b)
	}
}

// A refreshed partition and a different partition each get fresh state.
func TestAssigners_ResetOnRefresh(t *testing.T) {
	a := NewAssigners(Sticky, 3)
	old := ledBy(5, 4, 3)
	if b := mustAssign(t, a, old); b != 3 {
		t.Errorf("bucket = %d, want 3", b)
	}
	again := ledBy(5, 4, 1)
	if b := mustAssign(t, a, again); b != 1 {
		t.Errorf("Bucket() = %d after a refresh, want a bucket chosen from the new metadata", b)
	}
	if b := mustAssign(t, a, ledBy(6, 2, 0)); b != 0 {
		t.Errorf("bucket for another partition = %d, want 0", b)
	}
	if n := len(a.mu.byID); n != 2 {
		t.Errorf("got %d assigners, want 2", n)
	}
	a.Forget(5)
	if n := len(a.mu.byID); n != 1 {
		t.Errorf("got %d assigners, want 1", n)
	}
	mustAssign(t, a, ledBy(7, 3)) // no bucket has a leader
	if _, err := a.Bucket(&LayoutPartition{Err: catalog.ErrStaleMetadata}); !errors.Is(err, catalog.ErrStaleMetadata) {
		t.Errorf("Bucket() with an unknown bucket count: error = %v, want STALE_METADATA", err)
	}
}

// The number of tracked partitions stays within the limit.
func TestAssigners_Bounded(t *testing.T) {
	a := NewAssigners(RoundRobin, 1)
	for id := range catalog.PartitionID(assignerLimit + 10) {
		mustAssign(t, a, &LayoutPartition{ID: id, Count: 1})
	}
	if n := len(a.mu.byID); n > assignerLimit {
		t.Errorf("got %d assigners, want at most assignerLimit", n)
	}
}

// The bucket key determines a row's bucket. If the table has no bucket key, the assigner chooses
// the bucket.
func TestLayout_RouteAny(t *testing.T) {
	w := newTestCatalog(t)
	w.create("p")
	a := NewAssigners(RoundRobin, 1)
	keyed := w.layout()
	want := w.route(3, "p")
	for range 5 {
		if r, err := keyed.RouteAny(row(3, "p"), &Scratch{}, a); err != nil || r.Bucket != want.Bucket {
			t.Errorf("%+v, %v", r, err)
		}
	}
	w.must(catalog.CreateTable{
		Table: "d.log", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}}, Buckets: catalog.Some[int32](3),
	})
	l, err := layoutOf(w.b.Publish(), "d.log")
	if err != nil {
		t.Fatal(err)
	}
	seen := map[int32]bool{}
	for range 3 {
		r, err := l.RouteAny([]Value{Int(1)}, &Scratch{}, a)
		if err != nil || r.Count != 3 || r.Partition != NoPartition {
			t.Fatalf("%+v, %v", r, err)
		}
		seen[r.Bucket] = true
	}
	if len(seen) != 3 {
		t.Errorf("assigned buckets = %v, want 3 distinct buckets", seen)
	}
}
