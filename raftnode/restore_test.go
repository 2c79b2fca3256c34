package raftnode

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A restore reaches every node, including a partitioned one. It starts a new incarnation and
// discards earlier writes on every node.
func TestNode_Restore(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, compacting)
		l := c.leader()
		c.propose(l, catalog.CreateDatabase{Name: "kept"})
		var file bytes.Buffer
		if _, err := l.Snapshot(c.timeout(5*time.Second), Linearizable, &file); err != nil {
			t.Fatal(err)
		}

		c.propose(l, catalog.CreateDatabase{Name: "gone"})
		cut := c.followers()[0]
		c.isolate(cut.cfg.ID)
		c.writeKeys(l, "x", 30)
		old := l.fsm.State()
		outcome, err := l.Restore(c.timeout(30*time.Second), &file)
		if err != nil {
			t.Fatal(err)
		}
		inc := outcome.Incarnation
		if inc.Number <= old.Incarnation().Number {
			t.Errorf("incarnation after the restore = %v, want later than %v", inc, old.Incarnation())
		}

		c.net.HealAll()
		c.propose(c.leader(), catalog.CreateDatabase{Name: "after"})
		c.converge()
		for id, n := range c.nodes {
			st, err := n.Read(c.timeout(10*time.Second), Linearizable)
			if err != nil {
				t.Fatalf("read at %s: %v", id, err)
			}
			if st.Incarnation() != inc || st.Revision() <= old.Revision() || st.Counts().Databases != 2 ||
				st.Counts().Keys != 0 {
				t.Errorf("%s has an unexpected state: incarnation %v, revision %d, %d databases, %d keys", id,
					st.Incarnation(), st.Revision(),
					st.Counts().Databases, st.Counts().Keys)
			}

			if c := st.Cluster(); c.Held() == 0 || len(stateHealth(st)) > 0 {
				t.Errorf("%s suspends deletion for %d ms and reports %v, want a suspension but no issue", id, c.Held(),
					stateHealth(st))
			}
			if _, err := n.Read(c.timeout(time.Second), AtLeast(1).In(old.Incarnation())); !errors.Is(err, catalog.ErrRestored) {
				t.Errorf("read in the old incarnation on %s returned an unexpected result: %v", id, err)
			}
		}

		for _, id := range []string{"n1", "n2", "n3"} {
			c.stop(id)
			c.start(id)
		}

		c.leader()
		c.converge()
		c.logsAgree()
		if _, err := c.leader().Restore(c.timeout(time.Second), bytes.NewReader([]byte("not a snapshot"))); err == nil {
			t.Error("restore from invalid data succeeded")
		}
		c.propose(c.leader(), catalog.CreateDatabase{Name: "more"})
	})
}

// A command that is outstanding when the cluster is restored gets an unknown outcome. Later
// commands use a new registration.
func TestNode_RestoreWithOpenSequences(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		f := c.followers()[0]
		c.propose(f, catalog.CreateDatabase{Name: "shop"})
		var file bytes.Buffer
		if _, err := l.Snapshot(c.timeout(5*time.Second), Linearizable, &file); err != nil {
			t.Fatal(err)
		}

		c.net.Cut(l.cfg.ID, f.cfg.ID) // requests arrive, but responses do not
		open := make(chan error, 5)
		for i := range cap(open) {
			go func() {
				_, err := f.Propose(c.timeout(60*time.Second), catalog.PutKV{Key: fmt.Sprint("open", i)})
				open <- err
			}()
		}

		time.Sleep(100 * time.Millisecond)
		if n := l.fsm.State().Counts().Keys; n != cap(open) {
			t.Fatalf("unexpected number of outstanding commands took effect: %d", n)
		}
		if _, err := l.Restore(c.timeout(30*time.Second), &file); err != nil {
			t.Fatal(err)
		}

		c.net.Reset(l.cfg.ID, f.cfg.ID) // drop the responses
		c.net.HealAll()
		for range cap(open) {
			if err := <-open; !errors.Is(err, ErrOutcomeUnknown) {
				t.Errorf("outstanding command returned %v, want ErrOutcomeUnknown", err)
			}
		}

		c.propose(f, catalog.CreateDatabase{Name: "after"})
		c.converge()
		if n := l.fsm.State().Counts().Keys; n != 0 {
			t.Errorf("%d outstanding commands took effect after the restore", n)
		}
	})
}

