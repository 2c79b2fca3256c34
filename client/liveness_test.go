package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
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

func TestLiveness_RepeatedStallsCauseNoDial(t *testing.T) {
	for name, tc := range map[string]struct {
		nodes         int
		offset, stall time.Duration
	}{
		"together":    {nodes: 3, stall: 1600 * time.Millisecond},
		"in turns":    {nodes: 3, stall: 1600 * time.Millisecond, offset: 600 * time.Millisecond},
		"long stalls": {nodes: 3, stall: connection.MaxSilence - 2*silenceTick},
		"one node":    {nodes: 1, stall: 1600 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := withKey(newFake(t, tc.nodes))
				f.leader = "" // a busy client would move there
				c := f.client()
				mustRead(t, c)
				f.takeDials()

				for i, n := range f.nodes {
					f.stallRepeatedly(n.id, time.Duration(i)*tc.offset, tc.stall)
				}
				for start := time.Now(); time.Since(start) < 40*time.Second; {
					mustRead(t, c)
					time.Sleep(20 * time.Millisecond)
				}

				wantEqual(t, "dials", f.takeDials(), 0)
			})
		})
	}
}

// The client leaves a node that is half alive once, and does not return.
func TestLiveness_CallsLeaveHalfAliveNode(t *testing.T) {
	const valueBytes = 100 << 10
	faults := map[string]func(*fake, *fakeNode){
		"stalls":     func(f *fake, n *fakeNode) { f.stallRepeatedly(n.id, 0, 4*time.Second) },
		"calls hang": func(_ *fake, n *fakeNode) { n.hung.Store(true) },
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
						inject(f, f.nodeOf(c))

						delayed := 0
						for range 20 {
							time.Sleep(4 * time.Second)
							start := time.Now()
							testkit.NoError(t, call(t.Context(), c))
							if time.Since(start) > silenceTick {
								delayed++
							}
						}
						if delayed > 1 {
							t.Errorf("%d calls were delayed, want at most one", delayed)
						}
					})
				})
			}
		}
	}
}

// A call that cannot be repeated ends as if the node had died, once another node has responded.
func TestLiveness_AdministrativeCallLeavesSilentNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client(WithTimeout(progressLimit))
		mustRead(t, c)
		f.net.CutBoth("client", c.State().Node)

		start := time.Now()
		_, err := pb.NewClusterClient(c).FinalizeUpgrade(t.Context(), &pb.FinalizeUpgradeRequest{})
		if took := time.Since(start); took > connection.MaxSilence || !errors.Is(err, catalog.ErrOutcomeUnknown) {
			t.Errorf("FinalizeUpgrade() = %v after %s, want an unknown outcome after %s", err, took, connection.MaxSilence)
		}
		testkit.Must(pb.NewClusterClient(c).FinalizeUpgrade(t.Context(), &pb.FinalizeUpgradeRequest{}))(t)
	})
}

// Nothing is due on an idle watch, so only the pings notice the silence.
func TestLiveness_WatchLeavesSilentLinks(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 5)
		c := f.client()
		w := testkit.Must(c.Watch(t.Context(), WatchOptions{}))(t)
		defer w.Close()
		synctest.Wait()

		for range 2 {
			f.net.Cut(c.State().Node, "client")
			time.Sleep(pingInterval + pingTimeout + connection.MaxSilence)
		}
		f.putValue(1)

		ctx, cancel := context.WithTimeout(t.Context(), silenceTick)
		defer cancel()
		if b, err := w.Next(ctx); err != nil || b.Event == nil {
			t.Errorf("Next() = %+v, %v, want an event", b, err)
		}
	})
}

func TestLiveness_StreamOpensOnBetterLink(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client(WithTimeout(progressLimit))
		mustRead(t, c)
		f.net.Cut(c.State().Node, "client")

		stream := testkit.Must(pb.NewKVClient(c).List(t.Context(), &pb.ListRequest{}))(t)
		testkit.Must(stream.Recv())(t)
	})
}

func TestLiveness_FailoverFromSilentNodeIgnoresEarlierStalls(t *testing.T) {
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

		f.net.CutBoth("client", c.State().Node)
		start := time.Now()
		mustRead(t, c)
		if took := time.Since(start); took > connection.MaxSilence {
			t.Errorf("failover took %s, want at most %s", took, connection.MaxSilence)
		}
	})
}

// An idle link always responds sooner than a busy one, which must not keep a transfer from finishing.
func TestLiveness_TransferFinishesIfAllLinksAreNarrow(t *testing.T) {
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
func TestLiveness_KeepsLinkWithoutAlternative(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		f.net.SetLatency(time.Millisecond) // so that a handshake takes longer than a call
		c := f.client(WithoutRegistration())
		mustRead(t, c)

		for _, n := range f.nodes {
			f.net.CutBoth("client", n.id)
		}
		time.AfterFunc(6*time.Second, f.net.HealAll)
		testkit.Must(allocate(t.Context(), c))(t)
	})
}

