package tablet

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/routing"
)

var errNotFollowing error = &catalog.Error{
	Code: catalog.ErrNotLeaderOrFollower, Message: "this server does not follow the bucket in that leader epoch",
}

// follower is the role of a replica that follows a leader, in one leader epoch. It makes the log a prefix of the
// leader's, and only discards a committed record if an operator has accepted its loss.
//
// The caller of a method must have exclusive access to the log, unless the method says otherwise.
type follower struct {
	host    *replicaHost
	log     *localLog
	replica *replica

	epoch catalog.LeaderEpoch

	// replica.mu protects the remaining fields.

	hasNewPosition bool // see Change.NewPosition
	// cancelReset, if not nil, interrupts the current reset.
	cancelReset context.CancelFunc
}

// Apply executes a leader's instruction on this follower, syncs the log, and returns the position to send back.
//
// If the action is ActionAppend and the instruction is not outdated, Apply calls write, which must append the records
// that came with the instruction, with its RecordEpoch. If write fails, panics or appends anything else, Apply removes
// what it has added, and returns the error. It handles all other actions itself, and runs [Trimmer.Reset] in the
// background.
//
// Errors are normal while leadership changes, and need no handling beyond not responding. The sender can change the
// log, so the transport must admit only the cluster's tablet servers.
//
// Unstable: this method may change until a production server replicates with it.
func (s *Server) Apply(ctx context.Context, in Instruction, write func(Log) error) (Position, error) {
	r, err := s.replicas.find(in.Bucket)
	if err != nil {
		return Position{}, err
	}

	r.recordLeaderContact(in.Epoch)

	var f *follower
	check := func() error {
		f = r.follower
		if f == nil || f.epoch != in.Epoch {
			return errNotFollowing
		}
		return r.host.checkResponsive(r.id)
	}
	err = r.withLog(ctx, writeAccess, check, func() error { return f.apply(&in, write) })
	if err != nil && !errors.Is(err, errOffline) {
		return Position{}, err
	}
	return s.Position(in.Bucket)
}

// Position returns how far this follower has stored a bucket's log. It does no I/O. It returns an error if the
// server does not follow the bucket, or is opening, writing or syncing its log.
//
// Unstable: this method may change until a production server replicates with it.
func (s *Server) Position(id routing.TableBucket) (Position, error) {
	lease, isRegistered := s.Lease()
	r, err := s.replicas.find(id)
	if err != nil || !isRegistered {
		return Position{}, errNotFollowing
	}
	return r.position(lease)
}

func (r *replica) position(lease catalog.Lease) (Position, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.follower == nil {
		return Position{}, errNotFollowing
	}

	state := &r.state
	pos := Position{Bucket: r.id, Epoch: r.follower.epoch, Follower: lease, Assignment: state.latest.State.AssignmentEpoch}
	if disk := r.host.space.disk(); disk.IsFull() {
		pos.DiskLevel = disk.Level
		pos.FreeBytes = disk.Free
		pos.ReserveBytes = disk.Reserve
	}

	switch {
	case r.host.isOffline(r.id, state.phase):
		pos.Offline = true
		return pos, nil
	case state.phase == unopened || r.writers > 0 || state.storedEnd(&r.host.cfg) != state.end:
		return Position{}, errNotReady
	}

	pos.End = state.end
	pos.LastEpoch = state.lastEpoch
	pos.Committed = state.committed
	return pos, nil
}

// apply changes the log as an instruction demands.
func (f *follower) apply(in *Instruction, write func(Log) error) error {
	isOutdated := in.From != f.log.end || in.LastEpoch != f.log.lastEpoch
	if isOutdated || in.Action == ActionNone || in.Action == ActionProbe {
		return f.log.syncIfRequired()
	}

	switch in.Action {
	case ActionAppend:
		defer f.host.space.measure() // for the position
		if err := f.copyRecords(in, write); err != nil {
			return err
		}
		return f.commit(in.Committed)
	case ActionCommit:
		return f.commit(in.Committed)
	case ActionTruncate:
		return f.discardDivergent(in)
	case ActionReset:
		if _, err := f.checkDiscard(in.End); err != nil {
			return err
		}
		return f.startReset(in)
	default:
		return &catalog.Error{Code: catalog.ErrCorruptMessage, Message: fmt.Sprintf("unknown action %d", in.Action)}
	}
}

// copyRecords appends the records of an instruction.
func (f *follower) copyRecords(in *Instruction, write func(Log) error) error {
	rejection, failure := f.log.write(write, expectation{epoch: in.RecordEpoch, maxEnd: in.Until})
	if failure != nil {
		return failure
	}

	// The application ignores the errors of Apply, and the replica would fall behind without an explanation.
	if rejection != nil {
		f.host.warnAbout(
			f.log.id,
			fmt.Sprintf("the callback of Apply has failed to copy records, which may include markers: %s", rejection),
		)
	}
	return rejection
}

// commit adopts the leader's high watermark.
func (f *follower) commit(committed catalog.LogOffset) error {
	if err := f.log.syncIfRequired(); err != nil {
		return err
	}

	r := f.replica
	r.update(func() {
		r.state.hasConflict = false // the leader has every record of this log
		r.raiseCommitted(min(committed, r.state.end))
	})
	return nil
}

