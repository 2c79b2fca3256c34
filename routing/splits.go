package routing

import (
	"cmp"
	"fmt"
	"iter"
	"math"

	"github.com/stavedb/stave/catalog"
)

// NoPartition is the partition id of a table without partitions. Real ids start at 0 and
// stay below 2^63. As an int64, which other systems use, it is -1.
const NoPartition catalog.PartitionID = math.MaxUint64

// TableBucket identifies one bucket by ids, not names, so that it never refers to a table or partition that was
// created again under the same name.
type TableBucket struct {
	Table     catalog.TableID
	Partition catalog.PartitionID // NoPartition for a table without partitions
	Bucket    int32
}

// String returns "table 3 partition 7 bucket 0", without the partition if there is none.
func (b TableBucket) String() string {
	if b.Partition == NoPartition {
		return fmt.Sprintf("table %d bucket %d", b.Table, b.Bucket)
	}
	return fmt.Sprintf("table %d partition %d bucket %d", b.Table, b.Partition, b.Bucket)
}

// Compare orders buckets by table, partition and number.
func (b TableBucket) Compare(o TableBucket) int {
	return cmp.Or(
		cmp.Compare(b.Table, o.Table), cmp.Compare(int64(b.Partition), int64(o.Partition)), cmp.Compare(b.Bucket, o.Bucket))
}

// PartitionBuckets is a partition with its own bucket count, fixed at its creation.
type PartitionBuckets struct {
	ID    catalog.PartitionID // NoPartition for a table without partitions
	Name  string
	Count int32
}

// Ref returns the reference for a Shuffle.
func (p PartitionBuckets) Ref() PartitionRef {
	if p.ID == NoPartition {
		return PartitionRef{}
	}
	return NamedPartition(p.Name)
}

// Buckets yields every bucket of the given partitions, in their order and by number: partitions with 2 and 4 buckets
// give 6. Every enumeration of a table's buckets must use it, because existing partitions may not have the table's
// default count.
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

// SplitOwner returns the reader, 0..readers-1, of a bucket: the buckets of a partition go to consecutive readers,
// starting at a reader that depends on the partition id, or at 0 for NoPartition. Errors: ErrBucketRange for a
// negative bucket, ErrParallelism for readers < 1.
func SplitOwner(partitionID catalog.PartitionID, bucket, readers int32) (int32, error) {
	if readers < 1 {
		return 0, fmt.Errorf("%w: %d readers, at least 1 is needed", ErrParallelism, readers)
	}
	if bucket < 0 {
		return 0, fmt.Errorf("%w: bucket %d is negative", ErrBucketRange, bucket)
	}
	var start int32
	if partitionID != NoPartition {
		folded := uint32(partitionID) ^ uint32(partitionID>>32)
		start = int32((folded*31)&0x7fffffff) % readers
	}
	return int32((int64(start) + int64(bucket)) % int64(readers)), nil
}
