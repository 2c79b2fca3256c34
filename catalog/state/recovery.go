package state

import (
	"cmp"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

func (tx *Txn) reportLogs(c catalog.ReportLogs) (catalog.Result, *catalog.Error) {
	if n := len(c.Logs); n < 1 || n > catalog.MaxBucketChanges {
		return catalog.Result{}, rejectLimit(catalog.ErrInvalidArgument, catalog.MaxBucketChanges, uint64(n),
			"request has %d log reports, want 1..%d", n, catalog.MaxBucketChanges)
	}

	for _, l := range c.Logs {
		if l.LastEpoch < -1 || l.End < 0 {
			return catalog.Result{}, reject(catalog.ErrInvalidArgument,
				"the log of %s has last epoch %d and end offset %d, want at least -1 and 0", l.Bucket, l.LastEpoch, l.End)
		}
		if n := len(l.Replicas); l.AssignmentEpoch > 0 &&
			(n < 1 || n > 2*maxReplication || repeated(l.Replicas) || slices.Min(l.Replicas) < 0) {
			return catalog.Result{}, reject(catalog.ErrInvalidArgument,
				"the report of %s lists replicas %s, want 1..%d distinct server IDs", l.Bucket, idList(l.Replicas),
				2*maxReplication)
		}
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

		e := tx.s.elector(l.Bucket.Table)
		if b.Recovery == catalog.RecoverRestored && l.AssignmentEpoch > b.AssignmentEpoch {
			b.Replicas, b.Suspect, b.Eligible, b.Logs = l.Replicas, l.Replicas, nil, nil
			b.AssignmentEpoch, b.MinISR = l.AssignmentEpoch, e.minISR(len(l.Replicas))
			adopted = append(adopted, l.Bucket)
		}
		if reportedLog(&b.BucketState, c.Server) < 0 && slices.Contains(b.Replicas, c.Server) {
			b.Logs = append(slices.Clip(b.Logs), catalog.LogEnd{Server: c.Server, Epoch: l.LastEpoch, Offset: l.End})
		}

		if next, ok := e.replaceLeader(b); ok {
			b = next
			b.LeaderEpoch++
		}
		edits.set(l.Bucket, b)
	}

	edits.write()
	tx.forgetMoves(adopted)
	r.Changed = len(tx.changes) > 0
	return r, nil
}

func (tx *Txn) checkReport(server catalog.ServerID, l *catalog.LogReport, b *catalog.Bucket) catalog.Code {
	switch {
	case !slices.Contains(b.Replicas, server):
		return catalog.ErrUnknownTableOrBucket
	case l.LeaderEpoch < b.LeaderEpoch || b.Leader != catalog.NoServer:
		return catalog.ErrFencedLeaderEpoch
	case l.LeaderEpoch > b.LeaderEpoch || l.LastEpoch > b.LeaderEpoch || l.AssignmentEpoch > b.BucketEpoch:
		return catalog.ErrInvalidCoordinator
	case !b.Ready || !tx.s.alive(server):
		return catalog.ErrIneligibleReplica
	}
	return catalog.Done
}

// forgetMoves is called for buckets that have adopted a reported replica list. It removes the moves
// and pending deletions that were based on their previous lists.
func (tx *Txn) forgetMoves(refs []catalog.BucketRef) {
	for _, ref := range refs {
		_, replicas, _ := tx.s.Bucket(ref)
		tx.regained(ref, replicas)
	}
	if old := tx.s.running(); old != nil && len(refs) > 0 {
		r := *old
		r.Revision, r.Moves = tx.rev, slices.DeleteFunc(slices.Clone(old.Moves), func(m catalog.Move) bool {
			return slices.Contains(refs, m.Bucket)
		})
		tx.putRebalance(&r)
	}
}

// reportedLog returns the index of a server's entry in Logs, or -1.
func reportedLog(s *catalog.BucketState, id catalog.ServerID) int {
	return slices.IndexFunc(s.Logs, func(l catalog.LogEnd) bool { return l.Server == id })
}

// recovered returns the replica with the most recent log, if the bucket's Recovery condition holds.
// Among equal logs, it prefers the earlier replica.
func (e *elector) recovered(b *catalog.Bucket) (catalog.ServerID, bool) {
	if len(b.Suspect) == 0 || lostAfterRestore(b) {
		return catalog.NoServer, false
	}
	if only := b.Suspect[0]; b.Recovery != catalog.RecoverRestored &&
		slices.Equal(filter(b.Replicas, e.registered), b.Suspect[:1]) {
		return only, e.alive(only)
	}

	suspect := slices.ContainsFunc(b.Suspect,
		func(id catalog.ServerID) bool { return reportedLog(&b.BucketState, id) >= 0 })
	quorum := b.Recovery == catalog.RecoverQuorum && len(b.Logs) >= int(b.MinISR)
	if !suspect || !quorum && len(e.unreported(b)) > 0 {
		return catalog.NoServer, false
	}

	return slices.MaxFunc(b.Logs, func(x, y catalog.LogEnd) int {
		return cmp.Or(cmp.Compare(x.Epoch, y.Epoch), cmp.Compare(x.Offset, y.Offset),
			slices.Index(b.Replicas, y.Server)-slices.Index(b.Replicas, x.Server))
	}).Server, true
}

// lostAfterRestore reports whether the replicas that lost their directory could have been the whole
// ISR.
func lostAfterRestore(b *catalog.Bucket) bool {
	return b.Recovery == catalog.RecoverRestored && len(b.Replicas)-replicaHolders(&b.BucketState) >= int(b.MinISR)
}

// awaitsRestore reports whether the replica list may be outdated, in which case it must not change.
func awaitsRestore(s *catalog.BucketState) bool {
	return s.Recovery == catalog.RecoverRestored && s.Leader == catalog.NoServer
}

// unreported returns the replicas that are expected to report their logs and have not done so. A
// suspect may be unregistered if it joined the cluster after the snapshot that was restored.
func (s *State) unreported(b *catalog.Bucket) []catalog.ServerID {
	return filter(b.Replicas, func(id catalog.ServerID) bool {
		return reportedLog(&b.BucketState, id) < 0 && (s.registered(id) || slices.Contains(b.Suspect, id))
	})
}

// registered reports whether a server has a record that is not about to be deleted.
func (s *State) registered(id catalog.ServerID) bool {
	v, ok := tree.Get(&s.servers, id)
	return ok && v.Failover.Abandoned <= v.Failover.Registered
}

// leaderlessCause describes what a settled bucket without a leader is waiting for.
func (s *State) leaderlessCause(b *catalog.Bucket) string {
	switch {
	case !b.Ready || s.sharedStorage():
		return "it waits for one of tablet servers " + idList(b.Replicas) + " to start"
	case len(b.Eligible) == 1:
		return "it waits for tablet server " + itoa(int64(b.Eligible[0])) + ", which has all rows, to start"
	case len(b.Eligible) > 0:
		return "it waits for one of tablet servers " + idList(b.Eligible) + ", which have all rows, to start"
	case len(b.Suspect) == 0 || lostAfterRestore(b):
		return "the directories that had all rows may be lost, so only an operator can elect a leader"
	}
	return "it waits for tablet servers " + idList(s.unreported(b)) + " to start and report their logs"
}
