package tablet_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

func TestDeletion_DroppedPartitionLeavesNoLogs(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		specs := func(day string) []catalog.PartitionSpec { return []catalog.PartitionSpec{{{Key: "day", Value: day}}} }
		g.do(catalog.CreateTable{
			Table: "db.days", Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}, {Name: "day", Type: "STRING"}},
			PartitionKeys: []string{"day"}, ReplicationFactor: 3,
		})
		g.do(catalog.CreatePartitions{Table: "db.days", Specs: specs("monday")})
		g.do(catalog.CreatePartitions{Table: "db.days", Specs: specs("tuesday")})
		const monday, tuesday catalog.PartitionID = 0, 1

		hasLog := func(server catalog.ServerID, partition catalog.PartitionID) bool {
			buckets := testkit.Must(g.machine(server).store.Buckets())(t)
			return slices.ContainsFunc(buckets, func(b routing.TableBucket) bool { return b.Partition == partition })
		}
		for server := range catalog.ServerID(3) {
			g.await(ttl, "both logs exist", func() bool { return hasLog(server, monday) && hasLog(server, tuesday) })
		}

		// One server is down during the drop, and learns of it when it starts again.
		g.powerOff(2)
		g.do(catalog.DropPartitions{Table: "db.days", Specs: specs("monday")})
		g.do(catalog.Purge{Table: "db.days"})
		g.boot(2)

		for server := range catalog.ServerID(3) {
			g.await(ttl, "the dropped partition's log is gone", func() bool { return !hasLog(server, monday) })
			if !hasLog(server, tuesday) {
				t.Errorf("server %d has deleted the log of another partition", server)
			}
		}
		g.wantRecovered(0, 1, 2)
	})
}

// The store deletes its oldest segment first, so the remainder looks like a trimmed log.
func TestDeletion_FinishesAfterMoveIsUndone(t *testing.T) {
	testkit.Slow(t)
	for _, crash := range []bool{false, true} {
		t.Run(fmt.Sprint("crash ", crash), func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				g.boot(3)
				heal := g.machine(2).fail(errDisk, "delete")
				g.move(0, 1, 3)
				g.awaitISR(0, 1, 3)
				time.Sleep(time.Second)
				g.edit(2, func(l *tabletserver.Log) error { return l.Trim(2) })
				g.edit(2, (*tabletserver.Log).Sync)

				g.move(2, 0, 1)
				time.Sleep(2 * ttl)
				g.write(1)
				if crash {
					g.powerOff(2)
					g.boot(2)
				}
				heal()
				g.wantRecovered(0, 1, 2)
			})
		})
	}
}

func TestDeletion_HangIsReported(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.boot(3)
		resume := g.machine(2).hang("delete")
		g.move(0, 1, 3)
		g.awaitISR(0, 1, 3)

		time.Sleep(12 * ttl)
		g.awaitWarning(2, "has not finished")

		resume()
		g.await(ttl, "the warning is withdrawn", func() bool { return len(g.server(2).Metrics().Warnings) == 0 })
	})
}

func TestDeletion_FailureIsReported(t *testing.T) {
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.boot(3)
		g.machine(2).fail(errDisk, "delete")
		g.move(0, 1, 3)
		g.awaitISR(0, 1, 3)
		time.Sleep(time.Second)

		g.move(0, 1, 2) // it cannot finish before the deletion does
		g.awaitWarning(2, errDisk.Error())
	})
}

func TestDeletion_SlowDeletionSparesNextReplica(t *testing.T) {
	testkit.Slow(t)
	for name, moves := range map[string][][]catalog.ServerID{
		"back":             {{2, 0, 1}},
		"back, away, back": {{2, 0, 1}, {0, 1, 3}, {2, 0, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				g.boot(3)
				g.machine(2).slowDown("delete", 2*ttl)
				g.move(0, 1, 3)
				g.awaitISR(0, 1, 3)
				for _, to := range moves {
					g.move(to...)
					g.awaitISR(slices.Sorted(slices.Values(to))...)
					g.write(1)
				}
				g.wantRecovered(0, 1, 2)
			})
		})
	}
}

