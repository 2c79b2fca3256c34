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

// damage is a replica's history of failures. replica.mu protects it.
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
func (r *replica) fail(op string, cause error) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.state.phase == unopened || r.state.phase == online || r.state.phase == resetting {
		r.markFailed()
		r.damage.keepsFailing = r.damage.failures >= maxFailures && !isShortage(cause)
		r.host.warnAbout(
			r.id,
			fmt.Sprintf("it is offline until it is repaired; check the disk: failed to %s the log: %s", op, cause),
		)
	}
	return fmt.Errorf("%s the log of %s: %w: %w", op, r.id, catalog.ErrStorage, cause)
}

// failRead handles an unreadable record. The log can still take new records, so it stays online unless another
// replica can take its place.
func (r *replica) failRead(cause error) error {
	if isShortage(cause) {
		return r.fail("read", cause)
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	if r.state.phase == online {
		r.damage.isUnreadable = true
		r.host.warnAbout(r.id, fmt.Sprintf("it will be rebuilt once enough other replicas are in sync; check the disk: "+
			"failed to read the log: %s", cause))

		hasSuccessor := r.state.role.kind == leading && len(r.state.latest.State.ISR) > 1
		if hasSuccessor || r.state.canRebuild(r.host.cfg.ID) {
			r.markFailed()
		}
	}
	return fmt.Errorf("read the log of %s: %w: %w", r.id, catalog.ErrStorage, cause)
}

// ReportDamage reports that the state which the application derives from a replica is unreadable. The Server treats
// that like an unreadable record: it hands the bucket over, and rebuilds the replica once enough others are in sync.
// It has no effect if the server has no such replica.
func (s *Server) ReportDamage(id routing.TableBucket, cause error) {
	if r, err := s.replicas.find(id); err == nil {
		_ = r.failRead(cause) // the caller knows the cause
	}
}

// markFailed enters the failed phase. The caller must hold r.mu.
func (r *replica) markFailed() {
	if time.Since(r.damage.failTime) > forgetFailures*r.host.cfg.TTL {
		r.damage.failures = 0
	}
	r.damage.failures++
	r.damage.failTime = time.Now()
	r.damage.leaderEpoch = noEpoch
	r.truncations++
	r.host.counters.replicaFailures.Add(1)
	r.setPhase(failed)
}

func (r *replica) recordLeaderContact(epoch catalog.LeaderEpoch) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.damage.leaderEpoch = epoch
}

// reviewDamage starts a rebuild that had to wait, or withdraws the warning about a replica that has recovered. The
// caller must hold r.mu.
func (r *replica) reviewDamage() {
	d := &r.damage
	if r.state.phase == online && !d.isUnreadable && r.state.isInISR(r.host.cfg.ID) {
		r.host.warnings.clear(r.id)
	}

	isWaiting := r.state.phase == online && d.isUnreadable && !r.state.hasConflict && r.state.role.kind != stopped
	if !isWaiting || !r.state.canRebuild(r.host.cfg.ID) {
		d.rebuildTime = time.Time{}
		return
	}

	// Replicas take turns, because two that leave at once are both needed again.
	if d.rebuildTime.IsZero() {
		turn := time.Duration(slices.Index(r.state.latest.Replicas, r.host.cfg.ID))
		d.rebuildTime = time.Now().Add(turn * r.host.cfg.MaxLag)
	}
	if time.Now().Before(d.rebuildTime) {
		r.host.pending.add(r.id)
		return
	}
	r.markFailed()
}

// tendDamage returns the report of a failure that the cluster does not know yet, and starts a repair that is due.
func (r *replica) tendDamage() (report syscmd.DamagedReplica, needed bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.reviewDamage()
	if r.state.isDamaged() {
		r.host.pending.add(r.id)
		r.queueStep()
	}
	report = syscmd.DamagedReplica{Bucket: r.state.latest.Bucket, AssignmentEpoch: r.state.latest.State.AssignmentEpoch}
	return report, r.state.phase == failed
}

// recordDamageReport handles the cluster's response to the report from tendDamage.
func (r *replica) recordDamageReport(report *syscmd.DamagedReplica, code catalog.Code) {
	r.mu.Lock()
	defer r.mu.Unlock()

	switch {
	case r.state.phase != failed:
	case code == catalog.Done:
		r.damage.assignment = report.AssignmentEpoch
		r.setPhase(failureReported)
	case code == catalog.ErrIneligibleReplica: // the bucket was restored, so every replica is a suspect anyway
		r.damage.assignment = noAssignment
		r.setPhase(failureReported)
	}
}

// mayRepair reports whether the feed reflects the failure, and the backoff is over.
func (d *damage) mayRepair(s *replicaState, c *core) bool {
	if s.latest.State.AssignmentEpoch == d.assignment {
		return false
	}
	if d.mustRebuild(s, c) && d.leaderEpoch != s.role.epoch {
		return false
	}

	maxDelay := c.cfg.TTL * forgetFailures / 2
	if !s.canRebuild(c.cfg.ID) { // the bucket needs this replica
		maxDelay = c.cfg.MaxLag / 2
	}
	delay := min(c.maintenanceInterval()<<min(d.failures-1, 10), maxDelay)
	return time.Since(d.failTime) >= delay
}

// repair closes a log whose failure was reported, so that it is deleted or opened again. The caller must have
// exclusive access.
func (r *replica) repair() error {
	_ = r.log.close() // it has already failed
	r.host.rebuildOrReopen(r)
	return nil
}

// mustRebuild reports whether the replica is beyond repair, and the cluster no longer counts on it.
func (d *damage) mustRebuild(s *replicaState, c *core) bool {
	state := &s.latest.State
	isHolder := slices.Contains(slices.Concat(state.ISR, state.Eligible, state.Suspect), c.cfg.ID)
	isExcluded := s.phase == failureReported && d.assignment != noAssignment && s.role.kind == following
	isBeyondRepair := d.keepsFailing || d.isUnreadable
	return isBeyondRepair && isExcluded && !isHolder && !s.hasConflict && s.canRebuild(c.cfg.ID)
}

// discardUnsynced removes the records of a failed write or sync, which this replica never acknowledged. A later sync
// could succeed without storing them. The caller must have exclusive access.
func (r *replica) discardUnsynced() error {
	hasFailed := r.holds(func() bool { return r.damage.failures > 0 })
	isKnown := r.log.synced >= r.log.start && !r.host.cfg.NoSync
	if !hasFailed || !isKnown || r.log.synced == r.log.end {
		return nil
	}
	if err := r.truncate(r.log.synced); err != nil {
		return r.fail("truncate", err)
	}
	return nil
}
