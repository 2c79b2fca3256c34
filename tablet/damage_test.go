package tablet

import (
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// failRead reads the first record from a disk that fails.
func (s *isolated) failRead(cause error) {
	s.t.Helper()
	read := func(Log, catalog.LogOffset, catalog.LogOffset) error { return s.stored.recordIOError(cause) }
	wantError(s.t, s.ReadReplica(s.t.Context(), testBucket, catalog.LogPosition{}, read), catalog.ErrStorage)
}

// reportFailure lets the server report its damaged replica, and the cluster remove that from the ISR.
func (s *isolated) reportFailure() {
	s.t.Helper()
	s.runRound(s.maintainer.queues.pending, false, s.maintainer.maintainISRs)
	wantEqual(s.t, "commands", s.script.takeCommands(), damageReport(s.activation.State.AssignmentEpoch))

	s.activation.State.AssignmentEpoch++
	s.activation.State.ISR = serverIDs{2, 3}
	s.deliver()
}

func reportOf(log syscmd.LogReport) []catalog.Command {
	return []catalog.Command{syscmd.ReportLogs{Server: 1, Incarnation: 1, Logs: []syscmd.LogReport{log}}}
}

func damageReport(assignment catalog.BucketEpoch) []catalog.Command {
	replica := syscmd.DamagedReplica{Bucket: testRef, AssignmentEpoch: assignment}
	return []catalog.Command{syscmd.ReportDamage{Server: 1, Incarnation: 1, Replicas: []syscmd.DamagedReplica{replica}}}
}

// sealedReport returns the report of testBucket in leader epoch 5, with seal 9.
func sealedReport(end catalog.LogPosition) []catalog.Command {
	sealed := syscmd.SealedEnd{Bucket: testRef, LeaderEpoch: 5, Seal: 9, End: end}
	return []catalog.Command{syscmd.ReportSealed{Server: 1, Incarnation: 1, Buckets: []syscmd.SealedEnd{sealed}}}
}

func (s *isolated) probe() {
	s.t.Helper()
	testkit.Must(s.Apply(s.t.Context(), s.instruction(ActionProbe), nil))(s.t)
}

// repairAfter lets time pass, and returns the operations of the repair that is then due.
func (s *isolated) repairAfter(d time.Duration) []string {
	s.t.Helper()
	s.stored.takeCalls()
	pass(d)
	s.runRound(s.maintainer.queues.pending, true, s.maintainer.maintainISRs)
	return s.stored.takeCalls()
}

func TestRepair_DiscardsRecordsOfFailedSync(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.stored.records = epochs{1}
		s.follow(0)
		s.stored.fail("sync", errInjected)
		s.copyRecords(2, 0)
		s.stored.fail("sync", nil)
		s.reportFailure()

		wantEqual(t, "operations during the pause", s.repairAfter(roundInterval-1), nil)
		wantEqual(t, "operations", s.repairAfter(1), []string{"close", "open", "truncate", "sync"})
		wantEqual(t, "position", testkit.Must(s.Position(testBucket))(t), s.positionAt(1, 1))

		s.wantWarnings(1)
		s.activation.State.ISR = serverIDs{1, 2, 3}
		s.deliver()
		s.wantWarnings(0)
	})
}

func TestRepair_WaitsUntilFeedShowsReport(t *testing.T) {
	type response struct {
		code      catalog.Code
		wantPhase phase
	}
	cases := map[string]response{
		"accepted":        {catalog.Done, failureReported},
		"busy":            {catalog.ErrBusy, failed},
		"restored bucket": {catalog.ErrIneligibleReplica, online},
	}
	isolateEach(t, Config{}, cases, func(_ *testing.T, s *isolated, c response) {
		s.stored.records = epochs{1}
		s.follow(1)
		s.failRead(syscall.EMFILE)
		s.script.reject(c.code, c.code)
		s.runRound(s.maintainer.queues.pending, false, s.maintainer.maintainISRs)
		s.probe()
		s.repairAfter(time.Minute)
		s.wantPhase(c.wantPhase)
	})
}

func TestRepair_DetectsLostRecords(t *testing.T) {
	cases := map[string]struct {
		cfg  Config
		want phase
	}{
		"synced":     {Config{}, failed},
		"not synced": {Config{NoSync: true}, online},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			isolate(t, c.cfg, func(_ *testing.T, s *isolated) {
				s.stored.records = epochs{1, 1}
				s.follow(2)
				s.failRead(syscall.EMFILE)
				s.reportFailure()
				s.stored.Truncate(1)
				s.repairAfter(roundInterval)
				s.wantPhase(c.want)
			})
		})
	}
}

