package call

import (
	"context"
	"errors"
	"time"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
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
type attemptFunc func(context.Context, *connection.Link) error

// call is the state of one logical call across all its attempts. The same retry rules apply to
// unary, batched and streaming calls. Only one goroutine at a time may use it.
type call struct {
	caller *Caller
	class  callClass
	// judge maps the error of an attempt to a verdict. Watches have their own rules.
	judge func(context.Context, *connection.Link, error) Verdict

	phase callPhase
	// ticket is the sequence number that the client allocated for a write. It is zero for other calls.
	ticket ticket
	trace  trace
	// timeout is the time that the call had when it started, or 0 if it has no deadline.
	timeout time.Duration

	// link and attempt are those of the latest attempt, if there was one.
	link    *connection.Link
	attempt connection.Attempt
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

func (c *Caller) newCall(method string, class callClass) *call {
	return &call{
		caller: c,
		class:  class,
		judge:  func(ctx context.Context, _ *connection.Link, err error) Verdict { return VerdictOf(ctx, err) },
		trace:  c.newTrace(method),
	}
}

// run makes attempts until it gets a final response, another attempt would be unsafe, or ctx is done.
//
// Three values steer it. The verdict says what one attempt revealed, the call's kind says whether the
// request may be repeated, and the call's phase says whether an earlier attempt may have been executed.
func (c *call) run(ctx context.Context, attempt attemptFunc) error {
	p := c.caller.pool
	p.StartCall()
	defer p.FinishCall()

	if deadline, ok := ctx.Deadline(); ok {
		c.timeout = time.Until(deadline)
	}
	if c.class.needs == needsRenewal {
		p.StartRenewal(&c.attempt, c.timeout)
		defer p.FinishRenewal(&c.attempt)
	}

	for {
		if err := c.prepareAttempt(ctx); err != nil {
			return err
		}

		v, attemptErr := c.try(ctx, attempt)
		if v == VerdictFinal {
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
		if isExpired(ctx) || c.caller.isClosed() {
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
	if err := c.caller.pool.CheckReachable(); err != nil {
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

	closed := c.caller.pool.Life().Done()
	for {
		if admitted := c.caller.budget.acquire(ctx, c.class.size, closed); !admitted {
			return false
		}

		pause := c.caller.budget.pauseFor(c.timeout)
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
		if c.caller.StopReason(ctx) != nil {
			return false
		}
	}
}

func (c *call) leaveBudget() {
	if c.class.size > 0 {
		c.caller.budget.release(c.class.size)
	}
}

// acquireLink starts an attempt on the client's link. If it returns neither true nor an error, the write needs a
// new sequence number.
func (c *call) acquireLink(ctx context.Context) (isStarted bool, err error) {
	l, err := c.caller.pool.Acquire(ctx, &c.attempt, connection.Demand{
		Expects: c.class.firstExpectation(), IsPinned: c.class.kind == kindOnce, NeedsLeader: c.class.needs == needsLeader,
	})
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

	l.Liveness.Finish(&c.attempt)
	if ctx.Err() != nil {
		return false, c.giveUp(ctx)
	}
	return false, c.discardTicket()
}

// useLink records the link of the attempt that has just started.
func (c *call) useLink(l *connection.Link) {
	if l != c.link {
		c.link = l
		c.failures = 0
		c.awaited = 0
		return
	}

	isSupervised := c.class.firstExpectation() == connection.ExpectResponse
	if c.wasNotServed && isSupervised {
		l.Liveness.Expect(&c.attempt, connection.ExpectRecovery)
	}
}

// tryTakeSequence allocates a sequence number if the call needs one and has none. It returns false if the call must
// wait for one.
func (c *call) tryTakeSequence() (ok bool) {
	if !c.class.kind.needsTicket() || c.ticket.reg != nil {
		return true
	}

	c.ticket, ok = c.caller.registrar.tryTakeTicket()
	return ok
}

// awaitSequence allocates a sequence number once the client is registered and has a free one.
func (c *call) awaitSequence(ctx context.Context) error {
	t, err := c.caller.registrar.takeTicket(ctx)
	if err != nil {
		return c.sequenceError(ctx, err)
	}
	c.ticket = t
	return nil
}

// sequenceError returns the result of a write that got no sequence number, and was therefore not sent.
func (c *call) sequenceError(ctx context.Context, err error) error {
	if failed, ok := errors.AsType[*unansweredRegistration](err); ok {
		return failed.error
	}
	if _, hasCode := errors.AsType[*catalog.Error](err); hasCode && !errors.Is(err, catalog.ErrBusy) {
		return err // the cluster has rejected the registration
	}
	if c.caller.isClosed() {
		return c.trace.fail(c.caller.CloseReason())
	}

	c.trace.record(err)
	return c.trace.fail(c.caller.StopReason(ctx))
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
func (c *call) handleLostRegistration(v Verdict, err error) error {
	if !c.class.kind.isWrite() {
		return err
	}

	if v == VerdictRestored {
		c.phase = phaseInDoubt
	}
	if c.class.kind == kindCallerSequencedWrite && c.phase == phaseNoEffect {
		return err // the registration belongs to the caller
	}

	c.caller.registrar.drop(c.ticket.reg)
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

// giveUp returns the result of a call that stops without a conclusive response.
func (c *call) giveUp(ctx context.Context) error {
	cause := c.caller.StopReason(ctx)
	if c.phase == phaseInDoubt {
		// The ticket stays open until Caller.resolveOutcomes has learned the outcome.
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