func TestLiveness_ReplacesBlackHoledConnection(t *testing.T) {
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

// An overload must not keep calls on a node that fails afterward.
func TestLiveness_FailoverFollowsOverload(t *testing.T) {
	faults := map[string]func(*fake, *fakeNode){
		"silent":     func(f *fake, n *fakeNode) { f.net.CutBoth("client", n.id) },
		"calls hang": func(_ *fake, n *fakeNode) { n.hung.Store(true) },
	}
	for name, inject := range faults {
		for _, roundTrip := range []time.Duration{0, 300 * time.Millisecond, 400 * time.Millisecond} {
			t.Run(fmt.Sprintf("%s/%s", name, roundTrip), func(t *testing.T) {
				for slowReads := 20; slowReads < 25; slowReads++ { // the fault meets different phases of the ticks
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

	inject(f, f.nodeOf(c))
	mustRead(t, c)
}

// rejectAt makes the given nodes reject all calls with err.
func (f *fake) rejectAt(err error, nodes ...*fakeNode) {
	f.hook(func(n *fakeNode, _ any) error {
		if slices.Contains(nodes, n) {
			return err
		}
		return nil
	}, nil)
}

var errNotServing = &catalog.Error{Code: catalog.ErrUnavailable, Reason: catalog.ReasonNotServing}

func TestLiveness_LeavesOnlyNodeThatKeepsRejecting(t *testing.T) {
	for name, tc := range map[string]struct {
		err      error
		duration time.Duration
		leavesAt time.Duration // 0 if the client stays
	}{
		"election":           {err: &catalog.NotLeaderError{}, duration: 2 * time.Second},
		"redirect":           {err: &catalog.NotLeaderError{Leader: "n9", Addr: "n9:7401"}, duration: 2 * time.Second},
		"busy":               {err: catalog.ErrBusy, duration: 6 * time.Second},
		"catching up":        {err: errNotServing, duration: 900 * time.Millisecond},
		"never has a leader": {err: &catalog.NotLeaderError{}, duration: time.Hour, leavesAt: connection.MaxSilence},
		"does not serve":     {err: errNotServing, duration: time.Hour, leavesAt: connection.MaxSilence / 3},
		"diverged":           {err: catalog.ErrDiverged, duration: time.Hour, leavesAt: connection.MaxSilence / 3},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := withKey(newFake(t, 3))
				c := f.client()
				mustRead(t, c)
				f.takeDials()

				f.rejectAt(tc.err, f.nodeOf(c))
				recovery := time.AfterFunc(tc.duration, func() { f.hook(nil, nil) })
				defer recovery.Stop()
				start := time.Now()
				mustRead(t, c)

				if tc.leavesAt == 0 {
					wantEqual(t, "dials", f.takeDials(), 0)
					return
				}
				wantEqual(t, "dials", f.takeDials(), 1)
				wantEqual(t, "time of the failover", time.Since(start), tc.leavesAt)
			})
		})
	}
}

// The time in which a node holds a call counts toward the grace that its rejection gets. Otherwise, a node that
// stalls for almost MaxSilence would keep its clients for longer than a dead one.
func TestLiveness_LateRejectionShortensGrace(t *testing.T) {
	for _, held := range []time.Duration{time.Second, 2500 * time.Millisecond, connection.MaxSilence - silenceTick} {
		t.Run(held.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := withKey(newFake(t, 3))
				c := f.client()
				mustRead(t, c)

				start := time.Now()
				sick := f.nodeOf(c)
				f.hook(func(n *fakeNode, _ any) error {
					if n != sick {
						return nil
					}
					time.Sleep(time.Until(start.Add(held)))
					return errNotServing
				}, nil)
				mustRead(t, c)

				wantEqual(t, "time of the failover", time.Since(start), min(held+connection.MaxSilence/3, connection.MaxSilence))
			})
		})
	}
}

// Between two stalls, a node rejects a call, and then serves another one. The first must not wait for a second stall.
func TestLiveness_RetryGetsNoSecondStall(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client(WithBatching(false))
		testkit.Must(allocate(t.Context(), c))(t)

		sick := f.nodeOf(c)
		var writes atomic.Int64
		f.hook(func(n *fakeNode, req any) error {
			if _, isWrite := req.(*pb.AllocateIDsRequest); !isWrite || n != sick {
				return nil
			}
			if writes.Add(1) > 1 {
				f.net.CutBoth("client", sick.id)
			}
			return errNotServing
		}, nil)

		start := time.Now()
		var writer sync.WaitGroup
		writer.Go(func() { testkit.Must(allocate(t.Context(), c))(t) })
		time.Sleep(100 * time.Millisecond)
		mustRead(t, c)
		writer.Wait()

		if took := time.Since(start); took > connection.MaxSilence/2 {
			t.Errorf("the write took %s, want at most %s", took, connection.MaxSilence/2)
		}
	})
}

