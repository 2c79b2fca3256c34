package raftnode

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// crash stops a node without a leadership transfer.
func (c *cluster) crash(id string) {
	c.net.Crash(id)
	c.stop(id)
}

// throttle sets the bandwidth and the RTT on all links of a node.
func (c *cluster) throttle(id string, bitsPerSecond int64, rtt time.Duration) {
	for other := range c.peers {
		for _, link := range [][2]string{{id, other}, {other, id}} {
			c.net.Throttle(link[0], link[1], bitsPerSecond)
			c.net.Delay(link[0], link[1], rtt/2)
		}
	}
}

func (c *cluster) putWithin(limit time.Duration, n *Node, key string, size int) {
	c.t.Helper()
	start := time.Now()
	if _, err := n.Propose(c.timeout(limit), catalog.PutKV{Key: key, Value: make([]byte, size)}); err != nil {
		c.t.Fatalf("put %s did not succeed within %s: %v; status: %+v", key, limit, err, n.Status())
	}
	c.t.Logf("put %s took %s, term %d", key, time.Since(start), n.Status().Term)
}

func TestLiveness_ElectionOnSlowDisks(t *testing.T) {
	testkit.Slow(t)
	const ms = time.Millisecond
	for _, tt := range []struct{ first, second, limit time.Duration }{
		{130 * ms, 130 * ms, 15 * time.Second},
		{250 * ms, 250 * ms, 15 * time.Second},
		{0, 250 * ms, 15 * time.Second},
		{0, 1500 * ms, 3 * time.Minute},
		{1500 * ms, 1500 * ms, 3 * time.Minute},
		{3000 * ms, 3000 * ms, 6 * time.Minute},
	} {
		for _, silent := range []bool{false, true} {
			t.Run(fmt.Sprintf("fsync=%s,%s/silent=%t", tt.first, tt.second, silent), func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					disks := map[string]*testdisk.Disk{"n1": {}, "n2": {}, "n3": {}}
					c := newCluster(t, 3, func(cfg *Config) { cfg.Faults = disks[cfg.ID] })
					l := c.leader()
					f := c.followers()
					c.propose(f[0], catalog.PutKV{Key: "before"})
					disks[f[0].cfg.ID].SetSyncTime(tt.first)
					disks[f[1].cfg.ID].SetSyncTime(tt.second)
					defer func() { // Close does not wait for slow writes
						for _, d := range disks {
							d.SetSyncTime(0)
						}
						time.Sleep(2 * tt.second)
					}()

					if silent {
						c.isolate(l.cfg.ID)
					} else {
						c.crash(l.cfg.ID)
					}
					c.putWithin(tt.limit, f[0], "after", 1)
				})
			})
		}
	}
}

// The leader's disk is fast, so the leader expects commits sooner than the slow follower can
// acknowledge them.
func TestLiveness_LeaderKeepsTermWithSlowFollower(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		disks := map[string]*testdisk.Disk{"n1": {}, "n2": {}, "n3": {}}
		c := newCluster(t, 3, func(cfg *Config) { cfg.Faults = disks[cfg.ID] })
		l := c.leader()
		f := c.followers()
		c.propose(l, catalog.PutKV{Key: "before"})
		c.crash(f[0].cfg.ID)
		term := l.Status().Term
		slow := disks[f[1].cfg.ID]
		for fsync := 1400 * time.Millisecond; fsync < 2*time.Second; fsync += 100 * time.Millisecond {
			slow.SetSyncTime(fsync)
			c.putWithin(time.Minute, l, fmt.Sprint(fsync), 1)
		}

		slow.SetSyncTime(0)
		time.Sleep(10 * time.Second)
		if now := l.Status().Term; now != term {
			t.Errorf("term = %d, want %d", now, term)
		}
	})
}

