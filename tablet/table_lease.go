package tablet

import (
	"context"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/guard"
)

// registration is one incarnation of the server in the cluster. bucketTable.mu protects its deadline, and the
// progress of its feed.
type registration struct {
	lease catalog.Lease
	guard *guard.Guard
	// end cancels the background tasks, after which the server registers again.
	end context.CancelCauseFunc
	// deadline is the earliest time at which the lease may expire. It is zero until the first feed
	// update arrives.
	deadline time.Time
	// revision is the revision of the last feed update that was applied.
	revision catalog.Revision
	// resumeAfter is where the feed can continue, or nil if it needs a snapshot. Only feedReader uses it.
	resumeAfter *feedPosition
	// pendingRenewals lists the renewals whose revision the feed has not reached yet, oldest
	// first. These renewals do not extend the deadline yet, because leadership may have moved in a
	// change that the feed has not delivered.
	pendingRenewals []renewal
	// lastFeed is the last time that the feed delivered a message or was known to be up to date.
	lastFeed time.Time

	acks  *ackQueue
	sizes *sizeReports
	// disk is the disk with which the server has registered.
	disk catalog.Disk

	// stallTime is when the followers last caused a stall. Only maintainer.maintainISRs uses it.
	stallTime time.Time

	// wakeExpiry has a capacity of one, and wakes Server.enforceExpiry.
	wakeExpiry chan struct{}
}

// renewal is a successful registration or keepalive.
type renewal struct {
	// sendTime is the time at which the request was sent. The cluster starts counting the TTL
	// after that time.
	sendTime time.Time
	revision catalog.Revision
}

// confirm extends the lease deadline. It only counts renewals whose revision the feed has reached.
func (reg *registration) confirm(ttl time.Duration) {
	for len(reg.pendingRenewals) > 0 && reg.pendingRenewals[0].revision <= reg.revision {
		reg.deadline = reg.pendingRenewals[0].sendTime.Add(ttl - ttl/driftShare)
		reg.pendingRenewals = reg.pendingRenewals[1:]
		platform.Notify(reg.wakeExpiry)
	}
}

// hasValidLease reports whether the server has an unexpired lease. The caller must hold t.mu.
func (t *bucketTable) hasValidLease() bool {
	return t.reg != nil && isBeforeOnBothClocks(time.Now(), t.reg.deadline)
}

// isBeforeOnBothClocks compares the monotonic clock, which stops while the machine is suspended, and the wall clock,
// which can be set back. A wall clock that is set forward only suspends serving until the next renewal.
func isBeforeOnBothClocks(now, deadline time.Time) bool {
	return now.Before(deadline) && now.Round(0).Before(deadline.Round(0))
}

// registration returns the current registration, or nil, and whether buckets may run under it.
func (t *bucketTable) registration() (reg *registration, isActive bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.reg, t.active
}

// leaseRemaining returns how long the lease is still valid, or 0.
func (t *bucketTable) leaseRemaining() time.Duration {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if !t.hasValidLease() {
		return 0
	}
	return max(time.Until(t.reg.deadline), 0)
}

// beginRegistration adopts a registration. Its lease becomes valid once the feed has delivered the buckets.
func (t *bucketTable) beginRegistration(reg *registration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.reg = reg
}

// endRegistration stops all buckets until the next registration.
func (t *bucketTable) endRegistration() {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.reg = nil
	t.forgetAssignments()
	t.updateActive()
}

// enterPhase advances the shutdown.
func (t *bucketTable) enterPhase(p serverPhase) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.phase = p
	if p == closing {
		t.updateActive()
	}
}

// reviewLease starts or stops the buckets as the lease requires. If they run, expired signals the deadline.
func (t *bucketTable) reviewLease() (expired <-chan time.Time, hasLapsed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	wasActive := t.active
	t.updateActive()
	if !t.active {
		return nil, wasActive
	}
	return time.After(time.Until(t.reg.deadline)), false
}

// updateActive starts or stops all buckets if the validity of the lease has changed. The caller must hold t.mu.
func (t *bucketTable) updateActive() {
	if active := t.hasValidLease() && t.phase != closing; active != t.active {
		t.active = active
		t.reconcileAll()
	}
	if t.active {
		t.readyOnce.Do(func() { close(t.ready) })
	}
}

func (t *bucketTable) recordRenewal(reg *registration, r renewal) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(reg.pendingRenewals) == 0 {
		reg.lastFeed = time.Now()
	}
	reg.pendingRenewals = append(reg.pendingRenewals, r)
	reg.confirm(t.cfg.TTL)
}

// feedStall returns the time since the last feed message if a renewal is waiting for the feed to
// catch up. Otherwise, it returns 0.
func (t *bucketTable) feedStall(reg *registration) time.Duration {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if len(reg.pendingRenewals) == 0 {
		return 0
	}
	return time.Since(reg.lastFeed)
}

// recordFeedMessage records that the feed has delivered a part of an update.
func (t *bucketTable) recordFeedMessage(reg *registration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	reg.lastFeed = time.Now()
}
