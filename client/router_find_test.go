package client

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// The partition is created exactly once, in the current table, even if the table is replaced or a
// response is lost between lookup and creation.
func TestRouter_CreationOvertaken(t *testing.T) {
	for name, first := range map[string]func(f *fake) error{
		"table replaced": func(f *fake) error {
			f.apply(noRef, catalog.DropTable{Table: orders})
			f.apply(noRef, createOrders(5))
			return nil
		},
		"outcome unknown": func(f *fake) error {
			f.apply(noRef, rescaleTo(5))
			f.apply(noRef, createDTs("new"))
			return &catalog.Error{Code: catalog.ErrOutcomeUnknown, Message: "the response was lost"}
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := newFake(t, 1).keyed(2)
				r := openRouter(t, f.client(), RouterOptions{})
				done := false
				f.hook(func(_ *fakeNode, req any) error {
					if _, ok := req.(*pb.CreatePartitionsRequest); ok && !done {
						done = true
						return first(f)
					}
					return nil
				}, nil)

				if out := mustRoute(t, r, rowOf(3, "new"), CreatePartition()); out.Count != 5 {
					t.Errorf("%+v", out)
				}
			})
		})
	}
}

// If a batch has more partitions than RouterOptions.Pending, they are looked up in chunks.
func TestRouter_MorePartitionsThanPending(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := openRouter(t, newFake(t, 1).keyed(2).client(), RouterOptions{Pending: 4})
		rows := make([][]routing.Value, 30)
		for i := range rows {
			rows[i] = rowOf(1, fmt.Sprint("p", i))
		}
		if _, errs := r.RouteAll(t.Context(), rows, CreatePartition()); errs != nil {
			t.Error(errs)
		}
	})
}

// Lookups for many partitions share RPCs. An invalid name does not fail the others.
func TestRouter_ShareCalls(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const partitions, bad = 1000, 77
		f := newFake(t, 1).keyed(2)
		r := openRouter(t, f.client(), RouterOptions{})
		for _, prefix := range []string{"new", "with an invalid name"} {
			n := f.traffic()
			rows := make([][]routing.Value, partitions)
			for i := range rows {
				rows[i] = rowOf(1, fmt.Sprint(prefix[:3], i))
			}

			if prefix != "new" {
				rows[bad] = rowOf(1, "__reserved")
			}

			_, errs := r.RouteAll(t.Context(), rows, CreatePartition())
			if (errs != nil) != (prefix != "new") {
				t.Errorf("%s: %v", prefix, errs)
			}

			for i, err := range errs {
				if (err != nil) != (i == bad) {
					t.Errorf("%s: row %d: %v", prefix, i, err)
				}
			}

			if calls := n.layouts.Load() + n.creations.Load(); calls > partitions/5 {
				t.Errorf("%s: looking up %d partitions took %d RPCs, want fewer", prefix, partitions, calls)
			}
		}
	})
}

// A caller waits until its own deadline, regardless of what happens to the lookup that it started
// or joined. The caller's error then includes the cluster's response, even if the RPC for the
// caller's partition has not started.
func TestRouter_UsesCallerDeadline(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{})
		start := time.Now()
		f.hook(func(*fakeNode, any) error {
			if time.Since(start) < 15*time.Second {
				return &catalog.Error{Code: catalog.ErrUnavailable, Message: "no leader"}
			}
			return nil
		}, nil)

		var wg sync.WaitGroup
		for i, name := range []string{"p1", "p1", "p2"} {
			wg.Go(func() {
				time.Sleep(time.Duration(i) * time.Second)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				if name == "p2" {
					_, err := r.Route(t.Context(), rowOf(3, name))
					wantCode(t, name, err, catalog.ErrUnavailable)
					if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "no leader") {
						t.Error(err)
					}
				} else if _, err := r.Route(ctx, rowOf(3, name)); err != nil {
					t.Errorf("caller %d: unexpected result after %s: %v", i, time.Since(start), err)
				}
			})
		}
		wg.Wait()
	})
}

// A closed router routes nothing, not even to cached partitions.
func TestRouter_Closed(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{})
		mustRoute(t, r, rowOf(3, "p1"))
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		if _, err := r.Route(t.Context(), rowOf(3, "p1")); !errors.Is(err, ErrClosed) {
			t.Errorf("Route() to a cached partition after Close: error = %v, want ErrClosed", err)
		}

		if _, errs := r.RouteAll(t.Context(), [][]routing.Value{rowOf(3, "p1")}); errs == nil ||
			!errors.Is(errs[0], ErrClosed) {
			t.Errorf("RouteAll() after Close: errors = %v, want ErrClosed", errs)
		}
	})
}

