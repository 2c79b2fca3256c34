package tablet

import (
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestISR_LaggingFollowerIsRemovedAfterMaxLag(t *testing.T) {
	cases := map[string]bool{"stalled server": false, "progress in other buckets": true}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, hasOtherProgress bool) {
		s.leadInSync()
		s.runISRRounds()
		s.startAppend(2)
		s.acknowledgeUpTo(2, 2)

		pass(defaultMaxLag)
		s.acknowledgeUpTo(3, 0)
		if hasOtherProgress {
			s.peers.recordProgress(3)
		}
		wantEqual(t, "commands at the limit", s.runISRRounds(), nil)

		pass(time.Nanosecond)
		wantEqual(t, "commands", s.runISRRounds(), s.adjustISR(syscmd.ISRChange{ISR: serverIDs{1, 2}}))
		wantEqual(t, "server is stalled", s.isStalled(3), !hasOtherProgress)
		wantEqual(t, "commands before the feed delivers the change", s.runISRRounds(), nil)

		s.activation.State.ISR = serverIDs{1, 2}
		s.deliver()
		wantEqual(t, "action after the removal", s.prepare(3).Action, ActionProbe)
	})
}

func TestISR_FollowerThatKeepsUpWithWritesStays(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		s.startAppend(1)
		for end := range catalog.LogOffset(3) {
			s.startAppend(1)
			s.acknowledgeUpTo(2, end+2)
			pass(defaultMaxLag * 3 / 4)
			s.acknowledgeUpTo(3, end+1)
			wantEqual(t, "commands", s.runISRRounds(), nil)
		}
	})
}

func TestISR_SilentFollowerOfIdleBucketIsRemoved(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		s.startAppend(1)
		s.acknowledgeUpTo(3, 1)
		confirmed := s.positionAt(2, 1)
		confirmed.Committed = 1
		s.acknowledge(confirmed)

		// The follower gets time to respond, even if the leader is late to expect that.
		pass(defaultMaxLag)
		s.runISRRounds()
		pass(defaultMaxLag * 3 / 4)
		wantEqual(t, "commands at the limit", s.runISRRounds(), nil)
		pass(time.Nanosecond)
		wantEqual(t, "commands", s.runISRRounds(), s.adjustISR(syscmd.ISRChange{ISR: serverIDs{1, 2}}))
	})
}

func TestISR_OfflineFollowerIsRemovedAtOnce(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		s.runISRRounds()
		pos := s.positionAt(3, 0)
		pos.Offline = true
		s.acknowledge(pos)

		// A busy cluster gets the change again at once, and another rejection waits for the next periodic round.
		s.script.reject(catalog.ErrBusy, catalog.ErrIneligibleReplica)
		s.runRound(s.maintainer.queues.pending, false, s.maintainer.maintainISRs)
		want := s.adjustISR(syscmd.ISRChange{ISR: serverIDs{1, 2}})
		wantEqual(t, "commands", s.script.takeCommands(), append(want, want...))
		wantEqual(t, "commands after the rejection", s.runISRRounds(), want)
	})
}

func TestISR_LateLeaseRenewalRestartsFollowersTime(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		s.startAppend(1)
		s.setLeaseValidity(0)
		pass(2 * defaultMaxLag)
		s.setLeaseValidity(time.Hour)

		pass(defaultMaxLag)
		wantEqual(t, "commands", s.runISRRounds(), nil)
	})
}

func (s *isolated) setLeaseValidity(d time.Duration) {
	s.table.mu.Lock()
	defer s.table.mu.Unlock()
	s.reg.deadline = time.Now().Add(d)
	s.table.updateActive()
}

func TestISR_LeaderWithoutFollowersRequestsSuccessor(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		s.startAppend(1)
		pass(defaultMaxLag + time.Nanosecond)
		want := syscmd.ISRChange{ISR: serverIDs{1}, Stall: syscmd.StallFollowers}
		wantEqual(t, "commands", s.runISRRounds(), s.adjustISR(want))
		wantError(t, s.Check(testRequest), errNotReady)
		s.wantWarnings(1)

		// The request is repeated once per MaxLag while a complete replica is alive.
		s.activation.State.ISR = serverIDs{1}
		s.activation.State.Eligible = serverIDs{2}
		s.deliver()
		pass(defaultMaxLag - time.Nanosecond)
		wantEqual(t, "commands before the next request", s.runISRRounds(), nil)
		pass(time.Nanosecond)
		wantEqual(t, "commands", s.runISRRounds(), s.adjustISR(want))

		s.deliver()
		s.script.servers[1].Live = false
		pass(defaultTTL)
		wantEqual(t, "commands without a successor", s.runISRRounds(), nil)
		s.wantWarnings(1)
		pass(time.Nanosecond)
		s.runISRRounds()
		s.wantWarnings(0)
	})
}

