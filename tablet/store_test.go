package tablet

import (
	"context"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// recordingStore is a Store and a Sealer. Its log records and intercepts the calls, and has the sealed end.
type recordingStore struct {
	SharedStore
	log      *epochLog
	endEpoch catalog.LeaderEpoch
}

func (r *recordingStore) Lead(context.Context, Replica) error { return r.log.do("lead", func() {}) }

func (r *recordingStore) Follow(_ context.Context, replica Replica) error {
	if replica.Leader == catalog.NoServer {
		return r.log.do("stop", func() {})
	}
	return r.log.do("follow", func() {})
}

func (r *recordingStore) Delete(ctx context.Context, d Deletion) error { return r.log.Delete(ctx, d) }

func (r *recordingStore) Seal(context.Context, Replica) (catalog.LogPosition, error) {
	return catalog.LogPosition{Offset: r.log.End(), Epoch: r.endEpoch}, r.log.do("seal", func() {})
}

// isolateStore is like isolate, for the only replica of a bucket in a Store.
func isolateStore(t *testing.T, test func(*testing.T, *isolated)) {
	store := &recordingStore{}
	isolate(t, Config{Store: store}, func(t *testing.T, s *isolated) {
		store.log = s.stored
		s.activation.Replicas = serverIDs{1}
		s.activation.State.ISR = serverIDs{1}
		s.activation.State.MinISR = 1
		test(t, s)
	})
}

func TestStore_IsStoppedBetweenTwoTerms(t *testing.T) {
	isolateStore(t, func(t *testing.T, s *isolated) {
		s.elect(1, 5)
		resume := s.stored.hang("stop")
		s.elect(1, 6)
		wantError(t, s.Check(testRequest), errNotReady)

		resume()
		s.stored.wantCalls("lead", "stop", "lead")
		wantEqual(t, "epoch", testkit.Must(s.CheckEpoch(testRequest))(t), 6)
	})
}

func TestStore_NewRoleEndsBackoff(t *testing.T) {
	isolateStore(t, func(_ *testing.T, s *isolated) {
		s.stored.fail("lead", errInjected)
		s.elect(1, 5)
		s.deliver()
		pass(backoff(0) + backoff(1) - 1)
		s.stored.wantCalls("lead", "lead")

		s.elect(2, 6)
		s.stored.wantCalls("follow")
	})
}

func TestStore_ResignsOnlyAfterItHasStopped(t *testing.T) {
	isolateStore(t, func(t *testing.T, s *isolated) {
		s.elect(1, 5)
		resume := s.stored.hang("stop")
		s.activation.State.Yield = true
		s.deliver()
		wantEqual(t, "commands while it stops", s.runISRRounds(), nil)

		resume()
		wantEqual(t, "commands", s.runISRRounds(), s.adjustISR(syscmd.ISRChange{ISR: serverIDs{1}, Resign: true}))
	})
}

var released = feed.Step{
	Removed: movedAway.Removed, Deletions: []feed.Deletion{feed.Deletion(tableDeletion(testBucket))},
}

// A store that did not check Deletion.Moved deleted the data that the bucket's new leader was serving.
func TestStore_KeepsMovedBucket(t *testing.T) {
	isolateStore(t, func(t *testing.T, s *isolated) {
		s.elect(1, 5)
		s.send(movedAway)
		pass(time.Second)
		s.stored.wantCalls("lead", "stop")
		wantEqual(t, "acknowledgments", s.pendingAcks(), 1)
	})
}

func TestStore_IsNotUsedDuringDeletion(t *testing.T) {
	isolateStore(t, func(_ *testing.T, s *isolated) {
		s.elect(1, 5)
		resumeStop := s.stored.hang("stop")
		resumeDelete := s.stored.hang("delete")
		s.send(released)
		pass(time.Second)
		resumeStop()
		pass(time.Second)
		s.elect(1, 6)
		pass(time.Second)
		s.stored.wantCalls("lead", "stop")

		resumeDelete()
		pass(time.Second)
		s.stored.wantCalls("delete", "lead")
	})
}

func TestStore_DeletionIsWithdrawnUntilItStarts(t *testing.T) {
	isolateStore(t, func(_ *testing.T, s *isolated) {
		s.elect(1, 5)
		resume := s.stored.hang("stop")
		s.send(released)
		s.elect(1, 6)
		resume()
		pass(time.Second)
		s.stored.wantCalls("lead", "stop", "lead")
	})
}

func TestStore_ReportsOnlyValidEndOfServedBucket(t *testing.T) {
	isolateStore(t, func(t *testing.T, s *isolated) {
		commands := func() []catalog.Command {
			s.runRound(s.maintainer.queues.pendingSeals, true, s.maintainer.reportEnds)
			return s.script.takeCommands()
		}

		resume := s.stored.hang("lead")
		s.activation.Seal = 9
		s.elect(1, 5)
		wantEqual(t, "commands before Lead returns", commands(), nil)
		s.wantWarnings(0)
		resume()

		s.stored.start = -1
		wantEqual(t, "commands for a negative end", commands(), nil)
		s.stored.start = 0
		store := s.cfg.Store.(*recordingStore)
		for _, store.endEpoch = range (epochs{catalog.UnknownEpoch - 1, 6}) {
			wantEqual(t, "commands for an impossible epoch", commands(), nil)
		}
		store.endEpoch = 0
		s.stored.fail("seal", errInjected)
		wantEqual(t, "commands after an error", commands(), nil)
		s.wantWarnings(1)

		s.stored.fail("seal", nil)
		wantEqual(t, "commands", commands(), sealedReport(catalog.LogPosition{}))
		s.wantWarnings(0)
	})
}

func TestStore_UnassignedBucketIsForgotten(t *testing.T) {
	isolateStore(t, func(t *testing.T, s *isolated) {
		s.elect(1, 5)
		resume := s.stored.hang("stop")
		s.send(feed.Step{Removed: []catalog.BucketRef{testRef}})
		_, isAssigned := s.Replica(testBucket)
		wantEqual(t, "assigned", isAssigned, false)

		resume()
		wantEqual(t, "buckets", len(s.table.buckets), 0)
	})
}

func TestStore_ReportsEmptyLogOnlyForSuspects(t *testing.T) {
	isolateStore(t, func(t *testing.T, s *isolated) {
		s.elect(catalog.NoServer, 5)
		s.runRound(s.maintainer.queues.pendingReports, true, s.maintainer.reportLogEnds)
		wantEqual(t, "commands", s.script.takeCommands(), nil)

		s.activation.State.Suspect = serverIDs{1}
		s.deliver()
		s.runRound(s.maintainer.queues.pendingReports, true, s.maintainer.reportLogEnds)
		want := syscmd.LogReport{Bucket: testRef, LeaderEpoch: 5, LastEpoch: noEpoch}
		wantEqual(t, "commands for a suspect", s.script.takeCommands(), reportOf(want))
	})
}

// countingStore counts the Follow calls, which block until they are canceled.
type countingStore struct {
	SharedStore
	ClaimDirectory
	calls atomic.Int32
}

func (c *countingStore) Follow(ctx context.Context, _ Replica) error {
	c.calls.Add(1)
	<-ctx.Done()
	return ctx.Err()
}

// A renewal must not wait for bucketTable.mu behind one goroutine for each bucket. The calls still have no limit.
func TestStore_CallsStartOneAfterAnother(t *testing.T) {
	const buckets = 1000
	store := &countingStore{ClaimDirectory: ClaimDirectory(t.TempDir())}
	isolate(t, Config{Store: store}, func(t *testing.T, s *isolated) {
		var step feed.Step
		for b := range catalog.BucketID(buckets) {
			a := s.activation
			a.Bucket.Bucket = b
			a.Count = buckets
			a.State.Leader = 2
			step.Activations = append(step.Activations, a)
		}
		testkit.NoError(t, s.reg.guard.Apply(step.GuardUpdate(1)))

		s.table.mu.Lock()
		before := runtime.NumGoroutine()
		s.table.assign(&step)
		started := runtime.NumGoroutine() - before
		s.table.mu.Unlock()
		if started > buckets/10 { // the count includes those of other tests
			t.Errorf("%d goroutines wait for the lock, want 1", started)
		}

		synctest.Wait()
		wantEqual(t, "concurrent calls", store.calls.Load(), buckets)
	})
}
