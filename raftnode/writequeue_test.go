package raftnode

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode/internal/writequeue"
)

const slowTime, mediumTime = 100 * time.Millisecond, 2 * time.Millisecond

// slowKeys makes every node take slowTime for each write of a key named "slow", and mediumTime for
// a key named "medium".
func slowKeys(cfg *Config) {
	cfg.apply = func(machine func([]*raft.Log) []any, logs []*raft.Log) []any {
		responses := machine(logs)
		for i, response := range responses {
			if logs[i].Type != raft.LogCommand {
				continue
			}

			list, _ := new(fsm.Decoder).Decode(logs[i].Data)
			r, isAwaited := response.(*fsm.Response) // a follower has none, but is just as slow
			if isAwaited {
				list = list[:len(r.Results)]
			}
			for k, s := range list {
				put, _ := s.Command.(catalog.PutKV)
				delay := map[string]time.Duration{"slow": slowTime, "medium": mediumTime}[put.Key]
				time.Sleep(delay)
				if isAwaited {
					r.Duration += delay
					r.Work[k] += int64(delay / writequeue.TimePerWork)
				}
			}
		}
		return responses
	}
}

// However many slow commands are queued, and wherever they were submitted, other accounts and the
// control commands of the same account wait for at most about one of them.
func TestScheduler_SlowAccountsDoNotDelayOthers(t *testing.T) {
	testkit.Slow(t)
	for _, hogs := range []int{1, 8} {
		t.Run(fmt.Sprint(hogs), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, slowKeys)
				nodes := append(c.followers(), c.leader())
				ctx, stop := context.WithCancel(t.Context())
				var flood sync.WaitGroup
				done := make([]int, hogs)
				for h := range hogs {
					slow := Submission{Envelope: state.Envelope{Account: fmt.Sprint("hog", h)}, Command: catalog.PutKV{Key: "slow"}}
					nodes[0].SubmitAll(ctx, []Submission{slow}) // fsm.MaxEntryWork covers the first burst
					flood.Go(func() {
						for ctx.Err() == nil {
							for _, o := range nodes[2-h%3].SubmitAll(ctx, slices.Repeat([]Submission{slow}, 12)) {
								if o.Err == nil {
									done[h]++
								}
							}
						}
					})
				}

				began := time.Now()
				for i := range 300 {
					env := state.Envelope{Account: "app"}
					cmd := catalog.Command(catalog.PutKV{Key: "k"})
					if i%2 == 0 {
						env.Account = "hog0"
						cmd = catalog.SetLimits{}
					}
					start := time.Now()
					if _, err := nodes[i%3].Submit(ctx, env, cmd); err != nil || time.Since(start) > slowTime*5/4 {
						t.Fatalf("%s of %s took %v: %v", cmd.Kind(), env.Account, time.Since(start), err)
					}
					time.Sleep(100 * time.Millisecond)
				}

				if !slices.ContainsFunc(nodes[2].Status().Health, func(h HealthIssue) bool {
					return h.Code == "OVERLOADED" && strings.Contains(h.Message, "hog")
				}) {
					t.Errorf("health = %v, want OVERLOADED with the account", nodes[2].Status().Health)
				}

				stop()
				flood.Wait()
				var busy time.Duration
				for _, n := range done {
					busy += time.Duration(n) * slowTime
				}

				if elapsed := time.Since(began); busy > elapsed*11/20 {
					t.Errorf("slow commands took %v of %v, want about half at most", busy, elapsed)
				}
				if least := slices.Min(done); least < 12 || slices.Max(done) > least+12 {
					t.Errorf("the slow accounts completed %v commands, want equal shares", done)
				}
			})
		})
	}
}

// An account that has the cluster to itself is never paused.
func TestScheduler_LoneAccountIsNotDelayed(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, slowKeys)
		l := c.leader()
		start := time.Now()
		for range 50 {
			if _, err := l.Submit(t.Context(), state.Envelope{}, catalog.PutKV{Key: "slow"}); err != nil {
				t.Fatal(err)
			}
		}
		if took := time.Since(start); took > 55*slowTime {
			t.Errorf("50 commands of %v took %v", slowTime, took)
		}
	})
}

