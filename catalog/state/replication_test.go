package state

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// register starts new servers with the given storage.
func (h *history) register(storage catalog.Storage, ids ...catalog.ServerID) {
	h.t.Helper()
	for _, id := range ids {
		c := h.restarted(id)
		c.Storage = storage
		h.must(c)
	}
}

// withServers returns a cluster with the database "d", and servers that are numbered from 0.
func withServers(t *testing.T, storage ...catalog.Storage) *history {
	t.Helper()
	h := newClusterAt(t, 1_000)
	for id, s := range storage {
		h.register(s, catalog.ServerID(id))
	}
	h.must(catalog.CreateDatabase{Name: "d"})
	return h
}

func syncedServers(t *testing.T, n int) *history {
	t.Helper()
	return withServers(t, slices.Repeat([]catalog.Storage{catalog.StorageSynced}, n)...)
}

// assignAll does what the leader does while Assignable returns a table.
func (h *history) assignAll() {
	h.t.Helper()
	for from := h.last.Assignable(); from.Set; from = h.last.Assignable() {
		if !h.must(syscmd.AssignPending{From: from}).Changed {
			h.t.Fatalf("table %d is assignable, but AssignPending changed nothing", from.V)
		}
	}
}

func (h *history) wantFactor(path string, want int32) {
	h.t.Helper()
	if got := h.table(path).Replication; got != want {
		h.t.Fatalf("the replication factor of %s is %d, want %d", path, got, want)
	}
}

// wantCopies checks the first bucket of a partition of d.t.
func (h *history) wantCopies(partition string, replicas int, minISR int32) {
	h.t.Helper()
	b := h.partition("d.t", partition).Placement.Bucket(0)
	if len(b.Replicas) != replicas || b.MinISR != minISR {
		h.t.Fatalf("partition %s has %+v, want %d replicas and a minimum ISR of %d", partition, b, replicas, minISR)
	}
}

func partitionedTable(props ...catalog.Property) catalog.CreateTable {
	c := ordersTable("d.t", 1)
	c.Properties = props
	return c
}

func setProperties(props ...catalog.Property) catalog.AlterTable {
	return catalog.AlterTable{Table: "d.t", Set: props}
}

func minISRProperty(n int) catalog.Property {
	return catalog.Property{Key: catalog.PropMinISR, Value: fmt.Sprint(n)}
}

func TestReplication_DefaultSurvivesOneOfThreeServers(t *testing.T) {
	for _, storage := range []catalog.Storage{catalog.StorageLocal, catalog.StorageSynced, catalog.StorageShared} {
		h := withServers(t, storage, storage, storage)
		h.must(plainTable("d.t", 6))
		h.expire(1)
		h.wantHealth(fmt.Sprint("storage ", storage), UnhealthyBuckets{UnderReplicated: 6}, 1)
	}
}

func TestReplication_DefaultDependsOnServers(t *testing.T) {
	const synced = catalog.StorageSynced
	for name, c := range map[string]struct {
		storage []catalog.Storage
		down    []catalog.ServerID
		want    int32
	}{
		"no servers":        {want: 1},
		"one server":        {storage: []catalog.Storage{synced}, want: 1},
		"two servers":       {storage: []catalog.Storage{synced, synced}, want: 2},
		"four servers":      {storage: []catalog.Storage{synced, synced, synced, synced}, want: 3},
		"one of three down": {storage: []catalog.Storage{synced, synced, synced}, down: ids(0), want: 3},
		"two of three down": {storage: []catalog.Storage{synced, synced, synced}, down: ids(0, 1), want: 1},
	} {
		t.Run(name, func(t *testing.T) {
			h := withServers(t, c.storage...)
			h.expire(c.down...)
			h.must(plainTable("d.t", 6))
			h.wantFactor("d.t", c.want)
		})
	}
}

