package model

// diskRules are the guards for entries that a leader sends, and that raft counts as
// stored, before they are on the leader's disk.
type diskRules struct {
	// A leader applies, and therefore answers, only entries that its own disk has.
	AppliesSynced bool
	// A leader notifies followers only of commits up to the last entry on its own disk.
	TellsSynced bool
	// A follower applies no entry beyond the entries that the append with the commit
	// index has compared.
	AppliesCompared bool
	// A directory that lost its log does not take part any more.
	RefusesBlank bool
}

// disk is three voters that crash. A follower syncs entries before it acknowledges them.
type disk struct {
	trio    trio
	synced  [3]uint8 // the end of the log on the disk
	applied entries  // the longest log that any node has applied
	crashes uint8
	broken  promise
}

func (r diskRules) system(b bounds) system[disk] {
	return system[disk]{
		nodes: []string{"n1", "n2", "n3"}, start: disk{trio: firstLeader()},
		next:   func(s disk, emit func(step, disk)) { r.next(s, b, change(s, emit)) },
		broken: func(s disk) promise { return s.broken },
	}
}

func (r diskRules) next(s disk, b bounds, do func(step, func(*disk))) {
	elections(s.trio, func(s *disk) *trio { return &s.trio }, b, do)
	for d, m := range s.trio {
		name := uint8(d)
		if m.elected() {
			do(say("%s leads term %d", name, m.term), func(s *disk) { s.trio[d].lead(d, d) })
		}
		if m.role == leader {
			r.replicate(s, d, do)
			if m.log.n < b.entries {
				do(say("%s takes a write as entry %d", name, m.log.n+1), func(s *disk) { s.trio[d].store(write|entry(d), d) })
			}
		}
		if s.synced[d] < m.log.n {
			do(say("the disk of %s has entry %d", name, s.synced[d]+1), func(s *disk) {
				s.synced[d]++
				r.leaderApplies(s, d)
			})
		}
		if s.crashes < b.crashes && !m.refused {
			r.crash(s, d, do)
		}
	}
}

// replicate lets a leader send a new entry, or entries that the follower already has. The
// follower acknowledges the latter even if it was the leader before and its disk does not
// have them.
func (r diskRules) replicate(s disk, l int, do func(step, func(*disk))) {
	for f := range s.trio {
		if f == l {
			continue
		}
		do(say("%s appends to %s", uint8(l), uint8(f)), func(s *disk) {
			if index := appendEntries(&s.trio[l], &s.trio[f]); index > 0 {
				s.synced[f] = s.trio[f].log.n // in order: earlier entries are synced, too
				r.acknowledged(s, l, f, index)
			}
		})
		has := s.trio[l].log.common(s.trio[f].log)
		if has > s.trio[l].acked[f] && s.trio[f].term <= s.trio[l].term && !s.trio[f].refused {
			do(say("%s sends %s entry %d, which it has", uint8(l), uint8(f), has), func(s *disk) {
				s.trio[f].follow(s.trio[l].term)
				r.acknowledged(s, l, f, has)
			})
		}
	}
}

// acknowledged handles an append that has verified the follower's log up to an index.
func (r diskRules) acknowledged(s *disk, l, f int, index uint8) {
	commit := s.trio[l].commit
	if r.TellsSynced {
		commit = min(commit, s.synced[l])
	}
	if r.AppliesCompared {
		commit = min(commit, index)
	}
	s.apply(f, commit)
	s.trio[l].acknowledged(f, index, allThree)
	r.leaderApplies(s, l)
}

func (r diskRules) leaderApplies(s *disk, l int) {
	index := s.trio[l].commit
	if r.AppliesSynced {
		index = min(index, s.synced[l])
	}
	s.apply(l, index)
}

func (s *disk) apply(d int, index uint8) {
	log := s.trio[d].log.upTo(index)
	if log.contradicts(s.applied) {
		s.broken = lostApplied
	}
	if log.n > s.applied.n {
		s.applied = log
	}
}

func (r diskRules) crash(s disk, d int, do func(step, func(*disk))) {
	m, name := s.trio[d], uint8(d)
	restart := func(s *disk, end uint8) {
		s.crashes++
		s.trio[d].follow(m.term)
		s.trio[d].log, s.synced[d] = m.log.upTo(end), end
	}
	for end := s.synced[d]; end <= m.log.n; end++ {
		do(fault("%s crashes and has its log up to entry %d", name, end), func(s *disk) { restart(s, end) })
	}
	if m.log.n > 0 {
		do(fault("%s loses its log, but not its term and vote", name), func(s *disk) {
			restart(s, 0)
			s.trio[d].refused = r.RefusesBlank
		})
	}
}
