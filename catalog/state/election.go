package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// This file decides which replica leads a bucket. The leader must be complete: it must have every committed
// record. A bucket tracks what is known about its replicas in three disjoint lists:
//
//	ISR       complete, and replicating
//	Eligible  complete, because nothing has been committed since it left the ISR
//	Suspect   was complete, but has restarted uncleanly
//
// A replica in any of these lists is a holder. There are three rules:
//
//  1. When a server fails, its replica moves down the lists, or out of them (demoteReplica).
//  2. The new leader is a live ISR member, or else a live eligible replica, or else the replica with the
//     most recent log, once enough logs are known (replaceLeader). Otherwise, the bucket has no leader.
//  3. An ISR of MinISR members can commit records that the others lack, so Eligible and Suspect are then
//     cleared (normalize).
//
// To settle a bucket is to apply these rules to it. The choice among ISR members follows Apache Fluss, and
// eligible replicas follow Kafka's KIP-966. A leader that has not failed is replaced as handover.go describes. See
// docs/internals/replication.md.

// serverStatus is what has happened to a server since a bucket was last settled, from best to worst.
type serverStatus uint8

const (
	serving   serverStatus = iota // the server is live, and has not restarted
	draining                      // the server is live, but must not be elected
	absent                        // the server is down or has restarted, and its data is intact
	crashed                       // the server restarted uncleanly, but synced all that it acknowledged
	damaged                       // the server may have lost acknowledged writes
	wiped                         // the server has another directory
	abandoned                     // an operator has given up the server's data
)

// statusSince returns the worst that has happened to a server since the given revision, at which a table or
// partition was last written.
func (s *State) statusSince(id catalog.ServerID, since catalog.Revision) serverStatus {
	v, ok := tree.Get(&s.servers, id)
	if !ok {
		return absent
	}

	switch f := &v.Failover; {
	case f.Abandoned > since:
		return abandoned
	case f.Wiped > since:
		return wiped
	case f.Damaged > since:
		return damaged
	case f.Crashed > since:
		return crashed
	case f.Registered > since || !v.Live:
		return absent
	case v.ShuttingDown:
		return draining
	}
	return serving
}

// aliveFunc reports whether a server can be a leader or an ISR member.
type aliveFunc func(catalog.ServerID) bool

// elector applies the election rules to the buckets of one table.
type elector struct {
	*State
	table  *catalog.Table
	shared bool // the servers use shared storage, so every replica is complete
	// hasResigned is set if the leader of the bucket at hand has stopped serving it; see handover.go.
	hasResigned bool
}

func (s *State) elector(id catalog.TableID) elector {
	t, _ := tree.Get(&s.tableIDs, id)
	return elector{State: s, table: t, shared: s.sharedStorage()}
}

// minISR returns the minimum ISR of a bucket with the given number of replicas.
func (e *elector) minISR(replicas int) int32 { return int32(minISR(e.table, replicas, e.shared)) }

// isSettled reports whether settle is certain to leave a bucket unchanged. It does not allocate.
func (e *elector) isSettled(b *catalog.Bucket, since catalog.Revision) bool {
	if b.Leader == catalog.NoServer || len(b.Eligible)+len(b.Suspect) > 0 {
		return false
	}

	for _, id := range b.Replicas {
		inISR := slices.Contains(b.ISR, id)
		mustLeave := inISR && e.statusSince(id, since) != serving
		mustJoin := !inISR && e.shared && e.isAlive(id)
		mustDegrade := !inISR && !b.Degraded && e.hasLostSyncedData(id, since)
		if mustLeave || mustJoin || mustDegrade {
			return false
		}
	}
	return true
}

// hasLostSyncedData reports whether a server that syncs has lost records since the given revision.
func (e *elector) hasLostSyncedData(id catalog.ServerID, since catalog.Revision) bool {
	v, ok := tree.Get(&e.servers, id)
	return ok && v.Storage == catalog.StorageSynced && e.statusSince(id, since) >= damaged
}

// settle applies to a bucket what has happened to its servers since the given revision, and elects
// a leader if the bucket needs one. It reports whether the bucket changed.
func (e *elector) settle(old catalog.Bucket, since catalog.Revision) (catalog.Bucket, bool) {
	if !old.Ready { // an operator has abandoned all of its replicas
		return e.restartEmpty(old)
	}

	b := e.applyFailures(old, since)
	b, elected := e.replaceLeader(b)
	// A restarted leader can be elected again, which also counts as a change.
	leaderChanged := elected || b.Leader != old.Leader

	if leaderChanged {
		b.Yield = false // it was meant for the previous leader
	}
	if e.shared {
		clearRecovery(&b.BucketState)
	}
	normalize(&b.BucketState)

	// A bucket that is no longer ready gets the epoch in which restartEmpty will give it a leader.
	needsLeaderEpoch := leaderChanged || !b.Ready
	if !needsLeaderEpoch && sameMembers(&b.BucketState, &old.BucketState) {
		return old, false
	}
	if needsLeaderEpoch {
		b.LeaderEpoch++
	}
	b.BucketEpoch++
	return b, true
}

