package raftnode

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A lost leader is always replaced within two heartbeat timeouts. Unmodified, hashicorp/raft needs
// up to three timeouts for a follower to notice the loss, and more if the first candidate is
// rejected. The two-timeout limit also applies if the heartbeat timeout is longer than the message
// timeout, or if only one follower has the last entry. With five nodes, two candidates may split
// the vote, so a few rounds may exceed the limit.
func TestNode_LostLeaderReplacedInTime(t *testing.T) {
	testkit.FullOnly(t)
	for _, tt := range []struct {
		name      string
		size      int
		heartbeat time.Duration
		ahead     bool // one follower has one more entry than the others
		late      int  // how many of the 20 rounds may exceed the limit
	}{
		{"3 nodes", 3, 0, false, 0},
		{"3 nodes, one ahead", 3, 0, true, 0},
		{"3 nodes, one ahead, long timeouts", 3, 6 * time.Second, true, 0},
		{"5 nodes", 5, 0, false, 3},
		{"5 nodes, one ahead", 5, 0, true, 3},
	} {
		t.Run(tt.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, tt.size, func(cfg *Config) { cfg.HeartbeatTimeout = tt.heartbeat })
				var late []string
				for round := range 20 {
					l := c.leader()
					c.converge()
					if tt.ahead {
						for _, f := range c.followers()[1:] {
							c.net.CutBoth(l.cfg.ID, f.cfg.ID)
						}
						go func() { _, _ = l.Propose(c.timeout(time.Second), catalog.PutKV{Key: fmt.Sprint(round)}) }()
						time.Sleep(10 * time.Millisecond)
					}

					cut := time.Now()
					c.isolate(l.cfg.ID)
					next := c.leaderExcept(l.cfg.ID)
					took := time.Since(cut)
					if took < l.cfg.HeartbeatTimeout/2 {
						t.Errorf("round %d: %s became leader too early, %s after %s was partitioned", round, next.cfg.ID, took, l.cfg.ID)
					}
					if took > 2*l.cfg.HeartbeatTimeout {
						late = append(late, fmt.Sprintf("round %d: %s became leader %s after %s was partitioned", round,
							next.cfg.ID, took, l.cfg.ID))
					}

					c.net.HealAll()
					c.until("the old leader steps down", func() bool { return l.role.currentLeadership() == nil })
				}

				if len(late) > tt.late {
					t.Errorf("%d rounds of 20 took longer than two heartbeat timeouts, want at most %d: %q", len(late), tt.late, late)
				}
			})
		})
	}
}

// The leader remains leader if its followers respond slowly but within the timeout. A busy machine
// must not cause an election.
func TestNode_SlowResponsesCauseNoElection(t *testing.T) {
	testkit.FullOnly(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.converge()
		term := l.Status().Term
		for a := range c.peers {
			for b := range c.peers {
				c.net.Delay(a, b, 150*time.Millisecond)
			}
		}

		time.Sleep(time.Minute)
		if got := l.Status().Term; got != term || l.role.currentLeadership() == nil {
			t.Errorf("term changed from %d to %d while responses took 300ms", term, got)
		}
	})
}

// failOverWithFeeds lets a tablet server expire, which takes dozens of steps. One feed needs the given time for
// an event. It returns the most events that this feed has lacked, and how long the steps took.
func failOverWithFeeds(t *testing.T, perEvent time.Duration) (lag int64, took time.Duration) {
	n := newCluster(t, 1, nil).leader()
	do := func(cmd catalog.Command) { testkit.Must(n.Propose(t.Context(), cmd))(t) }
	for id, ttl := range []catalog.Millis{5000, syscmd.MaxServerTTL, syscmd.MaxServerTTL} {
		do(syscmd.RegisterServer{
			ID: catalog.ServerID(id), DirectoryID: fmt.Sprint("d", id), Listeners: []string{fmt.Sprintf("ts%d:1", id)},
			TTL: ttl, Storage: catalog.StorageShared,
		})
	}
	do(catalog.CreateDatabase{Name: "d"})
	for i := range 80 {
		do(catalog.CreateTable{
			Table: fmt.Sprint("d.t", i), Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}},
			Buckets: catalog.Some[int32](4096), ReplicationFactor: 3,
		})
	}

	follow := func(delay time.Duration) (events *atomic.Int64) {
		events = new(atomic.Int64)
		sub := testkit.Must(n.Watch(watch.Options{From: n.State().Revision()}))(t)
		healthy, _ := n.State().Server(1)
		t.Cleanup(n.TrackFeed(catalog.Lease{ID: healthy.ID, Incarnation: healthy.Incarnation}, sub))
		go func() {
			for platform.Sleep(t.Context(), delay) == nil {
				if _, err := sub.Next(t.Context()); err != nil {
					return
				}
				events.Add(1)
			}
		}()
		return events
	}
	fast := follow(time.Microsecond)
	slow := follow(perEvent)

	for n.State().Counts().ExpiredServers == 0 {
		time.Sleep(time.Millisecond)
	}
	start := time.Now()
	for n.State().FailingOver() {
		time.Sleep(time.Millisecond)
		lag = max(lag, fast.Load()-slow.Load())
	}
	return lag, time.Since(start)
}

func TestFailover_DoesNotOutrunSlowFeed(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		if lag, _ := failOverWithFeeds(t, 50*time.Millisecond); lag > minFeedLag+1 {
			t.Errorf("the feed fell %d steps behind, want at most %d", lag, minFeedLag+1)
		}
	})
}

func TestFailover_StopsWaitingForHungFeed(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		if _, took := failOverWithFeeds(t, time.Hour); took > 4*time.Second {
			t.Errorf("the failover took %s, want at most 4s", took)
		}
	})
}
