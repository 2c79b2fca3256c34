package tablet

import (
	"context"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/protocol/guard"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

func TestReplica_DoesNotLeadWithLogOfLaterEpoch(t *testing.T) {
	type start struct {
		lastEpoch catalog.LeaderEpoch
		want      error
		warnings  int
	}
	cases := map[string]start{"earlier": {4, nil, 0}, "same": {5, nil, 0}, "later": {6, errNotReady, 1}}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c start) {
		s.stored.records = epochs{c.lastEpoch}
		s.elect(1, 5)
		wantError(t, s.Check(testRequest), c.want)
		s.wantWarnings(c.warnings)
	})
}

func TestReplica_FailureWhileStartingTakesItOffline(t *testing.T) {
	cases := map[string]string{"open": "open", "read": "epoch", "sync": "sync", "marker": "marker"}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, operation string) {
		s.stored.records = epochs{1}
		s.stored.fail(operation, errInjected)
		s.elect(1, 5)
		s.wantPhase(failed)
		wantError(t, s.Check(testRequest), errNotReady)
		wantEqual(t, "commands", s.runISRRounds(), damageReport(0))
	})
}

func TestReport_CoversOnlySyncedRecords(t *testing.T) {
	isolate(t, Config{NoSync: true}, func(t *testing.T, s *isolated) {
		s.activation.State.AssignmentEpoch = 1
		steps := []feed.Step{{Activations: []feed.Activation{s.activation}}}
		testkit.NoError(t, s.history.recordSteps(t.Context(), s.reg, steps))
		s.script.takeCommands()
		s.follow(0)
		testkit.Must(s.copyRecords(2, 0))(t)

		resume := s.stored.hang("sync")
		s.elect(catalog.NoServer, 6)
		s.runRound(s.maintainer.pendingReports, true, s.maintainer.reportLogEnds)
		wantEqual(t, "commands during the sync", s.script.takeCommands(), nil)

		resume()
		want := reportOf(syscmd.LogReport{
			Bucket: testRef, LeaderEpoch: 6, LastEpoch: 5, End: 2, AssignmentEpoch: 1, Replicas: serverIDs{1, 2, 3},
		})
		s.script.reject(catalog.ErrBusy)
		s.runRound(s.maintainer.pendingReports, false, s.maintainer.reportLogEnds)
		wantEqual(t, "commands", s.script.takeCommands(), want)
		s.runRound(s.maintainer.pendingReports, true, s.maintainer.reportLogEnds)
		wantEqual(t, "commands after a rejection", s.script.takeCommands(), want)
	})
}

func TestReport_IsSentOnlyIfElectionMayNeedIt(t *testing.T) {
	type situation struct {
		state    catalog.BucketState
		commands int
	}
	const none = catalog.NoServer
	cases := map[string]situation{
		"leader":           {catalog.BucketState{Leader: 2, Ready: true}, 0},
		"no leader":        {catalog.BucketState{Leader: none, Ready: true}, 1},
		"abandoned":        {catalog.BucketState{Leader: none}, 0},
		"suspects":         {catalog.BucketState{Leader: none, Suspect: serverIDs{2}}, 1},
		"reported":         {catalog.BucketState{Leader: none, Ready: true, Logs: []catalog.LogEnd{{Server: 1}}}, 0},
		"another reported": {catalog.BucketState{Leader: none, Ready: true, Logs: []catalog.LogEnd{{Server: 2}}}, 1},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c situation) {
		s.activation.State = c.state
		s.deliver()
		s.runRound(s.maintainer.pendingReports, false, s.maintainer.reportLogEnds)
		wantEqual(t, "commands", len(s.script.takeCommands()), c.commands)
	})
}

func TestReport_StalledLeaderAbstainsForMaxLag(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		s.startAppend(1)
		pass(2 * defaultMaxLag)
		s.runISRRounds()
		s.elect(catalog.NoServer, 6)

		pass(defaultMaxLag - time.Nanosecond)
		s.runRound(s.maintainer.pendingReports, true, s.maintainer.reportLogEnds)
		wantEqual(t, "early commands", s.script.takeCommands(), nil)
		pass(time.Nanosecond)
		s.runRound(s.maintainer.pendingReports, true, s.maintainer.reportLogEnds)
		want := syscmd.LogReport{Bucket: testRef, LeaderEpoch: 6, LastEpoch: 5, End: 1}
		wantEqual(t, "commands", s.script.takeCommands(), reportOf(want))
	})
}

