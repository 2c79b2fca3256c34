package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// A leader serves reads without consulting anyone for as long as its lease is valid. One rule therefore covers every
// change that the cluster plans, whether for a preferred leader, a move or a drain:
//
//	A leader whose lease is valid keeps its bucket until it has confirmed that it stopped serving.
//
// Such a change only sets Yield, and takes place when the leader resigns. A leader also confirms that it stopped by
// reporting a stall or a damaged replica, or by shutting down. The exceptions are explicit: an operator elects a named
// replica, or the server has registered without catalog.RegisterServer.Resigns.

// mustAwait reports whether a bucket's leader, which may be NoServer, could still be serving it.
func (e *elector) mustAwait(leader catalog.ServerID) bool {
	v, ok := tree.Get(&e.servers, leader)
	return ok && v.Live && v.Resigns && !e.hasResigned
}

// afterResignation returns an elector for a bucket whose leader has stopped serving it.
func (e *elector) afterResignation() *elector {
	next := *e
	next.hasResigned = true
	return &next
}

// passLeadership makes an ISR member the leader, or requests that the current leader resign first. The caller
// increments the epochs.
func (e *elector) passLeadership(b *catalog.BucketState, to catalog.ServerID) {
	switch {
	case to == b.Leader:
	case e.mustAwait(b.Leader):
		b.Yield = true
	default:
		promote(b, to)
	}
}

// resign returns a bucket after its leader has resigned. The first live replica in the ISR takes over, which can be
// that leader itself if its successor has failed in the meantime. The caller increments the bucket epoch.
func (tx *Txn) resign(ref catalog.BucketRef, old catalog.Bucket) catalog.Bucket {
	e := new(tx.state.elector(ref.Table)).afterResignation()
	b := old
	b.Yield = false

	if !e.isAlive(b.Leader) { // it is draining
		b, _ = e.replaceLeader(b)
	} else if successor, ok := chooseFromISR(b.Replicas, b.ISR, e.isAlive); ok {
		e.passLeadership(&b.BucketState, successor)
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
