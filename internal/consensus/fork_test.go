package consensus

import (
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// takeImage copies the directory of a running replica.
func (c *cluster) takeImage(host string) {
	c.t.Helper()
	synctest.Wait()
	copyOf(c.t, filepath.Join(c.dir, host), filepath.Join(c.dir, host+".image"))
}

// revert stops the replicas, and replaces their directories with their images.
func (c *cluster) revert(hosts ...string) {
	c.t.Helper()
	for _, host := range hosts {
		c.stop(host)
		copyOf(c.t, filepath.Join(c.dir, host+".image"), filepath.Join(c.dir, host))
	}
}

// writeAndSnapshot writes entries, and then takes a snapshot on each of the hosts.
func (c *cluster) writeAndSnapshot(name string, count int, hosts ...string) {
	c.t.Helper()
	c.write(c.leader(hosts...), name, count)
	time.Sleep(100 * time.Millisecond) // the followers apply the entries
	for _, host := range hosts {
		if err := c.replicas[host].current.Load().raft.Snapshot().Error(); err != nil {
			c.t.Fatalf("take a snapshot on %s: %v", host, err)
		}
	}
}

// compactMajority writes ten entries on n2 and n3, which then delete the start of their logs.
func (c *cluster) compactMajority() {
	c.t.Helper()
	diverged := c.leader("n2", "n3").lastIndex()
	c.writeAndSnapshot("instead", 5, "n2", "n3")
	c.writeAndSnapshot("instead", 5, "n2", "n3")

	first, err := c.leader("n2", "n3").stores.FirstIndex()
	if err != nil || first <= diverged {
		c.t.Fatalf("FirstIndex() = %d, %v; want more than %d", first, err, diverged)
	}
}

// newImagedCluster returns a cluster that has images of n2 and n3.
func newImagedCluster(t *testing.T) *cluster {
	t.Helper()
	c := newCluster(t, 3, nil)
	c.write(c.leader(), "shared", 3)
	c.awaitConvergence()
	time.Sleep(time.Second) // the members record each other's runs

	c.takeImage("n2")
	c.takeImage("n3")
	return c
}

// startMajority starts n2 and n3.
func (c *cluster) startMajority() {
	c.t.Helper()
	wait := c.start("n2", "n2")
	c.start("n3", "n3")()
	wait()
}

// expectForked checks that n1 stops without applying an entry of the other history, and that the others continue.
func (c *cluster) expectForked() {
	c.t.Helper()
	c.until("n1 stops", func() bool { return c.replicas["n1"].Err() != nil })
	err := c.replicas["n1"].Err()
	if !errors.Is(err, ErrForked) || !strings.Contains(err.Error(), "stave replace") {
		c.t.Errorf("n1 stopped with %v, want ErrForked that mentions 'stave replace'", err)
	}

	c.write(c.leader("n2", "n3"), "instead", 1)
	entries := c.journals["n1"].list()
	if slices.ContainsFunc(entries, func(e string) bool { return strings.HasPrefix(e, "instead") }) {
		c.t.Errorf("n1 has applied entries of both histories: %v", entries)
	}
}

// All directories are rolled back, and a majority lacks entries that are in the snapshot of n1.
func TestReplica_SnapshotContradicted(t *testing.T) {
	testkit.Slow(t)
	majorities := map[string]func(c *cluster){
		"log ends within the snapshot": func(c *cluster) {
			c.write(c.leader(), "instead", 3)
		},
		"log extends past the snapshot": func(c *cluster) {
			c.write(c.leader(), "instead", 60)
		},
		"snapshot ends within the snapshot": (*cluster).compactMajority,
	}

	for name, advanceMajority := range majorities {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newImagedCluster(t)
				c.writeAndSnapshot("forgotten", 30, "n1", "n2", "n3")
				c.write(c.leader(), "tail", 3)
				c.takeImage("n1")
				c.revert("n1", "n2", "n3")

				c.startMajority()
				advanceMajority(c)
				c.start("n1", "n1")()
				c.expectForked()
			})
		})
	}
}

// A majority is rolled back while n1 is partitioned. The new leader has compacted its log, and sends a snapshot that
// ends at an index that n1 has applied.
func TestReplica_AppliedEntryContradictedBySnapshot(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newImagedCluster(t)
		c.write(c.leader(), "forgotten", 30)
		c.awaitConvergence()
		c.partition([]string{"n1"}, []string{"n2", "n3"})
		c.revert("n2", "n3")

		c.startMajority()
		c.compactMajority()
		c.write(c.leader("n2", "n3"), "instead", 40)

		// The first leader still has an append for n1 from before the compaction.
		first := c.leader("n2", "n3")
		second := map[string]string{"n2": "n3", "n3": "n2"}[first.cfg.ID]
		if err := first.TransferLeadership(t.Context(), second); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second) // the majority reports more entries than n1 has seen it store

		c.net.HealAll()
		c.expectForked()
	})
}

// A restarted replica has not applied the entries after its snapshot, so the leader can replace them.
func TestReplica_ForgottenEntriesNotApplied(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newImagedCluster(t)
		c.write(c.leader(), "forgotten", 30)
		c.awaitConvergence()
		c.takeImage("n1")
		c.revert("n1", "n2", "n3")

		c.startMajority()
		c.write(c.leader(), "instead", 3)
		c.start("n1", "n1")()
		c.awaitConvergence()
		if err := c.replicas["n1"].Err(); err != nil {
			t.Errorf("n1 stopped with %v, want it to follow the leader", err)
		}
	})
}
