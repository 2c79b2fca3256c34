package raftnode

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/consensus/raftlog"
)

// sickDisk is a disk whose writes can be made to hang or fail.
type sickDisk struct {
	mu   sync.Mutex
	hang chan struct{}
	err  error
	// gone is true if the log cannot be opened again either.
	gone bool
}

func (d *sickDisk) Before(op raftlog.Op) error {
	d.mu.Lock()
	hang, err, gone := d.hang, d.err, d.gone
	d.mu.Unlock()
	if op == raftlog.OpOpen && !gone {
		return nil
	}
	if hang != nil {
		<-hang
	}
	return err
}

func (d *sickDisk) After(raftlog.Op) error { return nil }

// makeHang lets writes hang until the returned function is called.
func (d *sickDisk) makeHang() (cure func()) {
	ch := make(chan struct{})
	d.mu.Lock()
	defer d.mu.Unlock()
	d.hang = ch
	return sync.OnceFunc(func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.hang = nil
		close(ch)
	})
}

// makeFail lets writes fail until the returned function is called.
func (d *sickDisk) makeFail(err error) (cure func()) {
	set := func(err error) {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.err = err
	}
	set(err)
	return func() { set(nil) }
}

func newSickCluster(t *testing.T) (*cluster, map[string]*sickDisk) {
	disks := map[string]*sickDisk{}
	for i := range 3 {
		disks[fmt.Sprintf("n%d", i+1)] = &sickDisk{}
	}
	c := newCluster(t, 3, func(c *Config) { c.Faults = disks[c.ID] })
	c.leader()
	time.Sleep(5 * time.Second) // announcements and the first marker: from now on only the test writes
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

// A leader whose disk hangs or is full is replaced within 6 s. It does not lead again before its
// disk works, and answers status and stale reads meanwhile. Within 15 s after that it follows
// with an equal state.
func TestNode_SickLeaderDisk(t *testing.T) {
	tests := []struct {
		name  string
		fault func(*sickDisk) func()
		code  catalog.Code
	}{
		{"hang", (*sickDisk).makeHang, catalog.ErrDiskStalled},
		{"full", func(d *sickDisk) func() { return d.makeFail(syscall.ENOSPC) }, catalog.ErrNoSpace},
		{"read only", func(d *sickDisk) func() { return d.makeFail(syscall.EROFS) }, catalog.ErrNoSpace},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c, disks := newSickCluster(t)
				old := c.leader()
				id := old.cfg.ID
				c.propose(old, catalog.CreateDatabase{Name: "shop"})
				cure := tt.fault(disks[id])
				defer cure()
				go func() { _, _ = old.Propose(c.timeout(time.Second), catalog.CreateDatabase{Name: "doomed"}) }()
				start := time.Now()
				next := c.leaderExcept(id)
				if d := time.Since(start); d > 6*time.Second {
					t.Errorf("another node leads after %s", d)
				}
				c.propose(next, catalog.CreateDatabase{Name: "after"})
				term := old.Status().Term
				for range 200 {
					if old.leading() != nil || old.Status().Role == "leader" {
						t.Fatal("the sick node leads")
					}
					time.Sleep(100 * time.Millisecond)
				}
				if got := old.Status().Term; got != term && tt.name == "hang" {
					t.Errorf("the sick node went from term %d to %d", term, got)
				}
				if !hasHealth(old, tt.code.String()) {
					t.Errorf("health %v, want %s", old.Status().Health, tt.code)
				}
				if st, err := old.Read(c.timeout(time.Second), Stale); err != nil || st.Counts().Databases == 0 {
					t.Errorf("stale read at the sick node: %v", err)
				}
				if n := c.leaderExcept(id); n != next {
					t.Error("the sick node disturbed the new leader")
				}
				cure()
				well := time.Now()
				c.caughtUp(old, next)
				if d := time.Since(well); d > 15*time.Second {
					t.Errorf("equal after %s", d)
				}
				c.converge()
				if h := old.Status().Health; len(h) > 0 {
					t.Errorf("health after the cure: %v", h)
				}
				c.propose(old, catalog.CreateDatabase{Name: "again"})
			})
		})
	}
}

