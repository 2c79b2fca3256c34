package tablet_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
)

// imageCluster copies the directory of the only node, as a VM image would. The result puts that copy back.
func (f *fixture) imageCluster() (revert func()) {
	time.Sleep(100 * time.Millisecond) // for the acknowledgments in flight
	synctest.Wait()
	image := f.t.TempDir()
	testkit.NoError(f.t, os.CopyFS(image, os.DirFS(f.Dir("n1"))))

	return func() {
		f.Crash("n1")
		testkit.NoError(f.t, os.RemoveAll(f.Dir("n1")))
		testkit.NoError(f.t, os.CopyFS(f.Dir("n1"), os.DirFS(image)))
		f.Restart("n1")
		f.WaitReady()
		f.admin = f.Client()
	}
}

func (f *fixture) isRolledBack() bool {
	for _, problem := range f.Server("n1").Node().Status().Health {
		if problem.Code == "ROLLED_BACK" {
			return true
		}
	}
	return false
}

func (f *fixture) awaitRollbackReport() {
	f.t.Helper()
	f.await(3*ttl, "health reports ROLLED_BACK", f.isRolledBack)
}

// recoverFromRollback waits for the report of a rollback, and takes the steps that it names.
func (g *group) recoverFromRollback() {
	g.t.Helper()
	g.awaitRollbackReport()
	g.restoreAndWait(g.backup())
}

// restoreAndWait restores a backup into the same cluster, and waits for the grace period.
func (g *group) restoreAndWait(backup []byte) {
	g.t.Helper()
	g.restore(backup, false)
	if g.isRolledBack() {
		g.t.Fatal("health reports ROLLED_BACK after the restore")
	}
	time.Sleep(time.Minute + ttl)
}

// inBackground runs calls that wait for an operator. The result waits until they have succeeded.
func (f *fixture) inBackground(ids []catalog.ServerID, start func(catalog.ServerID) error) (await func()) {
	results := make(chan error, len(ids))
	for _, id := range ids {
		go func() { results <- start(id) }()
		time.Sleep(time.Millisecond)
	}

	return func() {
		f.t.Helper()
		f.await(3*ttl, "the servers have started", func() bool { return len(results) == len(ids) })
		for range ids {
			testkit.NoError(f.t, <-results)
		}
	}
}

func (g *group) bootInBackground(ids ...catalog.ServerID) (await func()) {
	return g.inBackground(ids, g.tryBoot)
}

// wantOutOfService checks that the rollback is reported, and that the cluster then neither serves nor creates tables.
func (g *group) wantOutOfService() {
	g.t.Helper()
	g.awaitRollbackReport()
	time.Sleep(ttl)
	if g.leading() != nil || len(g.accepting(g.requests[0])) > 0 {
		g.t.Fatal("a server leads the bucket after the rollback was reported")
	}

	_, err := g.admin.Do(g.t.Context(), catalog.CreateDatabase{Name: "late"})
	if rejection, ok := errors.AsType[*catalog.Error](err); !ok || rejection.Reason != catalog.ReasonRolledBack {
		g.t.Fatalf("CreateDatabase returned %v, want ROLLED_BACK", err)
	}
}

// overtake advances the cluster beyond a revision.
func (f *fixture) overtake(revision catalog.Revision) {
	for i := 0; f.catalog().Revision() <= revision; i++ {
		f.do(catalog.CreateDatabase{Name: fmt.Sprint("filler", i)})
	}
}

// changeLeader writes rows in a new leader epoch, which all servers record.
func (g *group) changeLeader() {
	g.t.Helper()
	next := (g.state().Leader + 1) % 3
	g.elect(next, false)
	g.await(ttl, "the next server leads", func() bool { return g.leading() == g.server(next) })
	g.write(5)
}

