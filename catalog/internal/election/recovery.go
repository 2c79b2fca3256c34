package election

import (
	"cmp"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/serverlist"
)

// Recovery is the last choice in an election; see election.go. If no live replica is known to be complete,
// the replicas report the ends of their logs, and the most recent log wins. That is safe once a complete log
// is among the reports, because a log that is at least as recent as a complete one is also complete.

// ChooseByLog returns the leader for a bucket that has no live complete replica. It returns false if the
// bucket must wait for more reports, for a server or for an operator.
func (e *Elector) ChooseByLog(b *catalog.Bucket) (catalog.ServerID, bool) {
	if NeedsOperator(b) {
		return catalog.NoServer, false
	}

	// A lone suspect has no log to be compared with. After a restore or an undrop, it must report anyway, because
	// the bucket may have been moved, resharded or deleted in a time that the cluster has forgotten.
	suspect := b.Suspect[0]
	registered := serverlist.Filter(b.Replicas, e.isRegistered)
	alone := len(registered) == 1 && registered[0] == suspect
	if alone && !HasReturned(&b.BucketState) {
		return suspect, e.isAlive(suspect)
	}

	mayStillLead := func(id catalog.ServerID) bool { return e.MayStillLead(b, id) }
	awaitsOldLeader := slices.ContainsFunc(e.MissingReports(b), mayStillLead)
	candidates := e.withoutDrainingLogs(*b)
	if awaitsOldLeader || !e.hasEnoughReports(&candidates) {
		return catalog.NoServer, false
	}
	return mostRecentLog(&candidates).Server, true
}

// MayStillLead reports whether a server may have led an undropped bucket, and missed the drop. The leader was in the
// ISR, so it is a suspect. Only a report of its log or of its damage shows that it has stopped serving.
func (e *Elector) MayStillLead(b *catalog.Bucket, id catalog.ServerID) bool {
	mayHaveLed := b.Recovery == catalog.RecoverUndropped && slices.Contains(b.Suspect, id)
	hasStopped := !e.hasLease(id) || e.Failed == catalog.Some(id)
	return mayHaveLed && !hasStopped
}

// withoutDrainingLogs returns a bucket without the reports of draining servers. Their logs cannot win, so they must not
// count as evidence either.
func (e *Elector) withoutDrainingLogs(b catalog.Bucket) catalog.Bucket {
	isDraining := func(l catalog.LogEnd) bool { return e.hasLease(l.Server) && !e.isAlive(l.Server) }
	b.Logs = slices.DeleteFunc(slices.Clone(b.Logs), isDraining)
	return b
}

// hasEnoughReports reports whether the reported logs satisfy the bucket's Recovery condition.
func (e *Elector) hasEnoughReports(b *catalog.Bucket) bool {
	// A replica that is not a suspect may have been behind all along.
	hasReported := func(id catalog.ServerID) bool { return IndexOfReport(&b.BucketState, id) >= 0 }
	if !slices.ContainsFunc(b.Suspect, hasReported) {
		return false
	}

	// A suspect that synced its writes is still complete, unless its disk lied. Other logs can make up for
	// that. Waiting for MinISR of them costs nothing, because fewer replicas could not commit anyway.
	//
	// In a degraded bucket, only other holders can make up for it. Otherwise, an old copy of one directory would win
	// against a replica that was behind.
	witnesses := len(serverlist.Filter(b.Suspect, hasReported))
	hasWitnesses := !b.Degraded || witnesses >= min(int(b.MinISR), CountHolders(&b.BucketState))
	hasQuorum := len(b.Logs) >= int(b.MinISR) && hasWitnesses
	trustsQuorum := b.Recovery == catalog.RecoverQuorum || b.Recovery == catalog.RecoverUndropped
	if hasQuorum && trustsQuorum {
		return true
	}

	// Otherwise, any replica may have the only copy of a record.
	return len(e.MissingReports(b)) == 0
}

// NeedsOperator reports whether nothing shows that any log of a bucket without a complete replica has all rows.
func NeedsOperator(b *catalog.Bucket) bool {
	return len(b.Suspect) == 0 || b.Recovery == catalog.RecoverManual || MayHaveLostISR(b)
}

// HasReturned reports whether a bucket has not been writable since a restore or an undrop brought it back.
func HasReturned(s *catalog.BucketState) bool {
	return s.Recovery == catalog.RecoverRestored || s.Recovery == catalog.RecoverUndropped
}

// RequireOperator takes the leader from a bucket, and keeps it from electing another one. The caller increments the
// epochs.
func RequireOperator(b *catalog.Bucket) {
	Demote(&b.BucketState, b.Replicas, func(catalog.ServerID) Status { return Crashed })
	b.Yield = false
	b.Recovery = catalog.RecoverManual
}

// mostRecentLog returns the reported log with the highest last epoch, and then the highest end offset.
func mostRecentLog(b *catalog.Bucket) catalog.LogEnd {
	return slices.MaxFunc(b.Logs, func(x, y catalog.LogEnd) int {
		if x.Epoch != y.Epoch {
			return cmp.Compare(x.Epoch, y.Epoch)
		}
		if x.Offset != y.Offset {
			return cmp.Compare(x.Offset, y.Offset)
		}
		// Among equal logs, the earlier replica wins.
		return cmp.Compare(slices.Index(b.Replicas, y.Server), slices.Index(b.Replicas, x.Server))
	})
}

// IndexOfReport returns the index of a server's entry in Logs, or -1.
func IndexOfReport(s *catalog.BucketState, id catalog.ServerID) int {
	return slices.IndexFunc(s.Logs, func(l catalog.LogEnd) bool { return l.Server == id })
}

// MayHaveLostISR reports whether a restored bucket has lost so many directories that they could have been
// its whole ISR.
func MayHaveLostISR(b *catalog.Bucket) bool {
	lost := len(b.Replicas) - CountHolders(&b.BucketState)
	return b.Recovery == catalog.RecoverRestored && lost >= int(b.MinISR)
}

// AwaitsRestore reports whether the replica list may be outdated, in which case it must not change.
func AwaitsRestore(s *catalog.BucketState) bool {
	mayBeOutdated := s.Recovery == catalog.RecoverRestored || s.Recovery == catalog.RecoverManual
	return mayBeOutdated && s.Leader == catalog.NoServer
}

// MissingReports returns the replicas that are expected to report their logs and have not done so. A
// suspect may be unregistered if it joined the cluster after the snapshot that was restored.
func (e *Elector) MissingReports(b *catalog.Bucket) []catalog.ServerID {
	return serverlist.Filter(b.Replicas, func(id catalog.ServerID) bool {
		if IndexOfReport(&b.BucketState, id) >= 0 {
			return false
		}
		return e.isRegistered(id) || slices.Contains(b.Suspect, id)
	})
}
