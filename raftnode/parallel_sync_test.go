package raftnode

import (
	"errors"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testdisk"
)

// The leader replicates a command in parallel with its own disk write. Until that write completes,
// no node applies the command or reports it as committed, even though both followers have stored
// it. Afterward, the command takes effect once.
func TestNode_LeaderSyncsAlongsideFollowers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newFaultyDiskCluster(t)
		l := c.leader()
		c.propose(l, catalog.CreateDatabase{Name: "shop"})
		c.converge()
		before := l.fsm.State().Revision()
		last := l.Status().LastIndex
		repair := disks[l.cfg.ID].Hang()
		defer repair()

		done := make(chan error, 1)
		go func() {
			_, err := l.Propose(c.timeout(20*time.Second), catalog.CreateDatabase{Name: "ahead"})
			done <- err
		}()

		time.Sleep(time.Second) // less than the write timeout
		for id, n := range c.nodes {
			if got := n.Status().LastIndex; got != last+1 {
				t.Errorf("the log of %s ends at %d, want %d", id, got, last+1)
			}
			if got := n.fsm.State().Revision(); got != before {
				t.Errorf("%s applied index %d although the leader's disk was hung", id, got)
			}
			if got := n.Status().CommitIndex; n != l && got > last {
				t.Errorf("%s reported commit index %d although the leader's disk was hung", id, got)
			}
		}

		if len(done) != 0 {
			t.Error("command completed while the leader's disk was hung")
		}

		repair()
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		if c.leader() != l {
			t.Error("the leader stepped down")
		}
		if got := l.fsm.State().Revision(); got != before+1 {
			t.Errorf("revision = %d, want %d", got, before+1)
		}
		c.converge()
	})
}

// A leader that is the only voter does not acknowledge a command before it is on disk.
func TestNode_SingleLeaderRespondsAfterSync(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disk := &testdisk.Disk{}
		c := newCluster(t, 1, func(c *Config) { c.Faults = disk })
		l := c.leader()
		c.propose(l, catalog.CreateDatabase{Name: "shop"})
		repair := disk.Hang()
		defer repair()

		done := make(chan error, 1)
		go func() {
			_, err := l.Propose(c.timeout(20*time.Second), catalog.CreateDatabase{Name: "ahead"})
			done <- err
		}()

		time.Sleep(time.Second)
		if _, ok := l.fsm.State().Database("ahead"); ok || len(done) != 0 {
			t.Error("command was applied or acknowledged while the disk was hung")
		}

		repair()
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	})
}

// If the leader stops after replicating a command but before storing it, the command is not
// acknowledged, and the caller gets an unknown outcome. The other nodes decide whether the command
// is committed, and the old leader adopts their log when it restarts.
func TestNode_LeaderStopsBeforeSync(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newFaultyDiskCluster(t)
		old := c.leader()
		id := old.cfg.ID
		c.propose(old, catalog.CreateDatabase{Name: "shop"})
		repair := disks[id].Hang()
		done := make(chan error, 1)
		go func() {
			_, err := old.Propose(c.timeout(20*time.Second), catalog.CreateDatabase{Name: "ahead"})
			done <- err
		}()

		time.Sleep(100 * time.Millisecond)
		delete(c.nodes, id)
		closed := make(chan error, 1)
		go func() { closed <- old.Close() }()
		if err := <-done; !errors.Is(err, ErrOutcomeUnknown) && !errors.Is(err, ErrClosed) {
			t.Errorf("Propose on a stopping leader returned an unexpected result: %v", err)
		}

		next := c.leaderExcept(id)
		c.propose(next, catalog.CreateDatabase{Name: "after"})
		// Both followers had the command, so the next leader has it.
		if _, ok := next.fsm.State().Database("ahead"); !ok {
			t.Error("an entry stored by both followers was lost")
		}

		repair()
		t.Logf("Close with a hung disk returned an unexpected result: %v", <-closed)
		c.start(id)
		c.converge()
		c.logsAgree()
	})
}

// A follower stores an entry before it is on disk, but neither acknowledges nor applies it until then.
func TestNode_FollowerAcknowledgesAfterSync(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newFaultyDiskCluster(t)
		l := c.leader()
		f := c.followers()
		c.propose(l, catalog.CreateDatabase{Name: "shop"})
		c.converge()
		repair := disks[f[0].cfg.ID].Hang()
		defer repair()
		defer disks[f[1].cfg.ID].Hang()()

		done := make(chan error, 1)
		go func() {
			_, err := l.Propose(c.timeout(20*time.Second), catalog.CreateDatabase{Name: "ahead"})
			done <- err
		}()

		time.Sleep(time.Second)
		if got, want := f[1].Status().LastIndex, l.Status().LastIndex; got != want {
			t.Errorf("the follower's log ends at %d, want %d", got, want)
		}
		if len(done) != 0 {
			t.Error("the command completed although only the leader had it on disk")
		}

		repair()
		if err := <-done; err != nil {
			t.Fatal(err)
		}

		time.Sleep(100 * time.Millisecond)
		if _, ok := f[1].fsm.State().Database("ahead"); ok {
			t.Error("a follower applied an entry that is not on its disk")
		}
	})
}
