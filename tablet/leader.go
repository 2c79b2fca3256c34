package tablet

import (
	"fmt"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
)

var errDeposed = guardErrors[catalog.ErrNotLeaderOrFollower]

// leader is the role of a replica that leads its bucket, in one leader epoch. It tracks the followers, decides commits
// and proposes ISR changes.
//
// It has no lock. The caller of a method must hold replica.mu, unless the method needs access to the log instead.
type leader struct {
	host    *replicaHost
	log     *localLog
	replica *replicaState

	epoch catalog.LeaderEpoch

	// isResigning is set from the decision to resign or to request a successor, and awaitingFeed from the acceptance
	// of any ISR change, until the bucket epoch advances. Another change would have an outdated bucket epoch.
	isResigning, awaitingFeed bool
	// queued is set while the bucket is queued for maintainer.maintain.
	queued bool

	// followers is nil until the log has been opened, and the epoch has started.
	followers map[catalog.ServerID]*progress
	// epochStart is the end of the log at that time. Earlier leaders committed nothing beyond it. It never changes.
	epochStart catalog.LogOffset
	// needsMarker is set if the epoch needs a record even if no row is appended.
	needsMarker bool

	// Access to the log protects the remaining fields.

	// hasMarker is set if the record at epochStart is a marker.
	hasMarker bool
	// received has the positions of the copies in the log of a successor, or is nil until they are needed.
	received *receivedCopies
}

// start starts the epoch at the end of the log. The caller must also have exclusive access.
func (l *leader) start() {
	l.followers = map[catalog.ServerID]*progress{}
	l.epochStart = l.replica.end
	// A marker lets the inherited records commit without a new row; see rule 3 of decideCommit.
	l.needsMarker = l.replica.committed < l.replica.end
	l.advance()
}

// isActive reports whether the epoch has started, the replica still has this role, and its log is online.
func (l *leader) isActive() bool {
	isElected := l.replica.role == role{kind: leading, epoch: l.epoch}
	return isElected && l.followers != nil && l.replica.phase == online
}

// isMarkerDue reports whether a marker must be appended now. Like a row, it waits until it can be committed.
func (l *leader) isMarkerDue() bool {
	return l.needsMarker && l.replica.end == l.epochStart && l.replica.hasMinISR()
}

// checkWritable returns an error unless records may be appended.
func (l *leader) checkWritable() error {
	if err := l.checkSpace(); err != nil {
		return err
	}

	err := l.replica.checkISR(l.log.id)
	switch {
	case err != nil:
		return err
	case l.replica.latest.State.MinISR < lenientMinISR && l.host.cfg.isLenient():
		return &catalog.Error{Code: catalog.ErrNotEnoughReplicas, Message: fmt.Sprintf(
			"%s has a minimum ISR of %d, but its store may discard damaged rows and needs %d; raise '%s' and '%s'",
			l.log.id, l.replica.latest.State.MinISR, lenientMinISR, catalog.PropReplication, catalog.PropMinISR)}
	case l.replica.latest.Seal != 0 && l.replica.latest.Successor.Set:
		return errResharding
	case l.replica.latest.Seal != 0:
		return ErrSealed
	case l.host.isDraining.Load():
		return errClosing
	case l.replica.latest.State.Yield || l.isResigning:
		return errPaused
	}
	return nil
}

// resolveProposals handles a new bucket epoch. Every earlier request has then either taken effect or been fenced.
func (l *leader) resolveProposals(old *catalog.BucketState) {
	l.isResigning = false
	l.awaitingFeed = false

	a := &l.replica.latest
	if a.State.LeaderEpoch != l.epoch {
		return
	}

	counters := &l.host.counters
	for id, p := range l.followers {
		p.proposed = false
		if p.last.Assignment != a.State.AssignmentEpoch {
			p.joining = false
		}

		wasInISR := slices.Contains(old.ISR, id)
		isInISR := slices.Contains(a.State.ISR, id)
		switch {
		case isInISR && !wasInISR:
			counters.isrExpands.Add(1)
			p.joining = false
			p.catchUpTime = time.Time{}
		case wasInISR && !isInISR:
			counters.isrShrinks.Add(1)
			p.forgetPosition()
		}

		if !slices.Contains(a.Replicas, id) {
			delete(l.followers, id)
		}
	}
}

