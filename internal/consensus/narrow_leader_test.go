package consensus

import (
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// Otherwise, the congested leader has time to be elected again.
func TestReplica_BetterCandidateRepeatsElectionAtOnce(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		leader := c.leader()
		followers := c.followers(leader)
		behind := c.replicas[followers[0]]
		ahead := c.replicas[followers[1]]
		time.Sleep(2 * time.Second)

		c.net.CutBoth(leader.cfg.ID, behind.cfg.ID)
		c.write(leader, "a", 1)
		c.net.CutBoth(leader.cfg.ID, ahead.cfg.ID)

		term := leader.Status().Term
		behind.current.Load().comparedTerm.Store(term)
		ahead.current.Load().comparedTerm.Store(term)
		behind.current.Load().trans.Campaign(leader.DirectoryID(), term)

		time.Sleep(ahead.cfg.Timeout)
		if !ahead.terms.leads() {
			t.Errorf("the follower with the longer log does not lead: %+v", ahead.Status())
		}
	})
}

// Raft handles no vote request while it is receiving a snapshot.
func TestReplica_SnapshotTransferDoesNotBlockElection(t *testing.T) {
	t.Run("congested leader", func(t *testing.T) {
		failDuringSnapshot(t, func(_ *cluster, leader *Replica) {
			_ = propose(leader, strings.Repeat("x", 500_000), time.Second) // it cannot commit in time
		})
	})
	t.Run("silent leader", func(t *testing.T) {
		failDuringSnapshot(t, func(c *cluster, leader *Replica) { c.partition([]string{leader.cfg.ID}, c.followers(leader)) })
	})
}

func failDuringSnapshot(t *testing.T, fail func(*cluster, *Replica)) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *Config) { cfg.Snapshots.Threshold = 2 })
		leader := c.leader()
		followers := c.followers(leader)
		late := followers[0]
		c.stop(late)
		for range 30 {
			testkit.NoError(t, propose(leader, strings.Repeat("x", 20_000), time.Second))
			time.Sleep(5 * time.Second)
		}

		for _, id := range followers {
			c.net.Throttle(leader.cfg.ID, id, 80_000)
		}
		c.start(late, late)()
		c.until("the transfer starts", func() bool {
			return leader.current.Load().trans.Follower(c.replicas[late].DirectoryID(), leader.Status().Term).Snapshot > 0
		})

		time.Sleep(time.Second)

		start := time.Now()
		fail(c, leader)
		c.write(c.leader(followers...), "b", 1)
		if took := time.Since(start); took > 5*time.Second {
			t.Errorf("the next write took %s, want at most 5s", took)
		}
	})
}

// Each leader has one entry in flight, so its queues are short.
func TestReplica_SecondNarrowLeaderIsReplacedToo(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		for round := range 2 {
			time.Sleep(3 * time.Second)
			leader := c.leader()
			for _, id := range c.followers(leader) {
				c.net.Throttle(leader.cfg.ID, id, 80_000)
			}

			for start := time.Now(); leader.terms.leads(); {
				_ = propose(leader, strings.Repeat("x", 4_000), time.Second) // it fails in the election
				if time.Since(start) > 5*time.Second {
					t.Fatalf("leader %d was not replaced", round)
				}
			}
			for _, id := range c.followers(leader) {
				c.net.Throttle(leader.cfg.ID, id, 0)
			}
		}
	})
}
