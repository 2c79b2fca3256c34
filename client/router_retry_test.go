package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/client/internal/backoff"
	"github.com/stavedb/stave/client/internal/router"
	"github.com/stavedb/stave/internal/protocol/guard"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testlayout"
	"github.com/stavedb/stave/routing"
)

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
	seed := testkit.Seed(t)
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

// holdLayoutReads blocks layout reads until the returned release function is called. It also
// returns a function that reports the number of reads.
func (f *fake) holdLayoutReads() (reads func() int, release func()) {
	hold := make(chan struct{})
	n := 0
	f.hook(func(_ *fakeNode, req any) error {
		if _, ok := req.(*pb.GetLayoutRequest); ok {
			n++
			f.mu.Unlock()
			<-hold
			f.mu.Lock()
		}
		return nil
	}, nil)
	return func() int { f.mu.Lock(); defer f.mu.Unlock(); return n }, sync.OnceFunc(func() { close(hold) })
}

// A rejected request does not join an in-flight read, because that read may predate the rejection.
// Requests that are rejected in the meantime share the next read.
func TestRouter_RejectionForcesFreshRead(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{})
		sent := mustRoute(t, r, rowOf(3, "p1"))
		reads, release := f.holdLayoutReads()
		defer release()

		var wg sync.WaitGroup
		for range 3 {
			wg.Go(func() {
				if _, err := r.Retry(t.Context(), sent, 1, catalog.ErrNotLeaderOrFollower); err != nil {
					t.Error(err)
				}
			})
			synctest.Wait()
		}

		release()
		wg.Wait()
		if n := reads(); n != 2 {
			t.Errorf("got %d reads, want one for the first request and one shared by the others", n)
		}
	})
}

// A table is replaced by a table with different partition keys. The router only creates the
// partition to which the row belongs in the new table.
func TestRouter_OtherPartitionKeys(t *testing.T) {
	table := func(keys ...string) catalog.CreateTable {
		return catalog.CreateTable{
			Table: orders, Columns: []catalog.NewColumn{
				{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}, {Name: "region", Type: "STRING"},
			},
			PartitionKeys: keys, Buckets: catalog.Some[int32](2),
		}
	}

	for want, keys := range map[string][]string{
		"eu$1224": {"region", "dt"}, "eu": {"region"}, "1224$eu$7": {"dt", "region", "a"},
	} {
		for _, many := range []bool{false, true} {
			inBubble(t, func(t *testing.T) {
				f := newFake(t, 1)
				f.must(catalog.CreateDatabase{Name: "shop"}, table("dt", "region"))
				r := openRouter(t, f.client(), RouterOptions{})
				f.must(catalog.DropTable{Table: orders}, table(keys...))
				row := []routing.Value{routing.Int(7), routing.String("1224"), routing.String("eu")}
				if many {
					if _, errs := r.RouteAll(t.Context(), [][]routing.Value{row}, CreatePartition()); errs != nil {
						t.Errorf("%s: %v", want, errs)
					}
				} else if _, err := r.Route(t.Context(), row, CreatePartition()); err != nil {
					t.Errorf("%s: %v", want, err)
				}

				now, _ := f.state.Table(orders)
				var names []string
				for p := range f.state.Partitions(now.ID, "") {
					names = append(names, p.Name)
				}

				if !slices.Equal(names, []string{want}) {
					t.Errorf("partition names = %q, want only %s", names, want)
				}
			})
		}
	}
}

// The router backs off while a bucket has no leader. If no leader is elected, the request fails
// with the original error once it reaches the attempt limit.
func TestRouter_NoBucketLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{Attempts: 4})
		out := mustRoute(t, r, rowOf(1, "p1"))
		if _, led := out.Leader(); led {
			t.Fatal("the bucket unexpectedly has a leader")
		}

		start := time.Now()
		var err error
		attempt := 1
		for ; err == nil; attempt++ {
			if attempt > 10 {
				t.Fatal("the request was retried forever")
			}
			out, err = r.Retry(t.Context(), out, attempt, catalog.ErrLeaderNotAvailable)
		}

		if attempt-1 != 4 || !errors.Is(err, routing.ErrAttempts) || !errors.Is(err, catalog.ErrLeaderNotAvailable) {
			t.Errorf("Retry() = %v after %d attempts, want ErrAttempts and LEADER_NOT_AVAILABLE after 4", err, attempt-1)
		}
		if d := time.Since(start); d == 0 || d > time.Second {
			t.Errorf("the retries took %s, want more than 0 and at most 1s", d)
		}
	})
}

// The addresses of tablet servers change. If a server does not respond, the router reads the
// layout once, and the request continues at the new address.
func TestRouter_TabletServersMoved(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).createServedTable(2, 2)
		r := openRouter(t, f.client(), RouterOptions{})
		sent := mustRoute(t, r, rowOf(3, "p1"))
		for id := range catalog.ServerID(2) {
			moved := registered(id)
			moved.Listeners = []string{fmt.Sprint("moved", id, ":1")}
			f.must(moved)
		}

		n := f.traffic()
		next, err := r.Retry(t.Context(), sent, 1, catalog.ErrNetwork)
		if l, ok := next.Leader(); err != nil || !ok || !strings.HasPrefix(l.Listeners[0], "moved") ||
			next.BatchKey() != sent.BatchKey() {
			t.Errorf("%+v, %+v, %v", next, l, err)
		}
		if n.layouts.Load() != 1 {
			t.Errorf("got %d layout reads, want 1", n.layouts.Load())
		}
	})
}

