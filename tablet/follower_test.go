package tablet

import (
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestApply_IgnoresOrRejectsInvalidInstruction(t *testing.T) {
	type invalid struct {
		change func(*Instruction)
		want   error
	}
	cases := map[string]invalid{
		"another end":        {func(in *Instruction) { in.From-- }, nil},
		"another last epoch": {func(in *Instruction) { in.LastEpoch-- }, nil},
		"no action":          {func(in *Instruction) { in.Action = ActionNone }, nil},
		"probe":              {func(in *Instruction) { in.Action = ActionProbe }, nil},
		"earlier leader":     {func(in *Instruction) { in.Epoch-- }, errNotFollowing},
		"later leader":       {func(in *Instruction) { in.Epoch++ }, errNotFollowing},
		"unknown bucket":     {func(in *Instruction) { in.Bucket.Table++ }, catalog.ErrUnknownTableOrBucket},
		"unknown action":     {func(in *Instruction) { in.Action = 99 }, catalog.ErrCorruptMessage},
		"negative offset":    {func(in *Instruction) { in.CommonEnd = -1 }, catalog.ErrCorruptMessage},
		"nothing to remove":  {func(in *Instruction) { in.CommonEnd = 2 }, catalog.ErrCorruptMessage},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c invalid) {
		s.stored.records = epochs{1, 1}
		s.follow(0)
		s.stored.takeCalls()

		in := s.instruction(ActionTruncate)
		in.CommonEpoch = 1
		in.CommonEnd = 1
		in.Committed = 1
		c.change(&in)
		_, err := s.Apply(t.Context(), in, nil)
		wantError(t, err, c.want)
		s.stored.wantCalls()
		s.wantCommitted(0)
	})
}

func TestApply_DetectsFaultyLog(t *testing.T) {
	cases := map[string]func(*epochLog) error{
		"shorter log": func(l *epochLog) error { return l.Truncate(1) },
		"unreadable record": func(l *epochLog) error {
			l.fail("epoch", errInjected)
			return l.add("append", 5)
		},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, write func(*epochLog) error) {
		s.stored.records = epochs{5, 5}
		s.follow(0)

		in := s.instruction(ActionAppend)
		in.RecordEpoch = 5
		in.Until = 4
		_, err := s.Apply(t.Context(), in, func(Log) error { return write(s.stored) })
		wantError(t, err, catalog.ErrStorage)
		s.wantPhase(failed)
	})
}

