package model

// diskRules are the rules for entries that the leader has not synced yet. The leader sends such
// entries to followers, and Raft already counts them as stored on the leader.
type diskRules struct {
	// If AppliesSynced is true, a leader applies an entry and responds to the client only after the
	// entry is on the leader's own disk.
	AppliesSynced bool
	// If AnnouncesSynced is true, a leader never announces a commit index beyond the last entry on
	// its own disk.
	AnnouncesSynced bool
	// If AppliesCompared is true, a follower that receives a commit index applies only the entries
	// that the same append has verified against the leader's log.
	AppliesCompared bool
	// If RejectsBlank is true, a directory that has lost its log no longer participates in the
	// cluster.
	RejectsBlank bool
}

// disk models three voters that can crash. A follower syncs entries before it acknowledges them.
type disk struct {
	trio    trio
	synced  [3]uint8 // the last index on disk
	applied entries  // the longest log that any node has applied
	crashes uint8
	broken  property
}

func (r diskRules) system(b bounds) system[disk] {
	return system[disk]{
		nodes: []string{"n1", "n2", "n3"}, start: disk{trio: firstLeader()},
		next:   func(s disk, emit func(step, disk)) { r.next(s, b, change(s, emit)) },
		broken: func(s disk) property { return s.broken },
	}
}

func (r diskRules) next(s disk, b bounds, do func(step, func(*disk))) {
	elections(s.trio, func(s *disk) *trio { return &s.trio }, b, do)
	for d, m := range s.trio {
		name := uint8(d)
		if m.isElected() {
			do(action("%s becomes leader in term %d", name, m.term), func(s *disk) { s.trio[d].lead(d, d) })
		}
		if m.role == leader {
			r.replicate(s, d, do)
			if m.log.n < b.entries {
				do(action("%s appends a write as entry %d", name, m.log.n+1), func(s *disk) { s.trio[d].store(write|entry(d), d) })
			}
		}
		if s.synced[d] < m.log.n {
			do(action("%s syncs entry %d", name, s.synced[d]+1), func(s *disk) {
				s.synced[d]++
				r.leaderApplies(s, d)
			})
		}
		if s.crashes < b.crashes && !m.excluded {
			r.crash(s, d, do)
		}
	}
}

// replicate emits the steps in which a leader sends a new entry, or entries that the follower
// already has. The follower acknowledges entries that it already has. This includes unsynced
// entries that it appended while it was the leader.
func (r diskRules) replicate(s disk, l int, do func(step, func(*disk))) {
	for f := range s.trio {
		if f == l {
			continue
		}

		do(action("%s replicates to %s", uint8(l), uint8(f)), func(s *disk) {
			if index := appendEntries(&s.trio[l], &s.trio[f]); index > 0 {
				s.synced[f] = s.trio[f].log.n // writes are ordered, so earlier entries are synced too
				r.handleAck(s, l, f, index)
			}
		})

		has := s.trio[l].log.common(s.trio[f].log)
		if has > s.trio[l].acked[f] && s.trio[f].term <= s.trio[l].term && !s.trio[f].excluded {
			do(action("%s sends %s entry %d, which it already has", uint8(l), uint8(f), has), func(s *disk) {
				s.trio[f].follow(s.trio[l].term)
				r.handleAck(s, l, f, has)
			})
		}
	}
}

// handleAck handles a successful append. The append has confirmed that the follower's log
// matches the leader's log up to the given index.
func (r diskRules) handleAck(s *disk, l, f int, index uint8) {
	commit := s.trio[l].commit
	if r.AnnouncesSynced {
		commit = min(commit, s.synced[l])
	}
	if r.AppliesCompared {
		commit = min(commit, index)
	}
	s.apply(f, commit)
	s.trio[l].recordAck(f, index, allThree)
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
	m := s.trio[d]
	name := uint8(d)
	restart := func(s *disk, end uint8) {
		s.crashes++
		s.trio[d].follow(m.term)
		s.trio[d].log = m.log.upTo(end)
		s.synced[d] = end
	}

	for end := s.synced[d]; end <= m.log.n; end++ {
		do(fault("%s crashes and keeps its log up to entry %d", name, end), func(s *disk) { restart(s, end) })
	}

	if m.log.n > 0 {
		do(fault("%s loses its log, but not its term and vote", name), func(s *disk) {
			restart(s, 0)
			s.trio[d].excluded = r.RejectsBlank
		})
	}
}
