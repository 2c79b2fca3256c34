package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/catalog/internal/serverlist"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/syscmd"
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

// afterStall returns a bucket without its stalled leader, or false if no other replica can take over. That leader also
// leaves the ISR, or its successor would have to wait for it.
func (s *State) afterStall(old catalog.Bucket, c *syscmd.ISRChange) (catalog.Bucket, bool) {
	if c.Stall == syscmd.NoStall {
		return old, false
	}

	b := old
	b.LeaderEpoch++
	canSucceed := func(id catalog.ServerID) bool { return id != old.Leader && s.isRenewing(id) }
	others := serverlist.Filter(old.Replicas, canSucceed)
	if successor, ok := s.chooseSuccessor(&old, others, c.Stall); ok {
		election.DemoteOne(&b.BucketState, old.Leader, election.Absent)
		election.Promote(&b.BucketState, successor)
		return b, true
	}

	// A leader that was elected for its log steps down as if it had crashed, if the other logs can then decide.
	e := s.elector(c.Bucket.Table)
	election.DemoteOne(&b.BucketState, old.Leader, s.statusAfterCrash(old.Leader))
	trial := b
	for _, id := range others {
		trial.Logs = append(trial.Logs, catalog.LogEnd{Server: id})
	}
	_, canElect := e.ChooseByLog(&trial)
	isLastComplete := len(b.ISR) == 0 && !slices.ContainsFunc(b.Eligible, s.isAlive)
	return b, canElect && isLastComplete && len(others) > 0
}

// isRenewing is like isAlive, but excludes a server that has missed a renewal, and has probably crashed.
func (s *State) isRenewing(id catalog.ServerID) bool {
	v, ok := tree.Get(&s.servers, id)
	return ok && s.isAlive(id) && s.cluster.Lease-v.RenewTime < v.TTL/2
}

// chooseSuccessor returns the best complete replica; see isBetterSuccessor.
func (s *State) chooseSuccessor(
	b *catalog.Bucket, others []catalog.ServerID, stall syscmd.Stall,
) (catalog.ServerID, bool) {
	var best *catalog.Server
	for _, id := range others {
		v, _ := tree.Get(&s.servers, id)
		isBetter := best == nil || isBetterSuccessor(v, best)
		if isBetter && election.IsComplete(&b.BucketState, id) {
			best = v
		}
	}
	if best == nil {
		return catalog.NoServer, false
	}

	// If the others cannot commit without the leader, swapping roles rarely helps, and interrupts reads.
	needsLeader := stall == syscmd.StallFollowers && len(others) < int(b.MinISR)
	if needsLeader && s.stalledWithin(best, retryStalled) {
		return catalog.NoServer, false
	}
	return best.ID, true
}

// isBetterSuccessor prefers a server that has space for rows, and then the one that stalled longest ago, so that every
// candidate gets its turn.
func isBetterSuccessor(v, other *catalog.Server) bool {
	if v.Disk.IsFull() != other.Disk.IsFull() {
		return other.Disk.IsFull()
	}
	return v.StallTime < other.StallTime
}

// statusAfterCrash returns the status of a registered server whose unsynced records may be lost.
func (s *State) statusAfterCrash(id catalog.ServerID) election.Status {
	if v, _ := tree.Get(&s.servers, id); v.Storage == catalog.StorageSynced {
		return election.Crashed
	}
	return election.Damaged
}

// reportDamage removes a server's failed replicas from their ISRs.
func (tx *Txn) reportDamage(c syscmd.ReportDamage) (catalog.Result, *catalog.Error) {
	if err := checkReportCount("damaged replicas", len(c.Replicas)); err != nil {
		return catalog.Result{}, err
	}
	if err := tx.checkCaller(c.Server, c.Incarnation); err != nil {
		return catalog.Result{}, err
	}

	edits := tx.editBuckets()
	r := catalog.Result{Buckets: make([]catalog.Code, len(c.Replicas))}
	hasFailedLeader := false
	for i, replica := range c.Replicas {
		b, code := edits.bucket(replica.Bucket)
		if code == catalog.Done {
			code = tx.state.checkDamage(c.Server, replica, &b)
		}
		r.Buckets[i] = code
		if code != catalog.Done {
			continue
		}

		if b.Leader == c.Server {
			hasFailedLeader = true
		}
		e := tx.state.elector(replica.Bucket.Table)
		e.Failed = catalog.Some(c.Server)
		edits.set(replica.Bucket, e.afterDamage(b, c.Server))
	}

	if hasFailedLeader {
		tx.recordStall(c.Server)
	}
	edits.write()
	r.Changed = len(tx.changes) > 0
	return r, nil
}

// checkDamage returns catalog.Done if a report describes a server's current replica of a bucket.
func (s *State) checkDamage(server catalog.ServerID, replica syscmd.DamagedReplica, b *catalog.Bucket) catalog.Code {
	tracksDamage := !s.sharedStorage() && b.Ready && !election.AwaitsRestore(&b.BucketState)
	switch {
	case !slices.Contains(b.Replicas, server):
		return catalog.ErrUnknownTableOrBucket
	case !tracksDamage:
		return catalog.ErrIneligibleReplica
	case replica.AssignmentEpoch != b.AssignmentEpoch:
		return catalog.ErrInvalidUpdateVersion // the replica may have been repaired since
	}
	return catalog.Done
}

// afterDamage returns a bucket after one of its replicas has failed. The caller increments the bucket epoch.
func (e *elector) afterDamage(old catalog.Bucket, id catalog.ServerID) catalog.Bucket {
	b := old
	if old.CanRebuild(id) {
		election.DemoteOne(&b.BucketState, id, election.Wiped)
		b.Degraded = true
	} else {
		election.DemoteOne(&b.BucketState, id, e.state.statusAfterCrash(id))
	}
	b.AssignmentEpoch = b.BucketEpoch + 1 // the leader must not rely on the offset that the replica has reported

	b, elected := e.ReplaceLeader(b)
	if elected || b.Leader != old.Leader {
		b.Yield = false // it was meant for the previous leader
		b.LeaderEpoch++
	}
	return b
}

// reportServer replaces a server's warnings, disk and checkpoint number.
func (tx *Txn) reportServer(c syscmd.ReportServer) (catalog.Result, *catalog.Error) {
	if n := len(c.Warnings); n > syscmd.MaxWarnings {
		return catalog.Result{}, rejectLimit(catalog.ErrInvalidArgument, syscmd.MaxWarnings, uint64(n),
			"a status has %d warnings, limit %d", n, syscmd.MaxWarnings)
	}
	for _, warning := range c.Warnings {
		if err := checkString("warning", warning, syscmd.MaxWarningBytes); err != nil {
			return catalog.Result{}, err
		}
	}
	if err := checkDisk(c.Disk); err != nil {
		return catalog.Result{}, err
	}
	if err := tx.checkCaller(c.Server, c.Incarnation); err != nil {
		return catalog.Result{}, err
	}

	old, _ := tree.Get(&tx.state.servers, c.Server)
	v := *old
	v.Warnings = c.Warnings
	v.Disk = c.Disk
	v.Checkpoint = max(old.Checkpoint, c.Checkpoint)
	growth := sizeOf(&v) - sizeOf(old)
	if err := tx.state.orReserve(tx.state.checkQuota("", growth), serverReserve, v.Owner, growth); err != nil {
		return catalog.Result{}, err
	}

	// Like a renewal, a routine report produces no event.
	isRoutine := slices.Equal(old.Warnings, v.Warnings) && old.Disk.Level == v.Disk.Level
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
