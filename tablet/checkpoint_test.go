package tablet

import (
	"context"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// crash stops the server without a checkpoint or a clean-shutdown marker.
func (s *isolated) crash() {
	testkit.NoError(s.t, s.dir.db.Close())
	_ = s.stopWork() // it cannot write the marker
}

func TestRecovery_DistrustsDirectoryWithShortLog(t *testing.T) {
	type restart struct {
		isClean, noSync bool
		end             catalog.LogOffset
		isTrusted       bool
		warnings        int
	}

	// The log had 3 records, of which 2 were committed.
	cases := map[string]restart{
		"clean and complete":      {isClean: true, end: 3, isTrusted: true},
		"clean and short":         {isClean: true, end: 2, warnings: 1},
		"clean and short, NoSync": {isClean: true, noSync: true, end: 2, warnings: 1},
		"crash":                   {end: 2, isTrusted: true},
		"crash and short":         {end: 1, warnings: 1},
		"crash and short, NoSync": {noSync: true, end: 1},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c restart) {
		testkit.NoError(t, s.checkpoints.setIncarnation(1))
		s.stored.records = epochs{1, 1, 1}
		s.follow(2)
		if c.isClean {
			testkit.NoError(t, s.stopWork())
		} else {
			testkit.NoError(t, s.checkpoints.checkpoint(s.replicas.all()))
			s.crash()
		}

		s.stored.records = s.stored.records[:c.end]
		cfg := s.cfg
		cfg.NoSync = c.noSync
		s.open(cfg)
		wantEqual(t, "trusted", s.dir.Incarnation == 1, c.isTrusted)
		wantEqual(t, "clean", s.dir.Clean, c.isClean && c.isTrusted)
		s.wantWarnings(c.warnings)

		s.elect(2, 5)
		pass(roundInterval)
		s.wantCommitted(min(2, c.end))

		// The result outlasts another crash.
		s.crash()
		s.open(cfg)
		wantEqual(t, "trusted after another crash", s.dir.Incarnation == 1, c.isTrusted)
	})
}

func TestClose_MarksDirectoryCleanOnlyIfLogsAreIntact(t *testing.T) {
	type shutdown struct {
		prepare   func(*isolated)
		wantCalls []string
		wantErr   error
		isClean   bool
	}
	synced := []string{"sync", "close"}
	closed := []string{"close"}
	cases := map[string]shutdown{
		"intact":      {func(*isolated) {}, synced, nil, true},
		"sync fails":  {func(s *isolated) { s.stored.fail("sync", errInjected) }, synced, errInjected, false},
		"close fails": {func(s *isolated) { s.stored.fail("close", errInjected) }, synced, errInjected, false},
		"unreported":  {func(s *isolated) { s.failRead(errInjected) }, closed, nil, false},
		"reported": {func(s *isolated) {
			s.failRead(errInjected)
			s.reportFailure()
		}, closed, nil, true},
	}
	isolateEach(t, Config{NoSync: true}, cases, func(t *testing.T, s *isolated, c shutdown) {
		testkit.NoError(t, s.checkpoints.setIncarnation(1))
		s.follow(0)
		testkit.Must(s.copyRecords(1, 1))(t)
		c.prepare(s)
		s.stored.takeCalls()
		wantError(t, s.stopWork(), c.wantErr)
		s.stored.wantCalls(c.wantCalls...)

		s.open(s.cfg)
		wantEqual(t, "clean", s.dir.Clean, c.isClean)
	})
}

// The log was never opened, so its synced end is not known.
func TestClose_SkipsLogThatIsNotOpen(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.replicas.host.opens.Close()
		s.elect(2, 5)
		testkit.NoError(t, s.stopWork())
		s.stored.wantCalls()
	})
}

