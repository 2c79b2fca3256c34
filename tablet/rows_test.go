package tablet

import (
	"context"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

func TestAppend_WithoutRecordIsRejected(t *testing.T) {
	isolate(t, Config{}, func(_ *testing.T, s *isolated) {
		s.leadInSync()
		s.startAppend(0).wantResult(catalog.ErrInvalidArgument)
		s.wantPhase(online)
	})
}

func TestAppend_IsCheckedAgainAfterWaitingForLog(t *testing.T) {
	type obstacle struct {
		raise func(*isolated)
		want  error
	}
	cases := map[string]obstacle{
		"deposed":   {func(s *isolated) { s.elect(2, 6) }, errDeposed},
		"new epoch": {func(s *isolated) { s.elect(1, 6) }, errDeposed},
		"draining":  {func(s *isolated) { s.replicas.host.isDraining.Store(true) }, errClosing},
		"sealed": {func(s *isolated) {
			s.activation.Seal = 9
			s.deliver()
		}, ErrSealed},
		"small ISR": {func(s *isolated) {
			s.activation.State.ISR = serverIDs{1}
			s.deliver()
		}, catalog.ErrNotEnoughReplicas},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c obstacle) {
		s.leadInSync()
		reading := make(chan struct{})
		go s.replica().withLog(t.Context(), readAccess, inAnyRole, func() error {
			<-reading
			return nil
		})
		pass(0)

		appending := s.startAppend(1)
		c.raise(s)
		close(reading)
		appending.wantResult(c.want)
		wantEqual(t, "end", s.stored.End(), 0)
	})
}

func TestAppend_DeposedLeaderLearnsOutcome(t *testing.T) {
	type decision struct {
		kept, committed catalog.LogOffset
		want            error
		// isOpen is set if Append has to wait until its time limit.
		isOpen bool
	}

	// The batch has offsets 1 and 2. The next leader keeps some records, and adds one.
	cases := map[string]decision{
		"committed":                {kept: 3, committed: 3},
		"not yet committed":        {kept: 3, committed: 2, want: catalog.ErrOutcomeUnknown, isOpen: true},
		"replaced":                 {kept: 1, committed: 2, want: errDeposed},
		"whole epoch is replaced":  {kept: 0, committed: 1, want: errDeposed},
		"replacement is not final": {kept: 1, committed: 1, want: catalog.ErrOutcomeUnknown, isOpen: true},
		"partly replaced":          {kept: 2, committed: 3, want: catalog.ErrOutcomeUnknown},
		"only later records":       {kept: 3, committed: 4},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c decision) {
		s.leadInSync()
		s.startAppend(1)
		appending := s.startAppend(2)
		s.startAppend(1)
		s.elect(2, 6)

		in := s.instruction(ActionTruncate)
		in.CommonEpoch = 5
		in.CommonEnd = c.kept
		testkit.Must(s.Apply(t.Context(), in, nil))(t)
		appending.wantBlocked()
		testkit.Must(s.copyRecords(1, c.committed))(t)

		if c.isOpen {
			pass(defaultMaxLag - time.Nanosecond)
			appending.wantBlocked()
			pass(time.Nanosecond)
		}
		appending.wantResult(c.want)
	})
}

func TestAppend_StoppedReplicaDoesNotWaitForOutcome(t *testing.T) {
	isolate(t, Config{}, func(_ *testing.T, s *isolated) {
		s.leadInSync()
		appending := s.startAppend(1)
		s.elect(catalog.NoServer, 6)
		appending.wantResult(catalog.ErrOutcomeUnknown)
	})
}

func TestRead_FailsIfNewLeaderCannotCommit(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.stored.records = epochs{1}
		s.elect(1, 5)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		wantError(t, s.Read(ctx, testRequest, catalog.LogPosition{}, nil), context.DeadlineExceeded)

		s.activation.State.ISR = serverIDs{1}
		s.deliver()
		_, err := s.read(0)
		wantError(t, err, catalog.ErrNotEnoughReplicas)
	})
}

func TestRead_CanceledCallbackIsNotDamage(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.stored.records = epochs{1}
		s.follow(1)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		err := s.ReadReplica(ctx, testBucket, catalog.LogPosition{}, func(Log, catalog.LogOffset, catalog.LogOffset) error {
			cancel()
			return ctx.Err()
		})
		wantError(t, err, context.Canceled)
		s.wantPhase(online)
	})
}

func TestServer_RejectsUnknownBucket(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		want := catalog.ErrUnknownTableOrBucket
		_, err := s.Prepare(t.Context(), testBucket, 2, nil)
		wantError(t, err, want)
		wantError(t, s.Read(t.Context(), testRequest, catalog.LogPosition{}, nil), want)
		wantError(t, s.ReadReplica(t.Context(), testBucket, catalog.LogPosition{}, nil), want)
		wantError(t, s.Trim(t.Context(), testBucket, catalog.AtOffset(1)), want)
		wantError(t, s.CheckHistorical(testRequest, routing.PastBucket{}), want)

		_, isAssigned := s.Replica(testBucket)
		wantEqual(t, "assigned", isAssigned, false)
	})
}