func TestWitness_RejectsEarlierState(t *testing.T) {
	testkit.Slow(t)
	kill := func(g *group) { g.powerOff(0, 1, 2) }
	for name, tt := range map[string]struct {
		stop        func(*group) // nil if the servers keep running
		isOvertaken bool
	}{
		"running":           {},
		"killed":            {stop: kill},
		"closed":            {stop: func(g *group) { g.stop(0, 1, 2) }},
		"overtaken cluster": {stop: kill, isOvertaken: true},
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
				revert := g.imageCluster()
				g.changeLeader()
				var stopped []catalog.ServerID
				if tt.stop != nil {
					tt.stop(g)
					stopped = []catalog.ServerID{0, 1, 2}
				}
				lostEpoch := g.state().LeaderEpoch
				lostRevision := g.catalog().Revision()

				revert()
				if tt.isOvertaken {
					g.overtake(lostRevision)
				}
				awaitStart := g.bootInBackground(stopped...)
				g.wantOutOfService()

				g.recoverFromRollback()
				awaitStart()
				g.wantRecovered(0, 1, 2)
				if got := g.state().LeaderEpoch; got <= lostEpoch {
					t.Errorf("the leader epoch is %d, want more than the lost %d", got, lostEpoch)
				}
			})
		})
	}
}

// The cluster has only lost changes that no server has acted on.
func TestWitness_AcceptsHarmlessRollback(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		revert := g.imageCluster()
		g.overtake(g.catalog().Revision() + 20)
		g.write(5)
		time.Sleep(ttl)

		revert()
		time.Sleep(3 * ttl)
		if g.isRolledBack() {
			t.Fatal("health reports ROLLED_BACK")
		}
		g.wantRecovered(0, 1, 2)
	})
}

// Server 0 was down in the lost time, so it cannot prove the rollback. It is in the old ISR, and lacks rows.
func TestWitness_OutdatedISRLosesNoRow(t *testing.T) {
	testkit.Slow(t)
	for name, delay := range map[string]time.Duration{"prompt witness": 0, "late witness": 6 * ttl} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
				revert := g.imageCluster()
				g.powerOff(0)
				g.awaitISR(1, 2)
				g.write(5)
				g.powerOff(1, 2)

				revert()
				awaitFirst := g.bootInBackground(0)
				time.Sleep(delay)
				if ts := g.leading(); ts != nil {
					if _, err := ts.Append(t.Context(), g.requests[0], []byte("alone")); err == nil {
						t.Fatal("one server has acknowledged a row")
					}
				}

				awaitOthers := g.bootInBackground(1, 2)
				g.wantOutOfService()
				g.recoverFromRollback()
				awaitFirst()
				awaitOthers()
				g.wantRecovered(0, 1, 2)
			})
		})
	}
}

// Only server 3 knows of the lost time. It stops the servers that have continued without it.
func TestWitness_LateWitnessStopsOtherServers(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		revert := g.imageCluster()
		g.boot(3)
		g.stop(3)

		revert()
		time.Sleep(3 * ttl)
		g.wantRecovered(0, 1, 2)

		awaitStart := g.bootInBackground(3)
		g.wantOutOfService()
		g.recoverFromRollback()
		awaitStart()
		g.wantRecovered(0, 1, 2)
	})
}

// The restore cannot know of the rollback, so it keeps the outdated ISR.
func TestWitness_RestoreBeforeReportLosesNoRow(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		revert := g.imageCluster()
		g.powerOff(0)
		g.awaitISR(1, 2)
		g.write(5)
		g.powerOff(1, 2)

		revert()
		g.restoreAndWait(g.backup())
		g.boot(0)
		time.Sleep(2 * ttl)

		awaitStart := g.bootInBackground(1, 2)
		g.wantOutOfService()
		g.recoverFromRollback()
		awaitStart()
		g.wantRecovered(0, 1, 2)
	})
}

func TestWitness_RollbackAcrossRestore(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		revert := g.imageCluster()
		g.restoreAndWait(g.backup())
		g.wantRecovered(0, 1, 2)
		g.changeLeader()

		revert()
		g.wantOutOfService()
		g.recoverFromRollback()
		g.wantRecovered(0, 1, 2)
	})
}

// recreateTable creates the table in a cluster that lacks it, and makes its bucket the fixture's.
func (f *fixture) recreateTable(replicas int32) {
	f.do(catalog.CreateDatabase{Name: "db", IfNotExists: true})
	f.do(catalog.CreateTable{
		Table: table, Columns: []catalog.NewColumn{{Name: "other", Type: "INT"}}, Buckets: catalog.Some[int32](1),
		ReplicationFactor: replicas,
	})
	f.requests[0].Bucket.Table = f.table().ID
}

