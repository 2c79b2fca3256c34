package state

import (
	"encoding/binary"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// ExpireZnodes deletes expired znodes that have no children, for one step of work:
//
//   - the remaining ephemeral znodes of closed sessions
//   - TTL znodes whose TTL has elapsed
//   - containers that have been empty for ContainerRetention
//   - other empty containers, oldest first, while the znode quota is short of space
//
// TTLs and the retention do not apply while age-based deletion is suspended; see AgeHold.
type ExpireZnodes struct{ ContainerRetention catalog.Millis }

func (tx *Txn) expireZnodes(c ExpireZnodes) (res catalog.Result, _ *catalog.Error) {
	step := tx.startStep(stepBytes.Get())
	for !step.done() {
		path, ok := tx.state.ExpiredZnode(tx.state.cluster.Clocks, c.ContainerRetention)
		if !ok {
			break
		}
		tx.removeZnode(path)
		res.Changed = true
	}
	return res, nil
}

// ExpiredZnode returns the first znode that ExpireZnodes would delete at the given time, if any.
func (s *State) ExpiredZnode(now catalog.Clocks, containerRetention catalog.Millis) (path string, ok bool) {
	if s.cluster.Import.Active() {
		return "", false
	}
	if path, ok := s.firstOrphan(); ok {
		return path, true
	}

	due := func(key string, until catalog.Millis) bool {
		return now.Held() == 0 && catalog.Millis(binary.BigEndian.Uint64([]byte(key[:numberBytes]))) <= until
	}
	if key, _, ok := tree.First(&s.znodes.timed); ok && due(key, now.Wall) {
		return key[numberBytes:], true
	}
	if key, _, ok := tree.First(&s.znodes.containers); ok {
		if due(key, now.Wall-containerRetention) || s.hasExcessGarbage() {
			return key[numberBytes:], true
		}
	}
	return "", false
}

// hasExcessGarbage reports whether empty containers use more space than is free in the znode quota,
// or space that the largest write could need.
func (s *State) hasExcessGarbage() bool {
	quota := s.ZnodeQuota()
	free := quota - s.usage.Znodes
	largestWrite := min(maxReserve, quota-quota/8)
	return quota > 0 && s.usage.garbage > 0 && free < max(s.usage.garbage, largestWrite)
}
