package raftnode

import (
	"context"
	"fmt"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

const (
	// The leader writes a checksum marker every checksumEvery revisions. It also writes one when
	// checksumInterval has elapsed and the state has changed.
	checksumEvery    = 1000
	checksumInterval = 10 * time.Minute
)

// divergence records why a node is fenced: its state at a checksum marker differs from the state of
// a majority of the voters.
type divergence struct {
	revision    catalog.Revision
	own, agreed uint64
}

func (d *divergence) err() error {
	return &catalog.Error{Code: catalog.ErrDiverged, Message: d.String()}
}

// String reports the revision and both hashes.
func (d *divergence) String() string {
	return fmt.Sprintf("state hash at revision %d is %016x on this node but %016x on a majority of the voters",
		d.revision, d.own, d.agreed)
}

// marker is the last checksum marker that this node applied.
type marker struct {
	revision catalog.Revision
	at       time.Duration // monotonic time at which it was applied
}

// writeMarker is the leader task that writes checksum markers.
func (n *Node) writeMarker(st *state.State, _ catalog.Clocks) (catalog.Command, bool) {
	var last marker
	if m := n.marker.Load(); m != nil {
		last = *m
	}
	now := st.Revision()
	if now < last.revision+checksumEvery &&
		(now <= last.revision+1 || n.cfg.Clock.Monotonic()-last.at < checksumInterval) {
		return nil, false
	}
	return state.Checksum{}, false
}

// compareStates compares this node's state with the other members' states at each checksum marker.
// If the node has not applied a marker since startup, compareStates proposes a marker.
func (n *Node) compareStates() {
	var done catalog.Revision
	for n.replica.Sleep(taskInterval) {
		switch m := n.marker.Load(); {
		case m == nil:
			ctx, cancel := context.WithTimeout(n.replica.Context(), announceTimeout)
			_, _ = n.submitInternal(ctx, state.Checksum{}) // retried until a marker is applied
			cancel()
		case m.revision != done && n.compareAt(m.revision):
			done = m.revision
		}
	}
}

// compareAt compares the members' state hashes at a marker. It fences this node if a majority of
// the voters agree on a hash that differs from this node's hash. It reports whether any hash had a
// majority. A voter that does not respond is not counted toward any hash.
func (n *Node) compareAt(rev catalog.Revision) bool {
	votes, agreed, ok := countHashes(n.queryReports(n.replica.Context(), rev))
	if own, known := n.fsm.HashAt(rev); ok && known && own != agreed {
		n.fence(&divergence{revision: rev, own: own, agreed: agreed})
	}
	if ok || len(votes) < 2 {
		n.split.Store(nil)
		return ok
	}

	message := fmt.Sprintf("voters have %d different states at revision %d, and no state has a majority", len(votes), rev)
	if n.split.Swap(&message) == nil {
		n.log.Error("voter states differ and none has a majority", "revision", rev, "hashes", len(votes))
	}
	return false
}

// countHashes returns the number of voters that reported each hash. If a majority of all voters
// agree on a hash, it also returns that hash.
func countHashes(reports []memberReport) (votes map[uint64]int, agreed uint64, ok bool) {
	voters := 0
	votes = map[uint64]int{}
	for _, r := range reports {
		if r.Voter {
			voters++
		}
		if r.Voter && r.HasHash {
			votes[r.Hash]++
		}
	}

	for hash, n := range votes {
		if n > voters/2 {
			return votes, hash, true
		}
	}
	return votes, 0, false
}

// fence stops the node from serving reads and from campaigning. If the node is the leader, it first
// transfers leadership. The node still votes and acknowledges entries, because its log is intact.
// It remains fenced until it is reopened, which rebuilds its state from a snapshot and the log.
func (n *Node) fence(d *divergence) {
	if n.diverged.CompareAndSwap(nil, d) {
		n.log.Error("state diverged from the majority; node is fenced", "revision", d.revision, "hash", d.own,
			"majority_hash", d.agreed)
		n.replica.ForbidLeading()
	}
}
