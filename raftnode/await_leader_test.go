package raftnode

import (
	"errors"
	"sync"
	"testing"
	"time"
)

// cutOffFromLeader isolates a follower, and waits until it has no leader.
func (c *cluster) cutOffFromLeader(n *Node) {
	c.isolate(n.cfg.ID)
	c.until("the node has no leader", func() bool { return n.Leader() == "" })
}

func TestAwaitLeader_ReturnsAtOnceWithLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		leader := c.leader()
		c.converge()

		for _, n := range append(c.followers(), leader) {
			start := time.Now()
			err := n.AwaitLeader(c.timeout(time.Second))
			if took := time.Since(start); err != nil || took > 0 {
				t.Errorf("node %s: AwaitLeader() = %v after %s, want nil at once", n.cfg.ID, err, took)
			}
		}
	})
}

func TestAwaitLeader_WaitsForEachElection(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		n := c.followers()[0]
		for range 2 {
			c.cutOffFromLeader(n)
			var waiters sync.WaitGroup
			ctx := c.timeout(time.Minute)
			for range 10 {
				waiters.Go(func() {
					if err := n.AwaitLeader(ctx); err != nil || n.Leader() == "" {
						t.Errorf("AwaitLeader() = %v with leader %q, want nil and a leader", err, n.Leader())
					}
				})
			}

			// A waiter that gives up does not affect the others.
			if err := n.AwaitLeader(c.timeout(time.Second)); !errors.Is(err, ErrNotLeader) {
				t.Errorf("AwaitLeader() = %v without a leader, want ErrNotLeader", err)
			}

			c.net.HealAll()
			waiters.Wait()
		}
	})
}

func TestAwaitLeader_EndsWhenNodeStops(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		n := c.followers()[0]
		c.cutOffFromLeader(n)
		ctx := c.timeout(time.Minute)
		result := make(chan error, 1)
		go func() { result <- n.AwaitLeader(ctx) }()

		time.Sleep(time.Second)
		c.stop(n.cfg.ID)
		if err := <-result; !errors.Is(err, ErrClosed) {
			t.Errorf("AwaitLeader() = %v, want ErrClosed", err)
		}
	})
}
