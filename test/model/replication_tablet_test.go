package model

// This file contains the steps of tablet servers in the bucket replication model.

// tabletServer is one server. The first five fields are on its disk.
type tabletServer struct {
	log           entries
	synced        uint8 // always 0 on a non-syncing server, which can lose any suffix of its log
	stored        replicaList
	trimmed       uint8 // the records before it exist only as derived state
	partlyDeleted bool
	view          bucketView
	highWatermark uint8
	lead          leadership
}

// bucketView is what a server knows about the bucket. The zero value means that it has no role.
type bucketView struct {
	leader, epoch uint8
	replicaList
	isr      serverSet // set only for the leader
	degraded bool      // likewise
	deletes  bool      // the server must delete its replica
	outdated bool      // the bucket epoch has advanced since the server's last proposal
}

type leadership struct {
	start   uint8 // the offset at which the epoch starts
	offsets [maxServers]uint8
	// fetched has the followers that have fetched with the current assignment epoch, and restarted
	// has those among them that have registered again since then.
	fetched, restarted serverSet
	proposed           serverSet
}

func (t *tabletServer) truncate(end uint8) {
	t.log = t.log.upTo(end)
	t.synced = min(t.synced, end)
	t.trimmed = min(t.trimmed, end)
	t.highWatermark = min(t.highWatermark, end)
}

func (s *replication) stop(x uint8) {
	t := &s.servers[x]
	*t = tabletServer{log: t.log, synced: t.synced, stored: t.stored, trimmed: t.trimmed, partlyDeleted: t.partlyDeleted}
	s.hung &^= only(x)
	s.running &^= only(x)
}

// lastEpoch returns the epoch of the last record that was not trimmed, or 0.
func (t *tabletServer) lastEpoch() uint8 {
	if t.trimmed == t.log.n {
		return 0
	}
	return t.log.term(t.log.n)
}

func (s *replication) leads(x uint8) bool { return s.servers[x].view.isr != 0 }

func (m *replicationModel) sync(s *replication, x uint8) {
	if !m.nonSyncing.has(x) {
		s.servers[x].synced = s.servers[x].log.n
	}
}

// viewOf returns the bucket state that the feed currently reports to a server.
func (m *replicationModel) viewOf(s *replication, x uint8) bucketView {
	b := &s.bucket
	if !b.replicas.has(x) {
		return bucketView{deletes: !m.KeepsUnassigned || b.recovery != recoverRestored || b.leader != noServer}
	}
	v := bucketView{leader: b.leader, epoch: b.epoch, replicaList: b.replicaList}
	if b.leader == x && m.HidesRestarted && s.unsettled.registered.has(x) {
		v.leader = noServer
	} else if b.leader == x {
		v.isr = b.isr
		v.degraded = b.degraded
	}
	return v
}

// refresh gives a server the current bucket state.
func (m *replicationModel) refresh(s *replication, x uint8) {
	t := &s.servers[x]
	old := t.view
	t.view = m.viewOf(s, x)
	t.lead.proposed = 0
	switch {
	case t.view.deletes && !m.FinishesDeletion:
		t.partlyDeleted = t.log.n > 0
		t.lead = leadership{}
	case t.view.deletes:
		t.truncate(0)
		t.lead = leadership{}
	case !s.leads(x):
		t.lead = leadership{}
	case old.isr == 0 || old.epoch != t.view.epoch:
		t.lead = leadership{start: t.log.n}
		if m.CommitsOwnEpoch && t.highWatermark < t.log.n {
			t.log.add(newEntry(t.view.epoch, opening))
		}
	case old.assignment != t.view.assignment && m.ChecksAssignment:
		t.lead.fetched = 0
		t.lead.restarted = 0
	}
}

// serve emits the steps of a running server.
func (m *replicationModel) serve(s *replication, x uint8, do replicationSteps) {
	t := &s.servers[x]
	current := t.view == m.viewOf(s, x)
	if !current {
		do(action("%s receives the bucket state", x), func(s *replication) { m.refresh(s, x) })
	}
	if s.hung.has(x) {
		return
	}

	m.trim(s, x, do)
	if !s.leads(x) {
		for l := range s.healthy().all {
			follows := t.view.leader == l && t.view.epoch == s.servers[l].view.epoch
			fenced := m.FencesFetches && !follows
			if s.leads(l) && t.view.epoch != 0 && !fenced {
				m.fetch(s, x, l, do)
			}
		}
		return
	}
	if s.left.writes > 0 {
		do(fault("%s appends a row as record %d", x, t.log.n+1), func(s *replication) {
			s.left.writes--
			s.servers[x].log.add(newEntry(t.view.epoch, write))
		})
	}

	m.commit(s, x, do)
	if current { // the catalog rejects a proposal that is based on an outdated state
		m.propose(s, x, do)
	}
}

