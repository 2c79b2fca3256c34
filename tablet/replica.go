package tablet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/logseam"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/routing"
)

// phase is the condition of a replica's log, whatever its role. Only an online log leads, follows or is read.
//
//	unopened -> online <-> resetting, conflicting
//	unopened <-> foreign, online
//	unopened, online -> failed -> failureReported -> unopened, deleting
//	any -> deleting, closed
type phase uint8

const (
	unopened phase = iota
	online
	resetting       // it is copying the leader's state
	conflicting     // it has committed records that the leader lacks
	foreign         // its records belong to another table or partition with the same ID
	failed          // it has returned an error, and the cluster does not know yet
	failureReported // the cluster knows of the failure, so it can be repaired
	deleting        // a new replicaLog replaces it afterward, if the bucket is still assigned
	closed
)

var errOffline error = &catalog.Error{Code: catalog.ErrLeaderNotAvailable, Message: "the replica is offline"}

// replicaLog is the replication state of one bucket. It exists until the replica is deleted, so it
// outlasts registrations and role changes. It has no goroutine or timer.
type replicaLog struct {
	host *logHost
	id   routing.TableBucket

	// These semaphores protect the log; see access.
	writing, reading chan struct{}
	// waiters counts the operations that wait for the semaphores, other than the application's reads.
	waiters atomic.Int32
	log     Log // nil unless it is open
	// original is what LogStore.Open returned, for the application's callbacks. Only tests make log differ from it.
	original Log

	// mu protects the following fields. It is acquired after Server.mu, and is not held during I/O.
	mu sync.Mutex

	// The writer of this group has exclusive access as well as mu, so either is enough to read it.
	start     catalog.LogOffset   // offset of the first record
	end       catalog.LogOffset   // offset of the next record
	lastEpoch catalog.LeaderEpoch // epoch of the last record, or noEpoch

	// synced is the end of the records that survive a power failure, or unknownOffset. Its writer holds writing.
	synced catalog.LogOffset
	// committed is the high watermark as far as this replica knows: the records before it are committed.
	committed catalog.LogOffset
	// truncations counts the events after which an offset may refer to another record.
	truncations int
	// saved is the high watermark in the directory.
	saved catalog.LogOffset
	// owner is the feed.Activation.Creation that the log was last checked for.
	owner uint64

	phase  phase
	role   role
	damage damage
	// latest is the bucket's most recent state from the feed.
	latest feed.Activation
	// leader is the state of the latest epoch in which this server led the bucket, or nil.
	leader *leaderState
	// outgoing is the latest copy of this bucket for a reshard, or nil.
	outgoing *bucketCopy
	// isResigning is set from the decision to resign or to request a successor, and awaitingFeed from the acceptance
	// of any ISR change, until the bucket epoch advances. Another change would have an outdated bucket epoch.
	isResigning, awaitingFeed bool
	// stallTime is when this server last requested a successor.
	stallTime time.Time
	// hasConflict is set from a conflict until it is resolved. It is stored, because a leader that has trimmed its log
	// no longer shows the conflict.
	hasConflict bool
	// appends is the number of Append calls in progress, and writers is the number that may yet extend the log.
	appends, writers int

	hasNewPosition bool // see Change.NewPosition
	isSyncQueued   bool
	isStepQueued   bool
	// cancelReset, if not nil, interrupts the current reset.
	cancelReset context.CancelFunc

	// changed, if not nil, is closed at the next change to these fields.
	changed chan struct{}
	// interrupted, if not nil, is closed at the next change of the role or phase.
	interrupted chan struct{}
}

const (
	// noEpoch is the last epoch of a log without records.
	noEpoch catalog.LeaderEpoch = -1
	// unknownOffset is lower than all offsets.
	unknownOffset catalog.LogOffset = -1
)

