package tablet

import (
	"iter"
	"maps"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// bucketMap maps buckets to values. It is grouped by table and partition, so that the cost of a deletion does not
// depend on the server's other buckets. It has no empty groups.
type bucketMap[V any] map[catalog.TableID]map[catalog.PartitionID]map[int32]*V

// get returns the value of a bucket, or nil.
func (m bucketMap[V]) get(id routing.TableBucket) *V { return m[id.Table][id.Partition][id.Bucket] }

func (m bucketMap[V]) put(id routing.TableBucket, v *V) {
	if m[id.Table] == nil {
		m[id.Table] = map[catalog.PartitionID]map[int32]*V{}
	}
	partitions := m[id.Table]
	if partitions[id.Partition] == nil {
		partitions[id.Partition] = map[int32]*V{}
	}
	partitions[id.Partition][id.Bucket] = v
}

func (m bucketMap[V]) remove(id routing.TableBucket) {
	partitions := m[id.Table]
	delete(partitions[id.Partition], id.Bucket)
	if len(partitions[id.Partition]) == 0 {
		delete(partitions, id.Partition)
	}
	if len(partitions) == 0 {
		delete(m, id.Table)
	}
}

// all yields every value. The caller may remove buckets meanwhile.
func (m bucketMap[V]) all() iter.Seq[*V] {
	return func(yield func(*V) bool) {
		for table := range m {
			for v := range m.inTable(table) {
				if !yield(v) {
					return
				}
			}
		}
	}
}

func (m bucketMap[V]) inTable(table catalog.TableID) iter.Seq[*V] {
	return func(yield func(*V) bool) {
		for _, buckets := range m[table] {
			for _, v := range buckets {
				if !yield(v) {
					return
				}
			}
		}
	}
}

// coveredBy returns the values of the buckets that a deletion covers.
func (m bucketMap[V]) coveredBy(d Deletion) []*V {
	buckets := m[d.Table][d.Partition.Or(routing.NoPartition)]
	switch {
	case d.Moved():
		if v := buckets[int32(d.Bucket.V)]; v != nil {
			return []*V{v}
		}
		return nil
	case d.Partition.Set:
		return slices.Collect(maps.Values(buckets))
	default:
		return slices.Collect(m.inTable(d.Table))
	}
}