// The follower that is catching up is required for the quorum.
func TestLiveness_CatchUpOnNarrowLink(t *testing.T) {
	testkit.Slow(t)
	const size = 200_000
	for _, tt := range []struct {
		name      string
		values    int
		rate      int64
		rtt       time.Duration
		threshold uint64
	}{
		{"log at 25 Mbit", 50, 25e6, 0, 0},
		{"log at 1 Mbit", 15, 1e6, 300 * time.Millisecond, 0},
		{"snapshot at 1 Mbit", 12, 1e6, 300 * time.Millisecond, 3},
		{"snapshot at 500 kbit", 12, 5e5, 600 * time.Millisecond, 3},
	} {
		t.Run(tt.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, func(cfg *Config) {
					cfg.SnapshotThreshold = tt.threshold
					cfg.SnapshotInterval = 100 * time.Millisecond
				})
				l := c.leader()
				f := c.followers()
				c.stop(f[0].cfg.ID)
				for i := range tt.values {
					c.propose(l, catalog.PutKV{Key: fmt.Sprint(i), Value: make([]byte, size)})
					time.Sleep(50 * time.Millisecond)
				}

				c.throttle(f[0].cfg.ID, tt.rate, tt.rtt)
				late := c.start(f[0].cfg.ID)
				c.stop(f[1].cfg.ID)
				transfer := time.Duration(int64(tt.values) * size * 8 * int64(time.Second) / tt.rate)
				if tt.threshold > 0 {
					transfer *= 2 // a snapshot also contains the values in its watch history
				}

				c.putWithin(transfer*5/4+20*time.Second, l, "after", 1)
				if _, err := late.Read(c.timeout(20*time.Second), Linearizable); err != nil {
					t.Errorf("read failed on the follower: %v", err)
				}
				if got := late.Status().SnapshotsInstalled; (got > 0) != (tt.threshold > 0) {
					t.Errorf("unexpected number of installed snapshots: %d", got)
				}
			})
		})
	}
}

// Heartbeats queue behind a large entry for several election timeouts.
func TestLiveness_LargeWriteKeepsLeader(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		f := c.followers()
		term := l.Status().Term
		for id := range c.peers {
			c.throttle(id, 1e6, 300*time.Millisecond)
		}

		time.Sleep(3 * time.Second)
		c.putWithin(20*time.Second, l, "at-leader", 500_000)
		c.putWithin(30*time.Second, f[0], "forwarded", 500_000)
		if got := l.Status().Term; got != term {
			t.Errorf("term changed from %d to %d, want no change", term, got)
		}
		if err := l.TransferLeadership(c.timeout(time.Minute), f[1].cfg.ID); err != nil {
			t.Errorf("transfer: %v", err)
		}
	})
}

// The leader takes many new snapshots while it is sending an earlier one to a follower. The leader
// must retain the entries that follow the snapshot being sent.
func TestLiveness_CatchUpOutlastsCompaction(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *Config) {
			cfg.SnapshotThreshold = 5
			cfg.SnapshotInterval = 100 * time.Millisecond
		})
		l := c.leader()
		id := c.followers()[0].cfg.ID
		write := func(count int) {
			for range count {
				c.propose(l, catalog.PutKV{Key: "small"})
				time.Sleep(200 * time.Millisecond)
			}
		}

		c.stop(id)
		c.propose(l, catalog.PutKV{Key: "large", Value: make([]byte, 500_000)})
		write(20)
		c.throttle(id, 1e6, 300*time.Millisecond)
		late := c.start(id)
		write(100)
		if s := late.Status(); s.SnapshotsInstalled != 1 || s.LastIndex+10 < l.Status().LastIndex {
			t.Errorf("follower installed %d snapshots and has %d of %d entries", s.SnapshotsInstalled, s.LastIndex,
				l.Status().LastIndex)
		}
	})
}

// The network is partitioned at one of three points: before the requests reach the leader, during
// replication, or before the responses arrive. In each case, a write with a sequence number is
// executed once. A write without one is not sent again, and its outcome may be unknown.
func TestLiveness_InFlightCallsFollowNewLeader(t *testing.T) {
	testkit.Slow(t)
	for _, cutAfter := range []time.Duration{
		0, 1500 * time.Microsecond, 2500 * time.Microsecond, 3500 * time.Microsecond,
	} {
		t.Run(cutAfter.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, nil)
				l := c.leader()
				followers := c.followers()
				c.throttle(l.cfg.ID, 0, 2*time.Millisecond)
				for _, f := range followers {
					c.propose(f, catalog.PutKV{Key: "before"})
				}

				time.Sleep(3 * time.Second)
				ctx := c.timeout(20 * time.Second)
				var calls sync.WaitGroup
				run := func(name string, call func() error) {
					calls.Go(func() {
						if err := call(); err != nil {
							t.Errorf("%s: %v", name, err)
						}
					})
				}

				create := func(key string) catalog.Command { // fails if it is executed twice
					return catalog.PutKV{Key: key, ExpectedVersion: catalog.Some[uint64](0)}
				}
				for _, f := range followers {
					run("read", func() error { _, err := f.Read(ctx, Linearizable); return err })
					run("propose", func() error { _, err := f.Propose(ctx, create("p"+f.cfg.ID)); return err })
					run("submit", func() error {
						_, err := f.Submit(ctx, state.Envelope{}, create("s"+f.cfg.ID))
						if errors.Is(err, ErrOutcomeUnknown) {
							return nil
						}
						return err
					})
				}

				time.Sleep(cutAfter)
				c.isolate(l.cfg.ID)
				calls.Go(func() { // calls on the old leader must return, so that their callers can try another node
					ctx, cancel := l.WhileServing(ctx)
					defer cancel()
					<-ctx.Done()
				})

				next := c.leaderExcept(l.cfg.ID)
				serving := time.Now()
				calls.Wait()
				if took := time.Since(serving); took > 300*time.Millisecond {
					t.Errorf("calls completed too late, %s after the new leader started serving", took)
				}
				for _, f := range followers {
					if _, ok := next.State().KeyValue("p" + f.cfg.ID); !ok {
						t.Errorf("the write that %s proposed is missing", f.cfg.ID)
					}
				}
			})
		})
	}
}

