package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// call is one call of a client. run repeats it by the same rules whether it is sent alone, in a
// batch or as a stream.
type call struct {
	c    *Client
	kind callKind
	tr   trace
	// classify maps the error of an attempt to the next step.
	classify func(context.Context, *link, error) step
	// ticket is the sequence of a write. run takes it, unless fixed is set: then the caller chooses
	// the sequences.
	ticket ticket
	fixed  bool
	// readOnly marks a call that need not wait for the end of discovery.
	readOnly bool
	// reportsUnknown marks an idempotent call whose outcome is unknown if its response is lost.
	reportsUnknown bool
	// sent says that an earlier attempt of a write may have been executed, or may still be.
	sent       bool
	unexpected int // answers with an error code that the client does not know

	leader   bool            // prefer the leader
	avoid    map[string]bool // addresses that failed in this round
	failures int             // attempts that failed in a row
	since    time.Time       // when the first of them failed
}

func (c *Client) newCall(method string, kind callKind, leader bool) *call {
	return &call{
		c: c, kind: kind, tr: newTrace(method), leader: leader, readOnly: kind == kindIdempotent && !leader,
		classify: func(ctx context.Context, _ *link, err error) step { return classify(ctx, err) },
	}
}

// maxUnexpected is how many unclassified errors a call accepts before it ends.
const maxUnexpected = 3

// unclassified reports whether the server failed with an error that has no code of its own.
func unclassified(err error) bool { return errors.Is(err, catalog.ErrUnknownServerError) }

// neverRan reports whether an attempt ended before the command was examined: the transport failed,
// or the caller was not authorized. Such an error says nothing about earlier attempts.
func neverRan(err error) bool {
	var rpc *api.RPCError
	return errors.As(err, &rpc) || errors.Is(err, catalog.ErrAuthorization) || errors.Is(err, catalog.ErrAuthenticate)
}

// run makes attempts until one is answered or ctx ends. It repeats reads on other nodes, writes
// under the same sequence, and other calls only after an answer that says that nothing was changed.
// A write whose client record is gone gets a new sequence if no attempt of it may have been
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
			if err != nil && a.sent && neverRan(err) {
				a.tr.answer(err)
				return a.end(ctx, nil)
			}
			a.ticket.complete()
			return err
		}
		cut := expired(ctx) && (errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded))
		if !cut || a.tr.Last == nil { // an attempt that ctx cut off says less than the answer before it
			a.tr.answer(err)
		}
		if over, err := a.handleFailure(s, err); over {
			return err
		}
		if s == stepLost || s == stepRestored || catalog.AwaitsAck(err) && a.ticket.awaitTurn(ctx, a.c.pool.ctx.Done()) {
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

// expired reports whether ctx has ended or is about to: its deadline can pass a moment before its timer
// runs, and an attempt can end in between.
func expired(ctx context.Context) bool {
	d, limited := ctx.Deadline()
	return ctx.Err() != nil || limited && !time.Now().Before(d)
}

// resetFailures resets the failure counts: a stream that is still open has delivered something.
func (a *call) resetFailures() {
	a.failures, a.unexpected = 0, 0
	clear(a.avoid)
}

// takeSequence gives a write its sequence.
func (a *call) takeSequence(ctx context.Context) (err error) {
	if a.kind != kindWrite || a.fixed || a.ticket.reg != nil {
		return nil
	}
	if a.ticket, err = a.c.session.begin(ctx); err == nil {
		return nil
	}
	var refusal *catalog.Error
	var failed *CallError
	switch {
	case errors.As(err, &failed), errors.As(err, &refusal) && !errors.Is(err, catalog.ErrBusy):
		return err
	case a.c.pool.ctx.Err() != nil:
		return a.tr.fail(a.c.closed())
	}
	a.tr.answer(err)
	return a.tr.fail(a.c.cause(ctx))
}

// handleFailure updates the call after an answer that is not final. It reports whether the call
// ends, and with which error.
func (a *call) handleFailure(s step, err error) (over bool, final error) {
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
		a.ticket = ticket{} // never executed under the old registration
		return false, nil
	}
	if s != stepUnclear && s != stepBroken {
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

// end returns the error of a call that ran out of time or found no node. noNode, if not nil, says
// why no node could be used.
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

// learnLeaderFrom remembers the leader that a refusal names.
func (c *Client) learnLeaderFrom(err error) {
	var other *api.NotLeaderError
	if errors.As(err, &other) {
		c.pool.learnLeader(&pb.LeaderHint{NodeId: other.Leader, Address: other.Addr})
	}
}

// unary returns an attempt of a unary call.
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

// backOff prepares the next attempt: on another node, without a pause the first time, or on the
// same node after a pause. It reports whether there is time for one.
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
		if a.avoid[l.addr] { // a whole round failed
			clear(a.avoid)
		}
		a.avoid[l.addr] = true
		pauses--
	}
	if pauses == 0 {
		return ctx.Err() == nil
	}
	// If the pause kept doubling, a call could wait as long again as the cluster was without a
	// leader. This limit delays it by at most a fifteenth of that time.
	return pause(ctx, backoff(pauses, min(max(time.Since(a.since)/15, electionPause), maxBackoff)))
}

// electionPause is the longest pause of a call in its first seconds of failures, which an election
// may explain.
const electionPause = 200 * time.Millisecond
