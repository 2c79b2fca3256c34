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
	"github.com/stavedb/stave/client/internal/router"
	"github.com/stavedb/stave/internal/protocol/guard"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testlayout"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/routing/sink"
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
			Partitions: -1, Pending: 1<<24 + 1, Attempts: -5,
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

// RouteAll creates a year of partitions with 64 buckets of 3 replicas, although the cluster changes
// after the first part. A row fails only if its partition could not be created.
func TestRouteAll_Backfill(t *testing.T) {
	testkit.Slow(t)
	const days = 365
	limit := func(l catalog.Limits) catalog.Command { return catalog.SetLimits{Database: "shop", Limits: l} }
	for name, tc := range map[string]struct {
		change catalog.Command
		code   catalog.Code // of the rows that fail
	}{
		"no change":       {},
		"lower limit":     {change: limit(catalog.Limits{Replicas: 10 * 64 * 3})},
		"more buckets":    {change: rescaleTo(256)},
		"partition limit": {limit(catalog.Limits{Partitions: 300}), catalog.ErrPartitionMaxNum},
		"quota":           {limit(catalog.Limits{Bytes: 1}), catalog.ErrNoSpace},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				create := createOrders(64)
				create.ReplicationFactor = 3
				f := newFake(t, 1).addLocalServers()
				f.must(catalog.CreateDatabase{Name: "shop"}, create)
				r := openRouter(t, f.client(), RouterOptions{})
				table := r.inner.Cached().Table().ID

				change := tc.change
				f.hook(func(_ *fakeNode, req any) error {
					_, creates := req.(*pb.CreatePartitionsRequest)
					if !creates || change == nil || f.state.PartitionCount(table) == 0 {
						return nil
					}
					res := f.apply(wire.Ref{}, change)
					change = nil
					return res.Err()
				}, nil)

				var rows [][]routing.Value
				for day := range days {
					rows = append(rows, rowOf(7, fmt.Sprint("day", day)))
				}
				routes, errs := r.RouteAll(t.Context(), rows, CreatePartition())
				if failed := errs != nil; failed != (tc.code != catalog.Done) {
					t.Fatalf("errors = %v, want %v", errs, tc.code)
				}

				f.locked(func() {
					if change != nil {
						t.Error("one command created all partitions, so the test is ineffective")
					}
					for day, route := range routes {
						p, created := f.state.Partition(table, fmt.Sprint("day", day))
						if !created {
							wantCode(t, fmt.Sprint("day ", day), errs[day], tc.code)
						} else if route.In == nil || route.Partition != p.ID || route.Count != p.Buckets {
							t.Errorf("day %d: route = %+v, want partition %d with %d buckets", day, route, p.ID, p.Buckets)
						}
					}
				})
			})
		})
	}
}

func channelsOf(t *testing.T, r *Router, n int32) *sink.Channels {
	t.Helper()
	c, err := sink.NewChannels(t.Context(), r, n)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// The first row of a missing partition creates the partition with the table's current bucket count,
// so that a later rescale does not move the row's key to another channel.
func TestRouter_ChannelsMissingPartition(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(4)
		r := openRouter(t, f.client(), RouterOptions{})
		f.must(rescaleTo(6))
		n := f.traffic()
		c := channelsOf(t, r, 4)
		all := func() (out [40]int32) {
			for i := range out {
				row := rowOf(int32(i+1), "p1")
				channel, req, err := c.Channel(t.Context(), row)
				if err != nil {
					t.Fatal(err)
				}
				if route := mustRoute(t, r, row); req != route.Request() || req.Count != 6 {
					t.Errorf("request = %v, want %v with 6 buckets", req, route.Request())
				}
				out[i] = channel
			}
			return out
		}

		first := all()
		f.must(rescaleTo(7))
		asked := n.layouts.Load()
		if second, made := all(), n.creations.Load(); made != 1 || first != second {
			t.Errorf("created %d partitions, want 1; channels = %v, want %v", made, second, first)
		}
		if n.layouts.Load() != asked {
			t.Error("a known partition was looked up again")
		}
	})
}

