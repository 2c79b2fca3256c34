package sink

import (
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// ErrOldLayout is returned when a round is planned with an older layout than the previous round.
// Such a layout may lack partitions that were already read, and a later round would read those
// partitions again from the beginning.
var ErrOldLayout = errors.New("sink: the layout is older than the last round")

// Round is the position of an incremental reader, such as a tiering service, a micro-batch job or a
// source that discovers partitions. The zero value is the position before the first read.
type Round struct {
	// Incarnation and Revision identify the layout that was used to plan the round.
	Incarnation catalog.Incarnation
	Revision    catalog.Revision
	// Offsets contains the next offset to read in each bucket. A bucket that is not listed starts
	// at offset 0, which is its oldest row.
	Offsets []BucketOffset
}

// NextRound returns the offsets at which to resume reading. The result lists every bucket of every
// partition once, in the order of TableBuckets. The reader advances the offsets as it reads, and
// passes the updated Round to the next call. This guarantees that no row is skipped or read twice,
// even if partitions are created, rescaled, dropped or recreated between calls.
//
//   - An existing partition resumes at its last offsets and keeps its bucket count.
//   - A new partition starts at offset 0, as does a recreated partition or table.
//   - The buckets of dropped partitions are returned separately in the ended result, with their
//     final offsets and in the same order as in the previous round.
//
// In addition to the errors of routing.Layout.TableBuckets, NextRound returns:
//
//   - A *ReshardError if a reshard was committed after the previous round. To read the successor from its start, and so
//     its copied rows again, raise last.Revision to the error's Origin.Revision.
//   - ErrOldLayout if the layout is older than the previous round.
//   - catalog.ErrRestored if the previous round is from another incarnation, in which its IDs may
//     refer to other partitions, or has offsets but no incarnation.
//   - ErrRestoreState if the previous round has a negative offset, a duplicate bucket or an
//     out-of-range bucket. For an out-of-range bucket, the error also wraps ErrBucketRange.
func NextRound(l *routing.Layout, last Round) (next Round, ended []BucketOffset, err error) {
	isFirstRound := len(last.Offsets) == 0 && last.Incarnation.IsZero()
	switch {
	case !isFirstRound && last.Incarnation != l.Incarnation():
		return Round{}, nil, fmt.Errorf("%w: the last round is from incarnation %s, but the layout is from %s",
			catalog.ErrRestored, last.Incarnation, l.Incarnation())
	case last.Revision > l.Revision():
		return Round{}, nil, fmt.Errorf("%w: the last round is at revision %d, but the layout is at %d", ErrOldLayout,
			last.Revision, l.Revision())
	}

	buckets, err := l.TableBuckets()
	if err != nil {
		return Round{}, nil, err
	}

	if !isFirstRound {
		for _, p := range l.Known() {
			if err := checkNotReshardedSince(l, p, last.Revision); err != nil {
				return Round{}, nil, err
			}
		}
	}

	reached := make(map[routing.TableBucket]catalog.LogOffset, len(last.Offsets))
	for _, o := range last.Offsets {
		if _, twice := reached[o.Bucket]; twice || o.Offset < 0 {
			return Round{}, nil, fmt.Errorf("%w: offset %d of %s is negative or a duplicate",
				ErrRestoreState, o.Offset, o.Bucket)
		}
		reached[o.Bucket] = o.Offset
	}

	next = Round{Incarnation: l.Incarnation(), Revision: l.Revision()}
	for _, b := range buckets {
		next.Offsets = append(next.Offsets, BucketOffset{Bucket: b, Offset: reached[b]})
		delete(reached, b)
	}

	for _, o := range last.Offsets {
		if _, left := reached[o.Bucket]; !left {
			continue
		}
		if p, live := l.PartitionByID(o.Bucket.Partition); live && o.Bucket.Table == l.Table().ID {
			return Round{}, nil, fmt.Errorf("%w: %s: %w", ErrRestoreState, o.Bucket, checkBucket(o.Bucket.Bucket, p.Count))
		}
		ended = append(ended, o)
	}
	return next, ended, nil
}