// Close returns within 10 s while the disk hangs and commands are under way, at a leader and at a
// follower. The outcome of these commands is unknown.
func TestNode_CloseWhileDiskHangs(t *testing.T) {
	for _, leads := range []bool{true, false} {
		t.Run(fmt.Sprintf("leader=%t", leads), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c, disks := newSickCluster(t)
				n := c.leader()
				if !leads {
					n = c.followers()[0]
				}
				cure := disks[n.cfg.ID].makeHang()
				ended := make(chan error, 20)
				for i := range cap(ended) {
					go func() {
						_, err := n.Submit(c.timeout(time.Minute), catalog.Envelope{}, catalog.CreateDatabase{Name: fmt.Sprint("d", i)})
						ended <- err
					}()
				}
				time.Sleep(time.Second)
				start := time.Now()
				err := n.Close()
				if d := time.Since(start); d > 10*time.Second {
					t.Errorf("Close took %s", d)
				}
				if err == nil {
					t.Error("Close does not say that a write still hangs")
				}
				unknown := 0
				for range cap(ended) {
					err := <-ended
					if errors.Is(err, ErrOutcomeUnknown) {
						unknown++
					} else if leads && !errors.Is(err, ErrNotLeader) { // the command never entered the log
						t.Errorf("command at the leader: %v", err)
					}
				}
				if leads && unknown == 0 {
					t.Error("the fate of no command is unknown, although some were on their way")
				}
				delete(c.nodes, n.cfg.ID)
				cure()
				time.Sleep(10 * time.Second) // the write comes back and the files close
				c.start(n.cfg.ID)
				c.propose(c.leader(), catalog.CreateDatabase{Name: "after"})
				c.converge()
			})
		})
	}
}

// If a disk hang ends before another node is elected, the leader continues to serve.
func TestNode_ShortDiskHang(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newSickCluster(t)
		for round := range 10 {
			l := c.leader()
			cure := disks[l.cfg.ID].makeHang()
			go func() { _, _ = l.Propose(c.timeout(time.Minute), catalog.PutKV{Key: fmt.Sprint("short", round)}) }()
			time.Sleep(1900*time.Millisecond + time.Duration(round)*20*time.Millisecond)
			cure()
			c.propose(c.leader(), catalog.PutKV{Key: fmt.Sprint("k", round)})
		}
		c.converge()
	})
}

// The second I/O error of a node's life ends it.
func TestNode_SecondIOError(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newSickCluster(t)
		n := c.leader()
		disks[n.cfg.ID].makeFail(syscall.EIO)
		_, _ = n.Propose(c.timeout(time.Second), catalog.CreateDatabase{Name: "shop"})
		select {
		case <-n.Done():
		case <-time.After(30 * time.Second):
			t.Fatal("the node goes on")
		}
		if err := n.Err(); !errors.Is(err, syscall.EIO) {
			t.Errorf("Err = %v", err)
		}
		c.propose(c.leaderExcept(n.cfg.ID), catalog.CreateDatabase{Name: "after"})
	})
}

// Close returns although others asked this node for the end of its log, which cannot be opened
// again: the disk is full.
func TestNode_CloseWhileAsked(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newSickCluster(t)
		id, other := c.followers()[0].cfg.ID, c.followers()[1]
		c.stop(id)
		n := c.start(id) // none of the entries of this node is in memory
		disks[id].gone = true
		disks[id].makeFail(syscall.ENOSPC)
		c.stop(c.leader().cfg.ID) // which makes the node store a term
		for range 100 {
			other.AskMembers(t.Context())
			time.Sleep(100 * time.Millisecond)
		}
		start := time.Now()
		_ = n.Close()
		if d := time.Since(start); d > 10*time.Second {
			t.Errorf("Close took %s", d)
		}
	})
}

// If one of three voters is lost, a node whose disk has hung since the last write is not
// promoted: with its vote the cluster could no longer write.
func TestNode_PromoteSick(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disk := &sickDisk{}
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
		hang := make(chan struct{})
		set := func(ch chan struct{}) {
			disk.mu.Lock()
			defer disk.mu.Unlock()
			disk.hang = ch
		}
		set(hang)
		t.Cleanup(func() { set(nil); close(hang) })
		if err := c.leader().PromoteMember(c.timeout(20*time.Second), "n4"); err == nil {
			t.Error("n4 votes")
		}
		c.propose(c.leader(), catalog.PutKV{Key: "b"})
	})
}
