package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// progressLimit is the time within which a call completes while a majority of the nodes is healthy.
const progressLimit = 5 * time.Second

// stallRepeatedly cuts the client off from a node for most of the time, until the test ends.
func (f *fake) stallRepeatedly(node string, offset, stall time.Duration) {
	ctx := f.t.Context()
	var running sync.WaitGroup
	f.t.Cleanup(running.Wait)
	running.Go(func() {
		for pause := offset; platform.Sleep(ctx, pause) == nil; pause = 200 * time.Millisecond {
			f.net.CutBoth("client", node)
			_ = platform.Sleep(ctx, stall)
			f.net.Heal("client", node)
		}
	})
}

func (f *fake) putValue(size int) {
	f.locked(func() { f.apply(wire.Ref{}, catalog.PutKV{Key: "k", Value: make([]byte, size)}) })
}

func TestMonitor_RepeatedStallsCauseFewReconnects(t *testing.T) {
	for name, tc := range map[string]struct {
		nodes         int
		offset, stall time.Duration
	}{
		"together":    {nodes: 3, stall: 1600 * time.Millisecond},
		"in turns":    {nodes: 3, stall: 1600 * time.Millisecond, offset: 600 * time.Millisecond},
		"long stalls": {nodes: 3, stall: 3 * time.Second},
		"one node":    {nodes: 1, stall: 1600 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := withKey(newFake(t, tc.nodes))
				var dials atomic.Int64
				c := f.client(WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
					conn, err := f.net.Host("client").Dial(ctx, addr)
					if err == nil {
						dials.Add(1)
					}
					return conn, err
				}))
				mustRead(t, c)
				dials.Store(0)

				for i, n := range f.nodes {
					f.stallRepeatedly(n.id, time.Duration(i)*tc.offset, tc.stall)
				}
				for start := time.Now(); time.Since(start) < 40*time.Second; {
					mustRead(t, c)
					time.Sleep(20 * time.Millisecond)
				}

				if got := dials.Load(); got > int64(2*tc.nodes) {
					t.Errorf("the client connected %d times, want at most twice per node", got)
				}
			})
		})
	}
}

// The leader is half alive, and the other nodes keep referring the client to it.
func TestMonitor_CallsLeaveHalfAliveNode(t *testing.T) {
	const valueBytes = 100 << 10
	faults := map[string]func(*fake){
		"stalls":     func(f *fake) { f.stallRepeatedly("n1", 0, 4*time.Second) },
		"calls hang": func(f *fake) { f.nodes[0].hung.Store(true) },
	}
	calls := map[string]func(context.Context, *Client) error{
		"read": func(ctx context.Context, c *Client) error {
			_, _, err := c.KeyValue(ctx, "k")
			return err
		},
		"write": func(ctx context.Context, c *Client) error {
			_, err := c.Put(ctx, "k", make([]byte, valueBytes))
			return err
		},
	}

	for faultName, inject := range faults {
		for callName, call := range calls {
			for _, batching := range []bool{true, false} {
				t.Run(fmt.Sprintf("%s/%s/batching=%t", faultName, callName, batching), func(t *testing.T) {
					inBubble(t, func(t *testing.T) {
						f := newFake(t, 3)
						f.putValue(valueBytes)
						c := f.client(WithBatching(batching), WithTimeout(progressLimit))
						testkit.NoError(t, call(t.Context(), c))
						inject(f)

						delayed := 0
						for range 20 {
							time.Sleep(4 * time.Second)
							start := time.Now()
							testkit.NoError(t, call(t.Context(), c))
							if time.Since(start) > 3*minPatience {
								delayed++
							}
						}
						if delayed > 0 {
							t.Errorf("%d calls were delayed by more than %s, want none", delayed, 3*minPatience)
						}
					})
				})
			}
		}
	}
}

func TestMonitor_ShortCallsLeaveHungNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client(WithTimeout(100 * time.Millisecond))
		mustRead(t, c)

		f.nodes[0].hung.Store(true)
		for start := time.Now(); time.Since(start) < progressLimit; {
			_, _, _ = c.KeyValue(t.Context(), "k")
			time.Sleep(200 * time.Millisecond)
		}
		mustRead(t, c)
	})
}

// The client still avoids a leader that has recovered. The follower that it uses instead responds, but slowly.
func TestMonitor_CallsLeaveQueueOnSlowFollower(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := clientOnFollower(t, f)

		current := testkit.Must(c.pool.acquire(t.Context(), linkChoice{preferLeader: true}))(t)
		for _, n := range f.nodes[1:] {
			if n.id == current.id.node {
				n.turns.Store(time.NewTicker(400 * time.Millisecond))
			}
		}

		var callers sync.WaitGroup
		for range 30 {
			callers.Go(func() {
				if _, _, err := c.KeyValue(t.Context(), "k"); err != nil {
					t.Error(err)
				}
			})
		}
		callers.Wait()
	})
}

