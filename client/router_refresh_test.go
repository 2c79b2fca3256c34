package client

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

// ordersWith returns the command that creates the test table with the given column types.
func ordersWith(a, dt datatype.Type) catalog.CreateTable {
	create := createOrders(4)
	create.Columns = []catalog.NewColumn{{Name: "a", Type: a}, {Name: "dt", Type: dt}}
	return create
}

func wideRow(a int64) []routing.Value {
	return []routing.Value{routing.BigInt(a), routing.String("2020")}
}

// replacedRouter returns a router that has cached the test table and a partition. The table has
// since been replaced.
func replacedRouter(t *testing.T, replacement catalog.CreateTable) (*fake, *Router) {
	t.Helper()
	f := newFake(t, 1).keyed(4)
	server := registered(0)
	server.TTL = syscmd.MaxServerTTL
	f.must(server, createDTs("2020"))
	r := openRouter(t, f.client(), RouterOptions{})
	mustRoute(t, r, rowOf(1, "2020"))
	f.must(catalog.DropTable{Table: orders}, replacement)
	return f, r
}

// routeMethods contains each way to get the route of one row.
var routeMethods = map[string]func(context.Context, *Router, []routing.Value) (routing.Route, error){
	"Route": func(ctx context.Context, r *Router, row []routing.Value) (routing.Route, error) {
		return r.Route(ctx, row, CreatePartition())
	},
	"RouteAll": func(ctx context.Context, r *Router, row []routing.Value) (routing.Route, error) {
		routes, errs := r.RouteAll(ctx, [][]routing.Value{row}, CreatePartition())
		return routes[0], errors.Join(errs...)
	},
	"Do": func(ctx context.Context, r *Router, row []routing.Value) (sent routing.Route, err error) {
		err = r.Do(ctx, row, func(_ context.Context, route routing.Route) error {
			sent = route
			return nil
		}, CreatePartition())
		return sent, err
	},
}

// A row that is only valid for the table that replaced the cached one is routed on the first call.
func TestRouter_RefreshesBeforeRejectingRow(t *testing.T) {
	otherBucketKey := ordersWith("STRING", "INT")
	otherBucketKey.PartitionKeys = nil
	otherBucketKey.BucketKeys = []string{"dt"}

	otherPartitionKey := ordersWith("STRING", "INT")
	otherPartitionKey.PartitionKeys = []string{"a"}
	otherPartitionKey.BucketKeys = []string{"dt"}

	fewerColumns := catalog.CreateTable{
		Table: orders, Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}}, BucketKeys: []string{"a"},
	}

	narrowRow := []routing.Value{routing.SmallInt(1), routing.String("2020")}

	for name, tc := range map[string]struct {
		table catalog.CreateTable
		row   []routing.Value
	}{
		"widened key":         {ordersWith("BIGINT", "STRING"), wideRow(1 << 40)},
		"narrowed key":        {ordersWith("SMALLINT", "STRING"), narrowRow},
		"other bucket key":    {otherBucketKey, []routing.Value{routing.String("x"), routing.Int(1)}},
		"other partition key": {otherPartitionKey, []routing.Value{routing.String("x"), routing.Int(1)}},
		"fewer columns":       {fewerColumns, []routing.Value{routing.Int(1)}},
	} {
		for method, route := range routeMethods {
			t.Run(name+"/"+method, func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					f, r := replacedRouter(t, tc.table)
					got, err := route(t.Context(), r, tc.row)
					if err != nil {
						t.Fatal(err)
					}

					want := mustRoute(t, openRouter(t, f.client(), RouterOptions{}), tc.row)
					if got.Request() != want.Request() {
						t.Errorf("route = %v, but a new router returns %v", got.Request(), want.Request())
					}
				})
			})
		}
	}
}

func TestRouter_PastLookupsRefreshBeforeRejectingRow(t *testing.T) {
	row := []routing.Value{routing.Int(1), routing.Int(20200101)}
	inBubble(t, func(t *testing.T) {
		_, r := replacedRouter(t, ordersWith("INT", "INT"))
		if past, err := r.IsPast(t.Context(), row, time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)); !past || err != nil {
			t.Errorf("IsPast() = %t, %v; want true", past, err)
		}
	})
	inBubble(t, func(t *testing.T) {
		_, r := replacedRouter(t, ordersWith("INT", "INT"))
		_, err := r.Historical(t.Context(), row)
		wantCode(t, "the new table has no historical partition", err, catalog.ErrPartitionNotExists)
	})
}