func TestApply_DiscardsRecords(t *testing.T) {
	type discard struct {
		start, committed catalog.LogOffset
		lossEpoch        catalog.LeaderEpoch
		truncateErr      error
		in               Instruction
		// wantCalls is empty if the replica must keep its records, and go offline.
		wantCalls []string
		wantEnd   catalog.LogOffset
	}
	truncated := []string{"truncate", "sync"}
	reset := []string{"reset"}
	truncateTo := func(epoch catalog.LeaderEpoch, end catalog.LogOffset) Instruction {
		return Instruction{Action: ActionTruncate, CommonEpoch: epoch, CommonEnd: end}
	}
	resetTo := Instruction{Action: ActionReset, Start: 1, End: 3}

	// The follower's epochs are 1 1 3 3 3.
	cases := map[string]discard{
		"leader's epoch ends first": {in: truncateTo(3, 4), wantCalls: truncated, wantEnd: 4},
		"own epoch ends first":      {in: truncateTo(2, 4), wantCalls: truncated, wantEnd: 2},
		"no common epoch":           {in: truncateTo(noEpoch, 0), wantCalls: truncated},
		"up to the high watermark":  {committed: 3, in: truncateTo(3, 3), wantCalls: truncated, wantEnd: 3},
		"committed record":          {committed: 4, in: truncateTo(3, 3)},
		"loss of an earlier epoch":  {committed: 4, lossEpoch: 3, in: truncateTo(3, 3)},
		"accepted loss":             {committed: 4, lossEpoch: 4, in: truncateTo(3, 3), wantCalls: reset},
		"first remaining record":    {start: 3, committed: 4, lossEpoch: 3, in: truncateTo(3, 3)},
		"all remaining records":     {start: 3, in: truncateTo(3, 3), wantCalls: reset},
		"after the trimmed records": {start: 3, in: truncateTo(3, 4), wantCalls: truncated, wantEnd: 4},
		"trimmed records":           {start: 3, in: truncateTo(1, 2)},
		"reset":                     {committed: 3, in: resetTo, wantCalls: reset, wantEnd: 1},
		"reset to a shorter log":    {committed: 4, in: resetTo},
		"leader has trimmed": {
			committed: 2, in: Instruction{Action: ActionTruncate, Start: 3, CommonEpoch: noEpoch, CommonEnd: 3},
			wantCalls: reset, wantEnd: 3,
		},
		"leader has trimmed other epochs": {
			in:        Instruction{Action: ActionTruncate, Start: 1, CommonEpoch: 3, CommonEnd: 3},
			wantCalls: truncated, wantEnd: 3,
		},
		"applied record": {truncateErr: ErrStateAhead, in: truncateTo(3, 3)},
		"accepted loss of an applied record": {
			truncateErr: ErrStateAhead, lossEpoch: 4, in: truncateTo(3, 3), wantCalls: []string{"truncate", "reset"},
		},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c discard) {
		s.stored.start = c.start
		s.stored.records = epochs{1, 1, 3, 3, 3}[c.start:]
		s.stored.fail("truncate", c.truncateErr)
		s.activation.State.LossEpoch = c.lossEpoch
		s.follow(c.committed)
		testkit.NoError(t, s.checkpoints.checkpoint(s.replicas.all()))
		s.stored.takeCalls()

		in := c.in
		in.Bucket = testBucket
		in.Epoch = 5
		in.From = 5
		in.LastEpoch = 3
		testkit.Must(s.Apply(t.Context(), in, nil))(t)
		pass(roundInterval)
		checkpoint := testkit.Must(s.dir.offsets())(t)[testBucket]

		if len(c.wantCalls) == 0 {
			s.wantPhase(conflicting)
			s.wantWarnings(1)
			wantEqual(t, "end", s.stored.End(), 5)
			wantEqual(t, "stored conflict", checkpoint.HasConflict, true)
			return
		}

		s.stored.wantCalls(c.wantCalls...)
		want := s.positionAt(1, c.wantEnd)
		want.Committed = min(max(c.committed, c.start), c.wantEnd)
		wantEqual(t, "position", testkit.Must(s.Position(testBucket))(t), want)
		wantEqual(t, "stored high watermark", checkpoint.Committed, want.Committed)
	})
}

func TestApply_FailedTruncationTakesReplicaOffline(t *testing.T) {
	cases := map[string]func(*epochLog){
		"truncate fails": func(l *epochLog) { l.fail("truncate", errInjected) },
		"sync fails":     func(l *epochLog) { l.fail("sync", errInjected) },
		"wrong end": func(l *epochLog) {
			l.intercept("sync", func() error { return l.add("append", 1) })
		},
		"unreadable before": func(l *epochLog) { l.fail("epoch", errInjected) },
		"unreadable afterward": func(l *epochLog) {
			l.intercept("sync", func() error {
				l.fail("epoch", errInjected)
				return nil
			})
		},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, damage func(*epochLog)) {
		s.stored.records = epochs{1, 1, 1}
		s.follow(0)
		damage(s.stored)

		in := s.instruction(ActionTruncate)
		in.CommonEpoch = 1
		in.CommonEnd = 1
		_, err := s.Apply(t.Context(), in, nil)
		wantError(t, err, catalog.ErrStorage)
		s.wantPhase(failed)
	})
}

func (s *isolated) applyReset(start catalog.LogOffset) Position {
	s.t.Helper()
	in := s.instruction(ActionReset)
	in.Start = start
	in.End = start + 1
	pos := testkit.Must(s.Apply(s.t.Context(), in, nil))(s.t)
	synctest.Wait()
	return pos
}