// Calls do not finish in order, so the responses to later calls say nothing about an earlier one.
func TestMonitor_FastCallsDoNotHideSlowOne(t *testing.T) {
	calls := map[string]func(context.Context, *Client) error{
		"read": func(ctx context.Context, c *Client) error {
			_, _, err := c.KeyValue(ctx, "k")
			return err
		},
		"keepalive": func(ctx context.Context, c *Client) error {
			_, err := pb.NewPlacementClient(c).KeepAlive(ctx, &pb.KeepAliveRequest{})
			return err
		},
		"write": func(ctx context.Context, c *Client) error {
			_, err := c.Put(ctx, "k", nil)
			return err
		},
	}
	for name, call := range calls {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) { checkSlowCallMoves(t, call) })
		})
	}
}

// checkSlowCallMoves lets one call hang in a follower that completes all later ones.
func checkSlowCallMoves(t *testing.T, call func(context.Context, *Client) error) {
	f := withKey(newFake(t, 3))
	c := clientOnFollower(t, f)

	current := testkit.Must(c.pool.acquire(t.Context(), linkChoice{preferLeader: true}))(t)
	follower := f.nodes[slices.IndexFunc(f.nodes, func(n *fakeNode) bool { return n.id == current.id.node })]
	follower.turns.Store(time.NewTicker(time.Hour))
	var slow sync.WaitGroup
	defer slow.Wait()
	slow.Go(func() {
		if err := call(t.Context(), c); err != nil {
			t.Errorf("the slow call failed: %v", err)
		}
	})

	time.Sleep(10 * time.Millisecond)
	follower.turns.Store(nil)
	for range 60 {
		if err := call(t.Context(), c); err != nil {
			t.Fatalf("a fast call failed: %v", err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// A call that cannot be repeated ends as if the node had died, once another node has responded.
func TestMonitor_AdministrativeCallLeavesSilentNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client(WithTimeout(progressLimit))
		mustRead(t, c)
		f.net.CutBoth("client", "n1")

		start := time.Now()
		_, err := pb.NewClusterClient(c).FinalizeUpgrade(t.Context(), &pb.FinalizeUpgradeRequest{})
		if took := time.Since(start); took > maxPatience+2*monitorInterval || !errors.Is(err, catalog.ErrOutcomeUnknown) {
			t.Errorf("FinalizeUpgrade() = %v after %s, want an unknown outcome after %s", err, took, maxPatience)
		}
		testkit.Must(pb.NewClusterClient(c).FinalizeUpgrade(t.Context(), &pb.FinalizeUpgradeRequest{}))(t)
	})
}

// cutCurrentLink silences the link that calls use if they do not need the leader.
func (f *fake) cutCurrentLink(c *Client) {
	l := testkit.Must(c.pool.acquire(f.t.Context(), linkChoice{readOnly: true}))(f.t)
	f.net.Cut(l.id.node, "client")
}

// A watch may be idle for any length of time, so its moves are not limited.
func TestMonitor_WatchLeavesSilentLinks(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 5)
		c := f.client()
		w := testkit.Must(c.Watch(t.Context(), WatchOptions{}))(t)
		defer w.Close()
		synctest.Wait()

		for range maxMoves + 1 {
			f.cutCurrentLink(c)
			time.Sleep(minPatience + 2*monitorInterval)
		}
		f.putValue(1)

		ctx, cancel := context.WithTimeout(t.Context(), monitorInterval)
		defer cancel()
		if b, err := w.Next(ctx); err != nil || b.Event == nil {
			t.Errorf("Next() = %+v, %v, want an event", b, err)
		}
	})
}

func TestMonitor_StreamOpensOnBetterLink(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client(WithTimeout(2 * minPatience))
		f.cutCurrentLink(c)

		stream := testkit.Must(pb.NewKVClient(c).List(t.Context(), &pb.ListRequest{}))(t)
		testkit.Must(stream.Recv())(t)
	})
}

