package tablet

import (
	"slices"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// prepare returns the next instruction for a follower, and checks that exactly its records are read.
func (s *isolated) prepare(follower catalog.ServerID) Instruction {
	s.t.Helper()
	var got, want []catalog.LogOffset
	in, err := s.Prepare(s.t.Context(), testBucket, follower, func(_ Log, from, end catalog.LogOffset) error {
		got = append(got, from, end)
		return nil
	})
	testkit.NoError(s.t, err)

	if in.Action == ActionAppend {
		want = append(want, in.From, in.Until)
	}
	wantEqual(s.t, "range that was read", got, want)
	return in
}

func TestPrepare_ComparesLogs(t *testing.T) {
	// The leader's epochs are 1 1 3 3 3 5 5 5, and offset 5 is its marker. From and LastEpoch describe the follower.
	cases := map[string]Instruction{
		"empty":                {LastEpoch: noEpoch, Action: ActionAppend, Until: 1, RecordEpoch: 1},
		"within an old epoch":  {From: 1, LastEpoch: 1, Action: ActionAppend, Until: 2, RecordEpoch: 1},
		"at an old epoch":      {From: 2, LastEpoch: 1, Action: ActionAppend, Until: 3, RecordEpoch: 3},
		"after an old marker":  {From: 3, LastEpoch: 3, Action: ActionAppend, Until: 5, RecordEpoch: 3},
		"at the marker":        {From: 5, LastEpoch: 3, Action: ActionAppend, Until: 6, RecordEpoch: 5},
		"after the marker":     {From: 6, LastEpoch: 5, Action: ActionAppend, Until: 8, RecordEpoch: 5},
		"complete":             {From: 8, LastEpoch: 5, Action: ActionNone},
		"longer epoch":         {From: 3, LastEpoch: 1, Action: ActionTruncate, CommonEpoch: 1, CommonEnd: 2},
		"unknown epoch":        {From: 4, LastEpoch: 2, Action: ActionTruncate, CommonEpoch: 1, CommonEnd: 2},
		"diverges in the term": {From: 6, LastEpoch: 3, Action: ActionTruncate, CommonEpoch: 3, CommonEnd: 5},
		"equally long":         {From: 8, LastEpoch: 3, Action: ActionTruncate, CommonEpoch: 3, CommonEnd: 5},
		"longer":               {From: 9, LastEpoch: 4, Action: ActionTruncate, CommonEpoch: 3, CommonEnd: 5},
		"longer in the term":   {From: 9, LastEpoch: 5, Action: ActionTruncate, CommonEpoch: 5, CommonEnd: 8},
		"term starts earlier":  {From: 5, LastEpoch: 5, Action: ActionTruncate, CommonEpoch: 5, CommonEnd: 8},
		"no common epoch":      {From: 1, LastEpoch: 0, Action: ActionTruncate, CommonEpoch: noEpoch},

		"empty beyond the high watermark": {From: 1, LastEpoch: noEpoch, Action: ActionReset},

		"needs a trimmed record": {Start: 2, From: 1, LastEpoch: noEpoch, Action: ActionReset},
		"cannot be compared":     {Start: 2, From: 2, LastEpoch: 1, Action: ActionReset},
		"was reset":              {Start: 2, From: 2, LastEpoch: noEpoch, Action: ActionAppend, Until: 3, RecordEpoch: 3},
		"has the first record":   {Start: 2, From: 3, LastEpoch: 3, Action: ActionAppend, Until: 5, RecordEpoch: 3},
		"trimmed common epoch": {
			Start: 2, From: 3, LastEpoch: 1, Action: ActionTruncate, CommonEpoch: noEpoch, CommonEnd: 2,
		},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, want Instruction) {
		s.stored.start = want.Start
		s.stored.records = epochs{1, 1, 3, 3, 3}[want.Start:]
		s.elect(1, 5)
		s.startAppend(2)

		pos := s.positionAt(2, 0)
		pos.End = want.From
		pos.LastEpoch = want.LastEpoch
		s.acknowledge(pos)

		want.Bucket = testBucket
		want.Epoch = 5
		want.End = 8
		want.Committed = want.Start
		wantEqual(t, "instruction", s.prepare(2), want)
	})
}

func TestPrepare_SendsRowsTogetherWithoutMarker(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.stored.records = epochs{3, 3, 3}
		s.follow(3)
		s.elect(1, 6)
		s.acknowledgeUpTo(2, 1)
		wantEqual(t, "end of the inherited records", s.prepare(2).Until, 3)

		s.startAppend(2)
		s.acknowledgeUpTo(2, 3)
		wantEqual(t, "end of the new records", s.prepare(2).Until, 5)
	})
}

// The follower may be the previous leader, which only learns the outcome of its appends from a commit.
func TestAcknowledge_DivergingFollowerCausesMarker(t *testing.T) {
	isolate(t, Config{}, func(_ *testing.T, s *isolated) {
		s.elect(1, 5)
		s.stored.wantCalls("open")

		pos := s.positionAt(2, 0)
		pos.End = 1
		pos.LastEpoch = 4
		s.acknowledge(pos)
		s.stored.wantCalls("marker", "sync")
	})
}

