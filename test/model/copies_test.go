package model

// copyRules are the rules that tell a data directory from its copies.
type copyRules struct {
	// If BindsAddress is true, a directory starts at a new address only if the operator declares a move.
	BindsAddress bool
	// If DialsBack is true, a caller with an unknown run must respond at the address that it claims to have kept.
	DialsBack bool
	// If PrefersLiveOriginal is true, a caller with a new address is rejected while its old address responds.
	PrefersLiveOriginal bool
	// If DoubtsNewCallers is true, a caller with an unknown run cannot make a node retire its directory.
	DoubtsNewCallers bool
	// If ChecksRuns is true, a directory must contain the last run that its peer has seen.
	ChecksRuns bool
	// If ChecksStored is true, a directory must contain the entries that it has reported to its peer.
	ChecksStored bool
}

// place is one of the two addresses of a node.
type place uint8

const (
	nowhere place = iota
	home
	away
)

// volume is a data directory, and the process that runs on it.
type volume struct {
	exists     bool
	retired    bool
	listens    place // nowhere while the process is stopped
	advertises place
	declared   bool  // whether the operator has declared a move
	runs       uint8 // a set
	run        uint8
	entries    uint8

	// What the volume remembers about the other node.
	peerAt     place
	peerRun    uint8
	peerStored uint8
}

// copies models two members, and a copy of each. Volume v belongs to node v%2.
type copies struct {
	volumes [4]volume
	starts  uint8

	// protected is the number of entries that a node must have for the other original to accept it: those
	// that it has reported, or acknowledged after a start that its copy lacks.
	protected [2]uint8
	// replaced is true once the operator has put a copy in the place of a stopped original.
	replaced bool
	broken   property
}

func isOriginal(v int) bool { return v < 2 }

func (r copyRules) system(b bounds) system[copies] {
	original := volume{exists: true, listens: home, advertises: home, runs: 1, peerAt: home}
	return system[copies]{
		nodes:  []string{"n1", "n2", "the copy of n1", "the copy of n2"},
		start:  copies{volumes: [4]volume{original, original}},
		next:   func(s copies, emit func(step, copies)) { r.next(s, b, change(s, emit)) },
		broken: func(s copies) property { return s.broken },
	}
}

func (r copyRules) next(s copies, b bounds, do func(step, func(*copies))) {
	for v, own := range s.volumes {
		name := uint8(v)
		switch {
		case !own.exists:
			do(fault("the operator creates %s", name), func(s *copies) {
				s.volumes[v] = s.volumes[v%2]
				s.volumes[v].listens = nowhere
			})
		case own.listens != nowhere:
			do(fault("%s stops", name), func(s *copies) { s.volumes[v].listens = nowhere })
			r.dial(s, v, do)
		case !own.retired && s.starts < b.crashes:
			r.start(s, v, do)
		}
	}

	n1 := s.volumes[0]
	n2 := s.volumes[1]
	areConnected := n1.listens == home && n2.listens == home && n1.peerRun == n2.run && n2.peerRun == n1.run
	if areConnected && n1.entries < b.entries {
		do(fault("n1 and n2 acknowledge a write"), (*copies).write)
	}
	if areConnected {
		do(action("n1 and n2 report their stored entries"), (*copies).report)
	}
}

func (s *copies) write() {
	for node := range 2 {
		s.volumes[node].entries++
		copied := s.volumes[node+2]
		if copied.exists && !hasBit(copied.runs, int(s.volumes[node].run)) {
			s.protected[node] = s.volumes[node].entries
		}
	}
}

func (s *copies) report() {
	for node := range 2 {
		s.volumes[1-node].peerStored = s.volumes[node].entries
		s.protected[node] = s.volumes[node].entries
	}
}

