package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/guard"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testlayout"
	"github.com/stavedb/stave/routing"
)

// The only endpoint initially responds that the cluster is not ready. The client retries with
// backoff and connects. If the response never changes, the call times out with the last error.
func TestClient_WaitsForBootstrap(t *testing.T) {
	starting := &catalog.Error{Code: catalog.ErrUnavailable, Message: "no leader yet"}
	for _, bad := range []int{2, 1 << 30} {
		inBubble(t, func(t *testing.T) {
			f := newFake(t, 1).keyed(2)
			responses := 0
			f.hook(func(*fakeNode, any) error {
				responses++
				if responses <= bad {
					return starting
				}
				return nil
			}, nil)

			c := f.client(WithTimeout(5 * time.Second))
			start := time.Now()
			r, err := c.OpenRouter(t.Context(), orders)
			took := time.Since(start)
			if bad == 2 {
				if err != nil || responses != 3 || took == 0 || took > 300*time.Millisecond {
					t.Errorf("with two errors first: got %d responses in %s and error %v, want success on the third within 300ms",
						responses, took, err)
				} else if err := r.Close(); err != nil {
					t.Error(err)
				}
				return
			}

			var call *CallError
			if !errors.As(err, &call) || !strings.Contains(err.Error(), "no leader yet") || took > 5*time.Second {
				t.Errorf("with only errors: call returned %v after %s, want the last error within 5s", err, took)
			}
			if responses < 4 || responses > 50 {
				t.Errorf("got %d attempts in 5 s, want a number consistent with capped exponential backoff", responses)
			}
		})
	}
}

// One of two endpoints is dead. If the dead endpoint refuses connections, the other one is used
// immediately. If the dead endpoint does not respond, the other one is used after the dial timeout.
func TestClient_SkipsDeadEndpoint(t *testing.T) {
	for _, silent := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			f := withKey(newFake(t, 1))
			dead := "nobody:7401"
			limit := time.Millisecond
			if silent {
				dead = "n9:7401"
				limit = maxSilence
				l, err := f.net.Host("n9").Listen(dead)
				if err != nil {
					t.Fatal(err)
				}
				defer l.Close()
				f.net.CutBoth("client", "n9")
			}

			for range 10 { // the first endpoint is chosen at random
				c, err := New([]string{dead, "n1:7401"}, WithDialer(f.net.Host("client").Dial))
				if err != nil {
					t.Fatal(err)
				}
				start := time.Now()
				mustRead(t, c)
				if d := time.Since(start); d > limit {
					t.Errorf("silent=%v: call took %s, want at most %s", silent, d, limit)
				}
				if err := c.Close(); err != nil {
					t.Fatal(err)
				}
			}
			f.net.HealAll()
		})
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

// The addresses of all nodes change. The client reconnects through its endpoint, and tries each old
// address at most once.
func TestClient_AllAddressesChanged(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		var (
			mu    sync.Mutex
			seed  = "n1:7401" // the node that the endpoint resolves to
			dials = map[string]int{}
		)
		dial := f.net.Host("client").Dial
		c, err := New([]string{"seed:7401"}, WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			mu.Lock()
			dials[addr]++
			if addr == "seed:7401" {
				addr = seed
			}
			mu.Unlock()
			return dial(ctx, addr)
		}))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()

		for range 5 {
			mustRead(t, c)
			if _, err := allocate(t.Context(), c); err != nil {
				t.Fatal(err)
			}
		}

		f.locked(func() {
			for i, n := range f.nodes {
				n.stop()
				f.nodes[i] = f.start(n.id, fmt.Sprintf("m%d:7401", i+1))
			}
		})

		mu.Lock()
		seed = "m2:7401"
		dials = map[string]int{}
		mu.Unlock()

		start := time.Now()
		mustRead(t, c)
		if _, err := allocate(t.Context(), c); err != nil {
			t.Fatal(err)
		}
		if d := time.Since(start); d > time.Second {
			t.Errorf("reconnecting took %s, want at most 1s", d)
		}

		mu.Lock()
		defer mu.Unlock()

		for addr, n := range dials {
			if n > 1 {
				t.Errorf("address %s was dialed %d times, want at most once; all dials: %v", addr, n, dials)
			}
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

func registered(id catalog.ServerID) syscmd.RegisterServer {
	return syscmd.RegisterServer{
		ID: id, DirectoryID: fmt.Sprint("dir", id), Listeners: []string{fmt.Sprint("s", id, ":1")}, TTL: 10_000,
		Storage: catalog.StorageShared,
	}
}

// ordersOn creates the keyed table with n replicas of each bucket.
func ordersOn(n int, buckets int32) catalog.CreateTable {
	c := createOrders(buckets)
	c.Properties = []catalog.Property{
		{Key: catalog.PropReplication, Value: fmt.Sprint(n)},
	}
	return c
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
		if d := time.Since(start); d > minBackoff { // allow one backoff for the lost response
			t.Errorf("writes took %s, want no backoff after a leader change", d)
		}
	})
}

