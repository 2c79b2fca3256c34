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
		"narrow link": func(f *fake) {
			f.net.Throttle("n1", "client", 100_000)
			f.net.Throttle("client", "n1", 100_000)
		},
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
							if time.Since(start) > probeEvery+probeTimeout {
								delayed++
							}
						}
						if delayed > 2 {
							t.Errorf("%d calls were delayed by the node, want at most 2", delayed)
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

// A call that cannot be repeated must not wait in the queue of a narrow link: a dead node would fail it at once.
func TestMonitor_AdministrativeCallLeavesNarrowLink(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 3)
		f.putValue(200 << 10)
		c := f.client(WithTimeout(progressLimit))
		mustRead(t, c)
		f.net.Throttle("n1", "client", 50_000)

		var reader sync.WaitGroup
		defer reader.Wait()
		reader.Go(func() { _, _, _ = c.KeyValue(t.Context(), "k") })
		time.Sleep(100 * time.Millisecond)

		start := time.Now()
		_, err := pb.NewClusterClient(c).FinalizeUpgrade(t.Context(), &pb.FinalizeUpgradeRequest{})
		if took := time.Since(start); took >= progressLimit || !errors.Is(err, catalog.ErrOutcomeUnknown) {
			t.Errorf("FinalizeUpgrade() = %v after %s, want an unknown outcome within %s", err, took, progressLimit)
		}
		testkit.Must(pb.NewClusterClient(c).FinalizeUpgrade(t.Context(), &pb.FinalizeUpgradeRequest{}))(t)
	})
}

// narrowCurrentLink throttles the link that calls use if they do not need the leader.
func (f *fake) narrowCurrentLink(c *Client) {
	l := testkit.Must(c.pool.acquire(f.t.Context(), linkChoice{readOnly: true}))(f.t)
	f.net.Throttle(l.id.node, "client", 100_000)
}

func TestMonitor_WatchLeavesNarrowLink(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 3)
		c := f.client()
		w := testkit.Must(c.Watch(t.Context(), WatchOptions{}))(t)
		defer w.Close()
		synctest.Wait()

		f.narrowCurrentLink(c)
		f.putValue(200 << 10)

		ctx, cancel := context.WithTimeout(t.Context(), progressLimit)
		defer cancel()
		if b, err := w.Next(ctx); err != nil || b.Event == nil {
			t.Errorf("Next() = %+v, %v, want an event", b, err)
		}
	})
}

func TestMonitor_StreamOpensOnBetterLink(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 3)
		f.putValue(200 << 10)
		c := f.client(WithTimeout(progressLimit))
		f.narrowCurrentLink(c)

		stream := testkit.Must(pb.NewKVClient(c).List(t.Context(), &pb.ListRequest{}))(t)
		testkit.Must(stream.Recv())(t)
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
		if took := time.Since(start); took > 2*probeEvery+probeTimeout {
			t.Errorf("failover took %s, want at most %s", took, 2*probeEvery+probeTimeout)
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
		c := f.client(WithTimeout(2*time.Second), WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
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

	time.Sleep(maxContest)
	f.statusRequests.Store(0)
	time.Sleep(time.Minute)
	if got := f.statusRequests.Load(); got != 0 {
		t.Errorf("the idle client sent %d status requests, want none", got)
	}
}

// The pauses that spare slow rivals must not keep calls on a failed node, even if no rival is ever prompt.
func TestMonitor_FailoverFollowsOverload(t *testing.T) {
	faults := map[string]func(*fake, *fakeNode){
		"silent":     func(f *fake, n *fakeNode) { f.net.CutBoth("client", n.id) },
		"calls hang": func(_ *fake, n *fakeNode) { n.hung.Store(true) },
	}
	for name, inject := range faults {
		for _, roundTrip := range []time.Duration{0, 300 * time.Millisecond, 400 * time.Millisecond} {
			t.Run(fmt.Sprintf("%s/%s", name, roundTrip), func(t *testing.T) {
				for slowReads := 20; slowReads < 25; slowReads++ { // the fault meets different phases of a pause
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