func TestReplication_AutomaticFactorRisesWithServers(t *testing.T) {
	h := withServers(t)
	h.must(partitionedTable())
	h.must(plainTable("d.explicit", 1, replication(1)))
	h.create("d.t", "early")
	for id := range catalog.ServerID(4) {
		h.register(catalog.StorageSynced, id)
		h.assignAll()
		h.wantFactor("d.t", min(int32(id)+1, 3))
	}

	h.create("d.t", "late")
	h.wantCopies("early", 1, 1)
	h.wantCopies("late", 3, 2)
	h.wantFactor("d.explicit", 1)

	h.expire(0, 1, 2)
	h.assignAll()
	h.must(catalog.AlterTable{Table: "d.t", Comment: catalog.Some("altered in an outage")})
	h.wantFactor("d.t", 3)
}

func TestReplication_PendingBucketsGetTheRaisedFactor(t *testing.T) {
	h := withServers(t)
	h.must(partitionedTable())
	h.create("d.t", "early")
	h.register(catalog.StorageSynced, 0, 1, 2)
	h.assignAll()
	h.wantCopies("early", 3, 2)
}

// Development builds had a fourth kind of storage, which their snapshots may contain.
func TestReplication_RetiredStorageCountsAsLocal(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageLocal)
	h.expire(1, 2)
	h.editServer(0, func(v *catalog.Server) { v.Storage = catalog.StorageShared + 1 })
	reload(t, h.last)

	restart := h.crashed(0)
	h.mustReject(catalog.ErrInvalidArgument, restart, "unknown storage 3")
	restart.Storage = catalog.StorageLocal
	h.must(restart)
	s, _ := h.bucket(ref)
	wantEqual(t, "recovery", s.Recovery, catalog.RecoverAll)
}

func TestAlterReplication_AppliesToNewPartitions(t *testing.T) {
	h := syncedServers(t, 3)
	h.must(partitionedTable(replication(1)))
	h.create("d.t", "one")
	h.must(setProperties(replication(3), minISRProperty(3)))
	h.create("d.t", "three")
	h.wantCopies("three", 3, 3)
	h.must(catalog.AlterTable{Table: "d.t", Set: []catalog.Property{replication(2)}, Reset: []string{catalog.PropMinISR}})
	h.create("d.t", "two")

	h.wantCopies("one", 1, 1)
	h.wantCopies("three", 3, 2)
	h.wantCopies("two", 2, 2)
	h.wantHealth("with three factors", UnhealthyBuckets{}, 0)

	h.must(catalog.AlterTable{Table: "d.t", Reset: []string{catalog.PropReplication}})
	h.wantFactor("d.t", 3)
}

func TestAlterReplication_Rejections(t *testing.T) {
	h := syncedServers(t, 4)
	h.must(partitionedTable(replication(2), minISRProperty(2)))
	h.mustReject(catalog.ErrInvalidConfig, setProperties(replication(0)), "greater than 0")
	h.mustReject(catalog.ErrInvalidConfig, setProperties(replication(1)), catalog.PropMinISR, "exceeds")
	h.mustReject(catalog.ErrInvalidReplicationFactor, setProperties(replication(5)), "4 available")

	h.expire(0, 1, 2)
	h.mustReject(catalog.ErrInvalidReplicationFactor, setProperties(replication(3)), "1 live")
	h.expire(3)
	h.must(setProperties(replication(1), minISRProperty(1)))
}

func TestAlterMinISR_DuringOutage(t *testing.T) {
	reset := catalog.AlterTable{Table: "d.t", Reset: []string{catalog.PropMinISR}}
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.expire(1, 2)
	h.wantHealth("in the outage", UnhealthyBuckets{UnderReplicated: 1, BelowMinISR: 1}, 2)

	h.must(setProperties(minISRProperty(1)))
	h.wantHealth("with a lower minimum", UnhealthyBuckets{UnderReplicated: 1}, 2)
	if b := h.partition("d.t", "p").Placement.Bucket(0); len(b.Eligible) > 0 {
		t.Errorf("servers %v are still eligible, although the leader commits without them", b.Eligible)
	}

	h.must(reset)
	h.wantCopies("p", 3, 1)
	h.register(catalog.StorageSynced, 1)
	h.inSync(ref, 0, 1)
	h.wantCopies("p", 3, 2)

	h.must(setProperties(minISRProperty(1)))
	h.wantCopies("p", 3, 1)
	h.must(reset)
	h.wantCopies("p", 3, 2)
}

