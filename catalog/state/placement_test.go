package state

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// newPlacedHistory returns a history that has servers 0..n-1 and a partitioned table.
func newPlacedHistory(t *testing.T, servers int, replication string, buckets int32) *history {
	t.Helper()
	h := newHistory(t)
	h.must(NewTerm{Term: 1, Leader: "n1"})
	for i := range servers {
		h.must(
			syscmd.RegisterServer{ID: catalog.ServerID(i), DirectoryID: dirOf(i), Listeners: []string{"h:1"}, TTL: 10_000},
		)
	}

	h.must(catalog.CreateDatabase{Name: "d"})
	h.must(catalog.CreateTable{
		Table: "d.t", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PrimaryKey:    []string{"a", "dt"},
		PartitionKeys: []string{"dt"}, Buckets: catalog.Some(buckets), Properties: []catalog.Property{
			{Key: catalog.PropReplication, Value: replication},
		},
	})
	return h
}

func dirOf(i int) string { return "dir" + string(rune('a'+i)) }

func partitionRef(h *history, name string, bucket int) catalog.BucketRef {
	t, _ := h.last.Table("d.t")
	p, _ := h.last.Partition(t.ID, name)
	return catalog.BucketRef{Table: t.ID, Partition: catalog.Some(p.ID), Bucket: catalog.BucketID(bucket)}
}

func lease(h *history, id int) Expiry {
	v, _ := h.last.Server(catalog.ServerID(id))
	return Expiry{ID: v.ID, Incarnation: v.Incarnation, RenewRevision: v.RenewRevision}
}

// The few buckets that a dead server led get new leaders in one command and one event. Replicas do not
// move, and leadership does not move back when the server returns.
func TestExpireServers_ElectsNewLeaders(t *testing.T) {
	h := newPlacedHistory(t, 3, "3", 6)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "p"}}}})
	before, replicas, _ := h.last.Bucket(partitionRef(h, "p", 0))
	dead := before.Leader
	h.mustNotChange(ExpireServers{Servers: []Expiry{lease(h, int(dead))}}) // the TTL has not elapsed
	h.env.Lease = 10_000
	var others []catalog.Lease
	for v := range h.last.Servers() {
		if v.ID != dead {
			others = append(others, catalog.Lease{ID: v.ID, Incarnation: v.Incarnation})
		}
	}

	if _, ev := h.try(RenewLeases{Leases: others}); ev != nil {
		t.Errorf("a renewal emitted event %+v, want no event", ev)
	}

	stale := lease(h, int(dead))
	stale.RenewRevision++
	h.mustNotChange(ExpireServers{Servers: []Expiry{stale}})
	for _, o := range others { // a renewed lease does not expire, even if the command lists its server
		h.mustNotChange(ExpireServers{Servers: []Expiry{lease(h, int(o.ID))}})
	}

	_, ev := h.try(ExpireServers{Servers: []Expiry{lease(h, int(dead))}})
	if ev == nil || len(ev.Changes) != 2 {
		t.Fatalf("server loss emitted event %+v, want changes to the server and the partition", ev)
	}

	for i := range 6 {
		s, r, _ := h.last.Bucket(partitionRef(h, "p", i))
		if s.Leader == dead || s.Leader == catalog.NoServer || slices.Contains(s.ISR, dead) || len(s.ISR) != 2 {
			t.Errorf("bucket %d after losing server %d has state %+v, want a live leader and 2 live ISR members", i, dead, s)
		}
		epochsIncremented := s.LeaderEpoch == before.LeaderEpoch+1 && s.BucketEpoch == before.BucketEpoch+1
		failedOver := slices.Equal(r, replicas) && epochsIncremented
		if i == 0 && !failedOver {
			t.Errorf("bucket 0 has replicas %v and state %+v, was %v and %+v; "+
				"want the same replicas and both epochs incremented", r, s, replicas, before)
		}
	}

	if err := h.last.RenewalError(catalog.Lease{ID: dead, Incarnation: 1}, h.rev); err == nil {
		t.Error("a late keepalive of an expired server was accepted")
	}

	h.must(syscmd.RegisterServer{ID: dead, DirectoryID: dirOf(int(dead)), Listeners: []string{"h:1"}, TTL: 10_000})
	if s, _, _ := h.last.Bucket(partitionRef(h, "p", 0)); s.Leader == dead {
		t.Errorf("bucket state = %+v after the old leader returned, want leadership to stay with the new leader", s)
	}
}

// Servers that fail together stay eligible, and the first to return cleanly becomes the leader.
func TestServers_AllLost(t *testing.T) {
	h := newPlacedHistory(t, 3, "3", 1)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "p"}}}})
	h.env.Lease = 20_000
	h.must(ExpireServers{Servers: []Expiry{lease(h, 0), lease(h, 1), lease(h, 2)}})
	s, _, _ := h.last.Bucket(partitionRef(h, "p", 0))
	if s.Leader != catalog.NoServer || len(s.Eligible) != 3 {
		t.Fatalf("bucket state after all servers were lost = %+v, want no leader and 3 eligible replicas", s)
	}

	h.must(h.restarted(1))
	s, _, _ = h.last.Bucket(partitionRef(h, "p", 0))
	if s.Leader != 1 {
		t.Errorf("bucket state after server 1 returned = %+v, want leader 1", s)
	}
}