// restartTimers gives every follower a full Config.MaxLag from now.
func (l *leader) restartTimers() {
	for _, p := range l.followers {
		p.contactTime = time.Now()
		p.expectedSince = time.Time{}
		if p.isBehind() {
			p.behindSince = time.Now()
		}
	}
}

// progressOf returns the progress of a follower.
func (l *leader) progressOf(id catalog.ServerID) *progress {
	p := l.followers[id]
	if p == nil {
		p = &progress{offset: unknownOffset, contactTime: time.Now()}
		l.followers[id] = p
	}
	return p
}

// advance raises the high watermark as far as decideCommit allows, and notes which followers are behind. It runs
// whenever the log, a follower's offset or the ISR changes. The caller must wake the replica's waiters afterward.
func (l *leader) advance() {
	if !l.isActive() {
		return
	}

	awaited := make([]catalog.LogOffset, 0, 8) // on the stack
	for _, id := range l.replica.latest.Replicas {
		if id == l.host.cfg.ID {
			continue
		}

		p := l.progressOf(id)
		if l.commitsWaitFor(id, p) {
			awaited = append(awaited, p.offset)
		}
		if l.commitsWaitFor(id, p) && l.withholdsRecords(p) {
			l.host.pending.addUrgent(l.log.id) // it must leave the ISR
		}
		l.trackLag(p)
	}

	decision := decideCommit(commitFacts{
		committed: l.replica.committed, epochStart: l.epochStart, stored: l.replica.storedEnd(&l.host.cfg),
		awaited: awaited, hasMinISR: l.replica.hasMinISR(), mustDeclareDegraded: l.mustDeclareDegraded(),
	})
	if decision.awaitsDegraded {
		l.host.pending.addUrgent(l.log.id)
	}
	if decision.committed > l.replica.committed {
		l.replica.committed = decision.committed
		l.queueMaintenance() // until the followers have confirmed it
		l.host.publish(l.log.id)
	}
}

// mustDeclareDegraded reports whether the next commit has to wait for catalog.BucketState.Degraded. Without syncs, an
// election after a crash waits for all logs anyway.
func (l *leader) mustDeclareDegraded() bool {
	state := &l.replica.latest.State
	leavesOutReplica := l.replica.hasMinISR() && len(state.ISR) < len(l.replica.latest.Replicas)
	return leavesOutReplica && !state.Degraded && !l.host.cfg.NoSync
}

// commitsWaitFor reports whether a follower is in the ISR or is about to enter it.
func (l *leader) commitsWaitFor(id catalog.ServerID, p *progress) bool {
	return p.joining || p.proposed || slices.Contains(l.replica.latest.State.ISR, id)
}

// trackLag updates the timer that proposeISR uses to detect a stalled follower. Under constant writes, even a healthy
// follower is never at the end of the log. Its lag is therefore the time that it takes to reach an earlier end, its
// target.
func (l *leader) trackLag(p *progress) {
	if p.offset >= l.replica.end {
		p.behindSince = time.Time{}
		return
	}
	if p.isBehind() && p.offset < p.target {
		return // the timer keeps running
	}

	// The follower has just fallen behind, or has reached its previous target.
	p.target = l.replica.end
	p.behindSince = time.Now()
	l.queueMaintenance()
}

// queueMaintenance queues the bucket for maintainer.maintain.
func (l *leader) queueMaintenance() {
	if !l.queued {
		l.queued = true
		l.host.pending.add(l.log.id)
	}
}

// limitTrim lowers the offset to which the log is trimmed, for the followers that are catching up.
func (l *leader) limitTrim(first catalog.LogOffset) catalog.LogOffset {
	if !l.isActive() {
		return first
	}

	cfg := &l.host.cfg
	for id, p := range l.followers {
		isResponsive := time.Since(p.contactTime) < 2*cfg.MaxLag && l.host.peers.verdictOn(id, &p.last) != departed
		if isResponsive && time.Since(p.catchUpTime) < cfg.MaxTrimDelay {
			first = min(first, p.firstNeeded)
		}
	}
	return first
}
