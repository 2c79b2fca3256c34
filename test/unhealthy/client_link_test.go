package unhealthy_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// meteredConn counts the bytes in both directions.
type meteredConn struct {
	net.Conn
	bytes *atomic.Int64
}

func (c meteredConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.bytes.Add(int64(n))
	return n, err
}

func (c meteredConn) Write(p []byte) (int, error) {
	c.bytes.Add(int64(len(p)))
	return c.Conn.Write(p)
}

// A restarted transfer would cross the link again.
func TestTransferOnSlowLinkIsLeftAlone(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	const valueBytes = 500 << 10
	for name, tc := range map[string]struct {
		bandwidth  int64
		callers    int
		unbatched  bool
		holdsLease bool
	}{
		"one caller":          {bandwidth: 1_000_000, callers: 1},
		"one RPC":             {bandwidth: 1_000_000, callers: 1, unbatched: true},
		"three callers":       {bandwidth: 1_000_000, callers: 3},
		"three RPCs":          {bandwidth: 1_000_000, callers: 3, unbatched: true},
		"beside renewals":     {bandwidth: 1_000_000, callers: 1, holdsLease: true},
		"below the guarantee": {bandwidth: 300_000, callers: 1},
	} {
		run(t, name, func(t *testing.T, c *cluster) {
			var transferred atomic.Int64
			dial := func(ctx context.Context, addr string) (net.Conn, error) {
				conn, err := c.Network.Host("app").Dial(ctx, addr)
				return meteredConn{Conn: conn, bytes: &transferred}, err
			}
			cl := c.Client(client.WithDialer(dial), client.WithBatching(!tc.unbatched), client.WithTimeout(time.Minute))
			testkit.Must(cl.Put(t.Context(), "k", nil))(t)
			if tc.holdsLease {
				testkit.Must(cl.OpenSession(t.Context(), 2*guarantee))(t)
			}
			for _, id := range c.IDs() {
				c.Network.Throttle("app", id, tc.bandwidth)
				c.Network.Throttle(id, "app", tc.bandwidth)
				c.Network.Delay("app", id, 50*time.Millisecond)
				c.Network.Delay(id, "app", 50*time.Millisecond)
			}

			check := func(operation string, call func() error) {
				transferred.Store(0)
				var callers sync.WaitGroup
				for range tc.callers {
					callers.Go(func() {
						if err := call(); err != nil {
							t.Errorf("%s: %v", operation, err)
						}
					})
				}
				callers.Wait()

				if got, want := transferred.Load(), int64(tc.callers*valueBytes); got > want+want/20 {
					t.Errorf("%s transferred %d bytes, want about %d", operation, got, want)
				}
			}
			check("Put", func() error {
				_, err := cl.Put(t.Context(), "k", make([]byte, valueBytes))
				return err
			})
			check("Get", func() error {
				_, _, err := cl.Get(t.Context(), "k")
				return err
			})
		})
	}
}

// balancedClient returns a client that reaches only a load balancer. That passes the first connection to the given node,
// and later ones to the nodes in turn. It has no health checks.
func (c *cluster) balancedClient(first string) *client.Client {
	const addr = "balancer:7401"
	endpoints := c.Endpoints()
	var next atomic.Int64
	for c.IDs()[next.Load()] != first {
		next.Add(1)
	}

	dial := func(ctx context.Context, to string) (net.Conn, error) {
		if to != addr {
			return nil, syscall.EHOSTUNREACH
		}
		turn := next.Add(1) - 1
		return c.Network.Host("app").Dial(ctx, endpoints[int(turn)%len(endpoints)])
	}
	cl := testkit.Must(client.New([]string{addr}, client.WithDialer(dial)))(c.t)
	c.t.Cleanup(func() { _ = cl.Close() })
	return cl
}

func TestClientBehindLoadBalancerLeavesTheNode(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	nodeFaults := map[string]func(c *cluster, id string){
		"no peers": func(c *cluster, id string) {
			for _, other := range c.IDs() {
				c.Network.CutBoth(id, other)
			}
		},
		"no response": func(c *cluster, id string) { c.Network.CutBoth(id, "app") },
		"full disk":   faults["full disk"],
	}

	for name, inject := range nodeFaults {
		for _, role := range []string{"leader", "follower"} {
			run(t, fmt.Sprintf("%s with %s", role, name), func(t *testing.T, c *cluster) {
				victim := c.Followers()[0]
				if role == "leader" {
					victim = c.Leader()
				}
				cl := c.balancedClient(victim)
				testkit.Must(cl.Put(t.Context(), "k", nil))(t)
				cache := testkit.Must(cl.OpenCache(t.Context(), "k"))(t)

				// Stale reads still succeed, which must not keep the client on the node.
				var reader sync.WaitGroup
				t.Cleanup(reader.Wait)
				reader.Go(func() {
					for t.Context().Err() == nil {
						_, _, _ = cl.Get(t.Context(), "k", client.Stale())
						time.Sleep(100 * time.Millisecond)
					}
				})

				inject(c, victim)
				t.Cleanup(c.Network.HealAll)
				ctx := c.timeout(guarantee)
				revision := testkit.Must(cl.Put(ctx, "k", []byte("v")))(t)
				testkit.NoError(t, cache.Wait(ctx, revision))
			})
		}
	}
}

// A load balancer can choose the same node again, and a firewall usually drops connections to the nodes' own addresses.
func TestLoadBalancerRepeatsItsChoice(t *testing.T) {
	t.Parallel()
	run(t, "follower with no peers", func(t *testing.T, c *cluster) {
		const addr = "balancer:7401"
		victim := c.Followers()[0]
		healthy := c.Followers()[1]
		var connections atomic.Int64
		dial := func(ctx context.Context, to string) (net.Conn, error) {
			if to != addr {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			node := healthy
			if connections.Add(1) <= 2 {
				node = victim
			}
			return c.Network.Host("app").Dial(ctx, c.Configs[node].APIAddr)
		}
		cl := testkit.Must(client.New([]string{addr}, client.WithDialer(dial)))(t)
		defer cl.Close()
		testkit.Must(cl.Put(t.Context(), "k", nil))(t)

		for _, other := range c.IDs() {
			c.Network.CutBoth(victim, other)
		}
		t.Cleanup(c.Network.HealAll)
		const perRepeatedChoice = 1500 * time.Millisecond
		testkit.Must(cl.Put(c.timeout(guarantee+perRepeatedChoice), "k", nil))(t)
	})
}

// Events that keep arriving do not show that requests do. A path that drops large packets has this effect.
func TestClientLeavesNodeThatReceivesNothing(t *testing.T) {
	t.Parallel()
	run(t, "beside a watch", func(t *testing.T, c *cluster) {
		leader := c.Leader()
		cl := c.clientAt(leader)
		testkit.Must(cl.Put(t.Context(), "k", nil))(t)
		testkit.Must(cl.OpenCache(t.Context(), ""))(t)
		c.keepWriting(leader, 10)
		time.Sleep(2 * time.Second)

		c.Network.Cut("app", leader)
		t.Cleanup(c.Network.HealAll)
		testkit.Must(cl.Put(c.timeout(guarantee), "k", nil))(t)
	})
}
