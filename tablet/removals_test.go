package tablet_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// afterGracePeriod is longer than the grace period of runReshard's table.
const afterGracePeriod = 12 * time.Minute

// restoreIntoNewCluster loses the disks of the nodes, but none of a tablet server.
func (g *group) restoreIntoNewCluster(backup []byte) {
	g.t.Helper()
	g.stop(0, 1, 2)
	g.restore(backup, true)
	time.Sleep(time.Minute)
	g.boot(0, 1, 2)
}

var restores = map[string]func(*group, []byte){
	"same cluster": (*group).restoreAndWait,
	"new cluster":  (*group).restoreIntoNewCluster,
}

func TestUndrop_KeepsRowsAndOffsets(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		_, position, err := g.readRows(g.leading(), catalog.LogPosition{})
		testkit.NoError(t, err)
		read := len(g.acked)
		g.write(2)
		epoch := g.state().LeaderEpoch

		g.do(catalog.DropTable{Table: table})
		time.Sleep(time.Second)
		for id := range catalog.ServerID(3) {
			if _, err := g.server(id).CheckRead(g.requests[0]); !errors.Is(err, catalog.ErrTableNotExist) {
				t.Errorf("server %d: CheckRead() = %v after the drop, want TABLE_NOT_EXIST", id, err)
			}
		}

		g.do(catalog.Undrop{Table: table})
		g.wantRecovered(0, 1, 2)
		if got := g.state().LeaderEpoch; got <= epoch {
			t.Errorf("the leader epoch is %d, want more than %d", got, epoch)
		}

		rest, _, err := g.readRows(g.leading(), position)
		if want := g.acked[read:]; err != nil || !slices.Equal(rest, want) {
			t.Errorf("the reader resumed with %v, %v; want %v", rest, err, want)
		}
	})
}

// A leader serves until it learns of a drop, or its lease expires.
func TestUndrop_KeepsRowsThatOverlapTheDrop(t *testing.T) {
	for name, delay := range map[string]time.Duration{"late feed": ttl / 4, "expired lease": 2 * ttl} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				leader := g.leading()
				g.machine(0).conn.feedDelay.Store(int64(delay))
				for _, follower := range []catalog.ServerID{1, 2} { // one that knows of the drop takes no more rows
					g.machine(follower).conn.feedDelay.Store(int64(delay + ttl/10))
				}
				g.do(catalog.DropTable{Table: table})
				before := len(g.acked)
				for range 20 {
					row := fmt.Sprint("row", len(g.acked))
					if _, err := leader.Append(g.t.Context(), g.requests[0], []byte(row)); err == nil {
						g.acked = append(g.acked, row)
					}
					time.Sleep(ttl / 10)
				}
				if late := len(g.acked) - before; late == 0 || late > 10 {
					g.t.Errorf("rows were acknowledged for %d tenths of a TTL after the drop, want 1 to 10", late)
				}

				for id := range catalog.ServerID(3) {
					g.machine(id).conn.feedDelay.Store(0)
				}
				g.do(catalog.Undrop{Table: table})
				g.wantRecovered(0, 1, 2)
			})
		})
	}
}

func TestUndrop_AfterFaultsWhileDropped(t *testing.T) {
	testkit.Slow(t)
	for name, fault := range map[string]func(*group){
		"restart": func(g *group) {
			g.stop(0, 1, 2)
			g.boot(0, 1, 2)
		},
		"power failure": func(g *group) {
			g.powerOff(0, 1, 2)
			g.boot(0, 1, 2)
		},
		"leader's disk replaced": func(g *group) {
			g.stop(0)
			g.wipe(0)
			g.boot(0)
		},
		"orphans deleted": func(g *group) {
			time.Sleep(10 * ttl)
			g.deleteOrphans(0, 1, 2)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				g.do(catalog.DropTable{Table: table})
				time.Sleep(ttl)
				fault(g)

				g.do(catalog.Undrop{Table: table})
				g.wantRecovered(0, 1, 2)
			})
		})
	}
}