func TestLinkFacts_OverdueReason(t *testing.T) {
	const patience = time.Second
	for name, tc := range map[string]struct {
		facts linkFacts
		want  bool
	}{
		"short silence":              {facts: linkFacts{silence: patience - 1, sinceProbe: patience}},
		"silence":                    {facts: linkFacts{silence: patience, sinceProbe: patience - monitorInterval}, want: true},
		"silence, but a late probe":  {facts: linkFacts{silence: patience, sinceProbe: monitorInterval}},
		"short wait":                 {facts: linkFacts{trafficSample: trafficSample{wait: 2*patience - 1}}},
		"wait":                       {facts: linkFacts{trafficSample: trafficSample{wait: 2 * patience}}, want: true},
		"large write":                {facts: linkFacts{trafficSample: trafficSample{wait: 2 * patience, replication: time.Second}}},
		"unavailable node":           {facts: linkFacts{isUnavailable: true, isNodeAddress: true, age: time.Hour}},
		"unavailable behind a proxy": {facts: linkFacts{isUnavailable: true, age: minPatience}, want: true},
		"new connection to a proxy":  {facts: linkFacts{isUnavailable: true, age: minPatience - 1}},
		"available behind a proxy":   {facts: linkFacts{age: time.Hour}},
	} {
		tc.facts.patience = patience
		if reason := tc.facts.overdueReason(); (reason != "") != tc.want {
			t.Errorf("%s: overdueReason() = %q, want overdue = %t", name, reason, tc.want)
		}
	}
}

// Every node is slow, so no retry can help.
func TestMonitor_SlowCallIsRetriedAtMostTwice(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 5))
		c := f.client(WithBatching(false), WithTimeout(time.Minute))
		mustRead(t, c)
		for _, n := range f.nodes {
			n.hung.Store(true)
		}

		_, _, err := c.KeyValue(t.Context(), "k")
		if failure, ok := errors.AsType[*CallError](err); !ok || failure.Attempts != 1+maxMoves {
			t.Errorf("KeyValue() = %v, want a timeout after %d attempts", err, 1+maxMoves)
		}
	})
}

func TestMonitor_FailoverFromSilentNodeIgnoresEarlierStalls(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client()
		mustRead(t, c)
		for _, n := range f.nodes {
			f.net.CutBoth("client", n.id)
		}
		time.AfterFunc(4*time.Second, f.net.HealAll)
		mustRead(t, c)
		time.Sleep(time.Second)
		mustRead(t, c)

		f.net.CutBoth("client", "n1")
		start := time.Now()
		mustRead(t, c)
		if took := time.Since(start); took > 2*3*minPatience {
			t.Errorf("failover took %s, want at most %s", took, 2*time.Second)
		}
	})
}

// An idle link always responds sooner than a busy one, which must not keep a transfer from finishing.
func TestMonitor_TransferFinishesIfAllLinksAreNarrow(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 3)
		f.putValue(200 << 10) // takes 16 s
		for _, n := range f.nodes {
			f.net.Throttle(n.id, "client", 100_000)
		}
		mustRead(t, f.client(WithTimeout(25*time.Second)))
	})
}

// A write that cannot be repeated survives a stall if there is no better node.
func TestMonitor_KeepsLinkWithoutAlternative(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client(WithoutRegistration())
		mustRead(t, c)

		for _, n := range f.nodes {
			f.net.CutBoth("client", n.id)
		}
		time.AfterFunc(6*time.Second, f.net.HealAll)
		testkit.Must(allocate(t.Context(), c))(t)
	})
}

func TestMonitor_ReplacesBlackHoledConnection(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 1))
		var dials atomic.Int64
		c := f.client(WithTimeout(progressLimit), WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			return f.net.Host(fmt.Sprint("port", dials.Add(1))).Dial(ctx, addr)
		}))
		mustRead(t, c)

		f.net.CutBoth("port1", "n1")
		mustRead(t, c)
	})
}

// clientOnFollower returns a client that has moved to a follower, because the leader hung for a moment.
func clientOnFollower(t *testing.T, f *fake) *Client {
	c := f.client(WithBatching(false), WithTimeout(progressLimit))
	mustRead(t, c)
	f.nodes[0].hung.Store(true)
	mustRead(t, c)
	f.nodes[0].hung.Store(false)
	return c
}

// Probes must not keep a cluster overloaded.
func TestMonitor_OverloadCausesFewProbes(t *testing.T) {
	for _, nodes := range []int{3, 5} {
		for _, delay := range []time.Duration{600 * time.Millisecond, 1200 * time.Millisecond, 2 * time.Second} {
			t.Run(fmt.Sprintf("%d nodes/%s", nodes, delay), func(t *testing.T) {
				inBubble(t, func(t *testing.T) { checkProbesInOverload(t, nodes, delay) })
			})
		}
	}
}