func TestReset_FailureIsRetriedAfterPause(t *testing.T) {
	cases := map[string]func(*isolated){
		"copy fails":     func(s *isolated) { s.stored.fail("reset", errInjected) },
		"unknown leader": func(s *isolated) { s.script.servers = nil },
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, damage func(*isolated)) {
		s.follow(0)
		damage(s)
		wantEqual(t, "offline", s.applyReset(4).Offline, true)
		s.wantPhase(resetting)
		s.wantWarnings(1)

		pass(roundInterval)
		wantEqual(t, "position", testkit.Must(s.Position(testBucket))(t), s.positionAt(1, 0))
		s.wantWarnings(0)
	})
}

func TestReset_NewLeaderEndsPause(t *testing.T) {
	isolate(t, Config{}, func(_ *testing.T, s *isolated) {
		s.follow(0)
		s.stored.fail("reset", errInjected)
		s.applyReset(4)
		s.elect(3, 6)
		s.wantPhase(online)
	})
}

func TestConflict_LastsUntilLeaderHasAllRecords(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.stored.records = epochs{1, 1, 1}
		s.follow(2)
		s.applyReset(0)
		s.deliver()
		s.wantPhase(conflicting)

		// This leader's log is long enough, but it has trimmed the records that would show the conflict.
		s.elect(3, 6)
		s.wantPhase(online)
		s.applyReset(9)
		s.wantPhase(conflicting)

		s.elect(2, 7)
		testkit.Must(s.Apply(t.Context(), s.instruction(ActionCommit), nil))(t)
		s.applyReset(9)
		s.wantPhase(online)
		wantEqual(t, "start", s.stored.Start(), 9)
	})
}

func TestPosition_RequiresFollowerRole(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		_, err := s.Position(testBucket)
		wantError(t, err, errNotFollowing)

		resume := s.stored.hang("open")
		s.elect(2, 5)
		_, err = s.Position(testBucket)
		wantError(t, err, errNotReady)

		resume()
		s.elect(1, 6)
		_, err = s.Position(testBucket)
		wantError(t, err, errNotFollowing)
	})
}

func TestPosition_CoversOnlySyncedRecords(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.follow(0)
		resume := s.stored.hang("sync")
		applying := inBackground(t, func() error {
			_, err := s.copyRecords(2, 2)
			return err
		})
		applying.wantBlocked()
		_, err := s.Position(testBucket)
		wantError(t, err, errNotReady)

		resume()
		applying.wantResult(nil)
		want := s.positionAt(1, 2)
		want.Committed = 2
		wantEqual(t, "position", testkit.Must(s.Position(testBucket))(t), want)
	})
}

func TestPosition_IsOfflineAfterFailedSync(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.follow(0)
		s.stored.fail("sync", errInjected)
		_, err := s.copyRecords(1, 0)
		wantError(t, err, catalog.ErrStorage)

		want := Position{Bucket: testBucket, Epoch: 5, Follower: s.reg.lease, Offline: true}
		wantEqual(t, "position", testkit.Must(s.Position(testBucket))(t), want)
	})
}

// After a crash of the process, the records may only be in the page cache.
func TestPosition_WaitsForSyncOfOpenedLog(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.stored.records = epochs{1}
		resume := s.stored.hang("sync")
		s.elect(2, 5)
		_, err := s.Position(testBucket)
		wantError(t, err, errNotReady)

		resume()
		wantEqual(t, "position", testkit.Must(s.Position(testBucket))(t), s.positionAt(1, 1))
	})
}

func TestPosition_WaitsForWriteOfDeposedLeader(t *testing.T) {
	cases := map[string]string{"writing": "append", "syncing": "sync"}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, operation string) {
		s.leadInSync()
		resume := s.stored.hang(operation)
		s.startAppend(1)
		s.elect(2, 6)
		_, err := s.Position(testBucket)
		wantError(t, err, errNotReady)

		resume()
		wantEqual(t, "position", testkit.Must(s.Position(testBucket))(t), s.positionAt(1, 1))
	})
}
