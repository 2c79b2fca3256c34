package model

// installRules are the rules of a follower that receives snapshots.
type installRules struct {
	// If SkipsCovered is true, a follower does not install a snapshot whose last entry it has
	// already applied or stored. It still acknowledges the snapshot.
	SkipsCovered bool
	// If SkipsPresent is true, an append skips entries that the log already has.
	SkipsPresent bool
	// If CutsAtSnapshot is true, an append skips entries that the follower's snapshot already
	// covers.
	CutsAtSnapshot bool
	// ReplacesDeleted applies to an entry that a snapshot installation deleted but that Raft still
	// has cached. If it is true, an append treats such an entry as a conflict rather than as
	// an error.
	ReplacesDeleted bool
	// If ClearsMismatchedLog is true, a follower clears its log on startup if the log does not
	// match the snapshot.
	ClearsMismatchedLog bool
}

// install models a leader and one follower as hashicorp/raft implements them. Other nodes, which
// are not modeled, acknowledge the entries that the leader commits and elect the next leader.
type install struct {
	leader   sender
	follower receiver
	late     message // a message that is still in flight after its sender has timed out
	owed     uint8   // the last committed entry that the follower acknowledged
}

// terms represents a log as the term of each entry, starting at index 1. A missing entry is 0.
type terms [maxEntries + 1]uint8

type sender struct {
	term, last, commit uint8
	log                terms // the whole log, although only entries after the snapshot can be sent
	snapshot           uint8
	next, match        uint8 // nextIndex and matchIndex of the follower
}

type receiver struct {
	term           uint8
	log            terms
	last, lastTerm uint8 // the last index and term as cached by Raft
	snapshot       uint8 // the last index of the snapshot
	snapshotTerm   uint8 // the term of that entry
	applied        uint8
}

// message carries either a snapshot or the entries with indexes in (prev, last]. For a snapshot,
// the field named last is the snapshot's last index. A zero term represents the absence of a
// message.
type message struct {
	term       uint8
	isSnapshot bool
	prev, last uint8
	commit     uint8
	log        terms
}

func (r installRules) system(b bounds) system[install] {
	s := install{leader: sender{term: 1, last: 1, next: 1, log: terms{0, 1}}}
	return system[install]{
		start: s,
		next:  func(s install, emit func(step, install)) { r.next(s, b, change(s, emit)) },
		broken: func(s install) property {
			for i := uint8(1); i <= max(s.owed, s.leader.match); i++ {
				if s.follower.snapshot < i && s.follower.log[i] != s.leader.log[i] {
					return lostEntries
				}
			}
			if f := s.follower; f.last > max(f.lastStored(), f.snapshot) && f.lastTerm >= s.leader.log[s.leader.commit] {
				// The follower could be elected although it lacks committed entries, or could deny
				// its vote to a candidate that has them.
				return claimsDeleted
			}
			return intact
		},
		recovered:   func(s install) bool { return s.leader.match == s.leader.last },
		mustRecover: func(install) bool { return true },
		stuck:       neverFollows,
	}
}

func (r installRules) next(s install, b bounds, do func(step, func(*install))) {
	m := s.leader.nextMessage()
	f := s.follower
	text := "the leader sends the entries after %d up to %d"
	if m.isSnapshot {
		text = "the leader sends, instead of the entries after %d, its snapshot up to %d"
	}

	do(action(text, m.prev, m.last), func(s *install) {
		ok, last := r.receive(&s.follower, m)
		s.leader.handleResponse(m, ok, last)
		s.owed = max(s.owed, min(s.leader.match, s.leader.commit))
	})

	do(fault(text+"; the response is lost", m.prev, m.last), func(s *install) { r.receive(&s.follower, m) })
	if s.late.term == 0 {
		do(fault(text+"; the message is delayed", m.prev, m.last), func(s *install) { s.late = m })
	} else {
		do(fault("the delayed message arrives"), func(s *install) {
			r.receive(&s.follower, s.late)
			s.late = message{}
		})
	}

	do(fault("the follower restarts"), func(s *install) { r.open(s) })
	if m.isSnapshot && f.snapshot < m.last {
		do(fault("the follower crashes after storing the snapshot up to %d, before clearing its log", m.last),
			func(s *install) {
				s.follower.snapshot = m.last
				s.follower.snapshotTerm = m.log[m.last]
				r.open(s)
			})
	}
	if f.applied > f.snapshot {
		do(fault("the follower takes a snapshot up to %d and compacts its log", f.applied), func(s *install) {
			s.follower.snapshot = f.applied
			s.follower.snapshotTerm = f.log[f.applied]
			clear(s.follower.log[:f.applied+1])
		})
	}
	s.leader.proceed(b, do)
}

