package state

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// sharedBucket returns a cluster on shared storage, and a bucket whose only replica is on server 0.
func sharedBucket(t *testing.T, servers int) (*history, catalog.BucketRef) {
	t.Helper()
	h := withServers(t, slices.Repeat([]catalog.Storage{catalog.StorageShared}, servers)...)
	h.must(partitionedTable(replication(1)))
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("p"), Assignment: [][]catalog.ServerID{{0}}})
	return h, partitionRef(h, "p", 0)
}

// wantServedBy checks that the leader is the last replica, and has the given epoch, and that no deletion is pending.
func (h *history) wantServedBy(ref catalog.BucketRef, epoch catalog.LeaderEpoch, replicas ...catalog.ServerID) {
	h.t.Helper()
	s, got := h.bucket(ref)
	leader := replicas[len(replicas)-1]
	if s.Leader != leader || s.LeaderEpoch != epoch || !slices.Equal(got, replicas) {
		h.t.Fatalf("got %+v with replicas %v, want leader %d in epoch %d with replicas %v", s, got, leader, epoch, replicas)
	}
	if pending := h.toDelete(ref); len(pending) > 0 {
		h.t.Fatalf("servers %v must delete the bucket", pending)
	}
}

func drain(id catalog.ServerID) catalog.ElectLeaders {
	return catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(id)}
}

func TestStandIn_LeadsUntilTheReplicaReturns(t *testing.T) {
	h, ref := sharedBucket(t, 2)
	h.resigning(1)
	h.expire(0)
	h.wantServedBy(ref, 1, 0, 1)
	h.wantHealth("with a stand-in", UnhealthyBuckets{}, 1)

	h.must(h.restarted(0))
	h.must(catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: new(LeaderBalancer).Next(h.last, 60_000)})
	h.wantServedBy(ref, 1, 0, 1)

	s, _ := h.bucket(ref)
	h.must(syscmd.AdjustISR{Server: 1, Incarnation: h.incarnation(1), Changes: []syscmd.ISRChange{
		{Bucket: ref, LeaderEpoch: s.LeaderEpoch, BucketEpoch: s.BucketEpoch, ISR: s.ISR, Resign: true},
	}})
	h.wantServedBy(ref, 2, 0)
}

func TestStandIn_ReplacesDrainingServers(t *testing.T) {
	h, ref := sharedBucket(t, 2)
	if n := h.must(drain(0)).LedBuckets; n != 0 {
		t.Errorf("the drained server leads %d buckets", n)
	}
	h.wantServedBy(ref, 1, 0, 1)

	h.register(catalog.StorageShared, 2)
	h.must(drain(1))
	h.wantServedBy(ref, 2, 0, 2)

	h.must(drain(2))
	h.wantServedBy(ref, 2, 0, 2)
}

func TestStandIn_IsTaggedOnlyAsLastResort(t *testing.T) {
	h, ref := sharedBucket(t, 5)
	h.must(catalog.TagServer{IDs: ids(1, 2, 3), Tag: catalog.TemporaryOffline})
	h.expire(0)
	h.wantServedBy(ref, 1, 0, 4)
	h.expire(1, 2, 4)
	h.wantServedBy(ref, 2, 0, 3)
}

func TestStandIn_StaysIfTheFactorNeedsIt(t *testing.T) {
	h, ref := sharedBucket(t, 2)
	h.must(setProperties(replication(2)))
	h.expire(0)
	h.must(h.restarted(0))
	h.must(catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: []catalog.BucketRef{ref}})
	h.wantBucket(ref, 0, 2, ids(0, 1), ids(0, 1))
}

func TestStandIn_CancelsItsPendingDeletion(t *testing.T) {
	h, ref := sharedBucket(t, 2)
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(1)}}})
	h.expire(1)
	h.wantServedBy(ref, 2, 1, 0)
}

