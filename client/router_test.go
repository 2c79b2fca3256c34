package client

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

// A million routes to one partition cause one metadata call.
func TestRouter_OneCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(4)
		f.must(createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{})
		n := f.traffic()
		row := rowOf(3, "p1")
		for range 1_000_000 {
			if out := mustRoute(t, r, row); out.Bucket != 3 || out.Count != 4 {
				t.Fatalf("%+v", out)
			}
		}

		if got := n.layouts.Load(); got != 1 {
			t.Errorf("got %d metadata calls, want 1", got)
		}
	})
}

// Without CreatePartition, a row of a missing partition is rejected, and nothing is
// created.
func TestRouter_WithoutCreatePartition(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(4)
		r := openRouter(t, f.client(), RouterOptions{})
		n := f.traffic()
		_, err := r.Route(t.Context(), rowOf(1, "notExistPartition"))
		wantCode(t, "route", err, catalog.ErrPartitionNotExists)
		if n.creations.Load() != 0 {
			t.Error("Route() created a partition without the CreatePartition option")
		}
	})
}

// Five rows create five partitions. Once the partition limit is reached, a call for a new partition
// fails, and rows of existing partitions are still routed.
func TestRouter_CreatePartition(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(4)
		f.must(catalog.SetLimits{Limits: catalog.Limits{Partitions: 10}})
		r := openRouter(t, f.client(), RouterOptions{})
		var rows [][]routing.Value
		for i := range 5 {
			rows = append(rows, rowOf(int32(i), fmt.Sprint(i)))
		}

		routes, errs := r.RouteAll(t.Context(), rows, CreatePartition())
		if errs != nil {
			t.Fatal(errs)
		}

		for i, out := range routes {
			if out.Name() != fmt.Sprint(i) || out.Count != 4 {
				t.Errorf("row %d: route = %+v, want its own partition with 4 buckets", i, out)
			}
		}

		// Partitions 5 to 9 are within the limit. The same batch contains ten more partitions that
		// exceed the limit, and their failure does not affect the other rows.
		rows = rows[:0]
		for i := range 20 {
			rows = append(rows, rowOf(1, fmt.Sprint(i)))
		}

		routes, errs = r.RouteAll(t.Context(), rows, CreatePartition())
		made, full := 0, 0
		for i := range rows {
			switch {
			case errs[i] == nil && routes[i].Count == 4:
				made++
			case errors.Is(errs[i], catalog.ErrPartitionMaxNum):
				full++
			default:
				t.Errorf("row %d: unexpected route %+v or error %v", i, routes[i], errs[i])
			}
		}

		if made != 10 || full != 10 {
			t.Errorf("%d rows were routed and %d exceeded the partition limit, want 10 of each", made, full)
		}

		_, err := r.Route(t.Context(), rowOf(1, "eleventh"), CreatePartition())
		wantCode(t, "the eleventh", err, catalog.ErrPartitionMaxNum)
		mustRoute(t, r, rowOf(9, "4"), CreatePartition())
	})
}

// A missing partition is not cached, so the next call looks it up again.
func TestRouter_MissingPartitionIsNotCached(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(4)
		r := openRouter(t, f.client(), RouterOptions{})
		_, err := r.Route(t.Context(), rowOf(1, "p1"))
		wantCode(t, "before", err, catalog.ErrPartitionNotExists)
		f.must(rescaleTo(6), createDTs("p1"))
		if out := mustRoute(t, r, rowOf(3, "p1")); out.Count != 6 || out.Bucket != 1 || out.Epoch != 1 {
			t.Errorf("%+v", out)
		}
	})
}

// If a thousand callers route to the same missing partition, it is created once and all callers get
// the same route.
func TestRouter_ThousandCallers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 2).keyed(4)
		r := openRouter(t, f.client(), RouterOptions{})
		n := f.traffic()
		var wg sync.WaitGroup
		var mu sync.Mutex
		seen := map[routing.BatchKey]int{}
		for range 1000 {
			wg.Go(func() {
				out, err := r.Route(t.Context(), rowOf(1, "new"), CreatePartition())
				if err != nil {
					t.Error(err)
				}
				mu.Lock()
				defer mu.Unlock()
				seen[out.BatchKey()]++
			})
		}

		wg.Wait()
		if len(seen) != 1 || n.creations.Load() != 1 || n.layouts.Load() != 1 {
			t.Errorf("got routes %v after %d creations and %d reads, want 1 route, 1 creation and 1 read", seen,
				n.creations.Load(), n.layouts.Load())
		}
	})
}

