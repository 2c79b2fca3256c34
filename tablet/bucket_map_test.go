package tablet

import (
	"slices"
	"testing"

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
