package model

import "math/bits"

// This file contains the code that the models share: properties, bounds, and the rules in figure 2
// of the Raft paper. A request and its response are a single step. A model adds separate steps if a
// delayed or lost response matters.

// property is a guarantee of the cluster. A state records the first property that is violated.
type property uint8

const (
	intact property = iota
	splitBrain
	lostWrite
	wrongMajority
	lostApplied
	staleRead
	lostEntries
	claimsDeleted
	neverFollows
	neverElected
	neverCommitted
	mixedStates
	divergedState
	outOfOrder
	hiddenExpiry
	lostRow
	neverRecovers
	outrankedOriginal
	wrongCopy
	staysPaused
)

func (p property) String() string {
	return [...]string{
		intact:            "no property is violated",
		wrongCopy:         "a successor lacks an acknowledged row, or has one twice",
		staysPaused:       "the source of a reshard stays paused",
		splitBrain:        "two leaders have acknowledged writes at the same index",
		lostWrite:         "an acknowledged write is lost",
		wrongMajority:     "a majority confirms a leader that lacks an acknowledged write",
		lostApplied:       "an applied entry, already visible to clients, is lost",
		staleRead:         "a linearizable read misses an acknowledged write",
		lostEntries:       "a follower has lost entries that it acknowledged",
		claimsDeleted:     "a follower's deleted entries make its log look up to date in an election",
		neverFollows:      "a follower can never catch up",
		neverElected:      "no leader can be elected although a majority of the voters is running",
		neverCommitted:    "a node serves a state that was never committed",
		mixedStates:       "a node serves a partially restored state, or a mix of two restores",
		divergedState:     "a node serves a state that does not match the log",
		outOfOrder:        "a write is executed twice or out of order",
		hiddenExpiry:      "a client relies on a session that has expired",
		lostRow:           "a bucket leader lacks a committed record",
		neverRecovers:     "a bucket never gets a leader that commits with all running replicas in its ISR",
		outrankedOriginal: "a copy makes the cluster reject the original directory",
	}[p]
}

// bounds limit the state space: the highest term, the log length, and the number of crashes and
// delayed responses.
type bounds struct{ terms, entries, crashes, delays uint8 }

const (
	directories = 4 // the maximum number that any model uses
	maxEntries  = 5
)

const (
	follower uint8 = iota
	candidate
	leader
)

// entry is a log entry, with the term in the upper three bits and the content in the lower five.
// The content identifies the leader, so that two leaders in the same term would write different
// entries.
type entry uint8

const (
	opening       entry = 0 << 2 // the first entry of a term; the low bits identify the leader
	write         entry = 1 << 2 // a client write; the low bits identify the leader
	configuration entry = 1 << 4 // a configuration; the low bits are the set of voting directories
)

func newEntry(term uint8, content entry) entry { return entry(term)<<5 | content }

// entries is a log. Indexes start at 1.
type entries struct {
	n  uint8
	at [maxEntries]entry
}

// term returns the term of an entry, or 0 for index 0.
func (l entries) term(index uint8) uint8 {
	if index == 0 {
		return 0
	}
	return uint8(l.at[index-1] >> 5)
}

func (l *entries) add(e entry) {
	l.at[l.n] = e
	l.n++
}

// upTo returns a copy of the log that ends at the given index.
func (l entries) upTo(index uint8) entries {
	for i := index; i < l.n; i++ {
		l.at[i] = 0
	}
	l.n = min(l.n, index)
	return l
}

// common returns the length of the common prefix of two logs.
func (l entries) common(o entries) uint8 {
	i := uint8(0)
	for i < min(l.n, o.n) && l.at[i] == o.at[i] {
		i++
	}
	return i
}

// contradicts reports whether two logs have different entries at the same index.
func (l entries) contradicts(o entries) bool { return l.common(o) < min(l.n, o.n) }

// upToDate reports whether a voter with log o may vote for a candidate with log l.
func (l entries) upToDate(o entries) bool {
	if l.term(l.n) != o.term(o.n) {
		return l.term(l.n) > o.term(o.n)
	}
	return l.n >= o.n
}

// hasBit reports whether a bit set contains i.
func hasBit[I int | uint8](set uint8, i I) bool { return (set>>i)&1 != 0 }

