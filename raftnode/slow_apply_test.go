package raftnode

import (
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// newDelayedCluster starts a cluster. The map holds the time to apply a batch, by node ID.
func newDelayedCluster(t *testing.T, nodes int, delays *sync.Map, configure ...func(*Config)) *cluster {
	t.Helper()
	return newCluster(t, nodes, func(cfg *Config) {
		for _, change := range configure {
			change(cfg)
		}

		id := cfg.ID
		cfg.apply = func(machine func([]*raft.Log) []any, logs []*raft.Log) []any {
			if delay, ok := delays.Load(id); ok {
				select {
				case <-time.After(delay.(time.Duration)):
				case <-t.Context().Done():
				}
			}
			return machine(logs)
		}
	})
}

// With one node down, no quorum of other voters could replace a slow successor.
func TestNode_ShutdownAvoidsSlowSuccessor(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var delays sync.Map
		c := newDelayedCluster(t, 3, &delays)
		leader := c.leader()
		slow := c.followers()[0]
		healthy := c.followers()[1]
		c.converge()

		delays.Store(slow.cfg.ID, time.Minute)
		c.net.Delay(healthy.cfg.ID, leader.cfg.ID, time.Millisecond) // the slow node responds first
		c.propose(leader, catalog.PutKV{Key: "k"})
		time.Sleep(3 * time.Second)
		c.stop(leader.cfg.ID)

		if _, err := healthy.Propose(c.timeout(5*time.Second), catalog.PutKV{Key: "k"}); err != nil {
			t.Errorf("write with %s as the leader: %v", healthy.Leader(), err)
		}
	})
}

// The three healthy voters are a quorum only together, so the slow follower must not displace one of them
// in the leader's comparison.
func TestNode_SlowLeaderStepsDownDespiteSlowFollower(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		var delays sync.Map
		c := newDelayedCluster(t, 5, &delays)
		leader := c.leader()
		followers := c.followers()
		c.converge()

		for _, healthy := range followers[1:] {
			c.net.Delay(healthy.cfg.ID, leader.cfg.ID, time.Millisecond) // the slow follower responds first
		}
		delays.Store(leader.cfg.ID, 100*time.Millisecond)
		delays.Store(followers[0].cfg.ID, 60*time.Millisecond)

		term := leader.Status().Term
		writer := followers[1]
		for start := time.Now(); time.Since(start) < 5*time.Second; {
			if _, err := writer.Propose(c.timeout(5*time.Second), catalog.PutKV{Key: "k"}); err != nil {
				t.Fatal(err)
			}
			if writer.Status().Term > term {
				return
			}
		}
		t.Error("the slow leader was not replaced")
	})
}

func TestHealth_NamesLeaderThatSteppedDownUntilItKeepsUp(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		var delays sync.Map
		c := newDelayedCluster(t, 3, &delays)
		slow := c.leader()
		writer := c.followers()[0]
		c.converge()

		delays.Store(slow.cfg.ID, 100*time.Millisecond)
		c.until("the leader steps down", func() bool {
			c.propose(writer, catalog.PutKV{Key: "k"})
			return !slow.Leads()
		})
		if !hasIssue(slow, "SLOW_NODE", "stepped down as leader") {
			t.Errorf("health issues = %v, want the reason why the node stepped down", slow.Status().Health)
		}

		delays.Store(slow.cfg.ID, time.Duration(0))
		c.until("the node is healthy", func() bool { return len(slow.Status().Health) == 0 })
	})
}

// The leader is idle while each write is replicated, but is still the reason why writes are slow.
func TestNode_SlowLeaderStepsDownDespitePauses(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var delays sync.Map
		c := newDelayedCluster(t, 3, &delays)
		leader := c.leader()
		c.converge()

		for _, follower := range c.followers() {
			c.net.Delay(follower.cfg.ID, leader.cfg.ID, 10*time.Millisecond)
		}
		delays.Store(leader.cfg.ID, 18*time.Millisecond)

		for start := time.Now(); time.Since(start) < 5*time.Second; {
			_, err := leader.Propose(c.timeout(5*time.Second), catalog.PutKV{Key: "k"})
			if !leader.Leads() {
				return
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		t.Error("the slow leader was not replaced")
	})
}

