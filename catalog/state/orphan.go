package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/syscmd"
)

// reportUnassigned records which of a server's unassigned replicas are orphans. A replica of an existing table or
// partition never is, because a recovery may still find that the bucket was moved there.
func (tx *Txn) reportUnassigned(c syscmd.ReportUnassigned) (catalog.Result, *catalog.Error) {
	if n := len(c.Replicas); n > catalog.MaxBucketChanges {
		return catalog.Result{}, rejectLimit(catalog.ErrInvalidArgument, catalog.MaxBucketChanges, uint64(n),
			"request has %d unassigned replicas, limit %d", n, catalog.MaxBucketChanges)
	}
	if err := tx.checkCaller(c.Server, c.Incarnation); err != nil {
		return catalog.Result{}, err
	}

	if source, ok := tx.state.firstUndecided(); ok {
		return catalog.Result{}, undecidedError(source)
	}

	var orphans []catalog.BucketRef
	for i, ref := range c.Replicas {
		tx.addWork(readRowWork)
		if len(orphans) < syscmd.MaxOrphans && tx.state.isOrphan(&c, i) {
			orphans = append(orphans, ref)
		}
	}

	old, _ := tree.Get(&tx.state.servers, c.Server)
	if slices.Equal(old.Orphans, orphans) {
		return catalog.Result{}, nil
	}

	v := *old
	v.Orphans = orphans
	v.Revision = tx.rev
	tx.putServer(old, &v, false)
	return catalog.Result{Changed: true}, nil
}

// hasObject reports whether a bucket's partition or unpartitioned table exists, or its rows are being kept.
func (s *State) hasObject(ref catalog.BucketRef) bool {
	if s.removalOf(ref.Object()).IsKept() {
		return true
	}
	if ref.Partition.Set {
		return tree.Has(&s.partIDs, ref.Partition.V)
	}
	return tree.Has(&s.tableIDs, ref.Table)
}

// ServersWithOrphans counts the tablet servers that have reported orphaned replicas. It visits every server.
func (s *State) ServersWithOrphans() (n int) {
	if _, ok := s.firstUndecided(); ok {
		return 0 // the reports may have the successors
	}

	for v := range s.Servers() {
		if len(v.Orphans) > 0 {
			n++
		}
	}
	return n
}
