package tablet_test

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// fail makes the given operations return an error until the result is called.
func (m *machine) fail(err error, ops ...string) (heal func()) {
	m.intercept(func(op string, _ routing.TableBucket) error {
		if slices.Contains(ops, op) {
			return err
		}
		return nil
	})
	return func() { m.hook.Store(nil) }
}

// logOf returns a server's log of the first bucket. A rebuilt replica has another one.
func (g *group) logOf(id catalog.ServerID) (log *memLog) {
	g.edit(id, func(l *memLog) { log = l })
	return log
}

// corrupt makes a record unreadable, and lets the server find out.
func (g *group) corrupt(id catalog.ServerID) {
	g.t.Helper()
	g.edit(id, func(l *memLog) { l.unreadable = true })
	_, err := g.server(id).ReadReplica(g.t.Context(), g.requests[0].Bucket, 0, nil)
	if !errors.Is(err, catalog.ErrStorage) || !errors.Is(err, errDisk) {
		g.t.Fatalf("ReadReplica() = %v, want the storage error", err)
	}
}

func TestDamage_ReplicaIsRebuiltAlone(t *testing.T) {
	for id, name := range []string{"leader", "follower"} {
		t.Run(name, func(t *testing.T) {
			runBuckets(t, 6, tablet.Config{}, func(t *testing.T, g *group) {
				id := catalog.ServerID(id)
				damaged := g.logOf(id)
				g.corrupt(id)
				g.awaitWarning(id, "failed to read")
				g.awaitHealthy()
				g.wantRecovered(0, 1, 2)

				if g.logOf(id) == damaged {
					t.Error("the replica was not rebuilt")
				}
				for i, b := range g.table().Placement.Buckets() {
					if i > 0 && b.BucketEpoch > 0 {
						t.Errorf("bucket %d was affected: %+v", i, b)
					}
				}
			})
		})
	}
}

func TestDamage_NeededReplicaIsKept(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.stop(2)
		damaged := g.logOf(0)
		g.corrupt(0)
		time.Sleep(ttl / 2)
		g.wantRecovered(0, 1)
		g.awaitWarning(0, "will be rebuilt")
		if g.logOf(0) != damaged {
			t.Error("one of the last two copies was deleted")
		}

		g.boot(2)
		g.awaitHealthy()
		g.wantRecovered(0, 1, 2)
	})
}

func TestDamage_TwoReplicasAreRebuiltInTurn(t *testing.T) {
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		time.Sleep(time.Second)
		g.corrupt(1)
		g.corrupt(2)
		g.awaitWarning(2, "will be rebuilt")
		g.awaitHealthy()
		g.wantRecovered(0, 1, 2)
	})
}

func TestDamage_FailureOfAllReplicasLosesNothing(t *testing.T) {
	for _, ops := range [][]string{{"append"}, {"sync"}, {"read"}, {"append", "open"}} {
		t.Run(fmt.Sprint(ops), func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
				for id := range catalog.ServerID(3) {
					g.machine(id).fail(errDisk, ops...)
				}
				for range 60 {
					if ts := g.leading(); ts != nil {
						_, _ = ts.Append(t.Context(), g.requests[0], []byte("unacknowledged"))
					}
					time.Sleep(time.Second)
				}

				for id := range catalog.ServerID(3) {
					g.machine(id).hook.Store(nil)
				}
				g.awaitHealthy()
				g.edit(0, func(l *memLog) {
					if len(l.records) < 3 || string(l.records[2].Data) != g.acked[2] {
						t.Errorf("the log is %v, want it to start with %v", l.records, g.acked)
					}
				})
			})
		})
	}
}

func TestDamage_LogThatDoesNotOpenIsRebuilt(t *testing.T) {
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.stop(2, 1, 0)
		damaged := g.logOf(0)
		g.machine(0).intercept(func(op string, _ routing.TableBucket) error {
			if op == "open" && g.logOf(0) == damaged {
				return errDisk
			}
			return nil
		})

		g.boot(0, 1, 2)
		g.awaitHealthy()
		g.wantRecovered(0, 1, 2)
	})
}

// Server 0 has missed the rows, and server 2 is put back to before them, so only server 1 has them.
func TestRollback_CopyOfRunningServerDoesNotWin(t *testing.T) {
	for name, tt := range map[string]struct{ copyLate, crash bool }{
		"stopped": {}, "crashed": {crash: true}, "late copy": {copyLate: true}, "both": {copyLate: true, crash: true},
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				synctest.Wait()
				old := g.machine(2).image()
				g.stop(0)
				g.awaitISR(1, 2)
				if tt.copyLate {
					synctest.Wait()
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
	setUp := func(g *group) {
		synctest.Wait()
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
		clear(g.machine(0).logs)
		g.boot(0)
		g.awaitWarning(0, "lost records")
		g.wantRecovered(0, 1, 2)
	})
}

// The store deletes its oldest segment first, so the remainder looks like a trimmed log.
func TestDeletion_FinishesAfterMoveIsUndone(t *testing.T) {
	for _, crash := range []bool{false, true} {
		t.Run(fmt.Sprint("crash ", crash), func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				g.boot(3)
				heal := g.machine(2).fail(errDisk, "delete")
				g.move(0, 1, 3)
				g.awaitISR(0, 1, 3)
				time.Sleep(time.Second)
				g.edit(2, func(l *memLog) {
					l.records = l.records[2:]
					l.start = 2
				})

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

func TestTrim_WaitsForFollowerThatCopiesState(t *testing.T) {
	for name, tt := range map[string]struct {
		maxTrimDelay time.Duration
		wantJoined   bool
	}{
		"default limit":  {wantJoined: true},
		"limit exceeded": {maxTrimDelay: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{MaxTrimDelay: tt.maxTrimDelay}, func(t *testing.T, g *group) {
				writeAndTrim := func() {
					g.write(5)
					testkit.NoError(t, g.server(0).Trim(t.Context(), g.requests[0].Bucket, math.MaxInt64))
				}
				g.stop(2)
				writeAndTrim()
				g.machine(2).slowDown("reset", 35*time.Second)
				g.boot(2)
				for range 3 {
					time.Sleep(30 * time.Second)
					writeAndTrim()
				}

				if joined := slices.Contains(g.state().ISR, 2); joined != tt.wantJoined {
					t.Errorf("the follower has joined: %t, want %t", joined, tt.wantJoined)
				}
				if kept := g.logOf(0).End() - g.logOf(0).Start(); kept != 1 {
					t.Errorf("the leader keeps %d records, want 1", kept)
				}
			})
		})
	}
}
