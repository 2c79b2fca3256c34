package tablet_test

import (
	"math"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/tablet"
)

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
