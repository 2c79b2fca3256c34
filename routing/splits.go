package routing

import (
	"cmp"
	"fmt"
	"iter"
	"math"

	"github.com/stavedb/stave/catalog"
)

// NoPartition is the partition ID used for unpartitioned tables. Real IDs are in the range [0,
// 2^63). In systems that represent IDs as int64, NoPartition is -1.
const NoPartition catalog.PartitionID = math.MaxUint64

// TableBucket identifies a bucket. It uses IDs instead of names, so it cannot be confused with a
// bucket in a table or partition that was recreated under the same name.
type TableBucket struct {
	Table     catalog.TableID
	Partition catalog.PartitionID // NoPartition for an unpartitioned table
	Bucket    int32
}

// String returns a description such as "table 3 partition 7 bucket 0". The partition is omitted for
// an unpartitioned table.
func (b TableBucket) String() string {
	if b.Partition == NoPartition {
		return fmt.Sprintf("table %d bucket %d", b.Table, b.Bucket)
	}
	return fmt.Sprintf("table %d partition %d bucket %d", b.Table, b.Partition, b.Bucket)
}

// Compare orders buckets by table ID, partition ID and bucket ID.
func (b TableBucket) Compare(o TableBucket) int {
	return cmp.Or(
		cmp.Compare(b.Table, o.Table), cmp.Compare(int64(b.Partition), int64(o.Partition)), cmp.Compare(b.Bucket, o.Bucket))
}

// PartitionBuckets is a partition together with its own bucket count. The count is fixed when the
// partition is created.
type PartitionBuckets struct {
	ID    catalog.PartitionID // NoPartition for an unpartitioned table
	Name  string
	Count int32
}

// Buckets yields every bucket of the given partitions, in partition order and then by bucket ID.
// Always enumerate a table's buckets this way, because existing partitions may not have the table's
// default bucket count.
func Buckets(tableID catalog.TableID, partitions []PartitionBuckets) iter.Seq2[PartitionBuckets, TableBucket] {
	return func(yield func(PartitionBuckets, TableBucket) bool) {
		for _, p := range partitions {
			for b := range p.Count {
				if !yield(p, TableBucket{Table: tableID, Partition: p.ID, Bucket: b}) {
					return
				}
			}
		}
	}
}
