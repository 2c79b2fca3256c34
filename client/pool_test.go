package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// Only a busy client moves to the leader, even to an address that is not an endpoint. After a leader change, it waits.
func TestPool_BusyClientMovesToLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := testkit.Must(New([]string{"n2:7401"}, WithDialer(f.dial)))(t)
		defer c.Close()
		w := testkit.Must(c.Watch(t.Context(), WatchOptions{}))(t)
		defer w.Close()

		write := func(interval, duration time.Duration) {
			for range duration / interval {
				testkit.Must(c.Put(t.Context(), "k", nil))(t)
				testkit.Must(w.Next(t.Context()))(t)
				time.Sleep(interval)
			}
		}
		const busy = busyPeriod / busyCalls / 2

		write(4*busy, 2*connection.Memory)
		wantEqual(t, "node of a slow client", c.State().Node, "n2")
		write(busy, 2*busyPeriod)
		wantEqual(t, "node of a busy client", c.State().Node, "n1")

		f.locked(func() { f.leader = "n3" })
		write(busy, connection.Memory/2)
		wantEqual(t, "node soon after a leader change", c.State().Node, "n1")
		write(busy, connection.Memory)
		wantEqual(t, "node long after it", c.State().Node, "n3")

		wantEqual(t, "dials", f.takeDials(), 3)
		wantEqual(t, "open ends of connections", f.net.Open(), 2)
	})
}

// A node that hangs without closing its connection is detected within five seconds, and another
// node serves the in-flight call.
func TestPool_BlackHole(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client()
		mustRead(t, c)
		time.Sleep(time.Hour) // the connection is idle when the node hangs
		f.net.CutBoth("client", c.State().Node)
		start := time.Now()
		mustRead(t, c)
		if d := time.Since(start); d >= 5*time.Second || d == 0 {
			t.Errorf("failover took %s, want more than 0 and less than 5s", d)
		}
		f.net.HealAll()
	})
}

// A hung node is also detected while a batch or an idle watch is waiting on it.
func TestPool_BlackHole_Streams(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client()
		if _, err := allocate(t.Context(), c); err != nil {
			t.Fatal(err)
		}

		w, err := c.Watch(t.Context(), WatchOptions{})
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()

		synctest.Wait()
		f.net.CutBoth("client", c.State().Node)

		start := time.Now()
		if _, err := allocate(t.Context(), c); err != nil {
			t.Fatalf("%v\n%s", err, c.State())
		}

		b, err := w.Next(t.Context())
		if err != nil || b.Event == nil {
			t.Fatalf("watch: %v", err)
		}
		if d := time.Since(start); d >= 5*time.Second {
			t.Errorf("failover took %s, want less than 5s", d)
		}
		f.net.HealAll()
	})
}

// If nodes swap addresses while they are down, the client identifies them again. If a node of
// another cluster reuses an address, the client sends no calls to that node.
func TestPool_SwappedAddresses(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client()
		for range 3 {
			mustRead(t, c)
		}

		for _, n := range f.nodes {
			n.stop()
		}

		time.Sleep(3 * time.Second)
		f.locked(func() {
			f.nodes = []*fakeNode{f.start("n1", "n2:7401"), f.start("n2", "n3:7401"), f.start("n3", "n1:7401")}
			f.nodes[2].cluster = "other"
		})

		f.hook(func(n *fakeNode, _ any) error {
			if n.cluster != "c1" {
				t.Error("a request reached a node of another cluster")
			}
			return nil
		}, nil)

		start := time.Now()
		for range 20 {
			mustRead(t, c)
			if _, err := allocate(t.Context(), c); err != nil {
				t.Fatalf("%v\n%s", err, c.State())
			}
			time.Sleep(time.Second / 4)
		}

		if d := time.Since(start); d > 10*time.Second {
			t.Errorf("reconnecting took %s, want at most 10s", d)
		}

		s := c.State()
		wantEqual(t, "node at "+s.Addr, s.Node, map[string]string{"n2:7401": "n1", "n3:7401": "n2"}[s.Addr])
	})
}