// proceed emits the steps that do not involve the follower.
func (l sender) proceed(b bounds, do func(step, func(*install))) {
	if l.last < b.entries {
		do(fault("the leader appends a write as entry %d", l.last+1), func(s *install) {
			s.leader.last++
			s.leader.log[s.leader.last] = l.term
		})
	}
	if l.commit < l.last {
		do(fault("entry %d is committed", l.commit+1), func(s *install) {
			s.leader.commit++
			s.owed = max(s.owed, min(l.match, s.leader.commit))
		})
	}
	if l.snapshot < l.commit {
		do(fault("the leader takes a snapshot up to %d and compacts its log", l.commit), func(s *install) {
			s.leader.snapshot = l.commit
		})
	}
	if l.term < b.terms && l.commit < b.entries {
		do(fault("a new leader overwrites the uncommitted entries, starting at %d", l.commit+1), func(s *install) {
			clear(s.leader.log[l.commit+1:])
			s.leader.term = l.term + 1
			s.leader.last = l.commit + 1
			s.leader.next = l.commit + 1
			s.leader.match = 0
			s.leader.log[l.commit+1] = l.term + 1
		})
	}
}

// nextMessage returns the next message that Raft sends. This normally contains the entries
// starting at the follower's nextIndex. If those entries or the preceding entry have been
// compacted, it contains the snapshot instead.
func (l sender) nextMessage() message {
	m := message{term: l.term, prev: l.next - 1, last: l.last, commit: l.commit, log: l.log}
	if m.prev < l.snapshot {
		m.isSnapshot = true
		m.last = l.snapshot
	}
	return m
}

func (l *sender) handleResponse(m message, ok bool, last uint8) {
	if !ok {
		l.next = max(min(l.next-1, last+1), 1)
		return
	}
	l.next = m.last + 1
	if m.last > m.prev { // empty appends do not advance matchIndex
		l.match = max(l.match, m.last)
	}
}

// receive handles a message. It returns whether the follower acknowledges it, and the last index
// that the follower reports.
func (r installRules) receive(f *receiver, m message) (ok bool, last uint8) {
	last = max(f.last, f.snapshot)
	if m.term < f.term {
		return false, last
	}
	f.term = m.term
	if m.isSnapshot {
		r.install(f, m)
		return true, last
	}
	return r.append(f, m), last
}

func (r installRules) install(f *receiver, m message) {
	covered := f.applied >= m.last || f.log[m.last] == m.log[m.last]
	if r.SkipsCovered && covered {
		return
	}
	f.snapshot = m.last
	f.snapshotTerm = m.log[m.last]
	f.applied = m.last
	f.log = terms{} // Raft keeps its cached last index
}

func (r installRules) append(f *receiver, m message) bool {
	if r.CutsAtSnapshot && m.prev <= f.snapshot {
		m.prev = min(f.snapshot, m.last) // earlier entries are committed and therefore equal
	} else if m.prev > 0 {
		have := f.log[m.prev]
		if m.prev == f.last && f.last >= f.snapshot {
			have = f.lastTerm
		} else if m.prev == f.snapshot && f.last < f.snapshot {
			have = f.snapshotTerm
		}
		if have != m.log[m.prev] {
			return false
		}
	}

	from := m.prev + 1
	for r.SkipsPresent && from <= min(m.last, f.last) && f.log[from] == m.log[from] {
		from++
	}

	if from <= m.last {
		cachedButDeleted := from <= f.last && f.log[from] == 0
		if cachedButDeleted && !r.ReplacesDeleted {
			return false // Raft cannot find the entry
		}
		if f.lastStored() > 0 && from > f.lastStored()+1 {
			return false // the store rejects a gap
		}
		clear(f.log[from:])
		copy(f.log[from:m.last+1], m.log[from:])
		f.last, f.lastTerm = m.last, m.log[m.last]
	}

	f.applied = max(f.applied, min(m.commit, m.last))
	return true
}

// lastStored returns the last index in the log, or 0 if the log is empty.
func (f *receiver) lastStored() uint8 {
	i := uint8(maxEntries)
	for i > 0 && f.log[i] == 0 {
		i--
	}
	return i
}

// open starts Raft from the data on disk. Messages in flight to the old instance are lost.
func (r installRules) open(s *install) {
	f := &s.follower
	last := f.lastStored()
	conflicts := f.log[f.snapshot] != 0 && f.log[f.snapshot] != f.snapshotTerm
	mismatched := last < f.snapshot || conflicts
	if r.ClearsMismatchedLog && mismatched {
		f.log = terms{}
		last = 0
	}
	f.last, f.lastTerm = last, f.log[last]
	f.applied = f.snapshot
	s.late = message{}
}
