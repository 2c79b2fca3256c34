package catalog

import "github.com/stavedb/stave/internal/base/bytesize"

// Table properties that make the bucket count follow the size of the data; see [SizeTarget].
const (
	// PropTargetSize is a whole number with a unit, such as "512MiB" or "2GB".
	PropTargetSize = "table.bucket.target-size"
	PropMinBuckets = "table.bucket.min-count"
	PropMaxBuckets = "table.bucket.max-count"
)

// SizeTarget is the size that a table's buckets should have.
//
// If the table is automatically partitioned and has no lake table that must change too, the leader rescales it when its
// recent busy periods are too far from the target. Otherwise, the target only causes advice. Stave never reshards by
// itself.
//
// A manual rescale lasts until three partitions with its count are finished. It must be within the range.
type SizeTarget struct {
	// Bytes is the size of one replica of one bucket.
	Bytes int64
	// MinBuckets and MaxBuckets are the range of the count. They are 0 if they are not set. MinBuckets is also
	// the default count of a new table. Without MaxBuckets, Stave
	// does not raise a count above 1,024 by itself.
	MinBuckets, MaxBuckets int32
}

// SizeTarget returns the table's target, or false if it has none.
func (t *Table) SizeTarget() (SizeTarget, bool) {
	bytes, err := bytesize.Parse(t.Property(PropTargetSize))
	if err != nil { // values are checked before they are stored, so the property is not set
		return SizeTarget{}, false
	}
	return SizeTarget{
		Bytes:      bytes,
		MinBuckets: int32(t.IntProperty(PropMinBuckets, 0)),
		MaxBuckets: int32(t.IntProperty(PropMaxBuckets, 0)),
	}, true
}

// Clamp returns the count in the target's range that is nearest to the given one.
func (s SizeTarget) Clamp(buckets int32) int32 {
	if s.MaxBuckets > 0 {
		buckets = min(buckets, s.MaxBuckets)
	}
	return max(buckets, s.MinBuckets)
}

// SizeEstimate has the numbers for which the leader has rescaled a table. It is zero for a manual rescale.
type SizeEstimate struct {
	// TargetBytes is SizeTarget.Bytes at that time.
	TargetBytes int64
	// PartitionBytes is the size of a busy partition among that many recent Partitions. Both are 0 if the count was only
	// moved into the target's range.
	PartitionBytes int64
	Partitions     int32
}

// IsZero reports whether there is no estimate.
func (e SizeEstimate) IsZero() bool { return e == SizeEstimate{} }

// PeriodSize is the size that a period of an automatically partitioned table had when it was finished. It outlasts the
// period's rows and partitions.
type PeriodSize struct {
	// Period is the value of the partition key that has the time.
	Period string
	// Bytes is the size of one replica of the period's partition, or of a typical one if it has several.
	Bytes int64
	// Epoch is that of the table's last rescale if a partition of the period was created with its count, or else 0.
	Epoch Epoch
	// IsLate is set if the period was first measured after the next one was finished. It may have lost rows by then.
	IsLate bool
}

// Merge combines two measurements of a period, of which p is the earlier one. Rows that were removed in between still
// count, and so do rows that have arrived.
func (p PeriodSize) Merge(later PeriodSize) PeriodSize {
	p.Bytes = max(p.Bytes, later.Bytes)
	p.Epoch = max(p.Epoch, later.Epoch)
	return p
}