// member is the Raft state of one directory.
type member struct {
	term, vote uint8 // vote is the chosen directory's index plus 1, or 0 if the member has not voted
	role       uint8
	votes      uint8 // bit set of the nodes that granted their vote (candidates only)
	excluded   bool  // true if the directory no longer participates
	log        entries
	commit     uint8              // used only by leaders
	acked      [directories]uint8 // the index that each node acknowledged (leaders only)
}

// follow makes m a follower in the given term, which must be at least m's current term.
func (m *member) follow(term uint8) {
	if term > m.term {
		m.term = term
		m.vote = 0
	}
	m.role = follower
	m.votes = 0
	m.commit = 0
	m.acked = [directories]uint8{}
}

func (m *member) campaign(directory, node int) {
	m.follow(m.term + 1)
	m.role = candidate
	m.vote = uint8(directory) + 1
	m.votes = 1 << node
}

// lead makes the candidate the leader and appends the first entry of its term.
func (m *member) lead(directory, node int) {
	m.role = leader
	m.votes = 0
	m.store(opening|entry(directory), node)
}

// store appends an entry to the leader's own log. Raft counts it as stored immediately.
func (m *member) store(content entry, node int) {
	m.log.add(newEntry(m.term, content))
	m.acked[node] = m.log.n
}

// requestVote handles a candidate's request and the voter's response.
func requestVote(c, voter *member, directory, node int) {
	if voter.excluded {
		return
	}
	if voter.term > c.term {
		c.follow(voter.term)
		return
	}
	if voter.term < c.term {
		voter.follow(c.term)
	}
	mayVote := voter.vote == 0 || voter.vote == uint8(directory)+1
	if mayVote && c.log.upToDate(voter.log) {
		voter.vote = uint8(directory) + 1
		c.votes |= 1 << node
	}
}

// appendEntries sends a follower the next entry that it lacks, if any. It returns the index that
// the follower acknowledges, or 0 if the append fails.
func appendEntries(l, f *member) uint8 {
	if f.excluded {
		return 0
	}
	if f.term > l.term {
		l.follow(f.term)
		return 0
	}

	f.follow(l.term)
	index := f.log.common(l.log)
	if index < l.log.n {
		f.log = f.log.upTo(index)
		f.log.add(l.log.at[index])
		index++
	}
	return index
}

// recordAck records an acknowledgment and reports whether the commit index advanced. A leader
// counts replicas only to commit entries of its own term (Raft paper, section 5.4.2).
func (m *member) recordAck(node int, index, voters uint8) bool {
	m.acked[node] = max(m.acked[node], index)
	have := uint8(0)
	for i := m.log.n; i > 0 && have == 0; i-- {
		n := 0
		for node, a := range m.acked {
			if hasBit(voters, node) && a >= i {
				n++
			}
		}
		if 2*n > bits.OnesCount8(voters) {
			have = i
		}
	}

	if have <= m.commit || m.log.term(have) != m.term {
		return false
	}

	m.commit = have
	return true
}

// trio is a fixed set of three voters, for models without membership changes.
type trio [3]member

const allThree = 0b111

// firstLeader returns a trio in which n1 is the leader of term 1, elected with the vote of n2.
// Using this as the initial state loses no generality, because nodes are symmetric and terms
// without a leader have no effect.
func firstLeader() trio {
	var t trio
	t[0].campaign(0, 0)
	requestVote(&t[0], &t[1], 0, 1)
	t[0].lead(0, 0)
	return t
}

// elections emits the election steps of three voters, except for the step in which a candidate
// becomes leader.
func elections[S any](t trio, of func(*S) *trio, b bounds, do func(step, func(*S))) {
	for d, m := range t {
		if m.role != leader && !m.excluded && m.term < b.terms && m.log.n < b.entries {
			do(action("%s starts an election in term %d", uint8(d), m.term+1), func(s *S) { of(s)[d].campaign(d, d) })
		}
		for to := range t {
			if m.role == candidate && !hasBit(m.votes, to) {
				do(action("%s requests the vote of %s", uint8(d), uint8(to)), func(s *S) {
					requestVote(&of(s)[d], &of(s)[to], d, to)
				})
			}
		}
	}
}

// isElected reports whether a candidate in a trio has a majority of the votes.
func (m *member) isElected() bool { return m.role == candidate && bits.OnesCount8(m.votes) > 1 }
