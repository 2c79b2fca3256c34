package model

// This file contains the steps of the catalog in the bucket replication model.

// The values of bucket.recovery, from the least to the most strict.
const (
	recoverQuorum uint8 = iota + 1
	recoverAll
	recoverRestored
)

type replicaList struct {
	replicas   serverSet
	assignment uint8
}

type bucket struct {
	replicaList
	leader, epoch          uint8 // the epoch counts elections
	isr, eligible, suspect serverSet
	recovery               uint8
	degraded               bool
	reported               serverSet
	logs                   [maxServers]uint8 // the last epoch times 16, plus the end offset
}

// serverEvents are the events that have not been applied to the bucket. Their order is not known.
type serverEvents struct{ expired, registered, unclean, lossy, wiped serverSet }

type bucketSnapshot struct {
	replicaList
	status   serverSet // the members of ISR, Eligible and Suspect
	restored bool      // Recovery is RecoverRestored
	wiped    serverSet // the servers whose directory ID differs from the one in the snapshot
}

func (b *bucket) holders() serverSet { return b.isr | b.eligible | b.suspect }

func (b *bucket) discardReports(servers serverSet) {
	b.reported &^= servers
	for x := range servers.all {
		b.logs[x] = 0
	}
}

func (s *replication) expire(servers serverSet) {
	s.live &^= servers
	s.unsettled.expired |= servers
}

func (m *replicationModel) register(s *replication, x uint8) {
	s.live |= only(x)
	s.registered |= only(x)
	s.unsettled.registered |= only(x)
	if m.NamesIncarnation {
		s.inFlight &^= only(x)
		for l := range s.servers {
			s.servers[l].lead.restarted |= only(x) & s.servers[l].lead.fetched
		}
	}
	s.stop(x) // the new incarnation has no role until it receives the bucket state
	s.running |= only(x)
}

// advanceBucketEpoch fences all proposals.
func (s *replication) advanceBucketEpoch() {
	s.inFlight = 0
	for x := range s.servers {
		s.servers[x].view.outdated = s.servers[x].lead.proposed != 0
	}
}

// setISR replaces the ISR, and updates the status of the replicas that join or leave it.
func (m *replicationModel) setISR(b *bucket, isr serverSet) {
	if m.KeepsEligible || isr == 0 {
		b.eligible |= b.isr
	}
	b.isr = isr
	b.eligible &^= isr
	b.suspect &^= isr
	if isr.size() >= m.minISR {
		b.eligible = 0
		b.suspect = 0
		b.recovery = 0
	}
	if !isr.has(b.leader) {
		b.leader = noServer
	}
}

// adjustISR is like setISR, for a change that the leader has requested.
func (m *replicationModel) adjustISR(b *bucket, isr serverSet) {
	m.setISR(b, isr)
	if isr.size() >= m.minISR {
		b.degraded = isr != b.replicas
	}
}

// settle applies the unsettled events to the bucket.
func (m *replicationModel) settle(s *replication) {
	b := &s.bucket
	e := s.unsettled
	old := s.bucket
	if e == (serverEvents{}) {
		return
	}

	s.unsettled = serverEvents{}
	affected := e.expired | e.registered | e.wiped
	m.setISR(b, b.isr&s.live&^affected)
	b.eligible &^= e.wiped
	b.suspect &^= e.wiped
	if (e.wiped|e.lossy)&b.replicas&^m.nonSyncing != 0 {
		b.degraded = true
	}
	if m.DiscardsReports {
		b.discardReports(affected)
	}

	unclean := b.eligible & e.unclean
	lossy := (b.eligible | b.suspect) & e.lossy
	if suspects := unclean | lossy; suspects != 0 {
		need := recoverQuorum
		if m.AwaitsAllLogs && lossy != 0 {
			need = recoverAll
		}
		if m.KeepsStricter {
			need = max(need, b.recovery)
		}
		b.eligible &^= suspects
		b.suspect |= suspects
		b.recovery = need
	}

	m.elect(s)
	if *b != old {
		s.advanceBucketEpoch()
	}
}

func (m *replicationModel) elect(s *replication) {
	b := &s.bucket
	if b.leader != noServer {
		return
	}

	switch {
	case b.isr != 0:
		b.leader = b.isr.first()
	case b.eligible&s.live != 0:
		b.leader = (b.eligible & s.live).first()
	case m.mayCompareLogs(s):
		for x := range (b.reported & s.live).all {
			if b.leader == noServer || b.logs[x] > b.logs[b.leader] {
				b.leader = x
			}
		}
	}

	if b.leader == noServer {
		return
	}

	b.epoch++
	if b.isr == 0 && !m.RemovesStopped {
		b.isr = b.eligible
	}
	if b.isr == 0 && !m.KeepsStatus {
		b.eligible = 0
		b.suspect = 0
	}

	m.setISR(b, b.isr|only(b.leader))
	if m.FencesReports {
		b.discardReports(b.reported)
	}
}

