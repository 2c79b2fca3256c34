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
func (l *leader) survey(needs *peerNeeds) {
	if l.replica.role.kind == leading && !l.replica.hasMinISR() {
		needs.records = true // for hasPossibleSuccessor
	}

	l.queued = false
	if !l.isActive() {
		return
	}
	if l.host.disk.isHung(l.log.id) {
		l.restartTimers() // the followers are not at fault
	}

	maxLag := l.host.cfg.MaxLag
	for id, p := range l.followers {
		if p.expectedSince.IsZero() && l.nextAction(id, p) != ActionNone && !p.isBehind() {
			p.expectedSince = time.Now()
		}

		isExpected := !p.expectedSince.IsZero() && time.Since(p.expectedSince) > maxLag*3/4
		isSilent := time.Since(p.contactTime) > maxLag && (isExpected || !l.replica.isInISR(id))
		isLagging := !l.isExcused(p) && p.lagsMoreThan(maxLag)
		if isSilent || isLagging {
			needs.overdue[id] = true
		}
		lacksDir := p.last.disk().IsFull() && l.host.peers.dirOf(id) == "" // for checkSpace
		if p.joining || lacksDir {
			needs.records = true
		}

		if l.isDue(id, p) {
			l.host.publish(l.log.id)
		}
		if !l.isSettled(id, p) {
			l.queueMaintenance()
		}
	}
}

// isExcused reports whether a follower is known to take no records, so that its lag says nothing about its server.
func (l *leader) isExcused(p *progress) bool {
	return p.state == followerOffline || l.withholdsRecords(p)
}

// proposeISR returns the ISR change that the leader should request, if any; see decideISR. If the servers map is nil,
// joining followers wait for the next round.
func (l *leader) proposeISR(servers map[catalog.ServerID]*catalog.Server) (change syscmd.ISRChange, needed bool) {
	if l.replica.role.kind != leading || l.replica.isDamaged() || l.awaitingFeed { // tendDamage reports damage
		return syscmd.ISRChange{}, false
	}

	facts := l.gatherFacts(servers)
	decision := decideISR(&facts)
	l.enact(&decision)

	// Neither a log that hangs nor a commit causes another round.
	if facts.state.Yield && !l.isResigning {
		l.host.pending.addUrgent(l.log.id)
	} else if facts.condition != logWorks {
		l.host.pending.add(l.log.id)
	}

	change = newISRChange(l.replica.latest)
	change.ISR = decision.isr
	change.Added = decision.added
	change.Stall = decision.stall
	change.Resign = decision.resign
	return change, decision.isNeeded
}

// gatherFacts returns the input of decideISR.
func (l *leader) gatherFacts(servers map[catalog.ServerID]*catalog.Server) leaderFacts {
	facts := leaderFacts{
		state:               l.replica.latest.State,
		condition:           l.condition(),
		isResigning:         l.isResigning,
		isFull:              l.host.space.disk().IsFull(),
		mayRequestSuccessor: l.hasPossibleSuccessor() && (l.isResigning || !l.replica.hasJustStalled(&l.host.cfg)),
	}
	if facts.condition != logWorks {
		return facts
	}

	hasUncommitted := l.replica.committed < l.replica.end
	facts.hasUndecidedAppends = hasUncommitted || l.log.isBeingWritten()
	facts.mustDeclareDegraded = hasUncommitted && l.mustDeclareDegraded()
	for _, id := range l.replica.latest.Replicas {
		if p := l.followers[id]; p != nil { // the leader has no entry
			facts.followers = append(facts.followers, l.describeFollower(id, p, servers))
		}
	}
	return facts
}

// condition returns the state of a leader's log.
func (l *leader) condition() leaderCondition {
	switch {
	case l.host.isOffline(l.log.id, l.replica.phase):
		return logIsHung
	case l.isActive():
		return logWorks
	case l.host.disk.countHung() >= maxConcurrentSteps: // no worker is left to open it
		return logIsHung
	}
	return logIsOpening
}

// describeFollower returns the facts about a follower.
func (l *leader) describeFollower(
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
	isHarmless := p.state == followerUnknown && l.replica.committed == l.replica.end
	isLagging := l.commitsWaitFor(id, p) && p.lagsMoreThan(l.host.cfg.MaxLag) && !isHarmless
	f.isUnresponsive = isLagging || l.host.peers.verdictOn(id, &p.last) == stalled

	if l.replica.isInISR(id) {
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

// hasPossibleSuccessor reports whether another replica may be able to lead.
func (l *leader) hasPossibleSuccessor() bool {
	state := &l.replica.latest.State
	hasLiveHolder := slices.ContainsFunc(slices.Concat(state.Eligible, state.Suspect), l.host.peers.mayBeAlive)
	return len(state.ISR) > 1 || hasLiveHolder
}

// enact does what must precede the request of a decision.
func (l *leader) enact(d *isrDecision) {
	if d.stall != syscmd.NoStall {
		l.replica.stallTime = time.Now()
	}
	if d.stall != syscmd.NoStall || d.resign {
		l.isResigning = true
	}

	for _, lease := range d.added {
		l.followers[lease.ID].proposed = true
	}

	maxLag := l.host.cfg.MaxLag
	for _, id := range d.dismissed {
		p := l.followers[id]
		if p.lagsMoreThan(maxLag / 2) {
			l.host.peers.recordEviction(&p.last, maxLag)
		}

		p.joining = false
		l.advance()
	}
}

// maybeStartJoining marks a follower outside the ISR as joining if it has nearly caught up.
func (l *leader) maybeStartJoining(id catalog.ServerID, p *progress) {
	verdict := l.host.peers.verdictOn(id, &p.last)
	isWelcome := verdict == reliable || (verdict == onProbation && !l.replica.hasMinISR())
	if p.proposed || !isWelcome || l.withholdsRecords(p) {
		return
	}
	if p.last.Assignment != l.replica.latest.State.AssignmentEpoch {
		return // a move may still delete the records that the follower has reported
	}

	nearlyCaughtUp := l.isComplete(p) || p.reachedTargetWithin(l.host.maintenanceInterval())
	if !p.joining && nearlyCaughtUp {
		p.joining = true
		p.behindSince = time.Time{}
		l.queueMaintenance()
	}

	if p.joining && l.isComplete(p) {
		l.host.pending.addUrgent(l.log.id) // it can be proposed now
	}
}

// isComplete reports whether a follower has every record that this or an earlier leader may have committed.
func (l *leader) isComplete(p *progress) bool {
	return p.offset >= max(l.replica.committed, l.epochStart)
}

// recordAcceptedChange records that the cluster has accepted an ISR change.
func (l *leader) recordAcceptedChange(c *syscmd.ISRChange) {
	if l.replica.latest.State.BucketEpoch == c.BucketEpoch {
		l.awaitingFeed = true
	}
}
