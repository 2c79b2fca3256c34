package client

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
)

const (
	// maxUnclassified is the number of errors without a specific code after which a call fails.
	maxUnclassified = 3
	// electionPause is the maximum backoff during the first few seconds of consecutive failures. During
	// that time, the likely cause is a leader election.
	electionPause = 200 * time.Millisecond
)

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
	kind   callKind
	// isOpenEnded is set if a healthy node may take any length of time to respond, as for a watch.
	isOpenEnded bool
	// isUpload is set if an attempt only opens a stream, and succeeds without a response.
	isUpload bool
	// classify maps the error of an attempt to a verdict. Watches have their own rules.
	classify func(context.Context, *link, error) verdict

	phase callPhase
	// ticket is the sequence number that the client allocated for a write. It is zero for other calls.
	ticket ticket
	// target describes the node for the next attempt.
	target linkChoice
	trace  trace
	// requestBytes is the size of a write with a sequence number, and windowBytes its part of the client's send window.
	requestBytes, windowBytes int
	// link is that of the latest attempt, if there was one.
	link *link

	moves        int       // attempts that a monitor has interrupted
	failures     int       // consecutive failed attempts
	failingSince time.Time // time of the first of them
	unclassified int       // how many of them had no specific error code
}

func (c *Client) newCall(method string, kind callKind, target linkChoice) *call {
	return &call{
		client:      c,
		kind:        kind,
		isOpenEnded: isOpenEnded(method),
		classify:    func(ctx context.Context, _ *link, err error) verdict { return classify(ctx, err) },
		target:      target,
		trace:       newTrace(method),
	}
}

func isOpenEnded(method string) bool {
	isSnapshot := method == pb.Cluster_SnapshotSave_FullMethodName // the node writes all of it before it responds
	return method == pb.Watch_Watch_FullMethodName || isSnapshot
}

// run makes attempts until it gets a final response, another attempt would be unsafe, or ctx is done.
//
// Three values steer it. The verdict says what one attempt revealed, the call's kind says whether the
// request may be repeated, and the call's phase says whether an earlier attempt may have been executed.
func (c *call) run(ctx context.Context, attempt attemptFunc) error {
	for {
		l, err := c.prepareAttempt(ctx)
		if err != nil {
			return err
		}

		attemptErr := c.try(ctx, l, attempt)
		v := c.classify(ctx, l, attemptErr)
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

		if mayRetry := c.awaitRetry(ctx, l, v, attemptErr); !mayRetry {
			return c.giveUp(ctx)
		}
	}
}

// prepareAttempt returns the link for the next attempt, and gives a write its sequence number. An
// error is the call's result.
func (c *call) prepareAttempt(ctx context.Context) (*link, error) {
	for {
		if err := c.takeSequence(ctx); err != nil {
			return nil, err
		}

		l, err := c.client.pool.acquire(ctx, c.target)
		if err != nil {
			c.trace.recordNoNode(err)
			return nil, c.giveUp(ctx)
		}
		if ctx.Err() != nil {
			return nil, c.giveUp(ctx)
		}

		// Check the registration last. The client may have switched clusters while this call waited for
		// a link, and a sequence number must never reach another cluster.
		if !c.ticket.isLost() {
			return l, nil
		}
		if err := c.discardTicket(); err != nil {
			return nil, err
		}
	}
}