func checkProbesInOverload(t *testing.T, nodes int, delay time.Duration) {
	f := withKey(newFake(t, nodes))
	c := f.client(WithBatching(false), WithTimeout(30*time.Second))
	mustRead(t, c)

	jitter := rand.New(rand.NewPCG(1, 2))
	for start := time.Now(); time.Since(start) < time.Minute; {
		f.locked(func() { f.overload = delay + time.Duration(jitter.Int64N(int64(delay/2))) })
		mustRead(t, c)
	}
	if got, limit := f.statusRequests.Load(), int64(40*nodes); got > limit {
		t.Errorf("the client sent %d status requests in a minute, want at most %d", got, limit)
	}

	time.Sleep(slowPeriod)
	f.statusRequests.Store(0)
	time.Sleep(time.Minute)
	if got := f.statusRequests.Load(); got != 0 {
		t.Errorf("the idle client sent %d status requests, want none", got)
	}
}

// A node with a backlog responds to probes at once. If it received one for each call, it would never catch up.
func TestMonitor_BacklogCausesFewProbes(t *testing.T) {
	for backlog, limit := range map[time.Duration]int64{
		400 * time.Millisecond:  int64(1 + time.Minute/slowPeriod),
		700 * time.Millisecond:  int64(1 + time.Minute/slowPeriod),
		1200 * time.Millisecond: int64(time.Minute / time.Second),
	} {
		t.Run(backlog.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f, c := clientWithBacklog(t, backlog)
				for start := time.Now(); time.Since(start) < time.Minute; {
					mustRead(t, c)
				}

				if got := f.statusRequests.Load(); got > limit {
					t.Errorf("the client sent %d status requests in a minute, want at most %d", got, limit)
				}
			})
		})
	}
}

// The client probes a busy node later. It gives that probe its full time, and still leaves the node before a call has
// reached its own limit.
func TestMonitor_CallLeavesBusyNodeThatFallsSilent(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f, c := clientWithBacklog(t, 2*monitorInterval+time.Millisecond)
		mustRead(t, c)
		f.locked(func() { f.backlog = 0 })
		time.Sleep(minPatience)

		f.net.CutBoth("client", "n1")
		start := time.Now()
		mustRead(t, c)
		took := time.Since(start)

		const earliest = minPatience + monitorInterval
		const latest = earliest + monitorInterval
		if took < earliest || took > latest {
			t.Errorf("failover took %s, want %s to %s", took, earliest, latest)
		}
	})
}

// clientWithBacklog returns a connected client, whose later calls are slow on every node.
func clientWithBacklog(t *testing.T, backlog time.Duration) (*fake, *Client) {
	f := withKey(newFake(t, 3))
	c := f.client(WithBatching(false), WithTimeout(progressLimit))
	mustRead(t, c)
	time.Sleep(time.Second)

	f.statusRequests.Store(0)
	f.locked(func() { f.backlog = backlog })
	return f, c
}

// The patience that an overload has taught the client must not keep calls on a failed node.
func TestMonitor_FailoverFollowsOverload(t *testing.T) {
	faults := map[string]func(*fake, *fakeNode){
		"silent":     func(f *fake, n *fakeNode) { f.net.CutBoth("client", n.id) },
		"calls hang": func(_ *fake, n *fakeNode) { n.hung.Store(true) },
	}
	for name, inject := range faults {
		for _, roundTrip := range []time.Duration{0, 300 * time.Millisecond, 400 * time.Millisecond} {
			t.Run(fmt.Sprintf("%s/%s", name, roundTrip), func(t *testing.T) {
				for slowReads := 20; slowReads < 25; slowReads++ { // the fault meets different phases of the monitor
					inBubble(t, func(t *testing.T) { checkFailoverAfterOverload(t, roundTrip, slowReads, inject) })
				}
			})
		}
	}
}

func checkFailoverAfterOverload(t *testing.T, roundTrip time.Duration, slowReads int, inject func(*fake, *fakeNode)) {
	f := withKey(newFake(t, 3))
	for _, n := range f.nodes {
		f.net.Delay(n.id, "client", roundTrip)
	}
	c := f.client(WithBatching(false), WithTimeout(progressLimit))
	mustRead(t, c)

	f.locked(func() { f.overload = 600 * time.Millisecond })
	for range slowReads {
		mustRead(t, c)
	}
	f.locked(func() { f.overload = 0 })

	current := testkit.Must(c.pool.acquire(t.Context(), linkChoice{preferLeader: true}))(t)
	for _, n := range f.nodes {
		if n.id == current.id.node {
			inject(f, n)
		}
	}
	mustRead(t, c)
}