// applyFailures returns a bucket whose lists reflect what has happened to its servers since the given
// revision. The result has no leader if the leader has failed.
func (e *elector) applyFailures(old catalog.Bucket, since catalog.Revision) catalog.Bucket {
	b := old
	demote(&b.BucketState, b.Replicas, func(id catalog.ServerID) serverStatus {
		status := e.statusSince(id, since)
		if status == draining && id == old.Leader {
			return serving // it leads until replaceLeader finds a successor
		}
		return status
	})

	if e.shared {
		// There is nothing to copy, so every live replica is in sync.
		b.MinISR = 1
		b.ISR = filter(b.Replicas, func(id catalog.ServerID) bool { return e.isAlive(id) || id == b.Leader })
		return b
	}

	if slices.ContainsFunc(b.Replicas, func(id catalog.ServerID) bool { return e.hasLostSyncedData(id, since) }) {
		b.Degraded = true
	}
	if countHolders(&b.BucketState) == 0 && e.hasAbandonedHolder(&old, since) {
		// The operator has accepted a loss, so the best remaining log wins.
		b.Suspect = filter(b.Replicas, e.isRegistered)
		b.Recovery = catalog.RecoverQuorum
		b.Ready = len(b.Suspect) > 0
		b.LossEpoch = old.LeaderEpoch + 1
	}
	return b
}

// hasAbandonedHolder reports whether an operator has abandoned a holder since the given revision.
func (e *elector) hasAbandonedHolder(b *catalog.Bucket, since catalog.Revision) bool {
	return slices.ContainsFunc(b.Replicas, func(id catalog.ServerID) bool {
		return isHolder(&b.BucketState, id) && e.statusSince(id, since) == abandoned
	})
}

// replaceLeader elects a leader for a bucket whose leader is missing or draining. The caller increments the
// epochs. It returns false if there is no need or no candidate, or if the leader must resign first.
func (e *elector) replaceLeader(old catalog.Bucket) (catalog.Bucket, bool) {
	if e.isAlive(old.Leader) {
		return old, false
	}

	b, elected := e.electSuccessor(old)
	if elected && e.mustAwait(old.Leader) {
		old.Yield = true
		return old, false
	}
	return b, elected
}

// electSuccessor applies rule 2. If there is no candidate, it returns the unchanged bucket and false.
func (e *elector) electSuccessor(old catalog.Bucket) (catalog.Bucket, bool) {
	b := old
	if old.Leader != catalog.NoServer {
		demote(&b.BucketState, []catalog.ServerID{b.Leader}, func(catalog.ServerID) serverStatus { return draining })
	}

	// First choice: a member of the ISR, if possible one that has not stalled recently.
	leader, ok := chooseFromISR(b.Replicas, b.ISR, e.isDependable)
	if !ok {
		leader, ok = chooseFromISR(b.Replicas, b.ISR, e.isAlive)
	}
	if ok {
		b.Leader = leader
		return b, true
	}

	// Second choice: an eligible replica, which is just as complete.
	for _, id := range b.Replicas {
		if slices.Contains(b.Eligible, id) && e.isAlive(id) {
			promote(&b.BucketState, id)
			return b, true
		}
	}

	// Last choice: no live replica is known to be complete, so their logs decide.
	if id, ok := e.chooseByLog(&b); ok {
		promote(&b.BucketState, id)
		return b, true
	}
	return old, false
}

// restartEmpty gives a bucket whose replicas were all abandoned a leader. It returns false if no
// replica is live.
func (e *elector) restartEmpty(b catalog.Bucket) (catalog.Bucket, bool) {
	live := filter(b.Replicas, e.isAlive)
	if len(live) == 0 {
		return b, false
	}

	// There are no records, so every live replica is complete.
	b.Ready = true
	b.Leader = live[0]
	b.ISR = live
	b.MinISR = e.minISR(len(b.Replicas))
	return b, true
}

// demote calls demoteReplica for each of the given servers that is not serving. The lists may be shared with
// other buckets, so it copies them before the first change.
func demote(s *catalog.BucketState, ids []catalog.ServerID, statusOf func(catalog.ServerID) serverStatus) {
	copied := false
	for _, id := range ids {
		status := statusOf(id)
		if status == serving {
			continue
		}

		if !copied {
			s.ISR = slices.Clone(s.ISR)
			s.Eligible = slices.Clone(s.Eligible)
			s.Suspect = slices.Clone(s.Suspect)
			s.Logs = slices.Clone(s.Logs)
			copied = true
		}
		demoteReplica(s, id, status)
	}
}

