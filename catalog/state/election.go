package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// This file decides which replicas are complete and which of them leads. The choice among in-sync
// replicas follows Apache Fluss, and eligible replicas follow Kafka's KIP-966. See
// docs/internals/replication.md.

// standing is a server's relation to its replicas of one table or partition, from best to worst.
type standing uint8

const (
	serving  standing = iota
	draining          // the server is live, but must not be elected
	absent            // the server is down or has restarted, and its data is intact
	crashed           // the server restarted uncleanly, but synced all that it acknowledged
	damaged           // the server may have lost acknowledged writes
	wiped             // the server has another directory
	abandoned
)

// standing returns the standing of a server in a row that was last written at the given revision.
func (s *State) standing(id catalog.ServerID, since catalog.Revision) standing {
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
	table           *catalog.Table
	standby, shared bool
}

func (s *State) elector(id catalog.TableID) elector {
	t, _ := tree.Get(&s.tableIDs, id)
	return elector{State: s, table: t, standby: hasStandby(t), shared: s.sharedStorage()}
}

// minISR returns the minimum ISR of a bucket with the given number of replicas.
func (e *elector) minISR(replicas int) int32 { return int32(minISR(e.table, replicas, e.shared)) }

// settled reports whether settle is certain to leave a bucket unchanged. It does not allocate.
func (e *elector) settled(b *catalog.Bucket, since catalog.Revision) bool {
	if b.Leader == catalog.NoServer || len(b.Eligible)+len(b.Suspect) > 0 {
		return false
	}
	for _, id := range b.Replicas {
		inSync := slices.Contains(b.ISR, id)
		if inSync && e.standing(id, since) != serving || !inSync && e.shared && e.alive(id) {
			return false
		}
	}
	return !slices.ContainsFunc(b.Standby, func(id catalog.ServerID) bool { return e.standing(id, since) != serving })
}

// settle applies to a bucket what has happened to its servers since the given revision, and elects
// a leader if the bucket needs one. It reports whether the bucket changed.
func (e *elector) settle(b catalog.Bucket, since catalog.Revision) (catalog.Bucket, bool) {
	if !b.Ready {
		return e.start(b)
	}

	was, restart := b, false
	demote(&b.BucketState, b.Replicas, func(id catalog.ServerID) standing {
		st := e.standing(id, since)
		if st == draining && id == was.Leader {
			return serving
		}
		restart = restart || st == abandoned && holds(&was.BucketState, id)
		return st
	})

	if e.shared {
		b.MinISR, b.ISR = 1, filter(b.Replicas, func(id catalog.ServerID) bool { return e.alive(id) || id == b.Leader })
	} else if restart && replicaHolders(&b.BucketState) == 0 {
		// The operator has accepted a loss, so the best remaining log wins.
		b.Suspect = filter(b.Replicas, e.registered)
		b.Recovery = catalog.RecoverQuorum
		b.Ready = len(b.Suspect) > 0
	}

	deposed := b.Leader != was.Leader
	if next, ok := e.replaceLeader(b); ok {
		b = next
		deposed = true
	}
	if e.shared {
		clearRecovery(&b.BucketState)
	}

	b.Yield = b.Yield && !deposed && slices.Contains(b.ISR, b.Replicas[0])
	normalize(&b.BucketState)
	if deposed || !b.Ready {
		b.LeaderEpoch++
	} else if sameMembers(&b.BucketState, &was.BucketState) {
		return was, false
	}

	b.BucketEpoch++
	return b, true
}

// start gives a bucket whose replicas were all abandoned a leader. It returns false if no
// replica is live.
func (e *elector) start(b catalog.Bucket) (catalog.Bucket, bool) {
	live := filter(b.Replicas, e.alive)
	if len(live) == 0 {
		return b, false
	}
	b.Ready, b.Leader, b.ISR, b.MinISR = true, live[0], live, e.minISR(len(b.Replicas))
	if e.standby && len(live) > 1 {
		b.Standby = live[1:2:2]
	}
	return b, true
}

// demote lowers the status of the given replicas to what their standing allows. It ignores those that
// are serving. The lists may be shared with other buckets, so it copies them once.
func demote(s *catalog.BucketState, ids []catalog.ServerID, standingOf func(catalog.ServerID) standing) {
	copied := false
	for _, id := range ids {
		st := standingOf(id)
		if st == serving {
			continue
		}
		if !copied {
			s.ISR = slices.Clone(s.ISR)
			s.Eligible = slices.Clone(s.Eligible)
			s.Suspect = slices.Clone(s.Suspect)
			s.Logs = slices.Clone(s.Logs)
			copied = true
		}
		if s.Leader == id {
			s.Leader = catalog.NoServer
		}

		s.Standby = without(s.Standby, id)
		if i := reportedLog(s, id); i >= 0 {
			s.Logs = slices.Delete(s.Logs, i, i+1)
		}

		switch {
		case st >= wiped:
			_ = cut(&s.ISR, id) || cut(&s.Eligible, id) || cut(&s.Suspect, id)
		case st >= crashed:
			if cut(&s.ISR, id) || cut(&s.Eligible, id) {
				s.Suspect = append(s.Suspect, id)
			}
			if st == damaged && slices.Contains(s.Suspect, id) {
				s.Recovery = max(s.Recovery, catalog.RecoverAll)
			}
		case cut(&s.ISR, id):
			s.Eligible = append(s.Eligible, id)
		}
	}
}