// With more voters, more candidates can split the vote while they are waiting for their disks.
func TestLiveness_FiveVotersOnSlowDisks(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disk := &testdisk.Disk{}
		c := newCluster(t, 5, func(cfg *Config) { cfg.Faults = disk })
		l := c.leader()
		f := c.followers()
		c.propose(f[0], catalog.PutKV{Key: "before"})
		disk.SetSyncTime(250 * time.Millisecond)
		c.isolate(l.cfg.ID)
		c.putWithin(15*time.Second, f[0], "after", 1)
	})
}

func TestLiveness_RestartedFollowerWithAnyTimeout(t *testing.T) {
	testkit.Slow(t)
	for timeout, rtt := range map[time.Duration]time.Duration{
		100 * time.Millisecond: 300 * time.Millisecond, 5 * time.Second: 110 * time.Millisecond,
	} {
		t.Run(timeout.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, func(cfg *Config) { cfg.HeartbeatTimeout = timeout })
				id := c.followers()[0].cfg.ID
				c.stop(id)
				for id := range c.peers {
					c.throttle(id, 0, rtt)
				}
				time.Sleep(5 * time.Second)
				late := c.start(id)
				c.putWithin(30*time.Second, late, "k", 1)
				c.caughtUp(late, c.leader())
			})
		})
	}
}

// The follower still considers the crashed node to be the leader, although that node's port already
// refuses connections. A single attempt reports that nothing was changed, and Propose reaches the next leader.
func TestLiveness_SubmitRightAfterLeaderCrash(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		f := c.followers()[0]
		c.throttle(f.cfg.ID, 0, 10*time.Millisecond)
		time.Sleep(time.Second)
		c.net.Crash(l.cfg.ID)
		time.Sleep(time.Millisecond)

		ctx := c.timeout(time.Second)
		_, err := f.Submit(ctx, state.Envelope{}, catalog.PutKV{Key: "k"})
		if !errors.Is(err, ErrUnavailable) || errors.Is(err, ErrOutcomeUnknown) {
			t.Errorf("Submit = %v, want only ErrUnavailable", err)
		}
		if res, err := f.Propose(ctx, catalog.PutKV{Key: "k"}); err != nil || res.Version != 1 {
			t.Errorf("Propose returned version %d and error %v, want version 1", res.Version, err)
		}
	})
}

// An operator's request does not wait for a former leader whose link still makes progress.
func TestLiveness_AdminCallsLeaveReplacedLeader(t *testing.T) {
	testkit.Slow(t)
	calls := map[string]func(context.Context, *Node) error{
		"confirm":  func(ctx context.Context, n *Node) error { return n.ConfirmCaller(ctx, Caller{}) },
		"promote":  func(ctx context.Context, n *Node) error { return errorOf(n.PromoteMember(ctx, n.cfg.ID)) },
		"transfer": func(ctx context.Context, n *Node) error { return n.TransferLeadership(ctx, "") },
	}
	for name, call := range calls {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, nil)
				leader := c.leader()
				c.converge()
				follower := c.followers()[0]

				c.throttle(leader.cfg.ID, 60_000, 0)
				_, _ = leader.Propose(c.timeout(100*time.Millisecond), catalog.PutKV{Key: "bulk", Value: make([]byte, 200_000)})

				start := time.Now()
				err := call(c.timeout(time.Minute), follower)
				if took := time.Since(start); took > 4*time.Second {
					t.Errorf("the call returned %v after %s, want at most 4s", err, took)
				}
				c.throttle(leader.cfg.ID, 0, 0)
			})
		})
	}
}

// The check of an operator's permission does not continue on a leader that was replaced.
func TestLiveness_CallerCheckEndsWithLeadership(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		leader := c.leader()
		c.converge()

		c.isolate(leader.cfg.ID)
		start := time.Now()
		err := leader.ConfirmCaller(c.timeout(time.Minute), Caller{Members: []string{leader.cfg.ID}})
		if took := time.Since(start); took > 4*time.Second || !errors.Is(err, ErrNotLeader) {
			t.Errorf("ConfirmCaller() = %v after %s, want ErrNotLeader within 4s", err, took)
		}
	})
}
