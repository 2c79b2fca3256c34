// Package election decides which replica leads a bucket. Its functions are pure: they read the records of tablet
// servers, and return or edit a bucket that the caller then stores.
//
// The leader must be complete: it must have every committed record. A bucket tracks what is known about its
// replicas in three disjoint lists:
//
//	ISR       complete, and replicating
//	Eligible  complete, because nothing has been committed since it left the ISR
//	Suspect   was complete, but has restarted uncleanly
//
// A replica in any of these lists is a holder. There are three rules:
//
//  1. When a server fails, its replica moves down the lists, or out of them (demoteReplica).
//  2. The new leader is a live ISR member, or else a live eligible replica, or else the replica with the
//     most recent log, once enough logs are known (ReplaceLeader). Otherwise, the bucket has no leader.
//  3. An ISR of MinISR members can commit records that the others lack, so Eligible and Suspect are then
//     cleared (normalize).
//
// To settle a bucket is to apply these rules to it. The choice among ISR members follows Apache Fluss, and
// eligible replicas follow Kafka's KIP-966. A leader that has not failed is replaced as handover.go describes. See
// docs/internals/replication.md.
package election

import (
	"math"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/serverlist"
)

// Status is what has happened to a server since a bucket was last settled, from best to worst.
type Status uint8

// Server statuses.
const (
	Serving   Status = iota // the server is live, and has not restarted
	Draining                // the server is live, but must not be elected
	Absent                  // the server is down or has restarted, and its data is intact
	Crashed                 // the server restarted uncleanly, but synced all that it acknowledged
	Damaged                 // the server may have lost acknowledged writes
	Wiped                   // the server has another directory
	Abandoned               // an operator has given up the server's data
)

// Servers is all that the rules read besides the bucket and its table.
type Servers interface {
	// Server returns the record of a tablet server, or nil and false.
	Server(catalog.ServerID) (*catalog.Server, bool)
	// IsBackingOff reports whether a server has stalled recently, and should only lead if no other one can.
	IsBackingOff(*catalog.Server) bool
}

// Elector applies the election rules to the buckets of one table.
type Elector struct {
	Servers Servers
	Table   *catalog.Table
	Shared  bool // the servers use shared storage, so every replica is complete
	// IsKept is set if the bucket at hand belongs to a dropped object or to the source of a reshard. Abandoning a server
	// accepts no loss for such a bucket, because it would later pass for complete.
	IsKept bool
	// HasResigned is set if the leader of the bucket at hand has stopped serving it; see handover.go.
	HasResigned bool
	// Failed is the server that is reporting its replica of the bucket at hand as damaged. It repeats that report for as
	// long as it cannot report its log.
	Failed catalog.Opt[catalog.ServerID]
}

// StatusSince returns the worst that has happened to a server since the given revision, at which a table or
// partition was last written.
func (e *Elector) StatusSince(id catalog.ServerID, since catalog.Revision) Status {
	v, ok := e.Servers.Server(id)
	if !ok {
		return Absent
	}

	switch f := &v.Failover; {
	case f.Abandoned > since:
		return Abandoned
	case f.Wiped > since:
		return Wiped
	case f.Damaged > since:
		return Damaged
	case f.Crashed > since:
		return Crashed
	case f.Registered > since || !v.Live:
		return Absent
	case v.ShuttingDown:
		return Draining
	}
	return Serving
}

// Span returns the first and the last revision for which Settle treats a bucket as it does for the given one. It is the
// time between two events of the bucket's servers.
func (e *Elector) Span(b *catalog.Bucket, since catalog.Revision) (first, last catalog.Revision) {
	last = math.MaxUint64
	for _, id := range b.Replicas {
		v, ok := e.Servers.Server(id)
		if !ok {
			continue
		}

		f := &v.Failover
		for _, event := range [...]catalog.Revision{f.Abandoned, f.Wiped, f.Damaged, f.Crashed, f.Registered} {
			if event > since {
				last = min(last, event-1)
			} else {
				first = max(first, event)
			}
		}
	}
	return first, last
}

// IsAlive reports whether a server, which may be nil, can be a leader or an ISR member.
func IsAlive(v *catalog.Server) bool { return v != nil && v.Live && !v.ShuttingDown }

// IsRegistered reports whether a server, which may be nil, has a record that is not about to be deleted.
func IsRegistered(v *catalog.Server) bool {
	return v != nil && v.Failover.Abandoned <= v.Failover.Registered
}

func (e *Elector) isAlive(id catalog.ServerID) bool {
	v, _ := e.Servers.Server(id)
	return IsAlive(v)
}

// hasLease is like isAlive, but includes a server that is draining.
func (e *Elector) hasLease(id catalog.ServerID) bool {
	v, ok := e.Servers.Server(id)
	return ok && v.Live
}