// mayCompareLogs reports whether the condition in Recovery holds.
func (m *replicationModel) mayCompareLogs(s *replication) bool {
	b := &s.bucket
	awaited := b.replicas & s.registered
	switch {
	case b.suspect == 0:
		return false
	case b.recovery == recoverQuorum && m.RequiresWitnesses && b.degraded && m.RequiresSuspect:
		witnesses := (b.reported & b.suspect).size()
		return b.reported.size() >= m.minISR && witnesses >= min(m.minISR, b.holders().size())
	case b.recovery == recoverQuorum:
		return b.reported.size() >= m.minISR && (b.reported&b.suspect != 0 || !m.RequiresSuspect)
	case b.recovery == recoverRestored && m.CountsMissing && (b.replicas&^b.suspect).size() >= m.minISR:
		return false
	case b.recovery == recoverRestored && m.AwaitsUnregistered:
		awaited |= b.suspect
	}
	return awaited&^b.reported == 0
}

// commands emits the commands that write the bucket. A command that settles the bucket first is
// equivalent to a failover step followed by that command.
func (m *replicationModel) commands(s *replication, emit replicationSteps) {
	if s.unsettled != (serverEvents{}) {
		emit(action("a failover step settles the bucket"), m.settle)
		if m.SettlesFirst {
			return
		}
	}

	do := func(st step, edit func(*replication)) {
		emit(st, func(s *replication) {
			s.unsettled = serverEvents{} // the bucket's revision is now above that of the events
			edit(s)
			m.elect(s)
			s.advanceBucketEpoch()
		})
	}

	for x := range m.replicas + m.spares {
		if s.bucket.leader == noServer {
			m.report(s, x, do)
		} else if s.bucket.leader != x {
			m.changeISR(s, x, do)
			m.bypassHung(s, x, do)
		} else if t := &s.servers[x]; s.isServing(x) && t.highWatermark < t.log.n && m.mustDeclareDegraded(s, x) {
			do(action("%s declares the bucket degraded", x), func(s *replication) { m.adjustISR(&s.bucket, s.bucket.isr) })
		}
		m.damage(s, x, do)
		m.move(s, x, do)
	}
}

// bypassHung emits the commands that keep a bucket writable if its leader or the follower f hangs.
func (m *replicationModel) bypassHung(s *replication, f uint8, do replicationSteps) {
	b := &s.bucket
	l := b.leader
	switch {
	case s.hung.has(l) && m.HandsOver && ((b.isr | b.eligible) & s.live).has(f):
		do(action("%s hands the bucket to %s", l, f), func(s *replication) {
			m.setISR(&s.bucket, b.isr&^only(l)|only(f))
			s.bucket.leader = f
			s.bucket.epoch++
		})
	case (s.hung & b.isr).has(f):
		do(action("%s removes %s, which hangs", l, f), func(s *replication) { m.adjustISR(&s.bucket, b.isr&^only(f)) })
	}
}

// damage emits the report of a replica that is then rebuilt. One that is still needed keeps its log, and is like
// a server that restarts from an old copy.
func (m *replicationModel) damage(s *replication, x uint8, do replicationSteps) {
	b := &s.bucket
	others := b.isr &^ only(x)
	if s.left.damages == 0 || !(b.replicas & s.running & s.live).has(x) || others.size() < m.minISR {
		return
	}

	do(fault("%s reports its replica as damaged, and deletes it", x), func(s *replication) {
		if m.FencesDamaged {
			s.bucket.assignment = m.nextAssignment(s)
		}
		s.left.damages--
		m.adjustISR(&s.bucket, others)
		s.servers[x] = tabletServer{stored: s.servers[x].stored}
	})
}

// nextAssignment counts all changes. The result is unique, like a bucket epoch, even across a restore.
func (m *replicationModel) nextAssignment(s *replication) uint8 {
	return m.adds - s.left.adds + m.removes - s.left.removes + m.damages - s.left.damages + 1
}

func (m *replicationModel) report(s *replication, x uint8, do replicationSteps) {
	b := &s.bucket
	t := &s.servers[x]
	if b.suspect == 0 || !(b.replicas & s.live &^ b.reported).has(x) || t.view != m.viewOf(s, x) {
		return
	}
	if m.AdoptsReplicas && b.recovery == recoverRestored && t.stored.assignment > b.assignment {
		do(action("%s reports a newer replica list, which the bucket adopts", x), func(s *replication) {
			s.bucket.replicaList = t.stored
			if b.replicas == t.stored.replicas {
				return
			}
			s.bucket.suspect = t.stored.replicas
			s.bucket.discardReports(b.reported)
		})
		return
	}

	do(action("%s reports epoch %d and offset %d", x, t.lastEpoch(), t.log.n), func(s *replication) {
		if m.SyncsBeforeReport {
			m.sync(s, x)
		}
		s.bucket.reported |= only(x)
		s.bucket.logs[x] = t.lastEpoch()<<4 | t.log.n
	})
}

