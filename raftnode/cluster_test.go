package raftnode

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/internal/testing/testkit"
)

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

// One of three voters is lost, and a non-voter's disk hangs after the last write. The non-voter
// must not be promoted, because the cluster could not commit entries if that node were a voter.
func TestNode_PromoteUnhealthy(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		disk := &testdisk.Disk{}
		c := newCluster(t, 3, func(cfg *Config) {
			if cfg.ID == "n4" {
				cfg.Faults = disk
			}
		})

		c.propose(c.leader(), catalog.PutKV{Key: "a"})
		c.join("n4")
		c.converge()
		lost := c.followers()
		c.stop(lost[slices.IndexFunc(lost, func(n *Node) bool { return n.cfg.ID != "n4" })].cfg.ID)
		time.Sleep(10 * time.Second)
		repair := disk.Hang()
		t.Cleanup(repair)

		if _, err := c.leader().PromoteMember(c.timeout(20*time.Second), "n4"); err == nil {
			t.Error("n4 is a voter")
		}
		c.propose(c.leader(), catalog.PutKV{Key: "b"})
	})
}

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

// A removal takes two log entries. If only the second entry fails, the membership has already
// changed, so the error must be ErrOutcomeUnknown.
func TestNode_RemoveMember_PartialIsUnknown(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		id := c.followers()[0].cfg.ID
		full, _ := l.proposer.inFlight.Reserve(admission.Principal{}, 0, admission.High, nil)
		full.Force(l.cfg.MaxInFlightBytes)
		err := l.RemoveMember(c.timeout(5*time.Second), id)
		full.Release()
		if _, member := l.replica.Member(id); member || !errors.Is(err, ErrOutcomeUnknown) || errors.Is(err, ErrBusy) {
			t.Errorf("still a member = %t, err = %v; want a removed member and only OUTCOME_UNKNOWN", member, err)
		}
	})
}

// A leadership transfer is interrupted at a random point: the target hangs and the old leader is
// partitioned. When the old leader is reelected, it must accept writes. See
// https://github.com/hashicorp/raft/issues/696.
func TestNode_InterruptedTransfer(t *testing.T) {
	testkit.Slow(t)
	seed := testkit.Seed(t)
	inBubble(t, func(t *testing.T) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		c := newCluster(t, 3, nil)
		for a := range c.peers {
			for b := range c.peers {
				c.net.Delay(a, b, time.Millisecond)
			}
		}

		old := c.leader()
		for round := range 50 {
			c.propose(old, catalog.PutKV{Key: fmt.Sprint("before", round)})
			target := c.followers()[rnd.IntN(2)].cfg.ID
			done := make(chan struct{})
			go func() {
				defer close(done)
				_ = old.TransferLeadership(c.timeout(5*time.Second), target) // either result is valid
			}()

			time.Sleep(time.Duration(rnd.IntN(6000)) * time.Microsecond)
			c.isolate(target)
			time.Sleep(time.Duration(rnd.IntN(6000)) * time.Microsecond)
			c.isolate(old.cfg.ID)
			time.Sleep(time.Duration(rnd.IntN(2000)) * time.Millisecond)
			c.net.HealAll()
			<-done
			c.until("the old leader is reelected", func() bool {
				if old.role.currentLeadership() == nil {
					_ = c.leader().TransferLeadership(c.timeout(5*time.Second), old.cfg.ID) // retried
				}
				return old.role.currentLeadership() != nil
			})

			startedAt := time.Now()
			c.propose(old, catalog.PutKV{Key: fmt.Sprint("after", round)})
			if took := time.Since(startedAt); took > 5*time.Second {
				t.Errorf("round %d: the first write took too long: %s", round, took)
			}
		}
		c.converge()
	})
}

