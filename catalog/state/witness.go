package state

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/internal/syscmd"
)

// Tablet servers are witnesses of the cluster's history. The invariant is that a server's storage never records a
// higher revision than Server.Seen, because the server acknowledges a revision before it stores it.
//
// Only that server raises the number. A higher one on its storage therefore proves that the state went back, however
// far the cluster has advanced since. A restore that does not rely on the replaced state starts the numbers again.

// maxLostRevisions keeps a wrong report from exhausting the numbers that a restore skips. It is the allowance for ten
// years.
const maxLostRevisions = 10 * 365 * 86_400_000 * idsPerMilli

// seenBy returns the highest revision that a server's storage may have recorded.
func (s *State) seenBy(id catalog.ServerID) catalog.Revision {
	if v, ok := tree.Get(&s.servers, id); ok {
		return v.Seen
	}
	return s.cluster.SeenFloor
}

// checkSeen rejects a stored revision that violates the invariant.
func (s *State) checkSeen(id catalog.ServerID, stored catalog.Revision) *catalog.Error {
	if stored > s.seenBy(id) {
		return rolledBack(catalog.RollbackEvidence{Server: id, Seen: stored})
	}
	return nil
}

// hasForgotten reports whether a snapshot proves, as its servers would, that s went back.
func (s *State) hasForgotten(snapshot *State) bool {
	for v := range snapshot.Servers() {
		if v.Seen > s.seenBy(v.ID) {
			return true
		}
	}
	return false
}

// retireWitness keeps the invariant for a server whose record is deleted.
func (tx *Txn) retireWitness(v *catalog.Server) {
	cl := &tx.state.cluster
	cl.SeenFloor = max(cl.SeenFloor, v.Seen)
}

func (tx *Txn) ackFeed(c syscmd.AckFeed) (catalog.Result, *catalog.Error) {
	// A state that went back may not know the caller's incarnation either, so the evidence comes first.
	if err := tx.state.checkSeen(c.Server, c.Previous); err != nil {
		return catalog.Result{}, err
	}
	if err := tx.checkCaller(c.Server, c.Incarnation); err != nil {
		return catalog.Result{}, err
	}
	if c.Seen > tx.state.revision {
		return catalog.Result{}, rejectLimit(catalog.ErrInvalidArgument, uint64(tx.state.revision), uint64(c.Seen),
			"tablet server %d acknowledges revision %d, but the cluster is at revision %d; register again",
			c.Server, c.Seen, tx.state.revision)
	}

	old, _ := tree.Get(&tx.state.servers, c.Server)
	if c.Seen <= old.Seen {
		return catalog.Result{}, nil
	}

	v := *old
	v.Seen = c.Seen
	known := tx.poolKnown
	tx.putServer(old, &v, true)
	tx.poolKnown = known // as for a renewal
	return catalog.Result{Changed: true}, nil
}

func (tx *Txn) reportRollback(c syscmd.ReportRollback) (catalog.Result, *catalog.Error) {
	if c.Server < 0 {
		return catalog.Result{}, reject(catalog.ErrInvalidArgument, "tablet server ID %d must not be negative", c.Server)
	}

	cl := &tx.state.cluster
	isEvidence := c.ClusterID == cl.ID && c.Seen > tx.state.seenBy(c.Server)
	if !isEvidence || c.Seen <= cl.Rollback.Seen {
		return catalog.Result{}, nil
	}
	if limit := tx.state.revision + maxLostRevisions; c.Seen > limit {
		return catalog.Result{}, rejectLimit(catalog.ErrInvalidArgument, uint64(limit), uint64(c.Seen),
			"tablet server %d has seen revision %d, want at most %d; check its storage, or restore a newer backup",
			c.Server, c.Seen, limit)
	}

	before := tx.clusterRow()
	cl.Rollback = catalog.RollbackEvidence{Server: c.Server, Seen: c.Seen, Reporter: tx.actor}
	tx.recordChange(before, tx.clusterRow())
	return catalog.Result{Changed: true}, nil
}

// IsRolledBack reports whether a tablet server has proved that the state went back; see [catalog.RollbackEvidence].
func (s *State) IsRolledBack() bool { return s.cluster.Rollback.Seen != 0 }

// RollbackError describes the reported rollback and the next step. It returns nil if there is none.
func (s *State) RollbackError() *catalog.Error {
	if !s.IsRolledBack() {
		return nil
	}
	return rolledBack(s.cluster.Rollback)
}

// CheckNotRolledBack returns the RollbackError if cmd could issue an ID or an epoch that the lost state has issued too,
// or act on outdated placements.
func (s *State) CheckNotRolledBack(cmd catalog.Command) *catalog.Error {
	kind := cmd.Kind()
	if hasFlag(kind, waitsForRestore) && kind != opcode.ReportRollback {
		return s.RollbackError()
	}
	return nil
}

func rolledBack(r catalog.RollbackEvidence) *catalog.Error {
	var source string
	if r.Reporter != "" {
		source = ", according to principal " + r.Reporter
	}
	return withReason(reject(catalog.ErrInvalidCoordinator,
		"the cluster's state went back%s: tablet server %d has seen revision %d, which the cluster does not remember; "+
			"run 'stave recover', after which tablet servers resume by themselves",
		source, r.Server, r.Seen), catalog.ReasonRolledBack)
}