// A restore on a partitioned leader is not visible on any node, including that leader. No
// acknowledged write is lost, regardless of how the nodes restart afterward.
func TestNode_RestoreOnPartitionedLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, compacting)
		old := c.leader()
		id := old.cfg.ID
		c.writeKeys(old, "before", 150)
		c.converge()
		file := c.snapshotOf(old)
		c.writeKeys(old, "kept", 5)
		c.converge()
		c.isolate(id)
		if _, err := old.Restore(c.timeout(200*time.Millisecond), file); !errors.Is(err, ErrUnavailable) {
			t.Errorf("Restore on a partitioned leader returned an unexpected result: %v", err)
		}

		if _, kept := old.fsm.State().KeyValue("kept0"); !kept {
			t.Error("the leader exposed uncommitted state")
		}

		next := c.leaderExcept(id)
		c.net.HealAll()
		third := ""
		for i := range c.nodes {
			if i != id && i != next.cfg.ID {
				third = i
			}
		}

		c.converge()
		c.isolate(third)
		keys := []string{"before0", "kept0", "kept4"}
		for i := range 5 {
			keys = append(keys, fmt.Sprint("after", i))
			c.propose(next, catalog.PutKV{Key: keys[len(keys)-1], Value: []byte("v")})
		}

		sees := func(n *Node) {
			t.Helper()
			st, err := n.Read(c.timeout(10*time.Second), Linearizable)
			if err != nil {
				t.Fatalf("read at %s: %v", n.cfg.ID, err)
			}
			for _, k := range keys {
				if _, ok := st.KeyValue(k); !ok {
					t.Errorf("a linearizable read on %s did not see acknowledged key %s", n.cfg.ID, k)
				}
			}
		}

		sees(next)
		sees(old)
		gone := next.cfg.ID
		c.stop(id)
		c.net.Crash(gone)
		c.net.Heal(id, third)
		c.start(id)
		sees(c.leaderExcept(gone))
	})
}

// writeLargeState writes enough data that restoring the snapshot takes several parts.
func (c *cluster) writeLargeState(l *Node, count int) {
	c.t.Helper()
	for i := range count {
		value := bytes.Repeat([]byte{byte(i)}, partBytes.Get()/2+1)
		c.propose(l, catalog.PutKV{Key: fmt.Sprint("large", i), Value: value})
	}
}

// Losing the leader between any two entries of a restore does not affect the other nodes. They keep
// their state and can restore the same snapshot afterward.
func TestNode_RestoreLeaderLost(t *testing.T) {
	testkit.Slow(t)
	const parts = 5
	for after := range uint32(parts + 1) {
		t.Run(fmt.Sprint("after part ", after), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				var lose atomic.Pointer[func()]
				c := newCluster(t, 3, func(cfg *Config) {
					compacting(cfg)
					cfg.apply = func(machine func([]*raft.Log) []any, logs []*raft.Log) []any {
						out := machine(logs)
						if f := lose.Load(); f != nil {
							(*f)()
						}
						return out
					}
				})

				l := c.leader()
				c.writeLargeState(l, parts)
				file := c.snapshotOf(l)
				c.propose(l, catalog.PutKV{Key: "kept"})
				c.converge()
				var once sync.Once
				f := func() {
					if r := l.fsm.State().Restore(); r != nil && r.Received >= after {
						once.Do(func() { c.isolate(l.cfg.ID) })
					}
				}

				lose.Store(&f)
				_, err := l.Restore(c.timeout(20*time.Second), bytes.NewReader(file.Bytes()))
				// Entries that were in flight when the leader was partitioned may be committed.
				// Those entries may include all parts of the restore.
				r := l.fsm.State().Restore()
				partsMissing := r == nil || r.State.Counts().Keys < parts
				unknownTooEarly := errors.Is(err, ErrOutcomeUnknown) && partsMissing
				if err == nil || unknownTooEarly {
					t.Errorf("Restore() = %v with progress %+v, want an error, and an unknown outcome only after the last part", err,
						r)
				}

				next := c.leaderExcept(l.cfg.ID)
				if _, kept := next.fsm.State().KeyValue("kept"); !kept || next.fsm.State().Restore() != nil {
					t.Errorf("on the next leader: old rows kept = %v, restore in progress = %v; want true, false", kept,
						next.fsm.State().Restore() != nil)
				}

				c.net.HealAll()
				c.converge()
				if _, err := next.Restore(c.timeout(20*time.Second), bytes.NewReader(file.Bytes())); err != nil {
					t.Errorf("Restore on the next leader failed: %v", err)
				}

				c.converge()
				if n := next.fsm.State().Counts().Keys; n != parts {
					t.Errorf("got %d keys after the restore, want %d", n, parts)
				}
			})
		})
	}
}