func TestStandIn_SkipsWaitingMove(t *testing.T) {
	h, ref := sharedBucket(t, 3)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("q"), Assignment: [][]catalog.ServerID{{0}}})
	waiting := partitionRef(h, "q", 0)
	h.must(catalog.StartRebalance{ID: "r", InFlight: 1, Moves: []catalog.Move{
		{Bucket: ref, From: ids(0), To: ids(1)}, {Bucket: waiting, From: ids(0), To: ids(1)},
	}})

	h.expire(0, 1)
	h.wantServedBy(waiting, 1, 0, 2)
	h.must(StepRebalance{ID: "r"})
	if r := h.last.runningRebalance(); r != nil {
		t.Errorf("the rebalance still runs: %+v", r)
	}
	h.wantServedBy(waiting, 1, 0, 2)
}

// A move settles its bucket first, which can appoint a stand-in that the move does not know.
func TestStandIn_MoveDuringFailover(t *testing.T) {
	for _, to := range [][]catalog.ServerID{{1}, {2}} {
		h, ref := sharedBucket(t, 3)
		h.tx.stepWork = 1
		h.expire(0)
		h.wantLeader(ref, 0)
		h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: to}}})
		h.wantLeader(ref, to[0])
	}
}

func TestStandIn_NeverOnLocalStorage(t *testing.T) {
	for _, storage := range []catalog.Storage{catalog.StorageLocal, catalog.StorageSynced} {
		h := withServers(t, storage, storage)
		h.must(plainTable("d.t", 2, replication(1)))
		h.expire(0)
		h.wantHealth(fmt.Sprint("storage ", storage), UnhealthyBuckets{Leaderless: 1}, 1)
	}
}

// After all servers were down, the first one to return has no replica of most buckets.
func TestStandIn_AfterAllServersWereDown(t *testing.T) {
	const buckets = 1 + 30 + 9
	outage := func(t *testing.T) *history {
		h, _ := sharedBucket(t, 3)
		h.must(plainTable("d.plain", 9, replication(1)))
		for i := range 30 {
			h.create("d.t", fmt.Sprint(i))
		}
		h.tx.stepWork = 80
		h.expire(0, 1, 2)
		h.finishFailover()
		h.wantHealth("without servers", UnhealthyBuckets{Leaderless: buckets}, 3)
		return h
	}

	t.Run("all return", func(t *testing.T) {
		h := outage(t)
		before := h.last.BucketCounts()
		h.must(h.restarted(2))
		if h.last.Counts().Unhealthy.Leaderless < buckets/2 {
			t.Error("one step took over most buckets")
		}
		h.finishFailover()
		h.wantHealth("with one server", UnhealthyBuckets{}, 2)

		h.must(h.restarted(0))
		h.must(h.restarted(1))
		h.finishFailover()
		var balancer LeaderBalancer
		for range buckets {
			if refs := balancer.Next(h.last, 60_000); len(refs) > 0 {
				h.must(catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: refs})
			}
		}
		for id, got := range h.last.BucketCounts() {
			if n := before[id].Replicas; got != (BucketCounts{Leaders: n, Replicas: n}) {
				t.Errorf("server %d has %+v, want its original %d buckets", id, got, n)
			}
		}
	})

	t.Run("the first fails again", func(t *testing.T) {
		h := outage(t)
		h.register(catalog.StorageShared, 7, 8)
		h.expire(7)
		h.finishFailover()
		h.wantHealth("with one new server", UnhealthyBuckets{}, 4)
	})

	t.Run("restored", func(t *testing.T) {
		h := outage(t)
		h.restoreInto(h.last)
		h.must(h.restarted(1))
		h.finishFailover()
		h.wantHealth("with one server", UnhealthyBuckets{}, 2)
	})
}

func TestStandIn_SpreadsBucketsOverServers(t *testing.T) {
	h := withServers(t, slices.Repeat([]catalog.Storage{catalog.StorageShared}, 4)...)
	h.must(plainTable("d.t", 24, replication(1)))
	h.expire(0)
	for _, id := range ids(1, 2, 3) {
		if n := h.last.hostedBy(id).leaders; n != 8 {
			t.Errorf("server %d leads %d of 24 buckets, want 8", id, n)
		}
	}
}