// leadWithoutServer3 commits two records with server 2.
func (s *isolated) leadWithoutServer3() {
	s.t.Helper()
	s.activation.State.ISR = serverIDs{1, 2}
	s.activation.State.Degraded = true
	s.leadInSync()
	s.startAppend(2)
	s.acknowledgeUpTo(2, 2)
}

var addServer3 = syscmd.ISRChange{ISR: serverIDs{1, 2, 3}, Added: []catalog.Lease{{ID: 3, Incarnation: 1}}}

func TestISR_CompleteFollowerIsAdded(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadWithoutServer3()
		pass(roundInterval)
		s.acknowledgeUpTo(3, 1)
		wantEqual(t, "commands for an incomplete follower", s.runISRRounds(), nil)

		s.acknowledgeUpTo(3, 2)
		s.runRound(s.maintainer.queues.pending, false, s.maintainer.maintainISRs)
		wantEqual(t, "commands", s.script.takeCommands(), s.adjustISR(addServer3))

		s.activation.State.ISR = addServer3.ISR
		s.deliver()
		wantEqual(t, "commands afterward", s.runISRRounds(), nil)
	})
}

func TestISR_UnfitFollowerIsNeitherAddedNorAwaited(t *testing.T) {
	cases := map[string]func(*isolated, *Position){
		"lease expired": func(s *isolated, _ *Position) { s.script.servers[2].Live = false },
		"shutting down": func(s *isolated, _ *Position) { s.script.servers[2].ShuttingDown = true },
		"restarted":     func(s *isolated, _ *Position) { s.script.servers[2].Incarnation++ },
		"unregistered":  func(s *isolated, _ *Position) { s.script.servers = s.script.servers[:2] },
		"evicted for a slow disk": func(s *isolated, pos *Position) {
			s.peers.recordEviction(&Position{Follower: pos.Follower, Offline: true}, defaultMaxLag)
		},
		"earlier assignment": func(s *isolated, _ *Position) {
			s.activation.State.AssignmentEpoch++
			s.deliver()
		},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, change func(*isolated, *Position)) {
		s.leadWithoutServer3()
		pos := s.positionAt(3, 2)
		change(s, &pos)
		s.acknowledge(pos)

		appending := s.startAppend(1)
		s.acknowledgeUpTo(2, 3)
		wantEqual(t, "commands", s.runISRRounds(), nil)
		appending.wantResult(nil)
	})
}

func TestISR_CommitsWaitForJoiningFollower(t *testing.T) {
	cases := map[string]func(*isolated){
		"it catches up": func(s *isolated) { s.acknowledgeUpTo(3, 4) },
		"it stalls": func(s *isolated) {
			pass(defaultMaxLag + time.Nanosecond)
			s.runISRRounds()
		},
		"it goes offline": func(s *isolated) {
			pos := s.positionAt(3, 0)
			pos.Offline = true
			s.acknowledge(pos)
		},
		"the assignment changes": func(s *isolated) {
			s.activation.State.AssignmentEpoch++
			s.deliver()
		},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, release func(*isolated)) {
		// The follower reaches the earlier end of the log quickly, but the high watermark has moved on.
		s.leadWithoutServer3()
		s.startAppend(1)
		s.acknowledgeUpTo(2, 3)
		s.acknowledgeUpTo(3, 2)

		appending := s.startAppend(1)
		s.acknowledgeUpTo(2, 4)
		s.deliver()
		wantEqual(t, "commands", s.runISRRounds(), nil)
		appending.wantBlocked()

		release(s)
		appending.wantResult(nil)
	})
}

// A follower that takes a whole round to reach an earlier end of the log would slow down every commit.
func TestISR_CommitsDoNotWaitForSlowFollower(t *testing.T) {
	isolate(t, Config{}, func(_ *testing.T, s *isolated) {
		s.leadWithoutServer3()
		s.startAppend(1)
		s.acknowledgeUpTo(2, 3)
		pass(roundInterval)
		s.acknowledgeUpTo(3, 2)

		appending := s.startAppend(1)
		s.acknowledgeUpTo(2, 4)
		appending.wantResult(nil)
	})
}

