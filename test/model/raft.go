package model

import "math/bits"

// This file has the parts that several models share: promises, bounds, and the rules
// of raft as in figure 2 of the paper. A request and its answer are one step. If a
// late or lost answer makes a difference, a model has steps for it.

// promise is a guarantee of a cluster. A state records the first promise that is
// broken.
type promise uint8

const (
	intact promise = iota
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
	unlikeReplicas
)

func (p promise) String() string {
	return [...]string{
		intact:         "nothing is broken",
		splitBrain:     "two leaders have acknowledged writes at the same index",
		lostWrite:      "an acknowledged write is lost",
		wrongMajority:  "a majority confirms a leader that misses acknowledged writes",
		lostApplied:    "an entry that was applied, and so answered or read, is lost",
		staleRead:      "a linearizable read misses an acknowledged write",
		lostEntries:    "a follower has lost entries that it acknowledged",
		claimsDeleted:  "a follower counts deleted entries for as much as committed ones in an election",
		neverFollows:   "a follower can never follow again",
		neverElected:   "nobody can be elected although a majority of the voters runs",
		neverCommitted: "a node serves a state that was never committed",
		mixedStates:    "a node serves half of a restored state, or parts of two",
		unlikeReplicas: "a node serves another state than the log says",
	}[p]
}

// bounds limit the explored states: the highest term, the length of logs, and the
// number of crashes and late answers.
type bounds struct{ terms, entries, crashes, delays uint8 }

const (
	directories = 4 // the highest number in any model
	maxEntries  = 5
)

const (
	follower uint8 = iota
	candidate
	leader
)

// entry is a term in the upper three bits and a content in the lower five. The
// content names the leader: if two ever lead one term, their entries differ.
type entry uint8

const (
	opening       entry = 0 << 2 // the first entry of a term | leader
	write         entry = 1 << 2 // | leader
	configuration entry = 1 << 4 // | the set of voting directories
)

func in(term uint8, content entry) entry { return entry(term)<<5 | content }

// entries is a log. Indexes begin at 1.
type entries struct {
	n  uint8
	at [maxEntries]entry
}

// term returns the term of an entry, 0 for index 0.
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

// upTo returns the log without the entries after an index.
func (l entries) upTo(index uint8) entries {
	for i := index; i < l.n; i++ {
		l.at[i] = 0
	}
	l.n = min(l.n, index)
	return l
}

// common returns the last index up to which two logs are equal.
func (l entries) common(o entries) uint8 {
	i := uint8(0)
	for i < min(l.n, o.n) && l.at[i] == o.at[i] {
		i++
	}
	return i
}

// contradicts reports whether two logs have different entries at one index.
func (l entries) contradicts(o entries) bool { return l.common(o) < min(l.n, o.n) }

// upToDate reports whether a voter with log o may vote for a candidate with log l.
func (l entries) upToDate(o entries) bool {
	if l.term(l.n) != o.term(o.n) {
		return l.term(l.n) > o.term(o.n)
	}
	return l.n >= o.n
}

// member is the raft state of one directory.
type member struct {
	term, vote uint8 // vote: the directory voted for in this term + 1, or 0
	role       uint8
	votes      uint8 // of a candidate: the nodes that voted for it
	refused    bool  // its directory must not take part any more
	log        entries
	commit     uint8              // of a leader
	acked      [directories]uint8 // of a leader: the index that each node acknowledged
}

// follow makes m a follower in a term that is not below its own.
func (m *member) follow(term uint8) {
	if term > m.term {
		m.term, m.vote = term, 0
	}
	m.role, m.votes, m.commit, m.acked = follower, 0, 0, [directories]uint8{}
}

func (m *member) campaign(directory, node int) {
	m.follow(m.term + 1)
	m.role, m.vote, m.votes = candidate, uint8(directory)+1, 1<<node
}

// lead makes the candidate the leader of its term, with a first entry of that term.
func (m *member) lead(directory, node int) {
	m.role, m.votes = leader, 0
	m.store(opening|entry(directory), node)
}

// store appends an entry to a leader's own log, which raft counts at once.
func (m *member) store(content entry, node int) {
	m.log.add(in(m.term, content))
	m.acked[node] = m.log.n
}

// requestVote handles the request of a candidate and the answer of a voter.
func requestVote(c, voter *member, directory, node int) {
	if voter.refused {
		return
	}
	if voter.term > c.term {
		c.follow(voter.term)
		return
	}
	if voter.term < c.term {
		voter.follow(c.term)
	}
	if (voter.vote == 0 || voter.vote == uint8(directory)+1) && c.log.upToDate(voter.log) {
		voter.vote = uint8(directory) + 1
		c.votes |= 1 << node
	}
}

// appendEntries sends a follower the next entry that it lacks, if there is one. It
// returns the index that the follower acknowledges, 0 for none.
func appendEntries(l, f *member) uint8 {
	if f.refused {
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

// acknowledged counts an acknowledgement and reports whether more entries are
// committed. A leader counts acknowledgements only for entries of its own term.
func (m *member) acknowledged(node int, index, voters uint8) bool {
	m.acked[node] = max(m.acked[node], index)
	have := uint8(0)
	for i := m.log.n; i > 0 && have == 0; i-- {
		n := 0
		for node, a := range m.acked {
			if voters>>node&1 == 1 && a >= i {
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

// trio is three voters that never change, for models without changes of the members.
type trio [3]member

const allThree = 0b111

// firstLeader is a trio in which n1 leads term 1 with the vote of n2. This start
// covers all cases, because the names of nodes are interchangeable, and terms without
// a leader do not matter.
func firstLeader() trio {
	var t trio
	t[0].campaign(0, 0)
	requestVote(&t[0], &t[1], 0, 1)
	t[0].lead(0, 0)
	return t
}

// elections emits the steps of elections among three voters, except that a candidate
// becomes the leader.
func elections[S any](t trio, of func(*S) *trio, b bounds, do func(step, func(*S))) {
	for d, m := range t {
		if m.role != leader && !m.refused && m.term < b.terms && m.log.n < b.entries {
			do(say("%s stands for election in term %d", uint8(d), m.term+1), func(s *S) { of(s)[d].campaign(d, d) })
		}
		for to := range t {
			if m.role == candidate && m.votes>>to&1 == 0 {
				do(say("%s asks %s for its vote", uint8(d), uint8(to)), func(s *S) { requestVote(&of(s)[d], &of(s)[to], d, to) })
			}
		}
	}
}

// elected reports whether a candidate of a trio has the votes that it needs.
func (m *member) elected() bool { return m.role == candidate && bits.OnesCount8(m.votes) > 1 }
