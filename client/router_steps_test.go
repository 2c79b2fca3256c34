package client

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testlayout"
	"github.com/stavedb/stave/routing"
)

// cachedRoute returns a router for a table with 4 buckets, and a route to its partition p.
func cachedRoute(t *testing.T, o RouterOptions) (*fake, *Router, routing.Route) {
	f := newFake(t, 1).addLocalServers().keyed(4)
	f.must(createDTs("p"))
	r := openRouter(t, f.client(), o)
	return f, r, mustRoute(t, r, rowOf(1, "p"))
}

func TestRouterLayout_EvictsOnlyWhatRouteRefersTo(t *testing.T) {
	type eviction = func(*routerLayout, routing.Route)
	invalidate := (*routerLayout).invalidate
	drop := (*routerLayout).dropPartition
	forget := func(l *routerLayout, r routing.Route) { l.forget(r.Incarnation, r.Table) }
	same := func(*routing.Route) {}
	cases := map[string]struct {
		evict    eviction
		change   func(*routing.Route)
		isCached bool
	}{
		"rejected route":          {invalidate, same, false},
		"route with an old count": {invalidate, func(r *routing.Route) { r.Count++ }, true},
		"other partition":         {invalidate, func(r *routing.Route) { r.Partition++ }, true},
		"other table":             {invalidate, func(r *routing.Route) { r.Table++ }, true},
		"dropped partition":       {drop, same, false},
		"drop in old incarnation": {drop, func(r *routing.Route) { r.Incarnation.Number-- }, true},
		"missing table":           {forget, same, false},
		"other missing table":     {forget, func(r *routing.Route) { r.Table++ }, true},
		"failed leader":           {(*routerLayout).forgetLeader, same, false},
		"leader of a single table": {
			(*routerLayout).forgetLeader,
			func(r *routing.Route) { r.Partition = routing.NoPartition },
			false,
		},
	}
	for name, tt := range cases {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				_, r, route := cachedRoute(t, RouterOptions{})
				tt.change(&route)
				tt.evict(&r.layout, route)
				wantEqual(t, "cached", canRouteTo(r.layout.current.Load(), "p"), tt.isCached)
			})
		})
	}
}

func TestRouterLayout_PrefersCachedPartitionWithSameCount(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, r, route := cachedRoute(t, RouterOptions{})
		cached := route.In
		route.In = new(*cached)
		wantEqual(t, "same count", r.layout.latestPartition(route) == cached, true)

		for _, change := range []func(*routing.Route){
			func(r *routing.Route) { r.Count++ },
			func(r *routing.Route) { r.Partition++ },
			func(r *routing.Route) { r.Table++ },
			func(r *routing.Route) { r.Incarnation.Number++ },
		} {
			other := route
			change(&other)
			wantEqual(t, "own partition", r.layout.latestPartition(other) == route.In, true)
			wantEqual(t, "same buckets", hasSameBuckets(route, other), false)
		}
	})
}

func TestRouter_RefreshRecordsDropOfEvictedPartition(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f, r, route := cachedRoute(t, RouterOptions{})
		r.layout.invalidate(route)
		f.must(dropDTs("p"))
		traffic := f.traffic()
		for range 2 {
			_, err := r.Retry(t.Context(), route, 1, catalog.ErrNotLeaderOrFollower)
			wantCode(t, "Retry", err, catalog.ErrPartitionNotExists)
		}
		wantEqual(t, "layout reads", traffic.layouts.Load(), 1)
	})
}

func TestRouter_RetryWaitsUnlessLeaderIsNew(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f, r, route := cachedRoute(t, RouterOptions{Attempts: 9})
		waits := func(cause error) bool {
			start := time.Now()
			testkit.Must(r.Retry(t.Context(), route, 8, cause))(t)
			return time.Since(start) >= maxRetryPause/2
		}
		wantEqual(t, "waits after a success", waits(nil), false)
		wantEqual(t, "waits for the same leader", waits(catalog.ErrNotLeaderOrFollower), true)

		leader, _ := route.Leader()
		f.must(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(leader.Server)})
		wantEqual(t, "waits for a new leader", waits(catalog.ErrNotLeaderOrFollower), false)
		wantEqual(t, "waits for storage", waits(catalog.ErrStorage), true)

		_, err := r.Retry(t.Context(), route, 9, catalog.ErrStorage)
		wantError(t, "last attempt", err, routing.ErrAttempts)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		_, err = r.Retry(ctx, route, 1, catalog.ErrStorage)
		wantError(t, "canceled backoff", err, context.Canceled)
	})
}

