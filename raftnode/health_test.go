package raftnode

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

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

// Each health issue that is derived from the state describes its cause and a remedy. The issue is
// cleared once the cause is resolved.
func TestStateHealth(t *testing.T) {
	tx := state.New().Begin()
	rev := catalog.Revision(0)
	apply := func(cmd catalog.Command) {
		t.Helper()
		rev++
		if r, _ := tx.Apply(rev, state.Envelope{Wall: 1}, cmd); r.Err() != nil {
			t.Fatal(r.Err())
		}
	}

	want := func(code string, texts ...string) {
		t.Helper()
		got := stateHealth(tx.View())
		if code == "" && len(got) == 0 {
			return
		}
		if len(got) != 1 || got[0].Code != code {
			t.Fatalf("health issues = %v, want %s", got, code)
		}

		for _, text := range texts {
			if !strings.Contains(got[0].Message, text) {
				t.Errorf("health message %q does not contain %q", got[0].Message, text)
			}
		}
	}

	apply(catalog.CreateDatabase{Name: "d"})
	row := catalog.Table{
		ID: 9, Path: "d.t", NextColumn: 2, Buckets: 1, Schemas: []catalog.Schema{
			{ID: 1, Columns: []catalog.Column{{ID: 1, Name: "a", Type: "INT"}}},
		},
		History: []catalog.LayoutEntry{{Buckets: 1}}, Replication: 1,
	}

	apply(syscmd.ImportBatch{Import: catalog.ImportID{Revision: 1}, Tables: []syscmd.ImportTable{{Table: row}}})
	want("TABLE_IMPORTING", "d.t", "drop the tables")
	apply(catalog.DropTable{Table: "d.t"})
	want("")
}

// A node no longer reports failed leader tasks after it has lost leadership.
func TestNode_HealthAfterLeading(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		l.duties.taskErrors.set("purge", errors.New("disk on fire"))
		if h := l.Status().Health; len(h) != 1 {
			t.Errorf("unexpected health issues on the leader: %v", h)
		}
		if err := l.TransferLeadership(t.Context(), c.followers()[0].cfg.ID); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Second)
		if h := l.Status().Health; len(h) != 0 {
			t.Errorf("unexpected health issues on a follower: %v", h)
		}
	})
}

// Every new client requests the status, which used to scan all clients once there were many.
func TestShortageCache_ScansOncePerInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tx := state.New().Begin()
		apply := func(cmd catalog.Command) {
			t.Helper()
			if r, _ := tx.Apply(tx.View().Revision()+1, state.Envelope{Wall: 1}, cmd); r.Err() != nil {
				t.Fatal(r.Err())
			}
		}

		var cache shortageCache
		for range state.MaxClients*9/10 - 1 {
			apply(syscmd.RegisterClient{Name: "loop"})
		}
		if got := cache.get(tx.View()); len(got) > 0 {
			t.Fatalf("below the threshold, the issues are %v", got)
		}

		apply(syscmd.RegisterClient{Name: "other"})
		const want = `36000 of 40000 client records are in use, 35999 of them by clients named "loop"`
		for range 2 { // a second scan would count one more client
			got := cache.get(tx.View())
			if len(got) != 1 || got[0].Code != "OVERLOADED" || !strings.Contains(got[0].Message, want) {
				t.Fatalf("the issues are %v, want OVERLOADED with %s", got, want)
			}
			apply(syscmd.RegisterClient{Name: "other"})
		}

		for id := range catalog.ClientID(3) {
			apply(syscmd.UnregisterClient{ID: id + 1})
		}
		time.Sleep(rescanInterval)
		if got := cache.get(tx.View()); len(got) > 0 {
			t.Errorf("after clients have left, the issues are %v", got)
		}
	})
}

func TestHealth_StalledReplication(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c, disks := newFaultyDiskCluster(t)
		l := c.leader()
		f := c.followers()
		resumeFirst := disks[f[0].cfg.ID].Hang()
		defer resumeFirst()

		c.propose(l, catalog.PutKV{Key: "a"})
		hasStalledFollower := func() bool { return hasIssue(l, "SLOW_NODE", "follower "+f[0].cfg.ID+" is behind") }
		hasStalledCommit := func() bool { return hasIssue(l, "SLOW_NODE", "has not committed anything") }
		c.until("the follower is reported", hasStalledFollower)
		if hasStalledCommit() {
			t.Error("a stalled commit is reported although a quorum is committing")
		}

		resumeSecond := disks[f[1].cfg.ID].Hang()
		defer resumeSecond()

		if _, err := l.Propose(c.timeout(time.Second), catalog.PutKV{Key: "b"}); err == nil {
			t.Fatal("a write was committed without a quorum")
		}

		c.until("both stalls are reported", func() bool { return hasStalledCommit() && hasStalledFollower() })
		if s := l.replica.Status(); !s.CommitStalled || s.StalledFollowers == 0 {
			t.Errorf("status = %+v, want both stalls for the metrics", s)
		}

		resumeSecond()
		c.until("only the follower is reported", func() bool { return !hasStalledCommit() && hasStalledFollower() })

		resumeFirst()
		c.until("healthy", func() bool { return len(c.leader().Status().Health) == 0 })
	})
}
