package raftnode

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A new leader may have a backlog of unapplied entries. Until it has applied the backlog, it serves
// no requests and proposes only its NewTerm command. It does not step down in the meantime.
func TestNode_TasksAfterBacklog(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		var delay atomic.Int64
		var old atomic.Pointer[string] // the first leader, whose state machine is fast
		c := newCluster(t, 3, func(cfg *Config) {
			id := cfg.ID
			cfg.apply = func(machine func([]*raft.Log) []any, logs []*raft.Log) []any {
				if first := old.Load(); first != nil && id != *first {
					time.Sleep(time.Duration(delay.Load()))
				}
				return machine(logs)
			}
		})

		l := c.leader()
		c.converge()
		first := l.cfg.ID
		old.Store(&first)
		delay.Store(int64(100 * time.Millisecond))
		c.writeKeys(l, "backlog", 50) // more than 128 entries would also block Raft on the followers
		last := l.Status().LastIndex
		c.isolate(first)
		var next *Node
		c.until("another node is the Raft leader", func() bool {
			for id, n := range c.nodes {
				if id != first && n.replica.Status().Role == "leader" {
					next = n
				}
			}
			return next != nil
		})

		startedAt := time.Now()
		// Make a hash point due, so that a task has a command to propose.
		next.comparer.hashPoint.Store(&hashPoint{appliedAt: -checksumInterval})
		for next.role.currentLeadership() == nil {
			if at := next.Status().LastIndex; next.fsm.Index() <= last && at > last+2 { // the Raft no-op entry and NewTerm
				t.Fatalf("the log grew to index %d while only %d of %d entries were applied", at, next.fsm.Index(), last)
			}
			if st, err := next.Read(c.timeout(time.Millisecond), Linearizable); err == nil && next.fsm.Index() < last {
				t.Fatalf("the leader served a read at revision %d before applying its backlog", st.Revision())
			}
			time.Sleep(time.Millisecond)
		}

		if took := time.Since(startedAt); took < 2*time.Second {
			t.Errorf("the backlog was applied after only %s, so the test is inconclusive", took)
		}

		delay.Store(0)
		if l := c.leaderExcept(first); l != next {
			t.Errorf("leader = %s, want the elected node %s", l.cfg.ID, next.cfg.ID)
		}

		c.until("the task proposed its hash point", func() bool { return next.comparer.hashPoint.Load().revision > 0 })
		c.net.HealAll()
		c.converge()
		if _, ok := next.fsm.State().KeyValue(fmt.Sprint("backlog", 49)); !ok {
			t.Error("the backlog entries are missing")
		}
	})
}

// A failing leader task is reported as a health issue until it succeeds. The task is retried with
// backoff, and the leader does not step down.
func TestNode_FailingTask(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, nil)
		n := c.leader()
		ctx, cancel := context.WithCancel(t.Context())
		var tries atomic.Int32
		var good atomic.Bool
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			n.duties.runTask(
				ctx,
				n.role.currentLeadership(),
				leaderTask{"test", time.Second, func(context.Context, *leadership) error {
					tries.Add(1)
					if good.Load() {
						return nil
					}
					return errors.New("injected failure")
				}},
			)
		}()

		time.Sleep(100 * time.Second)
		if got := tries.Load(); got < 5 || got > 8 {
			t.Errorf("task ran %d times in 100s, want 5 to 8", got)
		}
		if !hasHealth(n, "TASK_FAILED") || !n.Leads() {
			t.Errorf("health issues = %v, leading = %t; want TASK_FAILED on a node that is still leading",
				n.Status().Health, n.Leads())
		}

		good.Store(true)
		time.Sleep(maxBackoff + time.Second)
		if hasHealth(n, "TASK_FAILED") {
			t.Errorf("health issues = %v after the task succeeded, want no TASK_FAILED", n.Status().Health)
		}

		cancel()
		<-ended
	})
}

// A client expires if it sends no command for the duration of its TTL. Time without a leader does
// not count toward the TTL. A single sweep can expire many clients.
func TestNode_ClientsExpire(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		register := func(ttl catalog.Millis) {
			t.Helper()
			if _, err := c.leader().Submit(c.timeout(5*time.Second), state.Envelope{},
				syscmd.RegisterClient{TTL: ttl}); err != nil {
				t.Fatal(err)
			}
		}

		short := clientStep.Get() + 100
		for range short {
			register(catalog.MinClientTTL)
		}

		register(0)
		c.converge()
		for id := range c.peers {
			c.isolate(id)
		}

		time.Sleep(time.Minute)
		c.net.HealAll()
		if n := c.leader().fsm.State().Counts().Clients; n < short+1 {
			t.Errorf("%d clients remain after a minute without a leader, want %d", n, short+1)
		}

		time.Sleep(30 * time.Second)
		if n := c.leader().fsm.State().Counts().Clients; n == 0 || n > 5 { // the long-TTL client and the nodes' own clients
			t.Errorf("%d clients remain, want 1 to 5", n)
		}
	})
}

