package raftnode

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// A new leader may have a backlog of unapplied entries. Until it has applied the backlog, it serves
// no requests and proposes only its NewTerm command. It does not step down in the meantime.
func TestNode_TasksAfterBacklog(t *testing.T) {
	testkit.FullOnly(t)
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
