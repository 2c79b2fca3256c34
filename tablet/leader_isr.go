package tablet

import (
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// peerNeeds is what the buckets of one round of maintenance need to know about other servers.
type peerNeeds struct {
	// overdue has the followers that some bucket has awaited for Config.MaxLag.
	overdue map[catalog.ServerID]bool
	// records is set if some bucket needs the servers' current records.
	records bool
}

// survey adds the bucket's needs to those of a round, and keeps it queued while a follower is behind. A stalled
// follower causes no event.
func (l *replicaLog) survey(needs *peerNeeds) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.role.kind == leading && !l.hasMinISR() {
		needs.records = true // for hasPossibleSuccessor
	}
	if l.leader == nil {
		return
	}

	l.leader.queued = false
	if !l.isLeading() {
		return
	}
	if l.host.disk.isHung(l.id) {
		l.leader.restartTimers() // the followers are not at fault
	}

	maxLag := l.host.cfg.MaxLag
	for id, p := range l.leader.followers {
		if p.expectedSince.IsZero() && l.nextAction(id, p) != ActionNone && !p.isBehind() {
			p.expectedSince = time.Now()
		}

		isExpected := !p.expectedSince.IsZero() && time.Since(p.expectedSince) > maxLag*3/4
		isSilent := time.Since(p.contactTime) > maxLag && (isExpected || !l.isInISR(id))
		isLagging := !l.isExcused(p) && p.lagsMoreThan(maxLag)
		if isSilent || isLagging {
			needs.overdue[id] = true
		}
		lacksDir := p.last.disk().IsFull() && l.host.peers.dirOf(id) == "" // for checkSpace
		if p.joining || lacksDir {
			needs.records = true
		}

		if l.isDue(id, p) {
			l.publish()
		}
		if !l.isSettled(id, p) {
			l.queueMaintenance()
		}
	}
}

// isExcused reports whether a follower is known to take no records, so that its lag says nothing about its server. The
// caller must hold l.mu.
func (l *replicaLog) isExcused(p *progress) bool {
	return p.state == followerOffline || l.withholdsRecords(p)
}

// proposeISR returns the ISR change that the leader should request, if any; see decideISR. If the servers map is nil,
// joining followers wait for the next round.
func (l *replicaLog) proposeISR(servers map[catalog.ServerID]*catalog.Server) (change syscmd.ISRChange, needed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.role.kind != leading || l.isDamaged() || l.awaitingFeed { // tendDamage reports damage
		return syscmd.ISRChange{}, false
	}

	facts := l.gatherFacts(servers)
	decision := decideISR(&facts)
	l.enact(&decision)

	// Neither a log that hangs nor a commit causes another round.
	if facts.state.Yield && !l.isResigning {
		l.host.pending.addUrgent(l.id)
	} else if facts.condition != logWorks {
		l.host.pending.add(l.id)
	}

	change = newISRChange(l.latest)
	change.ISR = decision.isr
	change.Added = decision.added
	change.Stall = decision.stall
	change.Resign = decision.resign
	return change, decision.isNeeded
}

// gatherFacts returns the input of decideISR. The caller must hold l.mu.
func (l *replicaLog) gatherFacts(servers map[catalog.ServerID]*catalog.Server) leaderFacts {
	facts := leaderFacts{
		state:               l.latest.State,
		condition:           l.condition(),
		isResigning:         l.isResigning,
		isFull:              l.host.space.disk().IsFull(),
		mayRequestSuccessor: l.hasPossibleSuccessor() && (l.isResigning || !l.hasJustStalled()),
	}
	if facts.condition != logWorks {
		return facts
	}

	hasUncommitted := l.committed < l.end
	isWriting := len(l.writing) > 0
	facts.hasUndecidedAppends = hasUncommitted || isWriting
	facts.mustDeclareDegraded = hasUncommitted && l.mustDeclareDegraded()
	for _, id := range l.latest.Replicas {
		if p := l.leader.followers[id]; p != nil { // the leader has no entry
			facts.followers = append(facts.followers, l.describeFollower(id, p, servers))
		}
	}
	return facts
}

// condition returns the state of a leader's log. The caller must hold l.mu.
func (l *replicaLog) condition() leaderCondition {
	switch {
	case l.isOffline():
		return logIsHung
	case l.isLeading():
		return logWorks
	case l.host.disk.countHung() >= maxConcurrentSteps: // no worker is left to open it
		return logIsHung
	}
	return logIsOpening
}