// A rebalance plan survives any number of leader changes caused by transfers, stops and network
// partitions. The limit on in-flight moves is never exceeded, each bucket gets its planned
// replicas, and the plan completes.
func TestNode_RebalanceSurvivesLeaderChanges(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		for id := range catalog.ServerID(5) {
			c.propose(c.leader(), syscmd.RegisterServer{
				ID: id, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: syscmd.MaxServerTTL,
			})
		}

		c.propose(c.leader(), catalog.CreateDatabase{Name: "d"})
		c.propose(c.leader(), catalog.CreateTable{
			Table: "d.t", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}}, Buckets: catalog.Some[int32](40),
			Properties: []catalog.Property{{Key: catalog.PropReplication, Value: "2"}},
		})

		c.propose(c.leader(), catalog.TagServer{IDs: []catalog.ServerID{0}, Tag: catalog.PermanentOffline})
		c.converge()
		plan, err := c.leader().fsm.State().PlanRebalance(0)
		if err != nil || plan.Copies < 16 {
			t.Fatalf("PlanRebalance() = %+v, %v; want at least 16 copies", plan, err)
		}

		const inFlight = 2
		c.propose(c.leader(), catalog.StartRebalance{ID: "r", Moves: plan.Moves, InFlight: inFlight})
		deadline := time.Now().Add(5 * time.Minute)
		for round := 0; ; round++ {
			if time.Now().After(deadline) {
				t.Fatalf("the plan did not complete: %+v", c.leader().fsm.State().Rebalance())
			}
			st := c.leader().fsm.State()
			if st.Rebalance().Status != catalog.RebalanceRunning {
				break
			}
			if done := syncOne(t, c, st, inFlight); !done {
				time.Sleep(300 * time.Millisecond)
				continue
			}
			changeLeader(t, c, round)
		}

		c.converge()
		st := c.leader().fsm.State()
		if r := st.Rebalance(); r.Status != catalog.RebalanceCompleted {
			t.Errorf("final plan = %+v, want a completed plan", r)
		}

		for _, m := range plan.Moves {
			if _, replicas, _ := st.Bucket(m.Bucket); !slices.Equal(replicas, m.To) {
				t.Errorf("%s has replicas %v, want %v", m.Bucket, replicas, m.To)
			}
		}
		c.propose(c.leader(), catalog.UnregisterServer{ID: 0})
	})
}

// syncOne marks the new replicas of one move as in sync.
func syncOne(t *testing.T, c *cluster, st *state.State, inFlight int) bool {
	t.Helper()
	var copying []catalog.Move
	for _, m := range st.Rebalance().Moves {
		if st.Phase(m) == catalog.MoveCopying {
			copying = append(copying, m)
		}
	}

	if len(copying) > inFlight {
		t.Fatalf("%d moves are in flight, want at most %d", len(copying), inFlight)
	}
	if len(copying) == 0 {
		return false
	}

	s, replicas, _ := st.Bucket(copying[0].Bucket)
	change := syscmd.ISRChange{
		Bucket: copying[0].Bucket, LeaderEpoch: s.LeaderEpoch, BucketEpoch: s.BucketEpoch, ISR: replicas,
	}
	for _, id := range replicas {
		change.Added = append(change.Added, c.lease(id))
	}

	c.propose(c.leader(), syscmd.AdjustISR{
		Server: s.Leader, Incarnation: c.lease(s.Leader).Incarnation, Changes: []syscmd.ISRChange{change},
	})
	return true
}

func changeLeader(t *testing.T, c *cluster, round int) {
	t.Helper()
	old := c.leader()
	id := old.cfg.ID
	switch round % 3 {
	case 0:
		if err := old.TransferLeadership(t.Context(), ""); err != nil {
			t.Logf("transfer: %v", err)
		}
	case 1:
		c.stop(id)
		c.leaderExcept(id)
		c.start(id)
	default:
		c.isolate(id)
		c.leaderExcept(id)
		c.net.HealAll()
	}
}
