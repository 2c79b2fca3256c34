package tablet

import (
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
)

// A log that returns an error goes offline alone. Once the cluster has removed the replica from the ISR, the server
// opens the log again. If a record is unreadable or the log keeps failing, it deletes the replica instead and copies
// it from the leader, but only while enough other replicas are in sync.

const (
	// maxFailures is the number of consecutive failures after which a replica is rebuilt.
	maxFailures = 3
	// forgetFailures is the number of TTLs after which a failure no longer counts.
	forgetFailures = 6
)

// damage is a replica's history of failures. replicaLog.mu protects it.
type damage struct {
	failures int
	failTime time.Time
	// keepsFailing is set if opening the log again has not helped, and isUnreadable after any failed read.
	keepsFailing, isUnreadable bool
	// leaderEpoch is that of the last instruction since the failure, or noEpoch. The ISR can list servers that have
	// crashed, so only an instruction shows that there is another copy.
	leaderEpoch catalog.LeaderEpoch
	// rebuildTime is when an online log that is unreadable goes offline, or zero while the bucket needs it.
	rebuildTime time.Time
	// assignment is the assignment epoch that the report of the last failure has ended, or noAssignment if the
	// cluster did not take the report.
	assignment catalog.BucketEpoch
}

const noAssignment catalog.BucketEpoch = -1

// isShortage reports whether an error says nothing about the log's contents.
func isShortage(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.EMFILE) ||
		errors.Is(err, syscall.ENFILE)
}

// fail takes the replica offline after an error from the log, whose contents are then unknown.
func (l *replicaLog) fail(op string, cause error) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.phase == unopened || l.phase == online || l.phase == resetting {
		l.markFailed()
		l.damage.keepsFailing = l.damage.failures >= maxFailures && !isShortage(cause)
		l.warn(fmt.Sprintf("it is offline until it is repaired; check the disk: failed to %s the log: %s", op, cause))
	}
	return fmt.Errorf("%s the log of %s: %w: %w", op, l.id, catalog.ErrStorage, cause)
}

// failRead handles an unreadable record. The log can still take new records, so it stays online unless another
// replica can take its place.
func (l *replicaLog) failRead(cause error) error {
	if isShortage(cause) {
		return l.fail("read", cause)
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	if l.phase == online {
		l.damage.isUnreadable = true
		l.warn(fmt.Sprintf("it will be rebuilt once enough other replicas are in sync; check the disk: "+
			"failed to read the log: %s", cause))

		hasSuccessor := l.role.kind == leading && len(l.latest.State.ISR) > 1
		if hasSuccessor || l.canRebuild() {
			l.markFailed()
		}
	}
	return fmt.Errorf("read the log of %s: %w: %w", l.id, catalog.ErrStorage, cause)
}

// ReportDamage reports that the state which the application derives from a replica is unreadable. The Server treats
// that like an unreadable record: it hands the bucket over, and rebuilds the replica once enough others are in sync.
// It has no effect if the server has no such replica.
func (s *Server) ReportDamage(id routing.TableBucket, cause error) {
	if l, err := s.logs.find(id); err == nil {
		_ = l.failRead(cause) // the caller knows the cause
	}
}

// markFailed enters the failed phase. The caller must hold l.mu.
func (l *replicaLog) markFailed() {
	if time.Since(l.damage.failTime) > forgetFailures*l.host.cfg.TTL {
		l.damage.failures = 0
	}
	l.damage.failures++
	l.damage.failTime = time.Now()
	l.damage.leaderEpoch = noEpoch
	l.truncations++
	l.host.counters.replicaFailures.Add(1)
	l.setPhase(failed)
}

func (l *replicaLog) recordLeaderContact(epoch catalog.LeaderEpoch) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.damage.leaderEpoch = epoch
}

// reviewDamage starts a rebuild that had to wait, or withdraws the warning about a replica that has recovered. The
// caller must hold l.mu.
func (l *replicaLog) reviewDamage() {
	d := &l.damage
	if l.phase == online && !d.isUnreadable && l.isInISR(l.host.cfg.ID) {
		l.host.warnings.clear(l.id)
	}

	isWaiting := l.phase == online && d.isUnreadable && !l.hasConflict && l.role.kind != stopped
	if !isWaiting || !l.canRebuild() {
		d.rebuildTime = time.Time{}
		return
	}

	// Replicas take turns, because two that leave at once are both needed again.
	if d.rebuildTime.IsZero() {
		turn := time.Duration(slices.Index(l.latest.Replicas, l.host.cfg.ID))
		d.rebuildTime = time.Now().Add(turn * l.host.cfg.MaxLag)
	}
	if time.Now().Before(d.rebuildTime) {
		l.host.pending.add(l.id)
		return
	}
	l.markFailed()
}