// A watch reports that a partition was dropped, and the partition is then recreated. Rows are
// distributed using the new partition's bucket count, even if the router still has the old
// partition cached.
func TestRouter_ChannelsFollow(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(4)
		f.must(createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{})
		c := channelsOf(t, r, 4)
		all := func(c *sink.Channels) (out [40]int32) {
			for i := range out {
				var err error
				out[i], _, err = c.Channel(t.Context(), rowOf(int32(i+1), "p1"))
				if err != nil {
					t.Fatal(err)
				}
			}
			return out
		}

		all(c)
		old := mustRoute(t, r, rowOf(1, "p1"))
		f.must(dropDTs("p1"), rescaleTo(6), createDTs("p1"))
		c.Follow(&catalog.Event{Changes: []catalog.Change{{Before: &catalog.Partition{ID: old.Partition, Name: "p1"}}}})
		got := all(c)
		if want := all(channelsOf(t, openRouter(t, f.client(), RouterOptions{}), 4)); got != want {
			t.Errorf("channels = %v, want %v as in a new job", got, want)
		}
	})
}

// Channels derives partition names from its table's keys. If the table is replaced by one with
// different partition keys, Channels returns an error and creates nothing.
func TestRouter_ChannelsOfReplacedTable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(4)
		r := openRouter(t, f.client(), RouterOptions{})
		other := createOrders(4)
		other.Columns = append(other.Columns, catalog.NewColumn{Name: "region", Type: "STRING"})
		other.PrimaryKey = []string{"a", "region"}
		other.PartitionKeys = []string{"region"}
		c := channelsOf(t, r, 4)
		f.must(catalog.DropTable{Table: orders}, other)
		n := f.traffic()
		_, _, err := c.Channel(t.Context(), rowOf(1, "2026-12-01"))
		wantCode(t, "replaced", err, catalog.ErrTableNotExist)
		if made := n.creations.Load(); made != 0 {
			t.Errorf("created %d partitions, want 0", made)
		}
	})
}

// While the metadata cannot be read, the lookup fails. It never falls back to the table's
// count.
func TestRouter_ChannelsMetadataUnavailable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(4)
		r := openRouter(t, f.client(WithTimeout(time.Second)), RouterOptions{})
		c := channelsOf(t, r, 4)
		f.hook(func(*fakeNode, any) error { return errDown }, nil)
		if _, _, err := c.Channel(t.Context(), rowOf(1, "p1")); !errors.Is(err, catalog.ErrUnavailable) {
			t.Errorf("%v", err)
		}
		f.hook(nil, nil)
		if _, _, err := c.Channel(t.Context(), rowOf(1, "p1")); err != nil {
			t.Error(err)
		}
	})
}

// createHistoricalTable creates the test table, including a historical partition that has 3
// buckets. Only an import can create that partition.
func (f *fake) createHistoricalTable() *fake {
	f.t.Helper()
	f.must(syscmd.ImportBatch{
		Import: catalog.ImportID{Incarnation: catalog.Incarnation{Number: 7, Random: 9}, Revision: 42}, Last: true,
		Databases: []catalog.Database{{Name: "shop"}},
		Tables: []syscmd.ImportTable{{Table: catalog.Table{
			ID: 5, Path: orders, NextColumn: 2, Buckets: 2, CreateTime: 5, UpdateTime: 6,
			Schemas: []catalog.Schema{
				{ID: 1, Columns: []catalog.Column{
					{ID: 0, Name: "a", Type: "INT NOT NULL"}, {ID: 1, Name: "dt", Type: "STRING NOT NULL"},
				}},
			},
			PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
			History: []catalog.LayoutEntry{{Buckets: 2, Revision: 3, UpdateTime: 5}},
		}}},
		Partitions: []syscmd.ImportPartition{
			{Table: 5, ID: 20, Name: "2020", Buckets: 2}, {Table: 5, ID: 21, Name: catalog.HistoricalPartition, Buckets: 3},
		},
	})
	return f
}

func TestRouter_IsPast(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := openRouter(t, newFake(t, 1).createHistoricalTable().client(), RouterOptions{})
		now := time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC)
		for day, want := range map[string]bool{"20260301": true, "20260302": false, "1999-x": false} {
			if got, err := r.IsPast(t.Context(), rowOf(1, day), now); got != want || err != nil {
				t.Errorf("IsPast(%s) = %t, %v; want %t", day, got, err, want)
			}
		}
	})
}

