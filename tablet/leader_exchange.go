package tablet

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// Prepare returns this leader's next instruction for a follower, based on the last position that it has acknowledged.
// Send it unless the action is ActionNone. For ActionAppend, Prepare calls read, which must collect at least one
// record, to be sent with the instruction. It must not skip any, not even a marker, and chooses its own size limit.
//
// One instruction in flight for each bucket and follower is enough: until the follower's response is acknowledged,
// Prepare returns the same records again. Errors are normal while leadership changes, and need no handling.
//
// Unstable: this method may change until a production server replicates with it.
func (s *Server) Prepare(
	ctx context.Context, id routing.TableBucket, follower catalog.ServerID, read ReadFunc,
) (Instruction, error) {
	r, err := s.replicas.find(id)
	if err != nil {
		return Instruction{}, err
	}

	var l *leader
	var in Instruction
	r.withLock(func() {
		l = r.leader
		err = r.checkFollower(follower, r.state.role.epoch)
		if err == nil {
			in = l.draft(follower)
		}
	})
	if err != nil || in.Action != ActionAppend {
		return in, err
	}

	check := func() error { return r.checkFollower(follower, in.Epoch) }
	err = r.withLog(ctx, readAccess, check, func() error {
		if err := l.compareLogs(&in, r.highWatermark()); err != nil {
			return err
		}
		if in.Action == ActionReset {
			r.withLock(func() { l.recordReset(follower) })
		}
		if in.Action != ActionAppend {
			return nil
		}
		if in.From == r.log.end {
			in.Action = ActionProbe // Acknowledge has yet to compare this position
			return nil
		}
		if err := l.limitRange(&in); err != nil {
			return err
		}
		return r.log.read(read, in.From, in.Until)
	})
	if err != nil {
		return Instruction{}, err
	}
	return in, nil
}

// limitRange chooses the records of an ActionAppend. They have one epoch, and a record that may be a marker is sent
// alone. A follower therefore detects an application that changes epochs or leaves out markers, which would shift
// all later offsets. The caller must have read access.
func (l *leader) limitRange(in *Instruction) (err error) {
	if in.From >= l.epochStart {
		in.RecordEpoch = l.epoch
		in.Until = l.log.end
		if in.From == l.epochStart && l.hasMarker {
			in.Until = in.From + 1
		}
		return nil
	}

	in.RecordEpoch, err = l.log.epochAt(in.From)
	switch {
	case err != nil:
	case in.RecordEpoch != in.LastEpoch:
		in.Until = in.From + 1
	case in.RecordEpoch == l.log.lastEpoch:
		in.Until = l.log.end
	default:
		_, in.Until, err = l.log.endOfEpoch(in.RecordEpoch)
	}
	return err
}

// draft returns the next instruction as far as it is known without the log. Its ActionAppend is provisional.
func (l *leader) draft(follower catalog.ServerID) Instruction {
	p := l.followers[follower]
	in := Instruction{
		Bucket: l.log.id, Epoch: l.epoch, Action: l.nextAction(follower, p), From: p.last.End, LastEpoch: p.last.LastEpoch,
		Start: l.replica.start, End: l.replica.end, Committed: l.replica.committed,
	}
	if in.Action == ActionCommit {
		p.sentCommitted = l.replica.committed
	}
	if in.Action == ActionProbe {
		p.probeTime = time.Now()
	}
	return in
}

// nextAction returns the action of a draft.
func (l *leader) nextAction(id catalog.ServerID, p *progress) Action {
	isMatching := p.state == followerMatching
	switch {
	case p.state == followerUnknown:
		return ActionProbe
	case l.withholdsRecords(p) && l.isProbeDue(p):
		return ActionProbe
	case l.withholdsRecords(p):
		return ActionNone
	case p.state == followerDiverging, isMatching && p.last.End < l.replica.end:
		return ActionAppend
	case isMatching && p.sentCommitted < l.replica.committed:
		return ActionCommit
	case !l.isSettled(id, p) && l.isProbeDue(p):
		return ActionProbe
	}
	return ActionNone
}

