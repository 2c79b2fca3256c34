package raftnode

import (
	"bytes"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/snapshots"
)

// loseDatabases has the effect of a bug that deletes databases without their tables on every node.
func loseDatabases(c *cluster, n *Node) {
	t := c.t
	loader := state.NewLoader()
	var file bytes.Buffer
	testkit.Must(n.Snapshot(t.Context(), Linearizable, &file))(t)
	for row := range testkit.Must(snapshots.Read(&file, state.CurrentLevel))(t).State.Restorable().Rows() {
		if row.Object() != catalog.ObjectDatabase {
			loader.Add(row)
		}
	}

	l := n.role.currentLeadership()
	begin := testkit.Must(n.proposer.proposeFenced(t.Context(), l, state.BeginRestore{}))(t)
	commit := testkit.Must(n.admin.restorer.sendRestore(t.Context(), l, begin.Revision, loader.Built()))(t)
	testkit.Must(n.admin.restorer.commitRestore(l, commit, Caller{}))(t)
}

func reportsViolation(n *Node) bool {
	return slices.ContainsFunc(n.Status().Health, func(h HealthIssue) bool { return h.Code == "INVARIANT_VIOLATED" })
}

func TestInvariants_ViolationIsReportedAndRecoverable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const threshold = 20
		c := newCluster(t, 1, func(cfg *Config) {
			cfg.SnapshotThreshold = threshold
			cfg.SnapshotInterval = 50 * time.Millisecond
		})
		triggerSnapshots := func() {
			for range 3 {
				for range threshold {
					c.propose(c.leader(), catalog.PutKV{Key: "k"})
				}
				time.Sleep(time.Second)
			}
		}
		n := c.leader()
		c.propose(n, catalog.CreateDatabase{Name: "d"})
		c.propose(n, catalog.CreateTable{Table: "d.t", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}}})
		triggerSnapshots()
		valid := snapshotsOf(n)

		loseDatabases(c, n)
		time.Sleep(2 * auditInterval)
		if !reportsViolation(n) {
			t.Errorf("health = %v, want the violation before a snapshot is due", n.Status().Health)
		}

		triggerSnapshots()
		if now := snapshotsOf(n); len(valid) == 0 || !slices.Equal(now, valid) {
			t.Fatalf("snapshots = %v, want %v", now, valid)
		}

		c.stop(n.cfg.ID)
		if _, _, err := ReplayDir(t.Context(), n.cfg.Dir, t.TempDir()); !errors.Is(err, snapshots.ErrInconsistent) {
			t.Errorf("ReplayDir = %v, want ErrInconsistent", err)
		}
		_, _, err := ReplayDirUnverified(t.Context(), n.cfg.Dir, t.TempDir())
		testkit.NoError(t, err)
		c.start(n.cfg.ID)
		n = c.leader()

		var file bytes.Buffer
		if _, err := n.Snapshot(t.Context(), Linearizable, &file); !isCode(err, catalog.ErrInvariantViolated) {
			t.Fatalf("Snapshot = %v, want INVARIANT_VIOLATED", err)
		}
		testkit.Must(n.SnapshotUnverified(t.Context(), Linearizable, &file))(t)
		repaired, _, err := testkit.Must(snapshots.ReadUnverified(&file, state.CurrentLevel))(t).State.Repair()
		testkit.NoError(t, err)
		testkit.NoError(t, snapshots.Write(&file, snapshots.Content{State: repaired}))
		testkit.Must(n.Restore(t.Context(), &file))(t)

		triggerSnapshots()
		_, hasTable := n.State().Table("d.t")
		if !hasTable || reportsViolation(n) || slices.Equal(snapshotsOf(n), valid) {
			t.Errorf("after the repair: table exists: %t, health %v, snapshots %v", hasTable, n.Status().Health, snapshotsOf(n))
		}
	})
}
