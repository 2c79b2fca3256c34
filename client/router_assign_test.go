package client

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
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

// keylessTable is a table without a bucket key that has six buckets of three replicas.
type keylessTable struct {
	*fake
	router *Router
}

// addLocalServers registers three tablet servers with local storage.
func (f *fake) addLocalServers() *fake {
	f.t.Helper()
	for id := range catalog.ServerID(3) {
		server := registered(id)
		server.Storage = catalog.StorageLocal
		f.must(server)
	}
	return f
}

// withKeylessTables runs a test on an unpartitioned table, and on a table with one partition.
func withKeylessTables(t *testing.T, test func(*testing.T, keylessTable)) {
	t.Helper()
	for name, keys := range map[string][]string{"unpartitioned": nil, "partitioned": {"dt"}} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := newFake(t, 1).addLocalServers()
				f.must(catalog.CreateDatabase{Name: "shop"}, catalog.CreateTable{
					Table: orders, Columns: createOrders(6).Columns, PartitionKeys: keys, Buckets: catalog.Some[int32](6),
					ReplicationFactor: 3,
				})
				r := openRouter(t, f.client(), RouterOptions{})
				mustRoute(t, r, rowOf(1, "p"), CreatePartition())
				test(t, keylessTable{f, r})
			})
		})
	}
}

// bucket returns the current state of a bucket.
func (k keylessTable) bucket(id int32) (ref catalog.BucketRef, b catalog.Bucket) {
	k.locked(func() {
		table, _ := k.state.Table(orders)
		ref = catalog.BucketRef{Table: table.ID, Bucket: catalog.BucketID(id)}
		placement := table.Placement
		if p, ok := k.state.Partition(table.ID, "p"); ok {
			ref.Partition = catalog.Some(p.ID)
			placement = p.Placement
		}
		b = placement.Bucket(int(id))
	})
	return ref, b
}

// resizeISR sets the ISR of a bucket to its first n replicas.
func (k keylessTable) resizeISR(id int32, n int) {
	k.t.Helper()
	incarnationOf := func(id catalog.ServerID) (in catalog.ServerIncarnation) {
		k.locked(func() {
			server, _ := k.state.Server(id)
			in = server.Incarnation
		})
		return in
	}

	ref, b := k.bucket(id)
	change := syscmd.ISRChange{
		Bucket: ref, LeaderEpoch: b.LeaderEpoch, BucketEpoch: b.BucketEpoch, Coordinator: b.CoordinatorEpoch,
		ISR: b.Replicas[:n],
	}
	for _, member := range change.ISR {
		if !slices.Contains(b.ISR, member) {
			change.Added = append(change.Added, catalog.Lease{ID: member, Incarnation: incarnationOf(member)})
		}
	}

	k.must(syscmd.AdjustISR{Server: b.Leader, Incarnation: incarnationOf(b.Leader), Changes: []syscmd.ISRChange{change}})
	if _, after := k.bucket(id); len(after.ISR) != n {
		k.t.Fatalf("the ISR of bucket %d is %v, want %d members", id, after.ISR, n)
	}
}

// write sends rows to servers that enforce the minimum ISR. It returns the number of stored rows
// per bucket, and the number of rejections.
func (k keylessTable) write(rows int) (stored []int, rejected int) {
	k.t.Helper()
	stored = make([]int, 6)
	send := func(_ context.Context, r routing.Route) error {
		if _, b := k.bucket(r.Bucket); len(b.ISR) < int(b.MinISR) {
			rejected++
			return catalog.ErrNotEnoughReplicas
		}
		stored[r.Bucket]++
		return nil
	}

	for range rows {
		if err := k.router.Do(k.t.Context(), rowOf(1, "p"), send); err != nil {
			k.t.Fatal(err)
		}
	}
	return stored, rejected
}

func (k keylessTable) wantSpread(want ...int) {
	k.t.Helper()
	rows := 0
	for _, n := range want {
		rows += n
	}
	if stored, rejected := k.write(rows); !slices.Equal(stored, want) || rejected > 0 {
		k.t.Errorf("rows per bucket = %v after %d rejections, want %v and no rejection", stored, rejected, want)
	}
}

func TestRouterDo_SpreadsKeylessRows(t *testing.T) {
	withKeylessTables(t, func(_ *testing.T, k keylessTable) {
		k.wantSpread(1000, 1000, 1000, 1000, 1000, 1000)
	})
}