// A leader with a slow disk first resigns, and later stops serving. It has then held the call twice.
func TestLiveness_EveryAttemptCountsTowardGrace(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const (
			resignsAt = 1900 * time.Millisecond
			stopsAt   = 3700 * time.Millisecond
		)
		f := withKey(newFake(t, 3))
		c := f.client()
		mustRead(t, c)

		start := time.Now()
		sick := f.nodeOf(c)
		f.hook(func(n *fakeNode, _ any) error {
			switch {
			case n != sick:
				return nil
			case time.Since(start) < resignsAt:
				time.Sleep(time.Until(start.Add(resignsAt)))
				return &catalog.NotLeaderError{}
			default:
				time.Sleep(time.Until(start.Add(stopsAt)))
				return errNotServing
			}
		}, nil)
		mustRead(t, c)

		wantEqual(t, "time of the failover", time.Since(start), stopsAt)
	})
}

// A node closes all watches when it stops serving. However old they are, it has not held them.
func TestLiveness_ClosedWatchGetsFullGrace(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client()
		w := testkit.Must(c.Watch(t.Context(), WatchOptions{}))(t)
		defer w.Close()
		time.Sleep(time.Minute)
		f.takeDials()

		node := f.nodeOf(c)
		f.locked(func() {
			node.watchErr = errNotServing
			f.wake()
		})
		time.Sleep(connection.MaxSilence / 4)
		f.locked(func() { node.watchErr = nil })

		f.fill(1)
		testkit.Must(w.Next(t.Context()))(t)
		wantEqual(t, "dials", f.takeDials(), 0)
	})
}

// No other node can do better, and each handshake would delay the cluster's recovery.
func TestLiveness_FewDialsWithoutQuorum(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client(WithTimeout(2 * time.Minute))
		mustRead(t, c)
		node := c.State().Node
		f.takeDials()

		for _, n := range f.nodes {
			n.isUnavailable.Store(true)
		}
		f.rejectAt(errNotServing, f.nodes...)
		time.AfterFunc(time.Minute, func() { f.hook(nil, nil) })
		mustRead(t, c)

		wantEqual(t, "node", c.State().Node, node)
		if got := f.takeDials(); got > 8 {
			t.Errorf("the client dialed %d times in a minute, want at most 8", got)
		}
	})
}

// The client's member list may predate a replacement, whose old node is still running.
func TestLiveness_RemovedNodeDoesNotCountAgainstQuorum(t *testing.T) {
	for range 20 { // the client chooses at random
		inBubble(t, func(t *testing.T) {
			f := withKey(newFake(t, 3))
			c := f.client()
			mustRead(t, c)

			own := f.nodeOf(c)
			removed := f.nodes[(slices.Index(f.nodes, own)+1)%3]
			own.isUnavailable.Store(true)
			removed.isUnavailable.Store(true)
			removed.isRemoved.Store(true)
			f.rejectAt(errNotServing, own, removed)

			start := time.Now()
			mustRead(t, c)
			wantEqual(t, "time of the failover", time.Since(start), connection.MaxSilence/3)
		})
	}
}

func TestLiveness_RenewalLeavesSilentNodeInTime(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const timeout = 2 * time.Second
		f := withKey(newFake(t, 3))
		c := f.client(WithTimeout(timeout))
		mustRead(t, c)

		f.net.CutBoth("client", c.State().Node)
		testkit.Must(pb.NewPlacementClient(c).KeepAlive(t.Context(), &pb.KeepAliveRequest{}))(t)
	})
}

// Two of five nodes are a minority.
func TestLiveness_GetsPastTwoSilentNodes(t *testing.T) {
	for range 20 { // the client chooses at random
		inBubble(t, func(t *testing.T) {
			f := withKey(newFake(t, 5))
			c := f.client(WithTimeout(progressLimit))
			mustRead(t, c)

			own := slices.Index(f.nodes, f.nodeOf(c))
			f.net.CutBoth("client", f.nodes[own].id)
			f.net.CutBoth("client", f.nodes[(own+1)%5].id)
			mustRead(t, c)
		})
	}
}

// Nodes that take long to complete a handshake are overloaded, and more dials would keep them so.
func TestLiveness_DialsOneAtATimeAndPatiently(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		f.overload = 7 * time.Second
		var open atomic.Int64
		c := f.client(WithTimeout(time.Minute), WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			synctest.Wait()
			open.Store(max(open.Load(), int64(f.net.Open())))
			return f.dial(ctx, addr)
		}))

		var callers sync.WaitGroup
		for range 100 {
			callers.Go(func() { mustRead(t, c) })
		}
		callers.Wait()

		wantEqual(t, "connections at the start of a dial", open.Load(), 0)
		wantEqual(t, "dials", f.takeDials(), 2)
	})
}