// A lookup in an expired partition is routed to the historical partition, both before and after a
// rescale. The route uses the dropped partition's bucket count. If a name was used twice, the count
// of the later partition applies.
func TestRouter_HistoricalLookup(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).createHistoricalTable()
		r := openRouter(t, f.client(), RouterOptions{})
		row := rowOf(9, "2020")
		was := mustRoute(t, r, row, CreatePartition())
		f.must(dropDTs("2020"))
		reader := openRouter(t, f.client(), RouterOptions{})
		_, err := reader.Route(t.Context(), row)
		wantCode(t, "a dropped partition", err, catalog.ErrPartitionNotExists)
		lookup := func(what string, was routing.Route) routing.HistoricalRoute {
			t.Helper()
			out, err := reader.Historical(t.Context(), row)
			want := routing.PastBucket{Partition: "2020", Bucket: was.Bucket, Count: was.Count}
			if err != nil || out.Partition != 21 || out.Count != 3 || out.Bucket != was.Bucket%3 || out.Past != want {
				t.Fatalf("%s: Historical() = %+v, %v; want partition 21 and past bucket %+v", what, out, err, want)
			}
			if code := guardOfState(t, f).CheckHistorical(out.Request(), out.Past); code != catalog.Done {
				t.Errorf("%s: CheckHistorical() = %v, want Done", what, code)
			}
			return out
		}

		lookup("at epoch 0", was)
		f.must(rescaleTo(7))
		old := lookup("after a rescale", was)
		_, err = reader.Historical(t.Context(), rowOf(9, "2021"))
		if !errors.Is(err, routing.ErrPastCount) {
			t.Errorf("partition without a recorded count: error = %v, want ErrPastCount", err)
		}

		_, err = reader.Historical(t.Context(), rowOf(9, catalog.HistoricalPartition))
		wantCode(t, "the historical partition itself", err, catalog.ErrPartitionNotExists)

		f.must(createDTs("2020"))
		_, err = reader.Historical(t.Context(), row)
		wantCode(t, "a partition that is there again", err, catalog.ErrPartitionAlreadyExists)
		now := mustRoute(t, reader, row)
		f.must(dropDTs("2020"))
		code := guardOfState(t, f).CheckHistorical(old.Request(), old.Past)
		if code != catalog.ErrStaleMetadata {
			t.Errorf("CheckHistorical() with the previous count = %v, want STALE_METADATA", code)
		}

		_, err = reader.Retry(t.Context(), old.Route, 1, code)
		wantCode(t, "rejected", err, catalog.ErrStaleMetadata)
		lookup("after the rejection", now)
	})

	inBubble(t, func(t *testing.T) {
		r := openRouter(t, newFake(t, 1).keyed(2).client(), RouterOptions{})
		_, err := r.Historical(t.Context(), rowOf(9, "2020"))
		wantCode(t, "a table without a historical partition", err, catalog.ErrPartitionNotExists)
	})
}

// guardOfState returns a guard for a server that leads every bucket in the current state.
func guardOfState(t *testing.T, f *fake) *guard.Guard {
	t.Helper()
	f.mu.Lock()
	st := f.state
	f.mu.Unlock()

	l, err := testlayout.Of(st, orders)
	if err != nil {
		t.Fatal(err)
	}

	u := guard.Update{
		Incarnation: st.Incarnation(), Revision: st.Revision(), Reset: true, Epochs: map[catalog.TableID]catalog.Epoch{
			l.Table().ID: l.Table().Epoch,
		},
	}
	for _, p := range l.Known() {
		for b := range p.Count {
			u.Activations = append(u.Activations, guard.Activation{
				Bucket: routing.TableBucket{Table: l.Table().ID, Partition: p.ID, Bucket: b}, Count: p.Count, Leading: true,
			})
		}
	}

	for p := range st.PastPartitions(l.Table().ID) {
		u.Past = append(u.Past, p)
	}

	g := guard.New()
	if err := g.Apply(u); err != nil {
		t.Fatal(err)
	}
	return g
}

// cachedRoute returns a router for a table with 4 buckets, and a route to its partition p.
func cachedRoute(t *testing.T, o RouterOptions) (*fake, *Router, routing.Route) {
	f := newFake(t, 1).addLocalServers().keyed(4)
	f.must(createDTs("p"))
	r := openRouter(t, f.client(), o)
	return f, r, mustRoute(t, r, rowOf(1, "p"))
}

func TestRouteOptions_AreMerged(t *testing.T) {
	all := RouteOption{create: true, idempotent: true, readOnly: true}
	for _, list := range [][]RouteOption{{all, {}}, {{}, all}} {
		want := router.RowOptions{Create: true, Idempotent: true, ReadOnly: true}
		wantEqual(t, "all options are kept", mergeRouteOptions(list) == want, true)
	}
}
