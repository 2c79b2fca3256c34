package tablet

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/protocol/feed"
)

var errDeposed = guardErrors[catalog.ErrNotLeaderOrFollower]

// term is the state of a bucket's leader in one leader epoch. replicaLog.mu protects it.
type term struct {
	epoch catalog.LeaderEpoch
	// start is the end of the log when the epoch started. Earlier leaders committed nothing beyond it.
	start     catalog.LogOffset
	followers map[catalog.ServerID]*progress
	// awaitingFeed is set while the feed has not delivered an ISR change that the cluster accepted.
	// Another change would have an outdated bucket epoch.
	awaitingFeed bool
	// queued is set while the bucket is queued for Server.maintain.
	queued bool
}

// progress is what the leader knows about a follower. A follower enters the ISR in three steps:
//
//  1. It has nearly caught up, and recordFetch sets joining.
//  2. It has every committed record, and proposeISR sets proposed.
//  3. The feed delivers the new ISR, and observe clears both.
//
// The two flags are independent: the leader can give up on a joining follower, but it cannot
// withdraw a proposal.
type progress struct {
	// offset is the end of the leader's records that the follower has, or -1 until its first fetch.
	offset catalog.LogOffset
	// incarnation is the registration that reported offset. A later one may have lost records.
	incarnation catalog.ServerIncarnation
	// assignment is the assignment epoch in which offset was reported. In a later one, the replica may
	// have been deleted and created again.
	assignment catalog.BucketEpoch

	// target is the offset that the follower must reach next: the end of the log at behindSince.
	target catalog.LogOffset
	// behindSince is when target was set. It is zero if the follower has all records.
	behindSince time.Time

	// joining is set for a follower outside the ISR that has nearly caught up. Commits wait for it,
	// because it could otherwise chase the high watermark forever.
	joining bool
	// proposed is set from the first request to add the follower until the bucket epoch advances.
	// Commits wait for it, because it may enter the ISR at any moment.
	proposed bool
	// nextJoinTime is the earliest time at which the follower may start joining again.
	nextJoinTime time.Time
}

// isBehind reports whether the follower's lag is being measured.
func (p *progress) isBehind() bool { return !p.behindSince.IsZero() }

// lagsMoreThan reports whether the follower has been short of its target for longer than d.
func (p *progress) lagsMoreThan(d time.Duration) bool {
	return p.isBehind() && time.Since(p.behindSince) > d
}

// reachedTargetWithin reports whether the follower has reached a target that was set less than d ago.
func (p *progress) reachedTargetWithin(d time.Duration) bool {
	return p.isBehind() && p.offset >= p.target && time.Since(p.behindSince) < d
}

// leads reports whether the server leads the bucket in the given epoch. The caller must hold l.mu.
func (l *replicaLog) leads(epoch catalog.LeaderEpoch) bool {
	state := &l.latest.State
	elected := state.Leader == l.server.cfg.ID && state.LeaderEpoch == epoch
	started := l.leading && l.term.epoch == epoch
	return elected && started
}

// checkWritable returns an error unless records can be committed in the given epoch. The caller
// must hold l.mu.
func (l *replicaLog) checkWritable(epoch catalog.LeaderEpoch) error {
	if !l.leads(epoch) {
		return errDeposed
	}
	return l.checkISR()
}

// hasMinISR reports whether the ISR is large enough to commit. The caller must hold l.mu.
func (l *replicaLog) hasMinISR() bool {
	return len(l.latest.State.ISR) >= int(l.latest.State.MinISR)
}

// checkISR returns an error if the ISR is too small to commit. The caller must hold l.mu.
func (l *replicaLog) checkISR() error {
	if l.hasMinISR() {
		return nil
	}

	s := &l.latest.State
	return &catalog.Error{
		Code: catalog.ErrNotEnoughReplicas, Limit: uint64(s.MinISR), Size: uint64(len(s.ISR)),
		Message: fmt.Sprintf("%s has in-sync replicas %v, but needs %d of %v", l.id, s.ISR, s.MinISR, l.latest.Replicas),
	}
}

