package raftnode

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestSnapshotThreshold_GrowsWithState(t *testing.T) {
	least := uint64(minSnapshotWork.Get())
	for data, want := range map[int64]uint64{0: least, 1 << 20: least, 1 << 30: 1 << 30} {
		if got := snapshotThreshold(state.Usage{Data: data}); got != want {
			t.Errorf("threshold for %d bytes = %d, want %d", data, got, want)
		}
	}
}

// A few small commands can take seconds to replay, so they are weighted by their work.
func TestSnapshot_CountsChangedRows(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.SnapshotInterval = 50 * time.Millisecond })
		l := c.leader()
		c.propose(l, catalog.SetLimits{Limits: catalog.Limits{Partitions: 1_000_000}})
		c.propose(l, catalog.CreateDatabase{Name: "d"})
		c.propose(l, catalog.CreateTable{
			Table: "d.t", Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: "p", Type: "STRING"}},
			PartitionKeys: []string{"p"}, Buckets: catalog.Some[int32](1),
		})

		const maxCommands = 12
		for i := 0; len(snapshotsOf(l)) == 0; i++ {
			cmd := catalog.CreatePartitions{Table: "d.t"}
			for k := range 16_384 {
				cmd.Specs = append(cmd.Specs, catalog.PartitionSpec{{Key: "p", Value: fmt.Sprintf("p%d-%d", i, k)}})
			}
			c.propose(l, cmd)
			time.Sleep(time.Second)
			due := l.fsm.Work() >= uint64(minSnapshotWork.Get())
			if found := snapshotsOf(l); (len(found) > 0) != due || i == maxCommands {
				t.Fatalf("%d snapshots after %d commands with %d units of work", len(found), i+1, l.fsm.Work())
			}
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
