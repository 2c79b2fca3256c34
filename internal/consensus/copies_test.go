package consensus

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
)

var threeNodes = []string{"n1", "n2", "n3"}

// copyNode copies a node's directory to the host "copy-ID".
func (c *cluster) copyNode(id string) {
	c.t.Helper()
	synctest.Wait()
	copyOf(c.t, filepath.Join(c.dir, id), filepath.Join(c.dir, "copy-"+id))
}

// openCopy opens the result of copyNode. The copies list only each other.
func (c *cluster) openCopy(id string, tune func(*Config)) (*Replica, error) {
	cfg := c.config(id, "copy-"+id)
	cfg.InitialCluster = map[string]string{"n1": "copy-n1:7001", "n2": "copy-n2:7001", "n3": "copy-n3:7001"}
	tune(&cfg)

	r := New(cfg)
	c.t.Cleanup(func() { _ = r.Close() })
	return r, r.Open(c.t.Context())
}

// openCopyInPlace opens the result of copyNode on the original's host. The replica may have stopped already.
func (c *cluster) openCopyInPlace(id string) *Replica {
	r, _ := c.openCopy(id, func(cfg *Config) {
		dir := cfg.Dir
		*cfg = c.config(id, id)
		cfg.Dir = dir
	})
	return r
}

// checkUnharmed checks that all three nodes replicate, also after a restart.
func (c *cluster) checkUnharmed() {
	c.t.Helper()
	for _, id := range threeNodes {
		if c.replicas[id] != nil {
			c.stop(id)
		}
		c.start(id, id)()
	}
	time.Sleep(5 * time.Second)

	c.write(c.leader(), "after", 1)
	c.awaitConvergence()
}

func newSettledCluster(t *testing.T) *cluster {
	c := newCluster(t, 3, nil)
	c.write(c.leader(), "before", 3)
	c.awaitConvergence()
	time.Sleep(2 * time.Second)
	return c
}

func keepAdvertised(cfg *Config) { cfg.Advertise = cfg.ID + ":7001" }
func claimMove(cfg *Config)      { cfg.MovedFrom = cfg.ID + ":7001" }

func TestCopy_DoesNotStartAtAnotherAddress(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newSettledCluster(t)
		for _, id := range threeNodes {
			c.copyNode(id)
			_, err := c.openCopy(id, func(cfg *Config) { cfg.MovedFrom = "an-earlier-move:7001" })
			if moved, ok := errors.AsType[*MovedError](err); !ok || moved.From != id+":7001" {
				t.Errorf("open the copy of %s: %v, want a MovedError", id, err)
			}
		}
		c.checkUnharmed()
	})
}

func TestCopy_NeverOutranksRunningOriginal(t *testing.T) {
	testkit.Slow(t)
	for name, tune := range map[string]func(*Config){"same address": keepAdvertised, "false move": claimMove} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newSettledCluster(t)
				var copies []*Replica
				for _, id := range threeNodes {
					c.copyNode(id)
					r, _ := c.openCopy(id, tune) // it may stop before Open returns
					copies = append(copies, r)
				}

				for _, r := range copies {
					c.until("the copy stops", func() bool { return r.Err() != nil })
					if !strings.Contains(r.Err().Error(), "stave snapshot restore") {
						t.Errorf("the copy of %s stopped with %q, want the next step", r.cfg.ID, r.Err())
					}
				}
				c.checkUnharmed()
			})
		})
	}
}

// Silence at the member's address does not make a caller from elsewhere the member.
func TestCopy_DoesNotReplaceStoppedOriginal(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newSettledCluster(t)
		c.stop("n1")
		c.copyNode("n1")
		r, err := c.openCopy("n1", keepAdvertised)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)

		c.checkUnharmed()
		c.until("the copy stops", func() bool { return errors.Is(r.Err(), ErrForgotten) })
	})
}

// The copy of a running node has all of its runs, but not the entries that it acknowledged later.
func TestCopy_OfRunningNodeIsRejectedInItsPlace(t *testing.T) {
	testkit.Slow(t)
	tests := map[string]struct {
		rolledBack  []string
		peerRestart bool
	}{
		"one node":                       {rolledBack: []string{"n1"}},
		"a majority":                     {rolledBack: []string{"n1", "n2"}},
		"a majority, with a new witness": {rolledBack: []string{"n1", "n2"}, peerRestart: true},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newSettledCluster(t)
				for _, id := range tt.rolledBack {
					c.copyNode(id)
				}
				c.write(c.leader(), "late", 3)
				time.Sleep(2 * time.Second)

				for _, id := range tt.rolledBack {
					c.stop(id)
				}
				if tt.peerRestart {
					c.stop("n3")
					c.start("n3", "n3")()
				}

				var copies []*Replica
				for _, id := range tt.rolledBack {
					copies = append(copies, c.openCopyInPlace(id))
				}
				for _, r := range copies {
					c.until("the copy stops", func() bool { return errors.Is(r.Err(), ErrForgotten) })
					_ = r.Close()
				}
				c.checkUnharmed()
			})
		})
	}
}

// A member that was down cannot tell that a copy is old. It must not hold the copy's short run against the original.
func TestCopy_BriefContactDoesNotDisqualifyOriginal(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newSettledCluster(t)
		leader := c.leader()
		followers := c.followers(leader)
		id, uninformed := followers[0], followers[1]
		c.copyNode(id)
		c.stop(uninformed)
		c.write(leader, "late", 3)
		time.Sleep(2 * time.Second)
		c.stop(id)

		c.net.CutBoth(uninformed, leader.cfg.ID)
		c.net.Delay(leader.cfg.ID, id, 20*time.Millisecond)
		c.start(uninformed, uninformed)()
		r := c.openCopyInPlace(id)
		c.until("the copy stops", func() bool { return errors.Is(r.Err(), ErrForgotten) })
		_ = r.Close()

		c.net.HealAll()
		c.checkUnharmed()
	})
}
