package state

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tablerules"
)

// historyWithLeaders creates two servers and the table shop.orders. Partition p1 has 2 buckets, and
// p2 has 4.
func historyWithLeaders(t *testing.T) (h *history, p1, p2 *catalog.Partition) {
	h = newHistory(t)
	h.must(NewTerm{Term: 1})
	h.servers(0, 1)
	h.orders(2)
	h.create("shop.orders", "p1")
	h.must(catalog.RescaleTable{Table: "shop.orders", Buckets: 4})
	h.create("shop.orders", "p2")
	return h, h.partition("shop.orders", "p1"), h.partition("shop.orders", "p2")
}

// commit returns a CommitSnapshots with one snapshot, sent by the current leader of
// the bucket.
func (h *history) commit(
	p *catalog.Partition, bucket catalog.BucketID, s catalog.BucketSnapshot,
) catalog.CommitSnapshots {
	h.t.Helper()
	ref := catalog.BucketRef{Table: p.Table, Partition: catalog.Some(p.ID), Bucket: bucket}
	state, _, _ := h.last.Bucket(ref)
	c := catalog.CommitSnapshots{
		Server:    max(0, state.Leader),
		Snapshots: []catalog.SnapshotCommit{{Bucket: ref, LeaderEpoch: state.LeaderEpoch, Snapshot: s}},
	}
	c.Incarnation = h.incarnation(c.Server)
	return c
}

func (h *history) snapshots(p *catalog.Partition) [][]catalog.BucketSnapshot {
	r, ok := h.last.RemoteStorage(p.Table, catalog.Some(p.ID))
	if !ok {
		return nil
	}
	return r.Snapshots
}

// A bucket keeps its newest snapshots, up to the number set by the table property.
func TestSnapshots_NewestKept(t *testing.T) {
	h, p1, p2 := historyWithLeaders(t)
	for id := range catalog.SnapshotID(4) {
		if r := h.must(h.commit(p1, 1, catalog.BucketSnapshot{
			ID: id, Position: atOffset(catalog.LogOffset(id) * 10), Location: "s" + utoa(uint64(id)),
		})); r.Buckets[0] != catalog.Done || !r.Changed {
			t.Fatalf("committing snapshot %d returned %+v, want success", id, r)
		}
	}

	want := [][]catalog.BucketSnapshot{
		nil, {{ID: 2, Position: atOffset(20), Location: "s2"}, {ID: 3, Position: atOffset(30), Location: "s3"}},
	}
	if d := cmp.Diff(want, h.snapshots(p1)); d != "" || h.snapshots(p2) != nil {
		t.Errorf("p2 has snapshots %v, want none; snapshots of p1 (-want +got):\n%s", h.snapshots(p2), d)
	}

	h.must(catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{{Key: tablerules.PropSnapshots, Value: "3"}}})
	h.must(h.commit(p1, 1, catalog.BucketSnapshot{ID: 9}))
	h.must(h.commit(p1, 1, catalog.BucketSnapshot{ID: 11}))
	if got := h.snapshots(p1)[1]; len(got) != 3 || got[0].ID != 3 || got[2].ID != 11 {
		t.Errorf("snapshots with a retention of 3 = %v, want three with IDs from 3 to 11", got)
	}

	h.must(catalog.AlterTable{Table: "shop.orders", Set: []catalog.Property{{Key: tablerules.PropSnapshots, Value: "1"}}})
	h.must(h.commit(p1, 1, catalog.BucketSnapshot{ID: 12}))
	if got := h.snapshots(p1)[1]; len(got) != 1 || got[0].ID != 12 {
		t.Errorf("snapshots with a retention of 1 = %v, want only ID 12", got)
	}

	for _, v := range []string{"0", "17", "x"} {
		h.mustReject(
			catalog.ErrInvalidConfig,
			catalog.AlterTable{
				Table: "shop.orders",
				Set:   []catalog.Property{{Key: tablerules.PropSnapshots, Value: v}},
			},
			tablerules.PropSnapshots,
			"1..16",
		)
	}
}

