package state

import (
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// AdjustISR runs its checks in the documented order, and a rejection leaves the bucket unchanged.
func TestAdjustISR_CheckOrder(t *testing.T) {
	h := newPlacedHistory(t, 4, "3", 1)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "p"}}}})
	ref := partitionRef(h, "p", 0)
	s, replicas, _ := h.last.Bucket(ref)
	var outside catalog.ServerID
	for id := range catalog.ServerID(4) {
		if !slices.Contains(replicas, id) {
			outside = id
		}
	}

	shrunk := []catalog.ServerID{s.Leader, replicas[1]}
	ok := syscmd.ISRChange{Bucket: ref, LeaderEpoch: s.LeaderEpoch, BucketEpoch: s.BucketEpoch, ISR: shrunk}
	with := func(f func(*syscmd.ISRChange)) syscmd.ISRChange {
		c := ok
		f(&c)
		return c
	}

	for _, tc := range []struct {
		name   string
		server catalog.ServerID
		change syscmd.ISRChange
		want   catalog.Code
	}{
		{"unknown bucket", s.Leader, with(func(c *syscmd.ISRChange) { c.Bucket.Bucket = 9 }), catalog.ErrUnknownTableOrBucket},
		{"future leader epoch", s.Leader, with(func(c *syscmd.ISRChange) { c.LeaderEpoch++ }), catalog.ErrInvalidCoordinator},
		{"future bucket epoch", s.Leader, with(func(c *syscmd.ISRChange) { c.BucketEpoch++ }), catalog.ErrInvalidCoordinator},
		{"future coordinator epoch", s.Leader, with(func(c *syscmd.ISRChange) { c.Coordinator = 9 }), catalog.ErrInvalidCoordinator},
		{"old leader epoch", s.Leader, with(func(c *syscmd.ISRChange) { c.LeaderEpoch-- }), catalog.ErrFencedLeaderEpoch},
		{"old bucket epoch", s.Leader, with(func(c *syscmd.ISRChange) { c.BucketEpoch-- }), catalog.ErrInvalidUpdateVersion},
		{"not the leader", replicas[1], ok, catalog.ErrFencedLeaderEpoch},
		{"without the leader", s.Leader, with(func(c *syscmd.ISRChange) { c.ISR = replicas[1:] }), catalog.ErrIneligibleReplica},
		{"empty", s.Leader, with(func(c *syscmd.ISRChange) { c.ISR = nil }), catalog.ErrIneligibleReplica},
		{"outside the replicas", s.Leader, with(func(c *syscmd.ISRChange) {
			c.ISR = []catalog.ServerID{s.Leader, outside}
		}), catalog.ErrFencedLeaderEpoch},
		{"unregistered", s.Leader, with(func(c *syscmd.ISRChange) { c.ISR = []catalog.ServerID{s.Leader, 77} }), catalog.ErrIneligibleReplica},
	} {
		r := h.must(
			syscmd.AdjustISR{Server: tc.server, Incarnation: h.incarnation(tc.server), Changes: []syscmd.ISRChange{tc.change}},
		)
		if r.Buckets[0] != tc.want || r.Changed {
			t.Errorf("%s: bucket code = %v, want %v", tc.name, r.Buckets[0], tc.want)
		}
	}

	r := h.must(syscmd.AdjustISR{Server: s.Leader, Incarnation: h.incarnation(s.Leader), Changes: []syscmd.ISRChange{
		ok, with(func(c *syscmd.ISRChange) { c.Bucket.Bucket = 9 }),
	}})
	after, _, _ := h.last.Bucket(ref)
	if r.Buckets[0] != catalog.Done || r.Buckets[1] != catalog.ErrUnknownTableOrBucket ||
		after.BucketEpoch != s.BucketEpoch+1 ||
		!slices.Equal(after.ISR, shrunk) {
		t.Errorf("AdjustISR returned codes %v and left state %+v, want only the first change applied", r.Buckets, after)
	}
}

func TestEligible_LastReplicaLosesItsData(t *testing.T) {
	for name, back := range map[string]func(*history, catalog.ServerID) syscmd.RegisterServer{
		"new directory": (*history).wiped,
		"crash":         (*history).crashed,
		"old copy of the directory": func(h *history, id catalog.ServerID) syscmd.RegisterServer {
			c := h.restarted(id)
			c.Previous--
			return c
		},
	} {
		t.Run(name, func(t *testing.T) {
			h, ref := replicated(t, 3, catalog.StorageSynced)
			h.must(RenewLeases{Leases: h.leases(2)})
			h.expire(0, 1, 2)
			h.wantWaiting(ref, ids(1, 2), nil)
			h.must(back(h, 2))
			h.must(h.restarted(0))
			h.wantLeader(ref, catalog.NoServer)
			h.must(h.restarted(1))
			h.wantLeader(ref, 1)
		})
	}
}

func TestEligible_EndsWhenRecordsCanBeCommitted(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.inSync(ref, 0, 1)
	h.inSync(ref, 0)
	h.inSync(ref, 0, 2)
	h.expire(2, 0)
	h.wantWaiting(ref, ids(0, 2), nil)
}

func TestAdjustISR_NamesIncarnations(t *testing.T) {
	for name, back := range map[string]func(*history, catalog.ServerID) syscmd.RegisterServer{
		"new directory": (*history).wiped, "crash": (*history).crashed, "clean restart": (*history).restarted,
	} {
		h, ref := replicated(t, 3, catalog.StorageSynced)
		h.inSync(ref, 0, 1)
		s, _ := h.bucket(ref)
		change := syscmd.ISRChange{Bucket: ref, BucketEpoch: s.BucketEpoch, ISR: ids(0, 1, 2)}
		caughtUp := h.leases(2)
		h.expire(2)
		h.must(back(h, 2))
		for _, change.Added = range [][]catalog.Lease{caughtUp, nil, h.leases(1)} {
			res := h.must(syscmd.AdjustISR{Server: 0, Incarnation: h.incarnation(0), Changes: []syscmd.ISRChange{change}})
			if res.Buckets[0] != catalog.ErrIneligibleReplica {
				t.Errorf("%s: adding server 2 as %v returned %v, want %v", name, change.Added, res.Buckets[0],
					catalog.ErrIneligibleReplica)
			}
		}
	}
}

func TestAdjustISR_RejectsInvalidLists(t *testing.T) {
	h, ref := replicated(t, 4, catalog.StorageSynced)
	for _, c := range []struct {
		change syscmd.ISRChange
		want   catalog.Code
	}{
		{syscmd.ISRChange{ISR: ids(0, 1, 1)}, catalog.ErrIneligibleReplica},
		{syscmd.ISRChange{ISR: ids(0), Added: h.leases(0, 1)}, catalog.ErrIneligibleReplica},
	} {
		c.change.Bucket = ref
		res := h.mustNotChange(syscmd.AdjustISR{Incarnation: h.incarnation(0), Changes: []syscmd.ISRChange{c.change}})
		wantEqual(t, "response", res.Buckets[0], c.want)
	}
}
