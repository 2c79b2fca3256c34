package state

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tablerules"
)

// This file has the limits within which the leader rescales a table for its catalog.SizeTarget.

// LakeFixesCount reports whether a table's lake format prevents every rescale.
func LakeFixesCount(t *catalog.Table) bool { return tablerules.LakeFixesCount(t) }

// MaxBuckets returns the highest count with which a table's limits allow a partition or a successor to be created.
func (s *State) MaxBuckets(t *catalog.Table) int32 {
	limits := s.Limits(t.Database())
	placeable := limits.Replicas / uint32(max(t.Replication, 1))
	return int32(max(min(limits.Buckets, placeable), 1))
}

// HasRoomForRescale reports whether the quotas allow a rescale, and then a partition with the new count.
func (s *State) HasRoomForRescale(t *catalog.Table, buckets int32) bool {
	const typicalName = "2006-01-02-15"
	replicas := uint64(buckets) * uint64(t.Replication)
	bytes := layoutEntryBytes + partitionSize(typicalName) + placementSize(int(buckets), replicas)
	return s.checkQuota(t.Database(), bytes) == nil
}

// checkSizeTarget rejects a count outside the table's range, and a decision of the leader that an operator has overtaken.
func checkSizeTarget(t *catalog.Table, c catalog.RescaleTable) *catalog.Error {
	target, _ := t.SizeTarget()
	stillApplies := t.AutoPartitioned() && target.Bytes == c.Estimate.TargetBytes
	if !c.Estimate.IsZero() && !stillApplies {
		return conflict(uint64(t.Epoch), "the target or the schedule of table %s has changed since the estimate", t.Path)
	}
	return tablerules.CheckTargetRange(t, c.Buckets)
}