// Only the leader of a bucket can commit its snapshots, and only with the current leader epoch.
func TestSnapshots_StaleLeader(t *testing.T) {
	h := newHistory(t)
	h.must(NewTerm{Term: 1})
	h.servers(0, 1)
	h.must(catalog.CreateDatabase{Name: "shop"})
	h.must(plainTable("shop.t", 2, replication(2)))
	ref := catalog.BucketRef{Table: h.table("shop.t").ID, Bucket: 1}
	old, _, _ := h.last.Bucket(ref)
	try := func(server catalog.ServerID, epoch catalog.LeaderEpoch, ref catalog.BucketRef, id catalog.SnapshotID) catalog.Code {
		t.Helper()
		r := h.must(catalog.CommitSnapshots{
			Server: server, Incarnation: h.incarnation(server),
			Snapshots: []catalog.SnapshotCommit{{Bucket: ref, LeaderEpoch: epoch, Snapshot: catalog.BucketSnapshot{ID: id}}},
		})
		return r.Buckets[0]
	}

	if code := try(old.Leader, old.LeaderEpoch, ref, 5); code != catalog.Done {
		t.Fatalf("commit by the leader returned %v, want success", code)
	}

	h.must(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(old.Leader)})
	now, _, _ := h.last.Bucket(ref)
	if now.Leader == old.Leader {
		t.Fatalf("server %d is still the leader, want a new leader", old.Leader)
	}

	for _, c := range []struct {
		name   string
		server catalog.ServerID
		epoch  catalog.LeaderEpoch
		ref    catalog.BucketRef
		id     catalog.SnapshotID
		want   catalog.Code
	}{
		{"the old leader", old.Leader, old.LeaderEpoch, ref, 6, catalog.ErrFencedLeaderEpoch},
		{"the old leader with the new epoch", old.Leader, now.LeaderEpoch, ref, 6, catalog.ErrFencedLeaderEpoch},
		{"an old epoch", now.Leader, old.LeaderEpoch, ref, 6, catalog.ErrFencedLeaderEpoch},
		{"a future epoch", now.Leader, now.LeaderEpoch + 1, ref, 6, catalog.ErrInvalidCoordinator},
		{"a bucket above the count", now.Leader, now.LeaderEpoch, catalog.BucketRef{
			Table: ref.Table, Bucket: 2,
		}, 6, catalog.ErrUnknownTableOrBucket},
		{"an old ID", now.Leader, now.LeaderEpoch, ref, 4, catalog.ErrInvalidUpdateVersion},
		{"a duplicate", now.Leader, now.LeaderEpoch, ref, 5, catalog.Done},
		{"the new leader", now.Leader, now.LeaderEpoch, ref, 6, catalog.Done},
	} {
		if got := try(c.server, c.epoch, c.ref, c.id); got != c.want {
			t.Errorf("%s: bucket code = %v, want %v", c.name, got, c.want)
		}
	}

	one := []catalog.SnapshotCommit{{Bucket: ref}}
	h.mustReject(catalog.ErrFenced, catalog.CommitSnapshots{Server: now.Leader, Incarnation: 1 << 40, Snapshots: one})
	h.mustReject(catalog.ErrSessionExpired, catalog.CommitSnapshots{Server: 9, Snapshots: one})
	h.mustReject(catalog.ErrInvalidArgument, catalog.CommitSnapshots{Server: now.Leader}, "0 snapshots", "1..256")
	h.mustReject(catalog.ErrInvalidArgument,
		catalog.CommitSnapshots{
			Snapshots: []catalog.SnapshotCommit{{Snapshot: catalog.BucketSnapshot{Position: atOffset(-1)}}},
		}, "-1")
	r := h.mustReject(catalog.ErrTooLarge, catalog.CommitSnapshots{
		Snapshots: []catalog.SnapshotCommit{{Snapshot: catalog.BucketSnapshot{Location: strings.Repeat("x", 513)}}},
	}, "513", "512")
	if r.Rejection.Limit != 512 || r.Rejection.Size != 513 {
		t.Errorf("rejection has Limit = %d and Size = %d, want the exceeded limit and that limit + 1", r.Rejection.Limit,
			r.Rejection.Size)
	}
}