// A log that does not open is never reported, but the other replicas served the bucket without it.
func TestUndrop_WithBrokenReplica(t *testing.T) {
	testkit.Slow(t)
	drop := catalog.DropTable{Table: table}
	for name, dropWithFault := range map[string]func(*group){
		"before the drop": func(g *group) {
			g.machine(2).fail(errDisk, "append", "open")
			g.write(3)
			g.awaitISR(0, 1)
			g.do(drop)
		},
		"while dropped": func(g *group) {
			g.do(drop)
			g.stop(0)
			g.machine(0).fail(errDisk, "open")
			g.boot(0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				dropWithFault(g)
				time.Sleep(ttl)

				g.do(catalog.Undrop{Table: table})
				g.await(2*ttl, "the other replicas are in sync", func() bool { return len(g.state().ISR) == 2 })
				time.Sleep(time.Second)
				g.write(1)
				g.wantRows()
			})
		})
	}
}

// One router and its writers run through the drop and the undrop.
func TestUndrop_UnderLoad(t *testing.T) {
	testkit.Slow(t)
	forTablesAndPartitions(t, tablet.Config{}, func(_ *testing.T, r *resharded) {
		r.do(catalog.DropTable{Table: table})
		time.Sleep(ttl)
		r.do(catalog.Undrop{Table: table})

		before := r.writtenRows()
		r.await(ttl, "the writers continue", func() bool { return r.writtenRows() > before+reshardKeys })
		r.wantRows()
	})
}

func (r *resharded) writtenRows() (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, rows := range r.written {
		n += len(rows)
	}
	return n
}

func TestRestore_BringsBackRowsOfDroppedTable(t *testing.T) {
	testkit.Slow(t)
	for name, restore := range restores {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				backup := g.backup()
				g.write(2)
				g.do(catalog.DropTable{Table: table})
				time.Sleep(10 * time.Second)

				restore(g, backup)
				g.wantRecovered(0, 1, 2)
			})
		})
	}
}

func TestRestore_NeverServesDeletedRowsAsEmpty(t *testing.T) {
	testkit.Slow(t)
	for name, restore := range restores {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
				backup := g.backup()
				g.dropAndPurge()
				g.awaitNoLogs()

				restore(g, backup)
				g.wantNoLeader()
				g.wantRecoverStops(admin.Recovery{}, admin.ReasonNoSurvivingCopy, "db.t")
				g.wantNoLeader()

				testkit.Must(g.recoverWith(admin.Recovery{AllowEmpty: true}))(t)
				g.acked = nil
				g.wantRecovered(0, 1, 2)
			})
		})
	}
}

// A server deletes a table in one request, but must remember each of its partitions.
func TestRestore_NeverServesAnyPartitionOfDeletedTable(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, true, tablet.Config{}, func(t *testing.T, r *resharded) {
		r.stopLoad()
		r.do(catalog.CreatePartitions{Table: table, Specs: []catalog.PartitionSpec{{{Key: "p", Value: "b"}}}})
		time.Sleep(ttl)
		backup := r.backup()
		r.dropAndPurge()
		r.await(ttl, "the logs are deleted", func() bool { return r.storedBuckets() == 0 })

		r.restoreIntoNewCluster(backup)
		time.Sleep(3 * ttl)
		for _, name := range []string{"a", "b"} {
			p, _ := r.catalog().Partition(r.table().ID, name)
			if leader := p.Placement.Bucket(0).Leader; leader != catalog.NoServer {
				t.Errorf("server %d serves partition %s without its rows", leader, name)
			}
		}
	})
}

// The server that was down during the purge has missed rows too.
func TestRecover_NeverServesCopyThatEscapedDeletion(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		escaped := slices.Clone(g.acked)
		g.stop(2)
		g.write(3)
		backup := g.backup()
		g.dropAndPurge()
		time.Sleep(ttl)

		g.restoreAndWait(backup)
		g.boot(2)
		g.wantRecoverStops(admin.Recovery{}, admin.ReasonNoSurvivingCopy, "db.t")

		testkit.Must(g.recoverWith(admin.Recovery{AllowEmpty: true}))(t)
		g.acked = escaped
		g.wantRecovered(0, 1, 2)
	})
}

