package router

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

func TestRefreshBudget_AllowsBurstAndThenOnePerInterval(t *testing.T) {
	var b refreshBudget
	now := time.Now()
	for range futileRefreshBurst {
		wantEqual(t, "exhausted during the burst", b.isExhausted(now), false)
		b.spend(now)
	}
	b.spend(now)
	wantEqual(t, "exhausted after the burst", b.isExhausted(now.Add(futileRefreshInterval-1)), true)
	wantEqual(t, "exhausted after an interval", b.isExhausted(now.Add(futileRefreshInterval)), false)
}

// After a server reports a partition as dropped, a delayed response that was read before the drop
// does not bring the partition back.
func TestRouter_DroppedPartitionStaysEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, 2)
		f.must(createDTs("p1"))
		r := openRouter(t, f, Options{})
		sent := mustRoute(t, r, rowOf(3, "p1"))
		f.must(catalog.PutKV{Key: "a later revision"})
		got, err := f.ReadLayout(t.Context(), orders, []string{"p1"})
		if err != nil {
			t.Fatal(err)
		}

		late, err := routing.NewLayout(got.Incarnation, got.Revision, got.Table, got.Partitions, got.Servers)
		if err != nil {
			t.Fatal(err)
		}

		f.must(dropDTs("p1"))
		_, err = r.Retry(t.Context(), sent, 1, catalog.ErrPartitionNotExists)
		wantError(t, "dropped", err, catalog.ErrPartitionNotExists)
		r.layout.add(late, []string{"p1"}, r.layout.snapshot())
		_, err = r.Route(t.Context(), rowOf(3, "p1"), RowOptions{})
		wantError(t, "after the late response", err, catalog.ErrPartitionNotExists)
	})
}

func TestRouter_RefreshRecordsDropOfEvictedPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, r, route := cachedRoute(t, Options{})
		r.layout.invalidate(route)
		f.must(dropDTs("p"))
		reads := f.countReads()
		for range 2 {
			_, err := r.Retry(t.Context(), route, 1, catalog.ErrNotLeaderOrFollower)
			wantError(t, "Retry", err, catalog.ErrPartitionNotExists)
		}
		wantEqual(t, "layout reads", reads.Load(), 1)
	})
}

func TestRouter_RetryReloadsEvictedTable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, r, route := cachedRoute(t, Options{})
		before := r.layout.current.Load()
		r.layout.forget(route.Incarnation, route.Table)
		testkit.Must(r.Retry(t.Context(), route, 1, catalog.ErrNetwork))(t)

		r.layout.forget(route.Incarnation, route.Table)
		replacement := testkit.Must(r.findReplacement(t.Context(), before))(t)
		wantEqual(t, "table is replaced", replacement != nil, false)

		restored := testkit.Must(routing.NewLayout(catalog.Incarnation{Number: 9}, 1, before.Table(), nil, nil))(t)
		wantEqual(t, "restored table is the same", isSameTable(before, restored), false)
	})
}

// setCachedCount makes a router's cached partition have n buckets.
func setCachedCount(t *testing.T, f *fake, r *Router, name string, n int32) {
	t.Helper()
	st := f.state.Load()
	tab, _ := st.Table(orders)
	p, ok := st.Partition(tab.ID, name)
	if !ok {
		t.Fatal("no such partition")
	}

	wrong := *p
	wrong.Buckets = n
	l, err := routing.NewLayout(st.Incarnation(), st.Revision(), tab, []*catalog.Partition{&wrong}, nil)
	if err != nil {
		t.Fatal(err)
	}

	r.layout.add(l, []string{name}, r.layout.snapshot())
	f.must(catalog.PutKV{Key: "a later revision"})
}

