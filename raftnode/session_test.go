package raftnode

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
)

// Commands from many callers on followers take effect exactly once, even though responses are
// repeatedly lost and the leader changes.
func TestNode_LostResponses(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		c.leader()
		ctx, cancel := context.WithCancel(t.Context())
		var faults, callers sync.WaitGroup
		faults.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				time.Sleep(40 * time.Millisecond)
				for _, pair := range [][2]string{{"n1", "n2"}, {"n2", "n3"}, {"n1", "n3"}} {
					c.net.Reset(pair[0], pair[1])
				}
				if i%10 == 9 {
					_ = c.nodes[c.leaderNow()].TransferLeadership(ctx, "")
				}
			}
		})

		const each = 40
		for id, n := range c.nodes {
			callers.Go(func() {
				for i := range each {
					if _, err := n.Propose(c.timeout(time.Minute), catalog.AllocateIDs{Counter: "c", Count: 1}); err != nil {
						t.Errorf("%s, command %d: %v", id, i, err)
					}
					time.Sleep(5 * time.Millisecond)
				}
			})
		}

		callers.Wait()
		cancel()
		faults.Wait()
		c.converge()
		res := c.propose(c.leader(), catalog.AllocateIDs{Counter: "c", Count: 1})
		if id := res.FirstID; id != 3*each && id != 3*each+1 {
			t.Errorf("unexpected next ID %d after %d allocations", id, 3*each)
		}
	})
}

// A node registers only one client, even if its first proposals are concurrent.
func TestNode_FirstProposals(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		c.converge()
		n := c.followers()[0]
		before := n.State().Counts().Clients
		var wg sync.WaitGroup
		for i := range 500 {
			wg.Go(func() { c.propose(n, catalog.PutKV{Key: fmt.Sprint(i)}) })
		}
		wg.Wait()
		if more := n.State().Counts().Clients - before; more > 1 {
			t.Errorf("node registered %d clients, want at most 1", more)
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