// Writes succeed during a restore and are discarded with the old incarnation. The leader stays in
// the same term, and its tasks run in the new incarnation. Nodes that were unreachable catch up,
// even from a snapshot taken during the restore.
func TestNode_RestoreUnderWrites(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, compacting)
		l := c.leader()
		c.writeLargeState(l, 12)
		file := c.snapshotOf(l)
		away := c.followers()[0]
		c.isolate(away.cfg.ID)
		c.writeKeys(l, "x", 100)
		term := l.role.currentLeadership().term
		ctx, cancel := context.WithCancel(t.Context())
		var writers sync.WaitGroup
		for w := range 4 {
			writers.Go(func() {
				for i := 0; ctx.Err() == nil; i++ {
					_, err := l.Submit(c.timeout(10*time.Second), state.Envelope{}, catalog.PutKV{Key: fmt.Sprint("w", w, "-", i)})
					if err != nil {
						t.Errorf("write failed during a restore: %v", err)
						return
					}
					time.Sleep(time.Millisecond)
				}
			})
		}

		outcome, err := l.Restore(c.timeout(30*time.Second), file)
		if err != nil {
			t.Fatal(err)
		}
		inc := outcome.Incarnation
		if now := l.role.currentLeadership(); now == nil || now.term != term || now.fence.Incarnation != inc.Number {
			t.Errorf("unexpected leadership after the restore: %+v", now)
		}

		cancel()
		writers.Wait()
		l.comparer.hashPoint.Store(&hashPoint{appliedAt: -checksumInterval})
		c.until("a leader task runs in the new incarnation", func() bool { return l.comparer.hashPoint.Load().revision > 0 })
		c.net.HealAll()
		c.converge()
		if _, old := away.fsm.State().KeyValue("x0"); old || away.fsm.State().Incarnation() != inc {
			t.Error("the previously unreachable node is not in the new incarnation")
		}
	})
}

// When a new cluster restores another cluster's snapshot, its coordinator epoch continues from the
// snapshot's epoch. Its leader tasks still work afterward.
func TestNode_RestoreIntoNewCluster(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		old := newCluster(t, 1, nil)
		old.leader()
		for range 2 {
			old.stop("n1")
			old.start("n1")
			old.leader()
		}

		file := old.snapshotOf(old.leader())
		epoch := old.leader().fsm.State().Cluster().Coordinator
		l := newCluster(t, 1, nil).leader()
		if _, err := l.Restore(t.Context(), file, AsCopy()); err != nil {
			t.Fatal(err)
		}
		if got := l.fsm.State().Cluster().Coordinator; got <= epoch {
			t.Errorf("coordinator epoch %d, want more than %d", got, epoch)
		}

		if _, err := l.proposer.proposeFenced(t.Context(), l.role.currentLeadership(), state.Checksum{}); err != nil {
			t.Error(err)
		}
	})
}

// Concurrent restores are serialized, and each runs in the incarnation that the previous one
// started.
func TestNode_ConcurrentRestores(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.writeKeys(l, "k", 50)
		file := c.snapshotOf(l).Bytes()
		errs := make(chan error, 3)
		for range cap(errs) {
			go func() {
				_, err := l.Restore(c.timeout(30*time.Second), bytes.NewReader(file))
				errs <- err
			}()
		}

		for range cap(errs) {
			if err := <-errs; err != nil {
				t.Errorf("Restore failed: %v", err)
			}
		}
	})
}

