package call

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/backoff"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/syscmd"
)

// maxOutcomes is the number of writes for which Caller.Outcome retains the outcome.
const maxOutcomes = syscmd.ClientWindow

// OutcomeState is what is known about a write that was in doubt. client.OutcomeState documents the values.
type OutcomeState uint8

// The states of an outcome.
const (
	OutcomeNone OutcomeState = iota
	OutcomePending
	OutcomeKnown
	OutcomeNever
	OutcomeLost
)

// Outcome cancels a write that is in doubt unless it was executed, and waits for its outcome until ctx is done.
func (c *Caller) Outcome(ctx context.Context, id catalog.ClientID, seq uint64) (catalog.Result, OutcomeState) {
	o := c.results.get(writeID{id, seq})
	if o == nil {
		return catalog.Result{}, OutcomeNone
	}

	o.markAwaited()
	c.resolveOutcomes()
	select {
	case <-o.decided:
	case <-ctx.Done():
		if o.isPending() {
			return catalog.Result{}, OutcomePending
		}
	}
	return o.result, o.state
}

// finishWrite is called with the result of each write. A timeout causes no request, because the cluster may be
// overloaded. Its outcome is resolved once the cluster completes a later write that leaves the client unpaused, or
// when it is needed.
func (c *Caller) finishWrite(ctx context.Context, write *call, err error) {
	if write.ticket.reg == nil {
		return
	}
	if !errors.Is(err, catalog.ErrOutcomeUnknown) {
		isPaused := c.budget.pauseFor(write.timeout) > 0
		if !write.trace.hasFailed() && !isPaused {
			c.resolveOutcomes()
		}
		return
	}

	c.results.open(write.ticket, write.lateResponse)

	// The nodes know a write's deadline, but not that its caller has canceled it.
	isCanceled := errors.Is(ctx.Err(), context.Canceled)
	if isCanceled || c.results.blocked.Load() > 0 {
		c.resolveOutcomes()
	}
}

// resolveOutcomes starts resolving all unknown outcomes. Only then may the watermark advance past their
// sequence numbers.
func (c *Caller) resolveOutcomes() {
	for _, o := range c.results.takeUnresolved() {
		if res, ok := o.lateResult(); ok {
			o.ticket.complete()
			o.resolve(OutcomeKnown, res)
			continue
		}

		started := c.Go(func(ctx context.Context) { o.resolve(c.cancelWrite(ctx, o)) })
		if !started {
			o.resolve(OutcomeLost, catalog.Result{})
		}
	}
}

// awaitWatermark waits until the moved channel of a registration is closed. Unknown outcomes hold the watermark
// back, so it resolves them meanwhile. It returns false if ctx is done or the client is closed first.
func (c *Caller) awaitWatermark(ctx context.Context, r *registration, moved <-chan struct{}) bool {
	c.results.blocked.Add(1)
	defer c.results.blocked.Add(-1)
	c.resolveOutcomes()

	select {
	case <-moved:
		return true
	case <-r.gone:
		return true
	case <-ctx.Done():
		return false
	case <-c.pool.Life().Done():
		return false
	}
}

// awaitEarlierWrites waits until all writes before t have completed, its registration is lost, ctx is done or
// the client is closed.
func (c *Caller) awaitEarlierWrites(ctx context.Context, t ticket) {
	for !t.isLost() {
		moved := t.reg.blocker(t.seq)
		if moved == nil || !c.awaitWatermark(ctx, t.reg, moved) {
			return
		}
	}
}