func TestFeed_RejectedUpdateStopsAllBuckets(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		s.deliver()
		wantError(t, s.apply(&registration{}, &feed.Step{Snapshot: true}), context.Canceled)
		testkit.NoError(t, s.Check(testRequest))

		wantError(t, s.apply(s.reg, &feed.Step{Revision: 1}), guard.ErrOrder)
		wantError(t, s.Check(testRequest), errNotReady)
	})
}

func TestFeed_SnapshotStopsBucketsThatItOmits(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.follow(0)
		s.send(feed.Step{Snapshot: true})
		_, err := s.Position(testBucket)
		wantError(t, err, errNotFollowing)
	})
}

func TestSeal_ReportsEndOnceItIsCommitted(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		commands := func() []catalog.Command {
			s.runRound(s.maintainer.pendingSeals, true, s.maintainer.reportEnds)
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

func TestMetrics_DescribeReplicas(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.setLeaseValidity(time.Minute)
		s.leadInSync()
		want := Metrics{LeaseRemaining: time.Minute, Replicas: 1, Leaders: 1}
		wantEqual(t, "metrics of an idle leader", s.Metrics(), want)

		s.startAppend(3)
		s.acknowledgeUpTo(2, 1)
		s.acknowledgeUpTo(3, 2)
		pass(time.Second)
		s.activation.State.ISR = serverIDs{1}
		s.deliver()
		want = Metrics{
			LeaseRemaining: time.Minute - time.Second, Replicas: 1, Leaders: 1, UnderReplicated: 1, UnderMinISR: 1,
			MaxLagRecords: 2, MaxLagTime: time.Second, ISRShrinks: 2,
		}
		wantEqual(t, "metrics of a leader without followers", s.Metrics(), want)
	})
}

func TestMaintenance_HealthyBucketIsNotQueued(t *testing.T) {
	cases := map[string]func(*isolated){"leader": (*isolated).leadInSync, "follower": func(s *isolated) { s.follow(0) }}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, start func(*isolated)) {
		start(s)
		s.maintainer.pendingReports.take(true)
		s.deliver()
		s.runISRRounds()
		s.runISRRounds()
		for _, set := range []*bucketSet{s.maintainer.pending, s.maintainer.pendingReports, s.maintainer.pendingSeals} {
			wantEqual(t, "queued buckets", set.take(true), nil)
		}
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

		s.runRound(s.maintainer.pendingSeals, true, s.maintainer.reportEnds)
		wantEqual(t, "reported in the next round", len(s.script.takeCommands()) == 1, s.Check(testRequest) == ErrSealed)
		wantEqual(t, "queued buckets", s.maintainer.pendingSeals.take(true), nil)
	})
}

func TestMaintenance_StopsWithItsRegistration(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		_, err := s.maintainer.collectAssigned(&registration{}, s.maintainer.pending.take(true))
		wantError(t, err, ErrLeaseExpired)
		wantError(t, s.deleter.deleteAndWait(t.Context(), &registration{}, movedAway.Deletions), ErrLeaseExpired)
	})
}

func TestMaintenance_FailedRoundIsRepeatedAfterPause(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.follow(0)
		start := time.Now()
		var times []time.Duration
		ctx, cancel := context.WithTimeout(t.Context(), 3*roundInterval)
		defer cancel()

		s.maintainer.maintain(ctx, s.reg, s.maintainer.pending, func(_ context.Context, _ *registration, r round) error {
			if len(r.buckets) == 0 {
				return nil
			}
			times = append(times, time.Since(start))
			if len(times) == 1 {
				return errInjected
			}
			return nil
		})
		wantEqual(t, "rounds", times, []time.Duration{minISRPoll, 2*minISRPoll + roundInterval})
	})
}