// atOffset returns a position in leader epoch 0.
func atOffset(offset catalog.LogOffset) catalog.LogPosition {
	return catalog.LogPosition{Offset: offset}
}

func offsets(p *catalog.Partition, pairs ...int64) catalog.LakeOffsets {
	o := catalog.LakeOffsets{Partition: catalog.Some(p.ID)}
	for i := 0; i < len(pairs); i += 2 {
		o.Buckets = append(o.Buckets,
			catalog.BucketOffset{Bucket: catalog.BucketID(pairs[i]), Position: atOffset(catalog.LogOffset(pairs[i+1]))})
	}
	return o
}

// A lake snapshot is recorded atomically, and is validated against the bucket count of each
// partition.
func TestLakeSnapshot_AllOrNothing(t *testing.T) {
	h, p1, p2 := historyWithLeaders(t)
	commit := func(id catalog.SnapshotID, o ...catalog.LakeOffsets) catalog.CommitLakeSnapshot {
		return catalog.CommitLakeSnapshot{Table: "shop.orders", ID: id, Offsets: o}
	}
	lake := func(p *catalog.Partition) []catalog.LogPosition {
		r, _ := h.last.RemoteStorage(p.Table, catalog.Some(p.ID))
		if r == nil {
			return nil
		}
		return r.Offsets
	}

	h.must(commit(3, offsets(p1, 0, 10, 1, 11), offsets(p2, 3, 7)))
	h.must(commit(4, offsets(p2, 0, 5)))
	want := [][]catalog.LogPosition{{atOffset(10), atOffset(11)}, {atOffset(5), {}, {}, atOffset(7)}}
	if d := cmp.Diff(want, [][]catalog.LogPosition{lake(p1), lake(p2)}); d != "" {
		t.Errorf("unexpected result (-want +got):\n%s", d)
	}

	h.mustReject(catalog.ErrUnknownTableOrBucket, commit(5, offsets(p1, 1, 20, 2, 20), offsets(p2, 1, 20)),
		"bucket 2 of partition 0", "2")
	h.mustReject(catalog.ErrUnknownTableOrBucket, commit(5, offsets(p1, 1, 20), offsets(p2, 4, 20)),
		"bucket 4 of partition 1", "4")
	h.mustReject(catalog.ErrUnknownTableOrBucket, commit(5, offsets(p1, -1, 20)))
	h.mustReject(catalog.ErrPartitionNotExists, commit(5, offsets(p1, 0, 20), offsets(&catalog.Partition{ID: 77}, 0, 1)),
		"77")
	h.mustReject(catalog.ErrInvalidArgument, commit(5, offsets(p1, 0, 20), offsets(p1, 1, 1)), "ascending")
	h.mustReject(catalog.ErrInvalidArgument, commit(5, offsets(p1, 0, 20, 0, 21)), "ascending")
	h.mustReject(catalog.ErrInvalidArgument, commit(5, offsets(p1, 0, -1)), "-1")
	h.mustReject(catalog.ErrInvalidArgument, commit(5, catalog.LakeOffsets{}), "partition")
	h.mustReject(catalog.ErrInvalidArgument, commit(0))
	h.mustReject(catalog.ErrTableNotExist,
		catalog.CommitLakeSnapshot{Table: "shop.orders", TableID: catalog.Some[catalog.TableID](9), ID: 5})
	for _, c := range []catalog.CommitLakeSnapshot{
		commit(4), commit(3), {Table: "shop.orders", ID: 5, Expected: catalog.Some[catalog.SnapshotID](3)}, {
			Table: "shop.orders", ID: 5, Expected: catalog.Some[catalog.SnapshotID](0),
		},
	} {
		if r := h.mustReject(catalog.ErrVersionConflict, c); r.Rejection.Current != 4 {
			t.Errorf("rejection of %+v has Current = %d, want 4", c, r.Rejection.Current)
		}
	}

	h.must(catalog.CommitLakeSnapshot{Table: "shop.orders", ID: 5, Expected: catalog.Some[catalog.SnapshotID](4)})
	if got := h.last.LakeSnapshot(p1.Table); got.ID != 5 || got.Revision != h.rev {
		t.Errorf("latest lake snapshot = %+v, want ID 5 at the current revision", got)
	}
}