// A node that has received no request since its last response owes nothing, and so sends no heartbeat.
func TestLiveness_NothingIsDueWithoutRequest(t *testing.T) {
	calls := map[string]func(*testing.T, *Client){
		"canceled call": func(t *testing.T, c *Client) {
			_, _, err := c.KeyValue(canceledCtx, "k")
			wantError(t, "read", err, context.Canceled)
		},
		"list that has arrived before it is read": func(t *testing.T, c *Client) {
			stream := testkit.Must(pb.NewKVClient(c).List(t.Context(), &pb.ListRequest{}))(t)
			testkit.Must(stream.Recv())(t)
			synctest.Wait()
			_, err := stream.Recv()
			wantError(t, "end of the list", err, io.EOF)
		},
	}
	for name, call := range calls {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := withKey(newFake(t, 3))
				c := f.client()
				mustRead(t, c)
				f.takeDials()

				call(t, c)
				time.Sleep(connection.Memory)
				wantEqual(t, "dials", f.takeDials(), 0)
			})
		})
	}
}

func TestLiveness_EndOfStreamIsNoFailure(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 3))
		c := f.client()
		mustRead(t, c)
		f.takeDials()

		for range 3 {
			stream := testkit.Must(pb.NewClusterClient(c).Reads(t.Context()))(t)
			testkit.NoError(t, stream.CloseSend())
			_, err := stream.Recv()
			wantError(t, "end of the stream", err, io.EOF)
			time.Sleep(connection.MaxSilence)
		}
		wantEqual(t, "dials", f.takeDials(), 0)
	})
}

// A stale read that succeeds does not show that its node serves, so only time refutes an earlier rejection.
func TestLiveness_ForgetsOldRejections(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := withKey(newFake(t, 1))
		c := f.client()
		readFor := func(d time.Duration) {
			for range d / time.Second {
				_, _, err := c.KeyValue(t.Context(), "k", Stale())
				testkit.NoError(t, err)
				time.Sleep(time.Second)
			}
		}
		readFor(time.Second)

		f.rejectAt(catalog.ErrUnavailable, f.nodes...)
		time.AfterFunc(connection.MaxSilence+silenceTick, func() { f.hook(nil, nil) })
		readFor(3 * connection.Memory)

		f.takeDials()
		readFor(3 * connection.Memory)
		wantEqual(t, "dials", f.takeDials(), 0)
	})
}

// renewUntilServed renews like a session that is overdue, and returns after the first success.
func renewUntilServed(ctx context.Context, c *Client, timeout time.Duration) {
	for {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		_, err := pb.NewClusterClient(c).RenewClient(ctx, &pb.RenewClientRequest{})
		cancel()
		if err == nil {
			return
		}
	}
}

// Leases start to expire as soon as there is a leader again, even if the client's node cannot reach it.
func TestLiveness_RenewalFindsQuorumAfterLongOutage(t *testing.T) {
	const timeout = 3 * time.Second
	for outage := time.Minute; outage < time.Minute+connection.Memory; outage += 5 * time.Second {
		inBubble(t, func(t *testing.T) {
			f := withKey(newFake(t, 3))
			c := f.client()
			mustRead(t, c)
			own := f.nodeOf(c)

			for _, n := range f.nodes {
				n.isUnavailable.Store(true)
			}
			f.rejectAt(errNotServing, f.nodes...)
			time.AfterFunc(outage, func() {
				f.rejectAt(errNotServing, own)
				for _, n := range f.nodes {
					n.isUnavailable.Store(n == own)
				}
			})

			start := time.Now()
			renewUntilServed(t.Context(), c, timeout)
			if delay := time.Since(start) - outage; delay > timeout {
				t.Errorf("the renewal succeeded %s after the outage, want at most %s", delay, timeout)
			}
		})
	}
}

// The client's connection breaks while one other node is silent.
func TestLiveness_RenewalGetsPastSilentNodeInTime(t *testing.T) {
	for range 20 { // the client chooses at random
		inBubble(t, func(t *testing.T) {
			f := withKey(newFake(t, 3))
			c := f.client(WithTimeout(2 * time.Second))
			mustRead(t, c)

			own := slices.Index(f.nodes, f.nodeOf(c))
			f.net.CutBoth("client", f.nodes[(own+1)%3].id)
			f.net.Reset("client", f.nodes[own].id)
			synctest.Wait()
			testkit.Must(pb.NewPlacementClient(c).KeepAlive(t.Context(), &pb.KeepAliveRequest{}))(t)
		})
	}
}