func TestRouter_BlockedRequestIsCanceledOnlyIfLeaderIsGone(t *testing.T) {
	cases := map[string]struct {
		change func(*fake, *Router)
		want   error
	}{
		"nothing":             {func(*fake, *Router) {}, nil},
		"cluster is down":     {func(f *fake, _ *Router) { f.hook(func(*fakeNode, any) error { return errDown }, nil) }, nil},
		"partition dropped":   {func(f *fake, _ *Router) { f.must(dropDTs("p")) }, errLeaderChanged},
		"partition recreated": {func(f *fake, _ *Router) { f.must(dropDTs("p"), createDTs("p")) }, errLeaderChanged},
		"table dropped":       {func(f *fake, _ *Router) { f.must(catalog.DropTable{Table: orders}) }, errLeaderChanged},
		"router closed":       {func(_ *fake, r *Router) { _ = r.Close() }, ErrClosed},
	}
	for name, tt := range cases {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f, r, route := cachedRoute(t, RouterOptions{})
				tt.change(f, r)
				w := r.watchLeaders(t.Context(), []routing.Route{route})
				defer w.stop()
				time.Sleep(15 * leaderCheckInterval)
				wantError(t, "cause", context.Cause(w.ctx), tt.want)
			})
		})
	}
}

func TestRouterDo_SendsNothingAfterCancellation(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, r, route := cachedRoute(t, RouterOptions{})
		row := rowOf(1, "p")
		send := func(context.Context, routing.Route) error { return errors.New("sent") }
		sendAll := func(context.Context, RowBatch) error { return errors.New("sent") }
		wantStopped := func(ctx context.Context, want error) {
			t.Helper()
			for _, err := range append(r.DoAll(ctx, [][]routing.Value{row}, sendAll), r.Do(ctx, row, send)) {
				if !errors.Is(err, want) || errors.Is(err, catalog.ErrOutcomeUnknown) {
					t.Errorf("error = %v, want only %v", err, want)
				}
			}
		}

		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		wantStopped(canceled, context.Canceled)

		// The calls time out while they wait for an earlier one with the same key.
		testkit.NoError(t, r.Do(t.Context(), row, func(context.Context, routing.Route) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			defer cancel()
			wantStopped(ctx, context.DeadlineExceeded)
			return nil
		}))

		r.finder.close()
		wantStopped(t.Context(), ErrClosed)
		wantError(t, "route of a closed router", r.checkOpen(t.Context(), &route), ErrClosed)
	})
}

func TestRouterDo_LimitsAttemptsAcrossReroutes(t *testing.T) {
	for _, rejection := range []catalog.Code{catalog.ErrPartitionNotExists, catalog.ErrNotLeaderOrFollower} {
		inBubble(t, func(t *testing.T) {
			_, r, _ := cachedRoute(t, RouterOptions{Attempts: 3})
			sent := 0
			send := func(context.Context, routing.Route) error {
				sent++
				if sent == 1 {
					return io.ErrUnexpectedEOF
				}
				return rejection
			}

			err := r.Do(t.Context(), rowOf(1, "p"), send, Idempotent(), CreatePartition())
			wantError(t, "result", err, routing.ErrAttempts)
			wantError(t, "result after a lost response", err, catalog.ErrOutcomeUnknown)
			wantEqual(t, "attempts", sent, 3)
		})
	}
}

func TestMergeBuckets_KeepsWorstHistory(t *testing.T) {
	doubtful := BucketRows{Rows: []int{0}, attempts: 5, maybeExecuted: true}
	fresh := BucketRows{Rows: []int{1}, attempts: 1}
	for _, pair := range [][]BucketRows{{doubtful, fresh}, {fresh, doubtful}} {
		merged := mergeBuckets(pair)
		if len(merged) != 1 || len(merged[0].Rows) != 2 || merged[0].attempts != 5 || !merged[0].maybeExecuted {
			t.Errorf("merged = %+v, want both rows, 5 attempts and an unknown outcome", merged)
		}
	}
}

func TestClassifySendError_AssumesExecutionUnlessDisproved(t *testing.T) {
	for _, tt := range []struct {
		err           error
		maybeExecuted bool
		want          catalog.Code
	}{
		{&net.OpError{Op: "dial", Err: io.EOF}, false, catalog.ErrNetwork},
		{&net.OpError{Op: "read", Err: io.EOF}, true, catalog.ErrNetwork},
		{io.EOF, true, catalog.ErrNetwork},
		{status.Error(codes.Unavailable, ""), true, catalog.ErrNetwork},
		{catalog.ErrRequestTimeOut, true, catalog.ErrNetwork},
		{catalog.ErrStorage, true, catalog.ErrStorage},
		{catalog.ErrNotEnoughReplicas, false, catalog.ErrNotEnoughReplicas},
		{wireError(catalog.ErrNotLeaderOrFollower), false, catalog.ErrNotLeaderOrFollower},
	} {
		maybeExecuted, cause := classifySendError(tt.err)
		wantEqual(t, tt.err.Error(), maybeExecuted, tt.maybeExecuted)
		wantCode(t, tt.err.Error(), cause, tt.want)
	}
}

