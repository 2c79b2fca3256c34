package state

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/internal/syscmd"
)

// checkHandovers returns an error for each bucket that a command has taken from a leader which may still be serving it.
// The harness calls it after every command.
func checkHandovers(before, after *State, cmd catalog.Command) error {
	mayServe := map[catalog.ServerID]bool{}
	for old := range before.Servers() {
		now, ok := after.Server(old.ID)
		if ok && now.Live && now.Resigns && now.Incarnation == old.Incarnation {
			mayServe[old.ID] = true
		}
	}
	if len(mayServe) == 0 {
		return nil
	}

	var errs []error
	before.eachBucket(func(ref catalog.BucketRef, old catalog.BucketState, _ []catalog.ServerID) {
		now, _, exists := after.Bucket(ref)
		_, _, since := before.findPlacement(objectOf(ref))
		isServed := mayServe[old.Leader] && statusSince(before, old.Leader, since) <= election.Draining
		if exists && isServed && now.Leader != old.Leader && !confirmsOrForces(cmd, ref, old.Leader) {
			errs = append(errs, fmt.Errorf("%s passed from server %d to %d without a resignation", ref, old.Leader, now.Leader))
		}
	})
	return errors.Join(errs...)
}

func confirmsOrForces(cmd catalog.Command, ref catalog.BucketRef, leader catalog.ServerID) bool {
	switch c := cmd.(type) {
	case syscmd.AdjustISR:
		return c.Server == leader && slices.ContainsFunc(c.Changes, func(change syscmd.ISRChange) bool {
			return change.Bucket == ref && (change.Resign || change.Stall != syscmd.NoStall)
		})
	case syscmd.ReportDamage:
		return c.Server == leader
	case catalog.ElectLeaders:
		return c.Reason == catalog.ElectReplica
	}
	return false
}

// bucketOfResigningServers returns five servers that follow Yield, and a bucket with the given replicas.
func bucketOfResigningServers(
	t *testing.T, storage catalog.Storage, replicas ...catalog.ServerID,
) (*history, catalog.BucketRef) {
	t.Helper()
	h := withServers(t, slices.Repeat([]catalog.Storage{storage}, 5)...)
	for id := range catalog.ServerID(5) {
		h.editServer(id, func(v *catalog.Server) { v.Resigns = true })
	}

	h.must(partitionedTable(replication(len(replicas))))
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("p"), Assignment: [][]catalog.ServerID{replicas}})
	return h, partitionRef(h, "p", 0)
}

func (h *history) wantYielding(ref catalog.BucketRef, leader catalog.ServerID) {
	h.t.Helper()
	if s, _ := h.bucket(ref); s.Leader != leader || !s.Yield {
		h.t.Fatalf("state = %+v, want leader %d with a request to yield", s, leader)
	}
}

func (h *history) resign(ref catalog.BucketRef) {
	h.t.Helper()
	s, _ := h.bucket(ref)
	res := h.must(syscmd.AdjustISR{Server: s.Leader, Incarnation: h.incarnation(s.Leader), Changes: []syscmd.ISRChange{
		{Bucket: ref, LeaderEpoch: s.LeaderEpoch, BucketEpoch: s.BucketEpoch, ISR: s.ISR, Resign: true},
	}})
	if res.Buckets[0] != catalog.Done {
		h.t.Fatalf("the resignation from %s failed: %v", ref, res.Buckets[0])
	}
}

func reassign(ref catalog.BucketRef, to ...catalog.ServerID) catalog.Reassign {
	return catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: to}}}
}

