package raftnode

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/consensus"
)

const checksumInterval = 10 * time.Minute

// The leader writes a hash point every checksumEvery revisions. It also writes one when
// checksumInterval has elapsed and the state has changed.
var checksumEvery = knob.New[catalog.Revision]("raftnode.checksumEvery", 1000, 10)

// divergence records why a node is quarantined: its state at a hash point differs from the state of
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

// hashPoint is a log entry with a state.Checksum command, after which every replica records its state hash.
type hashPoint struct {
	index     uint64 // of the log entry, which identifies the hash point on every node
	revision  catalog.Revision
	appliedAt time.Duration // monotonic time at which it was applied
}

// comparer detects that this node's state differs from that of the other voters.
type comparer struct {
	*core
	role       *role
	dispatcher *dispatcher

	hashPoint atomic.Pointer[hashPoint] // the last hash point applied
	split     atomic.Pointer[string]    // non-nil while no majority of the voters agrees on a state hash
}

// recordHashPoint notes that the state machine has applied a hash point.
func (c *comparer) recordHashPoint(index uint64, rev catalog.Revision) {
	c.hashPoint.Store(&hashPoint{index: index, revision: rev, appliedAt: c.cfg.Clock.Monotonic()})
}

// writeHashPoint is the leader task that writes hash points.
func (c *comparer) writeHashPoint(st *state.State, _ catalog.Clocks) (catalog.Command, bool) {
	var last hashPoint
	if point := c.hashPoint.Load(); point != nil {
		last = *point
	}
	now := st.Revision()
	if now >= last.revision+checksumEvery.Get() {
		return state.Checksum{}, false
	}

	changed := now > last.revision+1
	if changed && c.cfg.Clock.Monotonic()-last.appliedAt >= checksumInterval {
		return state.Checksum{}, false
	}
	return nil, false
}

// compareStates compares this node's state with the other members' states at each hash point.
// If the node has not applied a hash point since startup, compareStates proposes one.
func (c *comparer) compareStates() {
	var done uint64
	for c.replica.Sleep(taskInterval) {
		switch point := c.hashPoint.Load(); {
		case point == nil:
			ctx, cancel := context.WithTimeout(c.replica.Context(), announceTimeout)
			_, _ = c.dispatcher.submitInternal(ctx, state.Checksum{}) // retried until a hash point is applied
			cancel()
		case point.index != done:
			if c.compareAt(point) {
				done = point.index
			}
		}
	}
}

// compareAt compares the members' state hashes at a hash point. It quarantines this node if a majority of
// the voters agree on a hash that differs from this node's hash. It reports whether any hash had a
// majority. A voter that does not respond is not counted toward any hash.
func (c *comparer) compareAt(point *hashPoint) bool {
	voters := consensus.Voters(c.replica.Members())
	votes, agreed, ok := countHashes(c.queryHashes(voters, point.index), len(voters))
	if own, known := c.fsm.HashAt(point.index); ok && known && own != agreed {
		c.role.quarantine(&divergence{revision: point.revision, own: own, agreed: agreed})
	}
	if ok || len(votes) < 2 {
		c.split.Store(nil)
		return ok
	}

	message := fmt.Sprintf("voters have %d different states at revision %d, and no state has a majority",
		len(votes), point.revision)
	previous := c.split.Swap(&message)
	if previous == nil {
		c.log.Error("voter states differ and none has a majority", "revision", point.revision, "hashes", len(votes))
	}
	return false
}

// queryHashes returns the state hashes at a hash point of those members that respond and have one.
func (c *comparer) queryHashes(members []consensus.Member, index uint64) (hashes []uint64) {
	ctx, cancel := context.WithTimeout(c.replica.Context(), membersTimeout+c.replica.Slack())
	defer cancel()

	isMember := slices.ContainsFunc(members, func(m consensus.Member) bool { return m.ID == c.cfg.ID })
	if own, known := c.fsm.HashAt(index); known && isMember {
		hashes = append(hashes, own)
	}

	req, _ := codec.Marshal(&index) // a number always encodes
	for response := range c.replica.Broadcast(ctx, members, methodHash, req) {
		var hash catalog.Opt[uint64]
		if err := codec.Unmarshal(response.Data, &hash); err == nil && hash.Set {
			hashes = append(hashes, hash.V)
		}
	}
	return hashes
}

func (c *comparer) serveHash(_ context.Context, _ consensus.Member, req []byte) ([]byte, error) {
	var index uint64
	if err := codec.Unmarshal(req, &index); err != nil {
		return nil, fmt.Errorf("hash point index: %w", err)
	}

	var hash catalog.Opt[uint64]
	hash.V, hash.Set = c.fsm.HashAt(index)
	return codec.Marshal(&hash)
}

// countHashes returns how often each hash occurs. If a majority of the given number of voters agree on a hash,
// it also returns that hash.
func countHashes(hashes []uint64, voters int) (votes map[uint64]int, agreed uint64, ok bool) {
	votes = map[uint64]int{}
	for _, hash := range hashes {
		votes[hash]++
	}

	for hash, n := range votes {
		if n > voters/2 {
			return votes, hash, true
		}
	}
	return votes, 0, false
}
