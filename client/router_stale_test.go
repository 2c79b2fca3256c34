package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/guard"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testlayout"
	"github.com/stavedb/stave/routing"
)

var noRef wire.Ref

// setCachedCount makes a router's cached partition have n buckets.
func setCachedCount(t *testing.T, f *fake, r *Router, name string, n int32) {
	t.Helper()
	f.mu.Lock()
	st := f.state
	f.mu.Unlock()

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

	r.layout.add(l, []string{name})
	f.must(catalog.PutKV{Key: "a later revision"})
}

// If the cached bucket count is too large, a route may refer to a nonexistent bucket. After
// UNKNOWN_TABLE_OR_BUCKET, the router refreshes the partition, and the request fails with a stale
// metadata error.
func TestRouter_StaleCountTooLarge(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{})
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
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{Attempts: 4})
		setCachedCount(t, f, r, "p1", 4)
		row := rowOf(3, "p1")
		sent := mustRoute(t, r, row)
		start := time.Now()
		_, err := r.Retry(t.Context(), sent, 1, &routing.StaleError{})
		wantCode(t, "stale", err, catalog.ErrStaleMetadata)
		if time.Since(start) != 0 {
			t.Errorf("Retry took %s to fail, want no delay", time.Since(start))
		}

		out := mustRoute(t, r, row)
		if out.Count != 2 || checkReroute(sent, out) != nil {
			t.Errorf("route after the refresh = %+v, want the actual bucket count 2", out)
		}

		n := f.traffic()
		for attempt := 1; attempt < 4; attempt++ {
			next, err := r.Retry(t.Context(), out, attempt, catalog.ErrNotLeaderOrFollower)
			if err != nil || next.BatchKey() != out.BatchKey() {
				t.Fatalf("attempt %d: Retry() = %+v, %v; want the same bucket and count", attempt, next, err)
			}
		}

		if n.layouts.Load() != 3 {
			t.Errorf("got %d refreshes, want 3", n.layouts.Load())
		}

		_, err = r.Retry(t.Context(), out, 4, catalog.ErrNotLeaderOrFollower)
		if !errors.Is(err, routing.ErrAttempts) || !errors.Is(err, catalog.ErrNotLeaderOrFollower) {
			t.Errorf("last attempt: error = %v, want ErrAttempts and NOT_LEADER_OR_FOLLOWER", err)
		}

		_, err = r.Retry(t.Context(), out, 1, catalog.ErrInvalidArgument)
		wantCode(t, "final", err, catalog.ErrInvalidArgument)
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
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{})
		setCachedCount(t, f, r, "p1", 4)
		sent := mustRoute(t, r, rowOf(3, "p1"))
		n := f.traffic()
		for range 1000 {
			_, err := r.Retry(t.Context(), sent, 1, catalog.ErrStaleMetadata)
			wantCode(t, "stale", err, catalog.ErrStaleMetadata)
			mustRoute(t, r, rowOf(3, "p1"))
		}

		if n.layouts.Load() != 1 {
			t.Errorf("got %d reads, want 1", n.layouts.Load())
		}
	})
}

// The router detects a recreated partition through PARTITION_NOT_EXISTS, through the refresh after
// UNKNOWN_TABLE_OR_BUCKET, or through any other refresh.
func TestRouter_PartitionRecreated(t *testing.T) {
	for _, code := range []catalog.Code{
		catalog.ErrPartitionNotExists, catalog.ErrUnknownTableOrBucket, catalog.ErrNotLeaderOrFollower,
	} {
		inBubble(t, func(t *testing.T) {
			f := newFake(t, 1).keyed(2)
			f.must(createDTs("p1"))
			r := openRouter(t, f.client(), RouterOptions{})
			old := mustRoute(t, r, rowOf(3, "p1"))
			f.must(dropDTs("p1"), rescaleTo(3), createDTs("p1"))
			_, err := r.Retry(t.Context(), old, 1, code)
			wantCode(t, code.String(), err, catalog.ErrPartitionNotExists)
			if out := mustRoute(t, r, rowOf(3, "p1")); out.Partition == old.Partition || out.Count != 3 {
				t.Errorf("%s: %+v", code, out)
			}
		})
	}
}