// No rebalance can give this bucket the table's factor, so no move would restore its minimum.
func TestAlterMinISR_ResetWithFewerReplicasThanTheFactor(t *testing.T) {
	h := syncedServers(t, 3)
	h.must(partitionedTable(replication(2)))
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("p"), Assignment: [][]catalog.ServerID{{0, 1}}})
	h.must(setProperties(replication(3)))
	h.must(catalog.TagServer{IDs: ids(2), Tag: catalog.PermanentOffline})
	h.must(setProperties(minISRProperty(1)))
	h.wantCopies("p", 2, 1)

	h.must(catalog.AlterTable{Table: "d.t", Reset: []string{catalog.PropMinISR}})
	h.wantViolations("without a target")
	h.wantCopies("p", 2, 2)
}

// An operator lowers both settings to create partitions in an outage, and restores them one at a time.
func TestAlterMinISR_ResetBeforeTheFactor(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.must(setProperties(replication(1), minISRProperty(1)))
	h.wantCopies("p", 3, 1)

	h.must(catalog.AlterTable{Table: "d.t", Reset: []string{catalog.PropMinISR}})
	h.must(setProperties(replication(3)))
	h.wantViolations("with the old settings")
	h.wantCopies("p", 3, 2)
}

// The election compares as many logs as the old minimum requires.
func TestAlterMinISR_WithoutLeader(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.expire(1, 2)
	h.expire(0)
	h.must(setProperties(minISRProperty(1)))
	h.wantCopies("p", 3, 2)

	h.register(catalog.StorageSynced, 0)
	h.wantCopies("p", 3, 1)
}

func TestAlterMinISR_ReachesAllBucketsInSteps(t *testing.T) {
	testkit.Slow(t)
	const partitions = 200
	h := syncedServers(t, 5)
	h.dailyTable("d.t", 64, 3)
	for i := range partitions {
		h.create("d.t", fmt.Sprint(i))
	}

	h.must(setProperties(minISRProperty(1)))
	if !h.last.FailingOver() {
		t.Fatal("one command has updated all buckets")
	}
	for h.last.FailingOver() {
		h.must(StepFailover{})
	}
	for i := range partitions {
		h.wantCopies(fmt.Sprint(i), 3, 1)
	}
}

// The harness compares the cached counts with a scan after each command.
func TestAlterReplication_KeepsHealthCounts(t *testing.T) {
	h := syncedServers(t, 3)
	h.must(partitionedTable())
	h.create("d.t", "a", "b")
	h.expire(0)
	h.wantHealth("with factor 3", UnhealthyBuckets{UnderReplicated: 2}, 1)
	h.must(setProperties(replication(2)))
	h.wantHealth("with factor 2", UnhealthyBuckets{}, 1)
	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("a")})
	h.must(setProperties(replication(3)))
	h.wantHealth("with factor 3 again", UnhealthyBuckets{UnderReplicated: 1}, 1)
}

func TestAlterReplication_DuringMove(t *testing.T) {
	start := func(t *testing.T) (*history, catalog.BucketRef) {
		h, ref := replicated(t, 5, catalog.StorageSynced)
		h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(0, 1, 3, 4)}}})
		h.must(setProperties(replication(4), minISRProperty(3)))
		h.wantCopies("p", 5, 2)
		return h, ref
	}

	t.Run("completed", func(t *testing.T) {
		h, ref := start(t)
		h.inSync(ref, 0, 1, 2, 3, 4)
		h.wantCopies("p", 4, 3)
	})
	t.Run("canceled", func(t *testing.T) {
		h, _ := start(t)
		h.must(catalog.CancelRebalance{})
		h.wantCopies("p", 3, 2)
	})
}

