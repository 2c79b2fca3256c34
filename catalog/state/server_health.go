package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// A lease only shows that a tablet server's process runs. This file handles servers that keep their lease, but
// cannot commit or have a damaged replica. As in Kafka's KIP-501, a leader that may be at fault does not evict
// its followers.

// These durations are multiples of the server's TTL.
const (
	// firstBackoff is how long leadership stays away from a server after its first stall.
	firstBackoff = 6
	// maxStalls limits how often that time doubles.
	maxStalls = 7
	// forgetStalls is the time without a stall after which the count starts again.
	forgetStalls = firstBackoff << maxStalls
	// retryStalled is how soon a stalled server is tried again, in a bucket that needs all of its live replicas.
	retryStalled = 3
)

// stalledWithin reports whether a server has stalled in the given number of TTLs.
func (s *State) stalledWithin(v *catalog.Server, ttls catalog.Millis) bool {
	return v.Stalls > 0 && s.cluster.Lease-v.StallTime < ttls*v.TTL
}

// isBackingOff reports whether a server should only lead if no other one can.
func (s *State) isBackingOff(v *catalog.Server) bool {
	return v.Stalls > 0 && s.stalledWithin(v, firstBackoff<<(v.Stalls-1))
}

// isDependable is like isAlive, but excludes servers that are backing off.
func (s *State) isDependable(id catalog.ServerID) bool {
	v, ok := tree.Get(&s.servers, id)
	return ok && v.Live && !v.ShuttingDown && !s.isBackingOff(v)
}

func (tx *Txn) recordStall(id catalog.ServerID) {
	s := &tx.state
	old, _ := tree.Get(&s.servers, id)
	v := *old
	switch {
	case !s.stalledWithin(old, forgetStalls):
		v.Stalls = 1
	case !s.isBackingOff(old): // otherwise, these are more buckets of the same stall
		v.Stalls = min(old.Stalls+1, maxStalls)
	}

	v.StallTime = s.cluster.Lease
	v.Revision = tx.rev
	tx.putServer(old, &v, false)
}

// chooseSuccessor returns the replica that should replace a stalled leader. It prefers the one that stalled
// longest ago, so that every candidate gets its turn.
func (s *State) chooseSuccessor(b *catalog.Bucket, stall catalog.Stall) (catalog.ServerID, bool) {
	if stall == catalog.NoStall {
		return catalog.NoServer, false
	}

	var best *catalog.Server
	others := 0
	for _, id := range b.Replicas {
		if id == b.Leader || !s.isAlive(id) {
			continue
		}
		v, _ := tree.Get(&s.servers, id)
		if s.cluster.Lease-v.RenewTime >= v.TTL/2 {
			continue // it has missed a renewal, and has probably crashed
		}

		others++
		isBetter := best == nil || v.StallTime < best.StallTime
		if isBetter && isComplete(&b.BucketState, id) {
			best = v
		}
	}
	if best == nil {
		return catalog.NoServer, false
	}

	// If the others cannot commit without the leader, swapping roles rarely helps, and interrupts reads.
	needsLeader := stall == catalog.StallFollowers && others < int(b.MinISR)
	if needsLeader && s.stalledWithin(best, retryStalled) {
		return catalog.NoServer, false
	}
	return best.ID, true
}

// handOver replaces a stalled leader. It also leaves the ISR, or its successor would have to wait for it.
func handOver(b *catalog.Bucket, successor catalog.ServerID) {
	demote(&b.BucketState, []catalog.ServerID{b.Leader}, func(catalog.ServerID) serverStatus { return absent })
	promote(&b.BucketState, successor)
	b.LeaderEpoch++
}

// afterDamage returns a bucket after one of its replicas has failed. The caller increments the bucket epoch.
func (e *elector) afterDamage(old catalog.Bucket, id catalog.ServerID) catalog.Bucket {
	status := damaged
	if old.CanRebuild(id) {
		status = wiped
	}

	b := old
	demote(&b.BucketState, []catalog.ServerID{id}, func(catalog.ServerID) serverStatus { return status })
	b.Degraded = true
	b.AssignmentEpoch = b.BucketEpoch + 1 // the leader must not rely on the offset that the replica has reported

	b, elected := e.replaceLeader(b)
	if elected || b.Leader != old.Leader {
		b.LeaderEpoch++
	}
	return b
}

// reportStatus replaces a server's warnings and checkpoint number.
func (tx *Txn) reportStatus(c catalog.ReportLogs) (catalog.Result, *catalog.Error) {
	if len(c.Logs) > 0 || c.Inventory {
		return catalog.Result{}, reject(catalog.ErrInvalidArgument, "a status cannot have log reports or an inventory")
	}
	if n := len(c.Warnings); n > catalog.MaxWarnings {
		return catalog.Result{}, rejectLimit(catalog.ErrInvalidArgument, catalog.MaxWarnings, uint64(n),
			"a status has %d warnings, limit %d", n, catalog.MaxWarnings)
	}
	for _, warning := range c.Warnings {
		if err := checkString("warning", warning, catalog.MaxWarningBytes); err != nil {
			return catalog.Result{}, err
		}
	}
	if err := tx.checkCaller(c.Server, c.Incarnation); err != nil {
		return catalog.Result{}, err
	}

	old, _ := tree.Get(&tx.state.servers, c.Server)
	v := *old
	v.Warnings = c.Warnings
	v.Checkpoint = max(old.Checkpoint, c.Checkpoint)
	growth := sizeOf(&v) - sizeOf(old)
	if err := tx.state.orReserve(tx.state.checkQuota("", growth), serverReserve, v.Owner, growth); err != nil {
		return catalog.Result{}, err
	}

	isRoutine := slices.Equal(old.Warnings, v.Warnings) // like a renewal, it produces no event
	if !isRoutine {
		v.Revision = tx.rev
	}
	tx.putServer(old, &v, isRoutine)
	return catalog.Result{Changed: true}, nil
}

// ServersWithWarnings counts the tablet servers that have reported warnings. It visits every server.
func (s *State) ServersWithWarnings() (n int) {
	for v := range s.Servers() {
		if len(v.Warnings) > 0 {
			n++
		}
	}
	return n
}