// reshardAfterBackup returns a backup, after which the table is resharded to each count and written.
func (r *resharded) reshardAfterBackup(counts ...int32) (backup []byte) {
	backup = r.backup()
	for _, count := range counts {
		r.reshard(count)
		time.Sleep(time.Second)
	}
	r.stopLoad()
	return backup
}

func (r *resharded) reopenRouter() {
	r.router = testkit.Must(r.Client().OpenRouter(r.t.Context(), table))(r.t)
}

func TestRestore_KeepsCommittedSuccessor(t *testing.T) {
	testkit.Slow(t)
	for name, delay := range map[string]time.Duration{"source kept": 0, "source deleted": afterGracePeriod} {
		t.Run(name, func(t *testing.T) {
			forTablesAndPartitions(t, tablet.Config{}, func(_ *testing.T, r *resharded) {
				backup := r.reshardAfterBackup(2)
				time.Sleep(delay)

				r.restoreAndWait(backup)
				r.reopenRouter()
				r.wantRows()
			})
		})
	}
}

func TestRecover_ServesSuccessorOnRequest(t *testing.T) {
	testkit.Slow(t)
	for name, tt := range map[string]struct {
		counts []int32
		delay  time.Duration
	}{
		"source kept":    {counts: []int32{2}},
		"source deleted": {counts: []int32{2}, delay: afterGracePeriod},
		"two reshards":   {counts: []int32{2, 3}, delay: afterGracePeriod},
	} {
		t.Run(name, func(t *testing.T) {
			forTablesAndPartitions(t, tablet.Config{}, func(t *testing.T, r *resharded) {
				backup := r.reshardAfterBackup(tt.counts...)
				time.Sleep(tt.delay)

				r.restoreIntoNewCluster(backup)
				r.wantRecoverStops(admin.Recovery{}, admin.ReasonReshardUndecided, "db.t (to 2 buckets)")
				time.Sleep(10 * ttl)
				route := r.route()
				if _, hasLeader := route.Leader(); hasLeader {
					t.Error("the outdated source has a leader")
				}
				if n := r.Server("n1").Node().State().ServersWithOrphans(); n != 0 {
					t.Errorf("%d servers offer the successor as an orphan", n)
				}
				for id := range catalog.ServerID(3) {
					_ = r.server(id).DeleteOrphans(t.Context()) // it must not delete the successor, whatever it returns
				}

				testkit.Must(r.recoverWith(admin.Recovery{Reshards: admin.ServeSuccessors}))(t)
				r.reopenRouter()
				r.wantRows()
			})
		})
	}
}

// Server 3 has no replica of the source, so none of its log reports carries the commit.
func TestRecover_LearnsOfReshardFromSuccessorAlone(t *testing.T) {
	testkit.Slow(t)
	forTablesAndPartitions(t, tablet.Config{}, func(t *testing.T, r *resharded) {
		r.boot(3)
		backup := r.reshardAfterBackup(2)

		r.stop(0, 1, 2, 3)
		r.restore(backup, true)
		time.Sleep(time.Minute)
		r.boot(3)
		time.Sleep(3 * ttl)

		if n := len(r.catalog().UndecidedReshards()); n != 1 {
			t.Errorf("%d reshards are undecided, want 1", n)
		}
		if n := r.catalog().ServersWithOrphans(); n != 0 {
			t.Errorf("%d servers offer the successor as an orphan", n)
		}
	})
}

func TestRecover_ServesSourceOnRequest(t *testing.T) {
	testkit.Slow(t)
	forTablesAndPartitions(t, tablet.Config{}, func(t *testing.T, r *resharded) {
		r.stopLoad()
		backup := r.reshardAfterBackup(2)

		r.restoreIntoNewCluster(backup)
		testkit.Must(r.recoverWith(admin.Recovery{Reshards: admin.ServeSources}))(t)
		r.reopenRouter()
		r.wantRows()

		if n := r.storedBuckets(); n != 4+2 {
			t.Errorf("the server has %d logs during the successor's grace period, want 6", n)
		}
		r.do(catalog.Purge{Table: table})
		r.await(ttl, "the successor is deleted", func() bool { return r.storedBuckets() == 4 })
	})
}

