package tablet_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/world"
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
	testkit.Slow(t)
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

// runLenient is like runGroup, with stores that declare that they discard damaged records.
func runLenient(t *testing.T, replicas int, test func(*testing.T, *group), properties ...catalog.Property) {
	run(t, 1, func(t *testing.T, f *fixture) {
		g := newGroup(f, tablet.Config{})
		g.isLenient = true
		g.boot(0, 1, 2)
		f.createTable(1, replicas, properties...)
		g.await(ttl, "the bucket is served", func() bool { return g.leading() != nil })
		test(t, g)
	})
}

// The discarded rows are newer than the last checkpoint, so only the other logs show that they are missing.
func TestLenientStore_KeepsRowsAfterCheckpoint(t *testing.T) {
	for name, c := range map[string]struct {
		stop    func(*group, ...catalog.ServerID)
		damaged []catalog.ServerID
	}{
		"crash, leader":   {(*group).powerOff, []catalog.ServerID{0}},
		"crash, follower": {(*group).powerOff, []catalog.ServerID{1}},
		"crash, majority": {(*group).powerOff, []catalog.ServerID{0, 1}},
		"stop, majority":  {(*group).stop, []catalog.ServerID{0, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			runLenient(t, 3, func(_ *testing.T, g *group) {
				g.awaitISR(0, 1, 2)
				g.write(3)
				time.Sleep(ttl) // for a checkpoint
				g.write(3)

				c.stop(g, 2, 1, 0)
				for _, id := range c.damaged {
					g.edit(id, func(l *tabletserver.Log) error { return l.Truncate(l.End() - 2) })
					g.edit(id, (*tabletserver.Log).Sync)
				}

				g.boot(0, 1)
				g.wantNoLeader()
				g.boot(2)
				g.wantRecovered(0, 1, 2)
			})
		})
	}
}

func TestLenientStore_NeedsSecondCopy(t *testing.T) {
	for name, replicas := range map[string]int{"one replica": 1, "three replicas": 3} {
		t.Run(name, func(t *testing.T) {
			runLenient(t, replicas, func(t *testing.T, g *group) {
				_, err := g.leading().Append(t.Context(), g.requests[0], []byte("row"))
				if !errors.Is(err, catalog.ErrNotEnoughReplicas) || !strings.Contains(err.Error(), catalog.PropMinISR) {
					t.Errorf("Append() = %v, want a rejection that names the minimum ISR", err)
				}
			}, catalog.Property{Key: catalog.PropMinISR, Value: "1"})
		})
	}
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

// Server 0 has missed the rows, and server 2 is put back to before them, so only server 1 has them.
func TestRollback_CopyOfRunningServerDoesNotWin(t *testing.T) {
	testkit.Slow(t)
	for name, tt := range map[string]struct{ copyLate, crash bool }{
		"stopped": {}, "crashed": {crash: true}, "late copy": {copyLate: true}, "both": {copyLate: true, crash: true},
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				old := g.machine(2).image()
				g.stop(0)
				g.awaitISR(1, 2)
				if tt.copyLate {
					old = g.machine(2).image()
				}
				g.write(100)
				if tt.crash {
					g.powerOff(1, 2)
				} else {
					g.stop(1, 2)
				}

				g.machines[2].Store(old)
				g.boot(2, 0)
				g.wantNoLeader()
				if !tt.crash {
					g.awaitWarning(2, "old copy")
				}
				g.boot(1)
				g.wantRecovered(0, 1, 2)
			})
		})
	}
}

// Two directories are rolled back at once, after less time than a checkpoint takes.
func TestRollback_CommittedRowsAreKeptUntilLossIsAccepted(t *testing.T) {
	testkit.Slow(t)
	setUp := func(g *group) {
		old := []*machine{g.machine(0).image(), g.machine(1).image()}
		g.write(5)
		time.Sleep(time.Second)
		g.stop(2)
		g.powerOff(0, 1)
		for id, m := range old {
			g.machines[id].Store(m)
		}

		g.boot(0, 1)
		g.awaitISR(0, 1)
		g.boot(2)
		g.awaitWarning(2, "keeps committed rows")
		time.Sleep(3 * ttl)
		g.awaitISR(0, 1)
	}

	t.Run("discard", func(t *testing.T) {
		runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
			setUp(g)
			g.elect(g.state().Leader, true)
			g.acked = g.acked[:3]
			g.awaitHealthy()
			g.wantRecovered(0, 1, 2)
		})
	})
	t.Run("recover", func(t *testing.T) {
		runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
			setUp(g)
			g.stop(0, 1)
			g.wantNoLeader()
			g.elect(2, true)
			g.boot(0, 1)
			g.awaitHealthy()
			g.wantRecovered(0, 1, 2)
		})
	})
}