// While no node responds, all callers for a partition share one goroutine and one RPC. Lookups
// beyond RouterOptions.Pending are rejected immediately. A caller can stop waiting, and Close
// cancels all lookups.
func TestRouter_Blocked(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(4)
		r := openRouter(t, f.client(), RouterOptions{Pending: 500})
		hold := make(chan struct{})
		f.mu.Lock()
		f.before = func(*fakeNode, any) error { f.mu.Unlock(); <-hold; f.mu.Lock(); return nil }
		f.mu.Unlock()
		defer close(hold)

		synctest.Wait()
		before := runtime.NumGoroutine()
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()

		var wg sync.WaitGroup
		errs := make(chan error, 1000)
		for i := range 1000 {
			wg.Go(func() {
				_, err := r.Route(ctx, rowOf(1, fmt.Sprint("p", i%500)), CreatePartition())
				errs <- err
			})
		}

		synctest.Wait()
		if n := runtime.NumGoroutine() - before; n > 1000+500+20 {
			t.Errorf("got %d new goroutines for 1000 callers and 500 partitions, want at most 1520", n)
		}

		r.finder.mu.Lock()
		if r.finder.count != 500 || len(r.finder.pending) != 500 {
			t.Errorf("got %d unfinished and %d pending lookups, want 500 of each", r.finder.count, len(r.finder.pending))
		}
		r.finder.mu.Unlock()

		_, err := r.Route(ctx, rowOf(1, "more"), CreatePartition())
		wantCode(t, "beyond the limit", err, catalog.ErrBusy)
		short, stop := context.WithCancel(ctx)
		stop()
		_, err = r.Route(short, rowOf(1, "p7"), CreatePartition())
		if !errors.Is(err, context.Canceled) {
			t.Errorf("with a canceled context: error = %v, want context.Canceled", err)
		}

		if err := r.Close(); err != nil {
			t.Fatal(err)
		}

		wg.Wait()
		for range 1000 {
			if err := <-errs; !errors.Is(err, ErrClosed) {
				t.Fatalf("after Close: error = %v, want ErrClosed", err)
			}
		}

		_, err = r.Route(ctx, rowOf(1, "p7"), CreatePartition())
		if !errors.Is(err, ErrClosed) {
			t.Errorf("call on a closed router: error = %v, want ErrClosed", err)
		}
	})
}

// The partition ID and bucket count of a route come from the same layout, even if the table is
// rescaled between lookup and creation. Later rescales do not change the route.
func TestRouter_OneLayout(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		r := openRouter(t, f.client(), RouterOptions{})
		rescaled := false
		f.hook(func(_ *fakeNode, req any) error {
			if _, ok := req.(*pb.CreatePartitionsRequest); ok && !rescaled {
				rescaled = true
				f.apply(noRef, rescaleTo(4)) // the lookup saw a bucket count of 2
			}
			return nil
		}, nil)

		row := rowOf(2, "p1")
		out := mustRoute(t, r, row, CreatePartition())
		if out.Count != 4 || out.Bucket != 2 {
			t.Errorf("route = %+v, want bucket 2 of 4", out)
		}

		f.must(rescaleTo(3))
		if again := mustRoute(t, r, row, CreatePartition()); again != out {
			t.Errorf("route changed from %+v to %+v", out, again)
		}
	})
}

// A router never caches more partitions than its limit, and keeps routing.
func TestRouter_BoundedPartitions(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		r := openRouter(t, f.client(), RouterOptions{Partitions: 8})
		for i := range 100 {
			for _, p := range []int{i, i / 2} {
				if out := mustRoute(t, r, rowOf(1, fmt.Sprint("p", p)), CreatePartition()); out.Name() != fmt.Sprint("p", p) {
					t.Fatalf("%+v", out)
				}
			}
			if l, _ := r.Layout(t.Context()); l.Len() > 8 {
				t.Fatalf("%d partitions are cached, want at most 8", l.Len())
			}
		}
	})
}

