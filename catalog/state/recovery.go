package state

import (
	"cmp"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// Recovery is the last choice in an election; see election.go. If no live replica is known to be complete,
// the replicas report the ends of their logs, and the most recent log wins. That is safe once a complete log
// is among the reports, because a log that is at least as recent as a complete one is also complete.

// chooseByLog returns the leader for a bucket that has no live complete replica. It returns false if the
// bucket must wait for more reports, for a server or for an operator.
func (e *elector) chooseByLog(b *catalog.Bucket) (catalog.ServerID, bool) {
	// In these cases, nothing shows that any of the logs was ever complete.
	if len(b.Suspect) == 0 || mayHaveLostISR(b) {
		return catalog.NoServer, false
	}

	// A lone suspect has no log to be compared with. After a restore, it must report anyway, because the
	// report may show that the bucket has moved.
	suspect := b.Suspect[0]
	registered := filter(b.Replicas, e.isRegistered)
	alone := len(registered) == 1 && registered[0] == suspect
	if alone && b.Recovery != catalog.RecoverRestored {
		return suspect, e.isAlive(suspect)
	}

	if !e.hasEnoughReports(b) {
		return catalog.NoServer, false
	}
	return mostRecentLog(b).Server, true
}

// hasEnoughReports reports whether the reported logs satisfy the bucket's Recovery condition.
func (e *elector) hasEnoughReports(b *catalog.Bucket) bool {
	// A replica that is not a suspect may have been behind all along.
	hasReported := func(id catalog.ServerID) bool { return indexOfReport(&b.BucketState, id) >= 0 }
	if !slices.ContainsFunc(b.Suspect, hasReported) {
		return false
	}

	// A suspect that synced its writes is still complete, unless its disk lied. Other logs can make up for
	// that. Waiting for MinISR of them costs nothing, because fewer replicas could not commit anyway.
	//
	// In a degraded bucket, only other holders can make up for it. Otherwise, an old copy of one directory would win
	// against a replica that was behind.
	witnesses := len(filter(b.Suspect, hasReported))
	hasWitnesses := !b.Degraded || witnesses >= min(int(b.MinISR), countHolders(&b.BucketState))
	if b.Recovery == catalog.RecoverQuorum && len(b.Logs) >= int(b.MinISR) && hasWitnesses {
		return true
	}

	// Otherwise, any replica may have the only copy of a record.
	return len(e.missingReports(b)) == 0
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

// reportLogs records a server's reports, and elects a leader for each bucket that now has enough.
func (tx *Txn) reportLogs(c catalog.ReportLogs) (catalog.Result, *catalog.Error) {
	if err := validateReports(c.Logs); err != nil {
		return catalog.Result{}, err
	}
	if err := tx.checkCaller(c.Server, c.Incarnation); err != nil {
		return catalog.Result{}, err
	}

	edits := tx.editBuckets()
	r := catalog.Result{Buckets: make([]catalog.Code, len(c.Logs))}
	var adopted []catalog.BucketRef
	for i, l := range c.Logs {
		b, code := edits.bucket(l.Bucket)
		if code == catalog.Done {
			code = tx.checkReport(c.Server, &l, &b)
		}

		r.Buckets[i] = code
		if code != catalog.Done {
			continue
		}

		e := tx.state.elector(l.Bucket.Table)
		if b.Recovery == catalog.RecoverRestored && l.AssignmentEpoch > b.AssignmentEpoch {
			e.adoptReplicas(&b, &l)
			adopted = append(adopted, l.Bucket)
		}

		// The adopted list may no longer include the reporting server.
		isFirstReport := indexOfReport(&b.BucketState, c.Server) < 0
		if isFirstReport && slices.Contains(b.Replicas, c.Server) {
			b.Logs = append(slices.Clip(b.Logs), catalog.LogEnd{Server: c.Server, Epoch: l.LastEpoch, Offset: l.End})
		}

		b, elected := e.replaceLeader(b)
		if elected {
			b.LeaderEpoch++
		}
		edits.set(l.Bucket, b)
	}

	edits.write()
	tx.forgetMoves(adopted)
	r.Changed = len(tx.changes) > 0
	return r, nil
}

// validateReports runs the checks that do not depend on the state.
func validateReports(reports []catalog.LogReport) *catalog.Error {
	if err := checkReportCount("log reports", len(reports)); err != nil {
		return err
	}

	for _, l := range reports {
		if l.LastEpoch < -1 || l.End < 0 {
			return reject(catalog.ErrInvalidArgument,
				"the log of %s has last epoch %d and end offset %d, want at least -1 and 0", l.Bucket, l.LastEpoch, l.End)
		}
		if l.AssignmentEpoch > 0 && !isValidReplicaList(l.Replicas) {
			return reject(catalog.ErrInvalidArgument,
				"the report of %s lists replicas %s, want 1..%d distinct server IDs", l.Bucket, idList(l.Replicas),
				2*maxReplication)
		}
	}
	return nil
}

// checkReportCount limits the buckets of one report.
func checkReportCount(what string, n int) *catalog.Error {
	if n < 1 || n > catalog.MaxBucketChanges {
		return rejectLimit(catalog.ErrInvalidArgument, catalog.MaxBucketChanges, uint64(n),
			"request has %d %s, want 1..%d", n, what, catalog.MaxBucketChanges)
	}
	return nil
}

// isValidReplicaList reports whether a bucket can have the given replicas. During a move, it has both its
// old and its new ones.
func isValidReplicaList(ids []catalog.ServerID) bool {
	if len(ids) < 1 || len(ids) > 2*maxReplication {
		return false
	}
	return !hasDuplicates(ids) && slices.Min(ids) >= 0
}

// adoptReplicas handles a report which shows that a bucket was moved after the snapshot that was restored.
// Recovery starts again with the reported replicas, any of which may have been in sync.
func (e *elector) adoptReplicas(b *catalog.Bucket, report *catalog.LogReport) {
	b.AssignmentEpoch = report.AssignmentEpoch
	if slices.Equal(b.Replicas, report.Replicas) {
		return // a replica was damaged, not moved, and lost directories must still count as lost
	}

	b.Replicas = report.Replicas
	b.MinISR = e.minISR(len(report.Replicas))

	b.Suspect = report.Replicas
	b.Eligible = nil
	b.Logs = nil
}

// checkReport returns catalog.Done if a report describes a candidate for the bucket's current election.
func (tx *Txn) checkReport(server catalog.ServerID, l *catalog.LogReport, b *catalog.Bucket) catalog.Code {
	switch {
	case !slices.Contains(b.Replicas, server):
		return catalog.ErrUnknownTableOrBucket
	case l.LeaderEpoch < b.LeaderEpoch || b.Leader != catalog.NoServer:
		return catalog.ErrFencedLeaderEpoch // a leader may have changed the log since
	case l.LeaderEpoch > b.LeaderEpoch || l.LastEpoch > b.LeaderEpoch || l.AssignmentEpoch > b.BucketEpoch:
		return catalog.ErrInvalidCoordinator // not issued by this cluster; an assignment epoch is a past bucket epoch
	case !b.Ready || !tx.state.isAlive(server):
		return catalog.ErrIneligibleReplica
	}
	return catalog.Done
}

// forgetMoves is called for buckets that have adopted a reported replica list. It removes the moves
// and pending deletions that were based on their previous lists.
func (tx *Txn) forgetMoves(refs []catalog.BucketRef) {
	for _, ref := range refs {
		_, replicas, _ := tx.state.Bucket(ref)
		tx.cancelDeletions(ref, replicas)
	}
	if old := tx.state.runningRebalance(); old != nil && len(refs) > 0 {
		r := *old
		r.Revision = tx.rev
		r.Moves = slices.DeleteFunc(slices.Clone(old.Moves), func(m catalog.Move) bool {
			return slices.Contains(refs, m.Bucket)
		})
		tx.putRebalance(&r)
	}
}

// indexOfReport returns the index of a server's entry in Logs, or -1.
func indexOfReport(s *catalog.BucketState, id catalog.ServerID) int {
	return slices.IndexFunc(s.Logs, func(l catalog.LogEnd) bool { return l.Server == id })
}

// mayHaveLostISR reports whether a restored bucket has lost so many directories that they could have been
// its whole ISR.
func mayHaveLostISR(b *catalog.Bucket) bool {
	lost := len(b.Replicas) - countHolders(&b.BucketState)
	return b.Recovery == catalog.RecoverRestored && lost >= int(b.MinISR)
}

// awaitsRestore reports whether the replica list may be outdated, in which case it must not change.
func awaitsRestore(s *catalog.BucketState) bool {
	return s.Recovery == catalog.RecoverRestored && s.Leader == catalog.NoServer
}

// missingReports returns the replicas that are expected to report their logs and have not done so. A
// suspect may be unregistered if it joined the cluster after the snapshot that was restored.
func (s *State) missingReports(b *catalog.Bucket) []catalog.ServerID {
	return filter(b.Replicas, func(id catalog.ServerID) bool {
		if indexOfReport(&b.BucketState, id) >= 0 {
			return false
		}
		return s.isRegistered(id) || slices.Contains(b.Suspect, id)
	})
}

// isRegistered reports whether a server has a record that is not about to be deleted.
func (s *State) isRegistered(id catalog.ServerID) bool {
	v, ok := tree.Get(&s.servers, id)
	return ok && v.Failover.Abandoned <= v.Failover.Registered
}

// leaderlessCause describes what a settled bucket without a leader is waiting for.
func (s *State) leaderlessCause(b *catalog.Bucket) string {
	switch {
	case b.Ready && s.sharedStorage():
		return "it waits for any live tablet server to take over"
	case !b.Ready:
		return "it waits for one of tablet servers " + idList(b.Replicas) + " to start"
	case len(b.Eligible) == 1:
		return "it waits for tablet server " + itoa(int64(b.Eligible[0])) + ", which has all rows, to start"
	case len(b.Eligible) > 0:
		return "it waits for one of tablet servers " + idList(b.Eligible) + ", which have all rows, to start"
	case len(b.Suspect) == 0 || mayHaveLostISR(b):
		return "the directories that had all rows may be lost, so only an operator can elect a leader"
	}
	return "it waits for tablet servers " + idList(s.missingReports(b)) + " to start and report their logs"
}