// takeSequence allocates a sequence number if the call needs one and has none.
func (c *call) takeSequence(ctx context.Context) error {
	if !c.kind.needsTicket() || c.ticket.reg != nil {
		return nil
	}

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

// try makes one attempt on one link.
func (c *call) try(ctx context.Context, l *link, attempt attemptFunc) error {
	c.trace.startAttempt(l.addr)
	c.client.metrics.attempts.Inc()

	c.link = l
	l.traffic.start(c)
	sent := time.Now()
	err := attempt(ctx, l)
	hasResponse := isResponse(ctx, err)
	if hasResponse && !c.isUpload && !mayBeLocal(err) {
		l.recordRoundTrip(time.Since(sent))
	}

	interrupted := l.traffic.finish(c, hasResponse)
	if interrupted {
		c.moves++
	}
	if rpc, ok := errors.AsType[*api.RPCError](err); ok && interrupted && rpc.Status == codes.Canceled {
		return errMoved
	}

	c.client.learnLeaderFrom(err)
	return err
}

// isResponse reports whether an attempt ended because the node had finished with it, and not because
// either side stopped waiting.
func isResponse(ctx context.Context, err error) bool {
	if err == nil {
		return true
	}
	gaveUp := isExpired(ctx) || isAnyOf(err, catalog.ErrRequestTimeOut, errMoved, errStreamReset, errCongested)
	return !gaveUp && !classify(ctx, err).isAmbiguous()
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
	if c.kind == kindBatchedWrite {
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
	if !c.kind.isWrite() {
		return err
	}

	if v == verdictRestored {
		c.phase = phaseInDoubt
	}
	if c.kind == kindCallerSequencedWrite && c.phase == phaseNoEffect {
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

	if c.kind == kindRepeatable {
		if exhausted {
			return err
		}
		return nil
	}

	c.phase = phaseInDoubt
	if c.kind == kindOnce || exhausted {
		return c.trace.failInDoubt(c.ticket, nil)
	}
	return nil
}

// awaitRetry chooses the target of the next attempt, and waits until that attempt is due. It returns
// false if ctx is done or the client is closed.
func (c *call) awaitRetry(ctx context.Context, failed *link, v verdict, err error) bool {
	// The cluster stores a limited size of results for a client. Beyond it, writes must take turns.
	if awaitsAck(err) {
		if isNext := c.ticket.awaitTurn(ctx, c.client.pool.ctx.Done()); isNext {
			return true
		}
	}

	if c.kind.isIdempotent() {
		c.target.preferLeader = false // any node can serve the call
		if isUnclassified(err) {
			v = verdictRetryElsewhere
		}
	}
	c.client.metrics.countRetry(v)

	if c.failures == 0 {
		c.failingSince = time.Now()
	}
	c.failures++

	backoffLevel := c.failures
	if v.needsOtherNode() {
		c.target.avoidAddress(failed.addr)
		failed.needsProbe.Store(true)
		backoffLevel-- // the first retry on another node is not delayed
	}

	if err := c.backOff(ctx, backoffLevel); err != nil {
		return false
	}
	return !c.client.isClosed()
}

// backOff sleeps for a time that doubles with each level, or not at all at level 0. It returns an
// error if ctx is done.
func (c *call) backOff(ctx context.Context, level int) error {
	if level == 0 {
		return ctx.Err()
	}

	// With uncapped exponential backoff, a call could keep sleeping long after an outage has ended.
	// This cap limits the extra delay to 1/15 of the outage's duration.
	outage := time.Since(c.failingSince)
	limit := min(max(outage/15, electionPause), maxBackoff)
	return platform.Sleep(ctx, backoff(level, limit))
}

// giveUp returns the result of a call that stops without a conclusive response.
func (c *call) giveUp(ctx context.Context) error {
	cause := c.client.stopReason(ctx)
	if c.phase == phaseInDoubt {
		// The ticket stays open until Client.resolveOutcome has learned the outcome.
		return c.trace.failInDoubt(c.ticket, cause)
	}

	c.ticket.complete()
	return c.trace.fail(cause)
}

// resetFailures resets the failure counts after a stream has made progress.
func (c *call) resetFailures() {
	c.failures = 0
	c.unclassified = 0
	c.moves = 0
	clear(c.target.avoid)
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
func (c *call) unary(req, reply any, opts []grpc.CallOption) attemptFunc {
	return func(ctx context.Context, l *link) error {
		err := c.runRPC(ctx, l, req, func(ctx context.Context) error {
			err := l.conn.Invoke(ctx, c.trace.Method, req, reply, opts...)
			return errorOf(err)
		})
		if err != nil {
			return err
		}
		if h, ok := reply.(hasHeader); ok {
			c.client.pool.learnLeader(h.GetHeader().GetLeader())
		}
		return nil
	}
}
