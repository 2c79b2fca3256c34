package state

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// MinRecoveryGrace is the minimum default grace period after restoring a snapshot from another
// Raft group. That group may have granted locks and leases after the snapshot was taken, and the
// grace period gives them time to expire.
const MinRecoveryGrace catalog.Millis = 60_000

func recordGrant(g *catalog.Grace, ttl catalog.Millis) { g.LongestTTL = max(g.LongestTTL, ttl) }

// checkGrace returns an error if the grace period is still active, in which case no lease may be
// granted.
func checkGrace(g *catalog.Grace, lease catalog.Millis, what string) *catalog.Error {
	left := g.Remaining(lease)
	if left == 0 {
		return nil
	}
	err := reject(catalog.ErrGracePeriod,
		"%s from before the restore may still be in use; retry in %s", what, duration(left))
	err.RetryAfter = left
	return err
}

// graceAfterRestore returns the grace periods that start when the state is replaced by a snapshot.
// The from argument is the snapshot's cluster row.
func (s *State) graceAfterRestore(
	from *catalog.Cluster, override catalog.Opt[catalog.Millis],
) (sessions, servers catalog.Grace) {
	var sessionTTL, serverTTL catalog.Millis
	for id := range tree.All(&s.sessions) {
		c, _ := tree.Get(&s.clients, id)
		sessionTTL = max(sessionTTL, s.GrantedTTL(c))
	}

	for id, owned := range tree.All(&s.znodes.sessions) {
		if owned > 0 {
			c, _ := tree.Get(&s.clients, id)
			sessionTTL = max(sessionTTL, c.TTL)
		}
	}

	for v := range s.Servers() {
		if v.Live {
			serverTTL = max(serverTTL, v.TTL)
		}
	}

	now := &s.cluster
	mayHaveForgotten := s.IsRolledBack() || from.Rollback.Seen != 0
	if mayHaveForgotten && now.Level >= extensionLevel {
		sessionTTL = max(sessionTTL, maxExtendedTTL)
	}

	start := func(current, restored catalog.Grace, heldTTL catalog.Millis) catalog.Grace {
		wait := max(heldTTL, current.Remaining(now.Lease))
		if from.GroupID() != now.GroupID() { // the snapshot is from another group, whose current leases are unknown
			wait = max(wait, MinRecoveryGrace, restored.LongestTTL, restored.Remaining(from.Lease))
		}
		return catalog.Grace{Until: now.Lease + override.Or(wait), LongestTTL: max(current.LongestTTL, restored.LongestTTL)}
	}
	return start(now.SessionGrace, from.SessionGrace, sessionTTL), start(now.ServerGrace, from.ServerGrace, serverTTL)
}
