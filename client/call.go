package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// call is the state of one logical call across all its attempts. The same retry rules apply to
// unary, batched and streaming calls.
type call struct {
	c    *Client
	kind callKind
	tr   trace
	// classify maps the error of an attempt to a retry action.
	classify func(context.Context, *link, error) step
	// ticket holds the sequence number of a write, which call.run normally allocates. If fixed is
	// true, the caller supplies its own sequence number instead.
	ticket ticket
	fixed  bool
	// readOnly is true if the call does not modify the cluster's state. Such a call need not wait
	// for cluster discovery to finish.
	readOnly bool
	// If reportsUnknown is true, the call fails with an unknown outcome when its response is lost,
	// even though the call is idempotent.
	reportsUnknown bool
	// batched is true for a command on the command stream. Its rejections arrive as results, so an error
	// reveals nothing about earlier attempts.
	batched bool
	// sent is set if an earlier attempt of a write may have been executed, or may still be
	// executed.
	sent       bool
	unexpected int // number of unclassified errors

	leader   bool            // if true, the call prefers the leader
	avoid    map[string]bool // addresses that failed in this round
	failures int             // consecutive failed attempts
	since    time.Time       // time of the first consecutive failure
}

func (c *Client) newCall(method string, kind callKind, leader bool) *call {
	return &call{
		c: c, kind: kind, tr: newTrace(method), leader: leader, readOnly: kind == kindIdempotent && !leader,
		classify: func(ctx context.Context, _ *link, err error) step { return classify(ctx, err) },
	}
}

// maxUnexpected is the number of unclassified errors after which a call fails.
const maxUnexpected = 3

// unclassified reports whether the server returned an error without a specific code.
func unclassified(err error) bool { return errors.Is(err, catalog.ErrUnknownServerError) }

// mayBeRefusal reports whether an attempt may have failed in the transport, in access control, in admission
// or in decoding, before deduplication. Such an error reveals nothing about earlier attempts.
func mayBeRefusal(err error) bool {
	var rpc *api.RPCError
	return errors.As(err, &rpc) || slices.ContainsFunc([]error{
		catalog.ErrAuthorization, catalog.ErrAuthenticate, catalog.ErrTooLarge, catalog.ErrUnknownCommand,
		catalog.ErrInvalidArgument,
	}, func(code error) bool { return errors.Is(err, code) })
}

// run makes attempts until it gets a final response or ctx is done. Reads are retried on other
// nodes. Writes are retried with the same sequence number. Other calls are retried only if the
// response guarantees that nothing changed. If the client's registration has expired, a write is
// retried with a new sequence number, but only if all earlier attempts are known not to have been
// executed.
func (a *call) run(ctx context.Context, attempt func(context.Context, *link) error) error {
	for {
		if err := a.takeSequence(ctx); err != nil {
			return err
		}

		l, err := a.c.pool.acquire(ctx, a.leader, a.readOnly, a.avoid)
		if err != nil || ctx.Err() != nil {
			return a.end(ctx, err)
		}
		if a.ticket.lost() {
			if a.sent {
				return a.tr.unknown(a.ticket, nil)
			}
			a.ticket = ticket{}
			continue
		}

		a.tr.attempt(l.addr)
		err = a.c.try(ctx, l, attempt)
		s := a.classify(ctx, l, err)
		if s == stepDone {
			if err != nil && a.sent && (a.batched || mayBeRefusal(err)) {
				a.tr.record(err)
				return a.end(ctx, nil)
			}
			a.ticket.complete()
			return err
		}

		interrupted := expired(ctx) && (errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded))
		if !interrupted || a.tr.Last == nil { // if ctx interrupted this attempt, keep the previous error
			a.tr.record(err)
		}
		if stop, err := a.handleFailure(s, err); stop {
			return err
		}
		if s == stepLost || s == stepRestored || awaitsAck(err) && a.ticket.awaitTurn(ctx, a.c.pool.ctx.Done()) {
			continue
		}
		if a.kind == kindIdempotent {
			a.leader = false // the leader is preferred only for the first attempt
			if unclassified(err) {
				s = stepElsewhere
			}
		}
		if !a.backOff(ctx, l, s) || a.c.pool.ctx.Err() != nil {
			return a.end(ctx, nil)
		}
	}
}

// expired reports whether ctx is done or past its deadline. An attempt can time out just before the
// context's timer fires.
func expired(ctx context.Context) bool {
	d, limited := ctx.Deadline()
	return ctx.Err() != nil || limited && !time.Now().Before(d)
}

// resetFailures resets the failure counts after a stream has made progress.
func (a *call) resetFailures() {
	a.failures = 0
	a.unexpected = 0
	clear(a.avoid)
}

