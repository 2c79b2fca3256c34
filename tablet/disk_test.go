package tablet

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
)

func TestDiskMonitor_TellsHungLogFromHungDisk(t *testing.T) {
	const limit = time.Second
	const long = singleHangLimits * limit
	reads := func(n int) []access { return slices.Repeat([]access{readAccess}, n) }
	cases := map[string]struct {
		running       []access // one operation per bucket
		age           time.Duration
		lastSyncAge   time.Duration
		hungBuckets   int
		isWholeDiskOK bool
	}{
		"slow write":         {[]access{writeAccess}, limit - 1, long, 0, true},
		"new hung write":     {[]access{writeAccess}, limit, limit, 1, false},
		"new hung sync":      {[]access{syncAccess}, long - 1, long, 1, false},
		"old hung write":     {[]access{writeAccess}, long, long, 1, true},
		"two old writes":     {[]access{writeAccess, syncAccess}, long, long, 2, false},
		"other logs sync":    {[]access{writeAccess, syncAccess}, limit, limit - 1, 2, true},
		"hung trim":          {[]access{exclusiveAccess}, limit, long, 1, true},
		"several hung reads": {reads(maxHungBuckets - 1), limit, long, maxHungBuckets - 1, true},
		"many hung reads":    {reads(maxHungBuckets), limit, long, maxHungBuckets, false},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := diskMonitor{running: map[*diskOperation]bool{}}
				time.AfterFunc(long-c.lastSyncAge, m.recordSync)
				pass(long - c.age)
				for i, mode := range c.running {
					m.begin(&diskOperation{bucket: routing.TableBucket{Bucket: int32(i)}, mode: mode})
				}
				finish := m.begin(&diskOperation{bucket: testBucket, mode: writeAccess})
				finish()
				pass(c.age)

				m.inspect(limit)
				wantEqual(t, "hung buckets", m.countHung(), c.hungBuckets)
				wantEqual(t, "first bucket is hung", m.isHung(routing.TableBucket{}), c.hungBuckets > 0)
				wantEqual(t, "idle bucket is usable", !m.isHung(testBucket), c.isWholeDiskOK)
			})
		})
	}
}

func TestHungLog_FollowerIsOfflineUntilOperationReturns(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.wg.Go(s.watchDisk)
		s.follow(0)
		s.takeChanges()
		newPosition := []Change{{Bucket: testBucket, Leader: 2, NewPosition: true}}

		resume := s.stored.hang("sync")
		go s.copyRecords(1, 0)
		pass(0)
		var pos Position
		probing := inBackground(t, func() (err error) {
			pos, err = s.Apply(t.Context(), s.instruction(ActionProbe), nil)
			return err
		})
		pass(defaultMaxLag * 3 / 4)
		probing.wantBlocked()

		pass(roundInterval)
		probing.wantResult(nil)
		wantEqual(t, "offline", pos.Offline, true)
		wantEqual(t, "changes", s.takeChanges(), newPosition)
		wantEqual(t, "offline replicas", s.Metrics().OfflineReplicas, 1)
		s.wantWarnings(1)

		pass(roundInterval)
		wantEqual(t, "changes during the hang", s.takeChanges(), nil)

		resume()
		pass(roundInterval)
		wantEqual(t, "changes after the hang", s.takeChanges(), newPosition)
		wantEqual(t, "offline replicas", s.Metrics().OfflineReplicas, 0)
		s.wantWarnings(0)
	})
}

func TestHungLog_LeaderBlamesItselfAndNotItsFollowers(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.wg.Go(s.watchDisk)
		s.leadInSync()
		resume := s.stored.hang("sync")
		s.startAppend(1)
		pass(2 * defaultMaxLag)

		_, err := s.Prepare(t.Context(), testBucket, 2, nil)
		wantError(t, err, errOffline)
		want := syscmd.ISRChange{ISR: serverIDs{1, 2, 3}, Stall: syscmd.StallStorage}
		wantEqual(t, "commands", s.runISRRounds(), s.adjustISR(want))

		resume()
		s.deliver()
		pass(roundInterval)
		wantEqual(t, "commands after the hang", s.runISRRounds(), nil)
	})
}

// The feed waits for the directory, so the server would otherwise keep buckets whose changes it cannot follow.
func TestHungDirectory_EndsRegistration(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		ended := make(chan error, 100)
		s.reg.end = func(cause error) { ended <- cause }
		s.wg.Go(s.watchDisk)
		finish := s.disk.begin(&diskOperation{bucket: directoryBucket, mode: syncAccess})
		defer finish()

		pass(defaultMaxLag * 3 / 4)
		wantEqual(t, "ends before the limit", len(ended), 0)
		pass(roundInterval)
		wantEqual(t, "ends", len(ended), 1)
		wantError(t, <-ended, errCannotRecord)
	})
}
