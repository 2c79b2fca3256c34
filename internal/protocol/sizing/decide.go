package sizing

import (
	"fmt"
	"math"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/bytesize"
)

const (
	// minEvidence is the fewest partitions whose median is not that of a spike.
	minEvidence = 3
	// tolerance is the factor by which buckets may differ from the target. It leaves room for the days that are further
	// from the median, and for growth until the new count takes effect, within a factor of two.
	tolerance = 1.5
	// defaultMaxBuckets keeps a mistyped target from creating partitions with thousands of buckets.
	defaultMaxBuckets = 1024
)

// Facts is all that a decision depends on.
type Facts struct {
	Target catalog.SizeTarget
	// Buckets is the table's count, and Limit is the highest one with which a partition can be created.
	Buckets, Limit int32
	// Recent has the sizes of the last finished partitions that are not known to be empty. Some may be Unknown.
	Recent []int64
	// SinceManual is set if the last rescale was manual. It is the number of recent partitions that were created with its
	// count and are known to have rows.
	SinceManual catalog.Opt[int]
}

// Reason is the rule that has decided.
type Reason uint8

// Reasons, in the order in which Decide checks them. Only OutOfRange and OffTarget change the count.
const (
	NoAllowedCount Reason = iota
	OutOfRange
	ManualCount
	LittleEvidence
	OffTarget
	NoBetterCount
	NearTarget
)

// Decision is the count that a table should have.
type Decision struct {
	Buckets  int32
	Reason   Reason
	Estimate catalog.SizeEstimate
}

// Decide keeps the count, unless three quarters of the recent partitions would miss the target with it in the same direction. It then
// returns the lowest count with which their median is within the target.
//
// A partition whose size is unknown is a vote for the current count, so a missing report never causes a rescale that the
// complete reports would not. A simple majority would follow noise, and rounding to the nearest count would let a low
// one alternate between two values.
func Decide(f Facts) Decision {
	d := Decision{Buckets: f.Buckets, Estimate: catalog.SizeEstimate{TargetBytes: f.Target.Bytes}}
	if f.Limit < f.Target.MinBuckets {
		d.Reason = NoAllowedCount
		return d
	}

	nearest := f.clamp(f.Buckets)
	if nearest != f.Buckets {
		d.Buckets = nearest
		d.Reason = OutOfRange
		return d
	}
	if f.SinceManual.Set && f.SinceManual.V < minEvidence {
		d.Reason = ManualCount
		return d
	}

	known := f.knownSizes()
	d.Estimate.Partitions = int32(len(known))
	if len(known) < minEvidence {
		d.Reason = LittleEvidence
		return d
	}

	median := known[len(known)/2]
	d.Estimate.PartitionBytes = median
	switch {
	case f.countVotes(known) >= f.neededVotes():
		d.Buckets = f.countFor(median)
		d.Reason = OffTarget
	case f.missesTarget(median) && f.countFor(median) == f.Buckets:
		d.Reason = NoBetterCount
	default:
		d.Reason = NearTarget
	}
	return d
}

func (f Facts) neededVotes() int { return (3*len(f.Recent) + 3) / 4 }

// knownSizes returns the known ones of the recent sizes, in ascending order.
func (f Facts) knownSizes() []int64 {
	known := slices.DeleteFunc(slices.Clone(f.Recent), func(bytes int64) bool { return bytes == Unknown })
	slices.Sort(known)
	return known
}

// missesTarget reports whether a partition's buckets would be too large or too small with the current count.
func (f Facts) missesTarget(bytes int64) bool {
	ratio := float64(bytes) / float64(f.Buckets) / float64(f.Target.Bytes)
	return ratio > tolerance || ratio < 1/tolerance
}

// countVotes returns how many partitions call for a higher count, or for a lower one if those are more.
func (f Facts) countVotes(sizes []int64) int {
	var higher, lower int
	for _, bytes := range sizes {
		switch better := f.countFor(bytes); {
		case !f.missesTarget(bytes):
		case better > f.Buckets:
			higher++
		case better < f.Buckets:
			lower++
		}
	}
	return max(higher, lower)
}

// countFor returns the count for the given amount of data.
func (f Facts) countFor(bytes int64) int32 {
	needed := math.Ceil(float64(bytes) / float64(f.Target.Bytes))
	highest := f.Target.MaxBuckets
	if highest == 0 {
		highest = max(defaultMaxBuckets, f.Buckets)
	}
	return f.clamp(int32(min(needed, float64(highest))))
}

// clamp moves a count into the target's range, and then within the limit.
func (f Facts) clamp(buckets int32) int32 { return min(max(1, f.Target.Clamp(buckets)), f.Limit) }

// Explain returns a decision as one sentence without a subject, such as "keeps 8 buckets, because ...".
func (d Decision) Explain(f Facts) string {
	keeps := "keeps " + countOf(int(f.Buckets), "bucket")
	switch d.Reason {
	case NoAllowedCount:
		return fmt.Sprintf(
			"%s, because '%s' is %d and its database's limits allow at most %d; lower the former or raise the latter",
			keeps, catalog.PropMinBuckets, f.Target.MinBuckets, f.Limit)
	case ManualCount:
		return fmt.Sprintf(
			"%s from a manual rescale until %d partitions with that count are finished and not empty; so far: %d",
			keeps,
			minEvidence,
			f.SinceManual.V,
		)
	case LittleEvidence:
		return fmt.Sprintf("%s until the sizes of %d finished partitions with rows are known; known: %d, not reported: %d",
			keeps, minEvidence, d.Estimate.Partitions, len(f.Recent)-int(d.Estimate.Partitions))
	case NearTarget:
		return fmt.Sprintf("%s, because %d of %d recent partitions are far from the target, and a rescale needs %d: %s",
			keeps, f.countVotes(f.knownSizes()), len(f.Recent), f.neededVotes(), describeEstimate(d.Estimate, f.Buckets))
	case NoBetterCount:
		return fmt.Sprintf("%s, because no allowed count is better: %s", keeps, describeEstimate(d.Estimate, f.Buckets))
	default:
		return fmt.Sprintf("needs %s instead of %d: %s",
			countOf(int(d.Buckets), "bucket"), f.Buckets, describeEstimate(d.Estimate, f.Buckets))
	}
}

// describeEstimate describes an estimate for the count that the table had before the decision.
func describeEstimate(e catalog.SizeEstimate, buckets int32) string {
	if e.Partitions == 0 {
		return fmt.Sprintf("%d is outside the table's range or its database's limits", buckets)
	}

	perBucket := e.PartitionBytes / int64(buckets)
	return fmt.Sprintf(
		"the median of %d partitions is %s, which gives %s per bucket with a count of %d, for a target of %s",
		e.Partitions,
		bytesize.Format(e.PartitionBytes),
		bytesize.Format(perBucket),
		buckets,
		bytesize.Format(e.TargetBytes),
	)
}

func countOf(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