// standingIf returns a function that gives a standing to the servers for which f is true. All others
// are serving.
func standingIf(st standing, f func(catalog.ServerID) bool) func(catalog.ServerID) standing {
	return func(id catalog.ServerID) standing {
		if f(id) {
			return st
		}
		return serving
	}
}

// cut deletes an ID in place, and reports whether the list had it.
func cut(ids *[]catalog.ServerID, id catalog.ServerID) bool {
	i := slices.Index(*ids, id)
	if i >= 0 {
		*ids = slices.Delete(*ids, i, i+1)
	}
	return i >= 0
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

func clearRecovery(s *catalog.BucketState) {
	s.Eligible = nil
	s.Suspect = nil
	s.Recovery = catalog.RecoverQuorum
	s.Logs = nil
}

func sameMembers(s *catalog.BucketState, o *catalog.BucketState) bool {
	return slices.Equal(s.ISR, o.ISR) && slices.Equal(s.Standby, o.Standby) && slices.Equal(s.Eligible, o.Eligible) &&
		slices.Equal(s.Suspect, o.Suspect) && slices.Equal(s.Logs, o.Logs) && s.Recovery == o.Recovery &&
		s.Yield == o.Yield && s.MinISR == o.MinISR
}

// isComplete reports whether a replica is known to have every committed record.
func isComplete(s *catalog.BucketState, id catalog.ServerID) bool {
	return slices.Contains(s.ISR, id) || slices.Contains(s.Eligible, id)
}

// holds reports whether a replica is a holder: one that is complete or suspect.
func holds(s *catalog.BucketState, id catalog.ServerID) bool {
	return isComplete(s, id) || slices.Contains(s.Suspect, id)
}

func replicaHolders(s *catalog.BucketState) int { return len(s.ISR) + len(s.Eligible) + len(s.Suspect) }

// replaceLeader elects a leader for a bucket whose leader is missing or draining. It leaves the
// epochs unchanged, and returns false if there is no need or no candidate.
func (e *elector) replaceLeader(b catalog.Bucket) (catalog.Bucket, bool) {
	if b.Leader != catalog.NoServer {
		if e.alive(b.Leader) {
			return b, false
		}
		demote(&b.BucketState, []catalog.ServerID{b.Leader}, func(catalog.ServerID) standing { return draining })
	}
	if leader, standby, ok := electLeader(b.Replicas, b.ISR, b.Standby, e.standby, e.alive); ok {
		b.Leader = leader
		b.Standby = standby
		return b, true
	}

	for _, id := range b.Replicas {
		if slices.Contains(b.Eligible, id) && e.alive(id) {
			promote(&b.BucketState, id)
			return b, true
		}
	}

	id, ok := e.recovered(&b)
	if ok {
		promote(&b.BucketState, id)
	}
	return b, ok
}

// promote makes a replica the leader, and adds it to the ISR if necessary.
func promote(s *catalog.BucketState, id catalog.ServerID) {
	s.Leader, s.ISR, s.Yield = id, with(s.ISR, id), false
	s.Eligible = without(s.Eligible, id)
	s.Suspect = without(s.Suspect, id)
	s.Standby = without(s.Standby, id)
	normalize(s)
}

// electLeader chooses the first replica that is live and in the ISR. If the table uses standby
// replicas, electLeader prefers the current standby, and makes the next candidate the new standby.
func electLeader(
	replicas, isr, current []catalog.ServerID, standby bool, alive aliveFunc,
) (leader catalog.ServerID, next []catalog.ServerID, ok bool) {
	candidates := filter(replicas, func(id catalog.ServerID) bool { return slices.Contains(isr, id) && alive(id) })
	if len(candidates) == 0 {
		return catalog.NoServer, nil, false
	}

	leader = candidates[0]
	if !standby {
		return leader, nil, true
	}
	if len(current) > 0 && slices.Contains(candidates, current[0]) {
		leader = current[0]
	}

	for _, c := range candidates {
		if c != leader {
			return leader, []catalog.ServerID{c}, true
		}
	}
	return leader, nil, true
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

func without(ids []catalog.ServerID, id catalog.ServerID) []catalog.ServerID {
	if i := slices.Index(ids, id); i >= 0 {
		return slices.Concat(ids[:i], ids[i+1:])
	}
	return ids
}

func with(ids []catalog.ServerID, id catalog.ServerID) []catalog.ServerID {
	if slices.Contains(ids, id) {
		return ids
	}
	return append(slices.Clip(ids), id)
}
