package tablet

import (
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
)

// A step is a disk operation that the role and phase of a replica call for, and that no caller waits for.

// nextStep returns the disk operation that the role and phase call for, or nil. The caller must hold r.mu.
func (r *replica) nextStep() func() error {
	// A log that is only known from a checkpoint has no owner that its rows could be compared with.
	hasActivation := r.state.latest.Table != ""

	switch {
	case r.state.phase == unopened && hasActivation:
		return r.open
	case r.state.phase == failureReported && r.damage.mayRepair(&r.state, r.host.core):
		return r.repair
	case r.state.mustSyncForReport():
		return r.syncForReport
	case r.state.phase != online || r.state.role.kind != leading:
		return nil
	case !r.isLeading():
		return r.startLeading
	case r.leader.isMarkerDue():
		leader := r.leader
		return func() error { return r.appendMarker(leader) }
	}
	return nil
}

// queueStep runs the pending steps in the background. The caller must hold r.mu.
func (r *replica) queueStep() {
	if !r.isStepQueued && r.nextStep() != nil {
		r.isStepQueued = true
		if r.state.phase == online {
			r.host.steps.Go(r.runSteps)
		} else {
			r.host.opens.Go(r.runSteps)
		}
	}
}

func (r *replica) runSteps() {
	unlock := r.log.lockExclusive()
	defer unlock()
	finish := r.log.begin(exclusiveAccess)
	defer finish()

	for {
		r.mu.Lock()
		step := r.nextStep()
		r.isStepQueued = step != nil
		r.mu.Unlock()
		if step == nil {
			return
		}
		_ = step() // a step that fails has changed the phase, and reported why
	}
}

// open brings the log online. The caller must have exclusive access.
func (r *replica) open() error {
	if !r.log.isOpen() {
		r.mu.Lock()
		expected := max(r.state.committed, r.state.synced)
		r.mu.Unlock()
		if r.host.cfg.NoSync {
			expected = 0 // the cluster assumes a loss
		}
		if err := r.load(expected); err != nil {
			return err
		}
	}
	if err := r.checkOwner(); err != nil {
		return err
	}
	if err := r.discardUnsynced(); err != nil {
		return err
	}
	if err := r.log.syncIfRequired(); err != nil {
		return err
	}
	if err := r.lowerCheckpoint(); err != nil {
		return err
	}

	r.update(func() {
		if r.creation == r.state.latest.Creation { // otherwise, the feed has delivered another one meanwhile
			r.setPhase(online)
		}
	})
	r.host.pendingReports.addUrgent(r.id) // an election may be waiting for this log
	return nil
}

// load opens the log, which must not end before the given offset, and reads its bounds. The caller must have exclusive
// access.
func (r *replica) load(minEnd catalog.LogOffset) error {
	if err := r.log.open(); err != nil {
		return r.fail("open", err)
	}

	if end := r.log.store.End(); end < minEnd {
		return r.fail("open", fmt.Errorf("it has lost records %d to %d; restart the server if it is not rebuilt",
			end, minEnd-1))
	}
	if err := r.log.reload(); err != nil {
		return err
	}

	// Only committed records are trimmed. After a crash, the checkpoint may be older than that.
	r.update(func() { r.raiseCommitted(r.state.start) })
	return nil
}

// syncForReport syncs the log, so that it can be reported. The caller must have exclusive access.
func (r *replica) syncForReport() error {
	if err := r.log.sync(); err != nil {
		return err
	}
	r.host.pendingReports.addUrgent(r.id)
	return nil
}

// checkOwner applies rule 2 of history.go to an open log. The caller must have exclusive access.
func (r *replica) checkOwner() error {
	r.mu.Lock()
	latest := r.state.latest
	r.mu.Unlock()

	isEmpty := r.log.end == 0
	isOwn, err := r.host.dir.claim(r.id, latest.Creation, isEmpty)
	if err != nil {
		return r.fail("record the table of", err)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.creation = latest.Creation
	if isOwn {
		return nil
	}

	if r.creation == r.state.latest.Creation { // otherwise, it is checked again
		r.setPhase(foreign)
		platform.Notify(r.host.foundForeignData)
		r.host.warnAbout(r.id, describeForeignData(&latest)+", or call DeleteOrphans on this server")
	}
	return errOffline
}

// startLeading starts the leader epoch of the role. The caller must have exclusive access.
func (r *replica) startLeading() error {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.state.role.kind != leading {
		return errDeposed
	}
	if r.state.lastEpoch > r.leader.epoch {
		r.setPhase(conflicting)
		r.host.warnAbout(r.id, fmt.Sprintf("its log has leader epoch %d, but the bucket is at %d, so it was written "+
			"under another cluster; put this server's own directory back", r.state.lastEpoch, r.leader.epoch))
		return errOffline
	}

	r.state.hasConflict = false
	r.leader.start()
	r.notify()
	r.host.publish(r.id)
	return nil
}

// appendMarker appends the first record of a leader epoch. The caller must have exclusive access.
func (r *replica) appendMarker(l *leader) error {
	defer r.host.publish(r.id)

	l.hasMarker = true
	want := expectation{epoch: l.epoch, maxEnd: r.log.end + 1}
	rejection, failure := r.log.write(func(log Log) error { return log.AppendMarker(l.epoch) }, want)
	if failure != nil {
		return failure
	}
	if rejection != nil { // this is a method of the log, not a callback
		return r.fail("append a marker to", rejection)
	}

	return r.log.syncIfRequired()
}
