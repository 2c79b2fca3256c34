package raftnode

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/snapshots"
)

const (
	// A leader writes a checksum marker after checksumEvery revisions, and after
	// checksumInterval if the state changed.
	checksumEvery    = 1000
	checksumInterval = 10 * time.Minute
)

// divergence is why a node is fenced: its state at a checksum marker differs from the state
// of more than half of all voters.
type divergence struct {
	revision    catalog.Revision
	own, agreed uint64
}

func (d *divergence) err() error {
	return &catalog.Error{Code: catalog.ErrDiverged, Message: d.String()}
}

// String names the revision and both hashes.
func (d *divergence) String() string {
	return fmt.Sprintf("state at revision %d has hash %016x here and %016x at a majority of the voters", d.revision, d.own, d.agreed)
}

// machine adapts the state machine for the replica.
type machine struct {
	*fsm.FSM
	n *Node
}

// Restore implements raft.FSM. It returns the errors that Open documents.
func (m *machine) Restore(source io.ReadCloser) error {
	err := m.FSM.Restore(source)
	m.n.forwarded.skipped()
	switch {
	case err == nil:
		return nil
	case errors.Is(err, snapshots.ErrLevel):
		return fmt.Errorf("%w: %w", ErrOldBuild, err)
	default:
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
}

// ApplyBatch implements raft.BatchingFSM.
func (m *machine) ApplyBatch(logs []*raft.Log) []any {
	responses := m.apply(logs)
	m.n.forwarded.applied(logs, responses, m.State().Cluster().Term)
	return responses
}

func (m *machine) apply(logs []*raft.Log) []any {
	if m.n.cfg.apply != nil {
		return m.n.cfg.apply(m.FSM.ApplyBatch, logs)
	}
	return m.FSM.ApplyBatch(logs)
}

// Snapshot returns an error while the node is fenced: the node must not start from a
// diverged state next time.
func (m *machine) Snapshot() (raft.FSMSnapshot, error) {
	if d := m.n.diverged.Load(); d != nil {
		return nil, d.err()
	}
	return m.FSM.Snapshot()
}

// marker is the last checksum marker that this node applied.
type marker struct {
	revision catalog.Revision
	at       time.Duration // monotonic
}

// writeMarker is the leader task that writes checksum markers.
func (n *Node) writeMarker(st *catalog.State, _ catalog.Clocks) (catalog.Command, bool) {
	var last marker
	if m := n.marker.Load(); m != nil {
		last = *m
	}
	now := st.Revision()
	if now < last.revision+checksumEvery && (now <= last.revision+1 || n.cfg.Clock.Monotonic()-last.at < checksumInterval) {
		return nil, false
	}
	return catalog.Checksum{}, false
}

// compareStates compares the state of this node with the others' at each marker. If it has
// applied no marker since its start, it proposes one.
func (n *Node) compareStates() {
	var done catalog.Revision
	for n.replica.Sleep(taskInterval) {
		switch m := n.marker.Load(); {
		case m == nil:
			ctx, cancel := context.WithTimeout(n.replica.Context(), announceTimeout)
			_, _ = n.submitInternal(ctx, catalog.Checksum{}) //nolint:errcheck // tried again until there is one
			cancel()
		case m.revision != done && n.compareAt(m.revision):
			done = m.revision
		}
	}
}

// compareAt fences this node if more than half of all voters had the same state at a marker
// and this node had another one. It reports whether so many agree. A voter that does not
// answer counts for no state.
func (n *Node) compareAt(rev catalog.Revision) bool {
	votes, agreed, ok := count(n.askReports(n.replica.Context(), rev))
	if own, known := n.fsm.HashAt(rev); ok && known && own != agreed {
		n.fence(&divergence{revision: rev, own: own, agreed: agreed})
	}
	if ok || len(votes) < 2 {
		n.split.Store(nil)
		return ok
	}
	text := fmt.Sprintf("voters have %d different states at revision %d and none has a majority", len(votes), rev)
	if n.split.Swap(&text) == nil {
		n.log.Error("states differ and no majority agrees", "revision", rev, "hashes", len(votes))
	}
	return false
}

// count returns how many voters have each hash, and the hash that more than half of all
// voters have.
func count(reports []memberReport) (votes map[uint64]int, agreed uint64, ok bool) {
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

// fence stops the node from serving reads and from standing for election. The node still
// votes and acknowledges entries, because its log is intact. A leader hands leadership over
// first. The node stays fenced until it is opened again, which rebuilds its state from a
// snapshot and the log.
func (n *Node) fence(d *divergence) {
	if n.diverged.CompareAndSwap(nil, d) {
		n.log.Error("state differs from the majority's, node is fenced", "revision", d.revision, "hash", d.own, "majority_hash", d.agreed)
		n.replica.ForbidLeading()
	}
}
