package tablet

import (
	"cmp"
	"context"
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
	l, err := s.logs.find(id)
	if err != nil {
		return Instruction{}, err
	}

	in, err := l.draft(follower)
	if err != nil || in.Action != ActionAppend {
		return in, err
	}

	check := func() error { return l.checkFollower(follower, in.Epoch) }
	err = l.withLog(ctx, readAccess, check, func() error {
		if err := l.compareLogs(&in); err != nil {
			return err
		}
		if in.Action == ActionReset {
			l.recordReset(follower)
		}
		if in.Action != ActionAppend {
			return nil
		}
		if in.From == l.end {
			in.Action = ActionProbe // Acknowledge has yet to compare this position
			return nil
		}
		if err := l.limitRange(&in); err != nil {
			return err
		}
		return l.read(read, in.From, in.Until)
	})
	if err != nil {
		return Instruction{}, err
	}
	return in, nil
}

// limitRange chooses the records of an ActionAppend. They have one epoch, and a record that may be a marker is sent
// alone. A follower therefore detects an application that changes epochs or leaves out markers, which would shift
// all later offsets. The caller must have read access.
func (l *replicaLog) limitRange(in *Instruction) (err error) {
	if in.From >= l.leader.start {
		in.RecordEpoch = l.leader.epoch
		in.Until = l.end
		if in.From == l.leader.start && l.leader.hasMarker {
			in.Until = in.From + 1
		}
		return nil
	}

	in.RecordEpoch, err = l.epochAt(in.From)
	switch {
	case err != nil:
	case in.RecordEpoch != in.LastEpoch:
		in.Until = in.From + 1
	case in.RecordEpoch == l.lastEpoch:
		in.Until = l.end
	default:
		_, in.Until, err = l.endOfEpoch(in.RecordEpoch)
	}
	return err
}

// draft returns the next instruction as far as it is known without the log. Its ActionAppend is provisional.
func (l *replicaLog) draft(follower catalog.ServerID) (Instruction, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if err := l.checkFollower(follower, l.role.epoch); err != nil {
		return Instruction{}, err
	}

	p := l.leader.followers[follower]
	in := Instruction{
		Bucket: l.id, Epoch: l.leader.epoch, Action: l.nextAction(follower, p), From: p.last.End, LastEpoch: p.last.LastEpoch,
		Start: l.start, End: l.end, Committed: l.committed,
	}
	if in.Action == ActionCommit {
		p.sentCommitted = l.committed
	}
	if in.Action == ActionProbe {
		p.probeTime = time.Now()
	}
	return in, nil
}

// nextAction returns the action of a draft. The caller must hold l.mu.
func (l *replicaLog) nextAction(id catalog.ServerID, p *progress) Action {
	isMatching := p.state == followerMatching
	switch {
	case p.state == followerUnknown:
		return ActionProbe
	case l.withholdsRecords(p) && l.isProbeDue(p):
		return ActionProbe
	case l.withholdsRecords(p):
		return ActionNone
	case p.state == followerDiverging, isMatching && p.last.End < l.end:
		return ActionAppend
	case isMatching && p.sentCommitted < l.committed:
		return ActionCommit
	case !l.isSettled(id, p) && l.isProbeDue(p):
		return ActionProbe
	}
	return ActionNone
}

// isSettled reports whether a follower is in the ISR, and knows that the whole log is committed. While a commit waits
// for one follower, probes of the others thus show whether the leader is cut off. The caller must hold l.mu.
func (l *replicaLog) isSettled(id catalog.ServerID, p *progress) bool {
	return p.state == followerMatching && p.last.Committed >= l.end && l.isInISR(id) && !p.isDiskInDoubt
}

func (l *replicaLog) isProbeDue(p *progress) bool {
	return time.Since(p.probeTime) >= l.host.maintenanceInterval()
}

// isDue reports whether a follower belongs in Change.Due. The caller must hold l.mu.
func (l *replicaLog) isDue(id catalog.ServerID, p *progress) bool {
	if p.state == followerUnknown && !l.commitsWaitFor(id, p) {
		return l.isProbeDue(p) // not for every append, because its server may be down
	}
	return l.nextAction(id, p) != ActionNone
}

// recordReset keeps the log for a follower that is about to copy the state. The caller must have read access.
func (l *replicaLog) recordReset(id catalog.ServerID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.leader.followers[id]
	if p != nil && p.firstNeeded != l.start { // a retry does not extend the time limit
		p.firstNeeded = l.start
		p.catchUpTime = time.Now()
	}
}

