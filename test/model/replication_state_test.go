package model

import (
	"cmp"
	"math/bits"
)

// This file contains the state, the faults and the properties of the bucket replication model. The
// rules are those of docs/internals/replication.md.

// replicationRules are the rules of bucket replication. Each comment states the rule that applies
// if the field is true.
type replicationRules struct {
	// Leaders and followers.
	SyncsBeforeFetch    bool // a follower syncs its log before it sends its offset
	SyncsBeforeCommit   bool // the high watermark is limited to the leader's synced log
	FencesFetches       bool // a leader serves only followers in its own epoch
	TruncatesByEpoch    bool // a follower truncates its log where it diverges from the leader's
	EnforcesMinISR      bool // nothing is committed while the ISR is smaller than MinISR
	CommitsOwnEpoch     bool // the high watermark advances only in the current epoch
	AwaitsHighWatermark bool // a follower joins the ISR only at the high watermark
	AwaitsEpochStart    bool // a follower joins the ISR only at the start of the leader's epoch
	NamesIncarnation    bool // a proposal is rejected if the follower has registered again
	CountsProposed      bool // a proposed follower limits the high watermark
	FencesProposals     bool // a leader advances the bucket epoch if a proposed follower lags

	// Server failures and elections.
	ChecksDirectory   bool // a server with another directory ID loses its status
	DetectsOldCopy    bool // a server with an old copy of its directory becomes a suspect
	SuspectsUnclean   bool // a server that restarts uncleanly becomes a suspect
	KeepsEligible     bool // every replica that leaves an ISR below MinISR is eligible
	RemovesStopped    bool // stopped servers leave the ISR, even if they are its last members
	KeepsStatus       bool // an election does not clear Eligible and Suspect
	RequiresSuspect   bool // RecoverQuorum needs the report of a suspect
	AwaitsAllLogs     bool // all replicas must report if a suspect may be incomplete
	KeepsStricter     bool // Recovery only becomes stricter
	SyncsBeforeReport bool // a replica syncs its log before it reports it
	DiscardsReports   bool // a report is valid for one incarnation
	FencesReports     bool // a report is valid for one leader epoch
	SettlesFirst      bool // a command settles a bucket before it writes it
	HidesRestarted    bool // a restarted server does not lead an unsettled bucket

	// Unhealthy servers and damaged data.
	HandsOver         bool // a leader that cannot commit passes its bucket to a complete replica
	FencesDamaged     bool // the report of a damaged replica starts a new assignment epoch
	DeclaresDegraded  bool // a leader marks the bucket as degraded before it commits without a replica
	RequiresWitnesses bool // in a degraded bucket, RecoverQuorum counts only suspects
	FinishesDeletion  bool // a deletion that has started is finished, even if the replica is assigned again
	KeepsLastRecord   bool // trimming keeps the last committed record

	// Moves and restores.
	ChecksAssignment    bool // a follower joins the ISR only with the current assignment epoch
	KeepsMinISR         bool // a move removes a replica only if MinISR complete ones remain
	KeepsOutOfSync      bool // this includes replicas outside ISR, Eligible and Suspect
	IgnoresSnapshotISR  bool // a restore does not use the ISR in the snapshot
	CountsMissing       bool // RecoverRestored needs fewer than MinISR missing replicas
	CountsEarlierLosses bool // disks that were lost before the snapshot count as missing
	KeepsMissing        bool // a missing replica stays missing after another restore
	AdoptsReplicas      bool // a restored bucket adopts a newer replica list from a report
	AwaitsUnregistered  bool // RecoverRestored waits for suspects that are not registered
	BlocksMoves         bool // a restored bucket is not moved before it has a leader
	KeepsUnassigned     bool // no server deletes a restored bucket before it has a leader
	SuspectsAdded       bool // a replica that is added during RecoverRestored is not missing
}

// budget limits how often each optional step occurs.
type budget struct {
	writes uint8
	// stops limits the process exits. A server restarts cleanly, or spends one of the next three.
	stops, crashes, wipes, oldCopies uint8
	// runningCopies are restarts from a copy of a running server, which the catalog takes for a crash.
	runningCopies uint8
	abandons      uint8
	// A server that hangs keeps its lease, but replicates nothing until it stops.
	hangs, damages, trims uint8
	// pauses are lease expirations of running servers, and lags are removals of running followers.
	pauses, lags, handovers uint8
	adds, removes           uint8 // the two halves of a move
	restores                uint8
}

// deployment describes the servers. By default, three syncing servers have an empty bucket with
// MinISR 2, and the bucket and the servers' views of it are updated without delay.
type deployment struct {
	replicas, minISR uint8
	spares           uint8     // servers that do not have a replica at the start
	loaded           serverSet // if set, the initial ISR, which has committed one row
	nonSyncing       serverSet // servers that acknowledge records without syncing them
	staleViews       bool
	stepwise         bool // the bucket may stay unsettled
	newCluster       bool // the target of a restore
}

