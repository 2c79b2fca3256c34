package state

import (
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

func TestRestore_KeepsCurrentPlacement(t *testing.T) {
	h, ref := replicated(t, 6, catalog.StorageSynced)
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(0, 1, 3)}}})
	h.inSync(ref, 0, 1, 3)
	backup := h.last // server 2 must delete its replica
	h.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(2, 4, 5)}}})
	h.inSync(ref, 0, 2, 4, 5)
	h.inSync(ref, 2, 4)
	h.restoreInto(backup)
	if got := h.toDelete(ref); !slices.Equal(got, ids(0, 1, 3)) {
		t.Errorf("servers %v must delete their replicas, want [0 1 3]", got)
	}

	for _, id := range ids(0, 1, 3, 5) {
		h.must(h.restarted(id))
	}

	h.wantWaiting(ref, ids(2, 4), nil)
	h.must(h.restarted(4))
	h.wantLeader(ref, 4)
}

func TestRestore_DistrustsSnapshotISR(t *testing.T) {
	old, ref := replicated(t, 3, catalog.StorageSynced)
	old.inSync(ref, 0, 2)
	backup := old.last
	old.restoreInto(newPlacedHistory(t, 3, "3", 1).last) // the partition becomes an orphan
	old.restoreInto(backup)
	for name, h := range map[string]*history{"orphaned since": old, "new cluster": elsewhere(t, backup)} {
		for i, id := range ids(2, 0) {
			h.must(h.restarted(id))
			h.report(ref, id, catalog.LogOffset(i))
		}
		h.wantWaiting(ref, nil, ids(0, 1, 2))
		h.mustReject(catalog.ErrRebalanceFailure, catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(0, 2)}}},
			"since the restore")
		h.must(h.restarted(1))
		h.report(ref, 1, 8)
		if h.partition("d.t", "p").Placement.Bucket(0).Leader != 1 {
			t.Errorf("%s: the replica with the longest log does not lead", name)
		}
	}
}

// The first restore forgets a bucket whose replicas have seen many leaders, and the second one brings it back.
func TestRestore_SkipsEpochsOfForgottenBuckets(t *testing.T) {
	const used = 100 * epochGap
	h, ref := replicated(t, 3, catalog.StorageSynced)
	backup := h.last
	editPartition(h.tx, "d.t", "p", func(p *catalog.Partition) {
		buckets := bucketsOf(p.Placement)
		buckets[0].LeaderEpoch = used
		buckets[0].BucketEpoch = used
		p.Placement = catalog.NewPlacement(buckets)
	})
	h.last = h.tx.Publish()

	h.restoreInto(newPlacedHistory(t, 3, "3", 1).last)
	h.restoreInto(backup)
	if s, _ := h.bucket(ref); s.LeaderEpoch <= used || s.BucketEpoch <= used {
		t.Errorf("state = %+v, want both epochs above %d", s, used)
	}
}

// The lost cluster may have elected more leaders after the snapshot, however far the bucket is above the floor.
func TestRestore_SkipsEpochsAfterThoseOfSnapshot(t *testing.T) {
	const used = 100 * epochGap
	old, ref := replicated(t, 3, catalog.StorageSynced)
	editPartition(old.tx, "d.t", "p", func(p *catalog.Partition) {
		buckets := bucketsOf(p.Placement)
		buckets[0].LeaderEpoch = used
		buckets[0].BucketEpoch = used
		p.Placement = catalog.NewPlacement(buckets)
	})

	h := elsewhere(t, old.tx.Publish())
	if s, _ := h.bucket(ref); s.LeaderEpoch < used+epochGap || s.BucketEpoch < used+epochGap {
		t.Errorf("state = %+v, want both epochs to be at least %d", s, used+epochGap)
	}
}

func TestRestore_KeepsMovesOfRunningRebalance(t *testing.T) {
	old, ref := replicated(t, 4, catalog.StorageSynced)
	backup := old.last
	old.must(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: ids(0, 1, 3)}}})
	moving := old.last

	old.restoreInto(backup)
	for name, h := range map[string]*history{"current plan": old, "plan of the snapshot": elsewhere(t, moving)} {
		wantEqual(t, name, h.last.Rebalance().Moves, moving.Rebalance().Moves)
	}
}

