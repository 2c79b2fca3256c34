package raftnode

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
)

// inBubble runs a test in virtual time, in parallel with other tests.
func inBubble(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, f)
}

// A write on any node can be read on every node, and a leader that stops is replaced without data
// loss.
func TestNode_WriteReadFailOver(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		c.propose(c.leader(), catalog.CreateDatabase{Name: "shop"})
		for i, n := range c.followers() {
			c.propose(n, catalog.CreateDatabase{Name: fmt.Sprintf("via_follower_%d", i)})
		}

		for id, n := range c.nodes {
			st, err := n.Read(c.timeout(5*time.Second), Linearizable)
			if err != nil {
				t.Fatalf("read at %s: %v", id, err)
			}
			if got := st.Counts().Databases; got != 3 {
				t.Errorf("%s read %d databases, want 3", id, got)
			}
		}

		old := c.leader()
		c.stop(old.cfg.ID)
		c.propose(c.leader(), catalog.CreateDatabase{Name: "after"})
		c.start(old.cfg.ID)
		c.converge()
		for id, n := range c.nodes {
			if got := n.fsm.State().Counts().Databases; got != 4 {
				t.Errorf("%s has %d databases, want 4", id, got)
			}
		}
	})
}