// With one node down, no majority does better than a slow follower, so it keeps serving its host.
func TestNode_NeededFollowerKeepsServing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var delays sync.Map
		c := newDelayedCluster(t, 3, &delays)
		followers := c.followers()
		c.converge()
		c.stop(followers[0].cfg.ID)
		time.Sleep(3 * time.Second)

		slow := followers[1]
		serving, release := slow.WhileServing(c.timeout(time.Minute))
		defer release()
		delays.Store(slow.cfg.ID, 3*time.Second)
		c.propose(c.leader(), catalog.PutKV{Key: "k"})
		if _, err := slow.Read(serving, Linearizable); err != nil {
			t.Error(err)
		}
	})
}

func TestNode_SlowApplies(t *testing.T) {
	testkit.Slow(t)
	for name, tt := range map[string]struct {
		leader, first, second time.Duration // the time to apply a batch
	}{
		"slow leader":   {leader: 2 * time.Second},
		"hung leader":   {leader: time.Hour},
		"slow follower": {first: 3 * time.Second},
		"hung follower": {first: time.Hour},
		"overload":      {leader: 3 * time.Second, first: 2500 * time.Millisecond, second: 2 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				var delays sync.Map
				c := newDelayedCluster(t, 3, &delays)
				leader := c.leader()
				writer := c.followers()[1]
				c.propose(writer, catalog.PutKV{Key: "k"})
				c.converge()

				nodes := map[*Node]time.Duration{leader: tt.leader, c.followers()[0]: tt.first, writer: tt.second}
				for n, delay := range nodes {
					delays.Store(n.cfg.ID, delay)
				}
				overloaded := tt.second > 0
				limit := 5 * time.Second
				wantTerm := leader.Status().Term
				if overloaded {
					limit = time.Minute
				}

				serving, release := writer.WhileServing(t.Context())
				defer release()
				for start := time.Now(); time.Since(start) < 20*time.Second; time.Sleep(500 * time.Millisecond) {
					if _, err := writer.Propose(c.timeout(limit), catalog.PutKV{Key: "k"}); err != nil {
						t.Fatal(err)
					}
				}

				if serving.Err() != nil {
					t.Error("the fastest node stopped serving")
				}
				wantElection := tt.leader > 0 && !overloaded
				if elected := writer.Status().Term != wantTerm; elected != wantElection {
					t.Errorf("election = %t, want %t", elected, wantElection)
				}
				for n, delay := range nodes {
					healthy := delay == 0 || overloaded
					if err := n.CheckServing(); (err == nil) != healthy {
						t.Errorf("CheckServing() with a delay of %s = %v", delay, err)
					}
				}
			})
		})
	}
}

// A short heartbeat timeout speeds up elections. It must not make a follower close its watches over small delays.
func TestServing_ShortHeartbeatTimeoutToleratesSlowerFollower(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var delays sync.Map
		c := newDelayedCluster(t, 3, &delays, func(cfg *Config) { cfg.HeartbeatTimeout = 50 * time.Millisecond })
		leader := c.leader()
		follower := c.followers()[0]
		c.converge()

		// The follower is busy for three quarters of the time, so it keeps up.
		checkWithApplyTime := func(d time.Duration) error {
			delays.Store(follower.cfg.ID, d)
			for start := time.Now(); time.Since(start) < 5*time.Second; time.Sleep(d * 4 / 3) {
				c.propose(leader, catalog.PutKV{Key: "k"})
				if err := follower.CheckServing(); err != nil {
					return err
				}
			}
			return nil
		}

		if err := checkWithApplyTime(30 * time.Millisecond); err != nil {
			t.Fatalf("with applies of 30 ms: %v", err)
		}

		err := checkWithApplyTime(300 * time.Millisecond)
		if err == nil || !strings.Contains(err.Error(), "much more slowly") {
			t.Errorf("with applies of 300 ms: CheckServing() = %v, want that the node is too slow", err)
		}
	})
}
