package tablet

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/routing"
)

var errNotFollowing error = &catalog.Error{
	Code: catalog.ErrNotLeaderOrFollower, Message: "this server does not follow the bucket in that leader epoch",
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
	l, err := s.logs.find(in.Bucket)
	if err != nil {
		return Position{}, err
	}

	l.recordLeaderContact(in.Epoch)
	check := func() error {
		if l.role != (role{kind: following, epoch: in.Epoch}) {
			return errNotFollowing
		}
		return l.checkResponsive()
	}
	err = l.withLog(ctx, writeAccess, check, func() error { return l.apply(&in, write) })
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
	s.mu.RLock()
	defer s.mu.RUnlock()

	l := s.mu.logs.get(id)
	if l == nil || s.mu.reg == nil {
		return Position{}, errNotFollowing
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	pos := Position{Bucket: id, Epoch: l.role.epoch, Follower: s.mu.reg.lease, Assignment: l.latest.State.AssignmentEpoch}
	if disk := s.space.disk(); disk.IsFull() {
		pos.DiskLevel = disk.Level
		pos.FreeBytes = disk.Free
		pos.ReserveBytes = disk.Reserve
	}

	switch {
	case l.role.kind != following:
		return Position{}, errNotFollowing
	case l.isOffline():
		pos.Offline = true
		return pos, nil
	case l.phase == unopened || l.writers > 0 || l.storedEnd() != l.end:
		return Position{}, errNotReady
	}

	pos.End = l.end
	pos.LastEpoch = l.lastEpoch
	pos.Committed = l.committed
	return pos, nil
}

// isOffline reports whether the replica cannot be expected to take records soon. The caller must hold l.mu.
func (l *replicaLog) isOffline() bool {
	isUsable := l.phase == online || l.phase == unopened
	return !isUsable || l.host.disk.isHung(l.id)
}

// apply changes the log as an instruction demands. The caller must have exclusive access.
func (l *replicaLog) apply(in *Instruction, write func(Log) error) error {
	isOutdated := in.From != l.end || in.LastEpoch != l.lastEpoch
	if isOutdated || in.Action == ActionNone || in.Action == ActionProbe {
		return l.syncIfRequired()
	}

	switch in.Action {
	case ActionAppend:
		defer l.host.space.measure() // for the position
		if err := l.copyRecords(in, write); err != nil {
			return err
		}
		return l.commit(in.Committed)
	case ActionCommit:
		return l.commit(in.Committed)
	case ActionTruncate:
		return l.discardDivergent(in)
	case ActionReset:
		if _, err := l.checkDiscard(in.End); err != nil {
			return err
		}
		return l.startReset(in)
	default:
		return &catalog.Error{Code: catalog.ErrCorruptMessage, Message: fmt.Sprintf("unknown action %d", in.Action)}
	}
}

// copyRecords appends the records of an instruction. The caller must have exclusive access.
func (l *replicaLog) copyRecords(in *Instruction, write func(Log) error) error {
	rejection, failure := l.write(write, expectation{epoch: in.RecordEpoch, maxEnd: in.Until})
	if failure != nil {
		return failure
	}

	// The application ignores the errors of Apply, and the replica would fall behind without an explanation.
	if rejection != nil {
		l.warn(fmt.Sprintf("the callback of Apply has failed to copy records, which may include markers: %s", rejection))
	}
	return rejection
}

// commit adopts the leader's high watermark. The caller must have exclusive access.
func (l *replicaLog) commit(committed catalog.LogOffset) error {
	if err := l.syncIfRequired(); err != nil {
		return err
	}
	l.update(func() {
		l.hasConflict = false // the leader has every record of this log
		l.raiseCommitted(min(committed, l.end))
	})
	return nil
}

// discardDivergent removes the records after the last epoch that both logs may share (KIP-279). The caller
// must have exclusive access.
func (l *replicaLog) discardDivergent(in *Instruction) error {
	end := in.CommonEnd
	leaderHasTrimmed := in.CommonEpoch == noEpoch && in.Start > 0
	if !leaderHasTrimmed {
		_, ownEnd, err := l.endOfEpoch(in.CommonEpoch)
		if err != nil {
			return err
		}
		end = min(end, ownEnd)
	}
	if end < 0 || end >= l.end {
		return &catalog.Error{Code: catalog.ErrCorruptMessage, Message: fmt.Sprintf(
			"truncation to offset %d of a log that ends at %d", end, l.end)}
	}

	losesRows, err := l.checkDiscard(end)
	if err != nil {
		return err
	}

	// The logs may diverge in records that were trimmed, or that were applied to derived state.
	_, isTrimmable := l.log.(trimmableLog)
	hasTrimmed := l.start > 0 && end <= l.start
	mayHaveApplied := losesRows && isTrimmable
	if leaderHasTrimmed || hasTrimmed || mayHaveApplied {
		return l.startReset(in)
	}

	err = l.truncate(end)
	if !errors.Is(err, ErrStateAhead) {
		return err
	}
	if err := l.requireAcceptedLoss(end); err != nil {
		return err
	}
	return l.startReset(in)
}

// checkDiscard returns an error unless the records from the given offset on may be discarded. The caller must have
// exclusive access.
func (l *replicaLog) checkDiscard(from catalog.LogOffset) (losesRows bool, err error) {
	l.mu.Lock()
	committed := l.committed
	hasConflict := l.hasConflict
	l.mu.Unlock()
	if committed <= from && !hasConflict {
		return false, nil
	}
	return true, l.requireAcceptedLoss(committed - 1)
}

// requireAcceptedLoss takes the replica offline unless an operator has accepted the loss of the committed record at
// an offset. The caller must have exclusive access.
func (l *replicaLog) requireAcceptedLoss(offset catalog.LogOffset) (err error) {
	var epoch catalog.LeaderEpoch
	if offset >= l.start {
		epoch, err = l.epochAt(offset)
		if err != nil {
			return err
		}
	}

	l.mu.Lock()
	latest := l.latest
	isAccepted := epoch < latest.State.LossEpoch
	l.hasConflict = !isAccepted
	if !isAccepted {
		l.setPhase(conflicting)
	}
	l.mu.Unlock()
	if isAccepted {
		l.host.cfg.Logger.Warn("discarding committed records whose loss was accepted", "bucket", l.id.String())
		return nil
	}

	l.warn(fmt.Sprintf("it keeps committed rows of %s that the leader, server %d, lacks. To discard them, elect that "+
		"server with 'stave tablet elect' and accept the data loss. To discard the leader's newer rows instead, "+
		"stop the other replicas and elect this one", latest.Table, latest.State.Leader))
	saveErr := l.saveCheckpoint()
	return errors.Join(errOffline, saveErr)
}

// truncate removes the end of the log. It returns ErrStateAhead if the log must be reset instead. The caller must
// have exclusive access.
func (l *replicaLog) truncate(end catalog.LogOffset) error {
	synced := l.synced
	l.update(func() {
		l.truncations++
		l.synced = min(l.synced, end) // even if the call fails, the records may be gone
	})
	err := l.log.Truncate(end)
	if errors.Is(err, ErrStateAhead) {
		l.update(func() { l.synced = synced })
		return err
	}
	if err != nil {
		return l.fail("truncate", err)
	}

	// Without the sync, a crash could bring the old records back, behind newer ones.
	if err := l.log.Sync(); err != nil {
		return l.fail("sync", err)
	}
	return l.reloadSynced(end)
}

// reloadSynced reads the bounds of a log that was durably truncated or reset. The caller must have exclusive access.
func (l *replicaLog) reloadSynced(end catalog.LogOffset) error {
	if got := l.log.End(); got != end {
		return l.fail("shorten", fmt.Errorf("Log.End is %d afterward, want %d", got, end))
	}
	if err := l.reload(); err != nil {
		return err
	}
	l.update(func() {
		l.synced = l.end
		l.advance()
	})
	return l.lowerCheckpoint()
}

// startReset empties the log in the background, so that it continues at the leader's first record. The caller must
// have exclusive access.
func (l *replicaLog) startReset(in *Instruction) error {
	log, ok := l.log.(trimmableLog)
	if !ok {
		return fmt.Errorf("the leader's log starts at offset %d, but log type %T is not a Trimmer", in.Start, l.original)
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if l.phase != online || l.role != (role{kind: following, epoch: in.Epoch}) {
		return errNotFollowing
	}

	l.setPhase(resetting)
	l.truncations++
	ctx, cancel := context.WithCancel(l.host.ctx)
	l.cancelReset = cancel
	leader := l.latest.State.Leader
	queueTime := time.Now()
	l.host.resets.Go(func() {
		// After a long wait for its turn, the replica needs a new instruction: the leader may have trimmed more.
		var err error
		switch {
		case l.host.space.disk().Level == catalog.DiskExhausted:
			_ = platform.Sleep(ctx, l.host.maintenanceInterval()) // the leader learns of the disk meanwhile
		case time.Since(queueTime) < l.host.cfg.MaxLag:
			err = l.reset(ctx, log, leader, in.Start)
		}
		if err != nil && ctx.Err() == nil {
			l.warn(fmt.Sprintf("copying the state from server %d failed, and is retried: %s", leader, err))
			_ = platform.Sleep(ctx, l.host.maintenanceInterval()) // a new leader needs no backoff
		}

		l.update(func() {
			if l.phase == resetting {
				l.setPhase(online)
			}
		})
	})
	return nil
}

func (l *replicaLog) reset(
	ctx context.Context, log trimmableLog, leader catalog.ServerID, start catalog.LogOffset,
) error {
	addr, err := l.host.peers.addr(ctx, leader)
	if err != nil {
		return err
	}

	unlock := l.lockExclusive()
	defer unlock()

	if ctx.Err() != nil { // the log may be closed
		return ctx.Err()
	}
	if err := log.Reset(ctx, addr, start); err != nil {
		reloadErr := l.reload() // it may have taken effect
		return errors.Join(err, reloadErr)
	}
	return l.reloadSynced(start)
}