// Commands that the state machine skips are proposed again, and run once and in order.
func TestPacker_ExpensiveEntryIsContinued(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var mu sync.Mutex
		var longest int
		c := newCluster(t, 3, func(cfg *Config) {
			cfg.apply = func(machine func([]*raft.Log) []any, logs []*raft.Log) []any {
				responses := machine(logs)
				mu.Lock()
				defer mu.Unlock()
				for _, response := range responses {
					if r, ok := response.(*fsm.Response); ok { // only the leader has responses
						longest = max(longest, len(r.Results))
					}
				}
				return responses
			}
		})

		c.propose(c.leader(), catalog.CreateDatabase{Name: "db"})
		table := catalog.CreateTable{Table: "db.t"}
		for i := range 16 {
			table.Columns = append(table.Columns, catalog.NewColumn{
				Name: fmt.Sprint("c", i), Type: "INT", Comment: strings.Repeat("x", 4000),
			})
		}

		c.propose(c.leader(), table)
		var list []Submission
		for i := range 200 { // each small command rewrites the large row
			list = append(list, Submission{Command: catalog.AlterTable{
				Table: "db.t", Set: []catalog.Property{{Key: "k", Value: fmt.Sprint(i)}},
			}}, Submission{Command: catalog.AllocateIDs{Counter: "c", Count: 1}})
		}

		next := uint64(0)
		for _, n := range []*Node{c.leader(), c.followers()[0]} {
			for i, o := range n.SubmitAll(t.Context(), list) {
				id := o.Result.FirstID
				wrongID := i%2 == 1 && id != next
				if o.Err != nil || wrongID {
					t.Fatalf("command %d returned ID %d and %v, want %d", i, id, o.Err, next)
				}
				next += uint64(i % 2)
			}
		}

		c.converge()
		mu.Lock()
		defer mu.Unlock()
		if longest == 0 || longest > len(list)/2 {
			t.Errorf("one entry executed %d of %d commands", longest, len(list))
		}
	})
}

func TestPacker_CallThatTimesOutInTheQueueIsDropped(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, slowKeys)
		l := c.leader()
		slow := catalog.PutKV{Key: "slow"}
		env := state.Envelope{Account: "hog"}
		l.Submit(t.Context(), env, slow) // from now on, the account has one entry in flight at a time
		var first sync.WaitGroup
		first.Go(func() { l.Submit(t.Context(), env, slow) })
		time.Sleep(slowTime / 4)
		_, err := l.Submit(c.timeout(slowTime/4), env, catalog.PutKV{Key: "late"})
		first.Wait()
		l.Submit(t.Context(), env, slow)
		if _, ok := l.State().KeyValue("late"); ok || err == nil {
			t.Errorf("the call returned %v, and its key exists: %t", err, ok)
		}
	})
}

// keepWriting starts a write of the key at every interval, until the returned function is called.
func keepWriting(t *testing.T, n *Node, account, key string, interval time.Duration) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	all.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(interval) {
			all.Go(func() { n.Submit(ctx, state.Envelope{Account: account}, catalog.PutKV{Key: key}) })
		}
	})
	return func() {
		cancel()
		all.Wait()
	}
}

// wantSlowWritesServed checks that an account gets a good part of the time for its slow commands.
func wantSlowWritesServed(t *testing.T, c *cluster, n *Node) {
	t.Helper()
	for i := range 5 {
		_, err := n.Submit(c.timeout(20*slowTime), state.Envelope{Account: "app"}, catalog.PutKV{Key: "slow"})
		if err != nil {
			t.Fatalf("slow command %d: %v", i, err)
		}
	}
}

// A slow command needs its own entry. It must get one although a cheap command is always waiting.
func TestScheduler_CheapCommandsDoNotStarveSlowOnes(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, slowKeys)
		l := c.leader()
		for _, f := range c.followers() {
			c.net.Delay(l.cfg.ID, f.cfg.ID, 5*time.Millisecond)
		}
		defer keepWriting(t, l, "other", "k", 700*time.Microsecond)()
		wantSlowWritesServed(t, c, l)
	})
}

// Full entries of commands that are not slow must not renew the pause of the slow queues forever.
func TestScheduler_BacklogDoesNotPauseSlowAccountsForever(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, slowKeys)
		l := c.leader()
		defer keepWriting(t, l, "hog", "medium", mediumTime)()
		defer keepWriting(t, l, "other", "k", 100*time.Millisecond)()
		wantSlowWritesServed(t, c, l)
	})
}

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