// checkFollower returns an error unless this server can serve a follower in the given epoch. The caller must hold l.mu.
func (l *replicaLog) checkFollower(id catalog.ServerID, epoch catalog.LeaderEpoch) error {
	if !l.leads(epoch) || l.leader.followers[id] == nil {
		return errDeposed
	}
	return l.checkResponsive()
}

// compareLogs sets the action for a follower whose log ends at in.From and in.LastEpoch. It is ActionAppend if that
// log is a prefix of the leader's. The caller must have read access.
func (l *replicaLog) compareLogs(in *Instruction) (err error) {
	l.mu.Lock()
	in.Committed = l.committed
	isKnownPrefix := l.isKnownPrefix(in.From, in.LastEpoch)
	l.mu.Unlock()

	in.Start = l.start
	in.End = l.end
	in.Action = ActionAppend
	switch {
	case isKnownPrefix:
		return nil
	case in.LastEpoch == noEpoch:
		// An empty log cannot diverge. It must not need trimmed records, or skip uncommitted ones.
		if in.From < l.start || in.From > max(l.start, in.Committed) {
			in.Action = ActionReset
		}
		return nil
	case in.From <= l.start:
		// The leader has trimmed the record that it would have to compare.
		in.Action = ActionReset
		return nil
	case in.From <= l.end:
		// Logs that have the same epoch at an offset are equal up to that offset.
		epoch, err := l.epochAt(in.From - 1)
		if err != nil || epoch == in.LastEpoch {
			return err
		}
	}

	in.Action = ActionTruncate
	in.CommonEpoch, in.CommonEnd, err = l.endOfEpoch(in.LastEpoch)
	return err
}

// isKnownPrefix recognizes the usual matching logs without I/O. The caller must hold l.mu.
func (l *replicaLog) isKnownPrefix(end catalog.LogOffset, lastEpoch catalog.LeaderEpoch) bool {
	if end == l.end {
		return lastEpoch == l.lastEpoch
	}
	// Only this leader writes records of its epoch.
	return lastEpoch == l.leader.epoch && end > max(l.start, l.leader.start) && end < l.end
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
	l, err := s.logs.find(pos.Bucket)
	if err != nil {
		return err
	}

	state, err := l.classify(ctx, &pos)
	if err != nil {
		return err
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkFollower(pos.Follower.ID, pos.Epoch); err != nil {
		return err
	}
	l.recordPosition(&pos, state)
	return nil
}

// classify compares a follower's log with the leader's.
func (l *replicaLog) classify(ctx context.Context, pos *Position) (followerState, error) {
	if pos.Offline {
		return followerOffline, nil
	}
	if l.holds(func() bool { return l.leads(pos.Epoch) && l.isKnownPrefix(pos.End, pos.LastEpoch) }) {
		return followerMatching, nil
	}

	in := Instruction{From: pos.End, LastEpoch: pos.LastEpoch}
	check := func() error { return l.checkFollower(pos.Follower.ID, pos.Epoch) }
	err := l.withLog(ctx, readAccess, check, func() error { return l.compareLogs(&in) })
	if in.Action == ActionAppend {
		return followerMatching, err
	}
	return followerDiverging, err
}

// recordPosition updates a follower's progress. The caller must hold l.mu.
func (l *replicaLog) recordPosition(pos *Position, state followerState) {
	id := pos.Follower.ID
	p := l.leader.followers[id]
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
		p.startCatchUp(l.start)
		// The follower may be the previous leader, whose appends wait for a commit in this epoch.
		l.leader.needsMarker = true
		l.queueStep()
	case followerOffline:
		if l.commitsWaitFor(id, p) {
			l.host.pending.addUrgent(l.id)
		}
	case followerUnknown:
	}

	l.advance()
	l.notify()
	if !l.isSettled(id, p) {
		l.queueMaintenance()
	}
	if l.isDue(id, p) {
		l.publish()
	}
}

// recordMatch counts the position of a follower whose log matches the leader's. The caller must hold l.mu.
func (l *replicaLog) recordMatch(id catalog.ServerID, p *progress) {
	if p.last.End > p.offset { // positions may be reordered
		p.offset = p.last.End
		l.host.peers.recordProgress(id)
	}
	if l.isInISR(id) {
		p.catchUpTime = time.Time{}
		return
	}

	p.startCatchUp(p.offset - 1)
	l.maybeStartJoining(id, p)
}
