package sink

import (
	"errors"
	"fmt"

	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/routing"
)

// CheckLakeBucket verifies that a bucket ID read from a lake is in range for its partition. An
// out-of-range ID means that the split was written with a different bucket count, so its rows would
// be merged with those of the wrong bucket. CheckLakeBucket returns ErrBucketRange for such an ID, a
// *routing.UnknownPartitionError if the partition is not in the layout, and catalog.ErrStaleMetadata
// if its bucket count is unknown.
func CheckLakeBucket(l *routing.Layout, partition string, bucket int32) error {
	p, err := partitionOf(l, partition)
	if err != nil {
		return err
	}
	if err := checkBucket(bucket, p.Count); err != nil {
		return fmt.Errorf("lake bucket of table %s partition '%s': %w", l.Table().Path, partition, err)
	}
	return nil
}

// ErrLakeCount is returned when the bucket count of a lake writer or lake file differs from the
// bucket count of its partition. The same bucket ID then refers to different rows in the lake and
// in the catalog.
var ErrLakeCount = errors.New("sink: lake bucket count mismatch")

// CheckLakeWriter verifies that a lake writer may write to a partition. Call it before the writer's
// first row for that partition. The partition name is "" for an unpartitioned table.
//
// The writer argument is the bucket count that the writer will use for hashing and record in its
// files. For Paimon, this is the bucket option in the schema of the table object that created the
// writer. After a rescale, that option has the table's new count, which is wrong for every older
// partition. The files argument lists the bucket counts recorded in the partition's existing lake
// files, if any.
//
// CheckLakeWriter returns ErrLakeCount if any of these counts differs from the partition's count.
// It looks up the partition as CheckLakeBucket does. It always returns nil for a table that has no
// bucket key.
func CheckLakeWriter(l *routing.Layout, partition string, writer int32, files []int32) error {
	if l.Keys().BucketKey() == nil {
		return nil
	}

	p, err := partitionOf(l, partition)
	if err != nil {
		return err
	}
	if own := p.Count; writer != own {
		return fmt.Errorf("%w: table %s partition '%s' has %s, but the writer uses %d; "+
			"create the writer with the partition's count",
			ErrLakeCount, l.Table().Path, partition, plural.Count(own, "bucket"), writer)
	}

	for _, count := range files {
		if err := CheckLakeCount(l, partition, count); err != nil {
			return err
		}
	}
	return nil
}

// CheckLakeCount verifies the bucket count that a lake file or split records for a partition. If
// the partition name is empty, it compares the count with the table's default count instead.
// Readers call CheckLakeCount for each split, because CheckLakeBucket cannot detect a count that is
// too small. Writers must call CheckLakeWriter instead.
//
// CheckLakeCount returns ErrLakeCount on a mismatch, or an error as in CheckLakeBucket. It always
// returns nil for a table that has no bucket key, because the lake records no count for such a
// table.
func CheckLakeCount(l *routing.Layout, partition string, count int32) error {
	if l.Keys().BucketKey() == nil {
		return nil
	}

	own := l.Table().Buckets
	if partition != "" {
		p, err := partitionOf(l, partition)
		if err != nil {
			return err
		}
		own = p.Count
	}
	if count != own {
		return fmt.Errorf("%w: table %s partition '%s' has %s in the lake and %d in the catalog", ErrLakeCount,
			l.Table().Path, partition, plural.Count(count, "bucket"), own)
	}
	return nil
}
