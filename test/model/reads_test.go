package model

import "math/bits"

// readRules are the rules of linearizable reads.
type readRules struct {
	// If WaitsForOpening is true, a leader does not choose a read index until an entry of its term
	// is committed.
	WaitsForOpening bool
	// If ConfirmsAfterIndex is true, the leader queries the voters only after it has chosen the
	// read index. It chooses the index after the last reader has joined the round.
	ConfirmsAfterIndex bool
	// If RequiresExactTerm is true, a response confirms leadership only if it has exactly the
	// leader's term.
	RequiresExactTerm bool
	// If ChecksItself is true, a round succeeds only if the Raft instance is still the leader of
	// the round's term when the round ends.
	ChecksItself bool
}

// reads models three voters and one ReadIndex round (Raft dissertation, section 6.4).
type reads struct {
	trio trio
	// leads holds each node's leadership term as seen by the layer above Raft, or 0 if that layer
	// does not consider the node the leader. That layer learns of leadership changes with a delay.
	leads     [3]uint8
	commit    [3]uint8 // the commit index that each node knows
	committed entries  // the entries that any leader has committed, which include all acknowledged writes
	round     round
	broken    property
}

type round struct {
	phase     roundPhase
	leader    uint8
	term      uint8
	index     uint8
	minIndex  uint8 // the commit index when the reader joined
	confirmed uint8 // bit set of voters
}

type roundPhase uint8

const (
	noRound roundPhase = iota
	begun
	joined  // a reader has joined the round
	indexed // the round has its index
	responded
)

func (r readRules) system(b bounds) system[reads] {
	start := reads{trio: firstLeader()}
	start.leads[0] = 1
	return system[reads]{
		nodes: []string{"n1", "n2", "n3"}, start: start,
		next:   func(s reads, emit func(step, reads)) { r.next(s, b, change(s, emit)) },
		broken: func(s reads) property { return s.broken },
	}
}

func (r readRules) next(s reads, b bounds, do func(step, func(*reads))) {
	elections(s.trio, func(s *reads) *trio { return &s.trio }, b, do)
	for d, m := range s.trio {
		name := uint8(d)
		if m.isElected() {
			do(action("%s becomes leader in term %d", name, m.term), func(s *reads) {
				s.trio[d].lead(d, d)
				s.leads[d] = m.term
			})
		}
		if m.role == leader && m.log.n < b.entries {
			do(action("%s appends a write as entry %d", name, m.log.n+1), func(s *reads) { s.trio[d].store(write|entry(d), d) })
		}

		for f := range s.trio {
			if m.role == leader && f != d {
				do(action("%s replicates to %s", name, uint8(f)), func(s *reads) { s.replicate(d, f) })
			}
		}

		if m.role != leader && s.leads[d] != 0 {
			do(action("%s notices that it is no longer the leader", name), func(s *reads) { s.leads[d] = 0 })
		}
	}
	r.read(s, do)
}

func (s *reads) replicate(l, f int) {
	index := appendEntries(&s.trio[l], &s.trio[f])
	s.commit[f] = max(s.commit[f], min(s.commit[l], index)) // the append was sent before its response was counted
	if index > 0 && s.trio[l].recordAck(f, index, allThree) {
		s.commit[l] = max(s.commit[l], s.trio[l].commit)
		if s.commit[l] > s.committed.n {
			s.committed = s.trio[l].log.upTo(s.commit[l])
		}
	}
}

// read emits the steps of the round.
func (r readRules) read(s reads, do func(step, func(*reads))) {
	q := s.round
	m := s.trio[q.leader]
	index := s.commit[q.leader]
	switch q.phase {
	case noRound:
		for d, term := range s.leads {
			if term != 0 {
				do(action("%s starts a read round in term %d", uint8(d), term), func(s *reads) {
					s.round = round{phase: begun, leader: uint8(d), term: term, confirmed: 1 << d}
				})
			}
		}
	case begun:
		do(action("a reader joins; %d entries are committed", s.committed.n), func(s *reads) {
			s.round.phase = joined
			s.round.minIndex = s.committed.n
		})
	case joined:
		if !r.WaitsForOpening || m.log.term(index) >= q.term {
			do(action("%s takes its commit index, %d, as the read index", q.leader, index), func(s *reads) {
				s.round.phase = indexed
				s.round.index = index
			})
		}
	case indexed:
		stillLeads := m.role == leader && m.term == q.term
		passesOwnCheck := stillLeads || !r.ChecksItself
		if bits.OnesCount8(q.confirmed) > 1 && passesOwnCheck {
			do(action("the reader gets the state at entry %d", q.index), func(s *reads) {
				s.round.phase = responded
				if q.index < q.minIndex {
					s.broken = staleRead
				}
			})
		}
	}

	beforeIndex := q.phase == begun || q.phase == joined
	queriesEarly := beforeIndex && !r.ConfirmsAfterIndex
	if q.phase == indexed || queriesEarly {
		r.queryVoters(s, do)
	}
}

func (r readRules) queryVoters(s reads, do func(step, func(*reads))) {
	q := s.round
	for d, m := range s.trio {
		if !hasBit(q.confirmed, d) && (m.term == q.term || !r.RequiresExactTerm) {
			do(action("%s responds to %s with term %d", uint8(d), q.leader, m.term), func(s *reads) {
				s.round.confirmed |= 1 << d
			})
		}
	}
}