// lead starts or resumes leading in the given epoch.
func (l *replicaLog) lead(ctx context.Context, epoch catalog.LeaderEpoch) error {
	return l.withLog(ctx, func() error {
		if l.lastEpoch > epoch {
			return fmt.Errorf("the log has leader epoch %d, but the bucket is at %d: "+
				"the log was written under another cluster, or after the snapshot that was restored", l.lastEpoch, epoch)
		}

		var uncommitted bool
		l.update(func() {
			if l.term == nil || l.term.epoch != epoch {
				l.term = &term{epoch: epoch, start: l.end, followers: map[catalog.ServerID]*progress{}}
				uncommitted = l.committed < l.end
			}
			l.leading = true
			l.advance()
		})

		// An empty record lets the inherited records commit without a new row; see rule 3 of advance.
		if uncommitted {
			if err := l.write([]Record{{Epoch: epoch}}); err != nil {
				return err
			}
		}
		return l.syncIfRequired()
	})
}

// stepDown stops leading, in favor of the given server. If this server is closing, it first gives
// pending writes time to commit.
func (l *replicaLog) stepDown(ctx context.Context, successor catalog.ServerID) {
	select {
	case <-l.server.stop:
		ctx, cancel := context.WithTimeout(ctx, l.server.cfg.DrainTimeout/4)
		defer cancel()
		// After a timeout, the pending writes fail with an unknown outcome.
		_ = l.await(ctx, func() bool {
			canCommit := l.leading && l.checkWritable(l.term.epoch) == nil
			return !canCommit || l.committed == l.end
		})
	default:
	}

	l.update(func() {
		l.leading = false
		if successor == catalog.NoServer {
			l.interruptions++
		}
	})
}

// observe records the bucket's latest state from the feed.
func (l *replicaLog) observe(a feed.Activation) {
	l.update(func() {
		if a.State.BucketEpoch < l.latest.State.BucketEpoch {
			return
		}
		if l.term != nil && a.State.BucketEpoch > l.latest.State.BucketEpoch {
			l.term.resolveProposals(&a)
		}

		l.latest = a
		l.advance()
	})
}

// resolveProposals updates the followers for a new bucket epoch. Every earlier proposal has then either
// taken effect or been fenced. The caller must hold replicaLog.mu.
func (t *term) resolveProposals(a *feed.Activation) {
	t.awaitingFeed = false
	for id, p := range t.followers {
		p.proposed = false

		joined := slices.Contains(a.State.ISR, id)
		reassigned := p.assignment != a.State.AssignmentEpoch
		if joined || reassigned {
			p.joining = false
		}
		if !slices.Contains(a.Replicas, id) {
			delete(t.followers, id)
		}
	}
}

// follower returns the progress of a follower. The caller must hold replicaLog.mu.
func (t *term) follower(id catalog.ServerID) *progress {
	p := t.followers[id]
	if p == nil {
		p = &progress{offset: -1}
		t.followers[id] = p
	}
	return p
}

// advance raises the high watermark, l.committed, as far as three rules allow, and notes which followers
// are behind. It runs whenever the log, a follower's offset or the ISR changes. Only a leader decides
// commits, so it does nothing on a follower. The caller must hold l.mu, and wake the waiters afterward.
func (l *replicaLog) advance() {
	if l.term == nil || !l.leads(l.term.epoch) {
		return
	}

	// Rule 1: a record must be stored by the leader, and by every follower that is in the ISR or entering it.
	replicated := l.storedEnd()
	for _, id := range l.latest.Replicas {
		if id == l.server.cfg.ID {
			continue
		}

		p := l.term.follower(id)
		if l.commitsWaitFor(id, p) {
			replicated = min(replicated, p.offset)
		}
		l.trackLag(id, p)
	}

	// Rule 2: nothing commits while the ISR is below its minimum. The cluster relies on this when it
	// elects a replica that has left such an ISR (KIP-966).
	if !l.hasMinISR() {
		return
	}

	// Rule 3: an earlier epoch's record only commits together with a record of this epoch. Otherwise, a
	// log without it could have a higher last epoch, and win an election that compares logs (Raft
	// dissertation, section 3.6.2).
	includesThisEpoch := replicated > l.term.start
	if !includesThisEpoch {
		return
	}

	// A joining follower can be behind the high watermark, which never moves back.
	l.committed = max(l.committed, replicated)
}