// The router treats a recreated table as a new table, and routes no rows while the table does not
// exist.
func TestRouter_TableRecreated(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{})
		old := mustRoute(t, r, rowOf(3, "p1"), CreatePartition())
		f.must(catalog.DropTable{Table: orders})
		_, err := r.Retry(t.Context(), old, 1, catalog.ErrTableNotExist)
		wantCode(t, "dropped", err, catalog.ErrTableNotExist)
		for range 2 {
			_, err = r.Route(t.Context(), rowOf(3, "p1"), CreatePartition())
			wantCode(t, "gone", err, catalog.ErrTableNotExist)
		}

		f.must(createOrders(3))
		if out := mustRoute(t, r, rowOf(3, "p1"), CreatePartition()); out.Table == old.Table || out.Count != 3 {
			t.Errorf("%+v", out)
		}

		f.must(catalog.DropTable{Table: orders}, createOrders(5))
		// A new partition is created in the current table.
		if out := mustRoute(t, r, rowOf(3, "p2"), CreatePartition()); out.Count != 5 {
			t.Errorf("%+v", out)
		}
	})
}

// Once the router learns of a restore, it returns no routes from the old incarnation.
func TestRouter_Restored(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{})
		old := mustRoute(t, r, rowOf(3, "p1"))
		f.locked(func() { f.restore(2) })
		f.keyed(3).must(createDTs("p1"))
		_, err := r.Retry(t.Context(), old, 1, catalog.ErrUnknownTableOrBucket)
		wantCode(t, "another history", err, catalog.ErrTableNotExist)
		if out := mustRoute(t, r, rowOf(3, "p1")); out.Incarnation.Number != 2 || out.Count != 3 {
			t.Errorf("%+v", out)
		}

		n := f.traffic()
		old.Count = 3 // match the route for the new partition, which has the same IDs
		_, err = r.Retry(t.Context(), old, 1, catalog.ErrStaleMetadata)
		wantCode(t, "a request of the old history", err, catalog.ErrStaleMetadata)
		mustRoute(t, r, rowOf(3, "p1"))
		if n.layouts.Load() != 0 {
			t.Error("a late rejection evicted metadata of the new incarnation")
		}
	})
}

// A restore brings back a dropped table and partition. A tablet server that is unaware of the
// restore still reports them as dropped, and the router then reads them again.
func TestRouter_RejectedAfterRestore(t *testing.T) {
	for _, code := range []catalog.Code{catalog.ErrTableNotExist, catalog.ErrPartitionNotExists} {
		inBubble(t, func(t *testing.T) {
			f := newFake(t, 1).keyed(2)
			f.must(createDTs("p1"))
			r := openRouter(t, f.client(), RouterOptions{})
			restored := mustRoute(t, r, rowOf(3, "p1"), CreatePartition())
			_, err := r.Retry(t.Context(), restored, 1, code)
			wantCode(t, "rejected", err, code)
			if again := mustRoute(t, r, rowOf(3, "p1"), CreatePartition()); again.BatchKey() != restored.BatchKey() {
				t.Errorf("after rejection %v: route changed from %+v to %+v", code, restored, again)
			}
		})
	}
}

// A table that was dropped before a restore may have a higher ID than the restored table with the
// same name. If a request for the dropped table is rejected late, the router must still route to
// the restored table.
func TestRouter_RestoredLowerID(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(catalog.DropTable{Table: orders}, createOrders(2), createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{})
		old := mustRoute(t, r, rowOf(3, "p1"))
		f.locked(func() { f.restore(2) })
		f.keyed(3).must(createDTs("p1", "p2"))
		for _, code := range []catalog.Code{catalog.ErrUnknownTableOrBucket, catalog.ErrTableNotExist} {
			_, err := r.Retry(t.Context(), old, 1, code)
			wantCode(t, code.String(), err, catalog.ErrTableNotExist)
		}

		if out := mustRoute(t, r, rowOf(3, "p2")); out.Table >= old.Table || out.Count != 3 {
			t.Errorf("route = %+v, want 3 buckets and a lower table ID than in %+v", out, old)
		}
	})
}

