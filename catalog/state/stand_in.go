package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/catalog/internal/serverlist"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// On shared storage, every server has all rows, so a bucket need not wait for its replicas. If none of them can lead,
// another server is appended to the replicas and elected. This stand-in leaves when it loses the leadership, unless
// the bucket needs it to reach the table's replication factor.
//
// The original replicas stay in the list, so leadership returns to them as after any other failure. No server is
// ever asked to delete anything because of a stand-in.

// standInPool holds the servers that can stand in during one command.
type standInPool struct {
	at      catalog.Revision // revision of the command
	servers []catalog.ServerID
	chosen  uint64 // number of stand-ins that the command has chosen
}

// nextStandIn chooses the live servers in turn. It returns false if there are none.
func (tx *Txn) nextStandIn() (catalog.ServerID, bool) {
	pool := &tx.standIns
	if pool.at != tx.rev { // a command changes its servers before it settles any bucket
		tx.addWork(readRowWork * int64(tree.Len(&tx.state.servers)))
		*pool = standInPool{at: tx.rev, servers: tx.state.standInCandidates()}
	}
	if len(pool.servers) == 0 {
		return catalog.NoServer, false
	}

	turn := (uint64(tx.rev) + pool.chosen) % uint64(len(pool.servers))
	pool.chosen++
	return pool.servers[turn], true
}

// standInCandidates returns the servers that can lead. Tagged servers are the last resort.
func (s *State) standInCandidates() []catalog.ServerID {
	var untagged, tagged []catalog.ServerID
	for id, v := range tree.All(&s.servers) {
		switch {
		case !s.isAlive(id) || !s.isRegistered(id):
		case v.Tag == catalog.NoTag:
			untagged = append(untagged, id)
		default:
			tagged = append(tagged, id)
		}
	}

	if len(untagged) > 0 {
		return untagged
	}
	return tagged
}

// settleStandIn dismisses and appoints the stand-in of a bucket that settle has changed from old to b, or has left
// unchanged. It reports whether it changed the bucket further.
func (tx *Txn) settleStandIn(e *elector, ref catalog.BucketRef, old, b *catalog.Bucket) bool {
	if !e.AllAreComplete(&b.BucketState) || !b.Ready {
		return false
	}

	appointee := catalog.NoServer
	if !e.state.isAlive(b.Leader) { // settle would have elected a live replica
		appointee, _ = tx.nextStandIn()
	}
	if appointee != catalog.NoServer && e.MustAwait(b.Leader) {
		b.Yield = true
		b.BucketEpoch = old.BucketEpoch + 1
		return !old.Yield
	}
	if appointee != catalog.NoServer {
		election.DemoteOne(&b.BucketState, b.Leader, election.Draining)
		election.Promote(&b.BucketState, appointee)
		b.LeaderEpoch = old.LeaderEpoch + 1
	}

	dismissed := e.dismissStandIn(ref, b, old.Leader)
	if appointee == catalog.NoServer && !dismissed {
		return false
	}
	if appointee != catalog.NoServer {
		b.Replicas = serverlist.With(b.Replicas, appointee)
		tx.cancelDeletions(ref, b.ISR) // the bucket may have been moved away from that server
	}

	b.BucketEpoch = old.BucketEpoch + 1
	b.AssignmentEpoch = b.BucketEpoch
	return true
}

// dismissStandIn removes the former leader of a bucket if it is the last replica, and exceeds the replication
// factor. It reports whether it did. The caller updates the epochs.
func (e *elector) dismissStandIn(ref catalog.BucketRef, b *catalog.Bucket, former catalog.ServerID) bool {
	last := len(b.Replicas) - 1
	isStandIn := e.Shared && last >= int(e.Table.Replication) && b.Replicas[last] == former
	if !isStandIn || b.Leader == former || e.state.isMoving(ref, b.Replicas) { // a move removes its own replicas
		return false
	}

	election.DemoteOne(&b.BucketState, former, election.Wiped)
	b.Replicas = slices.Clip(b.Replicas[:last])
	return true
}

// dismissStandIn is like elector.dismissStandIn, for the new value of an edited bucket.
func (e *bucketEdits) dismissStandIn(ref catalog.BucketRef, b *catalog.Bucket) bool {
	s := &e.tx.state
	if !s.sharedStorage() {
		return false
	}
	p, _ := s.bucket(ref)
	former, _ := p.Leader(int(ref.Bucket))
	elector := s.elector(ref.Table)
	return elector.dismissStandIn(ref, b, former)
}

// endsOutage reports whether a registering server must stand in for the buckets that have no leader. While another
// server is live, the failovers of their own replicas find them a stand-in.
func (tx *Txn) endsOutage(v *catalog.Server) bool {
	s := &tx.state
	if v.Storage != catalog.StorageShared || s.unhealthy.Leaderless == 0 {
		return false
	}
	for id := range tree.All(&s.servers) {
		tx.addWork(readRowWork)
		if id != v.ID && s.isAlive(id) {
			return false
		}
	}
	return true
}

// nextObject returns the lowest table or partition that is not below the given one.
func (s *State) nextObject(from objectID) (next objectID, ok bool) {
	if from < partitionBit {
		tree.Ascend(&s.tableIDs, catalog.TableID(from), func(id catalog.TableID, _ *catalog.Table) bool {
			next = objectID(id)
			ok = true
			return false
		})
	}
	if ok {
		return next, true
	}

	first := catalog.PartitionID(max(from, partitionBit) - partitionBit)
	tree.Ascend(&s.partIDs, first, func(id catalog.PartitionID, _ *catalog.Partition) bool {
		next = partitionBit | objectID(id)
		ok = true
		return false
	})
	return next, ok
}
