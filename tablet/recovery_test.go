package tablet_test

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
)

func (g *group) backup() []byte {
	g.t.Helper()
	var b bytes.Buffer
	if _, err := g.Server("n1").Node().Snapshot(g.t.Context(), raftnode.Linearizable, &b); err != nil {
		g.t.Fatal(err)
	}
	return b.Bytes()
}

func (f *fixture) groupID() string { return f.Server("n1").Node().Status().GroupID }

func awaitRestore(c *stave.Config) { c.AwaitRestore = true }

// restore restores a backup into the same cluster or a new one, which adopts the data. No server may be
// running.
func (g *group) restore(backup []byte, newCluster bool) {
	g.t.Helper()
	var opts []raftnode.RestoreOption
	if newCluster {
		opts = append(opts, raftnode.AsReplacement())
		g.cfg.AdoptFrom = g.groupID()
		g.Stop("n1")
		g.Cluster = stavetest.NewCluster(g.t, 1, awaitRestore)
		g.admin = g.Client()
	}
	if _, err := g.Server("n1").Node().Restore(g.t.Context(), bytes.NewReader(backup), opts...); err != nil {
		g.t.Fatal(err)
	}
}

// The servers stop in turn, and the last one loses its data in one of several ways. It must not
// lead, even if it returns first.
func TestReplication_LastServerLosesItsData(t *testing.T) {
	testkit.FullOnly(t)
	for name, lose := range map[string]func(g *group, earlier *machine){
		"empty directory":       func(g *group, _ *machine) { g.wipe(2) },
		"only the logs deleted": func(g *group, _ *machine) { g.deleteLogs(2) },
		"only the ID deleted":   func(g *group, _ *machine) { _ = os.RemoveAll(g.machine(2).dir) },
		"log truncated": func(g *group, _ *machine) {
			g.edit(2, func(l *tabletserver.Log) error { return l.Truncate(4) })
		},
		"old copy of the disk": func(g *group, earlier *machine) { g.machines[2].Store(earlier) },
	} {
		t.Run(name, func(t *testing.T) {
			bothModes(t, func(_ *testing.T, g *group) {
				g.stop(2)
				earlier := g.machine(2).image()
				g.boot(2)
				g.stop(0)
				g.awaitISR(1, 2)
				g.write(65)
				g.stop(1, 2)
				lose(g, earlier)
				g.boot(2, 0)
				g.wantNoLeader()
				g.boot(1)
				g.wantRecovered(0, 1, 2)
			})
		})
	}
}

func TestReplication_LastDiskNeverReturns(t *testing.T) {
	testkit.Slow(t)
	bothModes(t, func(_ *testing.T, g *group) {
		g.stop(0)
		g.awaitISR(1, 2)
		g.write(5)
		g.stop(1)
		g.powerOff(2)
		g.boot(0, 1)
		g.wantRecovered(0, 1)
	})
}

func TestReplication_RestoreIgnoresOutdatedISR(t *testing.T) {
	testkit.Slow(t)
	for _, newCluster := range []bool{false, true} {
		t.Run(fmt.Sprint("new cluster ", newCluster), func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				g.stop(0)
				g.awaitISR(1, 2)
				backup := g.backup()
				g.stop(2)
				g.awaitISR(1)
				g.write(5)
				g.stop(1)
				g.restore(backup, newCluster)
				g.boot(2, 0)
				g.wantNoLeader()
				g.boot(1)
				g.wantRecovered(0, 1, 2)
			}, catalog.Property{Key: catalog.PropMinISR, Value: "1"})
		})
	}
}

func TestReplication_RestoreFindsMovedBucket(t *testing.T) {
	testkit.Slow(t)
	for _, newCluster := range []bool{false, true} {
		t.Run(fmt.Sprint("new cluster ", newCluster), func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				backup := g.backup()
				g.stop(1, 2) // these servers never learn of the move, and keep their logs
				g.boot(3, 4, 5)
				g.move(3, 4, 5)
				g.awaitISR(3, 4, 5)
				g.write(5)
				g.stop(0, 3, 4, 5)
				g.restore(backup, newCluster)
				g.boot(1, 2, 0)
				g.wantNoLeader()
				g.boot(3, 4, 5)
				g.wantRecovered(3, 4, 5)
			})
		})
	}
}

func TestReplication_PowerFailure(t *testing.T) {
	for _, back := range [][]catalog.ServerID{{0, 1}, {0, 2}, {1, 2}} {
		t.Run(fmt.Sprint(back), func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				g.powerOff(0, 1, 2)
				g.boot(back...)
				g.wantRecovered(back...)
				g.powerOff(back[0])
				g.await(3*ttl, "the next failure leaves a leader", func() bool { return g.leading() != nil })
			})
		})
	}
}

func TestReplication_PowerFailureWithoutSync(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{NoSync: true}, func(_ *testing.T, g *group) {
		g.halt(0, 1, 2)
		g.edit(0, (*tabletserver.Log).Sync) // only this disk happened to write the rows
		g.dropUnsynced(0, 1, 2)
		g.boot(1, 2)
		g.wantNoLeader()
		g.boot(0)
		g.wantRecovered(0, 1, 2)
	})
}

// Both former members of the ISR have applied the rows that are lost. Server 2 has crashed, and no
// longer knows that they were committed.
func TestReplication_OperatorAcceptsLoss(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.stop(0)
		g.awaitISR(1, 2)
		g.write(2)
		g.powerOff(2)
		g.edit(2, (*tabletserver.Log).MarkApplied)
		g.stop(1)
		g.boot(0)
		g.wantNoLeader()
		if logs := g.state().Logs; len(logs) != 1 || logs[0].Offset != 3 {
			t.Errorf("the operator sees logs %+v, want that of server 0", logs)
		}

		g.do(catalog.ElectLeaders{
			Reason: catalog.ElectReplica, Buckets: []catalog.BucketRef{{Table: g.table().ID}},
			Server: catalog.Some[catalog.ServerID](0), AcceptDataLoss: true,
		})

		g.acked = g.acked[:3]
		g.boot(1, 2)
		g.wantRecovered(0, 1, 2)
		if !strings.Contains(g.output.String(), "discarding committed records") {
			t.Error("the loss was not logged")
		}

		for _, id := range []catalog.ServerID{1, 2} {
			if resets := g.logOf(id).Resets; resets != 1 {
				t.Errorf("server %d copied the leader's state %d times, want once", id, resets)
			}
		}
	})
}

func TestReplication_AbandonAfterRestore(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		backup := g.backup()
		g.stop(2, 1, 0)
		g.restore(backup, true)
		g.boot(0, 1)
		g.wantNoLeader()
		g.do(catalog.UnregisterServer{ID: 2, Abandon: true})
		g.wantRecovered(0, 1)
	})
}

// The snapshot is taken while an abandoned bucket has no live replica. Rows are written later.
func TestReplication_RestoreOfAbandonedBucket(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.stop(0, 1, 2)
		time.Sleep(2 * ttl)
		for id := range catalog.ServerID(3) {
			g.do(catalog.UnregisterServer{ID: id, Abandon: true})
		}

		backup := g.backup()
		g.boot(2, 1)
		g.awaitISR(1, 2)
		g.write(5)
		g.stop(1, 2)
		g.restore(backup, true)
		g.boot(0, 1, 2)
		g.wantRecovered(0, 1, 2)
	})
}