// scenario bounds one exploration.
type scenario struct {
	deployment
	budget
}

const (
	maxServers = 4
	noServer   = maxServers
)

type serverSet uint8

func only(x uint8) serverSet         { return 1 << x }
func (s serverSet) has(x uint8) bool { return s&only(x) != 0 }
func (s serverSet) size() uint8      { return uint8(bits.OnesCount8(uint8(s))) }

// first returns the lowest member, or noServer.
func (s serverSet) first() uint8 { return uint8(bits.TrailingZeros8(uint8(s | only(noServer)))) }

func (s serverSet) all(yield func(uint8) bool) {
	for ; s != 0; s &= s - 1 {
		if !yield(s.first()) {
			return
		}
	}
}

// replication models one bucket. Incarnations and bucket epochs are not numbered. Instead, the step
// that would increment one marks or drops everything that names the old value.
type replication struct {
	bucket                    bucket
	unsettled                 serverEvents
	snapshot                  bucketSnapshot
	running, live, registered serverSet
	hung                      serverSet
	servers                   [maxServers]tabletServer
	inFlight                  serverSet // followers in proposals that the catalog can still accept
	committed                 entries   // the longest log that any leader has committed
	contradicted              bool      // a leader has committed a log that contradicts it
	lostDisks                 uint8
	left                      budget
}

type replicationModel struct {
	replicationRules
	scenario
}

// replicationSteps emits a step, like the result of change.
type replicationSteps func(step, func(*replication))

func (r replicationRules) system(sc scenario) system[replication] {
	sc.replicas = cmp.Or(sc.replicas, 3)
	sc.minISR = cmp.Or(sc.minISR, 2)
	m := &replicationModel{replicationRules: r, scenario: sc}
	replicas := only(sc.replicas) - 1
	all := only(sc.replicas+sc.spares) - 1
	isr := cmp.Or(sc.loaded, replicas)
	start := replication{
		bucket:  bucket{replicaList: replicaList{replicas: replicas}, leader: isr.first(), isr: isr, epoch: 1},
		running: all, live: all, registered: all, left: sc.budget,
	}

	start.bucket.degraded = isr != replicas
	for x := range all.all {
		m.refresh(&start, x)
	}

	lead := &start.servers[isr.first()].lead
	lead.fetched = isr &^ only(isr.first())
	for x := range sc.loaded.all {
		start.committed = entries{n: 1, at: [maxEntries]entry{newEntry(1, write)}}
		start.servers[x].log = start.committed
		start.servers[x].highWatermark = 1
		lead.offsets[x] = 1
		m.sync(&start, x)
	}

	return system[replication]{
		nodes: []string{"n1", "n2", "n3", "n4"}, start: start, next: m.next, broken: m.check,
		recovered: m.isRecovered, mustRecover: m.mustRecover, stuck: neverRecovers,
	}
}

func (m *replicationModel) next(s replication, emit func(step, replication)) {
	to := new(replication) // reused, because an allocation per step would dominate the run time
	do := func(st step, edit func(*replication)) {
		*to = s
		edit(to)
		if !m.stepwise {
			m.settle(to)
		}

		for x := range to.running.all {
			if !m.staleViews && to.servers[x].view != m.viewOf(to, x) {
				m.refresh(to, x)
			}
		}

		if *to != s {
			emit(st, *to)
		}
	}

	for x := range m.replicas + m.spares {
		if s.running.has(x) {
			m.serve(&s, x, do)
		} else {
			m.restart(&s, x, do)
		}
		m.fail(&s, x, do)
	}

	m.commands(&s, do)
	m.restore(&s, do)
}

// fail emits the steps in which a server stops, or loses its lease or its registration.
func (m *replicationModel) fail(s *replication, x uint8, do replicationSteps) {
	running := s.running.has(x)
	live := s.live.has(x)
	switch {
	case running && !live:
		do(action("%s registers again", x), func(s *replication) { m.register(s, x) })
	case running && s.left.pauses > 0:
		do(fault("the lease of %s expires while it is running", x), func(s *replication) {
			s.left.pauses--
			s.expire(only(x))
		})
	case !running && live:
		do(action("the lease of %s expires", x), func(s *replication) { s.expire(only(x)) })
	case !running && s.left.abandons > 0 && m.mayLose(s, x, 0):
		do(fault("%s is abandoned", x), func(s *replication) {
			s.left.abandons--
			s.registered &^= only(x)
			m.wipe(s, x)
		})
	}

	if running && s.left.hangs > 0 {
		do(fault("%s hangs", x), func(s *replication) {
			s.left.hangs--
			s.hung |= only(x)
		})
	}
	if running && s.left.stops > 0 {
		do(fault("%s stops", x), func(s *replication) {
			s.left.stops--
			s.stop(x)
		})
	}
}