func (e *Elector) isRegistered(id catalog.ServerID) bool {
	v, _ := e.Servers.Server(id)
	return IsRegistered(v)
}

// isDependable is like isAlive, but excludes servers that are backing off.
func (e *Elector) isDependable(id catalog.ServerID) bool {
	v, _ := e.Servers.Server(id)
	return IsAlive(v) && !e.Servers.IsBackingOff(v)
}

// AllAreComplete reports whether every server has all rows of a bucket. That holds on shared storage, unless the rows
// are known to be gone.
func (e *Elector) AllAreComplete(s *catalog.BucketState) bool {
	return e.Shared && s.Recovery != catalog.RecoverManual
}

// MinISR returns the minimum ISR of a bucket that has the given number of replicas. It is the value
// of PropMinISR, or else a majority. Shared storage needs only one server.
func MinISR(t *catalog.Table, replicas int, shared bool) int {
	if shared {
		return 1
	}
	majority := replicas/2 + 1
	return min(t.IntProperty(catalog.PropMinISR, majority), replicas)
}

// MinISR returns the minimum ISR of a bucket with the given number of replicas.
func (e *Elector) MinISR(replicas int) int32 { return int32(MinISR(e.Table, replicas, e.Shared)) }

// redundantCopies is the lowest minimum ISR with which committed records survive the loss of a disk.
const redundantCopies = 2

// DueMinISR returns the minimum ISR that a bucket should have now. A bucket follows its table, with two exceptions:
//
//   - Without a leader, it keeps the minimum under which its records were committed, because the election relies on it.
//   - It only gets a higher minimum once its ISR meets that, so that all committed records have as many copies, and
//     writes do not stop. While its replicas differ from the table's factor, it only rises to redundantCopies, or to
//     the factor if that is lower. The rest follows with a move, which may never come.
func (e *Elector) DueMinISR(b *catalog.Bucket) int32 {
	if b.Leader == catalog.NoServer {
		return b.MinISR
	}

	want := e.MinISR(len(b.Replicas))
	if want <= b.MinISR {
		return want
	}

	if factor := e.Table.Replication; len(b.Replicas) != int(factor) {
		want = min(want, factor, redundantCopies)
	}
	if len(b.ISR) < int(want) {
		return b.MinISR
	}
	return max(want, b.MinISR)
}

// IsSettled reports whether Settle is certain to leave a bucket unchanged. It does not allocate.
func (e *Elector) IsSettled(b *catalog.Bucket, since catalog.Revision) bool {
	if b.Leader == catalog.NoServer || len(b.Eligible)+len(b.Suspect) > 0 || b.MinISR != e.DueMinISR(b) {
		return false
	}

	for _, id := range b.Replicas {
		inISR := slices.Contains(b.ISR, id)
		mustLeave := inISR && e.StatusSince(id, since) != Serving
		mustJoin := !inISR && e.Shared && e.isAlive(id)
		mustDegrade := !inISR && !b.Degraded && e.hasLostSyncedData(id, since)
		if mustLeave || mustJoin || mustDegrade {
			return false
		}
	}
	return true
}

// hasLostSyncedData reports whether a server that syncs has lost records since the given revision.
func (e *Elector) hasLostSyncedData(id catalog.ServerID, since catalog.Revision) bool {
	v, ok := e.Servers.Server(id)
	return ok && v.Storage == catalog.StorageSynced && e.StatusSince(id, since) >= Damaged
}