func TestCheckpoint_IsWrittenOnlyAfterChange(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.wg.Go(s.checkpoints.keepCheckpointing)
		s.follow(0)
		pass(defaultTTL)
		wantEqual(t, "checkpoints of an empty log", s.checkpoints.last.Load(), 0)

		testkit.Must(s.copyRecords(2, 1))(t)
		pass(2 * defaultTTL)
		wantEqual(t, "checkpoints", s.checkpoints.last.Load(), 1)
		wantEqual(t, "offsets", testkit.Must(s.dir.offsets())(t)[testBucket], offsets{Committed: 1, End: 2})

		// The cluster must not learn the number of a checkpoint that does not exist.
		testkit.NoError(t, s.dir.db.Close())
		testkit.Must(s.copyRecords(1, 2))(t)
		pass(defaultTTL)
		s.wantWarnings(1)
		wantEqual(t, "checkpoints after a failure", s.checkpoints.last.Load(), 1)
	})
}

// After a crash, the old checkpoint would make the next records look committed.
func TestCheckpoint_IsLoweredByResetThatFailsLate(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.stored.records = epochs{1, 1}
		s.activation.State.LossEpoch = 5
		s.follow(2)
		testkit.NoError(t, s.checkpoints.checkpoint(s.replicas.all()))

		s.stored.intercept("reset", func() error {
			s.stored.records = nil
			return errInjected
		})
		s.applyReset(0)
		pass(roundInterval)
		wantEqual(t, "stored high watermark", testkit.Must(s.dir.offsets())(t)[testBucket].Committed, 0)
	})
}

func TestCheckpoint_FailureToLowerItTakesReplicaOffline(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.stored.records = epochs{1, 1}
		s.activation.State.LossEpoch = 5
		s.follow(2)
		testkit.NoError(t, s.checkpoints.checkpoint(s.replicas.all()))
		testkit.NoError(t, s.dir.db.Close())

		s.applyReset(0)
		pass(roundInterval)
		s.wantPhase(failed)
	})
}

func TestDirectory_OldCopyIsDistrusted(t *testing.T) {
	type record struct {
		checkpoint uint64
		isOther    bool
		isTrusted  bool
	}
	cases := map[string]record{"current": {1, false, true}, "old": {2, false, false}, "another directory": {2, true, true}}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c record) {
		testkit.NoError(t, s.checkpoints.setIncarnation(1))
		testkit.NoError(t, s.checkpoints.checkpoint(nil))
		server := catalog.Server{DirectoryID: s.dir.DirectoryID, Checkpoint: c.checkpoint}
		if c.isOther {
			server.DirectoryID = "other"
		}
		testkit.NoError(t, s.checkpoints.checkDirectoryAge(&server))
		wantEqual(t, "trusted", s.dir.Incarnation == 1, c.isTrusted)

		// One registration deals with the old copy.
		testkit.NoError(t, s.checkpoints.setIncarnation(2))
		s.crash()
		s.open(s.cfg)
		testkit.NoError(t, s.checkpoints.checkDirectoryAge(&server))
		wantEqual(t, "incarnation", s.dir.Incarnation, 2)
	})
}

func TestRecovery_InterruptedStartRemovesCleanMarker(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		testkit.NoError(t, s.checkpoints.setIncarnation(1))
		s.stored.records = epochs{1}
		s.follow(1)
		testkit.NoError(t, s.stopWork())

		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		wantError(t, newServer(ctx, s.script, s.cfg).openStorage(ctx), context.Canceled)
		s.open(s.cfg)
		wantEqual(t, "clean", s.dir.Clean, false)
	})
}

func TestCheckpoint_CoversOnlySyncedRecords(t *testing.T) {
	isolate(t, Config{NoSync: true}, func(t *testing.T, s *isolated) {
		s.follow(0)
		testkit.Must(s.copyRecords(2, 1))(t)
		testkit.NoError(t, s.checkpoints.checkpoint(s.replicas.all()))
		wantEqual(t, "offsets", testkit.Must(s.dir.offsets())(t)[testBucket], offsets{Committed: 1})
	})
}
