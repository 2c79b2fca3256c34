package router

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testlayout"
	"github.com/stavedb/stave/routing"
)

// ledBy returns a partition in which only the listed buckets have a leader.
func ledBy(t *testing.T, id catalog.PartitionID, count int32, led ...int32) *routing.LayoutPartition {
	buckets := make([]catalog.Bucket, count)
	for i := range buckets {
		buckets[i].Replicas = []catalog.ServerID{1}
		buckets[i].Leader = catalog.NoServer
		if slices.Contains(led, int32(i)) {
			buckets[i].Leader = 1
			buckets[i].ISR = []catalog.ServerID{1}
		}
	}

	l, err := routing.NewLayout(catalog.Incarnation{}, 1, testlayout.New(t).Layout().Table(), []*catalog.Partition{
		{ID: id, Name: "p", Buckets: count, Placement: catalog.NewPlacement(buckets)},
	}, nil)
	if err != nil {
		t.Fatal(err)
	}

	p, _ := l.PartitionByID(id)
	return p
}

func noRefresh(string) {}

func mustAssign(t *testing.T, a *assigners, p *routing.LayoutPartition) int32 {
	t.Helper()
	b, err := a.Bucket(p)
	if err != nil || b < 0 || b >= p.Count {
		t.Fatalf("Bucket() = %d, %v; want a bucket in range", b, err)
	}
	return b
}

// The number of tracked partitions stays within the limit.
func TestAssigners_Bounded(t *testing.T) {
	a := newAssigners(true, 1, noRefresh)
	for id := range catalog.PartitionID(assignerLimit.Get() + 10) {
		mustAssign(t, a, &routing.LayoutPartition{ID: id, Count: 1})
	}
	if n := len(a.mu.byID); n > assignerLimit.Get() {
		t.Errorf("got %d assigners, want at most assignerLimit", n)
	}
}

func TestAssigners_RecheckOncePerInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refreshes := 0
		a := newAssigners(false, 1, func(string) { refreshes++ })
		refreshesAfter := func(d time.Duration, p *routing.LayoutPartition) int {
			time.Sleep(d)
			mustAssign(t, a, p)
			return refreshes
		}

		degraded := ledBy(t, 1, 2, 0)
		healthy := ledBy(t, 1, 2, 0, 1)
		refreshesAfter(0, degraded)
		wantEqual(t, "refreshes before the interval", refreshesAfter(recheckInterval-1, degraded), 0)
		wantEqual(t, "refreshes", refreshesAfter(1, degraded), 1)
		wantEqual(t, "refreshes before the next interval", refreshesAfter(recheckInterval-1, degraded), 1)
		refreshesAfter(0, healthy)
		wantEqual(t, "refreshes after the recovery", refreshesAfter(2*recheckInterval, healthy), 1)
	})
}

func TestAssigners_RejectPartitionWithoutCount(t *testing.T) {
	for _, p := range []*routing.LayoutPartition{{}, {Count: 1, Err: catalog.ErrStaleMetadata}} {
		for _, roundRobin := range []bool{false, true} {
			a := newAssigners(roundRobin, 1, noRefresh)
			a.NewBatch(p, 0)
			if _, err := a.Bucket(p); err == nil {
				t.Errorf("Bucket(%+v) succeeded", p)
			}
		}
	}
	wantEqual(t, "only bucket", mustAssign(t, newAssigners(false, 1, noRefresh), ledBy(t, 1, 1, 0)), 0)
}

