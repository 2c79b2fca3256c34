package model

import (
	"math/bits"
	"slices"
)

// voterRules are the rules for elections and membership changes.
type voterRules struct {
	// If RequiresDirectory is true, a message to a member reaches only the directory listed in the
	// sender's configuration, never another directory of the same node.
	RequiresDirectory bool
	// If CountsDirectories is true, votes, acknowledgments and eligibility for election belong to a
	// directory, not to its node.
	CountsDirectories bool
	// If ChangesOneVoter is true, consecutive configurations differ by one voter. A node's old
	// directory is removed before its new directory is added.
	ChangesOneVoter bool
	// If VotesForAnyone is true, a voter does not check whether the candidate is in the voter's own
	// configuration. That configuration may be older than the candidate's.
	VotesForAnyone bool
	// If KeepsLeader is true, a leader never removes itself. It must step down first.
	KeepsLeader bool
	// If SyncsConfigurations is true, a leader syncs a configuration to its disk before sending it
	// to followers.
	SyncsConfigurations bool
	// If WithholdsRemoval is true, a member does not receive the configuration that removes it
	// until that configuration is committed.
	WithholdsRemoval bool
}

// voters models membership changes in a cluster of n1, n2 and n3. Node n3 has two
// directories, one on its old machine and one on its new machine. Removed machines keep running
// with their last state, and all nodes can reach each other.
type voters struct {
	dir       [directories]member
	unsynced  uint8 // set of directories whose disk lacks the last entry of the log
	delays    bool  // if true, responses can be delayed
	late      response
	committed entries // entries that are committed and on the leader's disk: all acknowledged writes
	broken    property
}

// response is an acknowledgment in flight to a leader. The from field is the server ID to which the
// acknowledgment is attributed.
type response struct{ leader, term, from, index uint8 }

// nodeOf maps a directory to its node.
var nodeOf = [directories]int{0, 1, 2, 2}

// id returns the Raft server ID of a directory.
func (r voterRules) id(d int) int {
	if r.CountsDirectories {
		return d
	}
	return nodeOf[d]
}

// ids returns the set of Raft server IDs for a set of directories.
func (r voterRules) ids(set uint8) uint8 {
	ids := uint8(0)
	for d := range directories {
		if hasBit(set, d) {
			ids |= 1 << r.id(d)
		}
	}
	return ids
}

// isVoter reports whether the log's latest configuration contains a Raft server ID.
func (r voterRules) isVoter(l entries, id int) bool { return hasBit(r.ids(votersOf(l)), id) }

// votersOf returns the set of directories in the log's latest configuration.
func votersOf(l entries) uint8 {
	for i := l.n; i > 0; i-- {
		if e := l.at[i-1]; e&configuration != 0 {
			return uint8(e & 0xf)
		}
	}
	return 0
}

func (r voterRules) system(b bounds) system[voters] {
	s := voters{delays: b.delays > 0}
	for d := range 3 {
		s.dir[d].term = 1
		s.dir[d].log.add(newEntry(1, configuration|0b0111))
	}

	s.committed = s.dir[0].log
	s.dir[0].role = leader
	s.dir[0].commit = 1
	s.dir[0].acked = [directories]uint8{1, 1, 1}
	return system[voters]{
		nodes: []string{"n1", "n2", "the old n3", "the new n3"}, start: s,
		next:   func(s voters, emit func(step, voters)) { r.next(s, b, change(s, emit)) },
		broken: voters.check,
		recovered: func(s voters) bool {
			return slices.ContainsFunc(s.dir[:], func(m member) bool {
				return m.role == leader && m.log.term(m.commit) == m.term
			})
		},
		mustRecover: func(s voters) bool { return s.canElect(b) },
		stuck:       neverElected,
	}
}

// canElect reports whether an election can succeed. The bounds must leave room for an election. In
// addition, the committed configuration and every later configuration must each have a majority of
// its voters running.
func (s voters) canElect(b bounds) bool {
	running := uint8(0)
	for d, m := range s.dir {
		if !m.excluded {
			running |= 1 << d
		}
	}

	enough := func(set uint8) bool { return 2*bits.OnesCount8(set&running) > bits.OnesCount8(set) }
	for d, m := range s.dir {
		if m.term == b.terms || m.log.n == b.entries {
			return false
		}
		votesInLater := !m.excluded && m.log.n > s.committed.n && hasBit(votersOf(m.log), d)
		if votesInLater && !enough(votersOf(m.log)) {
			return false
		}
	}
	return enough(votersOf(s.committed))
}