func TestRouterOptions_Limits(t *testing.T) {
	for o, isValid := range map[RouterOptions]bool{
		{Partitions: 1, Pending: 1, Attempts: 1}:                                                     true,
		{Partitions: maxRouterPartitions, Pending: maxRouterPartitions, Attempts: maxRouterAttempts}: true,
		{Partitions: maxRouterPartitions + 1}:                                                        false,
		{Pending: maxRouterPartitions + 1}:                                                           false,
		{Attempts: maxRouterAttempts + 1}:                                                            false,
		{Attempts: -1}:                                                                               false,
	} {
		if err := o.withDefaults().validate(); (err == nil) != isValid {
			t.Errorf("%+v: validate() = %v, want valid = %t", o, err, isValid)
		}
	}

	all := RouteOption{create: true, idempotent: true, roundRobin: true}
	for _, list := range [][]RouteOption{{all, {}}, {{}, all}} {
		wantEqual(t, "all options are kept", mergeRouteOptions(list) == all, true)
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

// ledAt returns a layout whose partition has one bucket, with a leader at the given address.
func ledAt(t *testing.T, table catalog.TableID, leader catalog.ServerID, addr string) *routing.Layout {
	row := *testlayout.New(t).Layout().Table()
	row.ID = table
	bucket := catalog.Bucket{Replicas: []catalog.ServerID{0, 1}}
	bucket.Leader = leader
	partition := &catalog.Partition{
		Table:     table,
		Name:      "p",
		Buckets:   1,
		Placement: catalog.NewPlacement([]catalog.Bucket{bucket}),
	}
	servers := []*catalog.Server{{ID: leader, Listeners: []string{addr}, Live: true}}
	return testkit.Must(routing.NewLayout(catalog.Incarnation{}, 1, &row, []*catalog.Partition{partition}, servers))(t)
}

func TestHasSameLeader_ComparesTableServerAndAddress(t *testing.T) {
	sent := ledAt(t, 1, 0, "a:1")
	route := routing.Route{Table: 1, Count: 1}
	route.In, _ = sent.Partition("p")

	wantEqual(t, "unchanged", hasSameLeader(ledAt(t, 1, 0, "a:1"), route), true)
	wantEqual(t, "other table", hasSameLeader(ledAt(t, 2, 0, "a:1"), route), false)
	wantEqual(t, "other server", hasSameLeader(ledAt(t, 1, 1, "a:1"), route), false)
	wantEqual(t, "other address", hasSameLeader(ledAt(t, 1, 0, "b:1"), route), false)
	wantEqual(t, "no leader", hasSameLeader(ledAt(t, 1, catalog.NoServer, "a:1"), route), false)
}

func TestRouterLayout_DropSparesLaterTable(t *testing.T) {
	r := routerLayout{assign: newAssigners(false, 1, noRefresh), limit: 1}
	r.dropTable(0)
	r.add(ledAt(t, 2, 0, "a:1"), []string{"p"})
	r.dropTable(1)
	wantEqual(t, "cached", canRouteTo(r.current.Load(), "p"), true)
	wantEqual(t, "other table is keyless", r.isKeyless(routing.Route{Table: 1}), false)
}

func TestRouter_FullCacheSurvivesLookupsThatAddNothing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, r, route := cachedRoute(t, RouterOptions{Partitions: 1})
		_, err := r.Route(t.Context(), rowOf(1, "missing"))
		wantCode(t, "Route", err, catalog.ErrPartitionNotExists)
		wantEqual(t, "cached after a miss", canRouteTo(r.layout.current.Load(), "p"), true)
		testkit.Must(r.Retry(t.Context(), route, 1, catalog.ErrNetwork))(t)
		wantEqual(t, "cached after a refresh", canRouteTo(r.layout.current.Load(), "p"), true)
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

func TestRouter_RetryReloadsEvictedTable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, r, route := cachedRoute(t, RouterOptions{})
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

func TestRouter_MissingCountIsLookedUpOnce(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f, r, route := cachedRoute(t, RouterOptions{})
		l := r.layout.current.Load()
		countless := []*catalog.Partition{{ID: route.Partition, Table: route.Table, Name: "p"}}
		r.layout.current.Store(testkit.Must(routing.NewLayout(l.Incarnation(), 1, l.Table(), countless, nil))(t))

		traffic := f.traffic()
		wantEqual(t, "count", mustRoute(t, r, rowOf(1, "p")).Count, 4)
		wantEqual(t, "layout reads", traffic.layouts.Load(), 1)
	})
}

func TestDelivery_RemainingRowsExcludeFailedOnes(t *testing.T) {
	d := (&Router{}).newDelivery(make([][]routing.Value, 3), nil, RouteOption{})
	d.fail(BucketRows{Rows: []int{1}, maybeExecuted: true}, errBucketRemoved)
	wantEqual(t, "remaining rows", d.remainingRows(), []int{0, 2})
	wantEqual(t, "error", d.errs[1].Error(), errBucketRemoved.Error())
}

func TestReassign_KeepsBucketOnlyWithinSameLayout(t *testing.T) {
	var r Router
	failed := routing.Route{Bucket: 3, Count: 4}
	wantEqual(t, "same count", r.reassign(failed, routing.Route{Bucket: 1, Count: 4}, true).Bucket, 3)
	wantEqual(t, "other count", r.reassign(failed, routing.Route{Bucket: 1, Count: 2}, true).Bucket, 1)
}
