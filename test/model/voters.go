package model

import (
	"math/bits"
	"slices"
)

// voterRules are the guards for votes and changes of the members.
type voterRules struct {
	// A message to a member reaches only the directory that the sender's configuration
	// names, not another directory of the same node.
	DemandsDirectory bool
	// Votes, acknowledgements and the right to stand for election belong to a directory,
	// not to its node.
	CountsDirectories bool
	// A configuration has one voter more or less than the previous one: the directory of a
	// node is removed before another one is added.
	ChangesOneVoter bool
	// A voter does not check whether the candidate is in the voter's own configuration,
	// which may be older than the candidate's.
	VotesForAnyone bool
	// A leader does not remove itself. It steps down first.
	KeepsLeader bool
	// A leader has a configuration on its disk before it sends it.
	SyncsConfigurations bool
	// A member gets the configuration that removes it only after that configuration is
	// committed.
	WithholdsRemoval bool
}

// voters is a cluster of n1, n2 and n3 that changes its members. n3 has two directories, on
// its old machine and on the new one. Removed machines keep running with their last state,
// and every node can reach every other node.
type voters struct {
	dir       [directories]member
	unsynced  uint8 // set of directories whose disk lacks the last entry of the log
	delays    bool  // answers can be late
	late      answer
	committed entries // entries that are committed and on the leader's disk: all acknowledged writes
	broken    promise
}

// answer is an acknowledgement under way to a leader. from is the id that it counts for.
type answer struct{ leader, term, from, index uint8 }

// nodeOf returns the node that a directory belongs to.
var nodeOf = [directories]int{0, 1, 2, 2}

// id returns the id that raft uses for a directory.
func (r voterRules) id(d int) int {
	if r.CountsDirectories {
		return d
	}
	return nodeOf[d]
}

// ids returns the set of ids that raft uses for a set of directories.
func (r voterRules) ids(set uint8) uint8 {
	ids := uint8(0)
	for d := range directories {
		ids |= set >> d & 1 << r.id(d)
	}
	return ids
}

// voting returns the directories of the latest configuration in a log.
func voting(l entries) uint8 {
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
		s.dir[d].log.add(in(1, configuration|0b0111))
	}
	s.committed = s.dir[0].log
	s.dir[0].role, s.dir[0].commit, s.dir[0].acked = leader, 1, [directories]uint8{1, 1, 1}
	return system[voters]{
		nodes: []string{"n1", "n2", "the old n3", "the new n3"}, start: s,
		next:   func(s voters, emit func(step, voters)) { r.next(s, b, change(s, emit)) },
		broken: voters.check,
		recovered: func(s voters) bool {
			return slices.ContainsFunc(s.dir[:], func(m member) bool { return m.role == leader && m.log.term(m.commit) == m.term })
		},
		judged: func(s voters) bool { return s.canElect(b) },
		stuck:  neverElected,
	}
}

// canElect reports whether a majority of the voters runs, in the committed configuration
// and in any later one, and the bounds allow another election.
func (s voters) canElect(b bounds) bool {
	running := uint8(0)
	for d, m := range s.dir {
		if !m.refused {
			running |= 1 << d
		}
	}
	enough := func(set uint8) bool { return 2*bits.OnesCount8(set&running) > bits.OnesCount8(set) }
	for d, m := range s.dir {
		later := m.log.n > s.committed.n
		if m.term == b.terms || m.log.n == b.entries || !m.refused && later && voting(m.log)>>d&1 == 1 && !enough(voting(m.log)) {
			return false
		}
	}
	return enough(voting(s.committed))
}

func (r voterRules) next(s voters, b bounds, do func(step, func(*voters))) {
	lost := slices.ContainsFunc(s.dir[:], func(m member) bool { return m.refused })
	for d, m := range s.dir {
		name := uint8(d)
		if m.refused {
			continue
		}
		if m.role != leader && r.ids(voting(m.log))>>r.id(d)&1 == 1 && m.term < b.terms && m.log.n < b.entries {
			do(say("%s stands for election in term %d", name, m.term+1), func(s *voters) { s.dir[d].campaign(d, r.id(d)) })
		}
		if s.unsynced>>d&1 == 1 {
			do(say("the disk of %s has entry %d", name, m.log.n), func(s *voters) {
				s.unsynced &^= 1 << d
				s.acknowledge(d)
			})
			do(fault("%s crashes and has lost entry %d", name, m.log.n), func(s *voters) {
				s.unsynced &^= 1 << d
				s.dir[d].follow(m.term)
				s.dir[d].log = m.log.upTo(m.log.n - 1)
			})
		}
		switch m.role {
		case candidate:
			r.elect(s, d, do)
		case leader:
			do(say("%s steps down", name), func(s *voters) { s.dir[d].follow(m.term) })
			if !lost {
				do(fault("%s is lost for good", name), func(s *voters) {
					s.dir[d].follow(m.term)
					s.dir[d].refused = true
				})
			}
			r.replicate(s, d, do)
			if m.log.n < b.entries && s.unsynced>>d&1 == 0 {
				r.propose(s, d, do)
			}
		}
	}
	if a := s.late; a.term != 0 {
		do(say("%s gets the late answer", a.leader), func(s *voters) {
			s.late = answer{}
			r.count(s, a)
		})
	}
}

// call runs f for every directory that can answer when directory d calls a member of a set,
// with the id of that member.
func (r voterRules) call(d int, members uint8, f func(to, id int)) {
	for m := range directories {
		if members>>m&1 == 0 || r.id(m) == r.id(d) {
			continue
		}
		for to := range directories {
			if to == m || !r.DemandsDirectory && nodeOf[to] == nodeOf[m] {
				f(to, r.id(m))
			}
		}
	}
}

