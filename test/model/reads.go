package model

import "math/bits"

// readRules are the guards of linearizable reads.
type readRules struct {
	// A leader takes no read index before an entry of its term is committed.
	WaitsForOpening bool
	// The voters are asked after the index was taken, which is after the last reader
	// joined the round.
	AsksAfterIndex bool
	// Only answers with exactly the leader's term confirm the leader.
	WantsExactTerm bool
	// At the end the leader's raft instance must still lead the term.
	ChecksItself bool
}

// reads is three voters and one round of reads.
type reads struct {
	trio trio
	// leads is the term that each node leads according to the layer above raft, 0 for
	// none. That layer learns of changes late.
	leads     [3]uint8
	commit    [3]uint8 // the commit index that each node knows
	committed entries  // the entries that any leader has committed: all acknowledged writes
	round     round
	broken    promise
}

type round struct {
	phase     uint8
	leader    uint8
	term      uint8
	index     uint8
	must      uint8 // the last committed index when the reader joined
	confirmed uint8 // a set of voters
}

const (
	noRound uint8 = iota
	begun
	joined  // a reader has joined the round
	indexed // the round has its index
	answered
)

func (r readRules) system(b bounds) system[reads] {
	start := reads{trio: firstLeader()}
	start.leads[0] = 1
	return system[reads]{
		nodes: []string{"n1", "n2", "n3"}, start: start,
		next:   func(s reads, emit func(step, reads)) { r.next(s, b, change(s, emit)) },
		broken: func(s reads) promise { return s.broken },
	}
}

func (r readRules) next(s reads, b bounds, do func(step, func(*reads))) {
	elections(s.trio, func(s *reads) *trio { return &s.trio }, b, do)
	for d, m := range s.trio {
		name := uint8(d)
		if m.elected() {
			do(say("%s leads term %d", name, m.term), func(s *reads) {
				s.trio[d].lead(d, d)
				s.leads[d] = m.term
			})
		}
		if m.role == leader && m.log.n < b.entries {
			do(say("%s takes a write as entry %d", name, m.log.n+1), func(s *reads) { s.trio[d].store(write|entry(d), d) })
		}
		for f := range s.trio {
			if m.role == leader && f != d {
				do(say("%s appends to %s", name, uint8(f)), func(s *reads) { s.replicate(d, f) })
			}
		}
		if m.role != leader && s.leads[d] != 0 {
			do(say("%s notices that it does not lead any more", name), func(s *reads) { s.leads[d] = 0 })
		}
	}
	r.read(s, do)
}

func (s *reads) replicate(l, f int) {
	index := appendEntries(&s.trio[l], &s.trio[f])
	s.commit[f] = max(s.commit[f], min(s.commit[l], index)) // the append was sent before its answer counted
	if index > 0 && s.trio[l].acknowledged(f, index, allThree) {
		s.commit[l] = max(s.commit[l], s.trio[l].commit)
		if s.commit[l] > s.committed.n {
			s.committed = s.trio[l].log.upTo(s.commit[l])
		}
	}
}

// read emits the steps of the round.
func (r readRules) read(s reads, do func(step, func(*reads))) {
	q := s.round
	m, index := s.trio[q.leader], s.commit[q.leader]
	switch q.phase {
	case noRound:
		for d, term := range s.leads {
			if term != 0 {
				do(say("%s begins a round in term %d", uint8(d), term), func(s *reads) {
					s.round = round{phase: begun, leader: uint8(d), term: term, confirmed: 1 << d}
				})
			}
		}
	case begun:
		do(say("a reader joins; %d entries are committed", s.committed.n), func(s *reads) {
			s.round.phase, s.round.must = joined, s.committed.n
		})
	case joined:
		if !r.WaitsForOpening || m.log.term(index) >= q.term {
			do(say("%s takes its commit index, %d", q.leader, index), func(s *reads) { s.round.phase, s.round.index = indexed, index })
		}
	case indexed:
		if bits.OnesCount8(q.confirmed) > 1 && (!r.ChecksItself || m.role == leader && m.term == q.term) {
			do(say("the reader gets the state at entry %d", q.index), func(s *reads) {
				s.round.phase = answered
				if q.index < q.must {
					s.broken = staleRead
				}
			})
		}
	}
	if q.phase == indexed || !r.AsksAfterIndex && (q.phase == begun || q.phase == joined) {
		r.ask(s, do)
	}
}

func (r readRules) ask(s reads, do func(step, func(*reads))) {
	q := s.round
	for d, m := range s.trio {
		if q.confirmed>>d&1 == 0 && (m.term == q.term || !r.WantsExactTerm) {
			do(say("%s answers %s with term %d", uint8(d), q.leader, m.term), func(s *reads) { s.round.confirmed |= 1 << d })
		}
	}
}
