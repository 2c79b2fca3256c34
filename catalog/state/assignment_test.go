package state

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/balance"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// The start index and the shift are derived from the object's ID, so that every node computes the
// same placement and objects are spread over the servers.
func TestPlacement_StartAndShift(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "d"})
	h.servers(4, 0, 2, 1, 3)
	var servers []balance.Candidate
	for id := range catalog.ServerID(5) {
		servers = append(servers, balance.NewCandidate(id, ""))
	}

	for id := range uint64(12) {
		h.must(plainTable("d.t"+utoa(id), 6, replication(3)))
		want := new(balance.Assigner).Assign(servers, 0, 6, 3, int(id%5), int(id/5%4))
		got := h.table("d.t" + utoa(id)).Placement
		if d := cmp.Diff(want, replicaLists(got)); d != "" {
			t.Errorf("table %d: -want +got\n%s", id, d)
		}
		for i, b := range got.Buckets() {
			if b.Leader != want[i][0] || !b.Ready || !cmp.Equal(b.ISR, want[i]) {
				t.Errorf("bucket %d has an unexpected leader or ISR: %+v", i, b)
			}
		}
		h.must(catalog.DropTable{Table: "d.t" + utoa(id)}) // its load would cause a repair of later tables
	}
}

// Servers that are tagged, dead or shutting down get no new replicas as long as the other servers
// satisfy the replication factor.
func TestAssignment_SkipsUnavailableServers(t *testing.T) {
	for name, mark := range map[string]func(*catalog.Server){
		"permanent offline": func(v *catalog.Server) { v.Tag = catalog.PermanentOffline },
		"temporary offline": func(v *catalog.Server) { v.Tag = catalog.TemporaryOffline },
		"dead":              func(v *catalog.Server) { v.Live = false },
		"shutting down":     func(v *catalog.Server) { v.ShuttingDown = true },
	} {
		t.Run(name, func(t *testing.T) {
			h := newHistory(t)
			h.must(catalog.CreateDatabase{Name: "d"})
			h.servers(0, 1, 2)
			h.editServer(1, mark)
			for i := range 6 {
				h.must(plainTable("d.t"+itoa(int64(i)), 5, replication(2)))
			}
			if n := h.last.hostedBy(1).replicas; n != 0 {
				t.Errorf("server 1 was assigned %d replicas, want 0", n)
			}
		})
	}
}

// Objects that were created before any server was registered are assigned in ID order, up to the
// command's replica limit. Objects that are being imported, were dropped or cannot be placed do not
// delay the others.
func TestAssignPending(t *testing.T) {
	testkit.Slow(t)
	h := newHistory(t)
	h.orders(2)
	h.must(plainTable("shop.plain", 3))
	h.must(plainTable("shop.five", 3, replication(5)))
	h.create("shop.orders", "a", "b", "c")
	h.mustNotChange(syscmd.AssignPending{})
	h.must(
		syscmd.ImportBatch{
			Import: importID,
			Tables: []syscmd.ImportTable{exportedTable(50, "shop.imp", 4)},
			Partitions: []syscmd.ImportPartition{
				legacyRow(50, 500, "l"),
			},
		},
	)
	big := ordersTable("shop.big", 1)
	h.must(big)
	fill(h, "shop.big", 20_000)
	h.must(catalog.DropTable{Table: "shop.big"})
	h.servers(7)
	isPlaced := func(name string) bool { return h.partition("shop.orders", name).Placement != nil }
	h.must(syscmd.AssignPending{MaxReplicas: 4}) // the table takes 3 replicas, so a partition with 2 does not fit
	if h.table("shop.plain").Placement == nil || isPlaced("a") {
		t.Error("with MaxReplicas = 4, want the table to be placed and partition \"a\" to stay unplaced")
	}

	h.must(syscmd.AssignPending{MaxReplicas: 4})
	if !isPlaced("a") || !isPlaced("b") || isPlaced("c") {
		t.Error("the second command did not place both partitions \"a\" and \"b\"")
	}

	// An object that exceeds the limit is assigned by a separate command.
	h.must(syscmd.AssignPending{MaxReplicas: 1})
	if !isPlaced("c") {
		t.Error("partition c has no placement, want it to be placed")
	}

	h.mustNotChange(syscmd.AssignPending{})
	if h.last.Assignable().Set {
		t.Error("Assignable() = true although nothing can be placed, so the leader would propose AssignPending forever")
	}
	if h.table("shop.five").Placement != nil || h.partition("shop.imp", "l").Placement != nil {
		t.Error("an unplaceable or importing object was placed")
	}

	h.must(syscmd.ImportBatch{Import: importID, Last: true})
	h.must(syscmd.AssignPending{})
	if p := h.partition("shop.imp", "l").Placement; p == nil || p.Len() != 4 {
		t.Errorf("unexpected placement of the legacy partition: %+v", p)
	}

	h.servers(1, 2, 3, 4)
	if !h.last.Assignable().Set {
		t.Error("Assignable() = false although an object can be placed, so the leader would not propose AssignPending")
	}

	h.must(syscmd.AssignPending{})
	if h.table("shop.five").Placement == nil {
		t.Error("the table was not placed even though five servers are live")
	}
}