func TestRestore_FollowsLaterMoves(t *testing.T) {
	old, ref := replicated(t, 3, catalog.StorageSynced)
	h := elsewhere(t, old.last)
	h.must(h.restarted(0))
	moved := h.logOf(ref, 0, 0)
	moved.Logs[0].AssignmentEpoch = 4
	moved.Logs[0].Replicas = ids(3, 4, 5)
	h.must(moved)
	for _, id := range ids(3, 4) { // these servers joined the old cluster after the snapshot
		c := h.restarted(id)
		c.Storage = catalog.StorageSynced
		h.must(c)
		h.report(ref, id, 5)
	}

	h.wantWaiting(ref, nil, ids(3, 4, 5))
	h.must(h.restarted(5))
	h.report(ref, 5, 6)
	h.wantBucket(ref, 5, 10_002, ids(5), ids(3, 4, 5))
}

func TestRestore_TooManyLostDirectories(t *testing.T) {
	for name, before := range map[string]int{"both after the snapshot": 0, "one before the snapshot": 1} {
		t.Run(name, func(t *testing.T) {
			old, ref := replicated(t, 3, catalog.StorageSynced)
			old.expire(0, 1, 2)
			lost := ids(1, 2)
			for _, id := range lost[:before] {
				old.must(old.wiped(id))
			}

			h := elsewhere(t, old.last)
			for id := range catalog.ServerID(3) {
				if slices.Contains(lost[before:], id) {
					h.must(h.wiped(id))
				} else {
					h.must(h.restarted(id))
				}
				h.report(ref, id, 0)
			}

			if _, cause := h.last.BucketHealth(ref); !strings.Contains(cause, "only an operator") {
				t.Errorf("cause = %q, want it to call for an operator", cause)
			}
		})
	}
}

func TestRestore_DoesNotReviveAbandonedServer(t *testing.T) {
	for _, restore := range []bool{false, true} {
		h, ref := replicated(t, 3, catalog.StorageLocal)
		backup := h.last
		h.expire(0)
		h.must(catalog.UnregisterServer{ID: 0, Abandon: true})
		h.expire(1, 2)
		if restore {
			h.restoreInto(backup)
		}

		for _, id := range ids(1, 2) {
			h.must(h.crashed(id))
			h.report(ref, id, 5)
		}

		if health, cause := h.last.BucketHealth(ref); health == catalog.BucketLeaderless {
			t.Errorf("restore %v: the bucket has no leader: %s", restore, cause)
		}
	}
}

// The wrong snapshot is restored, and then the right one. Both disks of the ISR are lost in between.
func TestRestore_NoticesDisksLostSinceTheSnapshot(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	early := h.last
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("q"), Assignment: [][]catalog.ServerID{{0, 1, 2}}})
	ref := partitionRef(h, "q", 0)
	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
	h.inSync(ref, 0, 1) // rows are acknowledged without server 2
	late := h.last
	h.restoreInto(early)
	h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
	h.must(h.wiped(0))
	h.must(h.wiped(1))
	h.restoreInto(late)
	for id, end := range []catalog.LogOffset{0, 0, 3} {
		h.must(h.restarted(catalog.ServerID(id)))
		h.report(ref, catalog.ServerID(id), end)
	}
	h.wantLeader(ref, catalog.NoServer)
}

