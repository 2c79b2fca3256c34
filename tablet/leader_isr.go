package tablet

import (
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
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
		needs.records = true // for maybeReportStall
	}
	if l.term == nil {
		return
	}

	l.term.queued = false
	if !l.isLeading() {
		return
	}
	if l.server.disk.isHung(l.id) {
		l.term.restartTimers() // the followers are not at fault
	}

	maxLag := l.server.cfg.MaxLag
	for id, p := range l.term.followers {
		if p.expectedSince.IsZero() && l.nextAction(id, p) != ActionNone && !p.isBehind() {
			p.expectedSince = time.Now()
		}

		isExpected := !p.expectedSince.IsZero() && time.Since(p.expectedSince) > maxLag*3/4
		isSilent := time.Since(p.contactTime) > maxLag && (isExpected || !l.isInISR(id))
		isLagging := p.state != followerOffline && p.lagsMoreThan(maxLag)
		if isSilent || isLagging {
			needs.overdue[id] = true
		}
		if p.joining {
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

// proposeISR returns the ISR change that the leader should request, if any. The change removes followers that hold up
// commits, adds joining followers that have caught up, or passes on the leadership.
//
// The servers map is used to leave out followers that the cluster would reject. If it is nil, joining
// followers wait for the next round.
func (l *replicaLog) proposeISR(servers map[catalog.ServerID]*catalog.Server) (change catalog.ISRChange, needed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.role.kind != leading || l.phase == failed || l.phase == fenced {
		return catalog.ISRChange{}, false
	}

	change = newISRChange(l.latest)
	isQueuedBehindHang := !l.isLeading() && l.server.disk.countHung() >= maxConcurrentSteps
	if l.isOffline() || !l.isLeading() {
		l.server.pending.add(l.id)
	}
	if l.isOffline() || isQueuedBehindHang || l.isBlockedByDirectory() {
		l.maybeReportStall(&change, catalog.StallStorage)
		return change, change.Stall != catalog.NoStall
	}
	if !l.isLeading() || l.term.awaitingFeed {
		return catalog.ISRChange{}, false
	}

	needed = l.committed < l.end && l.mustDeclareDegraded()
	unresponsive := 0
	for _, id := range l.latest.Replicas {
		p := l.term.followers[id]
		if p == nil {
			continue // the leader has no entry
		}

		isStalled := l.isStalled(id, p)
		if isStalled {
			unresponsive++
		}
		holdsUpCommits := isStalled || p.state == followerOffline
		switch {
		case l.isInISR(id) && holdsUpCommits:
			if p.lagsMoreThan(l.server.cfg.MaxLag / 2) {
				l.server.peers.recordEviction(&p.last, l.server.cfg.MaxLag)
			}
			removeFollower(&change, id)
			needed = true
		case p.joining && holdsUpCommits:
			l.stopJoining(p)
		case p.joining:
			l.maybeAddFollower(&change, id, servers)
		}

		// A change is needed even if a proposed follower can no longer join. The unchanged ISR advances the
		// bucket epoch, which fences the earlier request, and lets commits stop waiting for the follower.
		if p.proposed {
			needed = true
		}
	}

	// If most followers seem to be at fault, the leader probably is (KIP-501).
	cannotCommit := len(change.ISR) < int(l.latest.State.MinISR)
	if cannotCommit && 2*unresponsive > len(l.term.followers) {
		l.maybeReportStall(&change, catalog.StallFollowers)
	}
	return change, needed || change.Stall != catalog.NoStall
}

// isBlockedByDirectory reports whether the bucket needs followers that may not join, because this leader fails to
// store the assignment. No append reaches the disk then, so nothing else reveals that it hangs. The caller must hold
// l.mu.
func (l *replicaLog) isBlockedByDirectory() bool {
	isUnsaved := l.savedAssignment < l.latest.State.AssignmentEpoch
	isOverdue := time.Since(l.assignmentTime) > l.server.cfg.MaxLag
	return isUnsaved && isOverdue && !l.hasMinISR()
}

// isStalled reports whether a follower makes no progress at all, or too little for this bucket. The caller must
// hold l.mu.
func (l *replicaLog) isStalled(id catalog.ServerID, p *progress) bool {
	if l.server.peers.isStalled(id) {
		return true
	}
	// A server with many new buckets may take a while to open an idle one.
	isHarmless := p.state == followerUnknown && l.committed == l.end
	return l.commitsWaitFor(id, p) && p.lagsMoreThan(l.server.cfg.MaxLag) && !isHarmless
}

// maybeReportStall makes a change ask for a successor, if there may be one. The caller must hold l.mu.
func (l *replicaLog) maybeReportStall(change *catalog.ISRChange, stall catalog.Stall) {
	state := &l.latest.State
	hasLiveHolder := slices.ContainsFunc(slices.Concat(state.Eligible, state.Suspect), l.server.peers.mayBeAlive)
	hasCandidate := len(state.ISR) > 1 || hasLiveHolder
	if hasCandidate && !time.Now().Before(l.nextStallTime) {
		change.Stall = stall
		l.abstainTime = time.Now().Add(l.server.cfg.MaxLag)
	}
}

// removeFollower removes a follower from the ISR of a change.
func removeFollower(change *catalog.ISRChange, id catalog.ServerID) {
	isFollower := func(other catalog.ServerID) bool { return other == id }
	change.ISR = slices.DeleteFunc(change.ISR, isFollower)
}

// maybeStartJoining marks a follower outside the ISR as joining if it has nearly caught up. The caller must
// hold l.mu.
func (l *replicaLog) maybeStartJoining(id catalog.ServerID, p *progress) {
	if p.proposed || l.server.peers.isStalled(id) {
		return
	}
	if l.hasMinISR() && l.server.peers.isBarred(p.last.Follower) {
		return
	}
	if p.last.Assignment != l.latest.State.AssignmentEpoch {
		return // a move may still delete the records that the follower has reported
	}
	if l.savedAssignment < l.latest.State.AssignmentEpoch {
		return // after a restore, only the stored assignments lead to a replica that a move has added
	}

	nearlyCaughtUp := l.isComplete(p) || p.reachedTargetWithin(l.server.maintenanceInterval())
	backingOff := time.Now().Before(p.nextJoinTime)
	if !p.joining && nearlyCaughtUp && !backingOff {
		p.joining = true
		p.behindSince = time.Time{}
		l.queueMaintenance()
	}

	if p.joining && l.isComplete(p) {
		l.server.pending.addUrgent(l.id) // it can be proposed now
	}
}

// isComplete reports whether a follower has every record that this or an earlier leader may have
// committed. The caller must hold l.mu.
func (l *replicaLog) isComplete(p *progress) bool { return p.offset >= max(l.committed, l.term.start) }

// maybeAddFollower adds a joining follower to a change if it has caught up, and gives up on it if its server has
// failed. The caller must hold l.mu.
func (l *replicaLog) maybeAddFollower(
	change *catalog.ISRChange, id catalog.ServerID, servers map[catalog.ServerID]*catalog.Server,
) {
	p := l.term.followers[id]
	if servers == nil || !l.isComplete(p) {
		return // a later round decides
	}

	// The cluster only accepts the incarnation that stored the records (KIP-903).
	server := servers[id]
	if !isAlive(server) || server.Incarnation != p.last.Follower.Incarnation {
		l.stopJoining(p)
		return
	}
	if l.isEndingMove() && l.hasMinISR() && l.committed < l.end {
		l.server.pending.addUrgent(l.id)
		return
	}

	p.proposed = true
	change.ISR = append(change.ISR, id)
	change.Added = append(change.Added, p.last.Follower)
}

// isEndingMove reports whether the next ISR change may complete a move that removes this leader. It could then not
// learn the outcome of its appends, so it finishes them first, and lets new ones wait. The caller must hold l.mu.
func (l *replicaLog) isEndingMove() bool {
	if l.latest.State.AssignmentEpoch == 0 || l.latest.Replicas[0] == l.server.cfg.ID {
		return false
	}
	for _, p := range l.term.followers {
		if p.joining || p.proposed {
			return true
		}
	}
	return false
}

// stopJoining gives up on a joining follower for a while, and commits the records that no longer have to
// wait for it. The caller must hold l.mu.
func (l *replicaLog) stopJoining(p *progress) {
	p.joining = false
	p.nextJoinTime = time.Now().Add(l.server.maintenanceInterval())
	l.advance()
	l.notify()
}

// recordAcceptedChange records that the cluster has accepted an ISR change.
func (l *replicaLog) recordAcceptedChange(c *catalog.ISRChange) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.Stall != catalog.NoStall {
		l.nextStallTime = time.Now().Add(l.server.cfg.MaxLag)
	}
	if l.term != nil && l.latest.State.BucketEpoch == c.BucketEpoch {
		l.term.awaitingFeed = true
	}
}
