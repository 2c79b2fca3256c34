package state

import (
	"errors"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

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

func TestLease_RenewalAndExpiryOutcomes(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.renewAfter(1, 0, 0)
	renewed := h.rev
	wantRenewal := func(l catalog.Lease, at catalog.Revision, want error) {
		t.Helper()
		if err := h.last.RenewalError(l, at); !errors.Is(err, want) {
			t.Errorf("RenewalError(%v, %d) = %v, want %v", l, at, err, want)
		}
	}
	current := h.leases(0)[0]
	wantRenewal(current, renewed, nil)
	wantRenewal(current, renewed+1, catalog.ErrSessionExpired)
	wantRenewal(catalog.Lease{Incarnation: 1}, renewed, catalog.ErrFenced)
	wantRenewal(catalog.Lease{ID: 9}, renewed, catalog.ErrSessionExpired)

	end := h.env.Lease + testServerTTL
	wantEqual(t, "expired servers", len(h.last.ExpiredServers(end-1, 9)), 2)
	wantEqual(t, "expired servers within a limit", len(h.last.ExpiredServers(end, 2)), 2)
	expire := ExpireServers{Servers: h.last.ExpiredServers(end, 1)}
	h.env.Lease = end - 1
	h.mustNotChange(expire)
	h.env.Lease = end
	h.must(expire)
	wantRenewal(current, renewed, catalog.ErrSessionExpired)
	h.mustNotChange(expire)
	h.mustNotChange(RenewLeases{Leases: h.leases(0)})
}

func TestLease_Extension(t *testing.T) {
	type step struct{ at, extendedTTL catalog.Millis } // a renewal of the client
	for _, tt := range []struct {
		name    string
		steps   []step
		expires catalog.Millis
	}{
		{"none", []step{{0, 0}}, 10_000},
		{"shorter than the TTL", []step{{0, 3_000}}, 10_000},
		{"longer", []step{{0, 30_000}}, 30_000},
		{"above the limit", []step{{0, 600_000}}, 60_000},
		{"a plain renewal keeps it", []step{{0, 30_000}, {1_000, 0}}, 30_000},
		{"a shorter one keeps it", []step{{0, 30_000}, {1_000, 15_000}}, 31_000},
		{"it runs out", []step{{0, 30_000}, {25_000, 0}}, 35_000},
		{"after the previous one has expired", []step{{0, 30_000}, {25_000, 0}, {31_000, 15_000}}, 46_000},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := newClusterAt(t, 1)
			h.must(SetFeatureLevel{Level: 2})
			start := h.env.Lease
			id := h.lockFor(10_000).Session
			for _, s := range tt.steps {
				h.env.Lease = start + s.at
				h.must(RenewLeases{Clients: []catalog.ClientID{id}, ExtendedTTL: s.extendedTTL})
			}

			end := start + tt.expires
			wantEqual(t, "expired too early", len(h.last.ExpiredClients(end-1, 9)), 0)
			expire := ExpireClients{Clients: h.last.ExpiredClients(end, 9)}
			h.env.Lease = end - 1
			h.mustNotChange(expire)
			h.env.Lease = end
			h.must(expire)
			wantEqual(t, "clients", h.last.Counts().Clients, 0)
		})
	}
}

// Its renewal may be waiting in a starved node, but a dead client must not last as long as the starvation.
func TestLease_ExtensionCoversSilentClientOnce(t *testing.T) {
	h := newClusterAt(t, 1)
	h.must(SetFeatureLevel{Level: 2})
	start := h.env.Lease
	h.must(h.lockFor(10_000))
	for _, at := range []catalog.Millis{5_000, 25_000} {
		h.env.Lease = start + at
		h.must(RenewLeases{ExtendedTTL: 30_000})
	}

	wantEqual(t, "expired too early", len(h.last.ExpiredClients(start+29_999, 9)), 0)
	wantEqual(t, "expired", len(h.last.ExpiredClients(start+30_000, 9)), 1)
}
