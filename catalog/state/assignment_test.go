package state

import (
	"fmt"
	"slices"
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

	h.mustReject(catalog.ErrStaleMetadata, give([]catalog.ServerID{1}), "1 bucket,", "has 2 at layout epoch 0")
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

// expire lets the leases of the servers expire.
func (h *history) expire(servers ...catalog.ServerID) {
	h.t.Helper()
	h.env.Lease += 10_000
	for _, id := range servers {
		h.must(ExpireServers{Servers: []Expiry{lease(h, int(id))}})
	}
}

// wantOffline checks that every bucket's replica list consists of the given ISR members, in any
// order, followed by the given offline replicas.
func (h *history) wantOffline(p *catalog.Placement, isr []catalog.ServerID, offline ...catalog.ServerID) {
	h.t.Helper()
	if p == nil {
		h.t.Fatal("the buckets have no replicas")
	}
	for b, s := range p.Buckets() {
		if !slices.Equal(slices.Sorted(slices.Values(s.ISR)), isr) ||
			!slices.Equal(s.Replicas, slices.Concat(s.ISR, offline)) ||
			s.Leader != s.ISR[0] {
			h.t.Errorf("bucket %d has replicas %v and state %+v, want ISR %v and offline replicas %v", b,
				s.Replicas, s.BucketState, isr, offline)
		}
	}
}

func TestOfflineReplicas_EveryCreation(t *testing.T) {
	for name, takeOffline := range map[string]func(*history){
		"expired": func(h *history) { h.expire(1) },
		"draining": func(h *history) {
			h.must(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some[catalog.ServerID](1)})
		},
		"temporary-offline": func(h *history) { h.must(catalog.TagServer{IDs: ids(1), Tag: catalog.TemporaryOffline}) },
	} {
		t.Run(name, func(t *testing.T) {
			h := newHistory(t)
			h.must(catalog.CreateDatabase{Name: "d"})
			h.must(plainTable("d.pending", 4, replication(3)))
			c := historicalTable("d.t", 4, "false")
			c.Properties = append(c.Properties, replication(3))
			h.must(c)
			h.create("d.t", "pending")
			imported := exportedTable(7, "d.imported", 4)
			imported.Table.Properties = []catalog.Property{replication(3)}
			imported.Table.Replication = 3
			h.must(
				syscmd.ImportBatch{
					Import: catalog.ImportID{Revision: 1},
					Tables: []syscmd.ImportTable{imported},
					Partitions: []syscmd.ImportPartition{
						legacyRow(7, 9, "a"),
					},
					Last: true,
				},
			)
			h.servers(0, 1, 2)
			takeOffline(h)

			if !h.last.Assignable().Set {
				t.Error("Assignable() = false for the pending buckets, want true")
			}

			h.must(syscmd.AssignPending{})
			h.must(plainTable("d.plain", 4, replication(3)))
			h.must(catalog.AlterTable{Table: "d.t", Set: []catalog.Property{{Key: catalog.PropHistorical, Value: "true"}}})
			h.rescaleWithLake("d.t", 6)
			h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("automatic"), Automatic: true})
			for _, path := range []string{"d.pending", "d.plain"} {
				h.wantOffline(h.table(path).Placement, ids(0, 2), 1)
			}

			for _, name := range []string{"pending", "automatic", catalog.HistoricalPartition} {
				h.wantOffline(h.partition("d.t", name).Placement, ids(0, 2), 1)
			}

			h.wantOffline(h.partition("d.imported", "a").Placement, ids(0, 2), 1)
			if b := bucketsOf(h.table("d.plain").Placement); b[0].Leader == b[1].Leader {
				t.Errorf("server %d leads two consecutive buckets, want different leaders", b[0].Leader)
			}
		})
	}
}

func TestOfflineReplicas_Rejected(t *testing.T) {
	create := catalog.CreatePartitions{Table: "d.t", Specs: dt("a")}
	h := newPlacedHistory(t, 3, "3", 2)
	h.expire(1, 2)
	h.mustReject(catalog.ErrInvalidReplicationFactor, create, "replication factor 3", "minimum ISR of 2",
		"1 live of 3 registered", "start 1 more", "[1 2]")

	h = newPlacedHistory(t, 3, "3", 2)
	h.must(catalog.TagServer{IDs: ids(1), Tag: catalog.PermanentOffline})
	h.mustReject(catalog.ErrInvalidReplicationFactor, create,
		"3 exceeds the 2 available tablet servers", "1 tagged permanent-offline", "register 1 more")

	h = newPlacedHistory(t, 2, "2", 2)
	h.expire(1)
	h.mustReject(catalog.ErrInvalidReplicationFactor, create, "minimum ISR of 2", "1 live of 2 registered")
}

