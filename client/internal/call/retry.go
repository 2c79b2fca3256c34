package call

import (
	"context"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/backoff"
	"github.com/stavedb/stave/client/internal/connection"
)

// awaitRetry waits until the next attempt is due, or the call has ended.
func (c *call) awaitRetry(ctx context.Context, v Verdict, err error) {
	l := c.link
	switch {
	case ctx.Err() != nil:
		return
	case !l.IsReady(): // the next link starts with a clean record
		c.caller.cfg.Metrics.countRetry(v)
		return
	case c.ranOutOfTime:
		c.awaitEnd(ctx)
		return
	case awaitsAck(err) && c.ticket.reg != nil:
		// The cluster stores a limited size of results for a client. Beyond it, writes must take turns.
		c.caller.awaitEarlierWrites(ctx, c.ticket)
		return
	}

	c.caller.cfg.Metrics.countRetry(v)
	c.failures++

	limit := c.caller.pool.SilenceLimit()
	failure := nodeFailure{
		verdict: v, isNotServing: isNotServing(err), limit: limit, awaited: c.awaited, renewalGrace: c.renewalGrace(ctx),
	}
	latest := failure.reportTo(l)

	b := c.caller.budget
	rejections := b.recordRejection(latest, isNotServing(err))
	if c.class.needs == needsRenewal { // it cannot wait for the turns of other calls
		sleep(ctx, min(backoff.Delay(max(c.failures, rejections), limit), latest), l.Retired.Done())
		return
	}

	// Other calls may keep restoring the budget while this one keeps failing.
	sleep(ctx, min(backoff.Delay(c.failures, MaxBackoff), latest), l.Retired.Done())
	b.awaitTurn(ctx, l.Retired.Done())
}

// renewalGrace returns how much longer a renewal can stay with a node that has not served it. As after silence, half of
// its timeout must be left for another node. The result is not set for other calls.
func (c *call) renewalGrace(ctx context.Context) catalog.Opt[time.Duration] {
	if c.class.needs != needsRenewal {
		return catalog.Opt[time.Duration]{}
	}
	deadline, _ := ctx.Deadline()
	return catalog.Some(time.Until(deadline) - c.timeout/2)
}

// nodeFailure is a failed attempt, which may suggest that another node would do better.
type nodeFailure struct {
	verdict      Verdict
	isNotServing bool
	// limit is that on silence. The other two are call.awaited and call.renewalGrace.
	limit, awaited time.Duration
	renewalGrace   catalog.Opt[time.Duration]
}

// grace returns how much longer the node may keep failing. It returns false if the failure does not count against it.
func (f nodeFailure) grace() (grace time.Duration, counts bool) {
	switch {
	case f.isNotServing:
		// The node has already waited for two thirds of the limit, or for as long as it has held this call.
		grace = min(f.limit/3, f.limit-f.awaited)
	case f.verdict.needsOtherNode(), f.verdict.isAmbiguous():
		grace = f.limit // a follower that keeps losing its leader loses the outcomes too
	default:
		return 0, false
	}

	if f.renewalGrace.Set {
		grace = min(grace, f.renewalGrace.V)
	}
	return grace, true
}

// reportTo reports the failure to the link of its attempt. It returns the time within which a retry should follow, so
// that the client leaves on fresh evidence.
func (f nodeFailure) reportTo(l *connection.Link) time.Duration {
	grace, counts := f.grace()
	if !counts {
		return f.limit
	}

	isUrgent := f.isNotServing || f.renewalGrace.Set
	if left := l.Liveness.RecordRejection(grace, isUrgent); left > 0 {
		return left
	}
	return f.limit
}

// sleep waits for the given time, or until ctx is done or the interrupted channel is closed.
func sleep(ctx context.Context, d time.Duration, interrupted <-chan struct{}) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	case <-interrupted:
	}
}

// awaitEnd waits until ctx is done or the client is closed. A caller that got its error any sooner would only
// call again.
func (c *call) awaitEnd(ctx context.Context) {
	select {
	case <-ctx.Done():
	case <-c.caller.pool.Life().Done():
	}
}