// changeISR emits the commands that change the role of a follower. A proposal to remove a follower
// has no effect until it is accepted, so it is a single step, even if the leader has stopped since.
func (m *replicationModel) changeISR(s *replication, f uint8, do replicationSteps) {
	b := &s.bucket
	l := s.bucket.leader
	if s.inFlight.has(f) && (b.isr|only(f))&^s.live == 0 {
		do(action("the catalog adds %s to the ISR", f), func(s *replication) { m.adjustISR(&s.bucket, b.isr|only(f)) })
	}
	if m.FencesProposals && s.isServing(l) && (s.servers[l].lead.proposed &^ s.healthy()).has(f) {
		do(action("%s withdraws its proposal to add %s", l, f), func(*replication) {})
	}
	if b.isr.has(f) && s.left.lags > 0 {
		do(fault("%s removes %s from the ISR", l, f), func(s *replication) {
			s.left.lags--
			m.adjustISR(&s.bucket, b.isr&^only(f))
		})
	}
	if b.isr.has(f) && s.left.handovers > 0 {
		do(fault("leadership moves to %s", f), func(s *replication) {
			s.left.handovers--
			s.bucket.leader = f
			s.bucket.epoch++
		})
	}
}

// move emits the commands that add or remove one replica. In any order, they cover moves, canceled
// moves and changes of the replication factor.
func (m *replicationModel) move(s *replication, x uint8, do replicationSteps) {
	b := &s.bucket
	if m.BlocksMoves && b.recovery == recoverRestored && b.leader == noServer {
		return
	}

	assignment := m.nextAssignment(s)
	if s.left.adds > 0 && (s.live &^ b.replicas).has(x) {
		do(fault("a move adds %s", x), func(s *replication) {
			s.left.adds--
			s.bucket.degraded = true
			s.bucket.replicaList = replicaList{replicas: b.replicas | only(x), assignment: assignment}
			if m.SuspectsAdded && b.recovery == recoverRestored {
				s.bucket.suspect |= only(x)
			}
		})
	}

	checked := m.KeepsOutOfSync
	if (b.isr | b.eligible | b.suspect).has(x) {
		checked = m.KeepsMinISR
	}
	remaining := (b.isr | b.eligible) &^ only(x)
	allowed := !checked || remaining.size() >= m.minISR
	if s.left.removes > 0 && b.replicas.has(x) && allowed {
		do(fault("a move removes %s", x), func(s *replication) {
			s.left.removes--
			to := &s.bucket
			m.setISR(to, b.isr&^only(x))
			to.replicaList = replicaList{replicas: b.replicas &^ only(x), assignment: assignment}
			to.eligible &^= only(x)
			to.suspect &^= only(x)
			to.discardReports(only(x))
		})
	}
}

// restore emits the steps that take a snapshot and restore it.
func (m *replicationModel) restore(s *replication, do replicationSteps) {
	if s.left.restores == 0 {
		return
	}

	usesSnapshot := m.newCluster || !m.IgnoresSnapshotISR
	if usesSnapshot {
		do(fault("a snapshot is taken"), func(s *replication) {
			settled := *s
			m.settle(&settled)
			b := &settled.bucket
			s.snapshot = bucketSnapshot{replicaList: b.replicaList, status: b.isr | b.eligible | b.suspect}
			s.snapshot.restored = b.recovery == recoverRestored
		})
	}

	from := s.snapshot
	moved := s.bucket.assignment > from.assignment
	spend := func(s *replication) {
		s.left.restores--
		if s.left.restores == 0 {
			s.snapshot = bucketSnapshot{}
		}
	}

	switch {
	case usesSnapshot && from.replicas == 0:
		return // no snapshot has been taken
	case !m.newCluster:
		do(fault("the snapshot is restored into the same cluster"), func(s *replication) {
			spend(s)
			s.expire(s.live)
			if !m.IgnoresSnapshotISR {
				s.bucket = bucket{replicaList: from.replicaList, leader: noServer, epoch: s.bucket.epoch}
				s.bucket.eligible = from.status
			}
		})
	case !moved || s.lostDisks == 0: // the guarantee excludes a move with a lost disk
		do(fault("all servers stop, and the snapshot is restored into a new cluster"), func(s *replication) {
			spend(s)
			if moved {
				s.left.wipes = 0
				s.left.abandons = 0
			}

			m.restoreIntoNewCluster(s, from)
		})
	}
}

func (m *replicationModel) restoreIntoNewCluster(s *replication, from bucketSnapshot) {
	for x := range s.running.all {
		s.stop(x)
	}

	suspect := from.replicas
	for n := from.status.size(); m.CountsEarlierLosses && n < m.minISR; n++ {
		suspect &^= only((suspect &^ from.status).first())
	}

	if m.KeepsMissing && from.restored {
		suspect = from.status
	}

	s.bucket = bucket{
		replicaList: from.replicaList, leader: noServer, epoch: s.bucket.epoch,
		suspect: suspect &^ from.wiped, recovery: recoverRestored,
	}

	// The servers without a replica may have joined after the snapshot.
	s.live = 0
	s.registered = from.replicas
	s.inFlight = 0
	s.unsettled = serverEvents{}
}