// storedEnd returns the end of the records that this replica has stored durably enough to count toward a
// commit. The caller must hold l.mu.
func (l *replicaLog) storedEnd() catalog.LogOffset {
	if l.server.cfg.NoSync {
		return l.end
	}
	return l.synced
}

// commitsWaitFor reports whether a follower is in the ISR or is about to enter it. The caller must hold l.mu.
func (l *replicaLog) commitsWaitFor(id catalog.ServerID, p *progress) bool {
	return p.joining || p.proposed || slices.Contains(l.latest.State.ISR, id)
}

// trackLag updates the timer that proposeISR uses to detect a stalled follower. Under constant writes, even
// a healthy follower is never at the end of the log. Its lag is therefore the time that it takes to reach
// an earlier end, its target. The caller must hold l.mu.
func (l *replicaLog) trackLag(id catalog.ServerID, p *progress) {
	if p.offset >= l.end {
		p.behindSince = time.Time{}
		return
	}
	if p.isBehind() && p.offset < p.target {
		return // the timer keeps running
	}

	// The follower has just fallen behind, or has reached its previous target.
	p.target = l.end
	p.behindSince = time.Now()
	if l.commitsWaitFor(id, p) {
		l.queueMaintenance() // if it stalls, it blocks commits until it is removed
	}
}

// queueMaintenance queues the bucket for Server.maintain. The caller must hold l.mu.
func (l *replicaLog) queueMaintenance() {
	if !l.term.queued {
		l.term.queued = true
		l.server.pending.add(l.id)
	}
}

// recordFetch records the offset of a follower whose log matches the leader's, and commits what that
// allows. The caller must hold l.mu.
func (l *replicaLog) recordFetch(req *fetchRequest) {
	p := l.term.follower(req.Follower.ID)
	switch order := p.compareSender(req); {
	case order < 0:
		// The request was delayed, and describes a log that may no longer exist.
		return
	case order > 0:
		// The follower may have lost records, so its earlier progress does not count.
		p.offset = req.End
		p.incarnation = req.Follower.Incarnation
		p.assignment = req.Assignment
		p.joining = false
	default:
		p.offset = max(p.offset, req.End) // requests may be reordered
	}

	if !slices.Contains(l.latest.State.ISR, req.Follower.ID) {
		l.maybeStartJoining(p)
	}

	before := l.committed
	l.advance()
	if l.committed > before {
		l.notify()
	}
}

// compareSender returns a negative number if a request is from an earlier incarnation or assignment of the
// follower than p describes, a positive number if it is from a later one, and otherwise 0.
func (p *progress) compareSender(req *fetchRequest) int {
	if req.Follower.Incarnation != p.incarnation {
		return cmp.Compare(req.Follower.Incarnation, p.incarnation)
	}
	return cmp.Compare(req.Assignment, p.assignment)
}

// maybeStartJoining marks a follower outside the ISR as joining if it has nearly caught up. The caller must
// hold l.mu.
func (l *replicaLog) maybeStartJoining(p *progress) {
	if p.proposed {
		return
	}
	if p.assignment != l.latest.State.AssignmentEpoch {
		return // a move may still delete the records that the follower has reported
	}

	nearlyCaughtUp := l.isComplete(p) || p.reachedTargetWithin(l.server.maintenanceInterval())
	backingOff := time.Now().Before(p.nextJoinTime)
	if !p.joining && nearlyCaughtUp && !backingOff {
		p.joining = true
		p.behindSince = time.Time{}
		l.queueMaintenance()
	}

	if p.joining && l.isComplete(p) {
		wake(l.server.pending.urgent) // it can be proposed now
	}
}

// isComplete reports whether a follower has every record that this or an earlier leader may have
// committed. The caller must hold l.mu.
func (l *replicaLog) isComplete(p *progress) bool { return p.offset >= max(l.committed, l.term.start) }

// hasJoiningFollower reports whether a follower is waiting to join the ISR.
func (l *replicaLog) hasJoiningFollower() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.term != nil {
		for _, p := range l.term.followers {
			if p.joining {
				return true
			}
		}
	}
	return false
}

