package raftnode

import (
	"testing"
	"time"
)

// Every node reports whether each member is reachable and what it has applied. An unreachable
// member delays the caller by at most one second.
func TestNode_QueryMembers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.converge()
		rev := l.fsm.State().Revision()
		index := l.fsm.Index()
		for id, n := range c.nodes {
			got := n.Monitor().QueryMembers(t.Context())
			if len(got) != 3 {
				t.Fatalf("%s returned an unexpected number of members: %d", id, len(got))
			}
			for member, a := range got {
				leads := member == l.cfg.ID
				caughtUp := a.Reachable && a.Revision >= rev && a.Index >= index
				maxSilence := l.cfg.HeartbeatTimeout
				if leads {
					maxSilence = 0
				}
				if !caughtUp || a.LastContact < 0 || a.LastContact > maxSilence {
					t.Errorf("%s returned an unexpected report for %s (the leader is %s): %+v", id, member, l.cfg.ID, a)
				}
			}
		}

		away := c.followers()[0]
		c.isolate(away.cfg.ID)
		c.writeKeys(l, "more", 3)
		startedAt := time.Now()
		got := l.Monitor().QueryMembers(t.Context())
		if took := time.Since(startedAt); took > membersTimeout || took < membersTimeout/2 {
			t.Errorf("query took %s, want between half of membersTimeout and membersTimeout", took)
		}

		for member, a := range got {
			if want := member != away.cfg.ID; a.Reachable != want {
				t.Errorf("with %s partitioned, the report for %s has the wrong reachability: %+v", away.cfg.ID, member, a)
			}
		}

		// The partitioned node cannot reach any other node, but knows when it last had contact with
		// the leader.
		time.Sleep(5 * time.Second)
		own := away.Monitor().QueryMembers(t.Context())[away.cfg.ID]
		if !own.Reachable || own.Revision >= l.fsm.State().Revision() || own.LastContact < 5*time.Second {
			t.Errorf("partitioned node's own report = %+v, want an old revision and no recent leader contact", own)
		}
		if a := away.Monitor().QueryMembers(t.Context())[l.cfg.ID]; a.Reachable {
			t.Errorf("unexpected report for the unreachable leader: %+v", a)
		}
		c.net.HealAll()
	})
}
