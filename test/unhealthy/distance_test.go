package unhealthy_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestDistantNodesKeepServing(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	expectServing := func(t *testing.T, c *cluster, id string) {
		t.Helper()
		serving, release := c.Server(id).Node().WhileServing(t.Context())
		defer release()
		time.Sleep(5 * time.Second)
		testkit.NoError(t, context.Cause(serving))
	}

	run(t, "all links are long", func(t *testing.T, c *cluster) {
		c.setRoundTrip(1200 * time.Millisecond)
		time.Sleep(20 * time.Second) // a jump in latency can cost an election
		for _, id := range c.IDs() {
			expectServing(t, c, id)
		}
	})

	shortTimeout := func(cfg *stave.Config) { cfg.HeartbeatTimeout = 100 * time.Millisecond }
	run(t, "one remote follower and a short timeout", func(t *testing.T, c *cluster) {
		remote := c.Followers()[0]
		for _, other := range c.IDs() {
			c.Network.Delay(remote, other, 125*time.Millisecond)
			c.Network.Delay(other, remote, 125*time.Millisecond)
		}
		time.Sleep(5 * time.Second)
		expectServing(t, c, remote)
	}, shortTimeout)
}

func TestLatencyOnAllLinksKeepsTheLeader(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	for _, roundTrip := range []time.Duration{200 * time.Millisecond, 450 * time.Millisecond} {
		run(t, roundTrip.String(), func(t *testing.T, c *cluster) {
			leader := c.Leader()
			term := c.term(leader)
			c.setRoundTrip(roundTrip / 2) // a larger jump would exceed the leader's lease
			time.Sleep(5 * time.Second)
			c.setRoundTrip(roundTrip)
			time.Sleep(10 * time.Second)

			if c.term(leader) != term {
				t.Errorf("the term went from %d to %d", term, c.term(leader))
			}
		})
	}
}

// startInRegions starts five nodes: the leader in one region, and two followers in each of two others.
func startInRegions(t *testing.T, roundTrip time.Duration) (c *cluster, leader string) {
	t.Helper()
	c = start(t, 5)
	leader = c.Leader()
	regions := map[string]int{leader: 0}
	for i, id := range c.Followers() {
		regions[id] = 1 + i/2
	}

	for _, delay := range []time.Duration{roundTrip / 4, roundTrip / 2} { // a larger jump would exceed the lease
		for from := range regions {
			for to := range regions {
				if regions[from] != regions[to] {
					c.Network.Delay(from, to, delay)
				}
			}
		}
		time.Sleep(11 * time.Second) // until the nodes have forgotten the shorter round trips
	}
	if current := c.Leader(); current != leader {
		t.Fatalf("the leader is %s, want %s", current, leader)
	}
	return c, leader
}

func (c *cluster) keepStalling(id string) {
	c.repeat(20*time.Millisecond, func() {
		c.Network.SetPaused(id, true)
		time.Sleep(400 * time.Millisecond)
		c.Network.SetPaused(id, false)
	})
}

// Each follower has a close neighbor, but needs the support of another region.
func TestStallingLeaderIsReplacedAcrossRegions(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, leader := startInRegions(t, 150*time.Millisecond)
		follower := c.Server(c.Followers()[0]).Node()

		c.keepStalling(leader)
		time.Sleep(guarantee)
		if next := follower.Leader(); next == leader || next == "" {
			t.Errorf("the leader is %q, want another one than %s", next, leader)
		}
	})
}

// An election across these regions would take longer than the stalls do.
func TestWritesContinueWhileDistantLeaderStalls(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, leader := startInRegions(t, 300*time.Millisecond)
		cl := c.Client()
		testkit.Must(cl.Put(t.Context(), "k", nil))(t)

		c.keepStalling(leader)
		for start := time.Now(); time.Since(start) < 3*guarantee; {
			testkit.Must(cl.Put(c.timeout(guarantee), "k", nil))(t)
			time.Sleep(100 * time.Millisecond)
		}
	})
}
