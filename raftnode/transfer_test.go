package raftnode

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A leadership transfer is interrupted at a random point: the target hangs and the old leader is
// partitioned. When the old leader is reelected, it must accept writes. See
// https://github.com/hashicorp/raft/issues/696.
func TestNode_InterruptedTransfer(t *testing.T) {
	testkit.FullOnly(t)
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	inBubble(t, func(t *testing.T) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		c := newCluster(t, 3, nil)
		for a := range c.peers {
			for b := range c.peers {
				c.net.Delay(a, b, time.Millisecond)
			}
		}

		old := c.leader()
		for round := range 50 {
			c.propose(old, catalog.PutKV{Key: fmt.Sprint("before", round)})
			target := c.followers()[rnd.IntN(2)].cfg.ID
			done := make(chan struct{})
			go func() {
				defer close(done)
				_ = old.TransferLeadership(c.timeout(5*time.Second), target) // either result is valid
			}()

			time.Sleep(time.Duration(rnd.IntN(6000)) * time.Microsecond)
			c.isolate(target)
			time.Sleep(time.Duration(rnd.IntN(6000)) * time.Microsecond)
			c.isolate(old.cfg.ID)
			time.Sleep(time.Duration(rnd.IntN(2000)) * time.Millisecond)
			c.net.HealAll()
			<-done
			c.until("the old leader is reelected", func() bool {
				if old.role.currentLeadership() == nil {
					_ = c.leader().TransferLeadership(c.timeout(5*time.Second), old.cfg.ID) // retried
				}
				return old.role.currentLeadership() != nil
			})

			startedAt := time.Now()
			c.propose(old, catalog.PutKV{Key: fmt.Sprint("after", round)})
			if took := time.Since(startedAt); took > 5*time.Second {
				t.Errorf("round %d: the first write took too long: %s", round, took)
			}
		}
		c.converge()
	})
}

// A transfer to an unreachable voter always fails without blocking writes. The leader neither waits
// for that voter nor restarts Raft.
func TestNode_TransferToAbsentVoter(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		away := c.followers()[0].cfg.ID
		c.isolate(away)
		time.Sleep(5 * time.Second)
		for try := range 4 {
			c.propose(l, catalog.PutKV{Key: fmt.Sprint(try)})
			if err := l.TransferLeadership(c.timeout(5*time.Second), away); err == nil {
				t.Fatalf("leadership was transferred to partitioned node %s", away)
			}
			startedAt := time.Now()
			c.propose(l, catalog.PutKV{Key: fmt.Sprint("after", try)})
			if took := time.Since(startedAt); took > l.cfg.HeartbeatTimeout {
				t.Errorf("attempt %d: a write took too long: %s", try, took)
			}
		}

		if l.role.currentLeadership() == nil {
			t.Error("the leader stepped down")
		}
	})
}

// A voter with a failing disk responds to requests but cannot be leader. It is never chosen as the
// transfer target automatically. An explicit transfer to it fails immediately without blocking
// writes.
func TestNode_TransferToUnhealthyVoter(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newFaultyDiskCluster(t)
		l := c.leader()
		unhealthy := c.followers()[0]
		defer disks[unhealthy.cfg.ID].Hang()()

		c.propose(l, catalog.PutKV{Key: "a"})
		c.until("the follower detects the stall", func() bool { return hasHealth(unhealthy, "DISK_STALLED") })
		for range 3 {
			startedAt := time.Now()
			if err := l.TransferLeadership(c.timeout(5*time.Second), unhealthy.cfg.ID); err == nil {
				t.Fatal("leadership was transferred to a node with a hung disk")
			}
			c.propose(l, catalog.PutKV{Key: "b"})
			if took := time.Since(startedAt); took > l.cfg.HeartbeatTimeout/2 {
				t.Errorf("the first write after the transfer took too long: %s", took)
			}
		}

		if err := l.TransferLeadership(c.timeout(5*time.Second), ""); err != nil {
			t.Errorf("transfer to the other follower failed: %v", err)
		}
	})
}
