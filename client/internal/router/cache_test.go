package router

import (
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testlayout"
	"github.com/stavedb/stave/routing"
)

func TestRouterLayout_DropSparesLaterTable(t *testing.T) {
	r := routerLayout{assign: newAssigners(false, 1, noRefresh), limit: 1}
	r.dropTable(0)
	r.add(ledAt(t, 2, 0, "a:1"), []string{"p"}, r.snapshot())
	r.dropTable(1)
	wantEqual(t, "cached", canRouteTo(r.current.Load(), "p"), true)
	wantEqual(t, "other table is keyless", r.isKeyless(routing.Route{Table: 1}), false)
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
			synctest.Test(t, func(t *testing.T) {
				_, r, route := cachedRoute(t, Options{})
				tt.change(&route)
				tt.evict(&r.layout, route)
				wantEqual(t, "cached", canRouteTo(r.layout.current.Load(), "p"), tt.isCached)
			})
		})
	}
}

// A response about a dropped table or partition, or from an older incarnation, changes nothing. A
// newer incarnation replaces everything.
func TestRouterLayout_IgnoresStaleResponses(t *testing.T) {
	reply := func(
		incarnation uint64, table catalog.TableID, revision catalog.Revision, names ...string,
	) *routing.Layout {
		t.Helper()
		row := &catalog.Table{
			ID: table, Path: orders, Buckets: 2, PartitionKeys: []string{"dt"},
			Schemas: []catalog.Schema{
				{ID: 1, Columns: []catalog.Column{{ID: 1, Name: "a", Type: "INT"}, {ID: 2, Name: "dt", Type: "STRING"}}},
			},
			History: []catalog.LayoutEntry{{Buckets: 2}},
		}

		var list []*catalog.Partition
		for _, name := range names {
			list = append(list, &catalog.Partition{ID: catalog.PartitionID(name[0]), Table: table, Name: name, Buckets: 2})
		}

		l, err := routing.NewLayout(catalog.Incarnation{Number: incarnation}, revision, row, list, nil)
		if err != nil {
			t.Fatal(err)
		}
		return l
	}

	r := routerLayout{assign: newAssigners(false, 1, noRefresh), limit: 3}
	known := func(what, want string) {
		t.Helper()
		got := "nothing"
		if l := r.current.Load(); l != nil {
			got = ""
			for _, p := range l.Known() {
				got += p.Name
			}
		}
		if got != want {
			t.Errorf("%s: cached partitions = %q, want %q", what, got, want)
		}
	}

	sent := r.snapshot()
	add := func(l *routing.Layout, name string) bool {
		_, ok := r.add(l, []string{name}, sent)
		return ok
	}
	early := reply(1, 3, 5, "a", "b")
	if !add(early, "a") || !add(reply(1, 3, 6), "a") || !add(reply(1, 3, 6, "c"), "c") {
		t.Error("a response for the current table was treated as stale")
	}

	known("partition a was dropped", "bc")
	add(early, "a")
	known("a late response has partition a", "bc")
	add(reply(1, 3, 7, "d"), "d")
	known("three partitions", "bcd")
	add(reply(1, 3, 8, "e"), "e")
	known("more than three partitions", "e")
	r.dropTable(3)
	if add(early, "a") {
		t.Error("a response for a dropped table was accepted")
	}

	known("the table was dropped", "nothing")
	sent = r.snapshot()
	add(reply(1, 3, 9, "b"), "b")
	known("the table was undropped", "b")
	if !add(reply(2, 1, 1, "a"), "a") || add(reply(1, 4, 9, "b"), "b") {
		t.Error("a response from an older incarnation was accepted")
	}
	known("another incarnation", "a")
}

func TestRouterLayout_OwnDropRejectsOnlyEarlierResponses(t *testing.T) {
	response := ledAt(t, 2, 0, "a:1")
	read := response.Revision()
	for drop, want := range map[catalog.Revision]bool{0: false, read: true, read + 1: false} {
		r := routerLayout{assign: newAssigners(false, 1, noRefresh), limit: 1}
		sent := r.snapshot()
		r.evict(drop)
		if _, got := r.add(response, []string{"p"}, sent); got != want {
			t.Errorf("after a drop at revision %d, the response is accepted: %t, want %t", drop, got, want)
		}
	}
}

func TestRouterLayout_PrefersCachedPartitionWithSameCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, r, route := cachedRoute(t, Options{})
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

func TestRouterOptions_Limits(t *testing.T) {
	for o, isValid := range map[Options]bool{
		{Partitions: 1, Pending: 1, Attempts: 1}:                                   true,
		{Partitions: maxPartitions, Pending: maxPartitions, Attempts: maxAttempts}: true,
		{Partitions: maxPartitions + 1}:                                            false,
		{Pending: maxPartitions + 1}:                                               false,
		{Attempts: maxAttempts + 1}:                                                false,
		{Attempts: -1}:                                                             false,
	} {
		if err := o.WithDefaults().Validate(); (err == nil) != isValid {
			t.Errorf("%+v: validate() = %v, want valid = %t", o, err, isValid)
		}
	}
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