// After the refresh, the whole batch is routed with the new table, which rejects the old rows.
func TestRouteAll_DoesNotMixTables(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, r := replacedRouter(t, ordersWith("BIGINT", "STRING"))
		_, errs := r.RouteAll(t.Context(), [][]routing.Value{rowOf(1, "2020"), wideRow(1)}, CreatePartition())
		if errs == nil || !errors.Is(errs[0], routing.ErrRow) || errs[1] != nil {
			t.Errorf("errors = %v, want only the row of the old table to be rejected", errs)
		}
	})
}

// A row that may be valid is not reported as invalid, because callers discard invalid rows.
func TestRouter_FailedRefreshDoesNotRejectRow(t *testing.T) {
	testkit.Slow(t)
	for method, route := range routeMethods {
		inBubble(t, func(t *testing.T) {
			f, r := replacedRouter(t, ordersWith("BIGINT", "STRING"))
			f.hook(func(*fakeNode, any) error { return errDown }, nil)
			for range 2 * futileRefreshBurst {
				if _, err := route(t.Context(), r, wideRow(1)); err == nil || errors.Is(err, routing.ErrRow) {
					t.Fatalf("%s: error = %v, want the error of the lookup", method, err)
				}
			}
		})
	}
}

// Calls for one key run one at a time, even if only the new table can encode that key.
func TestRouterDo_OrdersRowsOfReplacedTable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, r := replacedRouter(t, ordersWith("BIGINT", "STRING"))
		var sending atomic.Int32
		send := func(context.Context, routing.Route) error {
			defer sending.Add(-1)
			if sending.Add(1) > 1 {
				return errors.New("two rows with the same key are in flight")
			}
			time.Sleep(time.Millisecond)
			return nil
		}

		var wg sync.WaitGroup
		for range 100 {
			wg.Go(func() {
				if err := r.Do(t.Context(), wideRow(1), send, CreatePartition()); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
	})
}

// A null in the primary key marks a prefix lookup, which is not a reason to refresh.
func TestRouterDo_PrefixLookupDoesNotRefresh(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		create := createOrders(4)
		create.PartitionKeys = nil
		f := newFake(t, 1)
		f.must(registered(0), catalog.CreateDatabase{Name: "shop"}, create)
		r := openRouter(t, f.client(), RouterOptions{})
		n := f.traffic()

		_, err := routeMethods["Do"](t.Context(), r, []routing.Value{routing.Int(1), routing.Null()})
		if err != nil || n.layouts.Load() != 0 {
			t.Errorf("Do() = %v after %d reads, want no error and no read", err, n.layouts.Load())
		}
	})
}

func TestRouter_InvalidRowsCauseFewRefreshes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f, r := replacedRouter(t, ordersWith("INT", "STRING"))
		if _, err := r.EnsurePartition(t.Context(), 1, "2020"); err != nil {
			t.Fatal(err)
		}

		n := f.traffic()
		_, errs := r.RouteAll(t.Context(), slices.Repeat([][]routing.Value{wideRow(1)}, 1000))
		if !errors.Is(errs[999], routing.ErrRow) || n.layouts.Load() != 1 {
			t.Errorf("RouteAll() = %v after %d reads, want ErrRow after 1 read", errs[999], n.layouts.Load())
		}

		const intervals, rowsPerInterval = 20, 100
		for range intervals * rowsPerInterval {
			if _, err := r.Route(t.Context(), wideRow(1)); !errors.Is(err, routing.ErrRow) {
				t.Fatalf("Route() error = %v, want ErrRow", err)
			}
			time.Sleep(futileRefreshInterval / rowsPerInterval)
		}
		if got, limit := n.layouts.Load(), int64(futileRefreshBurst+intervals); got > limit {
			t.Errorf("invalid rows caused %d reads, want at most %d", got, limit)
		}

		f.must(catalog.DropTable{Table: orders}, ordersWith("BIGINT", "STRING"))
		time.Sleep(futileRefreshInterval)
		mustRoute(t, r, wideRow(1), CreatePartition())
	})
}