// A creation that waits for an earlier call is not sent if its caller has given up.
func TestRouter_AbandonedLookupCreatesNothing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(createDTs("old"))
		r := openRouter(t, f.client(), RouterOptions{})
		n := f.traffic()
		f.net.Delay("n1", "client", 200*time.Millisecond)

		var earlier sync.WaitGroup
		defer earlier.Wait()
		earlier.Go(func() { mustRoute(t, r, rowOf(3, "old"), CreatePartition()) })
		time.Sleep(time.Millisecond)

		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if _, err := r.Route(ctx, rowOf(3, "new"), CreatePartition()); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("Route() error = %v, want DeadlineExceeded", err)
		}

		time.Sleep(time.Second)
		if got := n.creations.Load(); got != 0 {
			t.Errorf("got %d creations, want none", got)
		}
		mustRoute(t, r, rowOf(3, "new"), CreatePartition())
	})
}

// A writer can use a partition that exists while its creations fail.
func TestRouter_CreationFails(t *testing.T) {
	tests := map[string]struct{ response, want error }{
		"rejected": {
			response: &catalog.Error{Code: catalog.ErrAuthorization, Message: "only a reader"},
			want:     catalog.ErrAuthorization,
		},
		"timed out": {
			response: &catalog.Error{Code: catalog.ErrBusy, Message: "too many proposals"},
			want:     context.DeadlineExceeded,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := newFake(t, 1).keyed(2)
				f.must(createDTs("old"))
				r := openRouter(t, f.client(), RouterOptions{})
				f.hook(func(_ *fakeNode, req any) error {
					if _, ok := req.(*pb.EnsureLayoutRequest); ok {
						return tt.response
					}
					return nil
				}, nil)

				mustRoute(t, r, rowOf(3, "old"), CreatePartition())
				_, err := r.Route(t.Context(), rowOf(3, "new"), CreatePartition())
				if !errors.Is(err, tt.want) {
					t.Errorf("Route() error = %v for a new partition, want %v", err, tt.want)
				}
			})
		})
	}
}

func TestRouter_CreatesInOneRoundTrip(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const roundTrip = 10 * time.Millisecond
		f := newFake(t, 1).keyed(2)
		r := openRouter(t, f.client(), RouterOptions{})
		f.net.Delay("n1", "client", roundTrip)

		start := time.Now()
		mustRoute(t, r, rowOf(3, "new"), CreatePartition())
		if took := time.Since(start); took >= 2*roundTrip {
			t.Errorf("routing to a new partition took %s, want one round trip of %s", took, roundTrip)
		}
	})
}

// A creation can overtake a read. If the cache then rejects the older response, that does not mean
// that the partition is missing.
func TestRouter_CreationOvertakesRead(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(createDTs("old"))
		r := openRouter(t, f.client(), RouterOptions{Partitions: 1})

		f.locked(func() { f.late = func() time.Duration { return 100 * time.Millisecond } })
		read := make(chan error)
		go func() {
			_, err := r.Route(t.Context(), rowOf(3, "old"))
			read <- err
		}()
		time.Sleep(10 * time.Millisecond)

		f.locked(func() { f.late = nil })
		mustRoute(t, r, rowOf(3, "new"), CreatePartition())
		if err := <-read; err != nil {
			t.Error(err)
		}
	})
}

// Each router refreshes a dropped partition at most once. Several routers each cache a hundred
// partitions and send several requests to each partition. All requests are rejected. After reading
// a partition once, a router knows that the partition was dropped. STAVE_ROUNDS sets the number of
// routers.
func TestRouter_DroppedPartitions(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		readers, partitions := 20, 100
		if s := os.Getenv("STAVE_ROUNDS"); s != "" {
			var err error
			readers, err = strconv.Atoi(s)
			if err != nil {
				t.Fatal(err)
			}
		}

		f := newFake(t, 1).keyed(4)
		names := make([]string, partitions)
		rows := make([][]routing.Value, partitions)
		for i := range names {
			names[i] = fmt.Sprint("p", i)
			rows[i] = rowOf(int32(i), names[i])
		}

		f.must(createDTs(names...))
		routers := make([]*Router, readers)
		routes := make([][]routing.Route, readers)
		for i := range routers {
			routers[i] = openRouter(t, f.client(), RouterOptions{})
			out, errs := routers[i].RouteAll(t.Context(), rows)
			if errs != nil {
				t.Fatal(errs)
			}
			routes[i] = out
		}

		f.must(dropDTs(names...))
		n := f.traffic()
		var all sync.WaitGroup
		for i, r := range routers {
			all.Go(func() {
				for _, sent := range slices.Concat(routes[i], routes[i], routes[i]) {
					_, err := r.Retry(t.Context(), sent, 1, catalog.ErrUnknownTableOrBucket)
					wantCode(t, "retry on "+sent.Name(), err, catalog.ErrPartitionNotExists)
				}
			})
		}

		all.Wait()
		if got := n.layouts.Load(); got < int64(partitions) || got > int64(readers*partitions) {
			t.Errorf("got %d refreshes, want at most %d", got, readers*partitions)
		}
	})
}
