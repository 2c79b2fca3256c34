package zookeeper_test

import (
	"fmt"
	"io"
	"net"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/testing/testkit"
	zk "github.com/stavedb/stave/internal/testing/testzk"
)

// exhaustMemory leaves the default host no memory for large requests and responses for about the
// given time. It sends maximum-size writes slowly, but fast enough for the server to wait for them.
func (c *cluster) exhaustMemory(d time.Duration) {
	conn := c.startRequests("n1", 1)[0]
	go func() {
		for end := time.Now().Add(d); time.Now().Before(end) && c.t.Context().Err() == nil; {
			_, _ = conn.Write(make([]byte, 64<<10))
			select {
			case <-time.After(5 * time.Second):
			case <-c.t.Context().Done():
			}
		}
		_ = conn.Close()
	}()

	// This request waits for the first one, and later requests queue behind it.
	c.startRequests("n1", 1)
}

// frozen opens a session that sends the requests, and then neither sends nor reads anything.
func (c *cluster) frozen(host string, timeout time.Duration, requests ...zk.Request) net.Conn {
	conn := c.dialFrom(host, "n1")
	out := zk.Encode(zk.Encode(int32(0), int64(0), int32(timeout.Milliseconds()), int64(0), make([]byte, 16)))
	for i, r := range requests {
		out = append(append(out, zk.Encode(int32(8+len(r.Body)), int32(i+1), r.Op)...), r.Body...)
	}
	go conn.Write(out)
	time.Sleep(100 * time.Millisecond)
	return conn
}

func (c *cluster) wantOverloaded(consumer string) {
	c.t.Helper()
	synctest.Wait() // the server releases a response's memory after the client has received it

	status := httptest.NewRecorder()
	handler := c.Server("n1").Handler(stave.WithoutAuthentication())
	handler.ServeHTTP(status, httptest.NewRequest("GET", "http://localhost/v1/cluster", nil))
	if text := status.Body.String(); !strings.Contains(text, "OVERLOADED") ||
		!strings.Contains(text, state.ZooKeeperActor+" "+consumer) {
		c.t.Errorf("status = %s, want the OVERLOADED condition for %s", text, consumer)
	}
}

func repeat(n int, r ...zk.Request) []zk.Request { return slices.Repeat(r, n) }

func paths(prefix string, n int) (out []string) {
	for i := range n {
		out = append(out, fmt.Sprintf("%s%06d", prefix, i))
	}
	return out
}

// Requests wait for memory for longer than the session timeout, and then succeed on the same
// connection.
func TestOverload_DelaysRequests(t *testing.T) {
	largeRead := zk.MultiRead(repeat(15, zk.GetData("/large", false))...)
	watches := zk.Watches{Exists: append(paths("/"+strings.Repeat("w", 4000), 1000), "/watched")}
	for name, requests := range map[string][]zk.Request{
		"write":      {zk.SetData("/large", make([]byte, 8<<10), zk.Any)},
		"response":   {largeRead},
		"full queue": append([]zk.Request{largeRead}, repeat(600, zk.Exists("/", false))...),
		"setWatches": {zk.SetWatches(0, watches)},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, 1, func(c *cluster) {
				z := c.connect("n1")
				z.must(zk.Create("/large", make([]byte, 1<<20), zk.Persistent))
				c.exhaustMemory(2 * timeout)
				start := time.Now()
				z.send(requests...)
				for range requests {
					equal(c.t, "code", z.receive().Code, int32(0))
				}

				equal(c.t, "the requests outlasted the session timeout", time.Since(start) > timeout, true)
				c.wantOverloaded("dialer requests")
				z.must(create("/watched"))
				if name == "setWatches" {
					z.wantEvents(event(zk.Created, "/watched"))
				}
			}, smallMemory)
		})
	}
}

// The server keeps a session alive while it does not read its pings, but not forever.
func TestOverload_FrozenClientExpires(t *testing.T) {
	lock := zk.Create("/lock", nil, zk.Ephemeral)
	read := zk.GetData("/large", false)
	for name, tc := range map[string]struct {
		requests []zk.Request
		within   time.Duration
	}{
		"not reading":      {repeat(600, read), timeout + 5*time.Second},
		"waits for memory": {[]zk.Request{set("/large", strings.Repeat("x", 8<<10))}, time.Minute + timeout + 5*time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, 1, func(c *cluster) {
				z := c.connect("n1")
				z.must(zk.Create("/large", make([]byte, 10<<10), zk.Persistent))
				c.exhaustMemory(time.Hour)
				c.frozen("dialer", timeout, append([]zk.Request{lock}, tc.requests...)...)
				z.must(zk.Exists("/lock", false))
				time.Sleep(tc.within)
				z.want(zk.NoNode, zk.Exists("/lock", false))
			}, smallMemory)
		})
	}
}