// cancelWrite sends a cancellation with the sequence number of a write that is in doubt, until the outcome
// is known or can no longer be determined. The cluster responds either with the write's result, or with a
// guarantee that the write will never be executed.
//
// Cancellations always use the command stream, which distinguishes the write's result from a rejection of
// the cancellation.
func (c *Caller) cancelWrite(ctx context.Context, o *outcome) (OutcomeState, catalog.Result) {
	t := o.ticket
	for !t.isLost() {
		// The watermark waits for the cancellation, so it must not wait for the send window or a pause.
		exempt := callClass{kind: kindBatchedWrite, needs: needsLeader}
		cancellation := c.newCall(pb.Cluster_CancelWrite_FullMethodName, exempt)
		cancellation.ticket = t
		cancellation.phase = phaseInDoubt

		req := &pb.CancelWriteRequest{}
		endTurn := c.results.awaitTurn(ctx, o)
		c.budget.startCancellation()
		res, err := c.runBatched(ctx, cancellation, req, encodeMember(commandFields, req))
		c.budget.finishCancellation()
		endTurn()

		switch {
		case errors.Is(err, catalog.ErrCanceled):
			return OutcomeNever, catalog.Result{}
		case !errors.Is(err, catalog.ErrOutcomeUnknown):
			return OutcomeKnown, res
		}

		sleep(ctx, backoff.Jitter(MaxBackoff), t.reg.gone)
		if ctx.Err() != nil {
			break
		}
	}
	return OutcomeLost, catalog.Result{}
}

// outcome tracks one write that failed with catalog.ErrOutcomeUnknown. The state and result fields
// are valid once the decided channel is closed.
type outcome struct {
	ticket       ticket
	lateResponse <-chan *pb.CommandOutcome // see batchedCall.late
	// awaited is closed by markAwaited once a caller of Caller.Outcome has asked for this outcome.
	awaited     chan struct{}
	markAwaited func()

	decided chan struct{}
	state   OutcomeState
	result  catalog.Result
}

// lateResult returns the write's result if it has arrived after the caller gave up.
func (o *outcome) lateResult() (catalog.Result, bool) {
	var out *pb.CommandOutcome
	select {
	case out = <-o.lateResponse:
	default:
	}

	if out.GetResult() == nil || out.GetSequence() != o.ticket.seq {
		return catalog.Result{}, false
	}
	return wire.ResultFromProto(out.GetResult()), true
}

func (o *outcome) resolve(s OutcomeState, r catalog.Result) {
	o.state = s
	o.result = r
	close(o.decided)
}

func (o *outcome) isPending() bool {
	select {
	case <-o.decided:
		return false
	default:
		return true
	}
}

// outcomes tracks the writes that failed with an unknown outcome.
type outcomes struct {
	// blocked is the number of writes in awaitWatermark. While there are any, outcomes are resolved at once.
	blocked atomic.Int64
	// turns is a semaphore for the cancellations that no caller waits for. They fill at most one batch, so that no
	// other command queues behind more than that.
	turns chan struct{}

	mu    sync.Mutex // protects the fields below
	byID  map[writeID]*outcome
	order []writeID
	// unresolved has the outcomes that nobody is resolving yet.
	unresolved []*outcome
}

type writeID struct {
	client catalog.ClientID
	seq    uint64
}

// open starts tracking the outcome of a write.
func (s *outcomes) open(t ticket, lateResponse <-chan *pb.CommandOutcome) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.byID == nil {
		s.byID = map[writeID]*outcome{}
	}

	id := writeID{t.client(), t.seq}
	s.order = append(s.order, id)
	o := &outcome{ticket: t, lateResponse: lateResponse, awaited: make(chan struct{}), decided: make(chan struct{})}
	o.markAwaited = sync.OnceFunc(func() { close(o.awaited) })
	s.byID[id] = o
	for len(s.order) > maxOutcomes {
		delete(s.byID, s.order[0])
		s.order = s.order[1:]
	}

	s.unresolved = append(s.unresolved, o)
}

// awaitTurn waits until a cancellation may be sent, or ctx is done. The caller must call the result afterward.
func (s *outcomes) awaitTurn(ctx context.Context, o *outcome) (endTurn func()) {
	select {
	case s.turns <- struct{}{}:
		return func() { <-s.turns }
	case <-o.awaited:
	case <-ctx.Done():
	}
	return func() {}
}

// takeUnresolved returns the outcomes that nobody is resolving yet. The caller must resolve them.
func (s *outcomes) takeUnresolved() []*outcome {
	s.mu.Lock()
	defer s.mu.Unlock()

	list := s.unresolved
	s.unresolved = nil
	return list
}

func (s *outcomes) get(id writeID) *outcome {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byID[id]
}
