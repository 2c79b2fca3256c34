package state

import (
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/internal/syscmd"
)

const testServerTTL catalog.Millis = 10_000

func (h *history) server(id catalog.ServerID) *catalog.Server {
	h.t.Helper()
	v, ok := h.last.Server(id)
	if !ok {
		h.t.Fatalf("server %d is not registered", id)
	}
	return v
}

// renewAfter lets time pass, and renews the leases of the given servers.
func (h *history) renewAfter(d catalog.Millis, servers ...catalog.ServerID) {
	h.env.Lease += d
	h.must(RenewLeases{Leases: h.leases(servers...)})
}

// stall lets the leader of a bucket request a successor, and returns the response for the bucket.
func (h *history) stall(ref catalog.BucketRef, stall syscmd.Stall) catalog.Code {
	h.t.Helper()
	b, _ := h.bucket(ref)
	change := syscmd.ISRChange{
		Bucket: ref, LeaderEpoch: b.LeaderEpoch, BucketEpoch: b.BucketEpoch, ISR: ids(b.Leader), Stall: stall,
	}
	cmd := syscmd.AdjustISR{Server: b.Leader, Incarnation: h.incarnation(b.Leader), Changes: []syscmd.ISRChange{change}}
	return h.must(cmd).Buckets[0]
}

func (h *history) reportDamage(
	ref catalog.BucketRef,
	id catalog.ServerID,
	assignment catalog.BucketEpoch,
) catalog.Code {
	h.t.Helper()
	report := syscmd.DamagedReplica{Bucket: ref, AssignmentEpoch: assignment}
	cmd := syscmd.ReportDamage{Server: id, Incarnation: h.incarnation(id), Replicas: []syscmd.DamagedReplica{report}}
	return h.must(cmd).Buckets[0]
}

func TestStall_EveryReplicaGetsItsTurn(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	wantEqual(t, "unknown stall", h.stall(ref, syscmd.StallStorage+1), catalog.ErrInvalidArgument)

	for i, successor := range ids(1, 2, 0) {
		h.renewAfter(1, 0, 1, 2)
		before, _ := h.bucket(ref)
		h.stall(ref, syscmd.StallFollowers)

		b, _ := h.bucket(ref)
		wantEqual(t, "leader", b.Leader, successor)
		wantEqual(t, "leader epoch", b.LeaderEpoch, catalog.LeaderEpoch(i+1))
		wantEqual(t, "stalled leader is in the ISR", slices.Contains(b.ISR, before.Leader), false)
		h.inSync(ref, 0, 1, 2)
	}
}

func TestStall_LeaderStaysWithoutFitSuccessor(t *testing.T) {
	cases := map[string]struct {
		prepare func(*history, catalog.BucketRef)
		want    catalog.ServerID
	}{
		"renewal is due":     {func(h *history, _ catalog.BucketRef) { h.renewAfter(testServerTTL/2-1, 0) }, 1},
		"renewal is missed":  {func(h *history, _ catalog.BucketRef) { h.renewAfter(testServerTTL/2, 0) }, 0},
		"one has renewed":    {func(h *history, _ catalog.BucketRef) { h.renewAfter(testServerTTL/2, 0, 2) }, 2},
		"one is not in sync": {func(h *history, ref catalog.BucketRef) { h.inSync(ref, 0, 2) }, 2},
		"one is eligible": {func(h *history, ref catalog.BucketRef) {
			h.inSync(ref, 0, 2)
			h.inSync(ref, 0)
		}, 2},
		"only an incomplete one has renewed": {func(h *history, ref catalog.BucketRef) {
			h.inSync(ref, 0, 2)
			h.renewAfter(testServerTTL/2, 0, 1)
		}, 0},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			h, ref := replicated(t, 3, catalog.StorageSynced)
			c.prepare(h, ref)
			h.stall(ref, syscmd.StallStorage)
			h.wantLeader(ref, c.want)
			wantEqual(t, "stall is recorded", h.server(0).Stalls == 1, c.want != 0)
		})
	}
}

func TestStall_TwoReplicasDoNotKeepSwapping(t *testing.T) {
	const retry = retryStalled * testServerTTL
	cases := map[string]struct {
		stall syscmd.Stall
		after catalog.Millis
		want  catalog.ServerID
	}{
		"too soon":    {syscmd.StallFollowers, retry - 1, 1},
		"later":       {syscmd.StallFollowers, retry, 0},
		"own storage": {syscmd.StallStorage, 1, 0},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			h, ref := replicated(t, 3, catalog.StorageSynced)
			h.expire(2)
			h.renewAfter(0, 0, 1)
			h.stall(ref, syscmd.StallFollowers)
			h.wantLeader(ref, 1)

			h.renewAfter(c.after, 0, 1)
			h.stall(ref, c.stall)
			h.wantLeader(ref, c.want)
		})
	}
}

func TestStall_LeaderElectedByLogStepsDownIfLogsCanDecide(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.expire(0, 1, 2)
	for id := range catalog.ServerID(3) {
		h.must(h.crashed(id))
	}
	h.report(ref, 1, 9)
	h.report(ref, 2, 5)
	h.wantLeader(ref, 1)

	h.renewAfter(testServerTTL/2, 1)
	h.stall(ref, syscmd.StallStorage)
	h.wantLeader(ref, 1)

	h.renewAfter(0, 0, 2)
	h.stall(ref, syscmd.StallStorage)
	h.wantWaiting(ref, nil, ids(1, 2))
}