func TestISR_DepartedFollowerJoinsOnlyAfterItHasRegistered(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadWithoutServer3()
		s.script.servers[2].Live = false
		s.acknowledgeUpTo(3, 2)
		s.runISRRounds()

		pass(defaultMaxLag)
		s.acknowledgeUpTo(3, 2)
		appending := s.startAppend(1)
		s.acknowledgeUpTo(2, 3)
		appending.wantResult(nil)

		s.script.servers[2].Live = true
		s.script.servers[2].Incarnation = 2
		pos := s.positionAt(3, 3)
		pos.Follower.Incarnation = 2
		s.acknowledge(pos)
		want := syscmd.ISRChange{ISR: serverIDs{1, 2, 3}, Added: []catalog.Lease{pos.Follower}}
		wantEqual(t, "commands", s.runISRRounds(), s.adjustISR(want))
	})
}

func TestISR_FollowerOnProbationJoinsBelowMinISR(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.activation.State.ISR = serverIDs{1}
		s.leadInSync()
		pos := s.positionAt(3, 0)
		s.peers.recordEviction(&Position{Follower: pos.Follower, Offline: true}, defaultMaxLag)
		s.acknowledge(pos)

		want := syscmd.ISRChange{ISR: serverIDs{1, 3}, Added: []catalog.Lease{pos.Follower}}
		wantEqual(t, "commands", s.runISRRounds(), s.adjustISR(want))
	})
}

var resignation = syscmd.ISRChange{ISR: serverIDs{1, 2, 3}, Resign: true}

func TestISR_LeaderFinishesAppendsAndStopsBeforeItResigns(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		inFlight := s.startAppend(1)
		s.activation.State.Yield = true
		s.deliver()
		s.acknowledgeUpTo(3, 1)
		paused := s.startAppend(1)
		wantEqual(t, "commands with an append in flight", s.runISRRounds(), nil)
		testkit.Must(s.read(0))(t)

		s.acknowledgeUpTo(2, 1)
		inFlight.wantResult(nil)
		wantEqual(t, "commands", s.runISRRounds(), s.adjustISR(resignation))
		paused.wantBlocked()
		_, err := s.read(0)
		wantError(t, err, errNotReady)

		s.elect(3, 6)
		paused.wantResult(errDeposed)
		wantEqual(t, "end", s.stored.End(), 1)
	})
}

// The request may take effect at any time until the bucket epoch advances.
func TestISR_LeaderStaysStoppedWhileResignationIsOpen(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		s.activation.State.Yield = true
		s.deliver()
		list := testkit.Must(s.maintainer.collectAssigned(s.reg, s.maintainer.queues.pending.take(true)))(t)
		s.script.reject(errInjected)
		wantError(t, s.maintainer.maintainISRs(t.Context(), s.reg, round{buckets: list}), errInjected)

		pass(defaultTTL)
		s.send(feed.Step{Activations: []feed.Activation{s.activation}})
		wantError(t, s.Check(testRequest), errNotReady)

		s.activation.State.Yield = false
		s.deliver()
		testkit.NoError(t, s.Check(testRequest))
	})
}

func TestISR_FailedCommandFailsRound(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadWithoutServer3()
		s.acknowledgeUpTo(3, 2)
		list := testkit.Must(s.maintainer.collectAssigned(s.reg, s.maintainer.queues.pending.take(true)))(t)

		s.script.listErr = errInjected
		wantError(t, s.maintainer.maintainISRs(t.Context(), s.reg, round{buckets: list}), errInjected)
		s.script.listErr = nil
		s.script.reject(errInjected)
		wantError(t, s.maintainer.maintainISRs(t.Context(), s.reg, round{buckets: list}), errInjected)

		// The request may have taken effect, so commits wait for the follower until a new bucket epoch.
		s.script.servers[2].Live = false
		s.script.takeCommands()
		appending := s.startAppend(1)
		s.acknowledgeUpTo(2, 3)
		wantEqual(t, "commands", s.runISRRounds(), s.adjustISR(syscmd.ISRChange{ISR: serverIDs{1, 2}}))
		appending.wantBlocked()
		s.deliver()
		appending.wantResult(nil)
	})
}

// A server with many new buckets may take a while to open an idle one.
func TestISR_BusyFollowerGetsTimeToOpenIdleBucket(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.elect(1, 5)
		s.acknowledgeUpTo(2, 0)
		pass(2 * defaultMaxLag)
		s.peers.recordProgress(3)
		wantEqual(t, "commands", s.runISRRounds(), nil)

		s.startAppend(1)
		s.acknowledgeUpTo(2, 1)
		wantEqual(t, "commands after an append", s.runISRRounds(), s.adjustISR(syscmd.ISRChange{ISR: serverIDs{1, 2}}))
	})
}
