package unhealthy_test

import (
	"context"
	"testing"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestDistantNodesKeepServing(t *testing.T) {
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