func TestHandover_WaitsForResignationOrExpiry(t *testing.T) {
	const local, shared = catalog.StorageSynced, catalog.StorageShared
	start := func(cmd func(catalog.BucketRef) catalog.Command) func(*history, catalog.BucketRef) {
		return func(h *history, ref catalog.BucketRef) { h.must(cmd(ref)) }
	}
	moveTo := func(to ...catalog.ServerID) func(*history, catalog.BucketRef) {
		return start(func(ref catalog.BucketRef) catalog.Command { return reassign(ref, to...) })
	}
	drainLeader := start(func(catalog.BucketRef) catalog.Command { return drain(0) })
	copyTo3 := func(h *history, ref catalog.BucketRef) {
		h.must(reassign(ref, 3, 1, 2))
		h.inSync(ref, 0, 1, 2, 3)
	}

	cases := map[string]struct {
		storage      catalog.Storage
		replicas     []catalog.ServerID
		plan         func(*history, catalog.BucketRef)
		wantLeader   catalog.ServerID
		wantReplicas []catalog.ServerID
		wantDeleted  []catalog.ServerID
	}{
		"drain":            {local, ids(0, 1, 2), drainLeader, 1, ids(0, 1, 2), nil},
		"reorder":          {local, ids(0, 1, 2), moveTo(2, 1, 0), 2, ids(2, 1, 0), nil},
		"remove leader":    {local, ids(0, 1, 2), moveTo(1, 2), 1, ids(1, 2), ids(0)},
		"replace leader":   {local, ids(0, 1, 2), copyTo3, 3, ids(3, 1, 2), ids(0)},
		"shared drain":     {shared, ids(0, 1), drainLeader, 1, ids(0, 1), nil},
		"shared move":      {shared, ids(0), moveTo(3), 3, ids(3), ids(0)},
		"shared move of 2": {shared, ids(0, 1), moveTo(3, 4), 3, ids(3, 4), ids(0, 1)},
	}
	ends := map[string]func(*history, catalog.BucketRef){
		"resigns":    (*history).resign,
		"expires":    func(h *history, _ catalog.BucketRef) { h.expire(0) },
		"shuts down": func(h *history, _ catalog.BucketRef) { h.must(shutDown(h, 0)) },
	}

	for name, c := range cases {
		for how, end := range ends {
			t.Run(name+", leader "+how, func(t *testing.T) {
				h, ref := bucketOfResigningServers(t, c.storage, c.replicas...)
				c.plan(h, ref)
				h.wantYielding(ref, 0)
				if _, isDue := h.last.RebalanceDue(0); isDue {
					t.Error("a step of the rebalance is due, although only the leader can advance it")
				}

				end(h, ref)
				if id, isDue := h.last.RebalanceDue(0); isDue {
					h.must(StepRebalance{ID: id})
				}

				s, replicas := h.bucket(ref)
				isDone := s.Leader == c.wantLeader && !s.Yield && s.LeaderEpoch == 1
				if !isDone || !slices.Equal(replicas, c.wantReplicas) || !slices.Equal(h.toDelete(ref), c.wantDeleted) {
					t.Errorf("state = %+v with replicas %v and deletions on %v, want %+v", s, replicas, h.toDelete(ref), c)
				}
			})
		}
	}
}

func shutDown(h *history, id catalog.ServerID) catalog.ElectLeaders {
	c := drain(id)
	c.Stopped = h.incarnation(id)
	return c
}

func TestHandover_StandInWaitsForDrainingLeader(t *testing.T) {
	h, ref := bucketOfResigningServers(t, catalog.StorageShared, 0)
	h.must(drain(0))
	h.wantYielding(ref, 0)
	h.must(drain(0))
	h.wantYielding(ref, 0)

	h.resign(ref)
	s, _ := h.bucket(ref)
	h.wantServedBy(ref, 1, 0, s.Leader)
}

func TestHandover_LeaderStaysIfSuccessorHasFailed(t *testing.T) {
	h, ref := bucketOfResigningServers(t, catalog.StorageSynced, 0, 1)
	h.must(drain(0))
	h.expire(1)
	before, _ := h.bucket(ref)

	h.resign(ref)
	s, _ := h.bucket(ref)
	if s.Leader != 0 || s.LeaderEpoch != 0 || s.Yield || s.BucketEpoch <= before.BucketEpoch {
		t.Errorf("state = %+v, want the same leader in a new bucket epoch, without a request to yield", s)
	}
}

func TestHandover_CanceledMoveKeepsNewLeader(t *testing.T) {
	h, ref := bucketOfResigningServers(t, catalog.StorageSynced, 0, 1)
	h.must(reassign(ref, 2, 3, 4))
	h.inSync(ref, 0, 1, 2, 3)
	h.must(catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: []catalog.BucketRef{ref}})
	h.resign(ref)

	h.must(catalog.CancelRebalance{})
	h.wantYielding(ref, 2)
	h.resign(ref)
	h.wantBucket(ref, 0, 2, ids(0, 1, 2), ids(0, 1, 2))
}

func TestHandover_OperatorCanForceChange(t *testing.T) {
	h, ref := bucketOfResigningServers(t, catalog.StorageSynced, 0, 1)
	h.must(catalog.ElectLeaders{
		Reason: catalog.ElectReplica, Buckets: []catalog.BucketRef{ref}, Server: catalog.Some[catalog.ServerID](1),
	})
	h.wantLeader(ref, 1)
}

func TestHandover_ConfirmationMustNameCurrentIncarnation(t *testing.T) {
	h, ref := bucketOfResigningServers(t, catalog.StorageSynced, 0, 1)
	outdated := shutDown(h, 0)
	outdated.Stopped--
	h.mustReject(catalog.ErrFenced, outdated)

	h.tx.state.cluster.Level = 2
	delayed := drain(0)
	delayed.Draining = h.incarnation(0) - 1
	h.mustReject(catalog.ErrFenced, delayed)

	duplicate := h.restarted(0)
	duplicate.Replaces = 0
	h.mustReject(catalog.ErrFenced, duplicate)
	h.wantLeader(ref, 0)

	h.expire(0)
	h.must(duplicate)
}