// If a server registers under a different directory ID, it must wait for the existing lease to
// expire. If the directory ID is the same, the registration replaces and fences the old incarnation
// immediately.
func TestRegisterServer_DuplicateID(t *testing.T) {
	h := newPlacedHistory(t, 3, "3", 1)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "p"}}}})
	s, _, _ := h.last.Bucket(partitionRef(h, "p", 0))
	id := s.Leader
	old := h.incarnation(id)
	other := syscmd.RegisterServer{ID: id, DirectoryID: "other", Listeners: []string{"h:1"}, TTL: 10_000}
	h.mustReject(catalog.ErrServerIDInUse, other, "10000 ms")
	h.must(syscmd.RegisterServer{ID: id, DirectoryID: dirOf(int(id)), Listeners: []string{"h:1"}, TTL: 10_000})
	after, _, _ := h.last.Bucket(partitionRef(h, "p", 0))
	if after.LeaderEpoch <= s.LeaderEpoch {
		t.Errorf("the old incarnation still leads: %+v, was %+v", after, s)
	}

	change := syscmd.ISRChange{
		Bucket: partitionRef(h, "p", 0), LeaderEpoch: s.LeaderEpoch, BucketEpoch: s.BucketEpoch, ISR: []catalog.ServerID{id},
	}
	h.mustReject(catalog.ErrFenced, syscmd.AdjustISR{Server: id, Incarnation: old, Changes: []syscmd.ISRChange{change}},
		"incarnation "+utoa(uint64(h.incarnation(id))))
	h.env.Lease = 10_000
	h.must(other)
}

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

// A tagged server gets no new replicas. Unknown tags and servers are rejected.
func TestTagServer(t *testing.T) {
	h := newPlacedHistory(t, 3, "2", 4)
	h.mustReject(catalog.ErrServerNotExist,
		catalog.TagServer{IDs: []catalog.ServerID{0, 100}, Tag: catalog.PermanentOffline}, "100")
	h.must(catalog.TagServer{IDs: []catalog.ServerID{0}, Tag: catalog.PermanentOffline})
	h.mustNotChange(catalog.TagServer{IDs: []catalog.ServerID{0}, Tag: catalog.PermanentOffline})
	h.mustReject(catalog.ErrServerTagAlreadyExist,
		catalog.TagServer{IDs: []catalog.ServerID{0}, Tag: catalog.TemporaryOffline})
	h.mustReject(catalog.ErrServerTagNotExist,
		catalog.TagServer{IDs: []catalog.ServerID{1}, Tag: catalog.PermanentOffline, Remove: true})
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "p"}}}})
	if n := h.last.hostedBy(0).replicas; n != 0 {
		t.Errorf("a tagged server got %d replicas, want 0", n)
	}
	h.must(catalog.TagServer{IDs: []catalog.ServerID{0}, Tag: catalog.PermanentOffline, Remove: true})
}

// TestPlacement_Random applies random placement commands. The harness verifies all invariants,
// including I8, after each one.
func TestPlacement_Random(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 1))
	h := newPlacedHistory(t, 5, "3", 3)
	names := []string{"p0", "p1", "p2"}
	for range 400 {
		h.env.Lease += catalog.Millis(r.IntN(4_000))
		id := r.IntN(5)
		switch r.IntN(8) {
		case 0:
			h.try(catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: names[r.IntN(3)]}}}})
		case 1:
			h.try(
				syscmd.RegisterServer{ID: catalog.ServerID(id), DirectoryID: dirOf(id), Listeners: []string{"h:1"}, TTL: 10_000},
			)
		case 2:
			h.try(ExpireServers{Servers: []Expiry{lease(h, id)}})
		case 3:
			h.try(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(catalog.ServerID(id))})
		case 4:
			h.try(catalog.DropPartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: names[r.IntN(3)]}}}})
		case 5:
			v, _ := h.last.Server(catalog.ServerID(id))
			h.try(RenewLeases{Leases: []catalog.Lease{{ID: v.ID, Incarnation: v.Incarnation}}})
		default:
			adjustRandom(h, r, names[r.IntN(3)])
		}
	}
}

func adjustRandom(h *history, r *rand.Rand, name string) {
	t, _ := h.last.Table("d.t")
	p, ok := h.last.Partition(t.ID, name)
	if !ok || p.Placement == nil {
		return
	}

	ref := catalog.BucketRef{Table: t.ID, Partition: catalog.Some(p.ID), Bucket: catalog.BucketID(r.IntN(3))}
	s, replicas, _ := h.last.Bucket(ref)
	if s.Leader == catalog.NoServer || r.IntN(2) == 0 {
		h.try(catalog.ElectLeaders{Reason: catalog.ElectionReason(r.IntN(2)), Buckets: []catalog.BucketRef{ref}})
		return
	}

	v, _ := h.last.Server(s.Leader)
	isr := slices.DeleteFunc(slices.Clone(replicas), func(catalog.ServerID) bool { return r.IntN(3) == 0 })
	h.try(syscmd.AdjustISR{Server: v.ID, Incarnation: v.Incarnation, Changes: []syscmd.ISRChange{{
		Bucket: ref, LeaderEpoch: s.LeaderEpoch, BucketEpoch: s.BucketEpoch, Coordinator: s.CoordinatorEpoch, ISR: isr,
		Added: h.leases(isr...),
	}}})
}