func TestChanges_ListFollowersUntilTheyAreSettled(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		wantDue := func(committed catalog.LogOffset, due ...catalog.ServerID) {
			t.Helper()
			changes := s.takeChanges()
			wantEqual(t, "number of changes", len(changes), 1)
			slices.Sort(changes[0].Awaited)
			wantEqual(t, "change", changes[0], Change{
				Bucket: testBucket, Leader: 1, Committed: committed, Due: due, Awaited: due,
			})
		}

		s.elect(1, 5)
		wantDue(0, 2, 3)
		wantEqual(t, "first action", s.prepare(2).Action, ActionProbe)
		s.acknowledgeUpTo(2, 0)
		s.acknowledgeUpTo(3, 0)
		wantEqual(t, "changes of an idle bucket", s.takeChanges(), nil)

		s.startAppend(2)
		wantDue(0, 2, 3)
		s.acknowledgeUpTo(2, 1)
		wantDue(0, 2, 3)
		s.acknowledgeUpTo(2, 2)
		s.acknowledgeUpTo(3, 2)
		wantDue(2, 2, 3)

		// The high watermark is sent once, and again if a position shows that it was lost.
		wantEqual(t, "action after a commit", s.prepare(2).Action, ActionCommit)
		wantEqual(t, "next action", s.prepare(2).Action, ActionNone)
		s.acknowledgeUpTo(2, 2)
		wantEqual(t, "action after a loss", s.prepare(2).Action, ActionCommit)

		confirmed := s.positionAt(3, 2)
		confirmed.Committed = 2
		s.acknowledge(confirmed)
		wantEqual(t, "action after a confirmation", s.prepare(3).Action, ActionNone)

		s.runISRRounds()
		s.takeChanges()
		pass(roundInterval)
		s.runISRRounds()
		wantDue(2, 2)
		wantEqual(t, "action without a confirmation", s.prepare(2).Action, ActionProbe)
		wantEqual(t, "next action", s.prepare(2).Action, ActionNone)
	})
}

func TestChanges_ListAbsentFollowerOncePerRound(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.activation.State.ISR = serverIDs{1, 2}
		s.leadInSync()
		s.prepare(3)

		pass(roundInterval - time.Nanosecond)
		s.startAppend(1)
		want := Change{Bucket: testBucket, Leader: 1, Due: serverIDs{2}, Awaited: serverIDs{2}}
		wantEqual(t, "changes", s.takeChanges(), []Change{want})

		pass(time.Nanosecond)
		s.startAppend(1)
		want.Due = serverIDs{2, 3}
		wantEqual(t, "changes", s.takeChanges(), []Change{want})
	})
}

func TestChanges_ReportNewPositionOnce(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.elect(2, 5)
		wantEqual(t, "new leader", s.takeChanges(), []Change{{Bucket: testBucket, Leader: 2, NewPosition: true}})
		s.deliver()
		wantEqual(t, "same leader", s.takeChanges(), []Change{{Bucket: testBucket, Leader: 2}})
		s.activation.State.AssignmentEpoch++
		s.deliver()
		wantEqual(t, "new assignment", s.takeChanges(), []Change{{Bucket: testBucket, Leader: 2, NewPosition: true}})
		s.send(feed.Step{Removed: []catalog.BucketRef{testRef}})
		wantEqual(t, "removed", s.takeChanges(), []Change{{Bucket: testBucket, Leader: catalog.NoServer}})
	})
}

func TestAcknowledge_RejectsInvalidPosition(t *testing.T) {
	type rejection struct {
		change func(*Position)
		want   error
	}
	cases := map[string]rejection{
		"no incarnation": {func(p *Position) { p.Follower.Incarnation = 0 }, catalog.ErrInvalidArgument},
		"unknown bucket": {func(p *Position) { p.Bucket.Table++ }, catalog.ErrUnknownTableOrBucket},
		"earlier epoch":  {func(p *Position) { p.Epoch-- }, errDeposed},
		"later epoch":    {func(p *Position) { p.Epoch++ }, errDeposed},
		"not a replica":  {func(p *Position) { p.Follower.ID = 4 }, errDeposed},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c rejection) {
		s.leadInSync()
		s.startAppend(1)
		s.acknowledgeUpTo(3, 1)

		pos := s.positionAt(2, 1)
		c.change(&pos)
		wantError(t, s.Acknowledge(t.Context(), pos), c.want)
		s.wantCommitted(0)
	})
}

func TestAcknowledge_DoesNotCountLogThatItCannotCompare(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.stored.records = epochs{1, 1}
		s.elect(1, 5)
		s.stored.fail("epoch", errInjected)
		wantError(t, s.Acknowledge(t.Context(), s.positionAt(2, 1)), catalog.ErrStorage)
	})
}

func TestPrepare_ReportsUnreadableLog(t *testing.T) {
	cases := map[string]catalog.LogOffset{"choosing the records": 0, "comparing the logs": 1}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, end catalog.LogOffset) {
		s.stored.records = epochs{1, 1}
		s.elect(1, 5)
		s.acknowledgeUpTo(2, end)

		s.stored.fail("epoch", errInjected)
		_, err := s.Prepare(t.Context(), testBucket, 2, nil)
		wantError(t, err, catalog.ErrStorage)
		s.wantPhase(failed)
	})
}

func TestPrepare_RejectsFormerFollower(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		s.activation.Replicas = serverIDs{1, 2}
		s.activation.State.ISR = serverIDs{1, 2}
		s.deliver()
		_, err := s.Prepare(t.Context(), testBucket, 3, nil)
		wantError(t, err, errDeposed)

		s.elect(2, 6)
		_, err = s.Prepare(t.Context(), testBucket, 2, nil)
		wantError(t, err, errDeposed)
	})
}