// A transfer to an unreachable voter always fails without blocking writes. The leader neither waits
// for that voter nor restarts Raft.
func TestNode_TransferToAbsentVoter(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		away := c.followers()[0].cfg.ID
		c.isolate(away)
		time.Sleep(5 * time.Second)
		for try := range 4 {
			c.propose(l, catalog.PutKV{Key: fmt.Sprint(try)})
			if err := l.TransferLeadership(c.timeout(5*time.Second), away); err == nil {
				t.Fatalf("leadership was transferred to partitioned node %s", away)
			}
			startedAt := time.Now()
			c.propose(l, catalog.PutKV{Key: fmt.Sprint("after", try)})
			if took := time.Since(startedAt); took > l.cfg.HeartbeatTimeout {
				t.Errorf("attempt %d: a write took too long: %s", try, took)
			}
		}

		if l.role.currentLeadership() == nil {
			t.Error("the leader stepped down")
		}
	})
}

// A voter with a failing disk responds to requests but cannot be leader. It is never chosen as the
// transfer target automatically. An explicit transfer to it fails immediately without blocking
// writes.
func TestNode_TransferToUnhealthyVoter(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newFaultyDiskCluster(t)
		l := c.leader()
		unhealthy := c.followers()[0]
		defer disks[unhealthy.cfg.ID].Hang()()

		c.propose(l, catalog.PutKV{Key: "a"})
		c.until("the follower detects the stall", func() bool { return hasHealth(unhealthy, "DISK_STALLED") })
		for range 3 {
			startedAt := time.Now()
			if err := l.TransferLeadership(c.timeout(5*time.Second), unhealthy.cfg.ID); err == nil {
				t.Fatal("leadership was transferred to a node with a hung disk")
			}
			c.propose(l, catalog.PutKV{Key: "b"})
			if took := time.Since(startedAt); took > l.cfg.HeartbeatTimeout/2 {
				t.Errorf("the first write after the transfer took too long: %s", took)
			}
		}

		if err := l.TransferLeadership(c.timeout(5*time.Second), ""); err != nil {
			t.Errorf("transfer to the other follower failed: %v", err)
		}
	})
}

// After a quorum is permanently lost, the surviving node's state can be restored into a new cluster
// with a later incarnation. The surviving node does not serve linearizable reads.
func TestNode_SnapshotOfSurvivor(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		lost := newCluster(t, 3, nil)
		l := lost.leader()
		last := lost.propose(l, catalog.PutKV{Key: "k", Value: []byte("kept")})
		lost.converge()
		left := lost.followers()[0]
		for id := range lost.nodes {
			if id != left.cfg.ID {
				lost.stop(id)
			}
		}

		var file bytes.Buffer
		if _, err := left.Snapshot(lost.timeout(3*time.Second), Linearizable, &file); err == nil || file.Len() > 0 {
			t.Errorf("linearizable Snapshot without a quorum wrote %d bytes and returned %v, want only an error", file.Len(),
				err)
		}
		if _, err := left.Snapshot(lost.timeout(3*time.Second), AtLeast(last.Revision+1000), &file); err == nil ||
			file.Len() > 0 {
			t.Errorf("Snapshot at a future revision wrote %d bytes and returned %v, want only an error", file.Len(), err)
		}

		st, err := left.Snapshot(lost.timeout(3*time.Second), AtLeast(last.Revision), &file)
		mustDo(t, err)
		if st.Revision() < last.Revision {
			t.Errorf("snapshot has revision %d, but revision %d was acknowledged", st.Revision(), last.Revision)
		}

		found := newCluster(t, 1, nil)
		n := found.leader()
		outcome, err := n.Restore(found.timeout(30*time.Second), &file, AsCopy())
		mustDo(t, err)
		inc := outcome.Incarnation
		if inc.Compare(st.Incarnation()) <= 0 {
			t.Errorf("incarnation after the restore = %v, want later than %v", inc, st.Incarnation())
		}

		now, err := n.Read(found.timeout(5*time.Second), Linearizable)
		mustDo(t, err)
		if v, ok := now.KeyValue("k"); !ok || string(v.Value) != "kept" {
			t.Errorf("key after the restore = %v, want the value \"kept\"", v)
		}
	})
}