func TestOfflineReplicas_PendingWaitsForMinISR(t *testing.T) {
	h := newPlacedHistory(t, 0, "3", 2)
	h.create("d.t", "a")
	h.servers(0, 1, 2)
	h.expire(1, 2)
	if h.last.Assignable().Set {
		t.Error("Assignable() = true with one live server, want false")
	}
	h.mustNotChange(syscmd.AssignPending{})
	h.servers(2)
	h.must(syscmd.AssignPending{})
	h.wantOffline(h.partition("d.t", "a").Placement, ids(0, 2), 1)
}

func TestOfflineReplicas_Choice(t *testing.T) {
	for _, tt := range []struct {
		name  string
		racks []string
		setup func(*history)     // servers 2 and 3 have expired
		want  []catalog.ServerID // the third replica of each bucket
	}{
		{"round robin", []string{"", "", "", ""}, func(*history) {}, ids(2, 3, 2, 3)},
		{"unused rack", []string{"a", "b", "a", "c"}, func(*history) {}, ids(3, 3, 3, 3)},
		{"no unused rack", []string{"a", "b", "a", "b"}, func(*history) {}, ids(2, 3, 2, 3)},
		{"not decommissioned", []string{"a", "b", "a", "c"}, func(h *history) {
			h.must(catalog.TagServer{IDs: ids(3), Tag: catalog.PermanentOffline})
		}, ids(2, 2, 2, 2)},
		{"recently seen", []string{"a", "b", "c", "a"}, func(h *history) {
			h.env.Lease += goneAfter
			h.editServer(3, func(v *catalog.Server) { v.RenewTime = h.env.Lease })
		}, ids(3, 3, 3, 3)},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := newPlacedHistory(t, 0, "3", 4)
			for i, rack := range tt.racks {
				h.must(
					syscmd.RegisterServer{
						ID:          catalog.ServerID(i),
						DirectoryID: dirOf(i),
						Listeners:   []string{"h:1"},
						Rack:        rack,
						TTL:         10_000,
					},
				)
			}

			h.expire(2, 3)
			tt.setup(h)
			h.create("d.t", "a")
			var got []catalog.ServerID
			for _, replicas := range replicaLists(h.partition("d.t", "a").Placement) {
				got = append(got, replicas[2:]...)
			}

			if d := cmp.Diff(tt.want, got); d != "" {
				t.Errorf("unexpected result (-want +got):\n%s", d)
			}
		})
	}
}

func TestOfflineReplicas_TwoOfFive(t *testing.T) {
	h := newPlacedHistory(t, 6, "5", 6)
	h.expire(3, 4, 5)
	h.create("d.t", "a")
	for id, want := range []int{6, 6, 6, 4, 4, 4} {
		if got := h.last.hostedBy(catalog.ServerID(id)).replicas; got != want {
			t.Errorf("server %d has %d replicas, want %d", id, got, want)
		}
	}
}

func TestOfflineReplicas_LeadOnlyAfterJoiningISR(t *testing.T) {
	h := newPlacedHistory(t, 3, "3", 1)
	h.expire(2)
	h.create("d.t", "a")
	ref := partitionRef(h, "a", 0)
	h.expire(0, 1)
	h.must(syscmd.RegisterServer{ID: 2, DirectoryID: dirOf(2), Listeners: []string{"h:1"}, TTL: 10_000})
	if s, _ := h.bucket(ref); s.Leader != catalog.NoServer {
		t.Fatalf("server %d is the leader with ISR %v, want no leader", s.Leader, s.ISR)
	}

	h.must(h.restarted(1))
	h.inSync(ref, 1, 2)
	h.expire(1)
	if s, _ := h.bucket(ref); s.Leader != 2 {
		t.Errorf("leader = %d, want 2", s.Leader)
	}
}

func TestOfflineReplicas_Supplied(t *testing.T) {
	h := newPlacedHistory(t, 5, "3", 1)
	h.expire(0)
	h.must(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some[catalog.ServerID](1)})
	give := func(replicas ...catalog.ServerID) catalog.CreatePartitions {
		return catalog.CreatePartitions{
			Table:      "d.t",
			Specs:      dt(fmt.Sprint("p", h.rev)),
			Assignment: [][]catalog.ServerID{replicas},
		}
	}

	for _, offline := range ids(0, 1) {
		c := give(offline, 3, 2)
		h.must(c)
		h.wantBucket(partitionRef(h, c.Specs[0][0].Value, 0), 3, 0, ids(3, 2), ids(offline, 3, 2))
	}

	h.mustReject(catalog.ErrInvalidReplicationFactor, give(0, 1, 2), "1 live of 3", "minimum ISR of 2")
	h.must(catalog.TagServer{IDs: ids(4), Tag: catalog.PermanentOffline})
	h.mustReject(catalog.ErrIneligibleReplica, give(2, 3, 4), "tablet server 4", "permanent-offline")
}
