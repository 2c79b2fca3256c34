package tablet

import (
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

func TestSeal_ReportsEndOnceItIsCommitted(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		commands := func() []catalog.Command {
			s.runRound(s.maintainer.queues.pendingSeals, true, s.maintainer.reportEnds)
			return s.script.takeCommands()
		}

		s.leadInSync()
		resume := s.stored.hang("append")
		s.startAppend(1)
		s.activation.Seal = 9
		s.deliver()
		wantEqual(t, "commands during the write", commands(), nil)
		resume()
		wantEqual(t, "commands before the commit", commands(), nil)
		s.wantWarnings(0)

		s.acknowledgeUpTo(2, 1)
		s.acknowledgeUpTo(3, 1)
		s.script.reject(catalog.ErrBusy, catalog.ErrFencedLeaderEpoch)
		want := sealedReport(catalog.LogPosition{Offset: 1, Epoch: 5})
		wantEqual(t, "commands", commands(), want)
		wantEqual(t, "commands after a busy response", commands(), want)
		wantEqual(t, "commands after a rejection", commands(), nil)
	})
}

func TestSeal_IsReportedOnlyInStateThatWasSeen(t *testing.T) {
	cases := map[string]func(*isolated){
		"unsealed":  func(s *isolated) { s.activation.Seal = 0 },
		"new epoch": func(s *isolated) { s.activation.State.LeaderEpoch++ },
		"deposed": func(s *isolated) {
			s.activation.State.Leader = 2
			s.activation.State.LeaderEpoch++
		},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, change func(*isolated)) {
		s.activation.Seal = 9
		s.leadInSync()
		seen := testkit.Must(s.maintainer.collectAssigned(s.reg, map[routing.TableBucket]bool{testBucket: true}))(t)
		change(s)
		s.deliver()
		testkit.NoError(t, s.maintainer.reportEnds(t.Context(), s.reg, round{buckets: seen}))
		wantEqual(t, "commands", s.script.takeCommands(), nil)

		s.runRound(s.maintainer.queues.pendingSeals, true, s.maintainer.reportEnds)
		wantEqual(t, "reported in the next round", len(s.script.takeCommands()) == 1, s.Check(testRequest) == ErrSealed)
		wantEqual(t, "queued buckets", s.maintainer.queues.pendingSeals.take(true), nil)
	})
}