func (r voterRules) elect(s voters, d int, do func(step, func(*voters))) {
	m := s.dir[d]
	members := voting(m.log)
	if 2*bits.OnesCount8(m.votes) > bits.OnesCount8(members) && s.unsynced>>d&1 == 0 {
		do(say("%s leads term %d", uint8(d), m.term), func(s *voters) {
			s.dir[d].lead(d, r.id(d))
			r.stored(s, d)
		})
	}
	r.call(d, members, func(to, id int) {
		known := r.VotesForAnyone || s.dir[to].log.n == 0 || r.ids(voting(s.dir[to].log))>>r.id(d)&1 == 1
		if m.votes>>id&1 == 0 && known {
			do(say("%s asks %s for its vote", uint8(d), uint8(to)), func(s *voters) { requestVote(&s.dir[d], &s.dir[to], d, id) })
		}
	})
}

// replicate sends entries to the members, and for some time to removed members. It
// withholds only an uncommitted removal of the leader's own term: a member that was added
// again must get its older removal.
func (r voterRules) replicate(s voters, d int, do func(step, func(*voters))) {
	m := s.dir[d]
	members := uint8(0) // the members since it became the leader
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
		if next := m.log.common(s.dir[to].log); r.WithholdsRemoval && next < m.log.n && next >= m.commit &&
			m.log.term(next+1) == m.term && m.log.at[next]&configuration != 0 && m.log.at[next]>>to&1 == 0 {
			return
		}
		send := func(s *voters) answer {
			had := s.dir[to].log
			index := appendEntries(&s.dir[d], &s.dir[to])
			if s.dir[to].log != had {
				s.unsynced &^= 1 << to // a follower syncs the entries that it stores, and all earlier ones
			}
			return answer{uint8(d), m.term, uint8(id), index}
		}
		do(say("%s appends to %s", uint8(d), uint8(to)), func(s *voters) { r.count(s, send(s)) })
		if s.delays && s.late.term == 0 {
			do(say("%s appends to %s, whose answer is late", uint8(d), uint8(to)), func(s *voters) {
				if a := send(s); a.index > 0 {
					s.late = a
				}
			})
		}
	})
}

// propose emits the entries that a leader can store: a write, or another configuration if
// the latest one and an entry of the leader's term are committed.
func (r voterRules) propose(s voters, d int, do func(step, func(*voters))) {
	m, name := s.dir[d], uint8(d)
	store := func(st step, content entry) {
		do(st, func(s *voters) {
			s.dir[d].store(content, r.id(d))
			r.stored(s, d)
		})
	}
	store(say("%s takes a write as entry %d", name, m.log.n+1), write|entry(d))
	members := voting(m.log)
	if m.log.term(m.commit) != m.term || members != voting(m.log.upTo(m.commit)) {
		return
	}
	for to := range directories {
		bit, others := uint8(1)<<to, uint8(0)
		for o := range directories {
			if o != to && nodeOf[o] == nodeOf[to] {
				others |= members & (1 << o)
			}
		}
		switch {
		case members&bit != 0 && members != bit && (to != d || !r.KeepsLeader):
			store(say("%s removes %s", name, uint8(to)), configuration|entry(members&^bit))
		case members&bit == 0 && others == 0:
			store(say("%s adds %s", name, uint8(to)), configuration|entry(members|bit))
		case members&bit == 0 && !r.ChangesOneVoter:
			store(say("%s puts %s in the place of its other directory", name, uint8(to)), configuration|entry(members&^others|bit))
		}
	}
}

// stored updates the state after a leader has appended an entry to its log.
func (r voterRules) stored(s *voters, d int) {
	m := &s.dir[d]
	if m.log.at[m.log.n-1]&configuration != 0 && !r.SyncsConfigurations {
		s.unsynced |= 1 << d
	}
	for id := range m.acked {
		if r.ids(voting(m.log))>>id&1 == 0 {
			m.acked[id] = 0 // raft drops the acknowledgements of removed voters
		}
	}
	r.commit(s, d, r.id(d), 0)
}

// count counts an acknowledgement if its leader still leads and it comes from a voter.
func (r voterRules) count(s *voters, a answer) {
	m := &s.dir[a.leader]
	if m.role == leader && m.term == a.term && r.ids(voting(m.log))>>a.from&1 == 1 {
		r.commit(s, int(a.leader), int(a.from), a.index)
	}
}

func (r voterRules) commit(s *voters, d, from int, index uint8) {
	m := &s.dir[d]
	if m.acknowledged(from, index, r.ids(voting(m.log))) {
		s.acknowledge(d)
	}
}

// acknowledge answers clients for entries that are committed and on the leader's disk.
func (s *voters) acknowledge(d int) {
	m := &s.dir[d]
	log := m.log.upTo(min(m.commit, m.log.n-s.unsynced>>d&1))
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

// check also checks the promise that reads rely on: a leader confirmed by more than half of
// its voters has committed all writes that were acknowledged before they were asked. A
// voter that will answer with the leader's term is not in a higher term now.
func (s voters) check() promise {
	for _, m := range s.dir {
		if m.role != leader || m.commit == 0 || m.log.term(m.commit) != m.term {
			continue
		}
		members, confirm := voting(m.log), 0
		for d, o := range s.dir {
			if members>>d&1 == 1 && o.term <= m.term {
				confirm++
			}
		}
		if s.broken == intact && 2*confirm > bits.OnesCount8(members) && m.commit < s.committed.n {
			return wrongMajority
		}
	}
	return s.broken
}