// The reshard of db.t is hidden by a drop, so the operator's choice is about db.shown alone.
func TestRecover_GivesUpOnlyPlannedSuccessors(t *testing.T) {
	testkit.Slow(t)
	forTablesAndPartitions(t, tablet.Config{}, func(t *testing.T, r *resharded) {
		r.do(catalog.CreateTable{
			Table: "db.shown", Columns: []catalog.NewColumn{{Name: "k", Type: "INT NOT NULL"}},
			BucketKeys: []string{"k"}, Buckets: catalog.Some[int32](1), ReplicationFactor: 3,
		})
		r.do(catalog.DropTable{Table: table})
		backup := r.backup()
		r.do(catalog.Undrop{Table: table})
		time.Sleep(ttl)
		shown := catalog.ReshardTable{Table: "db.shown", Buckets: 2, KeysConfirmed: true}
		testkit.NoError(t, r.admin.Reshard(t.Context(), shown, nil))
		r.reshardAfterBackup(2)
		r.restoreIntoNewCluster(backup)
		r.wantRecoverStops(admin.Recovery{}, admin.ReasonReshardUndecided, "db.shown")

		undropMeanwhile := func(plan admin.RecoveryPlan) error {
			if !slices.Equal(plan.Reshards, []string{"table db.shown"}) {
				t.Errorf("the plan gives up the successors of %q, want that of db.shown", plan.Reshards)
			}
			r.do(catalog.Undrop{Table: table})
			return nil
		}
		choice := admin.Recovery{Reshards: admin.ServeSources, Approve: undropMeanwhile}
		r.wantRecoverStops(choice, admin.ReasonReshardUndecided, "db.t (to 2 buckets)")

		testkit.Must(r.recoverWith(admin.Recovery{Reshards: admin.ServeSuccessors}))(t)
		r.reopenRouter()
		r.wantRows()
	})
}

func TestRecover_NeverServesDeletedSourceAsEmpty(t *testing.T) {
	testkit.Slow(t)
	forTablesAndPartitions(t, tablet.Config{}, func(t *testing.T, r *resharded) {
		backup := r.reshardAfterBackup(2)
		time.Sleep(afterGracePeriod)

		r.restoreIntoNewCluster(backup)
		r.wantRecoverStops(admin.Recovery{Reshards: admin.ServeSources}, admin.ReasonNoSurvivingCopy, "db.t")

		// The successor has the only copy of all rows.
		testkit.Must(r.recoverWith(admin.Recovery{Reshards: admin.ServeSuccessors}))(t)
		r.reopenRouter()
		r.wantRows()
	})
}

func TestRecover_EmptiesDeletedSourceOnRequest(t *testing.T) {
	testkit.Slow(t)
	forTablesAndPartitions(t, tablet.Config{}, func(t *testing.T, r *resharded) {
		backup := r.reshardAfterBackup(2)
		time.Sleep(afterGracePeriod)

		r.restoreIntoNewCluster(backup)
		report := testkit.Must(r.recoverWith(admin.Recovery{Reshards: admin.ServeSources, AllowEmpty: true}))(t)
		if !strings.Contains(report, "4 restarted empty") {
			t.Errorf("the report is %q, want the source's 4 buckets to restart empty", report)
		}
	})
}

func TestReshard_SourceFilesCanBeFreedEarly(t *testing.T) {
	testkit.Slow(t)
	shorten := catalog.AlterTable{Table: table, Set: []catalog.Property{{Key: catalog.PropGracePeriod, Value: "1s"}}}
	shorten.MaxExpired = 1
	for name, cmd := range map[string]catalog.Command{"shorter period": shorten, "purge": catalog.Purge{Table: table}} {
		t.Run(name, func(t *testing.T) {
			forTablesAndPartitions(t, tablet.Config{}, func(_ *testing.T, r *resharded) {
				r.reshard(2)
				r.do(cmd)
				r.await(ttl, "the source is deleted", func() bool { return r.storedBuckets() == 2 })
				r.wantRows()
			})
		})
	}
}

