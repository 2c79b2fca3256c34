package model

// orderRules are the rules that keep the writes of a ZooKeeper session in order.
type orderRules struct {
	// If RequiresNextSequence is true, the state machine executes a session's command only when its
	// sequence number directly follows the last one used.
	RequiresNextSequence bool
	// If SkipsDuplicates is true, the state machine does not execute a sequence number twice.
	SkipsDuplicates bool
	// If FencesConnection is true, resuming a session invalidates every sequence number that the
	// previous connection may still have in flight.
	FencesConnection bool
}

const (
	// connections is the number of connections that a session uses during its lifetime.
	connections = 2
	// window is the maximum number of sequence numbers that one connection uses.
	window = 4
)

// order models the writes of one session. Each connection may submit each write any number of
// times. As during an election, any submission may be lost, and the remaining submissions may enter
// the log in any order.
type order struct {
	// current is the index of the connection that the client is using.
	current uint8
	// sent is the number of writes that the client has sent on each connection.
	sent [connections]uint8
	// first is the sequence number of the first write of each connection.
	first [connections]uint8
	// These two fields form the session's record in the state machine. The executed field has one
	// bit per sequence number.
	watermark uint8
	executed  uint16
	// done is the number of writes executed for each connection.
	done   [connections]uint8
	broken property
}

func (r orderRules) system(b bounds) system[order] {
	return system[order]{
		start:  order{first: [connections]uint8{1}},
		next:   func(s order, emit func(step, order)) { r.next(s, b, change(s, emit)) },
		broken: func(s order) property { return s.broken },
	}
}

func (r orderRules) next(s order, b bounds, do func(step, func(*order))) {
	if c := s.current; s.sent[c] < min(b.entries, window) {
		do(action("the client sends write %d on connection %d", s.sent[c]+1, c+1), func(s *order) { s.sent[c]++ })
	}
	if s.current+1 < connections {
		do(action("the client resumes the session on connection %d", s.current+2), func(s *order) {
			s.current++
			s.first[s.current] = s.last() + 1
			if r.FencesConnection {
				s.watermark = s.last() + window
				s.first[s.current] = s.watermark + 1
			}
		})
	}

	for c := range uint8(connections) {
		for write := range s.sent[c] {
			sequence := s.first[c] + write
			duplicate := s.executed>>sequence&1 != 0
			skipped := duplicate && r.SkipsDuplicates
			outOfTurn := !duplicate && r.RequiresNextSequence && sequence != s.last()+1
			if sequence <= s.watermark || skipped || outOfTurn {
				continue
			}

			do(action("write %d of connection %d is executed", write+1, c+1), func(s *order) {
				s.executed |= 1 << sequence
				if c != s.current || write != s.done[c] {
					s.broken = outOfOrder
				}
				s.done[c]++
			})
		}
	}
}

// last returns the highest sequence number that has been executed or invalidated.
func (s *order) last() uint8 {
	last := s.watermark
	for sequence := range uint8(16) {
		if s.executed>>sequence&1 != 0 {
			last = max(last, sequence)
		}
	}
	return last
}

// expiryRules are the rules for session expiry. They ensure that a ZooKeeper client stops relying
// on its session before the session expires.
type expiryRules struct {
	// If HoldsOutput is true, a node sends nothing to the client once the lease's age reaches
	// timeout/3 + slack/2.
	HoldsOutput bool
	// If CountsFromSubmission is true, the lease starts when the renewal is submitted, not when it
	// is confirmed.
	CountsFromSubmission bool
	// If AddsSlack is true, the session's TTL is the timeout plus the slack.
	AddsSlack bool
}

// expiry models the expiration of one session in discrete time. The timeout is 3*bounds.entries
// ticks, and the slack is two ticks. A message to the client takes less than one tick. Any message
// can be lost, including the notification that the connection is closed. A renewal can take any
// amount of time.
type expiry struct {
	renewed   uint8 // ticks since the cluster last renewed the session
	leased    uint8 // ticks since the start of the node's lease
	received  uint8 // ticks since the last frame arrived at the client
	submitted uint8 // ticks since the in-flight renewal was submitted; meaningless while idle
	phase     renewalPhase
	gaveUp    bool // the client no longer relies on the session
	expired   bool // the cluster has expired the session
}

type renewalPhase uint8

const (
	idle renewalPhase = iota
	submitted
	applied
)

const slack = 2

func (r expiryRules) system(b bounds) system[expiry] {
	return system[expiry]{
		next: func(s expiry, emit func(step, expiry)) { r.next(s, 3*b.entries, change(s, emit)) },
		broken: func(s expiry) property {
			if s.expired && !s.gaveUp {
				return hiddenExpiry
			}
			return intact
		},
	}
}

func (r expiryRules) next(s expiry, timeout uint8, do func(step, func(*expiry))) {
	if s.gaveUp {
		return
	}

	ttl := timeout
	if r.AddsSlack {
		ttl += slack
	}

	do(action("a tick passes"), func(s *expiry) {
		for _, age := range []*uint8{&s.renewed, &s.leased, &s.received, &s.submitted} {
			*age = min(*age+1, ttl)
		}
		s.gaveUp = s.received > 2*timeout/3 // the extra tick is the delay of the last message
	})

	safeToSend := s.leased < timeout/3+slack/2
	sendsAnyway := !r.HoldsOutput && s.leased < timeout
	if safeToSend || sendsAnyway {
		do(action("the client receives a frame"), func(s *expiry) { s.received = 0 })
	}

	switch s.phase {
	case idle:
		do(action("the node submits a renewal"), func(s *expiry) {
			s.phase = submitted
			s.submitted = 0
		})
	case submitted:
		do(action("the cluster applies the renewal"), func(s *expiry) {
			s.phase = applied
			s.renewed = 0
		})
	case applied:
		do(action("the node receives the confirmation"), func(s *expiry) {
			s.phase = idle
			s.leased = 0
			if r.CountsFromSubmission {
				s.leased = s.submitted
			}
		})
	}

	if s.renewed >= ttl {
		do(action("the cluster expires the session"), func(s *expiry) { s.expired = true })
	}
}
