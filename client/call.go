package client

import (
	"context"
	"errors"
	"math"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// maxUnclassified is the number of errors without a specific code after which a call fails.
const maxUnclassified = 3

// callPhase is what a call knows about the effect of its attempts so far. It decides which error the
// caller gets if no final response arrives.
//
//	phaseNoEffect ---- an attempt that may have been executed ----> phaseInDoubt
//
// There is no way back: the call ends with the write's result (see resolvesDoubt), or with an unknown outcome.
type callPhase uint8

const (
	// phaseNoEffect means that nothing has changed. Giving up is an ordinary failure, and a write may
	// still switch to another sequence number. A call of kindRepeatable never leaves this phase.
	phaseNoEffect callPhase = iota
	// phaseInDoubt means that an attempt may have been executed, or may still be. Giving up is
	// catalog.ErrOutcomeUnknown, and a write must keep its sequence number.
	phaseInDoubt
)

// attemptFunc sends a call's request over one link, and waits for the response.
type attemptFunc func(context.Context, *link) error

// call is the state of one logical call across all its attempts. The same retry rules apply to
// unary, batched and streaming calls. Only one goroutine at a time may use it.
type call struct {
	client *Client
	class  callClass
	// judge maps the error of an attempt to a verdict. Watches have their own rules.
	judge func(context.Context, *link, error) verdict

	phase callPhase
	// ticket is the sequence number that the client allocated for a write. It is zero for other calls.
	ticket ticket
	trace  trace
	// timeout is the time that the call had when it started, or 0 if it has no deadline.
	timeout time.Duration

	// link and attempt are those of the latest attempt, if there was one.
	link    *link
	attempt attempt
	// wasNotServed is set if the node of link has failed the latest attempt because it did not serve.
	wasNotServed bool
	// awaited is how long the attempts on link have waited for responses, not counting any before a watch was open.
	awaited time.Duration
	// ranOutOfTime is set if the latest attempt has failed, and has left too little time for another one.
	ranOutOfTime bool
	// lateResponse is batchedCall.late of a write.
	lateResponse <-chan *pb.CommandOutcome

	failures     int // consecutive failed attempts on link
	unclassified int // failed attempts that had no specific error code
}

func (c *Client) newCall(method string, class callClass) *call {
	return &call{
		client: c,
		class:  class,
		judge:  func(ctx context.Context, _ *link, err error) verdict { return verdictOf(ctx, err) },
		trace:  newTrace(method),
	}
}

// run makes attempts until it gets a final response, another attempt would be unsafe, or ctx is done.
//
// Three values steer it. The verdict says what one attempt revealed, the call's kind says whether the
// request may be repeated, and the call's phase says whether an earlier attempt may have been executed.
func (c *call) run(ctx context.Context, attempt attemptFunc) error {
	p := c.client.pool
	p.calls.Add(1)
	defer p.calls.Add(-1)

	if deadline, ok := ctx.Deadline(); ok {
		c.timeout = time.Until(deadline)
	}
	if c.class.needs == needsRenewal {
		p.startRenewal(c, c.timeout)
		defer p.finishRenewal(c)
	}

	for {
		if err := c.prepareAttempt(ctx); err != nil {
			return err
		}

		v, attemptErr := c.try(ctx, attempt)
		if v == verdictFinal {
			return c.finish(ctx, attemptErr)
		}
		c.recordFailure(ctx, attemptErr)

		if v.isRegistrationLost() {
			if err := c.handleLostRegistration(v, attemptErr); err != nil {
				return err
			}
			continue // the node is healthy, so there is no reason to wait
		}
		if v.isAmbiguous() {
			if err := c.handleAmbiguousAttempt(attemptErr); err != nil {
				return err
			}
		}

		c.awaitRetry(ctx, v, attemptErr)
		if isExpired(ctx) || c.client.isClosed() {
			c.awaitEnd(ctx)
			return c.giveUp(ctx)
		}
	}
}

// prepareAttempt gets what the next attempt needs: room in the budget, a sequence number and a link. An
// error is the call's result.
//
// A write holds no room while it waits for a sequence number, because the writes that it waits for may need that room.
func (c *call) prepareAttempt(ctx context.Context) error {
	for {
		if admitted := c.enterBudget(ctx); !admitted {
			return c.giveUpCongested(ctx)
		}

		if hasSequence := c.tryTakeSequence(); !hasSequence {
			c.leaveBudget()
			if err := c.awaitSequence(ctx); err != nil {
				return err
			}
			continue
		}

		isStarted, err := c.acquireLink(ctx)
		if isStarted {
			return nil
		}
		c.leaveBudget()
		if err != nil {
			return err
		}
	}
}

// giveUpCongested returns the result of a call that the budget has not admitted.
func (c *call) giveUpCongested(ctx context.Context) error {
	if err := c.client.pool.checkReachable(); err != nil {
		c.trace.recordNoNode(err)
	} else if c.trace.Last == nil {
		c.trace.record(errCongested)
	}
	return c.giveUp(ctx)
}

// enterBudget waits until the budget allows an attempt. If it returns true, the caller must call leaveBudget.
func (c *call) enterBudget(ctx context.Context) bool {
	if c.class.size == 0 {
		return true
	}

	closed := c.client.pool.ctx.Done()
	for {
		if admitted := c.client.budget.acquire(ctx, c.class.size, closed); !admitted {
			return false
		}

		pause := c.client.budget.pauseFor(c.timeout)
		if pause == 0 || c.class.needs != needsLeader {
			return true
		}
		c.leaveBudget()

		deadline, _ := ctx.Deadline()
		left := time.Until(deadline) - pause
		if left < c.timeout*3/4 { // with much less time than the others, the call would only time out too
			c.awaitEnd(ctx)
			return false
		}

		sleep(ctx, pause, closed)
		if c.client.stopReason(ctx) != nil {
			return false
		}
	}
}

func (c *call) leaveBudget() {
	if c.class.size > 0 {
		c.client.budget.release(c.class.size)
	}
}

// acquireLink starts an attempt on the client's link. If it returns neither true nor an error, the write needs a
// new sequence number.
func (c *call) acquireLink(ctx context.Context) (isStarted bool, err error) {
	l, err := c.client.pool.acquire(ctx, c)
	if err != nil {
		c.trace.recordNoNode(err)
		return false, c.giveUp(ctx)
	}

	// Check the registration last. The client may have switched clusters while this call waited for
	// a link, and a sequence number must never reach another cluster.
	if ctx.Err() == nil && !c.ticket.isLost() {
		c.useLink(l)
		return true, nil
	}

	l.liveness.finish(&c.attempt)
	if ctx.Err() != nil {
		return false, c.giveUp(ctx)
	}
	return false, c.discardTicket()
}

// useLink records the link of the attempt that has just started.
func (c *call) useLink(l *link) {
	if l != c.link {
		c.link = l
		c.failures = 0
		c.awaited = 0
		return
	}

	isSupervised := c.class.firstExpectation() == expectResponse
	if c.wasNotServed && isSupervised {
		l.liveness.expect(&c.attempt, expectRecovery)
	}
}

// tryTakeSequence allocates a sequence number if the call needs one and has none. It returns false if the call must
// wait for one.
func (c *call) tryTakeSequence() (ok bool) {
	if !c.class.kind.needsTicket() || c.ticket.reg != nil {
		return true
	}

	c.ticket, ok = c.client.registrar.tryTakeTicket()
	return ok
}

// awaitSequence allocates a sequence number once the client is registered and has a free one.
func (c *call) awaitSequence(ctx context.Context) error {
	t, err := c.client.registrar.takeTicket(ctx)
	if err != nil {
		return c.sequenceError(ctx, err)
	}
	c.ticket = t
	return nil
}

// sequenceError returns the result of a write that got no sequence number, and was therefore not sent.
func (c *call) sequenceError(ctx context.Context, err error) error {
	_, registrationFailed := errors.AsType[*CallError](err)
	_, hasCode := errors.AsType[*catalog.Error](err)
	registrationRejected := hasCode && !errors.Is(err, catalog.ErrBusy)
	if registrationFailed || registrationRejected {
		return err
	}
	if c.client.isClosed() {
		return c.trace.fail(c.client.closeReason())
	}

	c.trace.record(err)
	return c.trace.fail(c.client.stopReason(ctx))
}

// discardTicket lets a write whose registration is lost start again with a new sequence number. The
// cluster cannot deduplicate across registrations, so a write that is in doubt fails instead.
func (c *call) discardTicket() error {
	if c.phase == phaseInDoubt {
		return c.trace.failInDoubt(c.ticket, nil)
	}
	c.ticket = ticket{}
	return nil
}

// try makes the attempt that prepareAttempt has prepared, and reports its result to the link and the budget.
func (c *call) try(ctx context.Context, attempt attemptFunc) (verdict, error) {
	l := c.link
	defer c.leaveBudget()
	c.trace.startAttempt(l.addr)
	c.client.metrics.attempts.Inc()

	// A node that is cut off reports that within half of maxSilence. A renewal with less time cannot wait for the report.
	if grace := c.renewalGrace(ctx); grace.V > 0 && c.timeout < maxSilence/2 {
		overdue := time.AfterFunc(grace.V, func() { l.liveness.recordRejection(0, true) })
		defer overdue.Stop()
	}

	f := flight{size: c.class.size, sent: time.Now(), left: math.MaxInt64, timeout: c.timeout}
	err := attempt(ctx, l)
	expected := l.liveness.finish(&c.attempt)

	f.took = time.Since(f.sent)
	if expected.isResponse() {
		c.awaited += f.took
	} else {
		c.awaited = 0
	}
	if deadline, ok := ctx.Deadline(); ok {
		f.left = deadline.Sub(f.sent) - f.took
	}

	c.wasNotServed = isNotServing(err)
	c.client.learnLeaderFrom(err)
	v := c.judge(ctx, l, err)
	c.ranOutOfTime = v != verdictFinal && f.ranOutOfTime()
	isLateCancellation := v != verdictFinal && ctx.Err() != nil && f.took >= congestedAfter

	switch {
	case v == verdictFinal && c.class.firstExpectation() == expectResponse:
		if !mayBeLocal(err) {
			l.recordRoundTrip(f.took)
		}
		f.distance = l.distance()
		c.recordSuccess(f)
	case c.ranOutOfTime, isLateCancellation:
		// A call that has spent most of its time in the client says nothing about the cluster.
		if f.size > 0 && f.took >= min(c.timeout/2, congestedAfter) {
			c.client.budget.recordTimeout(f)
		}
	}
	return v, err
}

// recordSuccess records that the node has completed an attempt, or has accepted a watch.
func (c *call) recordSuccess(f flight) {
	if serves := c.link.liveness.recordSuccess(c.class.needs != needsAnyNode, f.took); serves {
		c.client.budget.recordServed(f)
	}
}

// mayBeLocal reports whether an attempt can end with err in less than a round trip, for example because gRPC has
// refused to send the request, or an earlier call has ended the stream.
func mayBeLocal(err error) bool {
	_, fromTransport := errors.AsType[*api.RPCError](err)
	_, fromStream := errors.AsType[*streamError](err)
	return fromTransport || fromStream
}

// finish returns the call's result after a final response, whose error is err.
func (c *call) finish(ctx context.Context, err error) error {
	if c.phase == phaseInDoubt && !c.resolvesDoubt(err) {
		c.trace.record(err)
		return c.giveUp(ctx)
	}

	c.ticket.complete()
	return err
}

// resolvesDoubt reports whether a final response also speaks for the earlier attempts. That is so only
// if the request reached deduplication, which returns the result of the first execution.
func (c *call) resolvesDoubt(err error) bool {
	if err == nil {
		return true
	}
	if c.class.kind == kindBatchedWrite {
		return false // on the command stream, rejections by the state machine are results, not errors
	}

	// The transport, access control, admission and decoding all precede deduplication.
	if _, fromTransport := errors.AsType[*api.RPCError](err); fromTransport {
		return false
	}
	return !isAnyOf(err, catalog.ErrAuthorization, catalog.ErrAuthenticate, catalog.ErrTooLarge,
		catalog.ErrUnknownCommand, catalog.ErrInvalidArgument)
}

// recordFailure adds the error of an attempt to the trace.
func (c *call) recordFailure(ctx context.Context, err error) {
	interrupted := isExpired(ctx) && isAnyOf(err, context.Canceled, context.DeadlineExceeded)
	if interrupted && c.trace.Last != nil {
		return // the previous error explains why the call took so long
	}
	c.trace.record(err)
}

// handleLostRegistration handles a response that the cluster does not know the request's client ID. It
// returns nil if the call may continue under a new registration, and otherwise the call's result.
func (c *call) handleLostRegistration(v verdict, err error) error {
	if !c.class.kind.isWrite() {
		return err
	}

	if v == verdictRestored {
		c.phase = phaseInDoubt
	}
	if c.class.kind == kindCallerSequencedWrite && c.phase == phaseNoEffect {
		return err // the registration belongs to the caller
	}

	c.client.registrar.drop(c.ticket.reg)
	return c.discardTicket() // fails if the write is in doubt
}

// handleAmbiguousAttempt handles an attempt that may have been executed. It returns nil if the request
// may be repeated, and otherwise the call's result.
func (c *call) handleAmbiguousAttempt(err error) error {
	// An error without a code is probably a bug in the server, which further attempts would only repeat.
	if isUnclassified(err) {
		c.unclassified++
	}
	exhausted := c.unclassified == maxUnclassified

	if c.class.kind == kindRepeatable {
		if exhausted {
			return err
		}
		return nil
	}

	c.phase = phaseInDoubt
	if c.class.kind == kindOnce || exhausted {
		return c.trace.failInDoubt(c.ticket, nil)
	}
	return nil
}

// awaitRetry waits until the next attempt is due, or the call has ended.
func (c *call) awaitRetry(ctx context.Context, v verdict, err error) {
	l := c.link
	switch {
	case ctx.Err() != nil:
		return
	case !l.isReady(): // the next link starts with a clean record
		c.client.metrics.countRetry(v)
		return
	case c.ranOutOfTime:
		c.awaitEnd(ctx)
		return
	case awaitsAck(err) && c.ticket.reg != nil:
		// The cluster stores a limited size of results for a client. Beyond it, writes must take turns.
		c.client.awaitEarlierWrites(ctx, c.ticket)
		return
	}

	c.client.metrics.countRetry(v)
	c.failures++

	limit := c.client.pool.silenceLimit()
	latest := l.recordFailure(v, err, limit, c.awaited, c.renewalGrace(ctx))

	b := c.client.budget
	rejections := b.recordRejection(latest, isNotServing(err))
	if c.class.needs == needsRenewal { // it cannot wait for the turns of other calls
		sleep(ctx, min(backoff(max(c.failures, rejections), limit), latest), l.retired.Done())
		return
	}

	// Other calls may keep restoring the budget while this one keeps failing.
	sleep(ctx, min(backoff(c.failures, maxBackoff), latest), l.retired.Done())
	b.awaitTurn(ctx, l.retired.Done())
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

// recordFailure records an error from the link's node, which may suggest that another node would do better. The
// limit is that on silence, and awaited is call.awaited. recordFailure returns the time within which a retry should
// follow, so that the client leaves on fresh evidence.
func (l *link) recordFailure(
	v verdict, err error, limit, awaited time.Duration, renewalGrace catalog.Opt[time.Duration],
) time.Duration {
	var grace time.Duration
	switch {
	case isNotServing(err):
		// The node has already waited for two thirds of the limit, or for as long as it has held this call.
		grace = min(limit/3, limit-awaited)
	case v.needsOtherNode(), v.isAmbiguous(): // a follower that keeps losing its leader loses the outcomes too
		grace = limit
	default:
		return limit
	}

	if renewalGrace.Set {
		grace = min(grace, renewalGrace.V)
	}
	isUrgent := isNotServing(err) || renewalGrace.Set
	if left := l.liveness.recordRejection(grace, isUrgent); left > 0 {
		return left
	}
	return limit
}

// sleep waits for the given time, or until ctx is done or the interrupted channel is closed.
func sleep(ctx context.Context, d time.Duration, interrupted <-chan struct{}) {
	if d <= 0 {
		return
	}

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
	case <-c.client.pool.ctx.Done():
	}
}

// giveUp returns the result of a call that stops without a conclusive response.
func (c *call) giveUp(ctx context.Context) error {
	cause := c.client.stopReason(ctx)
	if c.phase == phaseInDoubt {
		// The ticket stays open until Client.resolveOutcomes has learned the outcome.
		return c.trace.failInDoubt(c.ticket, cause)
	}

	c.ticket.complete()
	return c.trace.fail(cause)
}

// isExpired reports whether ctx is done or past its deadline. An attempt can time out just before the
// context's timer fires.
func isExpired(ctx context.Context) bool {
	if ctx.Err() != nil {
		return true
	}
	deadline, ok := ctx.Deadline()
	return ok && !time.Now().Before(deadline)
}

// isUnclassified reports whether the server returned an error without a specific code.
func isUnclassified(err error) bool { return errors.Is(err, catalog.ErrUnknownServerError) }

// learnLeaderFrom records the leader hint in err, if any.
func (c *Client) learnLeaderFrom(err error) {
	if other, ok := errors.AsType[*catalog.NotLeaderError](err); ok {
		c.pool.learnLeader(&pb.LeaderHint{NodeId: other.Leader, Address: other.Addr})
	}
}

// unary returns the attempt function for a unary call.
func (c *call) unary(req, reply proto.Message, opts []grpc.CallOption) attemptFunc {
	return func(ctx context.Context, l *link) error {
		if c.class.size > 0 { // as with the budget, renewals do not wait
			leave, err := l.raw.outbox.enter(ctx, proto.Size(req))
			if err != nil {
				return &streamError{err: err}
			}
			defer leave()
		}

		if err := l.conn.Invoke(ctx, c.trace.Method, req, reply, opts...); err != nil {
			return errorOf(err)
		}
		if h, ok := reply.(hasHeader); ok {
			c.client.pool.learnLeader(h.GetHeader().GetLeader())
		}
		return nil
	}
}