func TestRepair_RebuildsOnlyAfterRepeatedDamage(t *testing.T) {
	type history struct {
		cause     error
		gap       time.Duration // between the first two failures
		isRebuilt bool
	}
	const memory = forgetFailures * defaultTTL
	cases := map[string]history{
		"damage":            {errInjected, memory, true},
		"forgotten failure": {errInjected, memory + 1, false},
		"full disk":         {syscall.ENOSPC, memory, false},
		"quota":             {syscall.EDQUOT, memory, false},
		"process files":     {syscall.EMFILE, memory, false},
		"system files":      {syscall.ENFILE, memory, false},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c history) {
		s.follow(0)
		s.stored.fail("append", c.cause)
		var operations []string
		for _, pause := range []time.Duration{c.gap, 2 * roundInterval, 4 * roundInterval} {
			s.wantPhase(online)
			s.copyRecords(1, 0)
			s.reportFailure()
			s.probe()
			operations = s.repairAfter(pause)
		}
		wantEqual(t, "deleted", s.isBeingDeleted() || slices.Contains(operations, "delete"), c.isRebuilt)
	})
}

func (s *isolated) isBeingDeleted() bool {
	s.table.mu.RLock()
	defer s.table.mu.RUnlock()
	return s.table.deletions.cover(testBucket)
}

func TestRepair_DeletesOnlyReplicaThatBucketCanSpare(t *testing.T) {
	type situation struct {
		change    func(*catalog.BucketState)
		isRebuilt bool
	}
	cases := map[string]situation{
		"spare":             {func(*catalog.BucketState) {}, true},
		"in the ISR":        {func(b *catalog.BucketState) { b.ISR = serverIDs{1, 2, 3} }, false},
		"eligible":          {func(b *catalog.BucketState) { b.Eligible = serverIDs{1} }, false},
		"suspect":           {func(b *catalog.BucketState) { b.Suspect = serverIDs{1} }, false},
		"small ISR":         {func(b *catalog.BucketState) { b.ISR = serverIDs{2} }, false},
		"no leader":         {func(b *catalog.BucketState) { b.Leader = catalog.NoServer }, false},
		"silent new leader": {func(b *catalog.BucketState) { b.LeaderEpoch++ }, false},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c situation) {
		s.stored.records = epochs{1}
		s.follow(1)
		s.failRead(errInjected)
		s.reportFailure()
		s.probe()
		c.change(&s.activation.State)
		s.deliver()

		s.repairAfter(roundInterval)
		pass(roundInterval)
		wantEqual(t, "deleted", s.stored.End() == 0, c.isRebuilt)
	})
}

// The ISR may list servers that have crashed.
func TestRepair_DeletesOnlyAfterNewContactWithLeader(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.stored.records = epochs{1}
		s.follow(1)
		s.failRead(errInjected)
		s.reportFailure()
		wantEqual(t, "operations", s.repairAfter(time.Minute), nil)
	})
}

func TestRepair_UnreadableReplicaWaitsForItsTurn(t *testing.T) {
	isolate(t, Config{}, func(_ *testing.T, s *isolated) {
		s.stored.records = epochs{1}
		s.activation.Replicas = serverIDs{2, 1, 3}
		s.activation.State.ISR = serverIDs{2, 1}
		s.follow(1)
		s.failRead(errInjected)
		s.repairAfter(time.Minute)
		s.deliver()
		s.wantPhase(online)
		s.wantWarnings(1)

		// The wait starts again if the bucket needs the replica in between.
		for _, isr := range []serverIDs{{2, 1, 3}, {2, 1}, {2, 1, 3}} {
			s.activation.State.ISR = isr
			s.deliver()
			s.repairAfter(defaultMaxLag - 1)
			s.wantPhase(online)
		}
		s.repairAfter(1)
		s.wantPhase(failureReported)
	})
}

func TestRepair_UnreadableLeaderStepsDownOnlyForSuccessor(t *testing.T) {
	type situation struct {
		isr   serverIDs
		cause error
		want  phase
	}
	cases := map[string]situation{
		"successor":           {serverIDs{1, 2}, errInjected, failed},
		"no successor":        {serverIDs{1}, errInjected, online},
		"too many open files": {serverIDs{1}, syscall.EMFILE, failed},
	}
	isolateEach(t, Config{}, cases, func(_ *testing.T, s *isolated, c situation) {
		s.stored.records = epochs{1}
		s.follow(1)
		s.activation.State.ISR = c.isr
		s.elect(1, 6)
		s.failRead(c.cause)
		s.wantPhase(c.want)
	})
}

// The replica may have the only copy of committed rows.
func TestRepair_KeepsReplicaThatHasConflict(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.stored.records = epochs{1, 1}
		s.follow(2)
		s.applyReset(0)
		s.elect(3, 6)
		s.failRead(errInjected)
		s.reportFailure()
		s.probe()

		s.repairAfter(time.Minute)
		s.repairAfter(time.Minute)
		s.wantPhase(online)
		wantEqual(t, "end", s.stored.End(), 2)
	})
}

func TestReportDamage_TakesSpareReplicaOffline(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.ReportDamage(testBucket, errInjected)
		s.wantWarnings(0)

		s.leadInSync()
		s.ReportDamage(testBucket, errInjected)
		wantEqual(t, "commands", s.runISRRounds()[:1], damageReport(0))
	})
}