// Rows that are too large for a log entry are also restored. A table's row can grow that large as
// columns are added, because the row retains every schema version.
func TestNode_Restore_LargeRows(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, compacting)
		l := c.leader()
		c.propose(l, catalog.CreateDatabase{Name: "d"})
		const versions = 15
		for _, path := range []string{"d.t", "d.u"} {
			var columns []catalog.NewColumn
			for i := range 100 {
				columns = append(columns, catalog.NewColumn{
					Name: fmt.Sprint("c", i), Type: "INT", Comment: strings.Repeat("x", 800),
				})
			}
			c.propose(l, catalog.CreateTable{Table: path, Columns: columns})
			for i := range versions - 1 {
				c.propose(l, catalog.AlterTable{
					Table: path, AddColumns: []catalog.NewColumn{{Name: fmt.Sprint("d", i), Type: "INT"}},
				})
			}
		}

		file := c.snapshotOf(l)
		c.propose(l, catalog.DropDatabase{Name: "d", Cascade: true})
		if _, err := l.Restore(c.timeout(30*time.Second), file); err != nil {
			t.Fatal(err)
		}

		c.converge()
		for id, n := range c.nodes {
			for _, path := range []string{"d.t", "d.u"} {
				if got, ok := n.fsm.State().Table(path); !ok || len(got.Schemas) != versions {
					t.Errorf("table %s was not restored correctly on node %s (found: %v)", path, id, ok)
				}
			}
		}
	})
}

// readFunc adapts a function to io.Reader.
type readFunc func([]byte) (int, error)

func (f readFunc) Read(p []byte) (int, error) { return f(p) }

// A restore that is waiting for another restore does not read its snapshot yet, so it uses no
// memory.
func TestNode_Restore_OneInMemory(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, nil)
		n := c.leader()
		n.admin.restorer.restoring <- struct{}{}
		_, err := n.Restore(c.timeout(time.Second), readFunc(func([]byte) (int, error) {
			t.Error("the snapshot was read while another restore was in progress")
			return 0, io.EOF
		}))
		if !errors.Is(err, catalog.ErrUnavailable) {
			t.Errorf("call returned an unexpected result: %v", err)
		}
		<-n.admin.restorer.restoring
	})
}

// A restore blocks changes to tables, so it must not outlive a call that failed to abort it.
func TestRestore_AbandonedRestoreIsAborted(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, nil)
		l := c.leader()
		if _, err := l.proposer.proposeFenced(t.Context(), l.role.currentLeadership(), state.BeginRestore{}); err != nil {
			t.Fatal(err)
		}
		c.propose(l, catalog.CreateDatabase{Name: "d"})
	})
}

func TestNode_RollbackWaitsQuietlyForOwnSnapshot(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.propose(l, catalog.CreateDatabase{Name: "d"})
		c.propose(l, catalog.CreateTable{
			Table: "d.t", Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}, {Name: "p", Type: "STRING"}},
			PartitionKeys: []string{"p"},
			Properties: []catalog.Property{
				{Key: catalog.PropAutoRetention, Value: "7"},
				{Key: catalog.PropAutoEnabled, Value: "true"},
				{Key: "table.auto-partition.time-unit", Value: "HOUR"},
			},
		})
		register := syscmd.RegisterServer{ID: 1, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 1_000}
		c.propose(l, register)
		session := c.propose(l, syscmd.RegisterClient{TTL: catalog.MinClientTTL}).Client

		register.ClusterID = l.State().Cluster().ID
		register.Seen = 1 << 40
		c.propose(l, syscmd.ReportRollback{Server: 1, ClusterID: register.ClusterID, Seen: register.Seen})

		// The lease and the session expire, and partitions or their replicas are due.
		const wait = time.Minute
		before := l.State().Revision()
		time.Sleep(wait)
		if health := l.Status().Health; len(health) != 1 || health[0].Code != "ROLLED_BACK" {
			t.Errorf("health = %v, want only ROLLED_BACK", health)
		}
		if n := l.State().Revision() - before; n > catalog.Revision(wait/time.Second) {
			t.Errorf("the leader proposed %d commands in %s", n, wait)
		}
		if _, ok := l.State().Client(session); ok {
			t.Error("the session has not expired")
		}
		_, err := l.Propose(c.timeout(time.Second), catalog.CreateDatabase{Name: "e"})
		if !errors.Is(err, catalog.ErrInvalidCoordinator) {
			t.Errorf("CreateDatabase returned %v, want the rollback error", err)
		}

		var file bytes.Buffer
		testkit.Must(l.Snapshot(c.timeout(5*time.Second), Linearizable, &file))(t)
		testkit.Must(l.Restore(c.timeout(30*time.Second), &file))(t)
		time.Sleep(time.Minute + time.Second) // the grace period
		c.propose(c.leader(), register)
		if hasHealth(c.leader(), "ROLLED_BACK") {
			t.Error("the node still reports ROLLED_BACK after the restore")
		}
	})
}
