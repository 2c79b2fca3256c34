package router

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

// If a lookup finds that the table was dropped, it also evicts the table's partitions. A late
// response that predates a partition does not evict that partition.
func TestRouter_Eviction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, 2)
		got, err := f.ReadLayout(t.Context(), orders, []string{"p1"})
		if err != nil {
			t.Fatal(err)
		}

		early, err := routing.NewLayout(got.Incarnation, got.Revision, got.Table, got.Partitions, got.Servers)
		if err != nil {
			t.Fatal(err)
		}

		f.must(createDTs("p1"))
		r := openRouter(t, f, Options{})
		mustRoute(t, r, rowOf(3, "p1"))
		n := f.countReads()
		r.layout.add(early, []string{"p1"}, r.layout.snapshot())
		mustRoute(t, r, rowOf(3, "p1"))
		if n.Load() != 0 {
			t.Error("a response from before a partition's creation evicted the partition")
		}

		f.must(catalog.DropTable{Table: orders})
		for _, name := range []string{"p2", "p1"} {
			_, err = r.Route(t.Context(), rowOf(3, name), RowOptions{})
			wantError(t, name, err, catalog.ErrTableNotExist)
		}
	})
}

func TestRouter_FullCacheSurvivesLookupsThatAddNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, r, route := cachedRoute(t, Options{Partitions: 1})
		_, err := r.Route(t.Context(), rowOf(1, "missing"), RowOptions{})
		wantError(t, "Route", err, catalog.ErrPartitionNotExists)
		wantEqual(t, "cached after a miss", canRouteTo(r.layout.current.Load(), "p"), true)
		testkit.Must(r.Retry(t.Context(), route, 1, catalog.ErrNetwork))(t)
		wantEqual(t, "cached after a refresh", canRouteTo(r.layout.current.Load(), "p"), true)
	})
}

func TestRouter_MissingCountIsLookedUpOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, r, route := cachedRoute(t, Options{})
		l := r.layout.current.Load()
		countless := []*catalog.Partition{{ID: route.Partition, Table: route.Table, Name: "p"}}
		r.layout.current.Store(testkit.Must(routing.NewLayout(l.Incarnation(), 1, l.Table(), countless, nil))(t))

		reads := f.countReads()
		wantEqual(t, "count", mustRoute(t, r, rowOf(1, "p")).Count, 4)
		wantEqual(t, "layout reads", reads.Load(), 1)
	})
}

// If the combined response for several partitions is too large, the router still finds each
// partition. This holds even if the router's cache is limited to one partition.
func TestRouter_ShareTooLarge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, 2)
		names := []string{"p0", "p1", "p2", "p3", "\xff"}
		f.must(createDTs(names[0], names[1:4]...))
		r := openRouter(t, f, Options{Partitions: 1})
		f.hook(func(names []string) error {
			time.Sleep(time.Second)
			switch {
			case len(names) > 1:
				return catalog.ErrTooLarge
			case !utf8.ValidString(names[0]):
				return catalog.ErrInvalidArgument
			}
			return nil
		})

		var wg sync.WaitGroup
		for _, name := range names {
			wg.Go(func() {
				if _, err := r.finder.get(t.Context(), lookupKey{name: name}, laterLookup); (err == nil) != utf8.ValidString(name) {
					t.Errorf("%q: %v", name, err)
				}
			})
		}
		wg.Wait()
	})
}

// If the router learns that the table was dropped while a lookup is in flight, it discards the
// response as stale and retries a limited number of times.
func TestRouter_StaleResponse(t *testing.T) {
	for _, again := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			f := newFake(t, 2)
			f.must(createDTs("p1"))
			r := openRouter(t, f, Options{Attempts: 5})
			l, _ := r.Layout(t.Context())
			reads := 0
			f.hook(func([]string) error {
				reads++
				if reads == 1 || !again {
					r.layout.dropTable(l.Table().ID)
				}
				if reads == 2 && again {
					f.must(catalog.DropTable{Table: orders}, createOrders(5), createDTs("p1"))
				}
				return nil
			})

			out, err := r.Route(t.Context(), rowOf(3, "p1"), RowOptions{})
			routedToNewTable := err == nil && out.Count == 5 && reads == 2
			if again && !routedToNewTable {
				t.Errorf("route = %+v after %d reads (error %v), want 5 buckets after 2 reads", out, reads, err)
			}
			if !again && (!errors.Is(err, catalog.ErrUnavailable) || reads != 5) {
				t.Errorf("with only stale responses: route = %+v after %d reads (error %v), want UNAVAILABLE after 5 reads", out,
					reads, err)
			}
		})
	}
}

func TestFinder_CallersShareLookups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, 4)
		r := openRouter(t, f, Options{})
		hold := make(chan struct{})
		f.hook(func([]string) error {
			<-hold
			return nil
		})

		var callers sync.WaitGroup
		for i := range 1000 {
			callers.Go(func() { _, _ = r.Route(t.Context(), rowOf(1, fmt.Sprint("p", i%500)), RowOptions{}) })
		}
		synctest.Wait()
		wantEqual(t, "unfinished lookups", r.finder.count, 500)
		wantEqual(t, "pending lookups", len(r.finder.pending), 500)

		close(hold)
		callers.Wait()
	})
}

func TestCoalescer_LimitsKeysOfCall(t *testing.T) {
	g := newCoalescer(2, func([]int) (int, error) { return 0, nil })
	var indexes []int
	for key := range 3 {
		_, index := g.join(key)
		indexes = append(indexes, index)
	}
	wantEqual(t, "indexes", indexes, []int{0, 1, 0})
}

func TestFinder_RepeatsCreationOnlyIfItMayHelp(t *testing.T) {
	for failure, want := range map[error]error{
		catalog.ErrNoSpace:        catalog.ErrNoSpace,
		catalog.ErrOutcomeUnknown: catalog.ErrUnavailable,
		catalog.ErrTableNotExist:  catalog.ErrUnavailable,
	} {
		synctest.Test(t, func(t *testing.T) {
			f, r, _ := cachedRoute(t, Options{Attempts: 2})
			f.createErr = failure
			_, err := r.Route(t.Context(), rowOf(1, "new"), RowOptions{Create: true})
			wantError(t, "route", err, want)
		})
	}
}

func TestFinder_StopsCreationWithoutCallers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, r, route := cachedRoute(t, Options{})
		reads := f.countReads()
		_, err := r.finder.find(&lookup{key: lookupKey{name: "new", create: true, table: catalog.Some(route.Table)}})
		wantError(t, "lookup", err, context.DeadlineExceeded)
		wantEqual(t, "reads", reads.Load(), 1)
	})
}

func TestRouter_ReadsNothingThatItHasCached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, r, _ := cachedRoute(t, Options{})
		old := r.Cached()
		reads := f.countReads()

		testkit.Must(r.finder.get(t.Context(), lookupKey{name: "p"}, cachedOrAny))(t)
		_, errs := r.RouteAll(t.Context(), [][]routing.Value{rowOf(1, "p")}, RowOptions{})
		wantEqual(t, "errors", len(errs), 0)
		wantEqual(t, "reads for a known partition", reads.Load(), 0)

		f.must(catalog.DropTable{Table: orders}, createOrders(2))
		current := testkit.Must(r.finder.get(t.Context(), lookupKey{}, laterLookup))(t)
		wantEqual(t, "replacement is cached", testkit.Must(r.findReplacement(t.Context(), old))(t) == current, true)
		wantEqual(t, "reads for a known replacement", reads.Load(), 1)
	})
}
