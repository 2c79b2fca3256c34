package tablet

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	bolt "go.etcd.io/bbolt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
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
		testkit.NoError(t, s.setIncarnation(1))
		s.stored.records = epochs{1, 1, 1}
		s.follow(2)
		if c.isClean {
			testkit.NoError(t, s.stopWork())
		} else {
			testkit.NoError(t, s.checkpoint(s.logs.all()))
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
		testkit.NoError(t, s.setIncarnation(1))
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
		s.logs.host.opens.Close()
		s.elect(2, 5)
		testkit.NoError(t, s.stopWork())
		s.stored.wantCalls()
	})
}

func TestCheckpoint_IsWrittenOnlyAfterChange(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.wg.Go(s.keepCheckpointing)
		s.follow(0)
		pass(defaultTTL)
		wantEqual(t, "checkpoints of an empty log", s.lastCheckpoint.Load(), 0)

		testkit.Must(s.copyRecords(2, 1))(t)
		pass(2 * defaultTTL)
		wantEqual(t, "checkpoints", s.lastCheckpoint.Load(), 1)
		wantEqual(t, "offsets", testkit.Must(s.dir.offsets())(t)[testBucket], offsets{Committed: 1, End: 2})

		// The cluster must not learn the number of a checkpoint that does not exist.
		testkit.NoError(t, s.dir.db.Close())
		testkit.Must(s.copyRecords(1, 2))(t)
		pass(defaultTTL)
		s.wantWarnings(1)
		wantEqual(t, "checkpoints after a failure", s.lastCheckpoint.Load(), 1)
	})
}

func TestCheckpoint_FailureToLowerItTakesReplicaOffline(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.stored.records = epochs{1, 1}
		s.activation.State.LossEpoch = 5
		s.follow(2)
		testkit.NoError(t, s.checkpoint(s.logs.all()))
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
		testkit.NoError(t, s.setIncarnation(1))
		testkit.NoError(t, s.checkpoint(nil))
		server := catalog.Server{DirectoryID: s.dir.DirectoryID, Checkpoint: c.checkpoint}
		if c.isOther {
			server.DirectoryID = "other"
		}
		testkit.NoError(t, s.checkDirectoryAge(&server))
		wantEqual(t, "trusted", s.dir.Incarnation == 1, c.isTrusted)

		// One registration deals with the old copy.
		testkit.NoError(t, s.setIncarnation(2))
		s.crash()
		s.open(s.cfg)
		testkit.NoError(t, s.checkDirectoryAge(&server))
		wantEqual(t, "incarnation", s.dir.Incarnation, 2)
	})
}

func TestDirectory_ProvesThatEarlierProcessHasStopped(t *testing.T) {
	cases := map[string]struct {
		dir  *directory
		want bool
	}{
		"no directory":   {nil, false},
		"closed":         {&directory{identity: identity{Incarnation: 3, Clean: true}}, true},
		"closed earlier": {&directory{identity: identity{Incarnation: 2, Clean: true}}, false},
		"no lock IDs":    {&directory{identity: identity{Incarnation: 3, Holder: 3}}, false},
		"same lock":      {&directory{lock: "a", identity: identity{Holder: 3, Lock: "a"}}, true},
		"lock of a copy": {&directory{lock: "b", identity: identity{Holder: 3, Lock: "a"}}, false},
		"another holder": {&directory{lock: "a", identity: identity{Holder: 2, Lock: "a"}}, false},
	}
	for name, c := range cases {
		wantEqual(t, name, c.dir.hasOutlived(3), c.want)
	}
}