// proposeISR returns the ISR change that the leader should request, if any. The change removes followers
// that have lagged for Config.MaxLag, and adds joining followers that have caught up.
//
// The servers map is used to leave out followers that the cluster would reject. If it is nil, joining
// followers wait for the next round.
func (l *replicaLog) proposeISR(servers map[catalog.ServerID]*catalog.Server) (change catalog.ISRChange, needed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.term == nil {
		return catalog.ISRChange{}, false
	}

	l.term.queued = false
	if !l.leads(l.term.epoch) || l.term.awaitingFeed {
		return catalog.ISRChange{}, false
	}

	change = newISRChange(l.latest)
	for _, id := range l.latest.Replicas {
		p := l.term.followers[id]
		if p == nil {
			continue // the leader has no entry
		}

		// A stalled follower causes no event, so keep polling while one could block commits.
		inISR := slices.Contains(change.ISR, id)
		behindInISR := inISR && p.isBehind()
		if behindInISR || p.joining || p.proposed {
			l.queueMaintenance()
		}

		switch {
		case inISR && p.lagsMoreThan(l.server.cfg.MaxLag):
			removeFollower(&change, id)
			needed = true
		case !inISR && p.joining:
			l.maybeAddFollower(&change, id, servers)
		}

		// A change is needed even if a proposed follower can no longer join. The unchanged ISR advances the
		// bucket epoch, which fences the earlier request, and lets commits stop waiting for the follower.
		if p.proposed {
			needed = true
		}
	}
	return change, needed
}

// removeFollower removes a follower from the lists of a change.
func removeFollower(change *catalog.ISRChange, id catalog.ServerID) {
	isFollower := func(other catalog.ServerID) bool { return other == id }
	change.ISR = slices.DeleteFunc(change.ISR, isFollower)
	change.Standby = slices.DeleteFunc(change.Standby, isFollower)
}

// maybeAddFollower adds a joining follower to a change if it has caught up, and gives up on it if it has
// stalled or its server has failed. The caller must hold l.mu.
func (l *replicaLog) maybeAddFollower(
	change *catalog.ISRChange, id catalog.ServerID, servers map[catalog.ServerID]*catalog.Server,
) {
	p := l.term.followers[id]
	if p.lagsMoreThan(l.server.cfg.MaxLag) {
		l.stopJoining(p)
		return
	}
	if servers == nil || !l.isComplete(p) {
		return // a later round decides
	}

	// The cluster only accepts the incarnation that fetched the records (KIP-903).
	server := servers[id]
	if !isAlive(server) || server.Incarnation != p.incarnation {
		l.stopJoining(p)
		return
	}

	p.proposed = true
	change.ISR = append(change.ISR, id)
	change.Added = append(change.Added, catalog.Lease{ID: id, Incarnation: p.incarnation})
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
	if l.latest.State.BucketEpoch == c.BucketEpoch {
		l.term.awaitingFeed = true
	}
}

// ServeFetch serves a request that another server passed to [LogStore.Fetch], and returns the
// response. It waits for new records until ctx is done or the follower's time limit is reached.
//
// The caller can read all rows and influence commits, so the transport must admit only the
// cluster's tablet servers. Keep the transport running until Close returns.
func (s *Server) ServeFetch(ctx context.Context, request []byte) ([]byte, error) {
	var req fetchRequest
	if err := codec.Unmarshal(request, &req); err != nil {
		return nil, &catalog.Error{Code: catalog.ErrCorruptMessage, Message: "invalid fetch request: " + err.Error()}
	}

	l, err := s.findLog(req.Bucket)
	if err != nil {
		return nil, err
	}

	res, err := l.serveFetch(ctx, &req)
	if err != nil {
		return nil, fmt.Errorf("fetch %s from server %d: %w", req.Bucket, s.cfg.ID, err)
	}
	return codec.Marshal(&res)
}

// checkFetch returns an error unless the request is from a follower of this leader. The caller must
// hold l.mu.
func (l *replicaLog) checkFetch(req *fetchRequest) error {
	id := req.Follower.ID
	toThisLeader := req.Leader == l.server.cfg.ID && l.leads(req.Epoch)
	fromFollower := id != req.Leader && slices.Contains(l.latest.Replicas, id)
	if !toThisLeader || !fromFollower {
		return errDeposed
	}
	return nil
}