func (r voterRules) next(s voters, b bounds, do func(step, func(*voters))) {
	lost := slices.ContainsFunc(s.dir[:], func(m member) bool { return m.excluded })
	for d, m := range s.dir {
		name := uint8(d)
		if m.excluded {
			continue
		}
		withinBounds := m.term < b.terms && m.log.n < b.entries
		if m.role != leader && withinBounds && r.isVoter(m.log, r.id(d)) {
			do(action("%s starts an election in term %d", name, m.term+1), func(s *voters) { s.dir[d].campaign(d, r.id(d)) })
		}
		if hasBit(s.unsynced, d) {
			do(action("%s syncs entry %d", name, m.log.n), func(s *voters) {
				s.unsynced &^= 1 << d
				s.acknowledge(d)
			})
			do(fault("%s crashes and loses entry %d", name, m.log.n), func(s *voters) {
				s.unsynced &^= 1 << d
				s.dir[d].follow(m.term)
				s.dir[d].log = m.log.upTo(m.log.n - 1)
			})
		}

		switch m.role {
		case candidate:
			r.elect(s, d, do)
		case leader:
			do(action("%s steps down", name), func(s *voters) { s.dir[d].follow(m.term) })
			if !lost {
				do(fault("%s fails permanently", name), func(s *voters) {
					s.dir[d].follow(m.term)
					s.dir[d].excluded = true
				})
			}
			r.replicate(s, d, do)
			if m.log.n < b.entries && !hasBit(s.unsynced, d) {
				r.propose(s, d, do)
			}
		}
	}

	if a := s.late; a.term != 0 {
		do(action("%s receives the delayed response", a.leader), func(s *voters) {
			s.late = response{}
			r.count(s, a)
		})
	}
}

// call simulates a call from directory d to each of the given members. It runs f for every
// directory that can respond, and passes f the ID of the member that was called.
func (r voterRules) call(d int, members uint8, f func(to, id int)) {
	for m := range directories {
		if !hasBit(members, m) || r.id(m) == r.id(d) {
			continue
		}
		for to := range directories {
			reachedByMistake := !r.RequiresDirectory && nodeOf[to] == nodeOf[m]
			if to == m || reachedByMistake {
				f(to, r.id(m))
			}
		}
	}
}

func (r voterRules) elect(s voters, d int, do func(step, func(*voters))) {
	m := s.dir[d]
	members := votersOf(m.log)
	if 2*bits.OnesCount8(m.votes) > bits.OnesCount8(members) && !hasBit(s.unsynced, d) {
		do(action("%s becomes leader in term %d", uint8(d), m.term), func(s *voters) {
			s.dir[d].lead(d, r.id(d))
			r.afterAppend(s, d)
		})
	}

	r.call(d, members, func(to, id int) {
		known := r.VotesForAnyone || s.dir[to].log.n == 0 || r.isVoter(s.dir[to].log, r.id(d))
		if !hasBit(m.votes, id) && known {
			do(action("%s requests the vote of %s", uint8(d), uint8(to)), func(s *voters) {
				requestVote(&s.dir[d], &s.dir[to], d, id)
			})
		}
	})
}

// replicate sends entries to the members, including members that this leader has removed. It
// withholds an entry from a member only if the entry removes that member, is uncommitted, and
// belongs to the leader's term. Removals from earlier terms are sent, because a member that was
// added back must receive them.
func (r voterRules) replicate(s voters, d int, do func(step, func(*voters))) {
	m := s.dir[d]
	members := uint8(0) // every node that has been a member since d became the leader
	for i, e := range m.log.at[:m.log.n] {
		if e&configuration == 0 {
			continue
		}
		if m.log.term(uint8(i)+1) < m.term {
			members = 0
		}
		members |= uint8(e & 0xf)
	}

	r.call(d, members, func(to, id int) {
		next := m.log.common(s.dir[to].log)
		ownUncommitted := next < m.log.n && next >= m.commit && m.log.term(next+1) == m.term
		if r.WithholdsRemoval && ownUncommitted && m.log.at[next].removes(to) {
			return
		}

		send := func(s *voters) response {
			had := s.dir[to].log
			index := appendEntries(&s.dir[d], &s.dir[to])
			if s.dir[to].log != had {
				s.unsynced &^= 1 << to // a follower syncs the entries that it stores, and all earlier ones
			}
			return response{leader: uint8(d), term: m.term, from: uint8(id), index: index}
		}

		do(action("%s replicates to %s", uint8(d), uint8(to)), func(s *voters) {
			ack := send(s)
			r.count(s, ack)
		})
		if s.delays && s.late.term == 0 {
			do(action("%s replicates to %s, whose response is delayed", uint8(d), uint8(to)), func(s *voters) {
				if a := send(s); a.index > 0 {
					s.late = a
				}
			})
		}
	})
}

