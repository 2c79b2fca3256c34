package raftnode

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/consensus/raftlog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// appendUncommitted makes a partitioned leader append entries that no other node receives.
func (c *cluster) appendUncommitted(l *Node, count int) {
	c.t.Helper()
	for i := range count {
		entry, err := fsm.AppendEntry(nil, state.Envelope{}, catalog.PutKV{Key: fmt.Sprint("doomed", i)})
		if err == nil {
			err = l.replica.Propose(entry, func(any, error) {})
		}
		if err != nil {
			c.t.Fatalf("uncommitted entry %d: %v", i, err)
		}
	}
	time.Sleep(10 * time.Millisecond)
}

// scanCopy copies a running node's directory and reads the log from the copy.
func scanCopy(t *testing.T, cfg Config, each func(*raft.Log) error) error {
	t.Helper()
	dir := t.TempDir()
	copyDir(t, filepath.Join(cfg.Dir, "raft"), dir)
	s, err := raftlog.Open(raftlog.Config{Dir: dir, Verify: fsm.VerifyEntry})
	if err != nil {
		return err
	}
	return errors.Join(s.Scan(0, each), s.Close())
}

// A former leader with uncommitted entries rejoins a cluster that has compacted its log. The former
// leader installs a snapshot and catches up within 10 seconds, whether its uncommitted entries end
// after, at or before the snapshot index. None of those entries survives on any node, including a
// node that is added later. See https://github.com/hashicorp/raft/issues/697.
func TestNode_UncommittedTailThenInstall(t *testing.T) {
	testkit.Slow(t)
	for _, tt := range []struct {
		name string
		tail int
	}{{"beyond", 400}, {"near", 100}, {"below", 5}} {
		t.Run(tt.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, compacting)
				old := c.leader()
				id := old.cfg.ID
				c.writeKeys(old, "before", 10)
				sub, err := old.Watch(watch.Options{From: old.fsm.State().Revision()})
				if err != nil {
					t.Fatal(err)
				}
				defer sub.Close()

				c.isolate(id)
				c.appendUncommitted(old, tt.tail)
				next := c.leaderExcept(id)
				c.writeKeys(next, "after", 200)
				time.Sleep(6 * time.Second) // let in-flight messages time out
				before := old.Status().SnapshotsInstalled
				healed := time.Now()
				c.net.HealAll()
				c.caughtUp(old, next)
				if d := time.Since(healed); d > 10*time.Second {
					t.Errorf("catching up took too long: %s", d)
				}

				c.converge()
				// The state is installed before hashicorp/raft records the installation.
				c.until("snapshot installed", func() bool { return old.Status().SnapshotsInstalled > before })
				if got := old.Status().SnapshotsInstalled - before; got > 2 { // the leader may take another snapshot meanwhile
					t.Errorf("node installed %d snapshots, want 1 or 2", got)
				}

				c.writeKeys(c.leader(), "later", 50)
				c.converge()
				c.logsAgree()
				if _, ok := old.fsm.State().KeyValue("doomed0"); ok {
					t.Error("an uncommitted entry was applied")
				}

				c.join("n9")
				c.converge()
				c.logsAgree()
				c.checkWatch(sub)
			})
		})
	}
}

// checkWatch reads a subscription up to the current revision. Revisions must increase, or the
// subscription must fail with an error that reports missed events.
func (c *cluster) checkWatch(sub *watch.Subscription) {
	c.t.Helper()
	last := catalog.Revision(0)
	for {
		ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
		ev, err := sub.Next(ctx)
		cancel()
		switch {
		case errors.Is(err, catalog.ErrCompacted), errors.Is(err, context.DeadlineExceeded):
			return
		case err != nil:
			c.t.Errorf("watch: %v", err)
			return
		case ev.Revision <= last:
			c.t.Errorf("watch delivered revision %d after revision %d", ev.Revision, last)
		}
		last = ev.Revision
	}
}

// While nodes fall behind, install snapshots and restart Raft, no node's state ever moves backward,
// and an AtLeast read never returns a lower revision than requested.
func TestNode_StateIsMonotonic(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, compacting)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		for id, n := range c.nodes {
			n.replica.Go(func() {
				last := n.fsm.State()
				for ctx.Err() == nil {
					st, err := n.Read(ctx, AtLeast(last.Revision()))
					if err != nil {
						return
					}
					if st.Revision() < last.Revision() || st.Counts().Keys < last.Counts().Keys {
						t.Errorf("%s went backward from revision %d with %d keys to revision %d with %d keys", id,
							last.Revision(), last.Counts().Keys,
							st.Revision(), st.Counts().Keys)
						return
					}
					last = st
					time.Sleep(time.Millisecond)
				}
			})
		}

		for round := range 4 {
			l := c.leader()
			c.isolate(l.cfg.ID)
			c.appendUncommitted(l, 30*round)
			c.writeKeys(c.leaderExcept(l.cfg.ID), fmt.Sprint("r", round, "-"), 120)
			time.Sleep(time.Duration(round) * 3 * time.Second)
			c.net.HealAll()
			c.converge()
		}
		cancel()
	})
}