// replace starts nodes of another cluster at some addresses of the fake.
func (f *fake) replace(nodes ...int) {
	synctest.Wait() // watches have started
	for _, n := range f.nodes {
		n.stop()
	}

	synctest.Wait() // all clients have noticed
	f.locked(func() {
		f.id = "other"
		f.restore(9)
	})

	for _, i := range nodes {
		n := f.start(f.nodes[i].id, f.nodes[i].addr)
		f.locked(func() { f.nodes[i] = n })
	}
}

// If the cluster is replaced, every call fails with RESTORED instead of waiting for the old
// cluster.
func TestPool_ClusterReplaced(t *testing.T) {
	for _, batching := range []bool{true, false} {
		inBubble(t, func(t *testing.T) {
			f := withKey(newFake(t, 3))
			c := f.client(WithBatching(batching))
			mustRead(t, c)
			if _, err := c.Do(t.Context(), catalog.AllocateIDs{Counter: "c", Count: 1}); err != nil {
				t.Fatal(err)
			}

			w, err := c.Watch(t.Context(), WatchOptions{})
			if err != nil {
				t.Fatal(err)
			}

			f.replace(0, 1)
			for what, call := range map[string]func() error{
				"watch": func() error { _, err := w.Next(t.Context()); return err },
				"read":  func() error { _, _, err := c.KeyValue(t.Context(), "k"); return err },
				"write": func() error {
					_, err := c.Do(t.Context(), catalog.AllocateIDs{Counter: "c", Count: 1})
					return err
				},
			} {
				start := time.Now()
				var restored *catalog.RestoredError
				if err := call(); !errors.As(err, &restored) || restored.Incarnation.Number != 9 {
					t.Errorf("%s: error = %v, want RESTORED with the new incarnation", what, err)
				}
				if d := time.Since(start); d > 5*time.Second {
					t.Errorf("%s took %s, want at most 5s", what, d)
				}
			}
		})
	}
}

// A client that only has a DNS endpoint also closes if the cluster is replaced.
func TestPool_ClusterReplacedBehindName(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c, err := New([]string{"dns:///stave:7401"}, WithDialer(f.net.Host("client").Dial),
			WithResolver(func(context.Context, string) ([]string, error) { return []string{"n1", "n2", "n3"}, nil }))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		mustRead(t, c)
		f.replace(0, 1)
		if _, _, err := c.KeyValue(t.Context(), "k"); !errors.Is(err, catalog.ErrRestored) {
			t.Errorf("KeyValue() error = %v, want RESTORED", err)
		}
	})
}

// A client with WithFollowRestore switches to the new cluster in the same way as after a restore.
// The client registers again, and watches with the Snapshot option receive a snapshot.
func TestPool_FollowRestore(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client(WithFollowRestore())
		mustRead(t, c)
		write := func() {
			t.Helper()
			if _, err := c.Do(t.Context(), catalog.AllocateIDs{Counter: "c", Count: 1}); err != nil {
				t.Fatal(err)
			}
		}

		write()
		plain, err := c.Watch(t.Context(), WatchOptions{})
		if err != nil {
			t.Fatal(err)
		}

		whole, err := c.Watch(t.Context(), WatchOptions{Snapshot: true})
		if err != nil {
			t.Fatal(err)
		}
		if b, err := whole.Next(t.Context()); err != nil || !b.Snapshot {
			t.Fatalf("%+v, %v", b, err)
		}

		f.replace(0, 1, 2)
		write()
		if n := f.counter("c"); n != 1 {
			t.Errorf("the counter of the new cluster is at %d, want 1", n)
		}

		for {
			b, err := whole.Next(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if b.Snapshot && b.Incarnation.Number == 9 {
				break
			}
		}

		for err == nil {
			_, err = plain.Next(t.Context())
		}

		if !errors.Is(err, catalog.ErrRestored) {
			t.Errorf("watch without the Snapshot option: error = %v, want RESTORED", err)
		}
	})
}