// The test runs random sequences of rescales, drops, recreations and leader changes. Router caches
// may have any age, and requests may be delayed for a long time. For each partition ID, bucket
// leaders accept a key in only one bucket. A rejected request reaches the correct bucket within a
// limited number of attempts.
func TestRouter_OneBucketPerKey(t *testing.T) {
	testkit.Slow(t)
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	inBubble(t, func(t *testing.T) {
		rnd := rand.New(rand.NewPCG(seed, 1))
		f := newFake(t, 1).createServedTable(3, 2)
		c := f.client()
		routers := make([]*Router, 6)
		for i := range routers {
			routers[i] = openRouter(t, c, RouterOptions{Partitions: 2 + 4*i})
		}

		home := map[string]int32{}
		place := func(r routing.Route, key int32) {
			k := fmt.Sprint(r.Table, "/", r.Partition, "/", key)
			if b, ok := home[k]; ok && b != r.Bucket {
				t.Fatalf("key %s was first accepted in bucket %d, and now in bucket %d", k, b, r.Bucket)
			}
			home[k] = r.Bucket
		}

		type sent struct {
			route routing.Route
			key   int32
		}

		var late []sent
		served := 0
		rejected := map[catalog.Code]int{}
		for range 400 {
			name := fmt.Sprint("p", rnd.IntN(4))
			server := catalog.ServerID(rnd.IntN(3))
			switch rnd.IntN(9) {
			case 0:
				_ = f.do(createDTs(name))
			case 1, 2:
				_ = f.do(dropDTs(name))
			case 3, 4:
				f.must(rescaleTo(int32(1 + rnd.IntN(7))))
			case 5, 6:
				f.must(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(server)},
					registered(server))
			case 7:
				if rnd.IntN(10) == 0 {
					f.must(catalog.DropTable{Table: orders}, ordersOn(3, int32(1+rnd.IntN(7))))
				}
			}

			for range 10 {
				i := rnd.IntN(len(routers))
				key := int32(rnd.IntN(50))
				opt := RouteOption{create: i%2 == 0}
				out, err := serve(t, f, routers[i], rowOf(key, fmt.Sprint("p", rnd.IntN(4))), rejected, opt)
				if errors.Is(err, catalog.ErrPartitionNotExists) && !opt.create {
					continue
				} else if err != nil {
					t.Fatal(err)
				}

				served++
				place(out, key)
				late = append(late, sent{out, key})
				if old := late[rnd.IntN(len(late))]; f.guardOf(server).Check(old.route.Request()) == catalog.Done {
					place(old.route, old.key)
				}
			}
		}

		if served < 500 || rejected[catalog.ErrUnknownTableOrBucket] < 50 || rejected[catalog.ErrNotLeaderOrFollower] < 50 {
			t.Errorf("served rows = %d, rejections = %v; the test is inconclusive unless both occur", served, rejected)
		}
	})
}

// serve routes a row and resends it until the bucket's leader accepts it, as a client would.
func serve(
	t *testing.T, f *fake, r *Router, row []routing.Value, rejected map[catalog.Code]int, opts ...RouteOption,
) (routing.Route, error) {
	t.Helper()
	var err error
	for range 4 {
		out, rerr := r.Route(t.Context(), row, opts...)
		if rerr != nil {
			return out, rerr
		}

		for attempt := 1; ; attempt++ {
			code := catalog.ErrLeaderNotAvailable
			if l, led := out.Leader(); led {
				code = f.guardOf(l.Server).Check(out.Request())
			}
			if code == catalog.Done {
				return out, nil
			}
			rejected[code]++
			out, err = r.Retry(t.Context(), out, attempt, code)
			if err != nil {
				break
			}
		}
	}
	return routing.Route{}, fmt.Errorf("no route was accepted after 4 rejections: %w", err)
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

// Retry does not repeat a request whose error has no code. The error that Retry returns explains
// that a code is missing.
func TestRouter_Retry_NoCode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{})
		_, err := r.Retry(t.Context(), mustRoute(t, r, rowOf(2, "p1")), 1, io.ErrUnexpectedEOF)
		if !errors.Is(err, io.ErrUnexpectedEOF) || !strings.Contains(err.Error(), "catalog.ErrNetwork") {
			t.Errorf("Retry() error = %v, want the cause and a hint about which code to wrap", err)
		}
	})
}
