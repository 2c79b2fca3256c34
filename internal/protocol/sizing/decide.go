package sizing

import (
	"fmt"
	"math"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/bytesize"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/base/timepattern"
)

const (
	// manualPeriods is the number of finished periods for which a manual count lasts.
	manualPeriods = 3
	// tolerance is the factor by which the buckets of a busy period may differ from the target. It leaves room for busier
	// periods, and for growth until the new count takes effect, within a factor of two.
	tolerance = 1.5
	// defaultMaxBuckets keeps a mistyped target from creating partitions with thousands of buckets.
	defaultMaxBuckets = 1024

	// windowDays covers a monthly cycle, with whole weeks.
	windowDays  = 35
	hoursPerDay = 24
)

// Window says which periods a decision considers.
type Window struct {
	// Periods is the length of the window. It covers the longest common cycle, which the count should not follow.
	Periods int
	// Spike is the number of largest periods that are at least ignored.
	Spike int
	// MinTimely is the fewest periods with rows that are not all in the quiet part of the shortest cycle.
	MinTimely int
}

// windowOf returns the window of a schedule. A month averages out its spikes, so none is ignored.
func windowOf(unit timepattern.Unit) Window {
	switch unit {
	case timepattern.Hour:
		return Window{Periods: windowDays * hoursPerDay, Spike: 2, MinTimely: hoursPerDay}
	case timepattern.Day:
		return Window{Periods: windowDays, Spike: 2, MinTimely: 4}
	case timepattern.Month:
		return Window{Periods: 12, MinTimely: 3}
	default:
		return Window{Periods: 4, MinTimely: 3}
	}
}

// Facts is all that a decision depends on.
type Facts struct {
	Target catalog.SizeTarget
	// Buckets is the table's count, and Limit is the highest one with which a partition can be created.
	Buckets, Limit int32
	Window         Window
	// Recent has the finished periods of the window that are not known to be empty, in any order.
	Recent []Period
	// SinceManual is set if the last rescale was manual. It is the number of recent periods that were created with its
	// count and are known to have rows.
	SinceManual catalog.Opt[int]
}

// Period is what is known about the size of a finished period.
type Period struct {
	// Bytes is the largest size that is known, or 0.
	Bytes int64
	// IsUnreported is set if the current size is unknown, so that the period may be larger.
	IsUnreported bool
	// IsLate is set if the period may have lost rows before it was measured.
	IsLate bool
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
	MayBeBusier
	NearTarget
)

// Decision is the count that a table should have.
type Decision struct {
	Buckets  int32
	Reason   Reason
	Estimate catalog.SizeEstimate
}

// Decide fits the count to the busy periods: it ignores the largest periods as a spike, and takes the next one. If that
// would miss the target by more than the tolerance, it returns the lowest count with which it is within the target.
//
// Too few buckets hurt more than too many. To raise the count, it uses the size that the busy periods have at least. To
// lower it, it uses the size that they have at most. So a missing report never causes a rescale that the complete reports
// would not.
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
	if f.SinceManual.Set && f.SinceManual.V < manualPeriods {
		d.Reason = ManualCount
		return d
	}

	known := f.knownPeriods()
	d.Estimate.Partitions = int32(known)
	if known <= f.spikePeriods() {
		d.Reason = LittleEvidence
		return d
	}

	atLeast := f.busyAtLeast()
	atMost := f.busyAtMost()
	d.Estimate.PartitionBytes = atLeast
	switch {
	case f.fillOf(atLeast) > tolerance:
		return f.fit(d, atLeast)
	case f.fillOf(atMost) < 1/tolerance:
		return f.fit(d, atMost)
	case f.fillOf(atLeast) < 1/tolerance && f.countFor(atLeast) < f.Buckets:
		d.Reason = MayBeBusier
	default:
		d.Reason = NearTarget
	}
	return d
}

// fit completes a decision for a size that misses the target. The count is rounded up, because rounding to the nearest
// one would let a low count alternate between two values.
func (f Facts) fit(d Decision, bytes int64) Decision {
	d.Estimate.PartitionBytes = bytes
	d.Buckets = f.countFor(bytes)
	d.Reason = OffTarget
	if d.Buckets == f.Buckets {
		d.Reason = NoBetterCount
	}
	return d
}