// The client ignores an address that belongs to another cluster, and stays open while its own
// cluster is temporarily down.
func TestPool_OtherCluster(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client(WithTimeout(3 * time.Second))
		mustRead(t, c)
		f.nodes[0].stop()
		f.locked(func() {
			f.nodes[0] = f.start("n1", "n1:7401")
			f.nodes[0].cluster = "other"
		})

		mustRead(t, c)
		f.nodes[1].stop()
		f.nodes[2].stop()
		_, _, err := c.KeyValue(t.Context(), "k")
		if !errors.Is(err, catalog.ErrUnavailable) || !strings.Contains(err.Error(), "belongs to cluster other") {
			t.Errorf("error = %v, want UNAVAILABLE that mentions the other cluster", err)
		}

		f.locked(func() { f.nodes[1] = f.start("n2", "n2:7401") })
		mustRead(t, c)
	})
}

// If all addresses change simultaneously, the client reconnects through the DNS name within ten
// seconds.
func TestPool_AllAddressesChange(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		hosts := []string{"n1", "n2", "n3"}
		c, err := New([]string{"dns:///stave:7401"}, WithDialer(f.net.Host("client").Dial),
			WithResolver(func(context.Context, string) ([]string, error) { return hosts, nil }))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()

		mustRead(t, c)
		f.locked(func() {
			hosts = []string{"m1", "m2", "m3"}
			for i, n := range f.nodes {
				n.stop()
				f.nodes[i] = f.start(n.id, hosts[i]+":7401")
			}
		})

		start := time.Now()
		mustRead(t, c)
		if d := time.Since(start); d >= 10*time.Second {
			t.Errorf("reconnecting took %s, want less than 10s", d)
		}
	})
}

// Another cluster has taken over the old addresses, which respond sooner than the name server.
func TestPool_AllAddressesAreReused(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		hosts := []string{"n1", "n2", "n3"}
		lookUp := func(context.Context, string) (current []string, _ error) {
			time.Sleep(100 * time.Millisecond)
			f.locked(func() { current = hosts })
			return current, nil
		}
		c := testkit.Must(New([]string{"dns:///stave:7401"}, WithDialer(f.dial), WithResolver(lookUp)))(t)
		defer c.Close()
		mustRead(t, c)
		time.Sleep(resolveEvery)

		f.locked(func() {
			f.leader = "" // both clusters have a node with its ID
			hosts = []string{"m1", "m2", "m3"}
			for i, n := range slices.Clone(f.nodes) {
				n.stop()
				f.nodes[i] = f.start(n.id, hosts[i]+":7401")

				other := f.start(n.id, n.addr)
				other.cluster = "other"
				f.nodes = append(f.nodes, other)
			}
		})

		mustRead(t, c)
	})
}

// The client opens one connection to a node that has two addresses.
func TestPool_OneNodeByTwoNames(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 1))
		dial := f.net.Host("client").Dial
		c, err := New([]string{"alias:7401", "n1:7401"}, WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			return dial(ctx, strings.Replace(addr, "alias", "n1", 1))
		}))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()

		f.hook(func(*fakeNode, any) error { return nil }, nil)
		for range 5 {
			mustRead(t, c)
			if _, err := allocate(t.Context(), c); err != nil {
				t.Fatal(err)
			}
		}

		wantEqual(t, "open ends of connections", f.net.Open(), 2)
	})
}

// A client that connected before the other members were known finds them when its node fails.
func TestPool_RefreshesMembersAfterFailures(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1)
		c := f.client()
		testkit.Must(c.Put(t.Context(), "k", nil))(t)

		added := f.start("n2", "n2:7401")
		f.locked(func() { f.nodes = append(f.nodes, added) })
		f.hook(func(n *fakeNode, _ any) error {
			if n != added {
				return &catalog.Error{Code: catalog.ErrUnavailable, Message: "the disk is full"}
			}
			return nil
		}, nil)

		testkit.Must(c.Put(t.Context(), "k", nil))(t)
	})
}

// A client that only watches learns of new members while its node is healthy, because it cannot afterward.
func TestPool_FollowsReplacementOfAllMachines(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client()
		w := testkit.Must(c.Watch(t.Context(), WatchOptions{}))(t)
		defer w.Close()

		replace := func(i int) {
			f.nodes[i].stop()
			id := "new-" + f.nodes[i].id
			f.locked(func() { f.nodes[i] = f.start(id, id+":7401") })
		}
		own := slices.Index(f.nodes, f.nodeOf(c))
		replace((own + 1) % 3)
		replace((own + 2) % 3)
		time.Sleep(membersInterval)
		replace(own)

		mustRead(t, c)
	})
}