func TestRollback_ShortLogIsReported(t *testing.T) {
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.stop(0)
		g.deleteLogs(0)
		g.boot(0)
		g.awaitWarning(0, "lost records")
		g.wantRecovered(0, 1, 2)
	})
}

// Server 1 has all rows. An empty log cannot confirm that the log of server 2 is current.
func TestRollback_EmptyDiskIsNotAWitness(t *testing.T) {
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		old := g.machine(2).image()
		g.write(10)
		g.powerOff(0, 1, 2)
		time.Sleep(2 * ttl)

		g.wipe(0)
		g.machines[2].Store(old)
		g.boot(2, 0)
		time.Sleep(ttl)
		g.boot(1)
		g.wantRecovered(0, 1, 2)
	})
}

func TestRollback_ConflictOutlastsTrimming(t *testing.T) {
	testkit.Slow(t)
	for name, disturb := range map[string]func(*group){
		"election": func(g *group) { g.elect(1-g.state().Leader, false) },
		"restart": func(g *group) {
			g.stop(2)
			g.boot(2)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{MaxTrimDelay: time.Second}, func(t *testing.T, g *group) {
				old := []*machine{g.machine(0).image(), g.machine(1).image()}
				g.write(5)
				onlyOnServer2 := g.acked[len(g.acked)-1]
				time.Sleep(time.Second)
				g.stop(2)
				g.powerOff(0, 1)
				for id, m := range old {
					g.machines[id].Store(m)
				}
				g.boot(0, 1)
				g.awaitISR(0, 1)
				g.boot(2)
				g.awaitWarning(2, "keeps committed rows")

				g.write(20)
				time.Sleep(2 * time.Second)
				for id := range catalog.ServerID(2) {
					testkit.NoError(t, g.server(id).Trim(t.Context(), g.requests[0].Bucket, catalog.AtOffset(math.MaxInt64)))
				}
				disturb(g)
				time.Sleep(ttl)

				if !g.stores(2, onlyOnServer2) {
					t.Errorf("committed rows were discarded without consent; warnings: %q", g.server(2).Metrics().Warnings)
				}
			})
		})
	}
}

// No checkpoint has the rows yet, but server 2 has trimmed some, which shows that they were committed.
func TestRollback_TrimmedRowsCountAsCommittedAfterCrash(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		old := []*machine{g.machine(0).image(), g.machine(1).image()}
		g.write(5)
		time.Sleep(time.Second)
		testkit.NoError(t, g.server(2).Trim(t.Context(), g.requests[0].Bucket, catalog.AtOffset(math.MaxInt64)))
		g.halt(0, 1, 2)
		for id, m := range old {
			g.machines[id].Store(m)
		}

		g.boot(0, 1)
		g.awaitISR(0, 1)
		g.boot(2)
		time.Sleep(ttl)
		if !g.stores(2, g.acked[len(g.acked)-1]) {
			t.Fatal("committed rows were discarded without consent")
		}

		g.elect(g.state().Leader, true)
		g.acked = g.acked[:3]
		g.wantRecovered(0, 1, 2)
	})
}

// tieringJob copies the first bucket to a lake, and follows the advice of a tablet.DivergedError.
type tieringJob struct {
	g        *group
	position catalog.LogPosition
	rows     []string
	// resumed lists the positions at which it has continued after an error.
	resumed []catalog.LogPosition
}

func (j *tieringJob) run() {
	t := j.g.t
	t.Helper()
	rows, next, err := j.g.readRows(j.g.leading(), j.position)
	if diverged, ok := errors.AsType[*tablet.DivergedError](err); ok {
		j.resumed = append(j.resumed, diverged.Resume)
		rows, next, err = j.g.readRows(j.g.leading(), diverged.Resume)
	}
	testkit.NoError(t, err)

	j.rows = append(j.rows, rows...)
	j.position = next
}

// writeNamed is like write, but its rows differ from those that had the same offsets before.
func (g *group) writeNamed(name string, n int) (rows []string) {
	g.t.Helper()
	for i := range n {
		row := fmt.Sprint(name, i)
		testkit.Must(g.leading().Append(g.t.Context(), g.requests[0], []byte(row)))(g.t)
		rows = append(rows, row)
	}
	return rows
}

func (j *tieringJob) wantRows(parts ...[]string) {
	j.g.t.Helper()
	if want := slices.Concat(parts...); !slices.Equal(j.rows, want) {
		j.g.t.Fatalf("the lake has %v, want %v", j.rows, want)
	}
}

