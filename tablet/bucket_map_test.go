package tablet

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/routing"
)

func TestBucketMap_HasNoEmptyGroups(t *testing.T) {
	ids := []routing.TableBucket{
		{Table: 1, Partition: routing.NoPartition, Bucket: 0},
		{Table: 2, Partition: 0, Bucket: 0},
		{Table: 2, Partition: 0, Bucket: 1},
		{Table: 2, Partition: 1, Bucket: 0},
	}
	m := bucketMap[routing.TableBucket]{}
	for _, id := range ids {
		m.put(id, &id)
	}

	left := len(ids)
	for id := range m.all() {
		wantEqual(t, "values", len(slices.Collect(m.all())), left)
		m.remove(*id)
		m.remove(*id)
		left--
	}
	wantEqual(t, "unvisited values", left, 0)
	wantEqual(t, "tables", len(m), 0)
}

// The time must not depend on the number of other partitions. If it did, a series of drops would delay the feed of a
// large server until its lease lapses.
func BenchmarkStartDeletions(b *testing.B) {
	for _, partitions := range []catalog.PartitionID{1000, 100_000} {
		b.Run(fmt.Sprint(partitions), func(b *testing.B) {
			s := newServer(b.Context(), nil, Config{Store: SharedStore{}})
			defer s.cancel()
			s.deleter.pool.Close() // only the work under the lock is measured
			add := func(partition catalog.PartitionID) {
				id := routing.TableBucket{Partition: partition}
				s.mu.buckets.put(id, &bucket{id: id, assigned: true})
			}
			for partition := range partitions {
				add(partition)
			}

			for b.Loop() {
				add(0)
				s.deleter.startDeletions([]feed.Deletion{{Partition: catalog.Some[catalog.PartitionID](0)}})
			}
		})
	}
}