// removes reports whether the entry is a configuration without directory d.
func (e entry) removes(d int) bool { return e&configuration != 0 && !hasBit(uint8(e), d) }

// propose emits the entries that a leader can append. A write is always possible. A new
// configuration is possible once both the latest configuration and an entry of the leader's term
// are committed.
func (r voterRules) propose(s voters, d int, do func(step, func(*voters))) {
	m := s.dir[d]
	name := uint8(d)
	store := func(st step, content entry) {
		do(st, func(s *voters) {
			s.dir[d].store(content, r.id(d))
			r.afterAppend(s, d)
		})
	}

	store(action("%s appends a write as entry %d", name, m.log.n+1), write|entry(d))
	members := votersOf(m.log)
	if m.log.term(m.commit) != m.term || members != votersOf(m.log.upTo(m.commit)) {
		return
	}

	for to := range directories {
		bit := uint8(1) << to
		others := uint8(0)
		for o := range directories {
			if o != to && nodeOf[o] == nodeOf[to] {
				others |= members & (1 << o)
			}
		}

		keptAsLeader := r.KeepsLeader && to == d
		switch {
		case members&bit != 0 && members != bit && !keptAsLeader:
			store(action("%s removes %s", name, uint8(to)), configuration|entry(members&^bit))
		case members&bit == 0 && others == 0:
			store(action("%s adds %s", name, uint8(to)), configuration|entry(members|bit))
		case members&bit == 0 && !r.ChangesOneVoter:
			store(action("%s swaps in %s for its other directory", name, uint8(to)), configuration|entry(members&^others|bit))
		}
	}
}

// afterAppend updates the state after a leader has appended an entry to its log.
func (r voterRules) afterAppend(s *voters, d int) {
	m := &s.dir[d]
	if m.log.at[m.log.n-1]&configuration != 0 && !r.SyncsConfigurations {
		s.unsynced |= 1 << d
	}
	for id := range m.acked {
		if !r.isVoter(m.log, id) {
			m.acked[id] = 0 // Raft drops the acknowledgments of removed voters
		}
	}
	r.commit(s, d, r.id(d), 0)
}

// count processes an acknowledgment, provided that it comes from a voter and its recipient is still
// the leader.
func (r voterRules) count(s *voters, a response) {
	m := &s.dir[a.leader]
	if m.role == leader && m.term == a.term && r.isVoter(m.log, int(a.from)) {
		r.commit(s, int(a.leader), int(a.from), a.index)
	}
}

func (r voterRules) commit(s *voters, d, from int, index uint8) {
	m := &s.dir[d]
	if m.recordAck(from, index, r.ids(votersOf(m.log))) {
		s.acknowledge(d)
	}
}

// acknowledge responds to clients once their entries are committed and on the leader's disk.
func (s *voters) acknowledge(d int) {
	m := &s.dir[d]
	synced := m.log.n
	if hasBit(s.unsynced, d) {
		synced--
	}

	log := m.log.upTo(min(m.commit, synced))
	if log.contradicts(s.committed) {
		s.broken = lostWrite
		for other, o := range s.dir {
			if other != d && o.role == leader && o.log.upTo(o.commit).contradicts(log) {
				s.broken = splitBrain
			}
		}
	}
	if log.n > s.committed.n {
		s.committed = log
	}
}

// check returns the property that the state violates. It also checks the property that reads rely
// on: if a majority of the voters confirms a leader, then that leader has committed every write
// that was acknowledged before the voters were queried. Any voter whose term is not higher than the
// leader's term counts as a possible confirmation.
func (s voters) check() property {
	for _, m := range s.dir {
		if m.role != leader || m.commit == 0 || m.log.term(m.commit) != m.term {
			continue
		}

		members := votersOf(m.log)
		confirm := 0
		for d, o := range s.dir {
			if hasBit(members, d) && o.term <= m.term {
				confirm++
			}
		}

		if s.broken == intact && 2*confirm > bits.OnesCount8(members) && m.commit < s.committed.n {
			return wrongMajority
		}
	}
	return s.broken
}
