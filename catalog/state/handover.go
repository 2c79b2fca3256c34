package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/election"
)

// This file applies the rule by which a leader hands over its bucket; see election.Elector.PassLeadership.

// afterResignation returns an elector for a bucket whose leader has stopped serving it.
func (e *elector) afterResignation() *elector {
	next := *e
	next.HasResigned = true
	return &next
}

// resign returns a bucket after its leader has resigned. The first live replica in the ISR takes over, which can be
// that leader itself if its successor has failed in the meantime. The caller increments the bucket epoch.
func (tx *Txn) resign(ref catalog.BucketRef, old catalog.Bucket) catalog.Bucket {
	e := new(tx.state.elector(ref.Table)).afterResignation()
	b := old
	b.Yield = false

	if !e.state.isAlive(b.Leader) { // it is draining
		b, _ = e.ReplaceLeader(b)
	} else if successor, ok := election.ChooseFromISR(b.Replicas, b.ISR, e.state.isAlive); ok {
		e.PassLeadership(&b.BucketState, successor)
	}

	if b.Leader != old.Leader {
		b.LeaderEpoch++
	}
	tx.settleStandIn(e, ref, &old, &b)
	return b
}

// isMoving reports whether a bucket has both the old and the new replicas of a move.
func (s *State) isMoving(ref catalog.BucketRef, replicas []catalog.ServerID) bool {
	r := s.runningRebalance()
	if r == nil {
		return false
	}

	m, ok := findMove(r, ref)
	return ok && moveInProgress(m, replicas) && !slices.Equal(replicas, m.To)
}