// A successor that the cluster cannot take yet must not hide the server's other orphans.
func TestOrphans_AreReportedNextToSuccessorOfDroppedSource(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{}, func(t *testing.T, r *resharded) {
		r.do(catalog.DropTable{Table: table})
		backup := r.backup()
		r.do(catalog.Undrop{Table: table})
		r.reshardAfterBackup(2, 3)

		r.do(catalog.CreateTable{
			Table: "db.forgotten", Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}}, ReplicationFactor: 3,
			Buckets: catalog.Some[int32](1),
		})
		created, _ := r.catalog().Table("db.forgotten")
		forgotten := created.ID
		time.Sleep(ttl)
		bucket := routing.TableBucket{Table: forgotten, Partition: routing.NoPartition}
		r.appendTo(routing.Request{Bucket: bucket, Count: 1}, ttl, []byte("row"))

		r.restoreIntoNewCluster(backup)
		time.Sleep(2 * ttl)
		for server := range r.catalog().Servers() {
			if want := []catalog.BucketRef{{Table: forgotten}}; !slices.Equal(server.Orphans, want) {
				t.Errorf("server %d has the orphans %v, want %v", server.ID, server.Orphans, want)
			}
		}
		r.deleteOrphans(0, 1, 2)

		r.do(catalog.Undrop{Table: table})
		testkit.Must(r.recoverWith(admin.Recovery{Reshards: admin.ServeSuccessors}))(t)
		r.reopenRouter()
		r.wantRows()
	})
}

// The source is dropped before any server has reported its reshard.
func TestRecover_OtherTablesReturnNextToDroppedSource(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{}, func(t *testing.T, r *resharded) {
		r.do(catalog.CreateTable{
			Table: "db.other", Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}}, ReplicationFactor: 3,
			Buckets: catalog.Some[int32](1),
		})
		time.Sleep(ttl)
		backup := r.reshardAfterBackup(2)

		r.stop(0, 1, 2)
		r.restore(backup, true)
		r.do(catalog.DropTable{Table: table})
		time.Sleep(time.Minute)
		r.boot(0, 1, 2)
		r.wantRecoverSucceeds()

		r.do(catalog.Undrop{Table: table})
		testkit.Must(r.recoverWith(admin.Recovery{Reshards: admin.ServeSuccessors}))(t)
		r.reopenRouter()
		r.wantRows()
	})
}

// Health used to offer the only copy of the newer rows for deletion.
func TestRecover_KeepsSuccessorOfDroppedSource(t *testing.T) {
	testkit.Slow(t)
	drop := catalog.DropTable{Table: table}
	undrop := catalog.Undrop{Table: table}
	for name, recoverDropped := range map[string]func(*resharded){
		"dropped in the backup": func(r *resharded) {
			r.do(drop)
			backup := r.backup()
			r.do(undrop)
			r.reshardAfterBackup(2)
			r.restoreIntoNewCluster(backup)
		},
		"dropped while undecided": func(r *resharded) {
			r.restoreIntoNewCluster(r.reshardAfterBackup(2))
			time.Sleep(ttl)
			r.do(drop)
		},
	} {
		t.Run(name, func(t *testing.T) {
			forTablesAndPartitions(t, tablet.Config{}, func(t *testing.T, r *resharded) {
				recoverDropped(r)
				time.Sleep(2 * ttl)
				r.wantRecoverSucceeds()
				for id := range catalog.ServerID(3) {
					_ = r.server(id).DeleteOrphans(t.Context()) // it must not delete the successor, whatever it returns
				}

				r.do(undrop)
				testkit.Must(r.recoverWith(admin.Recovery{Reshards: admin.ServeSuccessors}))(t)
				r.reopenRouter()
				r.wantRows()
			})
		})
	}
}