func TestTrim_SyncsAndKeepsLastCommittedRecord(t *testing.T) {
	isolate(t, Config{NoSync: true}, func(t *testing.T, s *isolated) {
		s.follow(0)
		testkit.Must(s.copyRecords(5, 3))(t)
		s.stored.takeCalls()

		testkit.NoError(t, s.Trim(t.Context(), testBucket, catalog.LogPosition{}))
		s.stored.wantCalls()
		testkit.NoError(t, s.Trim(t.Context(), testBucket, catalog.AtOffset(9)))
		s.stored.wantCalls("sync", "trim")
		wantEqual(t, "start", s.stored.Start(), 2)
		wantError(t, s.ReadReplica(t.Context(), testBucket, catalog.AtOffset(1), nil), catalog.ErrLogOffsetOutOfRange)
	})
}

func TestTrim_FailureTakesReplicaOffline(t *testing.T) {
	cases := map[string]string{"sync": "sync", "trim": "trim", "reading the end": "epoch"}
	isolateEach(t, Config{NoSync: true}, cases, func(t *testing.T, s *isolated, operation string) {
		s.follow(0)
		testkit.Must(s.copyRecords(3, 3))(t)
		s.stored.fail(operation, errInjected)
		wantError(t, s.Trim(t.Context(), testBucket, catalog.AtOffset(1)), catalog.ErrStorage)
		s.wantPhase(failed)
	})
}

func TestTrim_WaitsForCatchUpWithinLimits(t *testing.T) {
	const maxDelay = 3 * defaultMaxLag
	type wait struct {
		// The follower reports little progress after the first duration, and Trim is called after the second.
		stuck, silent time.Duration
		wantStart     catalog.LogOffset
	}
	cases := map[string]wait{
		"responsive":      {silent: 2*defaultMaxLag - 1, wantStart: 1},
		"silent":          {silent: 2 * defaultMaxLag, wantStart: 5},
		"within the time": {stuck: maxDelay - 1, wantStart: 1},
		"too slow":        {stuck: maxDelay, wantStart: 5},
	}
	isolateEach(t, Config{MaxTrimDelay: maxDelay}, cases, func(t *testing.T, s *isolated, c wait) {
		s.stored.records = epochs{1, 1, 1, 1, 1}
		s.activation.State.ISR = serverIDs{1, 2}
		s.activation.State.Degraded = true
		s.leadInSync()
		s.acknowledgeUpTo(3, 1)

		pass(c.stuck)
		s.acknowledgeUpTo(3, 2)
		pass(c.silent)
		testkit.NoError(t, s.Trim(t.Context(), testBucket, catalog.AtOffset(9)))
		wantEqual(t, "start", s.stored.Start(), c.wantStart)
	})
}

func TestAppend_OutcomeIsUnknownAfterReset(t *testing.T) {
	isolate(t, Config{}, func(_ *testing.T, s *isolated) {
		s.leadInSync()
		appending := s.startAppend(1)
		s.elect(2, 6)
		s.applyReset(5)
		pass(defaultMaxLag)
		appending.wantResult(catalog.ErrOutcomeUnknown)
	})
}

func TestRead_FailsIfLeaderIsDeposedWhileItWaits(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.stored.records = epochs{1}
		s.elect(1, 5)
		reading := inBackground(t, func() error { return s.Read(t.Context(), testRequest, catalog.LogPosition{}, nil) })
		s.elect(2, 6)
		reading.wantResult(errDeposed)
	})
}

func TestRead_StopsAtHighWatermark(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		s.startAppend(4)
		s.acknowledgeUpTo(2, 2)
		s.acknowledgeUpTo(3, 4)
		wantEqual(t, "end of the read", testkit.Must(s.read(0))(t), 2)

		failIfCalled := func(Log, catalog.LogOffset, catalog.LogOffset) error { return errInjected }
		testkit.NoError(t, s.Read(t.Context(), testRequest, catalog.AtOffset(2), failIfCalled))
		testkit.NoError(t, s.ReadReplica(t.Context(), testBucket, catalog.AtOffset(3), failIfCalled))
		_, err := s.read(3)
		wantError(t, err, catalog.ErrLogOffsetOutOfRange)
	})
}

func TestReadReplica_StopsAtHighWatermark(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.follow(0)
		testkit.Must(s.copyRecords(3, 1))(t)
		s.wantCommitted(1)

		// The leader's high watermark can be beyond a follower's log, and an old one can arrive late.
		testkit.Must(s.copyRecords(1, 9))(t)
		s.wantCommitted(4)
		testkit.Must(s.copyRecords(1, 2))(t)
		s.wantCommitted(4)
	})
}