// An invalid rescale is rejected and changes nothing, whether it uses Client.Rescale or a raw
// command. Nothing is propagated if the count is less than 1 or the table cannot be rescaled.
func TestRescale_InvalidChangesNothing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).tiered(2)
		f.must(catalog.CreateTable{
			Table: "shop.plain", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}}, Buckets: catalog.Some[int32](2),
		})

		for _, format := range []string{"iceberg", "hudi", "lance"} {
			c := createOrders(2)
			c.Table = "shop." + format
			c.Properties = []catalog.Property{
				{Key: catalog.PropLakeFormat, Value: format}, {Key: catalog.PropLakeEnabled, Value: "true"},
			}
			f.must(c)
		}

		c := f.client()
		for _, tc := range []struct {
			table   string
			buckets int32
			want    catalog.Code
		}{
			{"shop.plain", 4, catalog.ErrInvalidAlterTable},
			{orders, 0, catalog.ErrInvalidAlterTable},
			{orders, -1, catalog.ErrInvalidAlterTable},
			{orders, 4097, catalog.ErrBucketMaxNum},
			{"shop.iceberg", 4, catalog.ErrInvalidAlterTable},
			{"shop.hudi", 4, catalog.ErrInvalidAlterTable},
			{"shop.lance", 4, catalog.ErrInvalidAlterTable},
		} {
			propagated := 0
			_, err := c.Rescale(t.Context(), Rescale{
				Table:   tc.table,
				Buckets: tc.buckets,
				Propagate: func(context.Context, *catalog.Table, catalog.PendingRescale) error {
					propagated++
					return nil
				},
			})

			wantCode(t, fmt.Sprint("rescale of ", tc.table, " to ", tc.buckets), err, tc.want)
			if propagated != 0 {
				t.Errorf("invalid rescale of %s to %d buckets was propagated to the lake", tc.table, tc.buckets)
			}

			_, err = c.Do(t.Context(), catalog.RescaleTable{Table: tc.table, Buckets: tc.buckets, Step: catalog.RescalePrepare})
			wantCode(t, fmt.Sprint("command for ", tc.table, " to ", tc.buckets), err, tc.want)
			f.wantLayout(tc.table, 2, 0)
		}

		for _, key := range []string{"paimon.bucket", "bucket"} {
			own := []catalog.Property{{Key: key, Value: "4"}}
			create := createOrders(2)
			create.Table = "shop.own"
			create.CustomProperties = own
			_, err := c.Do(t.Context(), create)
			wantCode(t, "created with "+key, err, catalog.ErrInvalidConfig)
			_, err = c.Do(t.Context(), catalog.AlterTable{Table: orders, Set: own})
			wantCode(t, "altered with "+key, err, catalog.ErrInvalidConfig)
		}
		f.wantLayout(orders, 2, 0)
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

// A rescale to the current count succeeds without changing the epoch or producing an event. This
// holds at any epoch, with or without an expected epoch.
func TestRescale_SameCountIsNoOp(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(createDTs("p1"))
		c := f.client()
		for epoch, n := range []int32{2, 3} {
			f.must(rescaleTo(n))
			events := len(f.events)
			for _, r := range []Rescale{
				{Table: orders, Buckets: n},
				{Table: orders, Buckets: n, ExpectedEpoch: catalog.Some(catalog.Epoch(epoch))},
				{Table: orders, Buckets: n, Propagate: new(lakeTable).write},
			} {
				res, err := c.Rescale(t.Context(), r)
				if err != nil || res.BucketCount != n || res.LayoutEpoch != catalog.Epoch(epoch) {
					t.Errorf("rescale to the current count %d = %+v, %v; want no change", n, res, err)
				}
				f.wantLayout(orders, n, catalog.Epoch(epoch))
			}

			f.locked(func() {
				for _, e := range f.events[events:] {
					for _, ch := range e.Changes {
						if _, table := ch.After.(*catalog.Table); table {
							t.Errorf("the table changed: %+v", ch)
						}
					}
				}
			})
		}

		_, err := c.Rescale(t.Context(), Rescale{Table: orders, Buckets: 3, ExpectedEpoch: catalog.Some[catalog.Epoch](0)})
		wantCode(t, "another epoch", err, catalog.ErrVersionConflict)
	})
}