// A refreshed partition and a different partition each get fresh state.
func TestAssigners_ResetOnRefresh(t *testing.T) {
	a := newAssigners(false, 3, noRefresh)
	old := ledBy(t, 5, 4, 3)
	if b := mustAssign(t, a, old); b != 3 {
		t.Errorf("bucket = %d, want 3", b)
	}

	again := ledBy(t, 5, 4, 1)
	if b := mustAssign(t, a, again); b != 1 {
		t.Errorf("Bucket() = %d after a refresh, want a bucket chosen from the new metadata", b)
	}
	if b := mustAssign(t, a, ledBy(t, 6, 2, 0)); b != 0 {
		t.Errorf("bucket for another partition = %d, want 0", b)
	}
	if n := len(a.mu.byID); n != 2 {
		t.Errorf("got %d assigners, want 2", n)
	}

	a.Forget(5)
	if n := len(a.mu.byID); n != 1 {
		t.Errorf("got %d assigners, want 1", n)
	}

	mustAssign(t, a, ledBy(t, 7, 3)) // no bucket has a leader
	unknown := &routing.LayoutPartition{Err: catalog.ErrStaleMetadata}
	if _, err := a.Bucket(unknown); !errors.Is(err, catalog.ErrStaleMetadata) {
		t.Errorf("Bucket() with an unknown bucket count: error = %v, want STALE_METADATA", err)
	}
}

func TestAssigners_RoundRobinUsesBucketsWithLeaders(t *testing.T) {
	a := newAssigners(true, 7, noRefresh)
	p := ledBy(t, 5, 4, 0, 2, 3)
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
	a := newAssigners(false, 7, noRefresh)
	p := ledBy(t, 5, 4, 0, 2, 3)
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

	one := ledBy(t, 6, 4, 2)
	a.NewBatch(one, mustAssign(t, a, one))
	if b := mustAssign(t, a, one); b != 2 {
		t.Errorf("Bucket() = %d, want 2, which is the only bucket with a leader", b)
	}
}

// The bucket key determines a row's bucket. If the table has no bucket key, the assigner chooses
// the bucket.
func TestLayout_RouteAny(t *testing.T) {
	w := testlayout.New(t)
	w.Create("p")
	a := newAssigners(true, 1, noRefresh)
	keyed := w.Layout()
	want := w.Route(3, "p")
	for range 5 {
		if r, err := keyed.RouteAny(testlayout.Row(3, "p"), &routing.Scratch{}, a.Bucket); err != nil ||
			r.Bucket != want.Bucket {
			t.Errorf("%+v, %v", r, err)
		}
	}

	w.Must(catalog.CreateTable{
		Table: "d.log", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}}, Buckets: catalog.Some[int32](3),
	})

	l, err := testlayout.Of(w.State(), "d.log")
	if err != nil {
		t.Fatal(err)
	}

	seen := map[int32]bool{}
	for range 3 {
		r, err := l.RouteAny([]routing.Value{routing.Int(1)}, &routing.Scratch{}, a.Bucket)
		if err != nil || r.Count != 3 || r.Partition != routing.NoPartition {
			t.Fatalf("%+v, %v", r, err)
		}
		seen[r.Bucket] = true
	}

	if len(seen) != 3 {
		t.Errorf("assigned buckets = %v, want 3 distinct buckets", seen)
	}
}

func TestReassign_KeepsBucketOnlyWithinSameLayout(t *testing.T) {
	var r Router
	failed := routing.Route{Bucket: 3, Count: 4}
	wantEqual(t, "same count", r.reassign(failed, routing.Route{Bucket: 1, Count: 4}, true).Bucket, 3)
	wantEqual(t, "other count", r.reassign(failed, routing.Route{Bucket: 1, Count: 2}, true).Bucket, 1)
}

func TestRouter_EvictionDiscardsAssigner(t *testing.T) {
	cases := map[string]func(*fake, *Router, routing.Route){
		"rejected": func(_ *fake, r *Router, route routing.Route) { r.layout.invalidate(route) },
		"dropped":  func(_ *fake, r *Router, route routing.Route) { r.layout.dropPartition(route) },
		"not found": func(f *fake, r *Router, _ routing.Route) {
			f.must(dropDTs("p"))
			_, _ = r.finder.get(f.t.Context(), lookupKey{name: "p"}, laterLookup)
		},
	}
	for name, evict := range cases {
		synctest.Test(t, func(t *testing.T) {
			f, r, route := cachedRoute(t, Options{})
			mustAssign(t, r.layout.assign, route.In)
			evict(f, r, route)
			wantEqual(t, name+": assigners", len(r.layout.assign.mu.byID), 0)
		})
	}
}