// Settle applies to a bucket what has happened to its servers since the given revision, and elects
// a leader if the bucket needs one. It reports whether the bucket changed.
func (e *Elector) Settle(old catalog.Bucket, since catalog.Revision) (catalog.Bucket, bool) {
	if !old.Ready { // an operator has abandoned all of its replicas
		return e.RestartEmpty(old)
	}

	b := e.applyFailures(old, since)
	b, elected := e.ReplaceLeader(b)
	// A restarted leader can be elected again, which also counts as a change.
	leaderChanged := elected || b.Leader != old.Leader

	if leaderChanged {
		b.Yield = false // it was meant for the previous leader
	}
	if e.AllAreComplete(&b.BucketState) {
		ClearRecovery(&b.BucketState)
	}
	b.MinISR = e.DueMinISR(&b)
	Normalize(&b.BucketState)

	// A bucket that is no longer ready gets the epoch in which RestartEmpty will give it a leader.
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
func (e *Elector) applyFailures(old catalog.Bucket, since catalog.Revision) catalog.Bucket {
	b := old
	Demote(&b.BucketState, b.Replicas, func(id catalog.ServerID) Status {
		status := e.StatusSince(id, since)
		if status == Draining && id == old.Leader {
			return Serving // it leads until ReplaceLeader finds a successor
		}
		return status
	})

	if e.AllAreComplete(&b.BucketState) {
		// There is nothing to copy, so every live replica is in sync.
		b.MinISR = 1
		b.ISR = serverlist.Filter(b.Replicas, func(id catalog.ServerID) bool { return e.isAlive(id) || id == b.Leader })
		return b
	}

	if slices.ContainsFunc(b.Replicas, func(id catalog.ServerID) bool { return e.hasLostSyncedData(id, since) }) {
		b.Degraded = true
	}
	if !e.IsKept && CountHolders(&b.BucketState) == 0 && e.hasAbandonedHolder(&old, since) {
		// The operator has accepted a loss, so the best remaining log wins.
		b.Suspect = serverlist.Filter(b.Replicas, e.isRegistered)
		b.Recovery = catalog.RecoverQuorum
		b.Ready = len(b.Suspect) > 0
		b.LossEpoch = old.LeaderEpoch + 1
	}
	return b
}

// hasAbandonedHolder reports whether an operator has abandoned a holder since the given revision.
func (e *Elector) hasAbandonedHolder(b *catalog.Bucket, since catalog.Revision) bool {
	return slices.ContainsFunc(b.Replicas, func(id catalog.ServerID) bool {
		return IsHolder(&b.BucketState, id) && e.StatusSince(id, since) == Abandoned
	})
}

// ReplaceLeader elects a leader for a bucket whose leader is missing or draining. The caller increments the
// epochs. It returns false if there is no need or no candidate, or if the leader must resign first.
func (e *Elector) ReplaceLeader(old catalog.Bucket) (catalog.Bucket, bool) {
	if e.isAlive(old.Leader) {
		return old, false
	}

	b, elected := e.electSuccessor(old)
	if elected && e.MustAwait(old.Leader) {
		old.Yield = true
		return old, false
	}
	return b, elected
}

// electSuccessor applies rule 2. If there is no candidate, it returns the unchanged bucket and false.
func (e *Elector) electSuccessor(old catalog.Bucket) (catalog.Bucket, bool) {
	b := old
	if old.Leader != catalog.NoServer {
		Demote(&b.BucketState, []catalog.ServerID{b.Leader}, func(catalog.ServerID) Status { return Draining })
	}

	// First choice: a member of the ISR, if possible one that has not stalled recently.
	leader, ok := ChooseFromISR(b.Replicas, b.ISR, e.isDependable)
	if !ok {
		leader, ok = ChooseFromISR(b.Replicas, b.ISR, e.isAlive)
	}
	if ok {
		b.Leader = leader
		return b, true
	}

	// Second choice: an eligible replica, which is just as complete.
	for _, id := range b.Replicas {
		if slices.Contains(b.Eligible, id) && e.isAlive(id) {
			Promote(&b.BucketState, id)
			return b, true
		}
	}

	// Last choice: no live replica is known to be complete, so their logs decide.
	if id, ok := e.ChooseByLog(&b); ok {
		Promote(&b.BucketState, id)
		return b, true
	}
	return old, false
}

// RestartEmpty gives a bucket whose replicas were all abandoned a leader. It returns false if no
// replica is live.
func (e *Elector) RestartEmpty(b catalog.Bucket) (catalog.Bucket, bool) {
	live := serverlist.Filter(b.Replicas, e.isAlive)
	if len(live) == 0 {
		return b, false
	}

	// There are no records, so every live replica is complete.
	b.Ready = true
	b.Leader = live[0]
	b.ISR = live
	b.MinISR = e.MinISR(len(b.Replicas))
	return b, true
}

// Demote calls demoteReplica for each of the given servers that is not serving. The lists may be shared with
// other buckets, so it copies them before the first change.
func Demote(s *catalog.BucketState, ids []catalog.ServerID, statusOf func(catalog.ServerID) Status) {
	copied := false
	for _, id := range ids {
		status := statusOf(id)
		if status == Serving {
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

// DemoteOne is like Demote, for one server.
func DemoteOne(b *catalog.BucketState, id catalog.ServerID, status Status) {
	Demote(b, []catalog.ServerID{id}, func(catalog.ServerID) Status { return status })
}

// demoteReplica moves the replica of a server that is not serving to the best list that its status allows.
// It modifies the lists in place.
func demoteReplica(s *catalog.BucketState, id catalog.ServerID, status Status) {
	if s.Leader == id {
		s.Leader = catalog.NoServer
	}

	// A report makes the replica a candidate, and its log may have changed since.
	if i := IndexOfReport(s, id); i >= 0 {
		s.Logs = slices.Delete(s.Logs, i, i+1)
	}

	switch status {
	case Draining, Absent:
		// The replica has stopped replicating, but stays complete until the next commit.
		if slices.Contains(s.ISR, id) {
			deleteInPlace(&s.ISR, id)
			s.Eligible = append(s.Eligible, id)
		}

	case Crashed, Damaged:
		// The replica may have lost the end of its log, even after a sync if its disk lied. It must report
		// what it has.
		if IsComplete(s, id) {
			deleteInPlace(&s.ISR, id)
			deleteInPlace(&s.Eligible, id)
			s.Suspect = append(s.Suspect, id)
		}
		// If a suspect lost acknowledged records, any other replica may have their only copy.
		trustsQuorum := s.Recovery == catalog.RecoverQuorum || s.Recovery == catalog.RecoverUndropped
		if status == Damaged && trustsQuorum && slices.Contains(s.Suspect, id) {
			s.Recovery = catalog.RecoverAll
		}

	case Wiped, Abandoned:
		// The replica has no records, so it is not a holder.
		deleteInPlace(&s.ISR, id)
		deleteInPlace(&s.Eligible, id)
		deleteInPlace(&s.Suspect, id)

	case Serving: // excluded by the caller
	}
}

// StatusIf returns a function that gives a status to the servers for which f is true. All others
// are serving.
func StatusIf(status Status, f func(catalog.ServerID) bool) func(catalog.ServerID) Status {
	return func(id catalog.ServerID) Status {
		if f(id) {
			return status
		}
		return Serving
	}
}

// Normalize restores the invariants of a bucket after its ISR or leader has changed. Once the ISR
// has reached the minimum, records can be committed, so other replicas are no longer complete.
func Normalize(s *catalog.BucketState) {
	if len(s.ISR) >= int(s.MinISR) {
		ClearRecovery(s)
	}
	if s.Leader != catalog.NoServer {
		s.Logs = nil
	}
}

// ClearRecovery discards what is known about the replicas outside the ISR.
func ClearRecovery(s *catalog.BucketState) {
	s.Eligible = nil
	s.Suspect = nil
	s.Recovery = catalog.RecoverQuorum
	s.Logs = nil
}

// sameMembers compares all fields that Settle can change without a new leader epoch.
func sameMembers(s *catalog.BucketState, o *catalog.BucketState) bool {
	return slices.Equal(s.ISR, o.ISR) && slices.Equal(s.Eligible, o.Eligible) &&
		slices.Equal(s.Suspect, o.Suspect) && slices.Equal(s.Logs, o.Logs) && s.Recovery == o.Recovery &&
		s.Yield == o.Yield && s.MinISR == o.MinISR && s.LossEpoch == o.LossEpoch && s.Degraded == o.Degraded
}

// IsComplete reports whether a replica is known to have every committed record.
func IsComplete(s *catalog.BucketState, id catalog.ServerID) bool {
	return slices.Contains(s.ISR, id) || slices.Contains(s.Eligible, id)
}

// IsHolder reports whether a replica is a holder: one that is complete or suspect.
func IsHolder(s *catalog.BucketState, id catalog.ServerID) bool {
	return IsComplete(s, id) || slices.Contains(s.Suspect, id)
}

// CountHolders returns the number of replicas that are complete or suspect.
func CountHolders(s *catalog.BucketState) int { return len(s.ISR) + len(s.Eligible) + len(s.Suspect) }

// IsLost reports whether a bucket has had rows, and no replica is known to have them all.
func IsLost(s *catalog.BucketState) bool { return s.Ready && CountHolders(s) == 0 }

// IsDisplaced reports whether the preferred replica could lead the bucket, but does not.
func IsDisplaced(b *catalog.Bucket) bool {
	return len(b.Replicas) > 0 && b.Leader != b.Replicas[0] && !b.Yield && slices.Contains(b.ISR, b.Replicas[0])
}

// Promote makes a replica the leader, and adds it to the ISR if necessary.
func Promote(s *catalog.BucketState, id catalog.ServerID) {
	s.Leader = id
	s.Yield = false
	s.ISR = serverlist.With(s.ISR, id)
	s.Eligible = serverlist.Without(s.Eligible, id)
	s.Suspect = serverlist.Without(s.Suspect, id)
	Normalize(s)
}

// ChooseFromISR chooses the first replica that is live and in the ISR.
func ChooseFromISR(replicas, isr []catalog.ServerID, alive func(catalog.ServerID) bool) (catalog.ServerID, bool) {
	for _, id := range replicas {
		if slices.Contains(isr, id) && alive(id) {
			return id, true
		}
	}
	return catalog.NoServer, false
}

// deleteInPlace removes id from a list, if it is there. The list must not be shared.
func deleteInPlace(ids *[]catalog.ServerID, id catalog.ServerID) {
	if i := slices.Index(*ids, id); i >= 0 {
		*ids = slices.Delete(*ids, i, i+1)
	}
}