// canRebuild reports whether the bucket can do without this replica. The caller must hold l.mu.
func (l *replicaLog) canRebuild() bool {
	b := catalog.Bucket{BucketState: l.latest.State, Replicas: l.latest.Replicas}
	return b.CanRebuild(l.host.cfg.ID)
}

// isDamaged reports whether the log has failed, and awaits its repair. The caller must hold l.mu.
func (l *replicaLog) isDamaged() bool { return l.phase == failed || l.phase == failureReported }

// tendDamage returns the report of a failure that the cluster does not know yet, and starts a repair that is due.
func (l *replicaLog) tendDamage() (report syscmd.DamagedReplica, needed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.reviewDamage()
	if l.isDamaged() {
		l.host.pending.add(l.id)
		l.queueStep()
	}
	report = syscmd.DamagedReplica{Bucket: l.latest.Bucket, AssignmentEpoch: l.latest.State.AssignmentEpoch}
	return report, l.phase == failed
}

// recordDamageReport handles the cluster's response to the report from tendDamage.
func (l *replicaLog) recordDamageReport(report *syscmd.DamagedReplica, code catalog.Code) {
	l.mu.Lock()
	defer l.mu.Unlock()

	switch {
	case l.phase != failed:
	case code == catalog.Done:
		l.damage.assignment = report.AssignmentEpoch
		l.setPhase(failureReported)
	case code == catalog.ErrIneligibleReplica: // the bucket was restored, so every replica is a suspect anyway
		l.damage.assignment = noAssignment
		l.setPhase(failureReported)
	}
}

// mayRepair reports whether the feed reflects the failure, and the backoff is over. The caller must hold l.mu.
func (l *replicaLog) mayRepair() bool {
	d := &l.damage
	if l.latest.State.AssignmentEpoch == d.assignment {
		return false
	}
	if l.mustRebuild() && d.leaderEpoch != l.role.epoch {
		return false
	}

	maxDelay := l.host.cfg.TTL * forgetFailures / 2
	if !l.canRebuild() { // the bucket needs this replica
		maxDelay = l.host.cfg.MaxLag / 2
	}
	delay := min(l.host.maintenanceInterval()<<min(d.failures-1, 10), maxDelay)
	return time.Since(d.failTime) >= delay
}

// repair closes a log whose failure was reported, so that it is deleted or opened again. The caller must have
// exclusive access.
func (l *replicaLog) repair() error {
	_ = l.closeLog() // it has already failed
	l.host.rebuildOrReopen(l)
	return nil
}

// rebuildOrReopen finishes the repair of a closed log. It decides under Server.mu, so that the feed cannot change the
// bucket before the deletion has started.
func (dl *deleter) rebuildOrReopen(l *replicaLog) {
	dl.mu.Lock()
	defer dl.mu.Unlock()

	if l.holds(func() bool { return l.mustRebuild() && l.mayRepair() }) {
		dl.cfg.Logger.Warn("deleting a damaged replica to rebuild it", "bucket", l.id.String())
		dl.forceDeletion(bucketDeletion(l.id))
		return
	}
	l.update(func() { l.setPhase(unopened) })
}

// mustRebuild reports whether the replica is beyond repair, and the cluster no longer counts on it. The caller must
// hold l.mu.
func (l *replicaLog) mustRebuild() bool {
	state := &l.latest.State
	isHolder := slices.Contains(slices.Concat(state.ISR, state.Eligible, state.Suspect), l.host.cfg.ID)
	isExcluded := l.phase == failureReported && l.damage.assignment != noAssignment && l.role.kind == following
	isBeyondRepair := l.damage.keepsFailing || l.damage.isUnreadable
	return isBeyondRepair && isExcluded && !isHolder && !l.hasConflict && l.canRebuild()
}

// discardUnsynced removes the records of a failed write or sync, which this replica never acknowledged. A later sync
// could succeed without storing them. The caller must have exclusive access.
func (l *replicaLog) discardUnsynced() error {
	hasFailed := l.holds(func() bool { return l.damage.failures > 0 })
	isKnown := l.synced >= l.start && !l.host.cfg.NoSync
	if !hasFailed || !isKnown || l.synced == l.end {
		return nil
	}
	if err := l.truncate(l.synced); err != nil {
		return l.fail("truncate", err)
	}
	return nil
}

// warn reports a problem with this replica until it has recovered or is deleted.
func (l *replicaLog) warn(problem string) {
	l.host.warn(l.id, fmt.Sprintf("replica %s: %s", l.id, problem))
}
