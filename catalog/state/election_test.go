package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// A bucket without a live replica stays uninitialized until a server returns, which then leads it.
func TestElection_NewBucket(t *testing.T) {
	h, ref := oneBucket(t, 3, 0, 1)
	h.wantBucket(ref, 0, 0, ids(0, 1), ids(0, 1))
	h.env.Lease = 20_000
	h.must(RenewLeases{Leases: []catalog.Lease{{ID: 2, Incarnation: 1}}})
	h.must(ExpireServers{Servers: []Expiry{lease(h, 0), lease(h, 1)}})
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("q"), Assignment: [][]catalog.ServerID{{2}}})
	h.tx.moveBuckets(
		[]catalog.Move{{Bucket: partitionRef(h, "q", 0)}},
		func(*elector, *catalog.Move, catalog.Bucket) catalog.Bucket {
			return catalog.Bucket{BucketState: catalog.BucketState{Leader: catalog.NoServer, MinISR: 2}, Replicas: ids(0, 1)}
		},
		h.tx.startStep(moveStepBytes.Get()),
	)
	h.last = h.tx.Publish()
	h.must(syscmd.RegisterServer{ID: 1, DirectoryID: dirOf(1), Listeners: []string{"h:1"}, TTL: 10_000})
	h.wantBucket(partitionRef(h, "q", 0), 1, 1, ids(1), ids(0, 1))
}

// The coordinator epoch is 0 for the first leader and increases by one with each new leader.
// Commands from a deposed leader are rejected, as is an ISR change with a future coordinator epoch.
func TestCoordinatorEpoch_FencesDeposedLeader(t *testing.T) {
	h := newHistory(t)
	for i, term := range []uint64{2, 3, 7} {
		if res := h.must(NewTerm{Term: term, Leader: "n"}); res.Coordinator != catalog.CoordinatorEpoch(i) {
			t.Fatalf("term %d has coordinator epoch %d, want %d", term, res.Coordinator, i)
		}
	}

	h.must(catalog.CreateDatabase{Name: "d"})
	h.servers(0, 1)
	c := plainTable("d.t", 1, replication(2))
	h.must(c)
	ref := catalog.BucketRef{Table: h.table("d.t").ID}
	for _, cmd := range []catalog.Command{
		catalog.StartRebalance{ID: "r", Moves: []catalog.Move{{Bucket: ref, From: ids(0, 1), To: ids(1, 0)}}},
		StepRebalance{ID: "r"},
		catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(1, 0)}}},
		catalog.CancelRebalance{},
		syscmd.AssignPending{},
		PurgeDropped{Max: 1},
		ExpireServers{Servers: []Expiry{lease(h, 0)}},
	} {
		h.env.Fence = catalog.Some(Fence{Coordinator: 1})
		h.mustReject(catalog.ErrFenced, cmd, "coordinator epoch 1", "2")
		h.env.Fence = catalog.Opt[Fence]{}
	}

	s, _ := h.bucket(ref)
	change := syscmd.ISRChange{
		Bucket: ref, LeaderEpoch: s.LeaderEpoch, BucketEpoch: s.BucketEpoch, Coordinator: 3, ISR: ids(s.Leader),
	}
	res := h.must(
		syscmd.AdjustISR{Server: s.Leader, Incarnation: h.incarnation(s.Leader), Changes: []syscmd.ISRChange{change}},
	)
	if res.Buckets[0] != catalog.ErrInvalidCoordinator {
		t.Errorf("ISR change with coordinator epoch 3 returned %v, want %v", res.Buckets[0], catalog.ErrInvalidCoordinator)
	}

	h.inSync(ref, s.Leader)
	if got, _ := h.bucket(ref); got.CoordinatorEpoch != 2 {
		t.Errorf("the bucket has unexpected coordinator epoch %d", got.CoordinatorEpoch)
	}
}
