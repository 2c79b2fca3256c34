package state

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/syscmd"
)

// isOrphan reports whether the cluster lacks the table or partition of a report's replica with the given index. An ID
// alone does not identify it, because a cluster that has gone back issues IDs again.
func (s *State) isOrphan(report *syscmd.ReportUnassigned, i int) bool {
	ref := report.Replicas[i]
	if !s.hasObject(ref) {
		return true
	}
	if i >= len(report.Creations) || report.Creations[i] == 0 {
		return false
	}

	creation, isKnown := s.creationOf(ref)
	return isKnown && creation != report.Creations[i]
}

// creationOf returns the fingerprint of a bucket's partition or unpartitioned table, if that has a row.
func (s *State) creationOf(ref catalog.BucketRef) (creation uint64, isKnown bool) {
	if ref.Partition.Set {
		p, ok := tree.Get(&s.partIDs, ref.Partition.V)
		if !ok {
			return 0, false
		}
		return syscmd.CreationOf(nil, p), true
	}

	t, ok := tree.Get(&s.tableIDs, ref.Table)
	if !ok {
		return 0, false
	}
	return syscmd.CreationOf(t, nil), true
}

// isSameTable reports whether two tables with the same ID stem from the same creation. After a rollback, different ones
// can even have the same CreateRevision.
func isSameTable(a, b *catalog.Table) bool {
	return syscmd.CreationOf(a, nil) == syscmd.CreationOf(b, nil)
}

// isSamePartition is like isSameTable.
func isSamePartition(a, b *catalog.Partition) bool {
	return syscmd.CreationOf(nil, a) == syscmd.CreationOf(nil, b)
}
