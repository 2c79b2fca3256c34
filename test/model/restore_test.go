package model

// restoreRules are the rules of a restore that is replicated as log entries: a begin entry, the
// parts, and a commit entry.
type restoreRules struct {
	// If SwapsInLogOrder is true, every node, including the leader, starts serving the restored
	// state when it applies the commit entry. If it is false, the leader serves the restored state
	// as soon as it has all parts.
	SwapsInLogOrder bool
	// If IdentifiesRestore is true, each part and commit entry identifies the restore that it
	// belongs to.
	IdentifiesRestore bool
	// If ChecksParts is true, a commit entry is rejected when a part is missing.
	ChecksParts bool
	// If KeepsStaged is true, a snapshot contains the staged state as well as the served state.
	KeepsStaged bool
}

// restore models two nodes that share one log. There are two restores, each with two
// parts. Elections are covered by other models. In this model, the next leader has all committed
// entries and any prefix of the uncommitted ones. The sender of a restore does not notice a leader
// change and keeps sending.
type restore struct {
	log       [2 * (parts + 2)]command
	n         uint8
	committed uint8
	leader    uint8
	sent      [2]uint8 // number of commands sent for each restore
	node      [2]machine
	broken    property
}

const parts = 2

// command is one log entry of restore 1 or restore 2. Number 0 is the begin entry, number parts+1
// is the commit entry, and the numbers in between are the parts.
type command struct{ restore, number uint8 }

// content records which restore each part of a state came from.
type content [parts]uint8

type machine struct {
	applied uint8
	served  content
	staging uint8 // the restore being staged, or 0
	staged  content
}

func (r restoreRules) system(b bounds) system[restore] {
	return system[restore]{
		nodes:  []string{"n1", "n2"},
		next:   func(s restore, emit func(step, restore)) { r.next(s, b, change(s, emit)) },
		broken: func(s restore) property { return s.broken },
	}
}

func (r restoreRules) apply(m *machine, c command) {
	m.applied++
	superseded := r.IdentifiesRestore && m.staging != c.restore
	switch {
	case c.number == 0:
		m.staging = c.restore
		m.staged = content{}
	case m.staging == 0 || superseded:
		// The command is rejected because another restore has started or this one has finished.
	case c.number <= parts:
		m.staged[c.number-1] = c.restore
	default:
		complete := m.staged[0] != 0 && m.staged[1] != 0
		if complete || !r.ChecksParts {
			m.served = m.staged
		}
		m.staging = 0
		m.staged = content{}
	}
}

func (r restoreRules) next(s restore, b bounds, do func(step, func(*restore))) {
	for i, number := range s.sent {
		if s.n < b.entries && number < parts+2 {
			c := command{restore: uint8(i) + 1, number: number}
			text := [...]string{"the begin entry", "part 1", "part 2", "the commit"}[number]
			do(action("%s stores "+text+" of restore %d as entry %d", s.leader, c.restore, s.n+1), func(s *restore) {
				r.store(s, c)
			})
		}
	}

	if s.committed < s.n {
		do(action("entry %d is committed", s.committed+1), func(s *restore) { s.committed++ })
		for end := s.committed; end <= s.n; end++ {
			do(fault("%s is partitioned, and the other node becomes leader with the log up to entry %d", s.leader, end),
				func(s *restore) {
					clear(s.log[end:])
					s.n = end
					s.leader = 1 - s.leader
					r.check(s)
				})
		}
	}

	for d, m := range s.node {
		if m.applied < s.committed {
			do(action("%s applies entry %d", uint8(d), m.applied+1), func(s *restore) {
				r.apply(&s.node[d], s.log[m.applied])
				r.check(s)
			})
		}
		if m.staging != 0 && !r.KeepsStaged {
			do(fault("%s restarts from a snapshot up to entry %d", uint8(d), m.applied), func(s *restore) {
				s.node[d].staging = 0
				s.node[d].staged = content{}
			})
		}
	}
}

func (r restoreRules) store(s *restore, c command) {
	s.log[s.n] = c
	s.n++
	s.sent[c.restore-1]++
	if c.number == parts+1 && !r.SwapsInLogOrder {
		s.node[s.leader].served = content{c.restore, c.restore}
	}
}

// check compares the states that nodes serve with the state that results from the
// committed log.
func (r restoreRules) check(s *restore) {
	for _, m := range s.node {
		var want machine
		for _, c := range s.log[:m.applied] {
			r.apply(&want, c)
		}
		switch {
		case m.served[0] != m.served[1]:
			s.broken = mixedStates
		case m.served != want.served && !r.SwapsInLogOrder:
			s.broken = neverCommitted
		case m.served != want.served:
			s.broken = divergedState
		}
	}
}
