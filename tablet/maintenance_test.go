package tablet

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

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
		s.runRound(s.maintainer.queues.pendingReports, true, s.maintainer.reportLogEnds)
		wantEqual(t, "commands during the sync", s.script.takeCommands(), nil)

		resume()
		want := reportOf(syscmd.LogReport{
			Bucket: testRef, LeaderEpoch: 6, LastEpoch: 5, End: 2, AssignmentEpoch: 1, Replicas: serverIDs{1, 2, 3},
		})
		s.script.reject(catalog.ErrBusy)
		s.runRound(s.maintainer.queues.pendingReports, false, s.maintainer.reportLogEnds)
		wantEqual(t, "commands", s.script.takeCommands(), want)
		s.runRound(s.maintainer.queues.pendingReports, true, s.maintainer.reportLogEnds)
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
		s.runRound(s.maintainer.queues.pendingReports, false, s.maintainer.reportLogEnds)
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
		s.runRound(s.maintainer.queues.pendingReports, true, s.maintainer.reportLogEnds)
		wantEqual(t, "early commands", s.script.takeCommands(), nil)
		pass(time.Nanosecond)
		s.runRound(s.maintainer.queues.pendingReports, true, s.maintainer.reportLogEnds)
		want := syscmd.LogReport{Bucket: testRef, LeaderEpoch: 6, LastEpoch: 5, End: 1}
		wantEqual(t, "commands", s.script.takeCommands(), reportOf(want))
	})
}

func TestMaintenance_HealthyBucketIsNotQueued(t *testing.T) {
	cases := map[string]func(*isolated){"leader": (*isolated).leadInSync, "follower": func(s *isolated) { s.follow(0) }}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, start func(*isolated)) {
		start(s)
		s.maintainer.queues.pendingReports.take(true)
		s.deliver()
		s.runISRRounds()
		s.runISRRounds()
		for _, set := range []*bucketSet{s.maintainer.queues.pending, s.maintainer.queues.pendingReports, s.maintainer.queues.pendingSeals} {
			wantEqual(t, "queued buckets", set.take(true), nil)
		}
	})
}

func TestMaintenance_NewLeaderDoesNotQueueFollower(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.follow(0)
		s.runISRRounds()
		s.elect(2, s.replica().state.latest.State.LeaderEpoch+1)
		wantEqual(t, "queued buckets", s.maintainer.queues.pending.take(true), nil)
	})
}

// Nothing else queues a leader whose first write hangs.
func TestMaintenance_InterruptQueuesLeader(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		s.runISRRounds()
		s.runISRRounds()

		l := s.replica()
		l.update(l.interrupt)
		wantEqual(t, "queued buckets", len(s.maintainer.queues.pending.take(false)), 1)
	})
}

// The round may have thousands of changes to send, and the bucket would accept no writes meanwhile.
func TestMaintenance_BucketDoesNotYieldDuringRound(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		s.table.postponeYields()
		s.activation.State.Yield = true
		s.deliver()
		wantEqual(t, "yields during the round", s.replica().state.latest.State.Yield, false)

		s.table.startNextYields()
		wantEqual(t, "yields after the round", s.replica().state.latest.State.Yield, true)
	})
}

func TestMaintenance_StopsWithItsRegistration(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		_, err := s.maintainer.collectAssigned(&registration{}, s.maintainer.queues.pending.take(true))
		wantError(t, err, ErrLeaseExpired)
		wantError(
			t,
			s.deleter.deleteAndWait(t.Context(), &registration{}, []storedReplica{{id: testBucket}}),
			ErrLeaseExpired,
		)
	})
}

func TestMaintenance_FailedRoundIsRepeatedAfterPause(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.follow(0)
		start := time.Now()
		var times []time.Duration
		ctx, cancel := context.WithTimeout(t.Context(), 3*roundInterval)
		defer cancel()

		s.maintainer.maintain(
			ctx,
			s.reg,
			s.maintainer.queues.pending,
			func(_ context.Context, _ *registration, r round) error {
				if len(r.buckets) == 0 {
					return nil
				}
				times = append(times, time.Since(start))
				if len(times) == 1 {
					return errInjected
				}
				return nil
			},
		)
		wantEqual(t, "rounds", times, []time.Duration{minISRPoll, 2*minISRPoll + roundInterval})
	})
}

// narrowCluster records at most 100 deletions in each command.
type narrowCluster struct {
	cluster
	recorded []catalog.ObjectRef
}

func (c *narrowCluster) Do(_ context.Context, cmd catalog.Command) (catalog.Result, error) {
	report, _ := cmd.(syscmd.ReportRemovals)
	codes := slices.Repeat([]catalog.Code{catalog.ErrBusy}, len(report.Deleted))
	for i := range min(len(codes), 100) {
		codes[i] = catalog.Done
		c.recorded = append(c.recorded, report.Deleted[i])
	}
	return catalog.Result{Buckets: codes}, nil
}

func TestReportRemovals_SendsBusyRecordsAgain(t *testing.T) {
	var found syscmd.ReportRemovals
	for id := range catalog.TableID(2*catalog.MaxBucketChanges + 1) {
		found.Deleted = append(found.Deleted, catalog.ObjectRef{Table: id})
	}

	c := &narrowCluster{}
	testkit.NoError(t, reportRemovals(t.Context(), c, &registration{}, found))
	wantEqual(t, "recorded deletions", c.recorded, found.Deleted)
}
