package raftnode

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A client expires if it sends no command for the duration of its TTL. Time without a leader does
// not count toward the TTL. A single sweep can expire many clients.
func TestNode_ClientsExpire(t *testing.T) {
	testkit.FullOnly(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		register := func(ttl catalog.Millis) {
			t.Helper()
			if _, err := c.leader().Submit(c.timeout(5*time.Second), state.Envelope{},
				syscmd.RegisterClient{TTL: ttl}); err != nil {
				t.Fatal(err)
			}
		}

		short := clientStep.Get() + 100
		for range short {
			register(catalog.MinClientTTL)
		}

		register(0)
		c.converge()
		for id := range c.peers {
			c.isolate(id)
		}

		time.Sleep(time.Minute)
		c.net.HealAll()
		if n := c.leader().fsm.State().Counts().Clients; n < short+1 {
			t.Errorf("%d clients remain after a minute without a leader, want %d", n, short+1)
		}

		time.Sleep(30 * time.Second)
		if n := c.leader().fsm.State().Counts().Clients; n == 0 || n > 5 { // the long-TTL client and the nodes' own clients
			t.Errorf("%d clients remain, want 1 to 5", n)
		}
	})
}

// The caller's context is canceled during replication, with another call's error as the cause. The
// command still takes effect, so the error from Propose must not imply that nothing was changed.
func TestNode_Propose_CauseOfContext(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.propose(l, catalog.PutKV{Key: "a"})
		for id := range c.nodes {
			for other := range c.nodes {
				if id != other {
					c.net.Delay(id, other, 40*time.Millisecond)
				}
			}
		}

		ctx, cancel := context.WithCancelCause(t.Context())
		time.AfterFunc(20*time.Millisecond, func() {
			cancel(&catalog.Error{Code: catalog.ErrSessionExpired, Message: "the lease is lost"})
		})

		if _, err := l.Propose(ctx, catalog.PutKV{Key: "b"}); !errors.Is(err, ErrOutcomeUnknown) {
			t.Errorf("call returned an unexpected result: %v", err)
		}
		c.until("the command has taken effect", func() bool { _, there := l.State().KeyValue("b"); return there })
	})
}
