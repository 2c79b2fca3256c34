package state

import (
	"slices"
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

// A draining server remains the leader of a bucket if the bucket's other replica is out of sync.
// Once that replica is in sync, a second drain transfers leadership to it.
func TestDrain_Repeated(t *testing.T) {
	h, ref := oneBucket(t, 2, 0, 1)
	h.expire(1)
	h.must(withNewDirectory(1))
	drain := catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(catalog.ServerID(0))}
	if res := h.must(drain); res.LedBuckets != 1 {
		t.Errorf("after the first drain, the server leads an unexpected number of buckets: %d", res.LedBuckets)
	}
	h.inSync(ref, 0, 1)
	if res := h.must(drain); res.LedBuckets != 0 {
		t.Errorf("after the second drain, the server leads an unexpected number of buckets: %d", res.LedBuckets)
	}
	h.wantBucket(ref, 1, 1, ids(1), ids(0, 1))
}

// In a controlled shutdown, the server hands over leadership and leaves the ISRs in which it is a
// follower. It remains the leader of any bucket that no other server can lead.
func TestDrain_ControlledShutdown(t *testing.T) {
	h := newPlacedHistory(t, 2, "2", 2)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "p"}}}})
	r := h.must(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some[catalog.ServerID](0)})
	if r.LedBuckets != 0 {
		t.Errorf("server 0 still leads %d buckets, want 0", r.LedBuckets)
	}

	for i := range 2 {
		if s, _, _ := h.last.Bucket(partitionRef(h, "p", i)); s.Leader != 1 || !slices.Equal(s.ISR, []catalog.ServerID{1}) {
			t.Errorf("bucket %d has an unexpected leader or ISR: %+v", i, s)
		}
	}

	shutdown := catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some[catalog.ServerID](1)}
	if r := h.must(shutdown); r.LedBuckets != 2 {
		t.Errorf("with both servers shutting down, server 1 leads %d buckets, want 2", r.LedBuckets)
	}
}

func TestLeaderBalancer_ReturnsLeadershipGradually(t *testing.T) {
	h := manyPartitions(t, 3, 89, catalog.StorageSynced)
	h.must(h.restarted(0))
	h.last.eachBucket(func(ref catalog.BucketRef, _ catalog.BucketState, _ []catalog.ServerID) { h.inSync(ref, 0, 1, 2) })
	displaced := h.last.hostedBy(0).displaced
	if n := len(mustPlan(t, h.last, 0).Elections); n != displaced || n < 20 {
		t.Errorf("the plan has %d elections for %d displaced leaders", n, displaced)
	}

	var l LeaderBalancer
	if refs := l.Next(h.last, h.env.Wall+balanceDelay-1); len(refs) > 0 {
		t.Errorf("%d buckets return to a server that has just registered", len(refs))
	}

	h.must(catalog.TagServer{IDs: ids(0), Tag: catalog.TemporaryOffline})
	if refs := l.Next(h.last, h.env.Wall+balanceDelay); len(refs) > 0 {
		t.Errorf("%d buckets return to a tagged server", len(refs))
	}

	h.must(catalog.TagServer{IDs: ids(0), Tag: catalog.TemporaryOffline, Remove: true})
	for range displaced {
		refs := l.Next(h.last, h.env.Wall+balanceDelay)
		if len(refs) > displaced/balanceShare+1 {
			t.Fatalf("%d of %d buckets return at once", len(refs), displaced)
		} else if len(refs) > 0 {
			h.must(catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: refs})
		}
	}

	if n := h.last.hostedBy(0).leaders; n != displaced {
		t.Errorf("server 0 leads %d buckets, want %d", n, displaced)
	}
}

func TestElectPreferred_ResigningLeaderYieldsFirst(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageShared)
	balance := catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: []catalog.BucketRef{ref}}
	h.resigning(1)
	h.must(h.restarted(0))
	h.must(balance)
	h.must(h.restarted(0))
	h.expire(0)
	if s, _ := h.bucket(ref); s.Yield || s.Leader != 1 {
		t.Fatalf("state = %+v, want server 1 to keep serving after its successor failed", s)
	}

	h.must(h.restarted(0))
	h.must(balance)
	s, _ := h.bucket(ref)
	if !s.Yield || s.Leader != 1 {
		t.Fatalf("state = %+v, want a request that server 1 yields", s)
	}

	h.must(syscmd.AdjustISR{Server: 1, Incarnation: h.incarnation(1), Changes: []syscmd.ISRChange{
		{Bucket: ref, LeaderEpoch: s.LeaderEpoch, BucketEpoch: s.BucketEpoch, ISR: s.ISR, Resign: true},
	}})
	h.wantBucket(ref, 0, s.LeaderEpoch+1, ids(0, 1, 2), ids(0, 1, 2))
}