// notify wakes the callers of await. The caller must hold l.mu.
func (l *replicaLog) notify() {
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

// await calls done with l.mu held, after each change, until it returns true or ctx is done.
func (l *replicaLog) await(ctx context.Context, done func() bool) error {
	for {
		l.mu.Lock()
		if done() {
			l.mu.Unlock()
			return nil
		}
		if l.changed == nil {
			l.changed = make(chan struct{})
		}

		changed := l.changed
		l.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// update calls f with l.mu held, and wakes the callers of await.
func (l *replicaLog) update(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
	l.notify()
}

// holds evaluates a condition with l.mu held.
func (l *replicaLog) holds(condition func() bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return condition()
}

// setPhase changes the phase, unless it is final. The caller must hold l.mu.
func (l *replicaLog) setPhase(p phase) {
	if l.phase == deleting || l.phase == closed {
		return
	}
	l.phase = p
	l.stopReset()
	l.interrupt()
	l.reviewDamage()
}

// interrupt makes everything that depends on the role or phase examine them again. The caller must hold l.mu.
func (l *replicaLog) interrupt() {
	l.interruptLocalWork()
	l.host.pending.addUrgent(l.id)
}

// interruptLocalWork is like interrupt, but does not queue the bucket for maintenance. The caller must hold l.mu.
func (l *replicaLog) interruptLocalWork() {
	if l.interrupted != nil {
		close(l.interrupted)
		l.interrupted = nil
	}

	l.hasNewPosition = true
	l.notify()
	l.publish()
	l.queueStep()
}

// stopReset cancels the current reset, if any. It is not part of interrupt, because a long copy must outlast the slow
// syncs that it causes in other logs. The caller must hold l.mu.
func (l *replicaLog) stopReset() {
	if l.cancelReset != nil {
		l.cancelReset()
		l.cancelReset = nil
	}
}

// observe records the bucket's latest state from the feed, and the role that follows from it.
func (l *replicaLog) observe(a *feed.Activation, r role) {
	l.mu.Lock()
	defer l.mu.Unlock()

	old := l.latest.State
	wasSealed := l.latest.Seal != 0
	if a.State.BucketEpoch >= old.BucketEpoch {
		l.latest = *a
	}
	if wasSealed && l.latest.Seal == 0 && l.outgoing != nil {
		l.outgoing.observeUnseal()
	}

	now := &l.latest.State
	if now.BucketEpoch > old.BucketEpoch {
		l.isResigning = false
		l.awaitingFeed = false
	}
	if now.BucketEpoch > old.BucketEpoch && l.leader != nil {
		l.leader.resolveProposals(&old, a, &l.host.counters)
	}
	if now.AssignmentEpoch != old.AssignmentEpoch {
		l.hasNewPosition = true
	}

	mayBeResolved := now.LeaderEpoch != old.LeaderEpoch || now.LossEpoch != old.LossEpoch
	if l.phase == conflicting && mayBeResolved {
		l.setPhase(online)
	}
	isChecked := l.phase == online || l.phase == foreign
	if isChecked && l.owner != l.latest.Creation {
		l.setPhase(unopened)
	}

	// A healthy follower has no command to send, and one server's restart changes the roles of thousands.
	startsToLead := r != l.role && r.kind == leading
	if startsToLead || l.isDamaged() {
		l.host.pending.addUrgent(l.id)
	}

	if r != l.role {
		l.role = r
		if l.isLeading() { // the lease was renewed late, which is not the followers' fault
			l.leader.restartTimers()
		}
		l.stopReset()
		l.interruptLocalWork()
	}

	l.reviewDamage()
	l.advance()
	l.notify()
	l.publish()
	l.queueStep()
}

// isInISR reports whether a server is in the ISR. The caller must hold l.mu.
func (l *replicaLog) isInISR(id catalog.ServerID) bool {
	return slices.Contains(l.latest.State.ISR, id)
}

// nextStep returns the disk operation that the role and phase call for, or nil. The caller must hold l.mu.
func (l *replicaLog) nextStep() func() error {
	// A log that is only known from a checkpoint has no owner that its rows could be compared with.
	hasActivation := l.latest.Table != ""

	switch {
	case l.phase == unopened && hasActivation:
		return l.open
	case l.phase == failureReported && l.mayRepair():
		return l.repair
	case l.mustSyncForReport():
		return l.syncForReport
	case l.phase != online || l.role.kind != leading:
		return nil
	case !l.isLeading():
		return l.startLeading
	case l.leader.needsMarker && l.end == l.leader.start && l.hasMinISR(): // like a row, only while it can be committed
		return l.appendMarker
	}
	return nil
}

// queueStep runs the pending steps in the background. The caller must hold l.mu.
func (l *replicaLog) queueStep() {
	if !l.isStepQueued && l.nextStep() != nil {
		l.isStepQueued = true
		if l.phase == online {
			l.host.steps.Go(l.runSteps)
		} else {
			l.host.opens.Go(l.runSteps)
		}
	}
}

func (l *replicaLog) runSteps() {
	unlock := l.lockExclusive()
	defer unlock()
	finish := l.begin(exclusiveAccess)
	defer finish()

	for {
		l.mu.Lock()
		step := l.nextStep()
		l.isStepQueued = step != nil
		l.mu.Unlock()
		if step == nil {
			return
		}
		_ = step() // a step that fails has changed the phase, and reported why
	}
}

// open brings the log online. The caller must have exclusive access.
func (l *replicaLog) open() error {
	if l.log == nil {
		l.mu.Lock()
		expected := max(l.committed, l.synced)
		l.mu.Unlock()
		if l.host.cfg.NoSync {
			expected = 0 // the cluster assumes a loss
		}
		if err := l.load(expected); err != nil {
			return err
		}
	}
	if err := l.checkOwner(); err != nil {
		return err
	}
	if err := l.discardUnsynced(); err != nil {
		return err
	}
	if err := l.syncIfRequired(); err != nil {
		return err
	}
	if err := l.lowerCheckpoint(); err != nil {
		return err
	}

	l.update(func() {
		if l.owner == l.latest.Creation { // otherwise, the feed has delivered another one meanwhile
			l.setPhase(online)
		}
	})
	l.host.pendingReports.addUrgent(l.id) // an election may be waiting for this log
	return nil
}

// load opens the log, which must not end before the given offset, and reads its bounds. The caller must have exclusive
// access.
func (l *replicaLog) load(minEnd catalog.LogOffset) error {
	if err := l.openLog(); err != nil {
		return l.fail("open", err)
	}

	if end := l.log.End(); end < minEnd {
		return l.fail("open", fmt.Errorf("it has lost records %d to %d; restart the server if it is not rebuilt",
			end, minEnd-1))
	}
	if err := l.reload(); err != nil {
		return err
	}

	// Only committed records are trimmed. After a crash, the checkpoint may be older than that.
	l.update(func() { l.raiseCommitted(l.start) })
	return nil
}

// startLeading starts the leader epoch of the role. The caller must have exclusive access.
func (l *replicaLog) startLeading() error {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.role.kind != leading {
		return errDeposed
	}
	if l.lastEpoch > l.role.epoch {
		l.setPhase(conflicting)
		l.warn(fmt.Sprintf("its log has leader epoch %d, but the bucket is at %d, so it was written under another "+
			"cluster; put this server's own directory back", l.lastEpoch, l.role.epoch))
		return errOffline
	}

	l.hasConflict = false

	// A marker lets the inherited records commit without a new row; see rule 3 of advance.
	l.leader = &leaderState{
		epoch: l.role.epoch, start: l.end, needsMarker: l.committed < l.end, followers: map[catalog.ServerID]*progress{},
	}
	l.advance()
	l.notify()
	l.publish()
	return nil
}

// appendMarker appends the first record of a leader epoch. The caller must have exclusive access.
func (l *replicaLog) appendMarker() error {
	l.mu.Lock()
	epoch := l.leader.epoch
	l.leader.hasMarker = true
	l.mu.Unlock()

	defer l.publish()
	want := expectation{epoch: epoch, maxEnd: l.end + 1}
	rejection, failure := l.write(func(log Log) error { return log.AppendMarker(epoch) }, want)
	if failure != nil {
		return failure
	}
	if rejection != nil { // this is a method of the log, not a callback
		return l.fail("append a marker to", rejection)
	}

	return l.syncIfRequired()
}

// mustSyncForReport reports whether an election may be waiting for a log that has unsynced records. The caller must
// hold l.mu.
func (l *replicaLog) mustSyncForReport() bool {
	isLeaderless := l.role.kind == stopped && l.latest.State.Leader == catalog.NoServer
	return isLeaderless && l.phase == online && l.synced != l.end
}

// syncForReport syncs the log, so that it can be reported. The caller must have exclusive access.
func (l *replicaLog) syncForReport() error {
	if err := l.sync(); err != nil {
		return err
	}
	l.host.pendingReports.addUrgent(l.id)
	return nil
}

// openLog opens the log in the store. The caller must have exclusive access.
func (l *replicaLog) openLog() error {
	original, err := l.host.cfg.Logs.Open(l.id)
	if err != nil {
		return err
	}

	wrap := logseam.From[routing.TableBucket, Log](l.host.ctx)
	log, err := wrap(l.host.cfg.Dir, l.id, original)
	if err != nil {
		return errors.Join(err, original.Close())
	}

	l.log = log
	l.original = original
	return nil
}

// closeLog closes the log if it is open. The caller must have exclusive access.
func (l *replicaLog) closeLog() error {
	log := l.log
	if log == nil {
		return nil
	}
	l.log = nil
	l.original = nil
	return log.Close()
}

// close syncs and closes the log for good. It reports whether the log is known to have lost nothing.
func (l *replicaLog) close() (intact bool, err error) {
	unlock := l.lockExclusive()
	defer unlock()

	var last phase
	l.update(func() {
		last = l.phase
		l.setPhase(closed)
	})

	var syncErr error
	if l.log != nil && last != failed && last != failureReported && last != deleting {
		syncErr = l.sync()
	}
	closeErr := l.closeLog()
	return last != failed, errors.Join(syncErr, closeErr)
}
