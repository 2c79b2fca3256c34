package state

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
)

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
