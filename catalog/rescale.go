package catalog

// LayoutEntry is an entry in a table's layout history.
type LayoutEntry struct {
	Epoch Epoch
	// Buckets is the table's bucket count from this epoch on.
	Buckets    int32
	Revision   Revision
	UpdateTime Millis
	// PartitionBuckets is not 0 if the epoch was started for partitions with this count of their own, because they were
	// created with it or resharded to it.
	PartitionBuckets int32 `since:"1"`
	// Estimate is set if the leader has rescaled the table for its [SizeTarget].
	Estimate SizeEstimate `since:"1"`
	// Actor is the principal that requested the change, or the client's host if the cluster has no certificates. It is
	// empty for a change that the leader has decided.
	Actor string `since:"1"`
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
// table's layout epoch. Existing partitions keep their counts; see [ReshardTable]. If Buckets equals the current count,
// the layout does not change. Result.BucketCount and Result.LayoutEpoch are the layout afterward.
//
// If [Table.PropagatesRescale] is true, the lake table stores the count too, and a rescale takes steps:
//
//  1. Send [RescalePrepare].
//  2. Write the count of Result.PendingRescale to the lake table.
//  3. Send [RescaleConfirm] with that count and its token, or [RescaleFail] if the write failed.
//  4. If Result.PendingRescale is still set, continue at step 2. Another caller has interfered.
//
// Any caller can finish a rescale by starting at step 2 with Table.PendingRescale, or cancel it by preparing the
// table's current count. client.Client.Rescale and its related methods run these steps.
//
// A lake table belongs to a path, and outlives a table that is dropped. Step 3 therefore counts against the table that
// has the path now, even if TableID is outdated. It then confirms nothing, and Result.Table differs from TableID. A table
// also starts with a pending rescale if a dropped table with its path has issued a token.
type RescaleTable struct {
	Table   string
	TableID Opt[TableID]
	Buckets int32
	// ExpectedEpoch is checked by RescaleCommit and RescalePrepare.
	ExpectedEpoch Opt[Epoch]
	Step          RescaleStep
	// Token is the PendingRescale.Token that RescaleConfirm refers to.
	Token Revision
	// Estimate is set if the leader proposed the command for the table's [SizeTarget]. Leave it zero.
	Estimate SizeEstimate `since:"1"`
}

// RescaleStep selects what a RescaleTable command does.
type RescaleStep uint8

// Steps of a rescale.
const (
	// RescaleCommit rescales a table in one command. It fails with ReasonLakeNotRescaled if the lake table must be
	// changed too.
	RescaleCommit RescaleStep = iota
	// RescalePrepare checks the count and the quota, and records a pending rescale. It replaces a pending rescale to
	// another count. If there is no lake table to change, it is the same as RescaleCommit.
	RescalePrepare
	// RescaleConfirm reports that Buckets was written to the lake table. It commits the pending rescale if the token
	// and the count are current, whatever the quota and the limits are by then. Otherwise, it is like RescaleFail.
	RescaleConfirm
	// RescaleFail reports that Buckets may have been written to the lake table. If that is not the count that the lake
	// table should have, a rescale to the right count becomes pending with a new token.
	RescaleFail
)

// PendingRescale records that a lake table may not have the bucket count of its table. The zero value means that
// no rescale is pending.
type PendingRescale struct {
	// Buckets is the count to write to the lake table. It is the table's current count if a rescale is being canceled
	// or repaired.
	Buckets int32
	// Token is a fencing token, which increases with each pending rescale. Store it in the lake table together with the
	// count, and neither write nor confirm if the lake table has a higher token.
	Token Revision
}

// IsZero reports whether no rescale is pending.
func (p PendingRescale) IsZero() bool { return p == PendingRescale{} }

// PropagatesRescale reports whether the lake table must be rescaled too; see
// [RescaleTable]. It returns false for a Paimon table that has no bucket key. Such a table
// has the bucket option -1, and setting a count would change its bucket mode.
func (t *Table) PropagatesRescale() bool {
	return t.LakeEnabled() && t.LakeFormat() == "paimon" && len(t.BucketKeys) > 0
}