// serveFetch checks that the follower's log matches, records its offset, waits until there is something to
// send, and reads it. Leadership can move between these steps, so they repeat checkFetch.
func (l *replicaLog) serveFetch(ctx context.Context, req *fetchRequest) (fetchResponse, error) {
	res, err := l.matchLog(ctx, req)
	if err != nil {
		return fetchResponse{}, err
	}
	if res.Action != fetchAppend {
		return res, nil // the follower's offset does not count until it has repaired its log
	}

	bucketEpoch, maxWait, err := l.acceptFetch(req)
	if err != nil {
		return fetchResponse{}, err
	}

	poll, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()

	// A timeout is not an error. The response is then empty.
	_ = l.await(poll, func() bool {
		logAdvanced := l.end > req.End || l.committed > req.Committed
		stateChanged := !l.leading || l.latest.State.BucketEpoch != bucketEpoch
		return logAdvanced || stateChanged
	})

	err = l.withLog(ctx, func() error { return l.fillResponse(req, &res) })
	return res, err
}

// matchLog is like compareLogs, but in the usual case it does not wait for access to the log.
func (l *replicaLog) matchLog(ctx context.Context, req *fetchRequest) (res fetchResponse, err error) {
	l.mu.Lock()
	if err := l.checkFetch(req); err != nil {
		l.mu.Unlock()
		return fetchResponse{}, err
	}
	endsInThisTerm := req.End > max(l.start, l.term.start) && req.End <= l.end
	l.mu.Unlock()

	// Only this leader writes records of this epoch, so a log that ends with one of them matches.
	if endsInThisTerm && req.LastEpoch == req.Epoch {
		return fetchResponse{Action: fetchAppend}, nil
	}

	err = l.withLog(ctx, func() (err error) {
		res, err = l.compareLogs(req)
		return err
	})
	return res, err
}

// acceptFetch records the request of a follower whose log matches. It returns the current bucket epoch, and
// how long the request may wait for new records.
func (l *replicaLog) acceptFetch(req *fetchRequest) (catalog.BucketEpoch, time.Duration, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if err := l.checkFetch(req); err != nil {
		return 0, 0, err
	}
	l.recordFetch(req)

	maxWait := min(time.Duration(req.Wait)*time.Millisecond, maxTTL)
	if !slices.Contains(l.latest.State.ISR, req.Follower.ID) {
		// Only the follower's next request can make it join.
		maxWait = min(maxWait, l.server.maintenanceInterval())
	}
	return l.latest.State.BucketEpoch, maxWait, nil
}

// fillResponse adds the high watermark and the follower's next records to res. The caller must hold l.access.
func (l *replicaLog) fillResponse(req *fetchRequest, res *fetchResponse) error {
	l.mu.Lock()
	err := l.checkFetch(req)
	res.Committed = l.committed
	l.mu.Unlock()
	if err != nil {
		return err
	}
	if req.End < l.start || req.End >= l.end {
		return nil // the next record was trimmed during the wait, or does not exist yet
	}

	res.Records, err = l.read(req.End, batchBytes)
	return err
}

// compareLogs decides whether a follower's log is a prefix of the leader's, and otherwise what the
// follower must do. The caller must hold l.access.
func (l *replicaLog) compareLogs(req *fetchRequest) (res fetchResponse, err error) {
	l.mu.Lock()
	err = l.checkFetch(req)
	committed := l.committed
	l.mu.Unlock()
	if err != nil {
		return fetchResponse{}, err
	}

	res = fetchResponse{Action: fetchAppend, Start: l.start}
	switch {
	case req.LastEpoch == noEpoch:
		// An empty log cannot diverge. It must not need trimmed records, or skip uncommitted ones.
		if req.End < l.start || req.End > max(l.start, committed) {
			res.Action = fetchReset
		}
		return res, nil
	case req.End <= l.start:
		// The leader has trimmed the record that it would have to compare.
		res.Action = fetchReset
		return res, nil
	case req.End <= l.end:
		// Logs that have the same epoch at an offset are equal up to that offset.
		epoch, err := l.epochAt(req.End - 1)
		if err != nil {
			return fetchResponse{}, err
		}
		if epoch == req.LastEpoch {
			return res, nil
		}
	}

	// The follower has records that the leader lacks.
	res.Action = fetchTruncate
	res.Epoch, res.EpochEnd, err = l.endOfEpoch(req.LastEpoch)
	return res, err
}