// runWithClock runs a test with a group that has no servers yet, and whose node uses the given clock.
func runWithClock(t *testing.T, test func(*testing.T, *group, *world.Clock)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		clock := world.NewClock()
		cl := stavetest.NewEmbeddedCluster(t, 1, func(ctx context.Context, h *stavetest.Host) error {
			environment := seams.From(ctx)
			environment.Clock = clock
			node, err := stave.Start(seams.With(ctx, environment), h.NodeConfig())
			if err != nil {
				return err
			}

			<-ctx.Done()
			return node.Close()
		})
		test(t, newGroup(&fixture{Cluster: cl, t: t, admin: cl.Client()}, tablet.Config{}), clock)
	})
}

// skipAgeHold skips the hours for which a restore suspends the expiry of partitions.
func (f *fixture) skipAgeHold(clock *world.Clock) {
	const step = 900 * time.Millisecond // the lease clock ignores a step of more than a second
	const batchSize = 256

	// The node reads its clock for each command, even for an invalid one that never enters the log.
	invalid := raftnode.Submission{Command: catalog.Revoke{TokenID: "-", Permission: catalog.Some(catalog.Permission{})}}
	batch := slices.Repeat([]raftnode.Submission{invalid}, batchSize)
	node := f.Server("n1").Node()

	total := time.Duration(state.AgeHold)*time.Millisecond + time.Minute
	clock.Skip(total, step)
	for range total/step/batchSize + 1 {
		node.SubmitAll(f.t.Context(), batch)
	}

	f.admin = f.Client()
	f.do(catalog.CreateDatabase{Name: "later"})
	if held := f.catalog().Cluster().Held(); held > 0 {
		f.t.Fatalf("expiry is still suspended for %d ms", held)
	}
}

// The logs restart at offset 0, while the restored lake position is at 100.
func TestPosition_RestoredTableIsTieredAgain(t *testing.T) {
	testkit.Slow(t)
	for _, count := range []int{60, 100, 160} {
		t.Run(fmt.Sprint(count, " rows"), func(t *testing.T) {
			runWithClock(t, func(t *testing.T, g *group, clock *world.Clock) {
				g.boot(0, 1, 2)
				g.createTiered(3)
				g.write(100)
				job := &tieringJob{g: g}
				job.run()
				g.tierAt(job.position)
				backup := g.backup()

				g.do(catalog.DropTable{Table: tieredTable})
				time.Sleep(ttl)
				g.stop(0, 1, 2)
				g.restore(backup, false)
				g.skipAgeHold(clock)
				g.boot(0, 1, 2)
				g.await(ttl, "the restored bucket has a leader", func() bool { return g.leading() != nil })
				time.Sleep(time.Second)
				newRows := g.writeNamed("new", count)

				err := g.leading().Trim(t.Context(), g.requests[0].Bucket, job.position)
				isHarmless := err == nil || errors.Is(err, catalog.ErrLogOffsetOutOfRange)
				if !isHarmless {
					t.Fatalf("Trim() = %v", err)
				}

				g.setRetention("1")
				g.wantKept()

				job.run()
				job.wantRows(g.acked, newRows)
				g.tierAt(job.position)
				g.wantDropped()
			})
		})
	}
}

// acceptLoss stops two servers, and elects the third, which is stopped and lacks their latest rows.
func (g *group) acceptLoss(elected catalog.ServerID, others ...catalog.ServerID) {
	g.t.Helper()
	g.stop(others...)
	g.boot(elected)
	g.wantNoLeader()
	g.elect(elected, true)
}

func TestPosition_ResumesWhereAcceptedLossStarts(t *testing.T) {
	testkit.Slow(t)
	for _, count := range []int{2, 5, 8} {
		t.Run(fmt.Sprint(count, " rows"), func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
				g.stop(2)
				lost := g.writeNamed("lost", 5)
				job := &tieringJob{g: g}
				job.run()

				g.acceptLoss(2, 1, 0)
				g.boot(0, 1)
				g.awaitISR(0, 1, 2)
				newRows := g.writeNamed("new", count)

				job.run()
				job.wantRows(g.acked, lost, newRows)
				if want := []catalog.LogPosition{{Offset: 3}}; !slices.Equal(job.resumed, want) {
					t.Errorf("the job resumed at %v, want %v", job.resumed, want)
				}
			})
		})
	}
}

// The second accepted loss brings back the rows of the first, which the job has never seen.
func TestPosition_TwoAcceptedLossesSkipNoRow(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.stop(2, 1)
		first := g.writeNamed("first", 5)

		g.acceptLoss(1, 0)
		g.awaitISR(1)
		second := g.writeNamed("second", 3)
		job := &tieringJob{g: g}
		job.run()

		g.acceptLoss(0, 1)
		g.awaitISR(0)
		third := g.writeNamed("third", 3)

		job.run()
		job.wantRows(g.acked, second, g.acked, first, third)
	}, catalog.Property{Key: catalog.PropMinISR, Value: "1"})
}