func TestRouterDo_AvoidsBucketBelowMinISRUntilItRecovers(t *testing.T) {
	withKeylessTables(t, func(t *testing.T, k keylessTable) {
		k.resizeISR(1, 2) // under-replicated, but writable
		k.resizeISR(2, 1)
		if _, rejected := k.write(60); rejected != 1 {
			t.Errorf("got %d rejections, want 1", rejected)
		}
		k.wantSpread(10, 10, 0, 10, 10, 10)

		k.resizeISR(2, 3)
		time.Sleep(recheckInterval)
		k.write(1)
		synctest.Wait()
		k.wantSpread(10, 10, 10, 10, 10, 10)

		n := k.traffic()
		time.Sleep(recheckInterval)
		k.write(1)
		synctest.Wait()
		if got := n.layouts.Load(); got != 0 {
			t.Errorf("got %d reads of a healthy partition, want none", got)
		}
	})
}

// Rows do not wait for the refresh of a partially available partition, and cause few of them.
func TestRouterDo_RechecksInBackground(t *testing.T) {
	withKeylessTables(t, func(t *testing.T, k keylessTable) {
		k.resizeISR(2, 1)
		k.write(6)

		n := k.traffic()
		time.Sleep(recheckInterval)
		for range 10 {
			k.wantSpread(1, 1, 0, 1, 1, 1)
			synctest.Wait()
		}
		if got := n.layouts.Load(); got != 1 {
			t.Errorf("got %d reads in one interval, want 1", got)
		}

		k.hook(func(*fakeNode, any) error { return errDown }, nil)
		time.Sleep(recheckInterval)
		k.wantSpread(10, 10, 0, 10, 10, 10)
	})
}

// A row moves to another bucket only if no earlier attempt may have stored it, because a server can
// only detect duplicates within a bucket.
func TestRouterDo_KeylessRetry(t *testing.T) {
	refused := &net.OpError{Op: "dial", Err: errors.New("refused")}
	for name, tc := range map[string]struct {
		failures []error
		moves    bool
	}{
		"not the leader":          {[]error{catalog.ErrNotLeaderOrFollower}, true},
		"connection refused":      {[]error{refused}, true},
		"backpressure":            {[]error{catalog.ErrStorageBackpressure}, true},
		"unknown outcome":         {[]error{io.EOF}, false},
		"rejected after unknown":  {[]error{io.EOF, refused, catalog.ErrNotEnoughReplicas}, false},
		"rerouted after unknown":  {[]error{io.EOF, catalog.ErrTableNotExist, catalog.ErrTableNotExist}, false},
		"appended but not stable": {[]error{catalog.ErrNotEnoughReplicasAfterAppend}, false},
	} {
		t.Run(name, func(t *testing.T) {
			withKeylessTables(t, func(t *testing.T, k keylessTable) {
				var buckets []int32
				err := k.router.Do(t.Context(), rowOf(1, "p"), func(_ context.Context, r routing.Route) error {
					buckets = append(buckets, r.Bucket)
					if len(buckets) > len(tc.failures) {
						return nil
					}
					k.write(5) // other rows bring the rotation back to the failed bucket
					return tc.failures[len(buckets)-1]
				}, Idempotent())

				moved := slices.Min(buckets) != slices.Max(buckets)
				if err != nil || moved != tc.moves {
					t.Errorf("Do() = %v with buckets %v, want moved = %t", err, buckets, tc.moves)
				}
			})
		})
	}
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

func TestAssigners_RecheckOncePerInterval(t *testing.T) {
	inBubble(t, func(t *testing.T) {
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

func TestRouter_NewBatchSwitchesBucket(t *testing.T) {
	withKeylessTables(t, func(t *testing.T, k keylessTable) {
		full := mustRoute(t, k.router, rowOf(1, "p"))
		k.router.NewBatch(routing.Route{})
		wantEqual(t, "bucket", mustRoute(t, k.router, rowOf(2, "p")).Bucket, full.Bucket)

		k.router.NewBatch(full)
		wantEqual(t, "same bucket after a full batch", mustRoute(t, k.router, rowOf(3, "p")).Bucket == full.Bucket, false)
	})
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
		inBubble(t, func(t *testing.T) {
			f, r, route := cachedRoute(t, RouterOptions{})
			mustAssign(t, r.layout.assign, route.In)
			evict(f, r, route)
			wantEqual(t, name+": assigners", len(r.layout.assign.mu.byID), 0)
		})
	}
}

func TestReassign_KeepsBucketOnlyWithinSameLayout(t *testing.T) {
	var r Router
	failed := routing.Route{Bucket: 3, Count: 4}
	wantEqual(t, "same count", r.reassign(failed, routing.Route{Bucket: 1, Count: 4}, true).Bucket, 3)
	wantEqual(t, "other count", r.reassign(failed, routing.Route{Bucket: 1, Count: 2}, true).Bucket, 1)
}