// describeFollower returns the facts about a follower. The caller must hold l.mu.
func (l *replicaLog) describeFollower(
	id catalog.ServerID, p *progress, servers map[catalog.ServerID]*catalog.Server,
) followerFacts {
	f := followerFacts{
		lease:      catalog.Lease{ID: id, Incarnation: p.last.Follower.Incarnation},
		isProposed: p.proposed,
		isOffline:  l.isExcused(p),
		hasSpace:   p.state == followerMatching && !p.last.disk().IsFull(),
		isComplete: l.isComplete(p),
	}

	// A server with many new buckets may take a while to open an idle one.
	isHarmless := p.state == followerUnknown && l.committed == l.end
	isLagging := l.commitsWaitFor(id, p) && p.lagsMoreThan(l.host.cfg.MaxLag) && !isHarmless
	f.isUnresponsive = isLagging || l.host.peers.verdictOn(id, &p.last) == stalled

	if l.isInISR(id) {
		f.membership = member
	} else if p.joining {
		f.membership = joining
	}

	if record := servers[id]; isAlive(record) && record.Incarnation == f.lease.Incarnation {
		f.registration = registrationCurrent
	} else if servers != nil {
		f.registration = registrationEnded
	}
	return f
}

// hasPossibleSuccessor reports whether another replica may be able to lead. The caller must hold l.mu.
func (l *replicaLog) hasPossibleSuccessor() bool {
	state := &l.latest.State
	hasLiveHolder := slices.ContainsFunc(slices.Concat(state.Eligible, state.Suspect), l.host.peers.mayBeAlive)
	return len(state.ISR) > 1 || hasLiveHolder
}

// hasJustStalled reports whether this server has requested a successor within Config.MaxLag. For that long, it neither
// repeats the request nor reports its log, which would win the election again. The caller must hold l.mu.
func (l *replicaLog) hasJustStalled() bool { return time.Since(l.stallTime) < l.host.cfg.MaxLag }

// enact does what must precede the request of a decision. The caller must hold l.mu.
func (l *replicaLog) enact(d *isrDecision) {
	if d.stall != syscmd.NoStall {
		l.stallTime = time.Now()
	}
	if d.stall != syscmd.NoStall || d.resign {
		l.isResigning = true
	}

	for _, lease := range d.added {
		l.leader.followers[lease.ID].proposed = true
	}

	maxLag := l.host.cfg.MaxLag
	for _, id := range d.dismissed {
		p := l.leader.followers[id]
		if p.lagsMoreThan(maxLag / 2) {
			l.host.peers.recordEviction(&p.last, maxLag)
		}

		p.joining = false
		l.advance()
		l.notify()
	}
}

// maybeStartJoining marks a follower outside the ISR as joining if it has nearly caught up. The caller must
// hold l.mu.
func (l *replicaLog) maybeStartJoining(id catalog.ServerID, p *progress) {
	verdict := l.host.peers.verdictOn(id, &p.last)
	isWelcome := verdict == reliable || (verdict == onProbation && !l.hasMinISR())
	if p.proposed || !isWelcome || l.withholdsRecords(p) {
		return
	}
	if p.last.Assignment != l.latest.State.AssignmentEpoch {
		return // a move may still delete the records that the follower has reported
	}

	nearlyCaughtUp := l.isComplete(p) || p.reachedTargetWithin(l.host.maintenanceInterval())
	if !p.joining && nearlyCaughtUp {
		p.joining = true
		p.behindSince = time.Time{}
		l.queueMaintenance()
	}

	if p.joining && l.isComplete(p) {
		l.host.pending.addUrgent(l.id) // it can be proposed now
	}
}

// isComplete reports whether a follower has every record that this or an earlier leader may have
// committed. The caller must hold l.mu.
func (l *replicaLog) isComplete(p *progress) bool {
	return p.offset >= max(l.committed, l.leader.start)
}

// recordAcceptedChange records that the cluster has accepted an ISR change.
func (l *replicaLog) recordAcceptedChange(c *syscmd.ISRChange) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.latest.State.BucketEpoch == c.BucketEpoch {
		l.awaitingFeed = true
	}
}