// A client that does not read its responses cannot keep the memory that other hosts wait for.
func TestOverload_UnreadResponsesAreDropped(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		z := c.connect("n1")
		z.must(zk.Create("/large", make([]byte, 1<<20), zk.Persistent))
		read := zk.MultiRead(repeat(25, zk.GetData("/large", false))...)
		c.frozen("hog", 10*time.Minute, read)
		z.must(read)
	}, smallMemory)
}

// The writes exceed both the node's memory and the cluster's space for incomplete writes.
func TestOverload_ConcurrentLargeWritesSucceed(t *testing.T) {
	testkit.Slow(t)
	inCluster(t, 1, func(c *cluster) {
		c.connect("n1").must(create("/a"))
		write := zk.SetData("/a", make([]byte, 4<<20), zk.Any)
		codes := make(chan string)
		const hosts = 10
		for i := range hosts {
			z := c.attach(c.dialFrom(fmt.Sprint("host", i), "n1"), zk.Session{Timeout: timeout})
			go func() {
				f, err := z.Do(write)
				codes <- fmt.Sprint(f.Code, err)
			}()
		}

		for range hosts {
			equal(c.t, "code and error", <-codes, "0 <nil>")
		}
	}, func(c *stave.Config) {
		c.MemoryBytes = 512 << 20
		c.QuotaBytes = 32 << 20
	})
}

// Two clients of one host restore more watches than they could have set on this node. A watch that
// does not fit closes its connection, which releases the connection's watches.
func TestOverload_RestoringWatchesHasPriority(t *testing.T) {
	testkit.Slow(t)
	inCluster(t, 1, func(c *cluster) {
		watched := paths("/"+strings.Repeat("w", 93), 75_000)
		restore := func() *client {
			z := c.connect("n1")
			for chunk := range slices.Chunk(watched, 5000) {
				z.must(zk.SetWatches(0, zk.Watches{Exists: chunk}))
			}
			return z
		}

		first := restore()
		second := restore()
		if f, err := first.Do(zk.Exists("/new", true)); err == nil {
			c.t.Errorf("a watch above the limit got code %d, want a closed connection", f.Code)
		}

		c.wantOverloaded("dialer watches")
		second.want(zk.NoNode, zk.Exists("/new", true))
		second.must(create(watched[len(watched)-1]))
		second.wantEvents(event(zk.Created, watched[len(watched)-1]))
	}, smallMemory)
}

// Clients ignore an error in the response to setWatches.
func TestOverload_FailedSetWatchesClosesConnection(t *testing.T) {
	testkit.Slow(t)
	inCluster(t, 1, func(c *cluster) {
		for name, r := range map[string]zk.Request{
			"malformed":   zk.Raw(101, int64(0), int32(5)),
			"oversized":   {Op: 105, Body: make([]byte, 9<<20)},
			"over budget": zk.SetWatches(0, zk.Watches{Exists: paths("/", 180_000)}),
		} {
			if f, err := c.connect("n1").Do(r); err == nil {
				c.t.Errorf("%s: code = %d, want a closed connection", name, f.Code)
			}
		}
	}, smallMemory)
}

// Events that many clients do not read are stored once, and take no memory from other clients.
func TestOverload_SlowWatchersDoNotAffectOthers(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		var slow net.Conn
		for range 50 {
			slow = c.frozen("slow", time.Minute, zk.AddWatch("/", true))
		}

		z := c.connect("n1")
		path := "/" + strings.Repeat("p", 8000)
		z.must(create(path), zk.AddWatch(path, false))
		const multis, ops = 10, 30
		z.must(repeat(multis, zk.Multi(repeat(ops, set(path, ""))...))...)
		equal(c.t, "events", len(z.Events), multis*ops)
		if out := c.word("n1", "mntr"); !strings.Contains(out, "zk_num_alive_connections\t51\n") {
			c.t.Errorf("mntr = %q, want 51 connections", out)
		}

		if _, err := io.CopyN(io.Discard, slow, int64(multis*ops*len(path))); err != nil {
			c.t.Errorf("read the delayed events: %v", err)
		}
	}, smallMemory)
}

