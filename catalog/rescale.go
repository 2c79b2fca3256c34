package catalog

// LayoutEntry is an entry in a table's layout history.
type LayoutEntry struct {
	Epoch      Epoch
	Buckets    int32
	Revision   Revision
	UpdateTime Millis
}

// EffectiveCount returns the bucket count of partition p, which must belong to table t. A partition
// normally has its own count. A legacy partition uses t.LegacyCount, or t.Buckets if the table was
// never rescaled. In any other case, EffectiveCount returns an error with code ErrStaleMetadata
// instead of guessing the count.
func EffectiveCount(t *Table, p *Partition) (int32, error) {
	switch {
	case p.Buckets > 0:
		return p.Buckets, nil
	case p.Legacy && t.LegacyCount.Set:
		return t.LegacyCount.V, nil
	case p.Legacy && t.Epoch == 0:
		return t.Buckets, nil
	default:
		return 0, reject(ErrStaleMetadata,
			"partition '%s' of table %s has no bucket count and the table's layout epoch is %d",
			p.Name, t.Path, t.Epoch)
	}
}

// RescaleTable atomically sets the bucket count for new partitions of a table and increments the
// table's layout epoch. Existing partitions keep their counts. If Buckets equals the current count,
// the command has no effect. Result.BucketCount and Result.LayoutEpoch are the new values.
type RescaleTable struct {
	Table         string
	TableID       Opt[TableID]
	Buckets       int32
	ExpectedEpoch Opt[Epoch]
	// Set Propagated to confirm that the lake table has already been rescaled. This is required if
	// [Table.PropagatesRescale] returns true.
	Propagated bool
}

// CheckRescale returns an error if the table cannot be rescaled to the given bucket count. The
// limit argument is the maximum bucket count. The error is an *Error with code
// ErrInvalidAlterTable, ErrTableImporting, ErrBucketMaxNum or ErrInvalidConfig.
func (t *Table) CheckRescale(buckets int32, limit uint32) error {
	if !t.Partitioned() {
		return reject(ErrInvalidAlterTable, "table %s is not partitioned: its bucket count is fixed at creation", t.Path)
	}
	if err := checkMutable(t); err != nil {
		return err
	}
	if buckets < 1 {
		return reject(ErrInvalidAlterTable, "bucket count %d must be at least 1", buckets)
	}
	if uint32(buckets) > limit {
		return tooManyBuckets(buckets, Limits{Buckets: limit})
	}
	if t.LakeFixesCount() {
		return reject(ErrInvalidAlterTable,
			"table %s is tiered to %s, which requires a fixed bucket count", t.Path, t.LakeFormat())
	}
	return nil
}

// LakeFixesCount reports whether the table is tiered to a lake format that does not support
// changing the bucket count.
func (t *Table) LakeFixesCount() bool {
	format := t.LakeFormat()
	fixesCount := format == "iceberg" || format == "hudi" || format == "lance"
	return t.LakeEnabled() && fixesCount
}

// PropagatesRescale reports whether the lake table must be rescaled first; see
// RescaleTable.Propagated. It returns false for a Paimon table that has no bucket key. Such a table
// has the bucket option -1, and setting a count would change its bucket mode.
func (t *Table) PropagatesRescale() bool {
	return t.LakeEnabled() && t.LakeFormat() == "paimon" && len(t.BucketKeys) > 0
}
