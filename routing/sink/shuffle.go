package sink

import (
	"fmt"
	"math"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/routing/internal/javahash"
)

// PartitionRef identifies a partition to a Shuffle by the hash of its name. Compute it once per
// partition. The zero value represents an unpartitioned table.
type PartitionRef struct {
	named bool
	hash  int32
}

// NamedPartition returns the PartitionRef for a partition name such as "2024$01". The result is
// never the zero PartitionRef, even for an empty name.
func NamedPartition(name string) PartitionRef {
	return PartitionRef{named: true, hash: javahash.String(name)}
}

// Shuffle distributes buckets across a fixed number of parallel writers, called channels or
// subtasks. The write and recovery paths must agree on the owner of each bucket, so both must use
// the same Shuffle and the partition's own bucket count.
type Shuffle struct{ channels int32 }

// NewShuffle returns a Shuffle with the given number of channels. It returns ErrParallelism if
// channels is less than 1.
func NewShuffle(channels int32) (Shuffle, error) {
	if channels < 1 {
		return Shuffle{}, fmt.Errorf("%w: channel count is %d, must be at least 1", ErrParallelism, channels)
	}
	return Shuffle{channels: channels}, nil
}

// combines reports whether the choice of channel depends on the partition's name as well as on the
// bucket ID. That is the case if the table is partitioned and the partition's own bucket count is
// not a multiple of the number of channels.
func (s Shuffle) combines(p PartitionRef, count int32) bool {
	return p.named && s.channels > 0 && count%s.channels != 0
}

// Channel returns the channel that writes the given bucket of a partition with count buckets. The
// result is in the range [0, channels):
//
//	bucket mod channels                                  if combines is false
//	((|hash(name)| mod channels) + bucket) mod channels  if combines is true
//
// The absolute value of math.MinInt32 is treated as 0. count must be the partition's bucket count,
// not the table's current default. They differ after a rescale, and using the default would let two
// writers share a bucket.
//
// Channel returns ErrBucketRange, or ErrParallelism if s is the zero value.
func (s Shuffle) Channel(p PartitionRef, bucket, count int32) (int32, error) {
	if s.channels < 1 {
		return 0, fmt.Errorf("%w: the shuffle has no channels", ErrParallelism)
	}
	if err := checkBucket(bucket, count); err != nil {
		return 0, err
	}
	if !s.combines(p, count) {
		return bucket % s.channels, nil
	}
	first := magnitude(p.hash) % s.channels
	return int32((int64(first) + int64(bucket)) % int64(s.channels)), nil
}

// owns reports whether the given subtask is the channel for the given bucket. That subtask writes
// the bucket and recovers it after a failure. owns returns ErrParallelism if subtask is not in the
// range [0, channels). It can also return the errors of Channel.
func (s Shuffle) owns(subtask int32, p PartitionRef, bucket, count int32) (bool, error) {
	if subtask < 0 || subtask >= s.channels {
		return false, fmt.Errorf("%w: subtask %d is not in 0..%d", ErrParallelism, subtask, s.channels-1)
	}
	channel, err := s.Channel(p, bucket, count)
	return err == nil && channel == subtask, err
}

// magnitude returns the absolute value of h, or 0 for math.MinInt32. Fluss uses Math.abs, which
// returns a negative number in that case.
func magnitude(h int32) int32 {
	if h == math.MinInt32 {
		return 0
	}
	if h < 0 {
		return -h
	}
	return h
}

// SplitOwner returns the reader for a bucket, in the range [0, readers). The buckets of a partition
// are assigned to consecutive readers, starting at an index derived from the partition ID, or at 0
// for NoPartition. It returns ErrBucketRange if bucket is negative, and ErrParallelism if readers
// is less than 1.
func SplitOwner(partitionID catalog.PartitionID, bucket, readers int32) (int32, error) {
	if readers < 1 {
		return 0, fmt.Errorf("%w: reader count is %d, must be at least 1", ErrParallelism, readers)
	}
	if bucket < 0 {
		return 0, fmt.Errorf("%w: bucket %d is negative", ErrBucketRange, bucket)
	}
	var start int32
	if partitionID != routing.NoPartition {
		folded := uint32(partitionID) ^ uint32(partitionID>>32)
		start = int32((folded*31)&0x7fffffff) % readers
	}
	return int32((int64(start) + int64(bucket)) % int64(readers)), nil
}

// refOf returns the PartitionRef that identifies p to a Shuffle.
func refOf(p *routing.LayoutPartition) PartitionRef {
	if p.ID == routing.NoPartition {
		return PartitionRef{}
	}
	return NamedPartition(p.Name)
}