// isSettled reports whether a follower is in the ISR, and knows that the whole log is committed. While a commit waits
// for one follower, probes of the others thus show whether the leader is cut off.
func (l *leader) isSettled(id catalog.ServerID, p *progress) bool {
	return p.state == followerMatching && p.last.Committed >= l.replica.end && l.replica.isInISR(id) && !p.isDiskInDoubt
}

func (l *leader) isProbeDue(p *progress) bool {
	return time.Since(p.probeTime) >= l.host.maintenanceInterval()
}

// isDue reports whether a follower belongs in Change.Due.
func (l *leader) isDue(id catalog.ServerID, p *progress) bool {
	if p.state == followerUnknown && !l.commitsWaitFor(id, p) {
		return l.isProbeDue(p) // not for every append, because its server may be down
	}
	return l.nextAction(id, p) != ActionNone
}

// recordReset keeps the log for a follower that is about to copy the state.
func (l *leader) recordReset(id catalog.ServerID) {
	p := l.followers[id]
	if p != nil && p.firstNeeded != l.replica.start { // a retry does not extend the time limit
		p.firstNeeded = l.replica.start
		p.catchUpTime = time.Now()
	}
}

// compareLogs sets the action for a follower whose log ends at in.From and in.LastEpoch. It is ActionAppend if that
// log is a prefix of the leader's. The caller must have read access.
func (l *leader) compareLogs(in *Instruction, committed catalog.LogOffset) (err error) {
	in.Committed = committed
	in.Start = l.log.start
	in.End = l.log.end
	in.Action = ActionAppend
	switch {
	case l.isKnownPrefix(&l.log.bounds, in.From, in.LastEpoch):
		return nil
	case in.LastEpoch == noEpoch:
		// An empty log cannot diverge. It must not need trimmed records, or skip uncommitted ones.
		if in.From < l.log.start || in.From > max(l.log.start, in.Committed) {
			in.Action = ActionReset
		}
		return nil
	case in.From <= l.log.start:
		// The leader has trimmed the record that it would have to compare.
		in.Action = ActionReset
		return nil
	case in.From <= l.log.end:
		// Logs that have the same epoch at an offset are equal up to that offset.
		epoch, err := l.log.epochAt(in.From - 1)
		if err != nil || epoch == in.LastEpoch {
			return err
		}
	}

	in.Action = ActionTruncate
	in.CommonEpoch, in.CommonEnd, err = l.log.endOfEpoch(in.LastEpoch)
	return err
}

// isKnownPrefix recognizes the usual matching logs without I/O. It needs only the lock that protects the bounds.
func (l *leader) isKnownPrefix(own *bounds, end catalog.LogOffset, lastEpoch catalog.LeaderEpoch) bool {
	if end == own.end {
		return lastEpoch == own.lastEpoch
	}
	// Only this leader writes records of its epoch.
	return lastEpoch == l.epoch && end > max(own.start, l.epochStart) && end < own.end
}

// Acknowledge records a follower's position on this leader, and commits what that allows. If the follower needs
// another instruction, [Server.Changes] returns the bucket.
//
// Errors are normal while leadership changes, and need no handling. A false position can lose rows, so the
// transport must admit only the cluster's tablet servers.
//
// Unstable: this method may change until a production server replicates with it.
func (s *Server) Acknowledge(ctx context.Context, pos Position) error {
	if pos.Follower.Incarnation == 0 {
		return &catalog.Error{
			Code: catalog.ErrInvalidArgument, Message: "Position.Follower is not set; send all fields that Apply returns",
		}
	}
	r, err := s.replicas.find(pos.Bucket)
	if err != nil {
		return err
	}

	state, err := classify(ctx, r, &pos)
	if err != nil {
		return err
	}

	r.withLock(func() {
		err = r.checkFollower(pos.Follower.ID, pos.Epoch)
		if err != nil {
			return
		}

		r.leader.recordPosition(&pos, state)
		r.notify()
		r.queueStep() // for a marker
	})
	return err
}