// start emits the ways in which an operator can start a volume.
func (r copyRules) start(s copies, v int, do func(step, func(*copies))) {
	name := uint8(v)
	if _, isTaken := s.find(v%2, home); !isTaken {
		do(fault("%s starts at the member's address", name), func(s *copies) {
			s.open(v, home, home)
			s.replaced = s.replaced || !isOriginal(v)
		})
	}
	if isOriginal(v) {
		return
	}

	do(fault("%s starts elsewhere, and advertises the member's address", name), func(s *copies) { s.open(v, away, home) })
	do(fault("%s starts at a new address, as a declared move", name), func(s *copies) {
		s.open(v, away, away)
		s.volumes[v].declared = true
	})
	if !r.BindsAddress {
		do(fault("%s starts at a new address", name), func(s *copies) { s.open(v, away, away) })
	}
}

func (s *copies) open(v int, listens, advertises place) {
	s.starts++
	own := &s.volumes[v]
	own.listens = listens
	own.advertises = advertises
	own.run = s.starts
	own.runs |= 1 << s.starts
}

// find returns the volume that responds at an address of a node.
func (s *copies) find(node int, at place) (int, bool) {
	for _, v := range []int{node, node + 2} {
		if s.volumes[v].listens == at {
			return v, true
		}
	}
	return 0, false
}

// dial emits the handshakes that a volume can start. An original is configured with the other's address,
// and a copy with any address.
func (r copyRules) dial(s copies, caller int, do func(step, func(*copies))) {
	for _, at := range []place{home, away} {
		knowsAddress := at == home || at == s.volumes[caller].peerAt || !isOriginal(caller)
		callee, responds := s.find(1-caller%2, at)
		if knowsAddress && responds {
			do(action("%s dials %s", uint8(caller), uint8(callee)), func(s *copies) { r.shakeHands(s, caller, callee) })
		}
	}
}

func (r copyRules) shakeHands(s *copies, caller, callee int) {
	isKnown := s.volumes[callee].peerRun == s.volumes[caller].run
	if !isKnown && !r.verify(s, caller, callee) {
		return
	}

	switch {
	case r.isRolledBack(s.volumes[callee], s.volumes[caller]):
		if isKnown || !r.DoubtsNewCallers {
			s.retire(callee)
		}
	case r.isRolledBack(s.volumes[caller], s.volumes[callee]):
		s.retire(caller)
	default:
		s.accept(caller, callee)
		s.accept(callee, caller)
	}
}

// verify reports whether the callee continues the handshake after it has queried the caller's known address.
func (r copyRules) verify(s *copies, caller, callee int) bool {
	known := s.volumes[callee]
	hasMoved := s.volumes[caller].advertises != known.peerAt
	queries := r.DialsBack
	if hasMoved {
		queries = r.PrefersLiveOriginal
	}

	found, isOccupied := s.find(caller%2, known.peerAt)
	switch {
	case !queries:
		return true
	case !isOccupied:
		return hasMoved
	case s.volumes[found].run == known.peerRun:
		s.retire(caller)
		return false
	default:
		return found == caller
	}
}

func (r copyRules) isRolledBack(own, witness volume) bool {
	lacksRun := r.ChecksRuns && !hasBit(own.runs, int(witness.peerRun))
	lacksEntries := r.ChecksStored && own.entries < witness.peerStored
	return lacksRun || lacksEntries
}

func (s *copies) retire(v int) {
	s.volumes[v].retired = true
	s.volumes[v].listens = nowhere
	if isOriginal(v) && !s.replaced {
		s.broken = outrankedOriginal
	}
}

// accept makes a volume record its peer.
func (s *copies) accept(v, peer int) {
	other := s.volumes[peer]
	s.volumes[v].peerRun = other.run
	s.volumes[v].peerAt = other.advertises
	if !isOriginal(v) {
		return
	}

	originalIsStopped := s.volumes[peer%2].listens == nowhere
	if other.declared && originalIsStopped {
		s.replaced = true
	}
	if other.entries < s.protected[peer%2] {
		s.broken = lostEntries
	}
}
