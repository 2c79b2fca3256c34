package tablet

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	bolt "go.etcd.io/bbolt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

// shuffledBuckets returns n buckets of one table, in random order.
func shuffledBuckets(table catalog.TableID, n int) (ids []routing.TableBucket) {
	const perPartition = 16
	for _, i := range rand.Perm(n) {
		partition := catalog.PartitionID(i / perPartition)
		ids = append(ids, routing.TableBucket{Table: table, Partition: partition, Bucket: int32(i % perPartition)})
	}
	return ids
}

func openEmptyDirectory(tb testing.TB) *directory {
	d := newDirectory(tb.TempDir(), 1, newDiskMonitor())
	testkit.NoError(tb, d.open())
	tb.Cleanup(func() { _ = d.db.Close() })
	testkit.NoError(tb, d.markRunning())
	return d
}

// saveFirstCheckpoint stores a checkpoint of logs that have one record each.
func saveFirstCheckpoint(tb testing.TB, d *directory, ids []routing.TableBucket) {
	var logs []*replicaLog
	for _, id := range ids {
		logs = append(logs, &replicaLog{id: id, committed: 1, synced: 1})
	}
	testkit.NoError(tb, d.db.Update(func(tx *bolt.Tx) error { return putOffsets(tx, logs) }))
}

func TestCompareKeys_MatchesStoredOrder(t *testing.T) {
	ids := append(shuffledBuckets(1, 40), shuffledBuckets(256, 40)...)
	ids = append(ids, routing.TableBucket{Table: 1, Partition: routing.NoPartition, Bucket: 256})
	for _, a := range ids {
		for _, b := range ids {
			wantEqual(t, fmt.Sprint("order of ", a, " and ", b), compareKeys(a, b), bytes.Compare(bucketKey(a), bucketKey(b)))
		}
	}
}

func TestDirectory_TombstoneCoversManyPages(t *testing.T) {
	const buckets = 2000
	d := openEmptyDirectory(t)
	for table := range catalog.TableID(3) {
		saveFirstCheckpoint(t, d, shuffledBuckets(table, buckets))
	}
	testkit.NoError(t, d.putTombstone(Deletion{Table: 1}))

	kept := map[catalog.TableID]int{}
	for id := range testkit.Must(d.offsets())(t) {
		kept[id.Table]++
	}
	wantEqual(t, "checkpoints by table", kept, map[catalog.TableID]int{0: buckets, 2: buckets})
}

// The time must be proportional to the number of buckets. Each of these transactions blocks the feed.
func BenchmarkDirectory(b *testing.B) {
	for _, n := range []int{10_000, 100_000} {
		ids := shuffledBuckets(1, n)
		b.Run(fmt.Sprint("checkpoint and drop/", n), func(b *testing.B) {
			d := openEmptyDirectory(b)
			for b.Loop() {
				saveFirstCheckpoint(b, d, ids)
				testkit.NoError(b, d.putTombstone(Deletion{Table: 1}))
			}
		})

		var moves feed.Step
		for _, id := range ids {
			moves.Activations = append(moves.Activations,
				feed.Activation{Bucket: refOf(id), State: catalog.BucketState{AssignmentEpoch: 1}})
		}
		b.Run(fmt.Sprint("move and drop/", n), func(b *testing.B) {
			d := openEmptyDirectory(b)
			for b.Loop() {
				testkit.NoError(b, d.saveSeen(b.Context(), 1, []feed.Step{moves}))
				testkit.NoError(b, d.putTombstone(Deletion{Table: 1}))
			}
		})
	}
}