// classify compares a follower's log with that of its leader's replica.
func classify(ctx context.Context, r *replica, pos *Position) (followerState, error) {
	if pos.Offline {
		return followerOffline, nil
	}
	isKnownPrefix := func() bool {
		return r.leads(pos.Epoch) && r.leader.isKnownPrefix(&r.state.bounds, pos.End, pos.LastEpoch)
	}
	if r.holds(isKnownPrefix) {
		return followerMatching, nil
	}

	var l *leader
	check := func() error {
		l = r.leader
		return r.checkFollower(pos.Follower.ID, pos.Epoch)
	}

	in := Instruction{From: pos.End, LastEpoch: pos.LastEpoch}
	err := r.withLog(ctx, readAccess, check, func() error { return l.compareLogs(&in, r.highWatermark()) })
	if in.Action == ActionAppend {
		return followerMatching, err
	}
	return followerDiverging, err
}

// recordPosition updates a follower's progress.
func (l *leader) recordPosition(pos *Position, state followerState) {
	id := pos.Follower.ID
	p := l.followers[id]
	order := cmp.Or(
		cmp.Compare(pos.Follower.Incarnation, p.last.Follower.Incarnation),
		cmp.Compare(pos.Assignment, p.last.Assignment))
	if order < 0 {
		return // the position was delayed, and describes a log that may no longer exist
	}
	if order > 0 || state != followerMatching {
		// The follower may have lost records, so its earlier progress does not count.
		p.offset = unknownOffset
		p.joining = false
	}
	// A repeated position must not erase the lag, which shows that the follower has held up commits.
	isBackOnline := p.state == followerOffline && state != followerOffline
	hasSpaceAgain := p.last.DiskLevel == catalog.DiskExhausted && pos.DiskLevel != catalog.DiskExhausted
	if isBackOnline || hasSpaceAgain {
		p.behindSince = time.Time{}
	}

	if pos.DiskLevel != p.last.DiskLevel {
		l.queueMaintenance() // a leader with a full disk may now have a successor
	}

	p.last = *pos
	p.isDiskInDoubt = false
	p.sentCommitted = pos.Committed
	p.state = state
	p.contactTime = time.Now()
	p.probeTime = p.contactTime
	p.expectedSince = time.Time{}

	switch state {
	case followerMatching:
		l.recordMatch(id, p)
	case followerDiverging:
		p.startCatchUp(l.replica.start)
		// The follower may be the previous leader, whose appends wait for a commit in this epoch.
		l.needsMarker = true
	case followerOffline:
		if l.commitsWaitFor(id, p) {
			l.host.pending.addUrgent(l.log.id)
		}
	case followerUnknown:
	}

	l.advance()
	if !l.isSettled(id, p) {
		l.queueMaintenance()
	}
	if l.isDue(id, p) {
		l.host.publish(l.log.id)
	}
}

// recordMatch counts the position of a follower whose log matches the leader's.
func (l *leader) recordMatch(id catalog.ServerID, p *progress) {
	if p.last.End > p.offset { // positions may be reordered
		p.offset = p.last.End
		l.host.peers.recordProgress(id)
	}
	if l.replica.isInISR(id) {
		p.catchUpTime = time.Time{}
		return
	}

	p.startCatchUp(p.offset - 1)
	l.maybeStartJoining(id, p)
}

// listDue adds the followers that need an instruction to a change.
func (l *leader) listDue(c *Change) {
	for id, p := range l.followers {
		if !l.isDue(id, p) {
			continue
		}
		c.Due = append(c.Due, id)
		if l.commitsWaitFor(id, p) {
			c.Awaited = append(c.Awaited, id)
		}
	}
	slices.Sort(c.Due)
}
