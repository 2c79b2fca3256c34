package routing

import (
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
)

// ErrOldLayout is returned when a round is planned with a layout that was read before the one of the last round: it may
// lack partitions that were read already, which would then be read again from the start.
var ErrOldLayout = errors.New("routing: the layout is older than the last round")

// Round is the position of a reader that reads a table repeatedly: a tiering service, a micro-batch, a
// source that discovers partitions. The zero Round is the position before the first read.
type Round struct {
	// Incarnation and Revision are those of the layout that the round was planned with.
	Incarnation catalog.Incarnation
	Revision    catalog.Revision
	// Offsets has the next offset to read of each bucket. A bucket that is absent is at 0, its oldest row.
	Offsets []BucketOffset
}

// NextRound returns the offsets from which to continue reading with this layout: every bucket of every partition once, by
// the partition's own count, in the order of TableBuckets. The reader advances the offsets as it reads and passes the
// result as last to the next call. So no row is read twice or left out, even if partitions were created, rescaled,
// dropped or created again between the calls.
//
//   - An existing partition continues at its last offsets, with the count it always had.
//   - A new partition begins at 0, and so does a partition or table that was dropped and created again.
//   - The buckets of dropped partitions are in ended, in the order of last, with the offsets that were reached.
//
// Errors: those of Enumerate; ErrOldLayout; catalog.ErrRestored for a last round of another incarnation, whose ids may
// now name other partitions; ErrRestoreState for impossible offsets: a negative one, two for the same bucket, or, with
// ErrBucketRange, one for a bucket that its partition does not have.
func (l *Layout) NextRound(last Round) (next Round, ended []BucketOffset, err error) {
	switch {
	case !last.Incarnation.IsZero() && last.Incarnation != l.incarnation:
		return Round{}, nil, fmt.Errorf("%w: the last round is of %s, the layout of %s", catalog.ErrRestored, last.Incarnation, l.incarnation)
	case last.Revision > l.revision:
		return Round{}, nil, fmt.Errorf("%w: revision %d, then %d", ErrOldLayout, last.Revision, l.revision)
	}
	partitions, err := l.Enumerate()
	if err != nil {
		return Round{}, nil, err
	}
	reached := make(map[TableBucket]int64, len(last.Offsets))
	for _, o := range last.Offsets {
		if _, twice := reached[o.Bucket]; twice || o.Offset < 0 {
			return Round{}, nil, fmt.Errorf("%w: offset %d of %s is negative or its second", ErrRestoreState, o.Offset, o.Bucket)
		}
		reached[o.Bucket] = o.Offset
	}
	next = Round{Incarnation: l.incarnation, Revision: l.revision}
	for _, b := range Buckets(l.table.ID, partitions) {
		next.Offsets = append(next.Offsets, BucketOffset{Bucket: b, Offset: reached[b]})
		delete(reached, b)
	}
	for _, o := range last.Offsets {
		if _, left := reached[o.Bucket]; !left {
			continue
		}
		if p, live := l.PartitionByID(o.Bucket.Partition); live && o.Bucket.Table == l.table.ID {
			return Round{}, nil, fmt.Errorf("%w: %s: %w", ErrRestoreState, o.Bucket, CheckBucket(o.Bucket.Bucket, p.Count))
		}
		ended = append(ended, o)
	}
	return next, ended, nil
}