// Removed nodes say nothing about the quorum, even if they are all of the client's endpoints.
func TestPool_LeavesRemovedEndpoints(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client()
		mustRead(t, c)

		removed := slices.Clone(f.nodes)
		for i, n := range removed {
			defer n.stop()
			n.isUnavailable.Store(true)
			id := "new-" + n.id
			f.locked(func() { f.nodes[i] = f.start(id, id+":7401") })
		}
		f.rejectAt(errNotServing, removed...)

		mustRead(t, c)
	})
}

// The old machines do not know that they were removed, and their replacements have the same IDs.
func TestPool_LeavesReplacedEndpoints(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client()
		mustRead(t, c)

		replaced := slices.Clone(f.nodes)
		for i, n := range replaced {
			defer n.stop()
			n.isUnavailable.Store(true)
			replacement := f.start(n.id, "new-"+n.addr)
			f.locked(func() {
				replacement.directory = "new-" + n.directory
				f.nodes[i] = replacement
			})
		}
		f.rejectAt(errNotServing, replaced...)

		mustRead(t, c)
	})
}

// A removed node that keeps running does not hide its replacement, which has the same ID.
func TestPool_RemovedNodeHasSameID(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1)
		c := f.client()
		testkit.Must(c.Put(t.Context(), "k", nil))(t)

		removed := f.nodes[0]
		defer removed.stop()
		replacement := f.start(removed.id, "replacement:7401")
		f.locked(func() {
			replacement.directory = "new"
			f.nodes[0] = replacement
		})
		f.hook(func(n *fakeNode, _ any) error {
			if n == removed {
				return &catalog.NotLeaderError{Leader: replacement.id, Addr: replacement.addr}
			}
			return nil
		}, nil)

		testkit.Must(c.Put(t.Context(), "k", nil))(t)
	})
}

// If an endpoint is the HTTP address of a node, the error points that out.
func TestPool_HTTPAddress(t *testing.T) {
	testkit.Slow(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	srv := &http.Server{Handler: http.NotFoundHandler(), ReadHeaderTimeout: time.Second}
	done := make(chan error, 1)
	go func() { done <- srv.Serve(l) }()
	c, err := New([]string{l.Addr().String()}, WithTimeout(2*time.Second))
	if err != nil {
		t.Fatal(err)
	}

	// On a busy machine, a call can time out before the client has learned the cause.
	testkit.AwaitState(t, "UNAVAILABLE that mentions the HTTP address", func() (bool, string) {
		_, _, err := c.KeyValue(t.Context(), "k")
		if !errors.Is(err, catalog.ErrUnavailable) {
			t.Fatalf("error = %v, want UNAVAILABLE", err)
		}
		return strings.Contains(err.Error(), "not its HTTP or Raft address"), err.Error()
	})

	if err := errors.Join(c.Close(), srv.Close()); err != nil {
		t.Error(err)
	}
	<-done
}

// After its node has rejected a call during an election, the client retries there. It does not dial hosts that
// may be unresponsive.
func TestPool_TwoSilentHosts(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 5))
		f.net.CutBoth("client", "n4")
		f.net.CutBoth("client", "n5")
		c := f.client()
		mustRead(t, c)
		elected := time.Now().Add(time.Second)
		f.hook(func(*fakeNode, any) error {
			if time.Now().Before(elected) {
				return &catalog.NotLeaderError{}
			}
			return nil
		}, nil)

		f.takeDials()
		mustRead(t, c)
		wantEqual(t, "dials", f.takeDials(), 0)
	})
}

// A hung node is detected even if every call times out before the next connection check.
func TestPool_BlackHole_ShortCalls(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client(WithTimeout(silenceTick / 2))
		mustRead(t, c)
		time.Sleep(silenceTick / 4)
		f.net.CutBoth("client", c.State().Node)
		var err error
		tick := time.Tick(time.Second)
		for range 5 {
			<-tick
			_, _, err = c.KeyValue(t.Context(), "k")
		}

		if err != nil {
			t.Errorf("%v\n%s", err, c.State())
		}
	})
}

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
				limit = connection.MaxSilence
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