// A canceled move can leave the new replicas in place. No later rebalance moves such a bucket.
func TestAlterReplication_CanceledMoveStillRaisesMinISR(t *testing.T) {
	h := syncedServers(t, 3)
	h.must(partitionedTable(replication(1)))
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("p"), Assignment: [][]catalog.ServerID{{0}}})
	ref := partitionRef(h, "p", 0)
	h.must(setProperties(replication(3)))
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(0, 1, 2)}}})

	h.must(h.crashed(0))
	h.must(catalog.CancelRebalance{})
	h.report(ref, 0, 10)
	h.wantCopies("p", 3, 1)
	h.inSync(ref, 0, 1)
	h.wantCopies("p", 3, 2)

	h.inSync(ref, 0, 1, 2)
	h.wantViolations("with all replicas in sync")
	h.wantCopies("p", 3, 2)
}

func TestImport_KeepsReplicationFactor(t *testing.T) {
	source := syncedServers(t, 2)
	source.must(plainTable("d.t", 1))
	exported := *source.table("d.t")

	got, err := newImportedTable(&exported, catalog.DefaultLimits())
	if err != nil || got.Replication != 2 || !tablerules.HasAutomaticReplication(got) {
		t.Errorf("an automatic factor of 2 was imported as %+v, %v", got, err)
	}

	exported.Replication = 0
	got, err = newImportedTable(&exported, catalog.DefaultLimits())
	if err != nil || got.Replication != 1 || tablerules.HasAutomaticReplication(got) {
		t.Errorf("a table without a factor was imported as %+v, %v; want an explicit factor of 1", got, err)
	}
}

func TestMinISR_Property(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.mustReject(catalog.ErrInvalidConfig,
		plainTable("d.a", 1, replication(3), catalog.Property{Key: catalog.PropMinISR, Value: "4"}), "4 exceeds", "factor 3")
	h.mustReject(catalog.ErrInvalidConfig,
		plainTable("d.a", 1, replication(3), catalog.Property{Key: catalog.PropMinISR, Value: "0"}), "1..128")
	h.must(plainTable("d.all", 1, replication(3), catalog.Property{Key: catalog.PropMinISR, Value: "3"}))
	h.expire(0)
	h.wantHealth("without one server", UnhealthyBuckets{UnderReplicated: 2, BelowMinISR: 1}, 1)
	h.expire(1)
	h.must(plainTable("d.one", 1, replication(3), catalog.Property{Key: catalog.PropMinISR, Value: "1"}))
}

// The original replica is out of the ISR when the added ones have joined.
func TestMinISR_GrowsWithTheBucket(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	h.must(plainTable("d.one", 1, replication(1)))
	ref := catalog.BucketRef{Table: h.table("d.one").ID}
	_, from := h.bucket(ref)
	a := from[0]
	b := (from[0] + 1) % 3
	c := (from[0] + 2) % 3
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(a, b, c)}}})
	h.inSync(ref, a, b)
	h.must(h.restarted(a))
	h.inSync(ref, b, c)
	if id, due := h.last.RebalanceDue(0); due {
		h.must(StepRebalance{ID: id})
	}

	h.inSync(ref, a, b, c)
	if s, replicas := h.bucket(ref); s.MinISR != 2 {
		t.Errorf("MinISR = %d with replicas %v and rebalance status %d, want 2", s.MinISR, replicas, h.last.rebalance.Status)
	}
}

func TestMinISR_IsNotRaisedByRollback(t *testing.T) {
	h, ref := replicated(t, 5, catalog.StorageSynced)
	h.expire(1, 2)
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(0, 3, 4)}}})
	h.inSync(ref, 0, 3) // writes resume
	h.must(catalog.CancelRebalance{})
	if s, replicas := h.bucket(ref); len(s.ISR) < int(s.MinISR) {
		t.Errorf("ISR %v of replicas %v is below the new minimum of %d", s.ISR, replicas, s.MinISR)
	}
}
