package raftnode

import (
	"errors"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/consensus/raftlog"
	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func newFaultyDiskCluster(t *testing.T) (*cluster, map[string]*testdisk.Disk) {
	disks := map[string]*testdisk.Disk{}
	for i := range 3 {
		disks[fmt.Sprintf("n%d", i+1)] = &testdisk.Disk{}
	}
	c := newCluster(t, 3, func(c *Config) { c.Faults = disks[c.ID] })
	c.leader()
	time.Sleep(5 * time.Second) // after the announcements and the first hash point, only the test writes
	return c, disks
}

func hasHealth(n *Node, code string) bool {
	for _, h := range n.Status().Health {
		if h.Code == code {
			return true
		}
	}
	return false
}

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
	testkit.FullOnly(t)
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

// A voter that responds but cannot write does not help to commit entries.
func TestNode_FailureToleranceExcludesFullDisk(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newFaultyDiskCluster(t)
		l := c.leader()
		tolerates := func(want int) {
			c.until(fmt.Sprint("the failure tolerance is ", want), func() bool {
				got, ok := l.FailureTolerance(t.Context())
				return ok && got == want
			})
		}

		tolerates(1)
		repair := disks[c.followers()[0].cfg.ID].Fail(syscall.ENOSPC)
		defer repair()

		c.propose(l, catalog.CreateDatabase{Name: "shop"})
		tolerates(0)
		repair()
		tolerates(1)
	})
}
