//go:build !race

package client

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// Routing a row to a cached partition does not allocate.
func TestRouter_NoAllocation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(4)
		f.must(createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{})
		row := rowOf(3, "p1")
		ctx := t.Context()
		mustRoute(t, r, row)
		if n := testing.AllocsPerRun(1000, func() { _, _ = r.Route(ctx, row) }); n != 0 {
			t.Errorf("got %v allocations per route, want 0", n)
		}
	})
}

func TestRouter_NoAllocationWithoutBucketKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		create := createOrders(4)
		create.PrimaryKey = nil
		create.BucketKeys = nil
		f := newFake(t, 1)
		f.must(registered(0), catalog.CreateDatabase{Name: "shop"}, create, createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{})
		row := rowOf(3, "p1")
		ctx := t.Context()
		mustRoute(t, r, row)
		if n := testing.AllocsPerRun(1000, func() { _, _ = r.Route(ctx, row) }); n != 0 {
			t.Errorf("got %v allocations per route, want 0", n)
		}
	})
}

func TestRouterDo_Allocations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 1
		f := newFake(t, 1).keyed(4)
		f.must(registered(0), createDTs("2026-11-30"))
		r := openRouter(t, f.client(), RouterOptions{})
		row := rowOf(3, "2026-11-30")
		n := testing.AllocsPerRun(1000, func() {
			if err := r.Do(t.Context(), row, func(context.Context, routing.Route) error { return nil }); err != nil {
				t.Fatal(err)
			}
		})
		if n > limit {
			t.Errorf("got %v allocations per row, want at most %d", n, limit)
		}
	})
}
