package raftnode

import (
	"errors"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/consensus/raftlog"
	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A leader whose disk hangs or is full is replaced within 6 seconds. Until its disk recovers, the
// node does not become leader again, but it still serves status requests and stale reads. Within 15
// seconds of recovery, the node is a follower with the same state as the other nodes.
func TestNode_LeaderDiskFailure(t *testing.T) {
	testkit.Slow(t)
	tests := []struct {
		name  string
		fault func(*testdisk.Disk) func()
		code  catalog.Code
	}{
		{"hang", (*testdisk.Disk).Hang, catalog.ErrDiskStalled},
		{"full", func(d *testdisk.Disk) func() { return d.Fail(syscall.ENOSPC) }, catalog.ErrNoSpace},
		{"read only", func(d *testdisk.Disk) func() { return d.Fail(syscall.EROFS) }, catalog.ErrNoSpace},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c, disks := newFaultyDiskCluster(t)
				old := c.leader()
				id := old.cfg.ID
				c.propose(old, catalog.CreateDatabase{Name: "shop"})
				repair := tt.fault(disks[id])
				defer repair()

				go func() { _, _ = old.Propose(c.timeout(time.Second), catalog.CreateDatabase{Name: "doomed"}) }()
				start := time.Now()
				next := c.leaderExcept(id)
				if d := time.Since(start); d > 6*time.Second {
					t.Errorf("electing another leader took %s, want at most 6s", d)
				}

				c.propose(next, catalog.CreateDatabase{Name: "after"})
				term := old.Status().Term
				for range 200 {
					if old.role.currentLeadership() != nil || old.Status().Role == "leader" {
						t.Fatal("the unhealthy node is the leader, want another node")
					}
					time.Sleep(100 * time.Millisecond)
				}

				if got := old.Status().Term; got != term && tt.name == "hang" {
					t.Errorf("the unhealthy node went from term %d to %d", term, got)
				}
				if !hasHealth(old, tt.code.String()) {
					t.Errorf("health issues = %v, want %s", old.Status().Health, tt.code)
				}
				if st, err := old.Read(c.timeout(time.Second), Stale); err != nil || st.Counts().Databases == 0 {
					t.Errorf("stale read failed on the unhealthy node: %v", err)
				}

				if n := c.leaderExcept(id); n != next {
					t.Error("the unhealthy node disrupted the new leader")
				}

				repair()
				well := time.Now()
				c.caughtUp(old, next)
				if d := time.Since(well); d > 15*time.Second {
					t.Errorf("convergence took %s, want at most 15s", d)
				}

				c.converge()
				if h := old.Status().Health; len(h) > 0 {
					t.Errorf("unexpected health issues after recovery: %v", h)
				}
				c.propose(old, catalog.CreateDatabase{Name: "again"})
			})
		})
	}
}

// Close returns within 10 seconds, on a leader or a follower, while the disk is hung and commands
// are in flight. The outcome of those commands is unknown.
func TestNode_CloseWhileDiskHangs(t *testing.T) {
	for _, leads := range []bool{true, false} {
		t.Run(fmt.Sprintf("leader=%t", leads), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c, disks := newFaultyDiskCluster(t)
				n := c.leader()
				if !leads {
					n = c.followers()[0]
				}

				repair := disks[n.cfg.ID].Hang()
				ended := make(chan error, 20)
				for i := range cap(ended) {
					go func() {
						_, err := n.Submit(c.timeout(time.Minute), state.Envelope{}, catalog.CreateDatabase{Name: fmt.Sprint("d", i)})
						ended <- err
					}()
				}

				time.Sleep(time.Second)
				start := time.Now()
				err := n.Close()
				if d := time.Since(start); d > 10*time.Second {
					t.Errorf("Close took too long: %s", d)
				}
				if err == nil {
					t.Error("Close did not report the hung write")
				}

				unknown := 0
				for range cap(ended) {
					err := <-ended
					if errors.Is(err, ErrOutcomeUnknown) {
						unknown++
					} else if leads && !errors.Is(err, ErrNotLeader) { // the command never entered the log
						t.Errorf("command on the leader returned %v, want ErrOutcomeUnknown or ErrNotLeader", err)
					}
				}

				if leads && unknown == 0 {
					t.Error("no command has an unknown outcome, although some were in flight")
				}

				delete(c.nodes, n.cfg.ID)
				repair()
				time.Sleep(10 * time.Second) // let the write return and the files close
				c.start(n.cfg.ID)
				c.propose(c.leader(), catalog.CreateDatabase{Name: "after"})
				c.converge()
			})
		})
	}
}

// If a disk hang ends before another node is elected, the leader continues to serve.
func TestNode_ShortDiskHang(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c, disks := newFaultyDiskCluster(t)
		for round := range 10 {
			l := c.leader()
			repair := disks[l.cfg.ID].Hang()
			go func() { _, _ = l.Propose(c.timeout(time.Minute), catalog.PutKV{Key: fmt.Sprint("short", round)}) }()
			time.Sleep(1900*time.Millisecond + time.Duration(round)*20*time.Millisecond)
			repair()
			c.propose(c.leader(), catalog.PutKV{Key: fmt.Sprint("k", round)})
		}
		c.converge()
	})
}

// A node stops on its second I/O error.
func TestNode_SecondIOError(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newFaultyDiskCluster(t)
		n := c.leader()
		disks[n.cfg.ID].Fail(syscall.EIO)
		_, _ = n.Propose(c.timeout(time.Second), catalog.CreateDatabase{Name: "shop"})
		select {
		case <-n.Done():
		case <-time.After(30 * time.Second):
			t.Fatal("the node is still running, want it stopped")
		}

		if err := n.Err(); !errors.Is(err, syscall.EIO) {
			t.Errorf("node stopped with an unexpected error: %v", err)
		}
		c.propose(c.leaderExcept(n.cfg.ID), catalog.CreateDatabase{Name: "after"})
	})
}

// The disk is full, so this node's log cannot be reopened. Close must return even while other nodes
// are requesting the position of the last entry in that log.
func TestNode_CloseWhileQueried(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c, disks := newFaultyDiskCluster(t)
		id := c.followers()[0].cfg.ID
		other := c.followers()[1]
		c.stop(id)
		n := c.start(id) // this node now has no entries in memory
		disks[id].Affect(raftlog.OpOpen, raftlog.OpAppend, raftlog.OpDelete, raftlog.OpSet, raftlog.OpMeta)
		disks[id].Fail(syscall.ENOSPC)
		c.stop(c.leader().cfg.ID) // forces the node to store a new term
		for range 100 {
			other.Monitor().QueryMembers(t.Context())
			time.Sleep(100 * time.Millisecond)
		}

		start := time.Now()
		_ = n.Close() // the disk is full
		delete(c.nodes, id)
		if d := time.Since(start); d > 10*time.Second {
			t.Errorf("Close took too long: %s", d)
		}
	})
}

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
