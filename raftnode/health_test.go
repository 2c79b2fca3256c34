package raftnode

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// hasIssue reports whether a node has a health issue with a code, and with a cause in its message.
func hasIssue(n *Node, code, cause string) bool {
	return slices.ContainsFunc(n.Status().Health, func(h HealthIssue) bool {
		return h.Code == code && strings.Contains(h.Message, cause)
	})
}

// A failure to write a snapshot is reported as a health issue until a snapshot succeeds. The log
// grows in the meantime, and nothing else would reveal the problem.
func TestNode_SnapshotFails(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, compacting)
		n := c.leader()
		c.propose(n, catalog.PutKV{Key: "a"})
		dir := filepath.Join(c.config("n1").Dir, "snapshots", "snapshots")
		mustDo(t, os.Rename(dir, dir+"-away"))
		mustDo(t, os.WriteFile(dir, nil, 0o600)) // a directory cannot be created under a file
		c.writeKeys(n, "more", 100)
		c.until("the node reports the failure", func() bool { return hasIssue(n, "TASK_FAILED", "the last snapshot") })
		mustDo(t, os.Remove(dir))
		mustDo(t, os.Rename(dir+"-away", dir))
		c.writeKeys(n, "well", 100)
		c.until("a snapshot is written", func() bool { return len(n.Status().Health) == 0 })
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

// A restarted node is ready only once it has applied every write acknowledged before the restart.
// Knowing the leader, or having applied the entries received so far, is not enough.
func TestNode_ReadyAfterReplay(t *testing.T) {
	testkit.FullOnly(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		id := "n1"
		if l.cfg.ID == id {
			id = "n2"
		}

		for i := range 20 {
			key := fmt.Sprint("acknowledged", i)
			c.propose(l, catalog.PutKV{Key: key})
			c.until("the restarted node is ready", func() bool {
				_, ok := c.nodes[id].State().KeyValue(key)
				return ok
			})

			c.stop(id)
			for range 200 {
				c.propose(l, catalog.PutKV{Key: "missed"})
			}

			missed := l.State().Revision()
			n := c.start(id)
			for !n.isReady() {
				time.Sleep(100 * time.Microsecond)
			}

			if rev := n.State().Revision(); rev < missed {
				t.Fatalf("round %d: the node was ready at revision %d, but revision %d was acknowledged before the restart", i,
					rev, missed)
			}
		}
	})
}