// The restored placements are computed when the restore starts, so they must not change until it
// is committed.
func TestRestore_PausesPlacementChanges(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	backup := h.last
	h.must(h.restarted(2))
	lease := catalog.Lease{ID: 2, Incarnation: h.incarnation(2)}
	client := catalog.ClientID(h.firstID(syscmd.RegisterClient{}))
	commit := h.sendRestore(CommitRestore{Incarnation: catalog.Incarnation{Number: h.last.Incarnation().Number + 1}},
		backup)
	table, _ := h.last.TableByID(ref.Table)
	for _, cmd := range []catalog.Command{
		h.wiped(1), h.logOf(ref, 1, 5),
		catalog.DropTable{Table: table.Path},
		catalog.AllocateIDs{Counter: "c", Count: 1},
		catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: []catalog.ServerID{1}}}},
	} {
		tx := h.last.Begin()
		res, event := tx.Apply(h.rev+1, Envelope{Client: client, Sequence: 1}, cmd)
		c, _ := tx.View().Client(client)
		if _, stored := c.Result(1); res.Rejection.Code != catalog.ErrBusy || event != nil || stored {
			t.Errorf("%s: %v, event %v, stored %v; want BUSY, which can be retried", cmd.Kind(), res.Err(), event, stored)
		}
	}

	h.must(catalog.PutKV{Key: "k"})
	renewed := h.must(RenewLeases{Leases: []catalog.Lease{lease}}).Revision
	h.commitRestore(commit)
	if v, _ := h.last.Server(2); v.RenewRevision != renewed {
		t.Errorf("renewal revision = %d, want %d: the server may have written data since then", v.RenewRevision, renewed)
	}
}

// An import can give the same ID to different objects in two incarnations.
func TestRestore_KeepsPlacementOnlyOfSameObject(t *testing.T) {
	h, partition := replicated(t, 3, catalog.StorageSynced)
	h.must(plainTable("d.plain", 1))
	table := catalog.BucketRef{Table: h.table("d.plain").ID}
	changeTable := func(change func(*catalog.Table)) func(*Txn) {
		return func(tx *Txn) { editTable(tx, "d.plain", change) }
	}
	changePartition := func(change func(*catalog.Partition)) func(*Txn) {
		return func(tx *Txn) { editPartition(tx, "d.t", "p", change) }
	}

	for i, c := range []struct {
		ref    catalog.BucketRef
		change func(*Txn)
	}{
		{table, changeTable(func(t *catalog.Table) { t.CreateRevision++ })},
		{table, changeTable(func(t *catalog.Table) { t.Buckets++ })},
		{table, changeTable(func(t *catalog.Table) { t.PartitionKeys = []string{"a"} })},
		{table, func(tx *Txn) { tx.deleteTable(h.table("d.plain")) }},
		{partition, changePartition(func(p *catalog.Partition) { p.CreateRevision++ })},
		{partition, changePartition(func(p *catalog.Partition) { p.Buckets++ })},
		{partition, changePartition(func(p *catalog.Partition) { p.Table++ })},
		{partition, changePartition(func(p *catalog.Partition) { p.ID++ })},
	} {
		tx := h.last.Begin()
		c.change(tx)
		same := placementRestorer{snapshot: h.last, current: h.last}
		other := placementRestorer{snapshot: tx.Publish(), current: h.last}
		if !same.keepsPlacement(c.ref) || other.keepsPlacement(c.ref) {
			t.Errorf("case %d: the placement must be kept only for the unchanged object", i)
		}
	}
}

func TestRestore_TrustsOnlyLaterStateOfSameGroup(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	shared, _ := replicated(t, 3, catalog.StorageShared)
	earlier := h.last
	h.must(syscmd.ReportServer{Incarnation: h.incarnation(0), Warnings: []string{"disk"}})
	h.must(syscmd.ReportUnassigned{Incarnation: h.incarnation(0), Replicas: []catalog.BucketRef{{Table: 9}}})
	h.restoreInto(earlier)

	got := []bool{h.last.isSuccessorOf(earlier), earlier.isSuccessorOf(h.last), shared.last.isSuccessorOf(earlier)}
	wantEqual(t, "successors", got, []bool{true, false, false})
	wantEqual(t, "outdated reports", h.last.ServersWithWarnings()+h.last.ServersWithOrphans(), 0)

	// The cluster does not know who has used this directory.
	foreign := h.restarted(0)
	foreign.DirectoryID = "other"
	h.mustReject(catalog.ErrInvalidArgument, foreign, "belongs to another cluster")
}