// reuseTableID reverts the cluster, and creates a table that gets the ID of the fixture's.
func (f *fixture) reuseTableID(revert func(), replicas int32) {
	f.t.Helper()
	lost := f.requests[0].Bucket.Table
	revert()
	f.recreateTable(replicas)
	if got := f.table().ID; got != lost {
		f.t.Fatalf("the new table has ID %d, want %d", got, lost)
	}
}

func TestWitness_ReusedTableIDGetsNoRows(t *testing.T) {
	testkit.Slow(t)
	for name, resolve := range map[string]func(g *group, newerBackup []byte){
		"drop and create": func(g *group, _ []byte) {
			g.dropAndPurge()
			g.awaitNoLogs()
			g.recreateTable(3)
			g.acked = nil
		},
		"delete orphans": func(g *group, _ []byte) {
			for id := range catalog.ServerID(3) {
				testkit.NoError(g.t, g.server(id).DeleteOrphans(g.t.Context()))
			}
			g.acked = nil
		},
		"restore a newer backup": func(g *group, newerBackup []byte) { g.restoreAndWait(newerBackup) },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fixture) {
				g := newGroup(f, tablet.Config{})
				g.boot(0, 1, 2)
				revert := g.imageCluster()
				g.createTable(1, 3)
				g.awaitISR(0, 1, 2)
				g.write(5)
				newerBackup := g.backup()
				g.stop(0, 1, 2)

				g.reuseTableID(revert, 3)
				awaitStart := g.bootInBackground(0, 1, 2)
				g.recoverFromRollback()
				awaitStart()
				for id := range catalog.ServerID(3) {
					g.awaitWarning(id, "rows of another table")
					_, err := g.server(id).ReadReplica(t.Context(), g.requests[0].Bucket, catalog.LogPosition{}, nil)
					if !errors.Is(err, catalog.ErrLeaderNotAvailable) || !g.stores(id, g.acked[4]) {
						t.Fatalf("server %d: ReadReplica() = %v, want an offline replica that keeps its rows", id, err)
					}
				}

				resolve(g, newerBackup)
				g.wantRecovered(0, 1, 2)
				g.awaitHealthy()
			})
		})
	}
}

func (f *fixture) startInBackground(ids ...catalog.ServerID) (await func()) {
	return f.inBackground(ids, func(id catalog.ServerID) error { return f.launch(f.newProcess(id), tablet.Config{}) })
}

func TestWitness_SharedStorageRejectsEarlierState(t *testing.T) {
	testkit.Slow(t)
	for name, restarted := range map[string][]catalog.ServerID{"running": nil, "closed": {0, 1}} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fixture) {
				g := &group{fixture: f}
				servers := f.setUp(2, 1, 2)
				revert := f.imageCluster()
				g.elect(1-f.state().Leader, false)
				time.Sleep(time.Second)
				for _, id := range restarted {
					testkit.NoError(t, servers[id].Close())
				}
				lostEpoch := f.state().LeaderEpoch

				revert()
				awaitStart := f.startInBackground(restarted...)
				g.wantOutOfService()
				g.recoverFromRollback()
				awaitStart()

				f.awaitServed(ttl)
				if got := testkit.Must(f.leader().CheckEpoch(f.requests[0]))(t); got <= lostEpoch {
					t.Errorf("the leader epoch is %d, want more than the lost %d", got, lostEpoch)
				}
			})
		})
	}
}

func TestWitness_ReusedTableIDGetsNoSharedData(t *testing.T) {
	testkit.Slow(t)
	for name, resolve := range map[string]func(g *group, newerBackup []byte){
		"drop and create": func(g *group, _ []byte) {
			g.dropAndPurge()
			g.recreateTable(1)
		},
		"restore a newer backup": func(g *group, newerBackup []byte) { g.restoreAndWait(newerBackup) },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fixture) {
				g := &group{fixture: f}
				first := f.start(0)
				revert := f.imageCluster()
				f.createTable(1, 1)
				f.awaitServed(time.Second)
				newerBackup := g.backup()
				testkit.NoError(t, first.Close())

				f.reuseTableID(revert, 1)
				awaitStart := f.startInBackground(0)
				g.recoverFromRollback()
				awaitStart()
				g.awaitWarning(0, "rows of another table")
				if calls := f.servers[1].store.history(); slices.Contains(calls, "lead") {
					t.Fatalf("the store got the calls %v for another table's data", calls)
				}

				resolve(g, newerBackup)
				f.awaitServed(ttl)
				g.awaitHealthy()
			})
		})
	}
}