// A connection that closes in the middle of a large write leaves nothing behind.
func TestOverload_AbandonedPartsAreDeleted(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		leader := c.Leader()
		follower := c.Followers()[0]
		z := c.attach(c.dial(follower), zk.Session{Timeout: time.Minute})
		c.network.Delay(leader, follower, 20*time.Millisecond)
		stored := func() int64 { return c.Server(leader).Node().State().Usage().Clients }
		z.send(zk.SetData("/", make([]byte, 4<<20), zk.Any))
		for stored() < 1<<20 {
			time.Sleep(time.Millisecond)
		}

		z.Close()
		time.Sleep(time.Second)
		if stored() > 16<<10 {
			c.t.Errorf("the session still stores %d bytes", stored())
		}
		c.attach(c.dial(leader), z.Session).must(zk.SetData("/", nil, 0))
	})
}

// A result that takes the space for large writes is deleted even if its session stays idle. Otherwise,
// the large writes of the same host could wait for it forever.
func TestOverload_IdleSessionReleasesLargeResult(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		z := c.connect("n1")
		stored := func() int64 { return c.Server("n1").Node().State().Usage().Clients }
		before := stored()
		var creates []zk.Request
		for _, path := range paths("/"+strings.Repeat("p", 120), 16) {
			creates = append(creates, create(path))
		}
		z.must(zk.Multi(creates...))
		time.Sleep(timeout)
		if stored()-before > 2<<10 {
			c.t.Errorf("the session still stores %d bytes of results", stored()-before)
		}
	})
}

// Responses and events that are computed outside the view's lock are complete and in order.
func TestOverload_LargeTree(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		owner := c.connect("n1")
		z := c.connect("n1")
		owner.must(create("/p"))
		children := paths("/p/"+strings.Repeat("c", 50), 10_000)
		var creates []zk.Request
		for _, path := range children {
			creates = append(creates, zk.Create(path, nil, zk.Ephemeral))
		}

		owner.must(zk.Multi(creates...))
		var names []string
		var count int32
		owner.want(0, zk.Raw(103, "/"), &names)
		equal(c.t, "ephemerals", slices.Equal(names, children), true)
		z.want(0, zk.Raw(104, "/p"), &count)
		z.want(0, zk.GetChildren("/p", true), &names, new(zk.Stat))
		equal(c.t, "descendants and children", []int{int(count), len(names)}, []int{len(children), len(children)})

		// The response to closeSession waits until every step of the deletion is complete.
		z.must(zk.AddWatch("/", true), zk.AddWatch("/p", true))
		owner.must(zk.CloseSession())
		z.want(0, zk.Raw(104, "/p"), &count)
		equal(c.t, "descendants after closing", count, int32(0))
		var want []zk.Event
		for _, path := range children {
			want = append(want, event(zk.Deleted, path))
		}

		want = slices.Insert(want, 1, event(zk.ChildrenChanged, "/p"))
		equal(c.t, "events are in order", slices.Equal(z.Events, want), true)
	})
}

// A host's connections and watches never end by themselves, so they must leave room for a large write
// of another host, or be evicted.
func TestOverload_IdleHostDoesNotBlockLargeWrites(t *testing.T) {
	testkit.Slow(t)
	inCluster(t, 1, func(c *cluster) {
		z := c.connect("n1")
		write := zk.SetData("/", make([]byte, 2<<20), zk.Any)
		z.must(write)
		var hog *client
		for range 400 {
			hog = c.attach(c.dialFrom("hog", "n1"), zk.Session{Timeout: 10 * time.Minute})
		}
		for chunk := range slices.Chunk(paths("/", 90_000), 5000) {
			hog.must(zk.SetWatches(0, zk.Watches{Exists: chunk}))
		}
		z.must(write)
	}, smallMemory)
}

// A client takes the zxid of each response as the point from which it restores its watches next
// time. That point must not advance while some of its watches are still to be restored.
func TestOverload_RestoringWatchesDoesNotAdvanceZxid(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		z := c.connect("n1")
		seen := z.want(0, create("/a")).Zxid
		z.must(create("/b"))
		equal(c.t, "zxid", z.want(0, zk.SetWatches(seen, zk.Watches{Data: []string{"/a"}})).Zxid, seen)
	})
}

func TestOverload_ClientThatDoesNotReadReleasesResults(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		z := c.connect("n1")
		z.must(zk.SetData("/", make([]byte, 1<<20), zk.Any))
		stored := func() int64 { return c.Server("n1").Node().State().Usage().Clients }
		before := stored()
		checks := zk.Multi(slices.Repeat([]zk.Request{zk.Check("/", zk.Any)}, 1000)...)
		go z.Send(append([]zk.Request{checks}, slices.Repeat([]zk.Request{zk.GetData("/", false)}, 50)...)...)
		time.Sleep(3 * time.Second)
		if stored()-before > 2<<10 {
			c.t.Errorf("the session still stores %d bytes of results", stored()-before)
		}
	})
}
