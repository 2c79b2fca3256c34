package call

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
	"github.com/stavedb/stave/client/internal/connection"
)

// try makes the attempt that prepareAttempt has prepared, and reports its result to the link and the budget.
func (c *call) try(ctx context.Context, attempt attemptFunc) (Verdict, error) {
	defer c.leaveBudget()

	f, err := c.send(ctx, attempt)
	c.wasNotServed = isNotServing(err)
	c.caller.learnLeaderFrom(err)
	v := c.judge(ctx, c.link, err)
	c.ranOutOfTime = v != VerdictFinal && f.ranOutOfTime()

	switch signalOf(v, f, c.class, ctx.Err() != nil) {
	case signalServed:
		if !mayBeLocal(err) {
			c.link.RecordRoundTrip(f.took)
		}
		f.distance = c.link.Distance()
		c.recordSuccess(f)
	case signalTimeout:
		c.caller.budget.recordTimeout(f)
	case signalNone:
	}
	return v, err
}

// send runs and measures an attempt.
func (c *call) send(ctx context.Context, attempt attemptFunc) (flight, error) {
	l := c.link
	c.trace.startAttempt(l.Addr)
	c.caller.cfg.Metrics.Attempts.Inc()

	// A node that is cut off reports that within half of MaxSilence. A renewal with less time cannot wait for the report.
	if grace := c.renewalGrace(ctx); grace.V > 0 && c.timeout < connection.MaxSilence/2 {
		overdue := time.AfterFunc(grace.V, func() { l.Liveness.RecordRejection(0, true) })
		defer overdue.Stop()
	}

	f := flight{size: c.class.size, sent: time.Now(), left: math.MaxInt64, timeout: c.timeout}
	err := attempt(ctx, l)
	expected := l.Liveness.Finish(&c.attempt)

	f.took = time.Since(f.sent)
	if deadline, ok := ctx.Deadline(); ok {
		f.left = deadline.Sub(f.sent) - f.took
	}
	if expected.IsResponse() {
		c.awaited += f.took
	} else {
		c.awaited = 0
	}
	return f, err
}

// signal is what an attempt shows about the load on the cluster.
type signal uint8

const (
	signalNone signal = iota
	signalServed
	signalTimeout
)

// signalOf returns the signal of an attempt. It is canceled if its context is done.
func signalOf(v Verdict, f flight, class callClass, isCanceled bool) signal {
	if v == VerdictFinal && class.isUnsupervised {
		return signalNone
	}
	if v == VerdictFinal {
		return signalServed
	}

	wasAbandoned := f.ranOutOfTime() || (isCanceled && f.took >= congestedAfter)
	// A call that has spent most of its time in the client says nothing about the cluster.
	hasWaited := f.took >= min(f.timeout/2, congestedAfter)
	if wasAbandoned && hasWaited && f.size > 0 {
		return signalTimeout
	}
	return signalNone
}

// recordSuccess records that the node has completed an attempt, or has accepted a watch.
func (c *call) recordSuccess(f flight) {
	if serves := c.link.Liveness.RecordSuccess(c.class.needs != needsAnyNode, f.took); !serves {
		return
	}

	c.caller.budget.recordServed(f)
	if !f.sent.IsZero() { // a node accepts watches long before it has caught up with a fleet that reconnects
		c.caller.pool.RecordServed()
	}
}

// mayBeLocal reports whether an attempt can end with err in less than a round trip, for example because gRPC has
// refused to send the request, or an earlier call has ended the stream.
func mayBeLocal(err error) bool {
	_, fromTransport := errors.AsType[*api.RPCError](err)
	_, fromStream := errors.AsType[*streamError](err)
	return fromTransport || fromStream
}

// unary returns the attempt function for a unary call.
func (c *call) unary(req, reply proto.Message, opts []grpc.CallOption) attemptFunc {
	return func(ctx context.Context, l *connection.Link) error {
		if c.class.size > 0 { // as with the budget, renewals do not wait
			leave, err := l.EnterOutbox(ctx, proto.Size(req))
			if err != nil {
				return &streamError{err: err}
			}
			defer leave()
		}

		if err := l.Conn.Invoke(ctx, c.trace.Method, req, reply, opts...); err != nil {
			return errorOf(err)
		}
		if h, ok := reply.(HasHeader); ok {
			c.caller.pool.LearnLeader(h.GetHeader().GetLeader())
		}
		return nil
	}
}

// learnLeaderFrom records the leader hint in err, if any.
func (c *Caller) learnLeaderFrom(err error) {
	if other, ok := errors.AsType[*catalog.NotLeaderError](err); ok {
		c.pool.LearnLeader(&pb.LeaderHint{NodeId: other.Leader, Address: other.Addr})
	}
}