// Only the storage remembers the servers that have seen the later state.
func TestWitness_NewServerFindsRecordsOfOthers(t *testing.T) {
	testkit.Slow(t)
	run(t, 1, func(t *testing.T, f *fixture) {
		g := &group{fixture: f}
		servers := f.setUp(2, 1, 2)
		revert := f.imageCluster()
		g.elect(1-f.state().Leader, false)
		time.Sleep(time.Second)
		lostEpoch := f.state().LeaderEpoch
		for _, p := range servers {
			testkit.NoError(t, p.Close())
		}

		revert()
		awaitStart := f.startInBackground(2)
		f.await(ttl, "the rollback is reported", f.isRolledBack)
		g.recoverFromRollback()
		awaitStart()

		f.awaitServed(6 * ttl)
		if epoch := f.state().LeaderEpoch; epoch <= lostEpoch {
			t.Errorf("leader epoch = %d, want more than %d", epoch, lostEpoch)
		}
	})
}

// connect points servers that start from now on at a cluster.
func (f *fixture) connect(c *stavetest.Cluster) {
	f.Cluster = c
	f.admin = c.Client()
}

func restoredCluster(t *testing.T, backup []byte, opts ...raftnode.RestoreOption) *stavetest.Cluster {
	t.Helper()
	c := stavetest.NewCluster(t, 1, awaitRestore)
	testkit.Must(c.Server("n1").Node().Restore(t.Context(), bytes.NewReader(backup), opts...))(t)
	return c
}

// wantRejected checks that a server does not start, and changes neither its directory nor the cluster.
func (g *group) wantRejected(id catalog.ServerID) {
	t := g.t
	t.Helper()
	node := g.Server("n1").Node()
	clients := node.State().Counts().Clients
	path := filepath.Join(g.machine(id).dir, "tablet.db")
	before := testkit.Must(os.ReadFile(path))(t)

	if err := g.tryBoot(id); !errors.Is(err, catalog.ErrInvalidArgument) {
		t.Fatalf("Start() = %v, want INVALID_ARGUMENT", err)
	}
	if !bytes.Equal(before, testkit.Must(os.ReadFile(path))(t)) {
		t.Error("the rejected server modified its directory")
	}
	if node.State().Counts().Clients > clients {
		t.Error("the rejected server wrote to the cluster")
	}
}

// Each staging cluster has a pending drop of the table's ID.
func TestStart_RejectsStagingCluster(t *testing.T) {
	testkit.Slow(t)
	for name, newStaging := range map[string]func(*group) *stavetest.Cluster{
		"restored its own backup": func(g *group) *stavetest.Cluster {
			other := &group{fixture: &fixture{t: g.t}}
			other.connect(stavetest.NewCluster(g.t, 1))
			other.boot(0, 1, 2)
			other.createTable(1, 3)
			other.stop(0, 1, 2)
			other.restore(other.backup(), false)
			return other.Cluster
		},
		"is a copy": func(g *group) *stavetest.Cluster {
			return restoredCluster(g.t, g.backup(), raftnode.AsCopy())
		},
		"took the ID on another network": func(g *group) *stavetest.Cluster {
			return restoredCluster(g.t, g.backup(), raftnode.AsReplacement())
		},
		"took the ID, and has just restored its own backup": func(g *group) *stavetest.Cluster {
			g.connect(restoredCluster(g.t, g.backup(), raftnode.AsReplacement()))
			g.restore(g.backup(), false)
			return g.Cluster
		},
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				production := g.Cluster
				g.connect(newStaging(g))
				g.dropAndPurge()
				g.stop(0, 1, 2)
				for id := range catalog.ServerID(3) {
					g.wantRejected(id)
				}

				g.connect(production)
				g.boot(0, 1, 2)
				g.wantRecovered(0, 1, 2)
			})
		})
	}
}