// A failed lookup fails for all its callers, and the next call starts a new one.
func TestRouter_LookupFails(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(createDTs("p1"))
		r := openRouter(t, f.client(WithTimeout(time.Second)), RouterOptions{})
		f.hook(func(*fakeNode, any) error { return errDown }, nil)
		_, err := r.Route(t.Context(), rowOf(1, "p1"))
		wantCode(t, "down", err, catalog.ErrUnavailable)
		f.hook(nil, nil)
		mustRoute(t, r, rowOf(1, "p1"))
	})
}

// An invalid row is rejected after one read of the table, and creates nothing.
func TestRouter_BadRows(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		r := openRouter(t, f.client(), RouterOptions{})
		n := f.traffic()
		for _, tc := range []struct {
			row  []routing.Value
			want error
		}{
			{rowOf(1, "p")[:1], routing.ErrRow},
			{[]routing.Value{routing.Int(1), routing.Null()}, routing.ErrRow},
			{[]routing.Value{routing.Int(1), routing.Int(1)}, routing.ErrRow},
			{rowOf(1, "a b"), routing.ErrRow},
		} {
			if _, err := r.Route(t.Context(), tc.row, CreatePartition()); !errors.Is(err, tc.want) {
				t.Errorf("Route(%v) error = %v, want %v", tc.row, err, tc.want)
			}
			if _, errs := r.RouteAll(t.Context(), [][]routing.Value{tc.row}, CreatePartition()); errs == nil ||
				!errors.Is(errs[0], tc.want) {
				t.Errorf("RouteAll(%v) errors = %v, want %v", tc.row, errs, tc.want)
			}
		}

		if n.layouts.Load() != 8 || n.creations.Load() != 0 {
			t.Errorf("8 calls caused %d reads and %d creations, want 8 and 0", n.layouts.Load(), n.creations.Load())
		}
	})
}

// The error names all invalid options. OpenRouter fails if the table does not exist.
func TestOpenRouter_Errors(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		c := f.client()
		_, err := c.OpenRouterWith(t.Context(), orders, RouterOptions{
			Partitions: -1, Pending: maxRouterPartitions + 1, Attempts: -5,
		})
		want := "router of shop.orders: partitions is -1, want 1 to 16777216\npending is 16777217, want 1 to 16777216\n" +
			"attempts is -5, want 1 to 1000"
		if err == nil || err.Error() != want {
			t.Errorf("error = %v, want it to list every invalid option", err)
		}
		_, err = c.OpenRouter(t.Context(), "shop.none")
		wantCode(t, "table", err, catalog.ErrTableNotExist)
	})
}

// If a router cannot be opened, the error includes the cause, even if the caller's timeout is
// short.
func TestOpenRouter_NoNode(t *testing.T) {
	testkit.Slow(t)
	c, err := New([]string{"127.0.0.1:1"})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}()

	// On a busy machine, a call can time out before the client has learned the cause.
	testkit.AwaitState(t, "a connection refused error", func() (bool, string) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		_, err := c.OpenRouter(ctx, "shop.orders")
		if err == nil {
			t.Fatal("OpenRouter succeeded without a node")
		}
		return strings.Contains(err.Error(), "connection refused"), err.Error()
	})
}

// Writers learn of a new column at different times. A row gets the same route whether or not it
// includes the new column, and whether or not the router knows the column.
func TestRouter_AddedColumn(t *testing.T) {
	for _, keys := range [][]string{nil, {"dt"}} {
		inBubble(t, func(t *testing.T) {
			f := newFake(t, 1)
			create := createOrders(4)
			create.PartitionKeys = keys
			f.must(catalog.CreateDatabase{Name: "shop"}, create)
			r := openRouter(t, f.client(), RouterOptions{})
			for _, name := range []string{"p1", "p2"} {
				short := rowOf(3, name)
				long := append(rowOf(3, name), routing.Int(1))
				if a, b := mustRoute(t, r, long, CreatePartition()), mustRoute(t, r, short, CreatePartition()); a != b {
					t.Errorf("%s: route is %+v with the new column, but %+v without it", name, a, b)
				}
				f.must(catalog.AlterTable{Table: orders, AddColumns: []catalog.NewColumn{{Name: "new" + name, Type: "INT"}}})
			}
		})
	}
}