// restart emits the ways in which a stopped server returns. Its disk is not observable while it is
// down, so this step also decides what the disk has lost. All of these steps are faults, because
// recovery must not depend on the server's return.
func (m *replicationModel) restart(s *replication, x uint8, do replicationSteps) {
	t := &s.servers[x]
	start := func(s *replication, end uint8) {
		s.servers[x].truncate(end)
		m.sync(s, x)
		s.running |= only(x)
		m.register(s, x)
	}

	do(fault("%s restarts cleanly", x), func(s *replication) { start(s, t.log.n) })
	if s.left.wipes > 0 && m.mayLose(s, x, 0) {
		do(fault("%s restarts with an empty disk", x), func(s *replication) {
			s.left.wipes--
			m.wipe(s, x)
			start(s, 0)
		})
	}

	for end := range t.log.n + 1 {
		if s.left.crashes > 0 && end >= t.synced && m.mayLose(s, x, end) {
			do(fault("%s restarts after a power loss, with %d of %d records", x, end, t.log.n), func(s *replication) {
				s.left.crashes--
				if m.SuspectsUnclean && m.nonSyncing.has(x) {
					s.unsettled.lossy |= only(x)
				} else if m.SuspectsUnclean {
					s.unsettled.unclean |= only(x)
				}
				start(s, end)
			})
		}
		if s.left.runningCopies > 0 && end < t.log.n {
			do(fault("%s restarts from a running copy, with %d of %d records", x, end, t.log.n), func(s *replication) {
				s.left.runningCopies--
				s.unsettled.unclean |= only(x)
				start(s, end)
			})
		}
		if s.left.oldCopies > 0 && end < t.log.n && m.mayLose(s, x, end) {
			do(fault("%s restarts from an old copy, with %d of %d records", x, end, t.log.n), func(s *replication) {
				s.left.oldCopies--
				if m.DetectsOldCopy {
					s.unsettled.lossy |= only(x)
				}
				start(s, end)
			})
		}
	}
}

func (m *replicationModel) wipe(s *replication, x uint8) {
	s.servers[x] = tabletServer{}
	s.lostDisks++
	if m.ChecksDirectory {
		s.unsettled.wiped |= only(x)
		s.snapshot.wiped |= only(x) & s.snapshot.replicas
	}
}

// mayLose reports whether the guarantee covers a server that keeps only a prefix of its log. If
// all servers sync, it covers any loss. Otherwise, some replica must retain the committed log.
func (m *replicationModel) mayLose(s *replication, x, end uint8) bool {
	if m.nonSyncing == 0 && m.oldCopies == 0 {
		return true
	}
	for y := range s.bucket.replicas.all {
		if s.isComplete(y) && (y != x || end >= s.committed.n) {
			return true
		}
	}
	return false
}

func (s *replication) isComplete(x uint8) bool {
	return s.servers[x].log.common(s.committed) == s.committed.n && !s.servers[x].partlyDeleted
}

// isServing reports whether a server acts as the leader in the bucket's current epoch.
func (s *replication) isServing(x uint8) bool {
	return x != noServer && s.leads(x) && s.live.has(x) && s.servers[x].view.epoch == s.bucket.epoch
}

func (m *replicationModel) check(s replication) property {
	l := s.bucket.leader
	leaderLacksRows := s.isServing(l) && !s.isComplete(l)
	if s.contradicted || leaderLacksRows {
		return lostRow
	}
	return intact
}

// mustRecover reports whether the bucket must get a leader from the running servers. Forgetting the
// status of a replica can only exempt a state from the first condition, so that a rule cannot pass that way.
func (m *replicationModel) mustRecover(s replication) bool {
	b := &s.bucket
	if s.unsettled == (serverEvents{}) && (b.isr|b.eligible)&s.healthy() != 0 {
		return true
	}

	lost := s.lostDisks
	down := b.replicas &^ s.healthy()
	if m.newCluster && s.left.restores < m.restores {
		return lost < m.minISR && s.running.size() == m.replicas+m.spares
	}
	lostUnsynced := m.nonSyncing != 0 && s.left.crashes < m.crashes
	usedOldCopy := s.left.oldCopies < m.oldCopies
	if lostUnsynced || usedOldCopy {
		return lost < m.minISR && down&s.registered == 0 && down != b.replicas
	}
	// A crashed server and one that was behind look the same as a running copy and one that was behind.
	hasCrashed := s.left.crashes < m.crashes || s.left.runningCopies < m.runningCopies
	if hasCrashed && b.degraded && down&b.holders() != 0 {
		return false
	}
	return lost+down.size() < m.minISR && (b.replicas&s.healthy()).size() >= m.minISR
}

func (s *replication) healthy() serverSet { return s.running &^ s.hung }

// isRecovered reports whether the ISR consists of the healthy replicas, and the leader has committed
// its whole log if MinISR allows that.
func (m *replicationModel) isRecovered(s replication) bool {
	b := &s.bucket
	if !s.isServing(b.leader) || b.isr != b.replicas&s.healthy() || s.unsettled != (serverEvents{}) {
		return false
	}
	t := &s.servers[b.leader]
	return b.isr.size() < m.minISR || t.highWatermark == t.log.n
}