// Objects that need more servers than exist do not delay other objects, no matter how many such
// objects there are.
func TestAssignPending_ManyUnplaceable(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "shop"})
	two := ordersTable("shop.two", 1)
	two.Properties = []catalog.Property{replication(2)}
	h.must(two)
	h.create("shop.two", "a", "b", "c")
	h.create(h.orders(1).Path, "a")
	h.servers(1)
	h.must(syscmd.AssignPending{MaxReplicas: 3})
	if h.partition("shop.orders", "a").Placement == nil {
		t.Error("the partition was not placed")
	}
}

// If servers are registered but none is live, creating a table or partition fails, and the error
// reports that no server is live.
func TestPlacement_NoLiveServer(t *testing.T) {
	h := newHistory(t)
	h.orders(2)
	h.servers(1)
	h.editServer(1, func(v *catalog.Server) { v.Live = false })
	h.mustReject(catalog.ErrInvalidReplicationFactor, catalog.CreatePartitions{Table: "shop.orders", Specs: dt("a")},
		"0 live of 1 registered")
	h.mustReject(catalog.ErrInvalidReplicationFactor, plainTable("shop.t", 1), "0 live of 1 registered")
	h.must(catalog.UnregisterServer{ID: 1})
	h.create("shop.orders", "a")
	if h.partition("shop.orders", "a").Placement != nil {
		t.Error("replicas were placed even though no server is registered")
	}
}

// A supplied assignment that was computed for a different layout is rejected as stale.
func TestPlacement_Supplied(t *testing.T) {
	h := newHistory(t)
	h.orders(2)
	h.servers(1, 2)
	give := func(lists ...[]catalog.ServerID) catalog.CreatePartitions {
		return catalog.CreatePartitions{Table: "shop.orders", Specs: dt("a"), Assignment: lists}
	}

	h.mustReject(catalog.ErrStaleMetadata, give([]catalog.ServerID{1}), "1 buckets", "has 2 at layout epoch 0")
	h.mustReject(catalog.ErrServerNotExist, give([]catalog.ServerID{1}, []catalog.ServerID{3}),
		"tablet server 3, assigned to bucket 1")
	h.mustReject(catalog.ErrInvalidArgument, give([]catalog.ServerID{1, 1}, []catalog.ServerID{2}), "listed twice")
	h.mustReject(catalog.ErrInvalidReplicationFactor, give([]catalog.ServerID{1}, nil), "bucket 1 has 0 replicas")
	h.must(catalog.SetLimits{Limits: catalog.Limits{Replicas: 3}})
	h.mustReject(catalog.ErrTooLarge, give([]catalog.ServerID{1, 2}, []catalog.ServerID{2, 1}),
		"4 bucket replicas, limit 3")
	h.must(give([]catalog.ServerID{2, 1}, []catalog.ServerID{1}))
	if d := cmp.Diff([][]catalog.ServerID{{2, 1}, {1}}, replicaLists(h.partition("shop.orders", "a").Placement)); d != "" {
		t.Error(d)
	}

	h.must(catalog.RescaleTable{Table: "shop.orders", Buckets: 3})
	h.mustReject(catalog.ErrStaleMetadata, catalog.CreatePartitions{
		Table: "shop.orders", Specs: dt("b"), Assignment: [][]catalog.ServerID{{1}, {2}},
	}, "layout epoch 1")
}