// RemoteStorage rows are deleted with their partition or table, even if the table is purged in
// steps. A new table with the same name does not inherit them.
func TestStored_Dropped(t *testing.T) {
	h, p1, p2 := historyWithLeaders(t)
	h.must(h.commit(p1, 0, catalog.BucketSnapshot{ID: 1}))
	h.must(h.commit(p2, 3, catalog.BucketSnapshot{ID: 1}))
	h.must(
		catalog.CommitLakeSnapshot{
			Table:   "shop.orders",
			ID:      1,
			Offsets: []catalog.LakeOffsets{offsets(p1, 0, 1), offsets(p2, 3, 1)},
		},
	)
	h.must(catalog.DropPartitions{Table: "shop.orders", Specs: dt("p1")})
	if n := h.last.Counts().RemoteStorage; n != 2 || h.snapshots(p1) != nil {
		t.Errorf("%d remote storage rows remain and p1 has snapshots %v, want 2 rows and no snapshots", n, h.snapshots(p1))
	}

	h.must(catalog.DropTable{Table: "shop.orders"})
	if n := h.last.Counts().RemoteStorage; n != 0 {
		t.Errorf("%d remote storage rows remain, want 0", n)
	}
	if again := h.orders(2); h.last.LakeSnapshot(again.ID).ID != 0 {
		t.Error("the new table inherited the old table's lake snapshot")
	}
}

// RemoteStorage rows survive reloading a state from its rows.
func TestStored_Reload(t *testing.T) {
	h, p1, p2 := historyWithLeaders(t)
	h.must(h.commit(p1, 0, catalog.BucketSnapshot{ID: 1, Position: atOffset(2), Location: "x"}))
	h.must(catalog.CommitLakeSnapshot{Table: "shop.orders", ID: 1, Offsets: []catalog.LakeOffsets{offsets(p2, 3, 1)}})
	reload(t, h.last)
}

// Offsets behave like one slice, whichever pages the commits touch.
func TestCommitLakeSnapshot_PagesAgreeWithSlice(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for _, count := range []int32{1, pageBuckets, pageBuckets + 1, 2 * pageBuckets, 3*pageBuckets + 7} {
		h := newPlacedHistory(t, 0, "1", 1)
		table := h.must(plainTable("d.wide", count)).Table.V
		otherRows := h.last.hash
		want := make([]catalog.LogPosition, count)

		for id := range catalog.SnapshotID(20) {
			var offsets catalog.LakeOffsets
			for b := r.Int32N(count); b < count; b += 1 + r.Int32N(pageBuckets) {
				want[b] = canonicalPosition(catalog.LogPosition{
					Offset: catalog.LogOffset(r.IntN(3)), Epoch: catalog.LeaderEpoch(r.IntN(3) - 1),
				})
				offsets.Buckets = append(offsets.Buckets, catalog.BucketOffset{Bucket: catalog.BucketID(b), Position: want[b]})
			}
			h.must(catalog.CommitLakeSnapshot{Table: "d.wide", ID: id + 1, Offsets: []catalog.LakeOffsets{offsets}})

			row, _ := h.last.RemoteStorage(table, catalog.Opt[catalog.PartitionID]{})
			if !slices.Equal(row.Offsets, want) {
				t.Fatalf("offsets = %v, want %v", row.Offsets, want)
			}

			wholeListHash := h.last.Hash() - h.last.hash + otherRows + new(hasher).row(row)
			if !h.last.HasHash(wholeListHash) || h.last.HasHash(wholeListHash+1) {
				t.Fatalf("%d buckets: the hash of an older snapshot is not recognized", count)
			}
		}
		reload(t, h.last)
	}
}
