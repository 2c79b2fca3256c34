package tablet

import (
	"errors"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/routing"
)

var errOffline error = &catalog.Error{Code: catalog.ErrLeaderNotAvailable, Message: "the replica is offline"}

// replica is this server's copy of one bucket. It exists until that copy is deleted, so it outlasts registrations and
// role changes. It has no goroutine or timer.
//
// A replica connects its parts: the log does the I/O, and the role decides what is written and what is committed. The log
// has its own locks, while the role is a part of the replica's state.
type replica struct {
	id   routing.TableBucket
	host *replicaHost
	log  localLog

	// mu protects the following fields. It is acquired after bucketTable.mu, and is not held during I/O.
	mu    sync.Mutex
	state replicaState

	// At most one role is set; see changeRole.
	leader   *leader
	follower *follower

	damage damage
	// truncations counts the events after which an offset may refer to another record.
	truncations int
	// saved is the high watermark in the directory.
	saved catalog.LogOffset
	// creation is the feed.Activation.Creation that the log was last checked for.
	creation uint64
	// appends is the number of Append calls in progress, and writers is the number that may yet extend the log.
	appends, writers int

	isSyncQueued bool
	isStepQueued bool

	// changed, if not nil, is closed at the next change to these fields.
	changed chan struct{}
	// interrupted, if not nil, is closed at the next change of the role or phase.
	interrupted chan struct{}
}

func newReplica(host *replicaHost, id routing.TableBucket) *replica {
	r := &replica{id: id, host: host, state: replicaState{bounds: unopenedBounds}}
	r.log = localLog{
		id: id, host: host, owner: r, writing: make(chan struct{}, 1), reading: make(chan struct{}, 1),
		bounds: unopenedBounds,
	}
	return r
}

// setPhase changes the phase, unless it is final. The caller must hold r.mu.
func (r *replica) setPhase(p phase) {
	if r.state.phase == deleting || r.state.phase == closed {
		return
	}
	r.state.phase = p
	if r.follower != nil {
		r.follower.stopReset()
	}
	r.interrupt()
	r.reviewDamage()
}

// interrupt makes everything that depends on the role or phase examine them again. The caller must hold r.mu.
func (r *replica) interrupt() {
	r.interruptLocalWork()
	r.host.pending.addUrgent(r.id)
}

// interruptLocalWork is like interrupt, but does not queue the bucket for maintenance. The caller must hold r.mu.
func (r *replica) interruptLocalWork() {
	if r.interrupted != nil {
		close(r.interrupted)
		r.interrupted = nil
	}

	if r.follower != nil {
		r.follower.hasNewPosition = true
	}
	r.notify()
	r.host.publish(r.id)
	r.queueStep()
}

// observe records the bucket's latest state from the feed, and the role that follows from it.
func (r *replica) observe(a *feed.Activation, next role) {
	r.mu.Lock()
	defer r.mu.Unlock()

	state := &r.state
	old := state.latest.State
	if a.State.BucketEpoch >= old.BucketEpoch {
		state.latest = *a
	}

	now := &state.latest.State
	if now.BucketEpoch > old.BucketEpoch && r.leader != nil {
		r.leader.resolveProposals(&old)
	}
	if now.AssignmentEpoch != old.AssignmentEpoch && r.follower != nil {
		r.follower.hasNewPosition = true
	}

	mayBeResolved := now.LeaderEpoch != old.LeaderEpoch || now.LossEpoch != old.LossEpoch
	if state.phase == conflicting && mayBeResolved {
		r.setPhase(online)
	}
	isChecked := state.phase == online || state.phase == foreign
	if isChecked && r.creation != state.latest.Creation {
		r.setPhase(unopened)
	}

	// A healthy follower has no command to send, and one server's restart changes the roles of thousands.
	startsToLead := next != state.role && next.kind == leading
	if startsToLead || state.isDamaged() {
		r.host.pending.addUrgent(r.id)
	}
	if next != state.role {
		r.changeRole(next)
	}

	r.reviewDamage()
	if r.leader != nil {
		r.leader.advance()
	}
	r.notify()
	r.host.publish(r.id)
	r.queueStep()
}

