package raftnode

import (
	"fmt"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// After a restart without a leader, a node has applied its snapshot and reports the snapshot index
// as committed.
func TestNode_Status_CommittedWithoutLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, compacting)
		c.converge()
		c.writeKeys(c.leader(), "k", 300)
		c.converge()
		id := c.followers()[0].cfg.ID
		time.Sleep(time.Second) // wait for a snapshot
		c.stop(id)
		c.isolate(id)
		st := c.start(id).Status()
		if st.AppliedIndex == 0 || st.CommitIndex < st.AppliedIndex {
			t.Errorf("applied index = %d, commit index = %d; want 0 < applied <= commit", st.AppliedIndex, st.CommitIndex)
		}
		c.net.HealAll()
	})
}

// A restarted node is ready only once it has applied every write acknowledged before the restart.
// Knowing the leader, or having applied the entries received so far, is not enough.
func TestNode_ReadyAfterReplay(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		id := "n1"
		if l.cfg.ID == id {
			id = "n2"
		}

		for i := range 20 {
			key := fmt.Sprint("acknowledged", i)
			c.propose(l, catalog.PutKV{Key: key})
			c.until("the restarted node is ready", func() bool {
				_, ok := c.nodes[id].State().KeyValue(key)
				return ok
			})

			c.stop(id)
			for range 200 {
				c.propose(l, catalog.PutKV{Key: "missed"})
			}

			missed := l.State().Revision()
			n := c.start(id)
			for !n.isReady() {
				time.Sleep(100 * time.Microsecond)
			}

			if rev := n.State().Revision(); rev < missed {
				t.Fatalf("round %d: the node was ready at revision %d, but revision %d was acknowledged before the restart", i,
					rev, missed)
			}
		}
	})
}