func TestElectPreferred_ReplacesLeaderThatDoesNotResign(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageShared)
	h.expire(0)
	h.resigning(0)
	h.wantLeader(ref, 1)
	h.must(catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: []catalog.BucketRef{ref}})
	h.wantLeader(ref, 0)
}

func TestElectReplica(t *testing.T) {
	h, ref := replicated(t, 4, catalog.StorageSynced)
	elect := func(id catalog.ServerID, loss bool) catalog.ElectLeaders {
		return catalog.ElectLeaders{
			Reason:         catalog.ElectReplica,
			Buckets:        []catalog.BucketRef{ref},
			Server:         catalog.Some(id),
			AcceptDataLoss: loss,
		}
	}

	h.must(elect(2, false))
	h.wantBucket(ref, 2, 1, ids(0, 1, 2), ids(0, 1, 2))
	h.mustNotChange(elect(2, true))
	h.inSync(ref, 2, 1)
	h.mustReject(catalog.ErrIneligibleReplica, elect(0, true), "not in sync with server 2")
	h.mustReject(catalog.ErrIneligibleReplica, elect(3, true), "has no replica", "[0 1 2]")
	h.expire(1, 2)
	h.mustReject(catalog.ErrIneligibleReplica, elect(1, true), "down")
	if res := h.mustReject(catalog.ErrIneligibleReplica, elect(0, false), "may lack",
		"[1 2]"); res.Rejection.Reason != catalog.ReasonDataLoss {
		t.Errorf("reason = %q, want %q", res.Rejection.Reason, catalog.ReasonDataLoss)
	}

	h.mustReject(catalog.ErrInvalidArgument,
		catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: []catalog.BucketRef{ref}, AcceptDataLoss: true})
	h.mustReject(
		catalog.ErrInvalidArgument,
		catalog.ElectLeaders{
			Reason:  catalog.ElectReplica,
			Buckets: []catalog.BucketRef{ref, ref},
			Server:  catalog.Some[catalog.ServerID](0),
		},
	)
	h.must(elect(0, true))
	h.wantBucket(ref, 0, 3, ids(0), ids(0, 1, 2))
	h.must(h.restarted(1))
	h.expire(0)
	h.wantWaiting(ref, ids(0), nil) // the log of server 0 now defines the bucket
}

func TestElectLeaders_ReportsEachBucket(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	beyond := ref
	beyond.Bucket = 1
	negative := ref
	negative.Bucket = -1
	elect := func(reason catalog.ElectionReason, refs ...catalog.BucketRef) []catalog.Code {
		return h.mustNotChange(catalog.ElectLeaders{Reason: reason, Buckets: refs}).Buckets
	}

	const unknown = catalog.ErrUnknownTableOrBucket
	want := []catalog.Code{catalog.Done, unknown, unknown, unknown}
	wantEqual(t, "default", elect(catalog.ElectDefault, ref, beyond, negative, catalog.BucketRef{Table: 99}), want)
	wantEqual(t, "preferred", elect(catalog.ElectPreferred, ref, beyond, negative, catalog.BucketRef{Table: 99}), want)

	h.expire(0)
	wantEqual(t, "preferred is down", elect(catalog.ElectPreferred, ref), []catalog.Code{catalog.ErrIneligibleReplica})
	h.expire(1, 2)
	wantEqual(t, "all are down", elect(catalog.ElectDefault, ref), []catalog.Code{catalog.ErrLeaderNotAvailable})
}

// Leadership returned at 1,024 buckets per round, which took minutes in a large cluster.
func TestLeaderBalancer_RoundsDoNotDependOnSize(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageShared)
	for i := range 12 {
		h.must(catalog.CreateTable{
			Table: "d.wide" + itoa(int64(i)), Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}},
			Buckets: catalog.Some[int32](4096), ReplicationFactor: 2,
		})
	}
	h.expire(0)
	h.finishFailover()
	h.must(h.restarted(0))
	h.finishFailover()

	hosted := h.last.hostedBy(0)
	refs := new(LeaderBalancer).Next(h.last, h.env.Wall+balanceDelay)
	if hosted.displaced < 16_000 || len(refs)*balanceShare < hosted.displaced {
		t.Errorf("%d of %d buckets return in one round, want 1/%d", len(refs), hosted.displaced, balanceShare)
	}
}