func TestStall_BackoffDoublesAndIsForgotten(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	stallAfter := func(d catalog.Millis) uint32 {
		h.renewAfter(d, 0, 1, 2)
		h.inSync(ref, 0, 1, 2)
		h.must(catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: []catalog.BucketRef{ref}})
		h.stall(ref, syscmd.StallStorage)
		return h.server(0).Stalls
	}

	backoff := firstBackoff * testServerTTL
	wantEqual(t, "stalls", stallAfter(1), 1)
	wantEqual(t, "dependable", h.last.isDependable(0), false)
	wantEqual(t, "stalls during the backoff", stallAfter(backoff-1), 1)
	for want := uint32(2); want <= maxStalls+1; want++ {
		wantEqual(t, "stalls after the backoff", stallAfter(backoff), min(want, maxStalls))
		backoff *= 2
	}
	wantEqual(t, "stalls much later", stallAfter(forgetStalls*testServerTTL), 1)
}

func TestDamage_ReplicaIsDiscardedOnlyIfOthersSuffice(t *testing.T) {
	for storage, want := range map[catalog.Storage]catalog.Recovery{
		catalog.StorageSynced: catalog.RecoverQuorum, catalog.StorageLocal: catalog.RecoverAll,
	} {
		h, ref := replicated(t, 3, storage)
		wantEqual(t, "response", h.reportDamage(ref, 2, 0), catalog.Done)
		b, _ := h.bucket(ref)
		wantEqual(t, "ISR", b.ISR, ids(0, 1))
		wantEqual(t, "leader epoch", b.LeaderEpoch, 0)
		wantEqual(t, "degraded", b.Degraded, true)
		wantEqual(t, "assignment epoch", b.AssignmentEpoch, b.BucketEpoch)
		wantEqual(t, "stalls of a follower", h.server(2).Stalls, 0)
		wantEqual(t, "repeated report", h.reportDamage(ref, 2, 0), catalog.ErrInvalidUpdateVersion)

		h.reportDamage(ref, 0, b.AssignmentEpoch)
		b, _ = h.bucket(ref)
		wantEqual(t, "leader", b.Leader, 1)
		wantEqual(t, "leader epoch", b.LeaderEpoch, 1)
		wantEqual(t, "suspects", b.Suspect, ids(0))
		wantEqual(t, "recovery", b.Recovery, want)
		wantEqual(t, "stalls of the leader", h.server(0).Stalls, 1)

		h.reportDamage(ref, 1, b.AssignmentEpoch)
		h.wantWaiting(ref, nil, ids(0, 1))
		b, _ = h.bucket(ref)
		wantEqual(t, "leader epoch without a leader", b.LeaderEpoch, 2)
	}
}

func TestDamage_IsNotTrackedWithoutLocalReplica(t *testing.T) {
	shared, ref := replicated(t, 3, catalog.StorageShared)
	wantEqual(t, "shared storage", shared.reportDamage(ref, 0, 0), catalog.ErrIneligibleReplica)

	original, ref := replicated(t, 3, catalog.StorageSynced)
	restored := elsewhere(t, original.last)
	restored.must(restored.restarted(0))
	wantEqual(t, "restored bucket", restored.reportDamage(ref, 0, 0), catalog.ErrIneligibleReplica)
}

func TestStatus_OnlyNewWarningsCauseEvent(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	report := func(checkpoint uint64, warnings ...string) (hasEvent bool) {
		_, event := h.try(syscmd.ReportServer{
			Incarnation: h.incarnation(0), Checkpoint: checkpoint, Warnings: warnings,
		})
		wantEqual(t, "warnings", h.server(0).Warnings, warnings)
		wantEqual(t, "servers with warnings", h.last.ServersWithWarnings(), len(warnings))
		wantEqual(t, "checkpoint", h.server(0).Checkpoint, 5)
		return event != nil
	}

	wantEqual(t, "event for a checkpoint", report(5), false)
	wantEqual(t, "event for a warning", report(4, "disk"), true)
	wantEqual(t, "event for the same warning", report(5, "disk"), false)
	wantEqual(t, "event for the recovery", report(5), true)
}

func TestDamage_FailedLeaderStallsWhateverElseItReports(t *testing.T) {
	h, led := replicated(t, 3, catalog.StorageSynced)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("q"), Assignment: [][]catalog.ServerID{{1, 0, 2}}})
	reports := []syscmd.DamagedReplica{{Bucket: led}, {Bucket: partitionRef(h, "q", 0)}}
	h.must(syscmd.ReportDamage{Incarnation: h.incarnation(0), Replicas: reports})
	wantEqual(t, "stalls", h.server(0).Stalls, 1)
}

func TestStall_LeadershipReturnsOnlyAfterBackoff(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.stall(ref, syscmd.StallStorage)
	h.inSync(ref, 0, 1, 2)
	due := func(now catalog.Millis) int { return len(new(LeaderBalancer).Next(h.last, now)) }
	wantEqual(t, "elections during the backoff", due(h.env.Wall+balanceDelay), 0)

	h.renewAfter(firstBackoff*testServerTTL, 0, 1, 2)
	wantEqual(t, "elections at the registration", due(h.env.Wall), 0)
	wantEqual(t, "elections", due(h.env.Wall+balanceDelay), 1)
	wantEqual(t, "elections after the clock was set back", due(h.env.Wall-1), 1)

	h.expire(1)
	h.must(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some[catalog.ServerID](2)})
	got := []bool{h.last.isDependable(0), h.last.isDependable(1), h.last.isDependable(2), h.last.isDependable(9)}
	wantEqual(t, "dependable servers", got, []bool{true, false, false, false})
}

// isDependable reports whether elections prefer a server.
func (s *State) isDependable(id catalog.ServerID) bool {
	v, _ := s.Server(id)
	return election.IsAlive(v) && !electionView{s}.IsBackingOff(v)
}