func TestDirectory_TombstoneRemovesOnlyCoveredEntries(t *testing.T) {
	all := []routing.TableBucket{
		{Table: 1, Partition: 1}, {Table: 1, Partition: 1, Bucket: 1}, {Table: 1, Partition: 2}, {Table: 2, Partition: 3},
	}
	cases := map[string]Deletion{
		"table": tableDeletion(all[0]), "partition": partitionDeletion(all[0]), "bucket": bucketDeletion(all[1]),
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, deletion Deletion) {
		for _, id := range all {
			checkpoint := func(tx *bolt.Tx) error { return put(tx, offsetsTable, bucketKey(id), &offsets{}) }
			testkit.NoError(t, s.dir.db.Update(checkpoint))
			for _, epoch := range []catalog.BucketEpoch{4, 3} {
				a := feed.Activation{Bucket: refOf(id), State: catalog.BucketState{AssignmentEpoch: epoch}}
				testkit.NoError(t, s.dir.saveSeen(t.Context(), 1, []feed.Step{{Activations: []feed.Activation{a}}}))
			}
			s.mu.Lock()
			s.logs.ensure(id)
			s.mu.Unlock()
		}
		testkit.NoError(t, s.dir.putTombstone(deletion))

		stored := slices.Collect(maps.Keys(testkit.Must(s.dir.offsets())(t)))
		covered := s.mu.logs.coveredBy(deletion)
		for _, id := range all {
			isCovered := deletion.Covers(id)
			wantEqual(t, "checkpoint is kept", slices.Contains(stored, id), !isCovered)
			wantEqual(t, "log is covered", slices.Contains(covered, s.mu.logs.get(id)), isCovered)
			hasAssignment := testkit.Must(s.dir.assignment(id))(t).Epoch == 4
			wantEqual(t, "assignment is kept", hasAssignment, !isCovered || deletion.Moved())
		}
	})
}

func refOf(id routing.TableBucket) catalog.BucketRef {
	return catalog.BucketRef{Table: id.Table, Partition: catalog.Some(id.Partition), Bucket: catalog.BucketID(id.Bucket)}
}

func TestDirectory_CorruptFilePreventsStart(t *testing.T) {
	type entry struct{ table, key, value []byte }
	garbage := []byte{0xc1}
	valid := testkit.Must(codec.Marshal(&offsets{}))(t)
	cases := map[string]entry{
		"identity":       {identityTable, identityTable, garbage},
		"origin":         {identityTable, originKey, garbage},
		"revision":       {identityTable, seenKey, garbage},
		"tombstone":      {tombstonesTable, garbage, nil},
		"checkpoint":     {offsetsTable, bucketKey(testBucket), garbage},
		"checkpoint key": {offsetsTable, garbage, valid},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, e entry) {
		testkit.NoError(t, s.dir.db.Update(func(tx *bolt.Tx) error { return tx.Bucket(e.table).Put(e.key, e.value) }))
		s.crash()

		// The second attempt shows that the first one has released the lock.
		for range 2 {
			err := newServer(t.Context(), s.script, s.cfg).openStorage(t.Context())
			if err == nil || errors.Is(err, catalog.ErrServerIDInUse) {
				t.Fatalf("openStorage() = %v, want a decoding error", err)
			}
		}
	})
}

func TestDirectory_UnusablePathPreventsStart(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, directoryFile)
	testkit.NoError(t, os.WriteFile(file, []byte("not a database"), 0o600))
	for _, path := range []string{dir, file} {
		if err := newDirectory(path, 1, newDiskMonitor()).open(); err == nil {
			t.Errorf("opening %q succeeded", path)
		}
	}
}

func TestRecovery_InterruptedStartRemovesCleanMarker(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		testkit.NoError(t, s.setIncarnation(1))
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
		testkit.NoError(t, s.checkpoint(s.logs.all()))
		wantEqual(t, "offsets", testkit.Must(s.dir.offsets())(t)[testBucket], offsets{Committed: 1})
	})
}

// The permission has no effect on a superuser, for whom the sync succeeds.
func TestDirectory_ParentNeedNotBeReadable(t *testing.T) {
	parent := t.TempDir()
	testkit.NoError(t, os.Chmod(parent, 0o300))
	defer os.Chmod(parent, 0o700)
	testkit.NoError(t, syncDirectory(parent))
	wantError(t, syncDirectory(filepath.Join(parent, "missing")), os.ErrNotExist)
}