// If the cached bucket count is too large, a route may refer to a nonexistent bucket. After
// UNKNOWN_TABLE_OR_BUCKET, the router refreshes the partition, and the request fails with a stale
// metadata error.
func TestRouter_StaleCountTooLarge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, 2)
		f.must(createDTs("p1"))
		r := openRouter(t, f, Options{})
		setCachedCount(t, f, r, "p1", 4)
		sent := mustRoute(t, r, rowOf(2, "p1"))
		if sent.Bucket != 2 || sent.Count != 4 {
			t.Fatalf("the route does not use the wrong count: %+v", sent)
		}

		_, err := r.Retry(t.Context(), sent, 1, catalog.ErrUnknownTableOrBucket)
		var stale *routing.StaleError
		if !errors.As(err, &stale) || stale.Sent != 4 || stale.Count != 2 {
			t.Fatalf("%v", err)
		}
		if out := mustRoute(t, r, rowOf(2, "p1")); out.Bucket != 0 || out.Count != 2 {
			t.Errorf("route after the refresh = %+v, want the actual bucket count 2", out)
		}
	})
}

// After STALE_METADATA, a request fails immediately and the next route is different. After
// NOT_LEADER_OR_FOLLOWER, a request is retried a limited number of times with its original bucket
// count.
func TestRouter_FailFastAndRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, 2)
		f.must(createDTs("p1"))
		r := openRouter(t, f, Options{Attempts: 4})
		setCachedCount(t, f, r, "p1", 4)
		row := rowOf(3, "p1")
		sent := mustRoute(t, r, row)
		start := time.Now()
		_, err := r.Retry(t.Context(), sent, 1, &routing.StaleError{})
		wantError(t, "stale", err, catalog.ErrStaleMetadata)
		if time.Since(start) != 0 {
			t.Errorf("Retry took %s to fail, want no delay", time.Since(start))
		}

		out := mustRoute(t, r, row)
		if out.Count != 2 || checkReroute(sent, out) != nil {
			t.Errorf("route after the refresh = %+v, want the actual bucket count 2", out)
		}

		n := f.countReads()
		for attempt := 1; attempt < 4; attempt++ {
			next, err := r.Retry(t.Context(), out, attempt, catalog.ErrNotLeaderOrFollower)
			if err != nil || next.BatchKey() != out.BatchKey() {
				t.Fatalf("attempt %d: Retry() = %+v, %v; want the same bucket and count", attempt, next, err)
			}
		}

		if n.Load() != 3 {
			t.Errorf("got %d refreshes, want 3", n.Load())
		}

		_, err = r.Retry(t.Context(), out, 4, catalog.ErrNotLeaderOrFollower)
		if !errors.Is(err, routing.ErrAttempts) || !errors.Is(err, catalog.ErrNotLeaderOrFollower) {
			t.Errorf("last attempt: error = %v, want ErrAttempts and NOT_LEADER_OR_FOLLOWER", err)
		}

		_, err = r.Retry(t.Context(), out, 1, catalog.ErrInvalidArgument)
		wantError(t, "final", err, catalog.ErrInvalidArgument)
		if next, err := r.Retry(t.Context(), out, 1, nil); err != nil || next != out {
			t.Errorf("Retry() with a nil cause = %+v, %v; want the same route", next, err)
		}

		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err = r.Retry(ctx, out, 1, catalog.ErrStorage); !errors.Is(err, context.Canceled) {
			t.Errorf("with a canceled context: error = %v, want context.Canceled", err)
		}
	})
}

// A thousand concurrent rejections for the same stale count cause few reads.
func TestRouter_ManyStale(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, 2)
		f.must(createDTs("p1"))
		r := openRouter(t, f, Options{})
		setCachedCount(t, f, r, "p1", 4)
		sent := mustRoute(t, r, rowOf(3, "p1"))
		n := f.countReads()
		for range 1000 {
			_, err := r.Retry(t.Context(), sent, 1, catalog.ErrStaleMetadata)
			wantError(t, "stale", err, catalog.ErrStaleMetadata)
			mustRoute(t, r, rowOf(3, "p1"))
		}

		if n.Load() != 1 {
			t.Errorf("got %d reads, want 1", n.Load())
		}
	})
}
