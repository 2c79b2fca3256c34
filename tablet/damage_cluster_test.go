package tablet_test

import (
	"errors"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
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

func corruptFirst(l *tabletserver.Log) error { return l.Corrupt(l.Start()) }

// isCorrupt reports whether a server's log of the first bucket has an unreadable record.
func (g *group) isCorrupt(id catalog.ServerID) bool { return len(g.logOf(id).Corrupt) > 0 }

// corrupt makes a record unreadable, and lets the server find out.
func (g *group) corrupt(id catalog.ServerID) {
	g.t.Helper()
	g.edit(id, corruptFirst)
	_, err := g.server(id).ReadReplica(g.t.Context(), g.requests[0].Bucket, catalog.LogPosition{}, nil)
	if !errors.Is(err, catalog.ErrStorage) || !errors.Is(err, tabletserver.ErrCorrupt) {
		g.t.Fatalf("ReadReplica() = %v, want the storage error", err)
	}
}

func TestDamage_ReplicaIsRebuiltAlone(t *testing.T) {
	for id, name := range []string{"leader", "follower"} {
		t.Run(name, func(t *testing.T) {
			runBuckets(t, 6, tablet.Config{}, func(t *testing.T, g *group) {
				id := catalog.ServerID(id)
				g.corrupt(id)
				g.awaitWarning(id, "failed to read")
				g.awaitHealthy()
				g.wantRecovered(0, 1, 2)

				if g.isCorrupt(id) {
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
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.stop(2)
		g.corrupt(0)
		time.Sleep(ttl / 2)
		g.wantRecovered(0, 1)
		g.awaitWarning(0, "will be rebuilt")
		if !g.isCorrupt(0) {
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
	testkit.Slow(t)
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
				if records := g.logOf(0).Records; len(records) < 3 || string(records[2].Data) != g.acked[2] {
					t.Errorf("the log is %v, want it to start with %v", records, g.acked)
				}
			})
		})
	}
}

func TestDamage_LogThatDoesNotOpenIsRebuilt(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.stop(2, 1, 0)
		g.edit(0, corruptFirst)
		g.machine(0).intercept(func(op string, _ routing.TableBucket) error {
			if op == "open" && g.isCorrupt(0) {
				return errDisk
			}
			return nil
		})

		g.boot(0, 1, 2)
		g.awaitHealthy()
		g.wantRecovered(0, 1, 2)
	})
}

// stores reports whether a server's log of the first bucket has a row.
func (g *group) stores(id catalog.ServerID, row string) bool {
	isRow := func(r replog.Record) bool { return string(r.Data) == row }
	l := g.logOf(id)
	return slices.ContainsFunc(l.Records[l.Start:], isRow)
}

// The other replicas are still in the ISR, because their leases have yet to expire.
func TestDamage_LastLiveReplicaIsKept(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.powerOff(1, 2)
		time.Sleep(2 * time.Second)
		g.corrupt(0)
		time.Sleep(2 * ttl)

		if !g.stores(0, g.acked[2]) {
			t.Error("the only live replica was deleted because of one unreadable record")
		}
	})
}

// The replica cannot be rebuilt while server 2 is down, and fails again whenever it leads.
func TestDamage_LeadershipStaysAwayFromUnreadableReplica(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.stop(2)
		g.corrupt(0)
		stop := g.repeat(time.Second, func() {
			if ts := g.leading(); ts != nil {
				_, _, _ = g.readRows(ts, catalog.LogPosition{})
			}
		})
		defer stop()

		var unwritable time.Duration
		for start := time.Now(); time.Since(start) < 12*ttl; time.Sleep(time.Second) {
			unwritable += g.wantWritable(2 * ttl)
		}
		if unwritable > ttl {
			t.Errorf("the bucket was unwritable for %s of %s", unwritable, 12*ttl)
		}
	})
}

func TestDamage_RebuildsBackOffOnBrokenDisk(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.machine(2).fail(errDisk, "append")
		g.write(1)
		time.Sleep(6 * ttl)

		before := g.state().BucketEpoch
		time.Sleep(6 * ttl)
		if changes := g.state().BucketEpoch - before; changes > 7 {
			t.Errorf("the idle bucket changed %d times in %s, want about once per TTL", changes, 6*ttl)
		}
	})
}

func TestDamage_AnyErrorMessageIsReported(t *testing.T) {
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.machine(2).fail(errors.Join(syscall.ENOSPC, errors.New("invalid header \x00\xff")), "append")
		g.write(1)
		g.awaitWarning(2, "failed to append")
	})
}

// The operator restarts the server after making room. The record whose sync failed is still in the page cache.
func TestDamage_CleanRestartDoesNotVouchForFailedSync(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		heal := g.machine(2).fail(syscall.ENOSPC, "sync", "truncate")
		g.write(1)
		time.Sleep(ttl / 4)
		g.stop(2)
		heal()
		g.boot(2)
		g.awaitISR(0, 1, 2)

		if l := g.logOf(2); l.Synced != l.End() {
			t.Errorf("an in-sync replica has synced %d of %d records", l.Synced, l.End())
		}
	})
}

// appendAndPanic is an append whose callback panics, in a handler that recovers as those of net/http do.
func (g *group) appendAndPanic(write func(tablet.Log, catalog.LeaderEpoch) error) {
	defer func() { _ = recover() }()
	_, _ = g.leading().Server.Append(g.t.Context(), g.requests[0], func(log tablet.Log, epoch catalog.LeaderEpoch) error {
		panic(write(log, epoch))
	})
}

func TestDamage_PanicInCallbackDoesNotBlockReplica(t *testing.T) {
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.appendAndPanic(func(tablet.Log, catalog.LeaderEpoch) error { return errDisk })
		g.stop(2)
		g.elect(1, false)
		g.await(ttl, "server 1 leads", func() bool { return g.leading() == g.server(1) })
		g.wantRecovered(0, 1)
	})
}

func TestDamage_InterruptedCallbackShiftsNoOffset(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.appendAndPanic(tablet.Log.AppendMarker)

		var offset catalog.LogOffset
		g.await(ttl, "a row is acknowledged", func() bool {
			ts := g.leading()
			if ts == nil {
				return false
			}
			var err error
			offset, err = ts.Append(t.Context(), g.requests[0], []byte("row"))
			return err == nil
		})
		if got := string(g.logOf(1).Records[offset].Data); got != "row" {
			t.Errorf("the acknowledged offset %d has %q, want the row", offset, got)
		}
	})
}
