package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/catalog/internal/serverlist"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/syscmd"
)

// adjustISR applies an AdjustISR command. It also completes each rebalance move whose new replicas
// are now in sync, and starts the next moves.
func (tx *Txn) adjustISR(c syscmd.AdjustISR) (catalog.Result, *catalog.Error) {
	if n := len(c.Changes); n < 1 || n > catalog.MaxBucketChanges {
		return catalog.Result{}, rejectLimit(catalog.ErrInvalidArgument, catalog.MaxBucketChanges, uint64(n),
			"request has %d ISR changes, want 1..%d", n, catalog.MaxBucketChanges)
	}
	if err := tx.checkCaller(c.Server, c.Incarnation); err != nil {
		return catalog.Result{}, err
	}

	r := catalog.Result{Buckets: make([]catalog.Code, len(c.Changes))}
	edits := tx.editBuckets()
	hasStalled := false
	for i := range c.Changes {
		ch := &c.Changes[i]
		b, code := edits.bucket(ch.Bucket)
		if code == catalog.Done {
			code = tx.checkISR(c.Server, ch, &b)
		}
		r.Buckets[i] = code
		if code != catalog.Done {
			continue
		}

		if next, ok := tx.state.afterStall(b, ch); ok {
			b = next
			hasStalled = true
		} else {
			changeISR(&b, ch)
			tx.state.followMinISR(ch.Bucket.Table, &b)
			if ch.Resign {
				b = tx.resign(ch.Bucket, b)
			}
		}
		edits.set(ch.Bucket, b)
	}

	if hasStalled {
		tx.recordStall(c.Server)
	}

	tx.finishMoves(edits.write())
	r.Changed = len(tx.changes) > 0
	return r, nil
}

// changeISR applies a valid change. The replicas that it removes stay eligible if the new ISR is
// too small to commit anything.
func changeISR(b *catalog.Bucket, c *syscmd.ISRChange) {
	outside := func(id catalog.ServerID) bool { return !slices.Contains(c.ISR, id) }
	b.Eligible = serverlist.Filter(slices.Concat(b.Eligible, b.ISR), outside)
	b.Suspect = serverlist.Filter(b.Suspect, outside)
	b.ISR = c.ISR
	if len(b.ISR) >= int(b.MinISR) {
		b.Degraded = len(b.ISR) < len(b.Replicas)
	}

	election.Normalize(&b.BucketState)
}

// checkISR runs the same checks as Fluss, in the same order, and then checks the incarnations.
// Unlike Fluss, it accepts changes from a leader that is draining. Otherwise, no replica could join
// the ISR and take over from that leader.
func (tx *Txn) checkISR(server catalog.ServerID, c *syscmd.ISRChange, b *catalog.Bucket) catalog.Code {
	switch {
	case c.Stall > syscmd.StallStorage:
		return catalog.ErrInvalidArgument
	case c.LeaderEpoch > b.LeaderEpoch || c.BucketEpoch > b.BucketEpoch || c.Coordinator > tx.state.cluster.Coordinator:
		return catalog.ErrInvalidCoordinator
	case c.LeaderEpoch < b.LeaderEpoch:
		return catalog.ErrFencedLeaderEpoch
	case c.BucketEpoch < b.BucketEpoch:
		return catalog.ErrInvalidUpdateVersion
	case b.Leader != server:
		return catalog.ErrFencedLeaderEpoch
	case !slices.Contains(c.ISR, b.Leader) || hasDuplicates(c.ISR):
		return catalog.ErrIneligibleReplica
	case slices.ContainsFunc(c.ISR, func(id catalog.ServerID) bool { return id != b.Leader && !tx.state.isAlive(id) }):
		return catalog.ErrIneligibleReplica
	case !allIn(c.ISR, b.Replicas):
		return catalog.ErrFencedLeaderEpoch
	case len(c.Added) > len(c.ISR):
		return catalog.ErrIneligibleReplica
	}

	// A follower that has registered again since it caught up may have lost its records (KIP-903).
	for _, id := range c.ISR {
		v, _ := tree.Get(&tx.state.servers, id)
		if !slices.Contains(b.ISR, id) && !slices.Contains(c.Added, catalog.Lease{ID: id, Incarnation: v.Incarnation}) {
			return catalog.ErrIneligibleReplica
		}
	}
	return catalog.Done
}

func hasDuplicates(ids []catalog.ServerID) bool {
	if len(ids) > 16 { // the scan below is quadratic
		sorted := slices.Clone(ids)
		slices.Sort(sorted)
		return len(slices.Compact(sorted)) < len(ids)
	}
	for i, id := range ids {
		if slices.Contains(ids[:i], id) {
			return true
		}
	}
	return false
}
