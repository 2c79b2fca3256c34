package routing

import (
	"cmp"
	"fmt"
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