// takeSequence allocates a sequence number if the call is a write that needs one.
func (a *call) takeSequence(ctx context.Context) (err error) {
	if a.kind != kindWrite || a.fixed || a.ticket.reg != nil {
		return nil
	}

	a.ticket, err = a.c.session.begin(ctx)
	if err == nil {
		return nil
	}

	var rejection *catalog.Error
	var failed *CallError
	switch {
	case errors.As(err, &failed), errors.As(err, &rejection) && !errors.Is(err, catalog.ErrBusy):
		return err
	case a.c.pool.ctx.Err() != nil:
		return a.tr.fail(a.c.closed())
	}

	a.tr.record(err)
	return a.tr.fail(a.c.cause(ctx))
}

// handleFailure updates the call after a response that is not final. It reports whether the call
// must stop and, if so, the error to return.
func (a *call) handleFailure(s step, err error) (stop bool, final error) {
	if s == stepLost || s == stepRestored {
		if a.kind != kindWrite {
			return true, err
		}

		a.sent = a.sent || s == stepRestored
		a.c.session.drop(a.ticket.reg)
		switch {
		case a.sent:
			return true, a.tr.unknown(a.ticket, nil)
		case a.ticket.reg == nil:
			return true, err
		}

		a.ticket = ticket{} // the write was never executed under the old registration
		return false, nil
	}
	if s != stepAmbiguous && s != stepBroken {
		return false, nil
	}
	if unclassified(err) {
		a.unexpected++
	}

	switch {
	case a.kind == kindIdempotent && !a.reportsUnknown:
		return a.unexpected == maxUnexpected, err
	case a.kind == kindOnce, a.unexpected == maxUnexpected:
		return true, a.tr.unknown(a.ticket, nil)
	}

	a.sent = true
	return false, nil
}

// end returns the error for a call that timed out or found no usable node. The noNode argument, if
// not nil, explains why no node was usable.
func (a *call) end(ctx context.Context, noNode error) error {
	switch {
	case noNode == nil:
	case a.tr.Last == nil || a.tr.Attempts == 0:
		a.tr.Last = noNode
	default:
		a.tr.Last = fmt.Errorf("%w; %w", a.tr.Last, noNode)
	}

	cause := a.c.cause(ctx)
	if a.sent {
		return a.tr.unknown(a.ticket, cause)
	}

	a.ticket.complete()
	return a.tr.fail(cause)
}

// try makes one attempt on one link.
func (c *Client) try(ctx context.Context, l *link, attempt func(context.Context, *link) error) error {
	l.calls.Add(1)
	defer l.calls.Add(-1)
	c.metrics.attempts.Inc()
	err := attempt(ctx, l)
	if err != nil && expired(ctx) {
		l.abandoned.Store(true)
	}
	c.learnLeaderFrom(err)
	return err
}

// learnLeaderFrom records the leader hint in err, if any.
func (c *Client) learnLeaderFrom(err error) {
	if other, ok := errors.AsType[*catalog.NotLeaderError](err); ok {
		c.pool.learnLeader(&pb.LeaderHint{NodeId: other.Leader, Address: other.Addr})
	}
}

// unary returns the attempt function for a unary call.
func (c *Client) unary(method string, req, reply any, opts []grpc.CallOption) func(context.Context, *link) error {
	return func(ctx context.Context, l *link) error {
		if err := l.conn.Invoke(ctx, method, req, reply, opts...); err != nil {
			return errorOf(err)
		}
		if h, ok := reply.(hasHeader); ok {
			c.pool.learnLeader(h.GetHeader().GetLeader())
		}
		return nil
	}
}

// backOff waits before the next attempt, and returns false if ctx is done. If the retry action s
// requires a different node, backOff adds l to the set of nodes to avoid. The first retry on a
// different node is not delayed.
func (a *call) backOff(ctx context.Context, l *link, s step) bool {
	a.c.metrics.retried(s)
	if a.failures == 0 {
		a.since = time.Now()
	}

	a.failures++
	pauses := a.failures
	if s == stepElsewhere || s == stepBroken {
		if a.avoid == nil {
			a.avoid = map[string]bool{}
		}
		if a.avoid[l.addr] { // every node has failed once
			clear(a.avoid)
		}
		a.avoid[l.addr] = true
		pauses--
	}
	if pauses == 0 {
		return ctx.Err() == nil
	}

	// With uncapped exponential backoff, a call could keep sleeping long after an outage has ended.
	// This cap limits the extra delay to 1/15 of the outage's duration.
	return pause(ctx, backoff(pauses, min(max(time.Since(a.since)/15, electionPause), maxBackoff)))
}

// electionPause is the maximum backoff during the first few seconds of consecutive failures. During
// that time, the likely cause is a leader election.
const electionPause = 200 * time.Millisecond