// demoteReplica moves the replica of a server that is not serving to the best list that its status allows.
// It modifies the lists in place.
func demoteReplica(s *catalog.BucketState, id catalog.ServerID, status serverStatus) {
	if s.Leader == id {
		s.Leader = catalog.NoServer
	}

	// A report makes the replica a candidate, and its log may have changed since.
	if i := indexOfReport(s, id); i >= 0 {
		s.Logs = slices.Delete(s.Logs, i, i+1)
	}

	switch status {
	case draining, absent:
		// The replica has stopped replicating, but stays complete until the next commit.
		if slices.Contains(s.ISR, id) {
			deleteInPlace(&s.ISR, id)
			s.Eligible = append(s.Eligible, id)
		}

	case crashed, damaged:
		// The replica may have lost the end of its log, even after a sync if its disk lied. It must report
		// what it has.
		if isComplete(s, id) {
			deleteInPlace(&s.ISR, id)
			deleteInPlace(&s.Eligible, id)
			s.Suspect = append(s.Suspect, id)
		}
		// If a suspect lost acknowledged records, any other replica may have their only copy.
		if status == damaged && slices.Contains(s.Suspect, id) {
			s.Recovery = max(s.Recovery, catalog.RecoverAll) // a higher mode is stricter, and is kept
		}

	case wiped, abandoned:
		// The replica has no records, so it is not a holder.
		deleteInPlace(&s.ISR, id)
		deleteInPlace(&s.Eligible, id)
		deleteInPlace(&s.Suspect, id)

	case serving: // excluded by the caller
	}
}

// statusIf returns a function that gives a status to the servers for which f is true. All others
// are serving.
func statusIf(status serverStatus, f func(catalog.ServerID) bool) func(catalog.ServerID) serverStatus {
	return func(id catalog.ServerID) serverStatus {
		if f(id) {
			return status
		}
		return serving
	}
}

// normalize restores the invariants of a bucket after its ISR or leader has changed. Once the ISR
// has reached the minimum, records can be committed, so other replicas are no longer complete.
func normalize(s *catalog.BucketState) {
	if len(s.ISR) >= int(s.MinISR) {
		clearRecovery(s)
	}
	if s.Leader != catalog.NoServer {
		s.Logs = nil
	}
}

// clearRecovery discards what is known about the replicas outside the ISR.
func clearRecovery(s *catalog.BucketState) {
	s.Eligible = nil
	s.Suspect = nil
	s.Recovery = catalog.RecoverQuorum
	s.Logs = nil
}

// sameMembers compares all fields that settle can change without a new leader epoch.
func sameMembers(s *catalog.BucketState, o *catalog.BucketState) bool {
	return slices.Equal(s.ISR, o.ISR) && slices.Equal(s.Eligible, o.Eligible) &&
		slices.Equal(s.Suspect, o.Suspect) && slices.Equal(s.Logs, o.Logs) && s.Recovery == o.Recovery &&
		s.Yield == o.Yield && s.MinISR == o.MinISR && s.LossEpoch == o.LossEpoch && s.Degraded == o.Degraded
}

// isComplete reports whether a replica is known to have every committed record.
func isComplete(s *catalog.BucketState, id catalog.ServerID) bool {
	return slices.Contains(s.ISR, id) || slices.Contains(s.Eligible, id)
}

// isHolder reports whether a replica is a holder: one that is complete or suspect.
func isHolder(s *catalog.BucketState, id catalog.ServerID) bool {
	return isComplete(s, id) || slices.Contains(s.Suspect, id)
}

func countHolders(s *catalog.BucketState) int { return len(s.ISR) + len(s.Eligible) + len(s.Suspect) }

// promote makes a replica the leader, and adds it to the ISR if necessary.
func promote(s *catalog.BucketState, id catalog.ServerID) {
	s.Leader = id
	s.Yield = false
	s.ISR = withServer(s.ISR, id)
	s.Eligible = withoutServer(s.Eligible, id)
	s.Suspect = withoutServer(s.Suspect, id)
	normalize(s)
}

// chooseFromISR chooses the first replica that is live and in the ISR.
func chooseFromISR(replicas, isr []catalog.ServerID, alive aliveFunc) (catalog.ServerID, bool) {
	for _, id := range replicas {
		if slices.Contains(isr, id) && alive(id) {
			return id, true
		}
	}
	return catalog.NoServer, false
}

// filter returns the IDs for which f is true, in order. If f accepts every ID, filter returns the
// original slice instead of a copy.
func filter(ids []catalog.ServerID, f func(catalog.ServerID) bool) []catalog.ServerID {
	for i, id := range ids {
		if f(id) {
			continue
		}
		var out []catalog.ServerID
		out = append(out, ids[:i]...)
		for _, id := range ids[i+1:] {
			if f(id) {
				out = append(out, id)
			}
		}
		return out
	}
	return ids
}

// withoutServer returns a list that lacks id. It never modifies ids, but may return it.
func withoutServer(ids []catalog.ServerID, id catalog.ServerID) []catalog.ServerID {
	if i := slices.Index(ids, id); i >= 0 {
		return slices.Concat(ids[:i], ids[i+1:])
	}
	return ids
}

// withServer returns a list that includes id. It never modifies ids, but may return it.
func withServer(ids []catalog.ServerID, id catalog.ServerID) []catalog.ServerID {
	if slices.Contains(ids, id) {
		return ids
	}
	return append(slices.Clip(ids), id)
}

// deleteInPlace removes id from a list, if it is there. The list must not be shared.
func deleteInPlace(ids *[]catalog.ServerID, id catalog.ServerID) {
	if i := slices.Index(*ids, id); i >= 0 {
		*ids = slices.Delete(*ids, i, i+1)
	}
}