// changeRole replaces the role and its state. Only a stopped leader is kept, because a late renewal of the lease resumes
// its epoch, and its proposals may still take effect. The caller must hold r.mu.
func (r *replica) changeRole(next role) {
	if r.follower != nil {
		r.follower.stopReset()
		r.follower = nil
	}

	r.state.role = next
	resumesEpoch := r.leader != nil && r.leader.epoch == next.epoch
	switch {
	case next.kind == following:
		r.leader = nil
		r.follower = &follower{host: r.host, log: &r.log, replica: r, epoch: next.epoch}
	case next.kind == leading && resumesEpoch:
		r.leader.restartTimers() // the pause is not the followers' fault
	case next.kind == leading:
		r.leader = &leader{host: r.host, log: &r.log, replica: &r.state, epoch: next.epoch}
	}
	r.interruptLocalWork()
}

// observeBounds implements logOwner.
func (r *replica) observeBounds(b bounds) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.state.bounds = b
	r.state.committed = min(r.state.committed, b.end)
	if r.leader != nil {
		r.leader.advance()
	}
	r.notify()
}

// raiseCommitted advances the high watermark to what a leader has decided. The caller must hold r.mu.
func (r *replica) raiseCommitted(offset catalog.LogOffset) {
	if offset > r.state.committed {
		r.state.committed = offset
		r.host.publish(r.id)
	}
}

// isLeading reports whether the replica has an active leader. The caller must hold r.mu.
func (r *replica) isLeading() bool { return r.leader != nil && r.leader.isActive() }

// leads is like isLeading, for one epoch. The caller must hold r.mu.
func (r *replica) leads(epoch catalog.LeaderEpoch) bool {
	return r.isLeading() && r.leader.epoch == epoch
}

// isServing reports whether the replica leads, and has not stopped to resign. The caller must hold r.mu.
func (r *replica) isServing() bool { return r.isLeading() && !r.leader.isResigning }

// knowsCommits reports whether the replica leads in an epoch, and its high watermark has reached the start of that epoch.
// Until then, a new leader could miss committed rows. The caller must hold r.mu.
func (r *replica) knowsCommits(epoch catalog.LeaderEpoch) bool {
	return r.leads(epoch) && r.state.committed >= r.leader.epochStart
}

// checkLeads is like leads, but returns an error. The caller must hold r.mu.
func (r *replica) checkLeads(epoch catalog.LeaderEpoch) error {
	if !r.leads(epoch) {
		return errDeposed
	}
	return nil
}

// checkCommits returns an error unless records can be committed in the given epoch. The caller must hold r.mu.
func (r *replica) checkCommits(epoch catalog.LeaderEpoch) error {
	if err := r.checkLeads(epoch); err != nil {
		return err
	}
	return r.state.checkISR(r.id)
}

// checkFollower returns an error unless the replica can serve a follower in the given epoch. The caller must hold r.mu.
func (r *replica) checkFollower(id catalog.ServerID, epoch catalog.LeaderEpoch) error {
	if !r.leads(epoch) || r.leader.followers[id] == nil {
		return errDeposed
	}
	return r.host.checkResponsive(r.id)
}

// truncate is like localLog.truncate, and also invalidates the offsets that were removed.
func (r *replica) truncate(end catalog.LogOffset) error {
	r.update(func() { r.truncations++ })
	if err := r.log.truncate(end); err != nil {
		return err
	}
	return r.lowerCheckpoint()
}

// close syncs and closes the log for good. It reports whether the log is known to have lost nothing.
func (r *replica) close() (intact bool, err error) {
	unlock := r.log.lockExclusive()
	defer unlock()

	var last phase
	r.update(func() {
		last = r.state.phase
		r.setPhase(closed)
	})

	var syncErr error
	if r.log.isOpen() && last != failed && last != failureReported && last != deleting {
		syncErr = r.log.sync()
	}
	closeErr := r.log.close()
	return last != failed, errors.Join(syncErr, closeErr)
}
