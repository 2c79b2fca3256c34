package raftnode

import (
	"context"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// hogSession returns a function that submits a znode write in a new session of the account "hog".
func hogSession(c *cluster, n *Node) func(ops ...znode.Op) {
	attach := state.AttachSession{PasswordHash: make([]byte, state.SessionHashBytes), TTL: 600_000, Account: "hog"}
	session := testkit.Must(n.Submit(c.t.Context(), state.Envelope{}, attach))(c.t)
	env := state.Envelope{Client: session.Client, Actor: state.ZooKeeperActor, Account: "hog"}
	return func(ops ...znode.Op) {
		parts, _ := state.WriteZnodes{Ops: ops}.Split()
		for _, part := range parts {
			env.Ack = env.Sequence
			env.Sequence++
			if _, err := n.Submit(c.t.Context(), env, part); err != nil {
				c.t.Error(err)
			}
		}
	}
}

// failingMulti creates two large znodes, and returns a small multi that changes both and then fails.
func failingMulti(c *cluster, n *Node, change znode.OpType) (ops []znode.Op) {
	write := hogSession(c, n)
	open := []znode.ACL{{Permissions: znode.PermAll, Identity: znode.Anyone}}
	for _, path := range []string{"/a", "/b"} {
		write(znode.Op{Type: znode.Create, Path: path, ACL: open, Data: make([]byte, 4_200_000)})
		ops = append(ops, znode.Op{Type: change, Path: path, Version: znode.AnyVersion})
	}
	return append(ops, znode.Op{Type: znode.Check, Path: "/missing"})
}

// Commands that take almost no time must not keep a large command out of entry after entry.
func TestScheduler_LargeCommandWaitsForFewEntries(t *testing.T) {
	testkit.Slow(t)
	for name, tt := range map[string]struct {
		change     znode.OpType
		padding    int
		valueBytes int
	}{
		"rolled-back writes end the entry":    {change: znode.SetData, valueBytes: 240_000},
		"rolled-back deletions end the entry": {change: znode.Delete, valueBytes: 240_000},
		"small commands leave no room":        {change: znode.Check, padding: 2000, valueBytes: fsm.MaxEntryBytes/2 - 500},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 2, nil)
				l := c.leader()
				multi := failingMulti(c, l, tt.change)
				multi[0].Data = make([]byte, tt.padding)
				c.net.Delay(l.cfg.ID, c.followers()[0].cfg.ID, 5*time.Millisecond)

				ctx, stop := context.WithTimeout(t.Context(), 2*time.Second)
				var hogs sync.WaitGroup
				defer hogs.Wait()
				defer stop()
				for range 16 {
					write := hogSession(c, l)
					hogs.Go(func() {
						for ctx.Err() == nil {
							write(multi...)
							time.Sleep(rand.N(10 * time.Millisecond))
						}
					})
				}

				value := make([]byte, tt.valueBytes)
				txn := catalog.Txn{Ops: []catalog.Op{{Key: "a", Value: value}, {Key: "b", Value: value}}}
				for i := range 4 {
					before := l.fsm.Index()
					_, err := l.Submit(t.Context(), state.Envelope{Account: "app"}, txn)
					// Two entries can be in flight, one can displace it, and one can be applied with it.
					if entries := l.fsm.Index() - before; err != nil || entries > 5 {
						t.Fatalf("transaction %d took %d entries: %v", i, entries, err)
					}
				}
			})
		})
	}
}

// slowMachine makes a cluster's state machines report that each command has taken 2 ms.
type slowMachine struct {
	mu           sync.Mutex
	longestEntry time.Duration
}

func (m *slowMachine) configure(cfg *Config) {
	cfg.apply = func(machine func([]*raft.Log) []any, logs []*raft.Log) []any {
		m.mu.Lock()
		defer m.mu.Unlock()

		responses := machine(logs)
		for _, response := range responses {
			if r, ok := response.(*fsm.Response); ok {
				r.Duration = time.Duration(len(r.Results)) * 2 * time.Millisecond
				m.longestEntry = max(m.longestEntry, r.Duration)
			}
		}
		return responses
	}
}

// runBacklog submits 500 commands at once, and returns the apply time of the longest entry.
func (m *slowMachine) runBacklog(t *testing.T, leader *Node) time.Duration {
	t.Helper()
	put := []Submission{{Command: catalog.PutKV{Key: "k"}}}
	leader.SubmitAll(t.Context(), put) // lets the leader measure the machine
	for _, o := range leader.SubmitAll(t.Context(), slices.Repeat(put, 500)) {
		if o.Err != nil {
			t.Fatal(o.Err)
		}
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	return m.longestEntry
}

// Nothing overtakes an entry, so a machine that is slower than the work predicts needs smaller ones.
func TestScheduler_SlowMachineGetsSmallEntries(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var m slowMachine
		c := newCluster(t, 1, m.configure)
		if longest := m.runBacklog(t, c.leader()); longest > 50*time.Millisecond {
			t.Errorf("an entry took %v, want about 20 ms", longest)
		}
	})
}

// If replication takes long, small entries leave the state machine idle while commands time out in the queue.
func TestScheduler_SlowReplicationGetsLargerEntries(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		const roundTrip = 300 * time.Millisecond
		var m slowMachine
		c := newCluster(t, 3, m.configure)
		leader := c.leader()
		for _, follower := range c.followers() {
			c.net.Delay(follower.cfg.ID, leader.cfg.ID, roundTrip)
		}

		if longest := m.runBacklog(t, leader); longest < roundTrip/6 || longest > roundTrip/2 {
			t.Errorf("the longest entry took %v, want about a quarter of the round trip of %v", longest, roundTrip)
		}
	})
}

// snapshotsOf returns the directories of a node's Raft snapshots.
func snapshotsOf(n *Node) []string {
	found, _ := filepath.Glob(filepath.Join(n.cfg.Dir, "snapshots", "snapshots", "*[0-9]"))
	return found
}

// A restart repeats the work of commands that changed nothing.
func TestSnapshot_CountsRolledBackWork(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.SnapshotInterval = 50 * time.Millisecond })
		l := c.leader()
		multi := failingMulti(c, l, znode.Delete)
		time.Sleep(time.Second)
		if found := snapshotsOf(l); len(found) > 0 {
			t.Fatalf("found %v before the failing commands", found)
		}

		write := hogSession(c, l)
		for range 20 {
			write(multi...)
		}
		c.until("a snapshot", func() bool { return len(snapshotsOf(l)) > 0 })
	})
}
