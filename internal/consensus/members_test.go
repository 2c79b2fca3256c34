package consensus

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A node ID cannot change its directory in one step.
func TestReplica_AddKnownIDWithAnotherDirectory(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		id := c.followers(l)[0]
		c.partition([]string{id}, []string{l.cfg.ID, c.followers(l)[1], "new"})
		cfg := c.config(id, "new")

		// prevents contact with any member, which would reject the new directory
		cfg.InitialCluster = map[string]string{"n0": "nowhere:7001"}
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() { ended <- New(cfg).Open(ctx) }()
		time.Sleep(time.Second)
		err := l.AddMember(t.Context(), id, "new:7001")
		if err == nil || !strings.Contains(err.Error(), "stave cluster remove "+id) {
			t.Errorf("AddMember() = %v, want an error that mentions 'stave cluster remove'", err)
		}

		// hashicorp/raft also rejects the change.
		i := l.current.Load()
		if err := i.awaitFuture(i.raft.AddNonvoter("another directory", raft.ServerAddress(id), 0, 0)); err == nil {
			t.Error("hashicorp/raft accepted a second directory with the same node ID")
		}

		cancel()
		<-ended
	})
}

// A member is removed while another member is partitioned, and the leader is lost before the
// partitioned member learns of the removal. One of the two remaining members must become leader,
// because the removal was never committed.
func TestReplica_LeaderLostWhileRemoving(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.write(l, "a", 3)
		c.awaitConvergence()
		f := c.followers(l)
		c.net.CutBoth(l.cfg.ID, f[1])
		removed, _ := l.Member(f[0])

		// bypass checkQuorum, as if f[1] had been lost just after the check
		go func() { _ = l.remove(l.current.Load(), removed) }()
		time.Sleep(60 * time.Millisecond)
		c.partition([]string{l.cfg.ID}, f)
		if next := c.leader(f...); propose(next, "b", time.Second) != nil {
			t.Errorf("leader %s did not accept an entry", next.cfg.ID)
		}

		c.net.HealAll()
		c.awaitConvergence()
	})
}

// After one of three voters is lost, removing a healthy voter is rejected because the cluster could
// never commit again. The lost voter can be removed.
func TestReplica_RemoveWrongMember(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		f := c.followers(l)
		c.stop(f[1])
		if err := l.RemoveMember(f[0]); !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(),
			"would have 2 voters and would permanently lose its quorum because of unreachable or unwritable nodes ("+f[1]+")") {
			t.Errorf("RemoveMember(%s) while %s is lost = %v, want ErrInvalid for the lost quorum", f[0], f[1], err)
		}

		if err := propose(l, "still writable", time.Second); err != nil {
			t.Error(err)
		}

		for _, id := range []string{f[1], f[0]} {
			if err := l.RemoveMember(id); err != nil {
				t.Errorf("remove %s: %v", id, err)
			}
		}

		if err := propose(l, "alone", time.Second); err != nil {
			t.Error(err)
		}
	})
}

// Until a removal is committed, repeating the removal must not report that the node is not a
// member. If the leader is lost, the node becomes a member again. An operator who relied on the
// response could then have deleted a voter's directory.
func TestReplica_RemoveNotCommitted(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.write(l, "a", 3)
		c.awaitConvergence()
		f := c.followers(l)
		c.partition([]string{l.cfg.ID}, f)
		removed, _ := l.Member(f[0])

		// bypass checkQuorum, as if both followers had been lost just after the check
		go func() { _ = l.remove(l.current.Load(), removed) }()
		synctest.Wait()
		if _, known := l.Member(f[0]); known {
			t.Fatal("the removal has not started")
		}

		for what, err := range map[string]error{"remove": l.RemoveMember(f[0]), "promote": l.PromoteMember(f[0])} {
			if !errors.Is(err, ErrNotLeader) {
				t.Errorf("%s: %v", what, err)
			}
		}

		c.write(c.leader(f...), "b", 1)
		c.net.HealAll()
		c.awaitConvergence()
		if _, known := l.Member(f[0]); !known {
			t.Error("the removal was committed")
		}
	})
}

// If one of three voters has a hung disk, removing a healthy voter is rejected. The voter with the
// hung disk responds to requests, but it would never acknowledge an entry.
func TestReplica_RemoveWhileDiskHangs(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newDiskCluster(t, 3, nil)
		l := c.leader()
		c.write(l, "a", 1)
		c.awaitConvergence()
		f := c.followers(l)
		defer disks[f[1]].Hang()()

		c.write(l, "seen by the disk", 1)
		time.Sleep(5 * time.Second)
		if err := l.RemoveMember(f[0]); !errors.Is(err, ErrInvalid) {
			t.Errorf("RemoveMember(%s) while the disk of %s hangs = %v, want ErrInvalid", f[0], f[1], err)
		}
		if err := propose(l, "still writable", time.Second); err != nil {
			t.Error(err)
		}
	})
}

// A member is removed and promoted concurrently while another change is in flight. The second of
// the two changes must observe the result of the first.
func TestReplica_PromoteWhileRemoving(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		f := c.followers(l)
		wait := c.start("n4", "n4")
		time.Sleep(time.Second)
		if err := l.AddMember(t.Context(), "n4", "n4:7001"); err != nil {
			t.Fatal(err)
		}

		wait()
		time.Sleep(time.Second)
		c.partition([]string{l.cfg.ID}, f)
		i := l.current.Load()
		first := i.raft.AddNonvoter("another", raft.ServerAddress("n5"), 0, 0)
		removed := make(chan error, 1)
		promoted := make(chan error, 1)
		time.Sleep(time.Millisecond)
		go func() { removed <- l.RemoveMember("n4") }()
		time.Sleep(time.Millisecond)
		go func() { promoted <- l.PromoteMember("n4") }()
		time.Sleep(100 * time.Millisecond)
		c.net.HealAll()
		if err := errors.Join(first.Error(), <-removed); err != nil {
			t.Fatal(err)
		}

		if err := <-promoted; !errors.Is(err, ErrInvalid) {
			t.Errorf("PromoteMember: %v", err)
		}
		if m, ok := l.Member("n4"); ok {
			t.Errorf("the removed node is still a member: %+v", m)
		}
	})
}

// Each query of a silent member takes queryTimeout.
func TestReplica_JoinDoesNotWaitForSilentMember(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		leader := c.leader()
		c.net.SetPaused(c.followers(leader)[0], true)
		defer c.net.SetPaused(c.followers(leader)[0], false)

		start := time.Now()
		awaitOpen := c.start("n4", "n4")
		time.Sleep(queryInterval) // its first queries precede the addition
		if err := leader.AddMember(t.Context(), "n4", "n4:7001"); err != nil {
			t.Fatal(err)
		}

		awaitOpen()
		if took := time.Since(start); took >= 2*queryTimeout {
			t.Errorf("joining took %s, want less than %s", took, 2*queryTimeout)
		}
	})
}