func (f *fixture) awaitOrphans(servers uint64) {
	f.t.Helper()
	f.await(4*ttl, fmt.Sprint(servers, " servers have orphans"), func() bool {
		return f.Server("n1").Node().State().ServersWithOrphans() == int(servers)
	})
	status := testkit.Must(pb.NewClusterClient(f.admin).Status(f.t.Context(), &pb.StatusRequest{QueryMembers: true}))(f.t)
	if got := status.GetCounts().GetServersWithOrphans(); got != servers {
		f.t.Errorf("the status counts %d servers with orphans, want %d", got, servers)
	}
}

func TestOrphans_KeptUntilDeletedOnRequest(t *testing.T) {
	testkit.Slow(t)
	run(t, 1, func(t *testing.T, f *fixture) {
		g := &group{fixture: f}
		g.boot(0, 1, 2)
		early := g.backup()
		g.createTable(1, 3)
		g.awaitISR(0, 1, 2)
		g.write(3)
		late := g.backup()

		// The servers keep running, and have no checkpoint yet.
		g.restore(early, false)
		g.awaitOrphans(3)
		g.restore(late, false)
		g.awaitOrphans(0)
		g.wantRecovered(0, 1, 2)
		testkit.NoError(t, g.server(0).DeleteOrphans(t.Context()))
		g.wantRows()

		g.stop(0, 1, 2)
		g.restore(early, true)

		// The backup predates two restores, so the servers have seen more than a third one skips.
		awaitStart := g.bootInBackground(0, 1, 2)
		g.recoverFromRollback()
		awaitStart()
		g.awaitOrphans(3)
		testkit.NoError(t, g.server(0).DeleteOrphans(t.Context()))
		g.awaitOrphans(2)
		for id := range catalog.ServerID(3) {
			if deleted := !g.hasLogs(id); deleted != (id == 0) {
				t.Errorf("server %d: log deleted = %t", id, deleted)
			}
		}
	})
}

func TestOrphans_MorePartitionsThanRecordLists(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		g := &group{fixture: f}
		var deletions atomic.Int32
		countDeletion := func(_ context.Context, op tabletserver.Op, _ routing.TableBucket) error {
			if op == tabletserver.OpDelete {
				deletions.Add(1)
			}
			return nil
		}
		store := &tabletserver.Store{Dir: t.TempDir(), Before: countDeletion}
		ts := testkit.Must(store.Start(t.Context(), f.admin, tablet.Config{Addr: "s:1", Dir: store.Dir}))(t)
		defer ts.Close()

		f.do(catalog.CreateDatabase{Name: "db"})
		f.do(catalog.CreateTable{
			Table: table, Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}, {Name: "day", Type: "STRING"}},
			PartitionKeys: []string{"day"}, Buckets: catalog.Some[int32](2), ReplicationFactor: 1,
		})
		createPartition := func(day string) {
			f.do(catalog.CreatePartitions{Table: table, Specs: []catalog.PartitionSpec{{{Key: "day", Value: day}}}})
		}
		createPartition("kept")
		backup := g.backup()
		for day := range syscmd.MaxOrphans + 1 {
			createPartition(fmt.Sprint(day))
		}
		time.Sleep(time.Second)
		for p := range f.Server("n1").Node().State().Partitions(f.table().ID, "") {
			bucket := routing.TableBucket{Table: p.Table, Partition: p.ID}
			testkit.Must(ts.Append(t.Context(), routing.Request{Bucket: bucket, Count: 2}, []byte("row")))(t)
		}

		g.restore(backup, false)
		f.awaitOrphans(1)
		testkit.NoError(t, ts.DeleteOrphans(t.Context()))
		f.awaitOrphans(0)

		if n := deletions.Load(); n != syscmd.MaxOrphans+1 {
			t.Errorf("%d partitions were deleted, want %d", n, syscmd.MaxOrphans+1)
		}
		testkit.NoError(t, ts.Check(routing.Request{Bucket: routing.TableBucket{Table: f.table().ID}, Count: 2}))
	})
}