// createServedTable registers n tablet servers, and creates a table that has a bucket key and one
// partition, p1. Every server has a replica of every bucket, and leadership is spread across the
// servers.
func (f *fake) createServedTable(n int, buckets int32) *fake {
	f.t.Helper()
	f.must(state.NewTerm{Term: 2, Leader: "n1"}, catalog.CreateDatabase{Name: "shop"})
	for id := range n {
		f.must(registered(catalog.ServerID(id)))
	}
	f.must(ordersOn(n, buckets), createDTs("p1"))
	return f
}

// bucketLog stores the sequence numbers of the rows in each bucket, without duplicates. It is
// shared by all servers.
type bucketLog map[routing.TableBucket][]int

// write stores a row from a single writer, as the bucket's leader would.
func (l bucketLog) write(f *fake, at catalog.ServerID, req routing.Request, sequence int) error {
	if code := f.guardOf(at).Check(req); code != catalog.Done {
		return code
	}
	if !slices.Contains(l[req.Bucket], sequence) { // a duplicate row is acknowledged but not stored again
		l[req.Bucket] = append(l[req.Bucket], sequence)
	}
	return nil
}

// guardOf returns the current guard of one server.
func (f *fake) guardOf(id catalog.ServerID) *guard.Guard {
	f.t.Helper()
	f.mu.Lock()
	st := f.state
	f.mu.Unlock()

	l, err := testlayout.Of(st, orders)
	if err != nil {
		f.t.Fatal(err)
	}

	u := guard.Update{Reset: true, Epochs: map[catalog.TableID]catalog.Epoch{l.Table().ID: l.Table().Epoch}}
	for _, p := range l.Known() {
		for b := range p.Count {
			leader, _ := p.Leader(b)
			u.Activations = append(u.Activations, guard.Activation{
				Bucket: routing.TableBucket{Table: l.Table().ID, Partition: p.ID, Bucket: b}, Count: p.Count,
				Leading: leader.Server == id && leader.LeaderEpoch >= 0, LeaderEpoch: leader.LeaderEpoch,
			})
		}
	}

	g := guard.New()
	if err := g.Apply(u); err != nil {
		f.t.Fatal(err)
	}
	return g
}

// A bucket's leader changes between two rows, and one response is lost. If the old leader rejects a
// row with NOT_LEADER_OR_FOLLOWER, the row is immediately resent to the new leader with the same
// bucket and count. Every row is stored once and in order, and one layout read suffices for all
// later rows.
func TestRouter_BucketLeaderChange(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).createServedTable(3, 2)
		r := openRouter(t, f.client(), RouterOptions{})
		row := rowOf(3, "p1")
		first := mustRoute(t, r, row)
		n := f.traffic()
		start := time.Now()
		log := bucketLog{}
		servers := map[catalog.ServerID]bool{}
		rejected := 0
		for sequence := range 30 {
			out := mustRoute(t, r, row)
			if sequence%10 == 5 {
				l, _ := out.Leader()
				f.must(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(l.Server)})
			}

			for attempt := 1; ; attempt++ {
				l, ok := out.Leader()
				if !ok {
					t.Fatalf("row %d: no leader for %+v", sequence, out)
				}

				err := log.write(f, l.Server, out.Request(), sequence)
				if err == nil && sequence == 22 && attempt == 1 {
					err = catalog.ErrNetwork // the row is stored, but the response is lost
				}
				if err == nil {
					servers[l.Server] = true
					break
				}
				if errors.Is(err, catalog.ErrNotLeaderOrFollower) {
					rejected++
				}

				next, err := r.Retry(t.Context(), out, attempt, err)
				if err != nil || next.BatchKey() != out.BatchKey() {
					t.Fatalf("row %d: unexpected route %+v or error %v", sequence, next, err)
				}
				out = next
			}
		}

		var want []int
		for i := range 30 {
			want = append(want, i)
		}

		if got := log[first.TableBucket()]; len(log) != 1 || !slices.Equal(got, want) {
			t.Errorf("stored rows = %v, want each row once and in order", log)
		}
		if len(servers) < 2 || rejected < 2 || int64(rejected)+1 != n.layouts.Load() {
			t.Errorf("got servers %v, %d rejections and %d reads; want several servers and one more read than rejections",
				servers, rejected, n.layouts.Load())
		}
		if d := time.Since(start); d > backoff.First { // allow one backoff for the lost response
			t.Errorf("writes took %s, want no backoff after a leader change", d)
		}
	})
}

// wantLayout checks the default count and layout epoch of a table.
func (f *fake) wantLayout(table string, buckets int32, epoch catalog.Epoch) {
	f.t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	if t, ok := f.state.Table(table); !ok || t.Buckets != buckets || t.Epoch != epoch || len(t.History) != int(epoch)+1 {
		f.t.Errorf("table %s is %+v, want %d buckets at epoch %d", table, t, buckets, epoch)
	}
}

func TestRouter_RetryWaitsUnlessLeaderIsNew(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f, r, route := cachedRoute(t, RouterOptions{Attempts: 9})
		waits := func(cause error) bool {
			start := time.Now()
			testkit.Must(r.Retry(t.Context(), route, 8, cause))(t)
			return time.Since(start) >= router.MaxRetryPause/2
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