// discardDivergent removes the records after the last epoch that both logs may share (KIP-279).
func (f *follower) discardDivergent(in *Instruction) error {
	end := in.CommonEnd
	leaderHasTrimmed := in.CommonEpoch == noEpoch && in.Start > 0
	if !leaderHasTrimmed {
		_, ownEnd, err := f.log.endOfEpoch(in.CommonEpoch)
		if err != nil {
			return err
		}
		end = min(end, ownEnd)
	}
	if end < 0 || end >= f.log.end {
		return &catalog.Error{Code: catalog.ErrCorruptMessage, Message: fmt.Sprintf(
			"truncation to offset %d of a log that ends at %d", end, f.log.end)}
	}

	losesRows, err := f.checkDiscard(end)
	if err != nil {
		return err
	}

	// The logs may diverge in records that were trimmed, or that were applied to derived state.
	isTrimmable := f.log.trimmer() != nil
	hasTrimmed := f.log.start > 0 && end <= f.log.start
	mayHaveApplied := losesRows && isTrimmable
	if leaderHasTrimmed || hasTrimmed || mayHaveApplied {
		return f.startReset(in)
	}

	err = f.replica.truncate(end)
	if !errors.Is(err, ErrStateAhead) {
		return err
	}
	if err := f.requireAcceptedLoss(end); err != nil {
		return err
	}
	return f.startReset(in)
}

// checkDiscard returns an error unless the records from the given offset on may be discarded.
func (f *follower) checkDiscard(from catalog.LogOffset) (losesRows bool, err error) {
	state := f.replica.snapshot()
	if state.committed <= from && !state.hasConflict {
		return false, nil
	}
	return true, f.requireAcceptedLoss(state.committed - 1)
}

// requireAcceptedLoss takes the replica offline unless an operator has accepted the loss of the committed record at an
// offset.
func (f *follower) requireAcceptedLoss(offset catalog.LogOffset) (err error) {
	var epoch catalog.LeaderEpoch
	if offset >= f.log.start {
		epoch, err = f.log.epochAt(offset)
		if err != nil {
			return err
		}
	}

	r := f.replica
	var latest feed.Activation
	var isAccepted bool
	r.withLock(func() {
		latest = r.state.latest
		isAccepted = epoch < latest.State.LossEpoch
		r.state.hasConflict = !isAccepted
		if !isAccepted {
			r.setPhase(conflicting)
		}
	})
	if isAccepted {
		f.host.cfg.Logger.Warn("discarding committed records whose loss was accepted", "bucket", f.log.id.String())
		return nil
	}

	f.host.warnAbout(
		f.log.id,
		fmt.Sprintf("it keeps committed rows of %s that the leader, server %d, lacks. To discard them, elect that "+
			"server with 'stave tablet elect' and accept the data loss. To discard the leader's newer rows instead, "+
			"stop the other replicas and elect this one", latest.Table, latest.State.Leader),
	)
	saveErr := r.saveCheckpoint()
	return errors.Join(errOffline, saveErr)
}

// startReset empties the log in the background, so that it continues at the leader's first record.
func (f *follower) startReset(in *Instruction) (err error) {
	if f.log.trimmer() == nil {
		return fmt.Errorf("the leader's log starts at offset %d, but log type %T is not a Trimmer", in.Start, f.log.original)
	}

	r := f.replica
	r.withLock(func() {
		if r.state.phase != online || r.follower != f {
			err = errNotFollowing
			return
		}

		r.setPhase(resetting)
		r.truncations++
		ctx, cancel := context.WithCancel(f.host.ctx)
		f.cancelReset = cancel

		leaderID := r.state.latest.State.Leader
		queueTime := time.Now()
		f.host.resets.Go(func() { f.runReset(ctx, leaderID, in.Start, queueTime) })
	})
	return err
}

// runReset makes one attempt to reset the log, and brings it online again. It acquires its own access.
func (f *follower) runReset(
	ctx context.Context, leaderID catalog.ServerID, start catalog.LogOffset, queueTime time.Time,
) {
	// After a long wait for its turn, the replica needs a new instruction: the leader may have trimmed more.
	var err error
	switch {
	case f.host.space.disk().Level == catalog.DiskExhausted:
		_ = platform.Sleep(ctx, f.host.maintenanceInterval()) // the leader learns of the disk meanwhile
	case time.Since(queueTime) < f.host.cfg.MaxLag:
		err = f.reset(ctx, leaderID, start)
	}
	if err != nil && ctx.Err() == nil {
		f.host.warnAbout(f.log.id, fmt.Sprintf("copying the state from server %d failed, and is retried: %s", leaderID, err))
		_ = platform.Sleep(ctx, f.host.maintenanceInterval()) // a new leader needs no backoff
	}

	r := f.replica
	r.update(func() {
		if r.state.phase == resetting {
			r.setPhase(online)
		}
	})
}

// reset copies the leader's state. It acquires its own access.
func (f *follower) reset(ctx context.Context, leaderID catalog.ServerID, start catalog.LogOffset) error {
	addr, err := f.host.peers.addr(ctx, leaderID)
	if err != nil {
		return err
	}

	unlock := f.log.lockExclusive()
	defer unlock()

	if ctx.Err() != nil { // the log may be closed
		return ctx.Err()
	}

	resetErr := f.log.reset(ctx, addr, start)
	checkpointErr := f.replica.lowerCheckpoint() // a reset that has failed may have taken effect
	return errors.Join(resetErr, checkpointErr)
}

// stopReset cancels the current reset, if any. It is not part of replica.interrupt, because a long copy must outlast
// the slow syncs that it causes in other logs. The caller must hold replica.mu, and needs no access.
func (f *follower) stopReset() {
	if f.cancelReset != nil {
		f.cancelReset()
		f.cancelReset = nil
	}
}
