package raftnode

import (
	"errors"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// withDivergence returns an option that makes the specified node apply a different command
// than the other nodes.
func withDivergence(t *testing.T, bad *atomic.Pointer[string]) func(*Config) {
	own, err := fsm.AppendEntry(nil, state.Envelope{}, catalog.PutKV{Key: "own", Value: []byte("x")})
	if err != nil {
		t.Fatal(err)
	}

	return func(cfg *Config) {
		id := cfg.ID
		cfg.apply = func(machine func([]*raft.Log) []any, logs []*raft.Log) []any {
			if name := bad.Load(); name != nil && *name == id && logs[0].Type == raft.LogCommand {
				bad.Store(nil)
				wrong := *logs[0]
				wrong.Data = own
				logs = slices.Concat([]*raft.Log{&wrong}, logs[1:])
			}
			return machine(logs)
		}
	}
}

// A node whose state diverges from the majority quarantines itself, whether or not it is the leader. It
// serves no reads and cannot be leader, but the cluster still counts its votes and acknowledgments.
// Its health status reports its own hash and the majority's hash until its state is rebuilt.
func TestNode_DivergedIsFenced(t *testing.T) {
	testkit.Slow(t)
	for _, leads := range []bool{true, false} {
		t.Run(map[bool]string{true: "leader", false: "follower"}[leads], func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				var name atomic.Pointer[string]
				c := newCluster(t, 3, withDivergence(t, &name))
				bad := c.leader()
				if !leads {
					bad = c.followers()[0]
				}

				c.propose(c.leader(), catalog.CreateDatabase{Name: "shop"})
				time.Sleep(5 * time.Second) // wait for the announcements and the first hash point
				c.converge()
				name.Store(&bad.cfg.ID)
				c.writeRaw(c.leader(), 3)
				l := c.leader()
				leadership := l.role.currentLeadership()
				if _, err := l.proposer.proposeFenced(c.timeout(5*time.Second), leadership, state.Checksum{}); err != nil {
					t.Fatal(err)
				}

				time.Sleep(10 * time.Second)
				if !hasHealth(bad, catalog.ErrDiverged.String()) {
					t.Fatalf("unexpected health issues: %v", bad.Status().Health)
				}

				for _, consistency := range []Consistency{Linearizable, Stale, AtLeast(1)} {
					if _, err := bad.Read(c.timeout(time.Second), consistency); !errors.Is(err, catalog.ErrDiverged) {
						t.Errorf("Read on the quarantined node = %v, want ErrDiverged", err)
					}
				}

				l = c.leader()
				if l == bad {
					t.Fatal("the quarantined node is the leader, want another node")
				}

				for id, n := range c.nodes {
					if n != bad && n.role.diverged.Load() != nil {
						t.Errorf("%s was also quarantined, want only the diverged node quarantined", id)
					}
				}

				// With another node down, the cluster needs the quarantined node's acknowledgments. The
				// quarantined node still cannot be leader.
				other := ""
				for id, n := range c.nodes {
					if n != bad && n != l {
						other = id
					}
				}

				c.isolate(other)
				c.propose(l, catalog.CreateDatabase{Name: "after"})
				c.net.HealAll()
				c.stop(bad.cfg.ID)
				bad = c.start(bad.cfg.ID)
				c.leader()
				c.converge()
				if h := bad.Status().Health; len(h) > 0 {
					t.Errorf("unexpected health issues after the state was rebuilt: %v", h)
				}
			})
		})
	}
}

// writeRaw writes keys without using the node's client session, because the session would notice
// the diverging result.
func (c *cluster) writeRaw(n *Node, count int) {
	c.t.Helper()
	for range count {
		if _, err := n.Submit(c.timeout(10*time.Second), state.Envelope{},
			catalog.PutKV{Key: "raw", Value: []byte("y")}); err != nil && !errors.Is(err, ErrOutcomeUnknown) {
			c.t.Fatal(err)
		}
	}
}

func TestCountHashes(t *testing.T) {
	tests := []struct {
		name   string
		hashes []uint64
		voters int
		want   uint64
		ok     bool
	}{
		{"all equal", []uint64{1, 1, 1}, 3, 1, true},
		{"two of three, one missing", []uint64{1, 1}, 3, 1, true},
		{"one against one", []uint64{1, 2}, 3, 0, false},
		{"one of three", []uint64{1}, 3, 0, false},
		{"two of four", []uint64{1, 1, 2, 2}, 4, 0, false},
		{"single voter", []uint64{7}, 1, 7, true},
	}

	for _, tt := range tests {
		if _, got, ok := countHashes(tt.hashes, tt.voters); got != tt.want || ok != tt.ok {
			t.Errorf("%s: countHashes() = %d, %t; want %d, %t", tt.name, got, ok, tt.want, tt.ok)
		}
	}
}

// All directories are rolled back, and a majority lacks entries that are in the snapshot of n1. Both histories use the
// same term, so Raft finds no conflict. The same log index has a different revision in each history.
func TestNode_ForkWithinTermIsFenced(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *Config) {
			cfg.SnapshotThreshold = 10
			cfg.SnapshotInterval = 100 * time.Millisecond
		})
		takeImage := func(id string) {
			synctest.Wait()
			copyDir(t, filepath.Join(c.dir, id), filepath.Join(c.dir, id+".image"))
		}

		c.leader()
		time.Sleep(3 * time.Second) // wait for the announcements and the first hash point
		takeImage("n2")
		takeImage("n3")

		if err := c.leader().TransferLeadership(c.timeout(5*time.Second), c.followers()[0].cfg.ID); err != nil {
			t.Fatal(err)
		}
		forgottenTerm := c.leader().Status().Term
		batch := slices.Repeat([]Submission{{Command: catalog.PutKV{Key: "forgotten"}}}, 20)
		for _, outcome := range c.leader().SubmitAll(c.timeout(5*time.Second), batch) {
			if outcome.Err != nil {
				t.Fatal(outcome.Err)
			}
		}
		time.Sleep(time.Second) // wait for the snapshot
		takeImage("n1")

		for _, id := range []string{"n1", "n2", "n3"} {
			c.stop(id)
		}
		c.tune = func(cfg *Config) { cfg.Dir += ".image" }
		n2 := c.startOpen("n2")
		n3 := c.startOpen("n3")
		c.take(n2)
		c.take(n3)
		if term := c.leader().Status().Term; term != forgottenTerm {
			t.Fatalf("the majority is in term %d, want %d", term, forgottenTerm)
		}

		c.writeRaw(c.leader(), 50)
		forked := c.start("n1")
		c.until("n1 is quarantined", func() bool { return hasHealth(forked, catalog.ErrDiverged.String()) })
		for _, id := range []string{"n2", "n3"} {
			if c.nodes[id].role.diverged.Load() != nil {
				t.Errorf("%s was also quarantined, want only n1 quarantined", id)
			}
		}
	})
}
