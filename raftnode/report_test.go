package raftnode

import (
	"errors"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/internal/testing/testkit"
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

func TestNode_AddMember_InvalidAddress(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, nil)
		for _, addr := range []string{"", "n4", ":7001", "n4:0", "n4:70000", "0.0.0.0:7001", "[::]:7001"} {
			_, err := c.leader().AddMember(c.timeout(time.Minute), "n4", addr)
			if !isCode(err, catalog.ErrInvalidArgument) {
				t.Errorf("AddMember at %q = %v, want ErrInvalidArgument", addr, err)
			}
		}
	})
}

// A node can be promoted immediately after it is added. The promotion waits until the node has
// opened its directory, caught up, and announced itself.
func TestNode_PromoteMember_Immediately(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.writeKeys(l, "before", 5)
		coming := c.startOpen("n4")
		time.Sleep(time.Second)
		if _, err := l.AddMember(c.timeout(10*time.Second), "n4", "n4:7001"); err != nil {
			t.Fatal(err)
		}

		if _, err := l.PromoteMember(c.timeout(10*time.Second), "n4"); err != nil {
			t.Error(err)
		}
		if m, ok := l.fsm.State().Member("n4"); !ok || m.Build == "" {
			t.Errorf("the node was promoted before it announced itself: %+v", m)
		}
		c.take(coming)
	})
}

// A node is not promoted while it is catching up. Once it has caught up, it is promoted even under
// write load.
func TestNode_PromoteMember_Behind(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		disk := &testdisk.Disk{}
		c := newCluster(t, 3, func(cfg *Config) {
			if cfg.ID == "n4" {
				cfg.Faults = disk
			}
		})

		n := c.join("n4")
		l := c.leader()
		c.caughtUp(n, l)
		c.until("announced", func() bool { m, ok := l.fsm.State().Member("n4"); return ok && m.Build != "" })
		repair := disk.Hang()
		c.writeKeys(l, "behind", 5)
		startedAt := time.Now()
		_, err := l.PromoteMember(c.timeout(10*time.Second), "n4")
		var e *catalog.Error
		if !errors.As(err, &e) || e.Code != catalog.ErrBusy || e.Size != n.fsm.Index() || e.Limit < e.Size+5 ||
			time.Since(startedAt) > 2*catchUpTimeout {
			t.Errorf("PromoteMember returned after %s with %v, want a timely ErrBusy that reports the progress",
				time.Since(startedAt), err)
		}

		if _, err := l.PromoteMember(c.timeout(2*time.Second), "n4"); !isCode(err, catalog.ErrBusy) {
			t.Errorf("PromoteMember with a short timeout = %v, want ErrBusy", err)
		}

		for _, m := range l.Status().Members {
			if m.ID == "n4" && m.Suffrage != "non-voter" {
				t.Errorf("suffrage of n4 = %s, want non-voter", m.Suffrage)
			}
		}

		repair()
		c.caughtUp(n, l)
		if _, err := c.leader().PromoteMember(c.timeout(10*time.Second), "n4"); err != nil {
			t.Errorf("promotion failed after the node caught up: %v", err)
		}
	})
}