func (m *replicationModel) trim(s *replication, x uint8, do replicationSteps) {
	start := s.servers[x].highWatermark
	if m.KeepsLastRecord && start > 0 {
		start--
	}
	if s.left.trims > 0 && start > s.servers[x].trimmed {
		do(fault("%s trims %d records", x, start), func(s *replication) {
			s.left.trims--
			s.servers[x].trimmed = start
		})
	}
}

// epochEnd returns the offset that follows the last record with at most the given epoch.
func epochEnd(log entries, epoch uint8) uint8 {
	end := log.n
	for log.term(end) > epoch {
		end--
	}
	return end
}

func (m *replicationModel) fetch(s *replication, f, l uint8, do replicationSteps) {
	own := s.servers[f].log
	source := s.servers[l].log
	start := s.servers[l].trimmed
	if own.n <= start && s.servers[f].trimmed < start {
		do(action("%s copies the state of %s", f, l), func(s *replication) {
			s.servers[f].log = source.upTo(start)
			s.servers[f].trimmed = start
			m.sync(s, f)
		})
		return
	}

	last := own.term(own.n)
	diverges := m.TruncatesByEpoch && source.term(own.n) != last
	if own.n > source.n || diverges {
		end := source.n
		if m.TruncatesByEpoch {
			end = epochEnd(source, last)
			end = min(end, epochEnd(own, source.term(end)))
		}
		do(action("%s truncates its log to offset %d", f, end), func(s *replication) { s.servers[f].truncate(end) })
		return
	}

	send := func(s *replication) {
		t := &s.servers[f]
		lead := &s.servers[l].lead
		if m.SyncsBeforeFetch {
			m.sync(s, f)
		}
		lead.offsets[f] = own.n
		lead.fetched &^= only(f)
		lead.restarted &^= only(f)
		if t.view.assignment == s.servers[l].view.assignment || !m.ChecksAssignment {
			lead.fetched |= only(f)
		}
		t.highWatermark = max(t.highWatermark, min(s.servers[l].highWatermark, own.n))
	}

	do(action("%s sends offset %d to %s", f, own.n, l), send) // the response is empty or lost
	if own.n < source.n {
		do(action("%s fetches record %d from %s", f, own.n+1, l), func(s *replication) {
			send(s)
			s.servers[f].log.add(source.at[own.n])
		})
	}
}

// commit emits the step that advances the high watermark. It is separate from the fetch, so it also
// covers a delayed fetch. It does not check the lease, which only makes it less frequent.
func (m *replicationModel) commit(s *replication, l uint8, do replicationSteps) {
	t := &s.servers[l]
	end := t.log.n
	counted := t.view.isr
	if m.CountsProposed {
		counted |= t.lead.proposed
	}

	for f := range (counted &^ only(l)).all {
		end = min(end, t.lead.offsets[f])
	}

	belowMinISR := m.EnforcesMinISR && t.view.isr.size() < m.minISR
	earlierEpoch := m.CommitsOwnEpoch && t.log.term(end) != t.view.epoch
	if end <= t.highWatermark || belowMinISR || earlierEpoch || m.mustDeclareDegraded(s, l) {
		return
	}

	do(action("%s commits record %d", l, end), func(s *replication) {
		if m.SyncsBeforeCommit && !m.nonSyncing.has(l) {
			s.servers[l].synced = max(t.synced, end)
		}
		s.servers[l].highWatermark = end
		s.contradicted = t.log.upTo(end).contradicts(s.committed)
		if end > s.committed.n {
			s.committed = t.log.upTo(end)
		}
	})
}

func (m *replicationModel) mustDeclareDegraded(s *replication, l uint8) bool {
	v := &s.servers[l].view
	leavesOutReplica := v.isr.size() >= m.minISR && v.isr != v.replicas
	return m.DeclaresDegraded && leavesOutReplica && !v.degraded && !m.nonSyncing.has(l)
}

// propose emits the proposals to add a follower to the ISR.
func (m *replicationModel) propose(s *replication, l uint8, do replicationSteps) {
	t := &s.servers[l]
	for f := range (t.lead.fetched & t.view.replicas &^ t.view.isr).all {
		offset := t.lead.offsets[f]
		belowHighWatermark := m.AwaitsHighWatermark && offset < t.highWatermark
		beforeEpochStart := m.AwaitsEpochStart && offset < t.lead.start
		if belowHighWatermark || beforeEpochStart {
			continue
		}
		do(action("%s proposes to add %s to the ISR", l, f), func(s *replication) {
			s.servers[l].lead.proposed |= only(f)
			s.inFlight |= only(f) &^ t.lead.restarted
			if m.newCluster && t.view.assignment > t.stored.assignment { // only restores use it
				s.servers[l].stored = t.view.replicaList
			}
		})
	}
}