func (f Facts) knownPeriods() (n int) {
	for _, p := range f.Recent {
		if p.Bytes > 0 {
			n++
		}
	}
	return n
}

// spikePeriods returns how many of the largest periods are ignored. That grows to one day of hours, which is fewer than a
// peak that returns every day.
func (f Facts) spikePeriods() int { return max(f.Window.Spike, len(f.Recent)/windowDays) }

func (f Facts) busyAtLeast() int64 {
	return f.largestAfter(f.spikePeriods(), func(p Period) int64 { return p.Bytes })
}

// busyAtMost ignores only half of a spike. A peak that returns every few weeks is in the window once on some days and
// twice on others, and the count must not alternate with that.
func (f Facts) busyAtMost() int64 {
	timely := 0
	for _, p := range f.Recent {
		if p.Bytes > 0 && !p.IsLate {
			timely++
		}
	}
	if timely < f.Window.MinTimely {
		return math.MaxInt64
	}

	return f.largestAfter(f.spikePeriods()/2, func(p Period) int64 {
		if p.IsUnreported {
			return math.MaxInt64
		}
		return p.Bytes
	})
}

// largestAfter returns the size of the largest period that is left when some larger ones are ignored.
func (f Facts) largestAfter(ignored int, sizeOf func(Period) int64) int64 {
	sizes := make([]int64, len(f.Recent))
	for i, p := range f.Recent {
		sizes[i] = sizeOf(p)
	}
	slices.Sort(sizes)
	return sizes[len(sizes)-1-ignored]
}

// fillOf returns the size of a partition's buckets with the current count, relative to the target.
func (f Facts) fillOf(bytes int64) float64 {
	return float64(bytes) / float64(f.Buckets) / float64(f.Target.Bytes)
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
	keeps := "keeps " + plural.Count(f.Buckets, "bucket")
	switch d.Reason {
	case NoAllowedCount:
		return fmt.Sprintf(
			"%s, because '%s' is %d and its database's limits allow at most %d; lower the former or raise the latter",
			keeps, catalog.PropMinBuckets, f.Target.MinBuckets, f.Limit)
	case ManualCount:
		return fmt.Sprintf("%s from a manual rescale until that count has %s with rows; so far: %d", keeps,
			plural.Count(manualPeriods, "finished partition"), f.SinceManual.V)
	case LittleEvidence:
		return fmt.Sprintf("%s until the sizes of %s with rows are known; known: %d, not reported: %d",
			keeps, plural.Count(f.spikePeriods()+1, "finished partition"), d.Estimate.Partitions,
			len(f.Recent)-int(d.Estimate.Partitions))
	case MayBeBusier:
		return fmt.Sprintf("%s until more finished partitions are known to be small: %s",
			keeps, describeEstimate(d.Estimate, f.Buckets))
	case NearTarget:
		return fmt.Sprintf("%s, because that suits its busy periods: %s", keeps, describeEstimate(d.Estimate, f.Buckets))
	case NoBetterCount:
		return fmt.Sprintf("%s, because no allowed count is better: %s", keeps, describeEstimate(d.Estimate, f.Buckets))
	default:
		return fmt.Sprintf("needs %s instead of %d: %s",
			plural.Count(d.Buckets, "bucket"), f.Buckets, describeEstimate(d.Estimate, f.Buckets))
	}
}

// describeEstimate describes an estimate for the count that the table had before the decision.
func describeEstimate(e catalog.SizeEstimate, buckets int32) string {
	if e.Partitions == 0 {
		return fmt.Sprintf("%d is outside the table's range or its database's limits", buckets)
	}

	perBucket := e.PartitionBytes / int64(buckets)
	return fmt.Sprintf("the busy size of %s is %s, which gives %s per bucket with a count of %d, for a target of %s",
		plural.Count(e.Partitions, "partition"), bytesize.Format(e.PartitionBytes), bytesize.Format(perBucket), buckets,
		bytesize.Format(e.TargetBytes))
}
