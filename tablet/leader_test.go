package tablet

import (
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// read returns the end of the range that Read passes to its callback, or from if there is no call.
func (s *isolated) read(from catalog.LogOffset) (end catalog.LogOffset, err error) {
	end = from
	err = s.Read(s.t.Context(), testRequest, catalog.AtOffset(from), func(_ Log, _, until catalog.LogOffset) error {
		end = until
		return nil
	})
	return end, err
}

// copyRecords applies an instruction with records of the current epoch.
func (s *isolated) copyRecords(records int, committed catalog.LogOffset) (Position, error) {
	in := s.instruction(ActionAppend)
	in.RecordEpoch = in.Epoch
	in.Until = in.From + catalog.LogOffset(records)
	in.Committed = committed
	return s.Apply(s.t.Context(), in, func(Log) error {
		return s.stored.add("append", slices.Repeat(epochs{in.Epoch}, records)...)
	})
}

func TestCommit_WaitsForLeadersSync(t *testing.T) {
	cases := map[string]serverIDs{"sole replica": {1}, "followers are faster": {1, 2, 3}}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, replicas serverIDs) {
		s.activation.Replicas = replicas
		s.activation.State.ISR = replicas
		s.activation.State.MinISR = 1
		s.leadInSync()

		resume := s.stored.hang("sync")
		appending := s.startAppend(1)
		for _, id := range replicas[1:] {
			s.acknowledgeUpTo(id, 1)
		}
		appending.wantBlocked()
		s.wantCommitted(0)

		resume()
		appending.wantResult(nil)
		s.wantCommitted(1)
	})
}

func TestCommit_NeverFollowsFailedSync(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.activation.Replicas = serverIDs{1}
		s.activation.State.ISR = serverIDs{1}
		s.activation.State.MinISR = 1
		s.leadInSync()

		s.stored.fail("sync", errInjected)
		s.startAppend(1).wantResult(catalog.ErrOutcomeUnknown)
		s.wantPhase(failed)
	})
}

func TestCommit_NeedsNoSyncWithNoSync(t *testing.T) {
	isolate(t, Config{NoSync: true}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		appending := s.startAppend(1)
		s.acknowledgeUpTo(2, 1)
		s.acknowledgeUpTo(3, 1)
		appending.wantResult(nil)

		s.follow(1)
		pos := testkit.Must(s.copyRecords(1, 1))(t)
		wantEqual(t, "end", pos.End, 2)
		s.stored.wantCalls("open", "append", "append")
	})
}

func TestCommit_WaitsForSlowestInSyncFollower(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		appending := s.startAppend(3)
		s.acknowledgeUpTo(2, 3)
		s.wantCommitted(0)

		s.acknowledgeUpTo(3, 2)
		appending.wantBlocked()
		s.wantCommitted(2)

		s.acknowledgeUpTo(3, 3)
		appending.wantResult(nil)
	})
}

func TestCommit_WaitsForMinISR(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		appending := s.startAppend(1)
		s.activation.State.Degraded = true
		s.activation.State.ISR = serverIDs{1}
		s.deliver()
		appending.wantBlocked()
		s.wantCommitted(0)
		s.startAppend(1).wantResult(catalog.ErrNotEnoughReplicas)

		s.acknowledgeUpTo(2, 1)
		s.activation.State.ISR = serverIDs{1, 2}
		s.deliver()
		appending.wantResult(nil)
	})
}

func TestCommit_WaitsUntilBucketIsDeclaredDegraded(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.activation.State.ISR = serverIDs{1, 2}
		s.leadInSync()
		wantEqual(t, "commands of an idle bucket", s.runISRRounds(), nil)

		appending := s.startAppend(1)
		s.acknowledgeUpTo(2, 1)
		appending.wantBlocked()
		s.runRound(s.maintainer.queues.pending, false, s.maintainer.maintainISRs)
		wantEqual(t, "commands", s.script.takeCommands(), s.adjustISR(syscmd.ISRChange{ISR: serverIDs{1, 2}}))

		s.activation.State.Degraded = true
		s.deliver()
		appending.wantResult(nil)
	})
}

// adjustISR returns the command that requests a change in the bucket's current epochs.
func (s *isolated) adjustISR(change syscmd.ISRChange) []catalog.Command {
	change.Bucket = testRef
	change.LeaderEpoch = s.activation.State.LeaderEpoch
	change.BucketEpoch = s.activation.State.BucketEpoch
	return []catalog.Command{syscmd.AdjustISR{Server: 1, Incarnation: 1, Changes: []syscmd.ISRChange{change}}}
}

func TestCommit_InheritedRecordsWaitForMarker(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.stored.records = epochs{1, 1}
		s.elect(1, 5)
		s.stored.wantCalls("open", "sync", "marker", "sync")
		s.acknowledgeUpTo(2, 2)
		s.acknowledgeUpTo(3, 2)
		s.wantCommitted(0)

		// An earlier leader may have committed the records, so a read must not omit them either.
		var end catalog.LogOffset
		reading := inBackground(t, func() (err error) {
			end, err = s.read(0)
			return err
		})
		reading.wantBlocked()

		s.acknowledgeUpTo(2, 3)
		s.acknowledgeUpTo(3, 3)
		reading.wantResult(nil)
		wantEqual(t, "end of the read", end, 3)
	})
}

func TestCommit_CountsOnlyRecordsThatFollowerStillHas(t *testing.T) {
	cases := map[string]struct {
		change func(*Position)
		want   catalog.LogOffset
	}{
		"reordered position": {func(*Position) {}, 2},
		"restarted":          {func(p *Position) { p.Follower.Incarnation++ }, 1},
		"assigned again":     {func(p *Position) { p.Assignment++ }, 1},
		"offline":            {func(p *Position) { p.Offline = true }, 0},
		"diverging":          {func(p *Position) { p.LastEpoch-- }, 0},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			isolate(t, Config{}, func(_ *testing.T, s *isolated) {
				s.leadInSync()
				s.startAppend(2)
				s.acknowledgeUpTo(2, 2)

				pos := s.positionAt(2, 1)
				c.change(&pos)
				s.acknowledge(pos)
				s.acknowledgeUpTo(3, 2)
				s.wantCommitted(c.want)
			})
		})
	}
}

func TestCommit_IgnoresPositionOfEarlierIncarnation(t *testing.T) {
	isolate(t, Config{}, func(_ *testing.T, s *isolated) {
		s.leadInSync()
		s.startAppend(1)
		restarted := s.positionAt(2, 0)
		restarted.Follower.Incarnation++
		s.acknowledge(restarted)

		s.acknowledgeUpTo(2, 1)
		s.acknowledgeUpTo(3, 1)
		s.wantCommitted(0)
	})
}
