package raftnode

import (
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
)

// A node that is removed while running reports its removal and is not ready. After it is added and
// promoted again, it is a normal member.
func TestNode_ReportsRemoval(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		c.converge()
		n := c.followers()[0]
		c.until("the node has participated", n.startedOnce)
		if hasHealth(n, "REMOVED") || !n.isReady() {
			t.Fatalf("before removal: health issues = %v, ready = %t; want a ready member", n.Status().Health, n.isReady())
		}
		if err := c.leader().RemoveMember(c.timeout(10*time.Second), n.cfg.ID); err != nil {
			t.Fatal(err)
		}

		c.until("the node detects its removal", func() bool { return hasHealth(n, "REMOVED") && !n.isReady() })
		for _, h := range n.Status().Health {
			if h.Code == "REMOVED" && !strings.Contains(h.Message, "cluster add "+n.cfg.ID+"=") {
				t.Errorf("the message does not explain how to rejoin: %s", h.Message)
			}
		}

		if _, err := c.leader().AddMember(c.timeout(10*time.Second), n.cfg.ID, n.cfg.ID+":7001"); err != nil {
			t.Fatal(err)
		}

		c.until("announced again", func() bool { return !hasHealth(n, "REMOVED") && n.isReady() })
		c.until("promoted", func() bool {
			_, err := c.leader().PromoteMember(c.timeout(10*time.Second), n.cfg.ID)
			return err == nil
		})
		c.converge()
	})
}

// A node that was partitioned when it was removed learns of its removal once it reconnects. A node
// that has only lost its leader does not report a removal.
func TestNode_RemovedWhilePartitioned(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		c.converge()
		n := c.followers()[0]
		c.until("the node has participated", n.startedOnce)
		c.isolate(n.cfg.ID)
		time.Sleep(20 * time.Second)
		if hasHealth(n, "REMOVED") {
			t.Errorf("the node reported its removal while it was still partitioned: %v", n.Status().Health)
		}

		if err := c.leader().RemoveMember(c.timeout(10*time.Second), n.cfg.ID); err != nil {
			t.Fatal(err)
		}

		l := c.leader().cfg.ID
		other := ""
		for id := range c.peers {
			if id != l && id != n.cfg.ID {
				other = id
			}
		}

		// The node needs to reach only one member that knows a leader.
		c.net.Heal(n.cfg.ID, other)
		c.net.Heal(other, n.cfg.ID)
		c.until("the node detects its removal", func() bool { return hasHealth(n, "REMOVED") && !n.isReady() })
		c.net.HealAll()
		if _, err := c.leader().AddMember(c.timeout(10*time.Second), n.cfg.ID, n.cfg.ID+":7001"); err != nil {
			t.Fatal(err)
		}
		c.until("the node is a member again", func() bool { return !hasHealth(n, "REMOVED") && n.isReady() })
	})
}

// A node learns of its removal even if fewer than half of the voters in its last known
// configuration are still members.
func TestNode_RemovedFromSmallCluster(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2, nil)
		c.converge()
		l := c.leader()
		n := c.followers()[0]
		c.until("the node has participated", n.startedOnce)
		c.isolate(n.cfg.ID)
		go func() { // reconnect the node only after the leader has removed it
			time.Sleep(20 * time.Millisecond)
			c.net.HealAll()
		}()

		if err := l.RemoveMember(c.timeout(10*time.Second), n.cfg.ID); err != nil {
			t.Fatal(err)
		}
		c.until("the node detects its removal", func() bool { return hasHealth(n, "REMOVED") })
	})
}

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

// An address that other nodes cannot connect to is rejected, and the error gives the valid range.
func TestCheckAdvertised(t *testing.T) {
	for addr, want := range map[string]string{
		"h:1": "", "h:65535": "", "[::1]:7001": "", "h:http": "",
		"h": "missing port", ":7001": "must include a host and a port", "h:0": "must include a host and a port",
		"h:00": "between 1 and 65535", "h:65536": "between 1 and 65535",
		"h:99999999999999999999": "between 1 and 65535", "0.0.0.0:1": "wildcard", "[::]:1": "wildcard",
	} {
		err := checkAdvertised("raft address", addr)
		explained := err != nil && strings.Contains(err.Error(), want) && strings.Contains(err.Error(), addr)
		wrongMessage := err != nil && !explained
		if (err == nil) != (want == "") || wrongMessage {
			t.Errorf("checkAdvertised(%s) = %v, want an error containing %q", addr, err, want)
		}
	}
}

// The leader is lost between the two steps of a removal, so the node is no longer in the Raft
// configuration but its member record is still in the state. Repeating the removal deletes the
// record.
func TestNode_RemoveInterrupted(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		id := c.followers()[0].cfg.ID
		c.until("the node has announced itself", func() bool {
			_, ok := l.fsm.State().Member(id)
			return ok
		})

		if err := l.replica.RemoveMember(id); err != nil {
			t.Fatal(err)
		}
		if err := l.RemoveMember(c.timeout(10*time.Second), id); err != nil {
			t.Errorf("repeating the removal of %s failed: %v", id, err)
		}
		if m, ok := l.fsm.State().Member(id); ok {
			t.Errorf("the removed node's record remains: %+v", m)
		}

		if err := l.RemoveMember(c.timeout(10*time.Second), id); !isCode(err, catalog.ErrInvalidArgument) {
			t.Errorf("removing %s a third time returned an unexpected result: %v", id, err)
		}
	})
}
