package raftnode

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// emptyCluster returns a cluster with no nodes.
func emptyCluster(t *testing.T) *cluster {
	c := &cluster{
		t: t, dir: t.TempDir(), net: memnet.New(), nodes: map[string]*Node{},
		peers: map[string]string{"n1": "n1:7001", "n2": "n2:7001", "n3": "n3:7001"},
	}
	t.Cleanup(c.close)
	return c
}

// The initial members bootstrap a single cluster regardless of the order and timing of their
// starts, and only once all of them are running.
func TestOpen_AllOrders(t *testing.T) {
	testkit.Slow(t)
	for _, order := range [][]string{
		{"n1", "n2", "n3"}, {"n1", "n3", "n2"}, {"n2", "n1", "n3"}, {"n2", "n3", "n1"}, {"n3", "n1", "n2"}, {
			"n3", "n2", "n1",
		},
	} {
		t.Run(strings.Join(order, ","), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := emptyCluster(t)
				var opening []<-chan openResult
				for i, id := range order {
					if i > 0 {
						time.Sleep(10 * time.Second)
					}
					if i == 2 {
						synctest.Wait()
						for _, ch := range opening {
							if len(ch) > 0 {
								t.Errorf("start order %v: the cluster was bootstrapped before %s started", order, id)
							}
						}
					}
					opening = append(opening, c.startOpen(id))
				}

				for _, ch := range opening {
					c.take(ch)
				}

				c.propose(c.leader(), catalog.CreateDatabase{Name: "shop"})
				c.converge()
			})
		})
	}
}

// A voter whose directory was wiped is rejected, and the error lists the commands that replace it.
// It participates again after it is removed, added and promoted.
func TestOpen_WipedVoter(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		c.propose(c.leader(), catalog.CreateDatabase{Name: "shop"})
		time.Sleep(2 * time.Second)
		id := c.followers()[0].cfg.ID
		c.stop(id)
		if err := os.RemoveAll(c.config(id).Dir); err != nil {
			t.Fatal(err)
		}

		_, err := Open(c.timeout(30*time.Second), c.config(id))
		if !errors.Is(err, ErrForgotten) || !strings.Contains(err.Error(), "stave replace "+id+"=") {
			t.Fatalf("Open with a wiped directory = %v, want ErrForgotten with the command to replace the node", err)
		}

		l := c.leader()
		if err := l.RemoveMember(c.timeout(10*time.Second), id); err != nil {
			t.Fatal(err)
		}

		n := c.join(id)
		time.Sleep(3 * time.Second)
		if _, err := c.leader().PromoteMember(c.timeout(10*time.Second), id); err != nil {
			t.Fatal(err)
		}

		c.converge()
		if err := c.leader().TransferLeadership(t.Context(), id); err != nil {
			t.Fatal(err)
		}
		if c.leader() != n {
			t.Error("the re-added node cannot become leader")
		}

		c.propose(n, catalog.CreateDatabase{Name: "after"})
		// The other nodes still recognize the node's new directory after they restart.
		for other := range c.peers {
			if other != id {
				c.stop(other)
				c.start(other)
			}
		}

		c.propose(c.leader(), catalog.CreateDatabase{Name: "more"})
		c.converge()
	})
}

// Open rejects a directory that is in use or that belongs to another node, cluster or log store.
func TestOpen_ForeignDirectory(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		c.leader()
		if _, err := Open(c.timeout(time.Second), c.config("n1")); !errors.Is(err, ErrDirInUse) {
			t.Errorf("Open of a directory in use = %v, want ErrDirInUse", err)
		}

		c.stop("n1")
		tests := []struct {
			name   string
			change func(*Config)
		}{
			{"other node", func(cfg *Config) {
				cfg.ID = "n2"
				cfg.RaftAddr = "n2:7001"
			}},
		}

		for _, tt := range tests {
			cfg := c.config("n1")
			tt.change(&cfg)
			if _, err := Open(c.timeout(time.Second), cfg); !errors.Is(err, ErrForeignDir) {
				t.Errorf("%s: %v", tt.name, err)
			}
		}
		c.start("n1")
	})
}

// A node that is not in the initial cluster waits, reports what it is waiting for, and never
// bootstraps a cluster.
func TestOpen_JoinWaitsForAdd(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		c.leader()
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if _, err := Open(ctx, c.config("n9")); err == nil || !strings.Contains(err.Error(), "cluster add n9") {
			t.Errorf("Open before the node was added = %v, want an error that mentions 'cluster add n9'", err)
		}
		n := c.join("n9")
		c.propose(n, catalog.CreateDatabase{Name: "shop"})
		c.converge()
	})
}

// Clients can locate a leader as soon as it starts serving, because the leader records its
// addresses in the state at the start of its term.
func TestOpen_LeaderIsFound(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		if m, ok := l.fsm.State().Member(l.cfg.ID); !ok || m.APIAddr != l.cfg.APIAddr {
			t.Errorf("leader %s has unexpected addresses: %+v", l.cfg.ID, m)
		}
	})
}

// A member that is queried while it creates the cluster must not report its members without its ID, which the
// caller would adopt. The window is narrow, so this test needs many attempts.
func TestOpen_ConcurrentFoundersAllGetTheGroupID(t *testing.T) {
	testkit.Slow(t)
	for range 200 {
		synctest.Test(t, func(t *testing.T) {
			for id, n := range newCluster(t, 3, nil).nodes {
				if n.Status().GroupID == "" {
					t.Fatalf("%s has started without a group ID", id)
				}
			}
		})
	}
}