func TestStart_AdoptsDataOnlyIntoCopy(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		backup := g.backup()
		g.stop(0, 1, 2)
		g.cfg.AdoptFrom = g.groupID()

		g.connect(stavetest.NewCluster(t, 1))
		g.restore(g.backup(), false)
		if err := g.tryBoot(0); !errors.Is(err, catalog.ErrInvalidArgument) {
			t.Fatalf("Start() in an unrelated cluster = %v, want INVALID_ARGUMENT", err)
		}

		g.connect(restoredCluster(t, backup, raftnode.AsCopy(), raftnode.WithGracePeriod(0)))
		g.boot(0, 1, 2)
		g.wantRecovered(0, 1, 2)

		// The setting is now stale.
		g.stop(0, 1, 2)
		g.connect(restoredCluster(t, backup, raftnode.AsCopy()))
		g.wantRejected(0)
	})
}

func TestStart_WaitsForRestore(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		backup := g.backup()
		g.stop(0, 1, 2)
		g.cfg.AdoptFrom = g.groupID()
		g.Stop("n1")
		g.connect(stavetest.NewCluster(t, 1, awaitRestore))

		started := make(chan error, 1)
		go func() { started <- g.tryBoot(0) }()
		select {
		case err := <-started:
			t.Fatalf("Start() returned %v before the restore", err)
		case <-time.After(time.Minute):
		}

		testkit.Must(g.Server("n1").Node().Restore(t.Context(), bytes.NewReader(backup), raftnode.AsReplacement()))(t)
		testkit.NoError(t, <-started)
		g.boot(1, 2)
		g.wantRecovered(0, 1, 2)
	})
}

func TestStart_RejectsForeignSharedStorage(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		production := f.Cluster
		testkit.NoError(t, f.setUp(1, 1, 1)[0].Close())

		f.connect(stavetest.NewCluster(t, 1))
		if err := f.launch(f.newProcess(0), tablet.Config{}); !errors.Is(err, catalog.ErrInvalidArgument) {
			t.Fatalf("Start() in another cluster = %v, want INVALID_ARGUMENT", err)
		}

		f.connect(production)
		f.start(0)
		f.awaitServed(time.Second)

		unclaimed := tablet.Config{Addr: "s:1", Store: struct{ tablet.SharedStore }{}}
		if unclaimed.Validate() == nil {
			t.Error("Validate() accepts a shared store without a Claim method")
		}
	})
}

func TestStart_SharedStorageAcceptsOnlyAdoptingGroup(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		server := f.setUp(1, 1, 1)[0]
		backup := (&group{fixture: f}).backup()
		twin := restoredCluster(t, backup, raftnode.AsReplacement())
		original := f.groupID()
		testkit.NoError(t, server.Close())

		f.connect(twin)
		if err := f.launch(f.newProcess(0), tablet.Config{}); !errors.Is(err, catalog.ErrInvalidArgument) {
			t.Fatalf("Start() in a twin = %v, want INVALID_ARGUMENT", err)
		}

		f.connect(restoredCluster(t, backup, raftnode.AsReplacement(), raftnode.WithGracePeriod(0)))
		testkit.NoError(t, f.launch(f.newProcess(0), tablet.Config{AdoptFrom: original}))
		f.awaitServed(time.Second)

		// The storage now belongs to this group.
		f.start(1)
	})
}

// The original lacks the epochs that its replacement has issued, so it needs the procedure for a rollback.
func TestStart_ReturnsFromReplacement(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		production := g.Cluster
		g.stop(0, 1, 2)
		g.cfg.AdoptFrom = g.groupID()
		g.connect(restoredCluster(g.t, g.backup(), raftnode.AsReplacement()))
		g.boot(0, 1, 2)
		g.wantRecovered(0, 1, 2)
		g.stop(0, 1, 2)

		replacement := g.groupID()
		g.connect(production)
		g.wantRejected(0)

		g.cfg.AdoptFrom = replacement
		awaitStart := g.bootInBackground(0, 1, 2)
		g.recoverFromRollback()
		awaitStart()
		g.wantRecovered(0, 1, 2)
	})
}

// A twin that is created while the servers are stopped looks exactly like a replacement. It must not destroy what the
// original still has.
func TestStart_RejectsTwinOfStoppedServers(t *testing.T) {
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		production := g.Cluster
		g.stop(0, 1, 2)
		g.connect(restoredCluster(g.t, g.backup(), raftnode.AsReplacement()))
		g.dropAndPurge()
		for id := range catalog.ServerID(3) {
			g.wantRejected(id)
		}

		g.connect(production)
		g.boot(0, 1, 2)
		g.wantRecovered(0, 1, 2)
	})
}
