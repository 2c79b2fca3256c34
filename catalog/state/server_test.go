package state

import (
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// If the directory ID is unchanged, a registration replaces the server immediately. If it differs,
// the registration must wait for the lease to expire. The server keeps its tag.
func TestRegisterServer(t *testing.T) {
	h := newHistory(t)
	reg := func(dir string) syscmd.RegisterServer {
		return syscmd.RegisterServer{
			ID: 3, DirectoryID: dir, Listeners: []string{"CLIENT://h:9123", "[::1]:1"}, Rack: "r", TTL: 10_000,
		}
	}

	incarnation := func(r catalog.Result) {
		t.Helper()
		if got := uint64(r.ServerIncarnation); got != uint64(r.Revision) {
			t.Errorf("server incarnation = %d, want the revision %d", got, r.Revision)
		}
	}

	h.env.Lease = 100
	incarnation(h.must(reg("a")))
	incarnation(h.must(reg("a")))
	h.env.Lease = 10_099
	h.mustReject(catalog.ErrServerIDInUse, reg("b"), "directory ID a", "another 1 ms")
	h.env.Lease = 10_100
	incarnation(h.must(reg("b")))
	h.mustReject(catalog.ErrServerIDInUse, reg("a"), "directory ID b")
	for _, bad := range []func(*syscmd.RegisterServer){
		func(c *syscmd.RegisterServer) { c.ID = -1 },
		func(c *syscmd.RegisterServer) { c.TTL = 999 },
		func(c *syscmd.RegisterServer) { c.TTL = 600_001 },
		func(c *syscmd.RegisterServer) { c.DirectoryID = "" },
		func(c *syscmd.RegisterServer) { c.Listeners = nil },
		func(c *syscmd.RegisterServer) { c.Listeners = make([]string, 17) },
		func(c *syscmd.RegisterServer) { c.Listeners = []string{"h:0"} },
		func(c *syscmd.RegisterServer) { c.Listeners = []string{"h"} },
		func(c *syscmd.RegisterServer) { c.Listeners = []string{":9123"} },
		func(c *syscmd.RegisterServer) { c.Rack = "\xff" },
	} {
		c := reg("b")
		bad(&c)
		h.mustReject(catalog.ErrInvalidArgument, c)
	}
}

// The checkpoint number reveals an old copy of a directory, so it lasts as long as the directory.
func TestRegisterServer_KeepsCheckpointOfSameDirectory(t *testing.T) {
	h := newHistory(t)
	register := func(dir string) *catalog.Server {
		h.must(syscmd.RegisterServer{ID: 3, DirectoryID: dir, Listeners: []string{"h:9123"}, TTL: 1000})
		v, _ := h.tx.state.Server(3)
		return v
	}
	first := register("a")
	h.must(syscmd.ReportServer{Server: 3, Incarnation: first.Incarnation, Checkpoint: 7})

	if got := register("a").Checkpoint; got != 7 {
		t.Errorf("the checkpoint after a restart is %d, want 7", got)
	}
	h.env.Lease += 1000
	if got := register("b").Checkpoint; got != 0 {
		t.Errorf("the checkpoint of a new directory is %d, want 0", got)
	}
}

// A server can be unregistered only if it has no replicas, and only with its current incarnation.
func TestUnregisterServer(t *testing.T) {
	h := newHistory(t)
	h.servers(1, 2)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.must(plainTable("d.t", 3, replication(2)))
	h.mustReject(catalog.ErrServerNotExist, catalog.UnregisterServer{ID: 9}, "tablet server 9")
	was := h.incarnation(1)
	h.mustReject(catalog.ErrFenced, catalog.UnregisterServer{ID: 1, Incarnation: catalog.Some(was + 1)},
		"incarnation "+utoa(uint64(was))+", not")
	h.mustReject(catalog.ErrInvalidArgument, catalog.UnregisterServer{ID: 1}, "3 bucket replicas")
	h.must(catalog.DropTable{Table: "d.t"})
	h.env.Wall++
	h.mustNotChange(SweepDropped{Max: 9, Before: h.env.Wall}) // deletions are still pending
	h.must(catalog.UnregisterServer{ID: 1, Incarnation: catalog.Some(was)})
	h.must(catalog.UnregisterServer{ID: 2})
	h.must(SweepDropped{Max: 9, Before: h.env.Wall}) // no pending deletions remain
}

// After a server ID is registered again, delayed requests that refer to the server's earlier
// incarnations are rejected.
func TestUnregisterServer_FencesOldIncarnations(t *testing.T) {
	h := newHistory(t)
	reg := syscmd.RegisterServer{ID: 1, DirectoryID: "a", Listeners: []string{"h:1"}, TTL: 10_000}
	for range 3 {
		h.must(reg) // the server restarts
	}

	v, _ := h.last.Server(1)
	h.must(catalog.UnregisterServer{ID: 1})
	h.must(reg)
	if now := h.incarnation(1); now <= v.Incarnation {
		t.Errorf("new incarnation = %d, want more than %d", now, v.Incarnation)
	}

	h.env.Lease += 60_000
	for age := range v.Incarnation + 1 {
		old := v.Incarnation - age
		h.mustReject(catalog.ErrFenced, syscmd.AdjustISR{Server: 1, Incarnation: old, Changes: []syscmd.ISRChange{{}}},
			"not "+utoa(uint64(old)))
		h.mustReject(catalog.ErrFenced, catalog.UnregisterServer{ID: 1, Incarnation: catalog.Some(old)},
			"not "+utoa(uint64(old)))
		h.mustNotChange(RenewLeases{Leases: []catalog.Lease{{ID: 1, Incarnation: old}}})
		h.mustNotChange(ExpireServers{Servers: []Expiry{{1, old, v.RenewRevision}}})
	}
}

// withNewDirectory returns the registration of a server that returns with a different directory ID.
func withNewDirectory(id catalog.ServerID) syscmd.RegisterServer {
	return syscmd.RegisterServer{ID: id, DirectoryID: "other", Listeners: []string{"h:1"}, TTL: 10_000}
}

// A server that returns with a different directory ID has lost its data, so it leaves every ISR
// whether or not other members are live. Its registration is rejected as long as no other server
// has the data.
func TestRegisterServer_OtherDirectory(t *testing.T) {
	h, ref := oneBucket(t, 3, 0, 1)
	h.env.Lease += 10_000
	h.must(ExpireServers{Servers: []Expiry{lease(h, 0), lease(h, 1)}})
	h.wantWaiting(ref, ids(0, 1), nil)
	h.must(withNewDirectory(0))
	h.wantWaiting(ref, ids(1), nil)
	h.mustReject(catalog.ErrServerIDInUse, withNewDirectory(1), "directory "+dirOf(1), "1 bucket:", "recover")
	h.must(h.restarted(1))
	h.wantBucket(ref, 1, 2, ids(1), ids(0, 1))
}

// If a bucket leader registers with a different directory ID before its lease is marked as expired,
// a replica that has the data takes over.
func TestRegisterServer_OtherDirectoryOfLeader(t *testing.T) {
	h, ref := oneBucket(t, 3, 0, 1)
	h.env.Lease += 10_000
	h.must(withNewDirectory(0))
	h.wantBucket(ref, 1, 1, ids(1), ids(0, 1))
}

// A server is unregistered with Abandon, and later returns. It is not in the ISR if another server
// has the data, even if that other server is offline.
func TestUnregisterServer_AbandonLeavesISR(t *testing.T) {
	h, ref := oneBucket(t, 3, 0, 1)
	h.env.Lease += 10_000
	h.must(ExpireServers{Servers: []Expiry{lease(h, 0), lease(h, 1)}})
	if res := h.must(catalog.UnregisterServer{ID: 0, Abandon: true}); res.LostBuckets != 0 {
		t.Errorf("abandoned the data of %d buckets, want none because server 1 has it", res.LostBuckets)
	}
	h.must(withNewDirectory(0))
	h.wantWaiting(ref, ids(1), nil)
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

// Unregistering an offline server that still has replicas requires Abandon. Buckets whose only copy
// was on that server restart with higher epochs, and a rebalance plan assigns them new replicas.
func TestUnregisterServer_Abandon(t *testing.T) {
	h := newPlacedHistory(t, 3, "1", 1)
	h.must(catalog.DropTable{Table: "d.t"})
	c := ordersTable("d.t", 1)
	c.Properties = []catalog.Property{{Key: catalog.PropMinISR, Value: "1"}}
	h.must(c)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("only"), Assignment: [][]catalog.ServerID{{0}}})
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("both"), Assignment: [][]catalog.ServerID{{0, 1}}})
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("late"), Assignment: [][]catalog.ServerID{{0, 1}}})
	only := partitionRef(h, "only", 0)
	both := partitionRef(h, "both", 0)
	late := partitionRef(h, "late", 0)
	h.inSync(late, 0)
	h.mustReject(catalog.ErrInvalidArgument, catalog.UnregisterServer{ID: 0, Abandon: true},
		"tag it permanent-offline and rebalance first")
	h.lose(0)
	h.mustReject(catalog.ErrInvalidArgument, catalog.UnregisterServer{ID: 0}, "3 bucket replicas", "the data of 2 of them",
		"recover")
	if res := h.must(catalog.UnregisterServer{ID: 0, Abandon: true}); res.LostBuckets != 2 {
		t.Errorf("abandoned the data of %d buckets, want 2", res.LostBuckets)
	}

	h.wantBucket(only, catalog.NoServer, 2, nil, ids(0))
	h.wantBucket(both, 1, 1, ids(1), ids(0, 1))
	h.wantBucket(late, 1, 2, ids(1), ids(0, 1))
	h.must(catalog.StartRebalance{ID: "r", Moves: mustPlan(t, h.last, 0).Moves})
	if s, replicas := h.bucket(only); s.Leader != replicas[0] || s.LeaderEpoch != 3 || slices.Contains(replicas, 0) {
		t.Errorf("bucket state = %+v with replicas %v, want another server as the leader at epoch 3", s, replicas)
	}
	if got := h.toDelete(only); got != nil {
		t.Errorf("pending deletions remain for unregistered servers %v, want none", got)
	}
}

// If an abandoned server returns before its buckets are reassigned, it becomes their leader again.
func TestUnregisterServer_AbandonedServerReturns(t *testing.T) {
	h, ref := oneBucket(t, 1, 0)
	h.lose(0)
	h.must(catalog.UnregisterServer{ID: 0, Abandon: true})
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("q")}) // no servers are registered, as in a new cluster
	h.must(syscmd.RegisterServer{ID: 0, DirectoryID: dirOf(0), Listeners: []string{"h:1"}, TTL: 10_000})
	h.wantBucket(ref, 0, 2, ids(0), ids(0))
}
