package call

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/base/platform"
)

// Limits on the size of a batch and on the number of batches in flight. While the limit is
// reached, new calls are queued and later sent together.
var (
	maxBatchCalls = knob.New("client.maxBatchCalls", 1024, 1)
	maxBatchBytes = knob.New("client.maxBatchBytes", 1<<20, 64)
	// MaxBatches applies to reads.
	MaxBatches = knob.New("client.maxBatches", 2, 1)
	// MaxPipelined replaces MaxBatches for commands, because the leader decides which of them share a sync.
	MaxPipelined = knob.New("client.maxPipelined", 64, 1)
	// efficientBatch is the number of calls at which the fixed cost of a batch (a round trip, and a
	// log sync on every node) no longer dominates. Smaller batches are merged, and larger ones are
	// divided, so that the node executes one batch while the callers process the responses to another.
	efficientBatch = knob.New("client.efficientBatch", 64, 1)
	// maxAbandonedBytes is the cost of the abandoned calls from which resetting their stream pays off.
	maxAbandonedBytes = knob.New("client.maxAbandonedBytes", 64<<10, 1)
)

// batcher multiplexes requests (type Q) and responses (type A) on a stream to one node. Requests
// that are issued while others are in flight are sent together in one message. A batcher does not
// retry. If the stream fails, all calls on it fail with the stream's error, and the next call opens
// a new stream.
type batcher[Q, A any] struct {
	pool *connection.Pool
	link *connection.Link
	open func(ctx context.Context, reg *registration) (batchStream[Q, A], error)
	load *batchLoad
	// pipelined is set if the node executes a stream's batches concurrently.
	pipelined bool
	mu        sync.Mutex
	current   *pipeline[Q, A] // protected by mu
}

// batchLoad counts a client's batched calls across all nodes. A client has one batchLoad for
// commands and one for reads.
type batchLoad struct {
	queued, sent   atomic.Int64
	calls, batches prometheus.Counter
}

func (b *batchLoad) count(m Metrics, kind string) {
	b.calls = m.Batched.WithLabelValues(kind)
	b.batches = m.Batches.WithLabelValues(kind)
}

// batchStream is a stream whose messages each contain several requests or responses. Responses
// arrive in request order.
type batchStream[Q, A any] interface {
	send(list []*batchedCall[Q, A], size int) error // size is the total size of the requests in bytes
	receive() (*pb.ResponseHeader, []A, error)
	CloseSend() error
}

// batchedPhase is the phase of a batchedCall.
type batchedPhase uint8

const (
	batchedQueued batchedPhase = iota
	batchedSent
	batchedDone // an abandoned call stays in pipeline.inFlight, to which responses are matched
)

// batchedCall is one call in a batcher.
type batchedCall[Q, A any] struct {
	msg      Q
	size     int
	cost     int // its room in the send window, which includes an estimate of the response
	deadline time.Time
	// expendable is set if the call may be failed to get rid of abandoned ones; see resetIfWasteful.
	expendable bool
	pipeline   *pipeline[Q, A]

	// These fields are protected by pipeline.mu.
	phase batchedPhase
	last  bool // set if this is the last call in its batch
	// done is closed once header, response and err are set.
	done     chan struct{}
	header   *pb.ResponseHeader
	response A
	err      error
	// late is nil unless the call was abandoned in flight. It receives the response, if one still arrives.
	late chan A
}

// finish wakes the caller. The caller of finish must hold pipeline.mu.
func (k *batchedCall[Q, A]) finish(err error) {
	if k.phase == batchedSent && !k.expendable {
		k.pipeline.essential--
	}
	k.phase = batchedDone
	k.err = err
	close(k.done)
}

// pipelinePhase is the phase of a pipeline. It only increases.
type pipelinePhase uint8

const (
	pipelineAccepting pipelinePhase = iota
	pipelineRetired                 // accepts no calls, but completes those that it has
	pipelineClosed                  // has failed its remaining calls
)

// pipeline is one stream of a batcher, with its queued and in-flight calls. It has one sending and
// one receiving goroutine.
type pipeline[Q, A any] struct {
	batcher *batcher[Q, A]
	reg     *registration // shared by all commands on the stream, or nil on a read stream
	stream  batchStream[Q, A]
	wake    chan struct{}      // signals the sender that something changed
	cancel  context.CancelFunc // resets the stream; set before any call is sent

	mu       sync.Mutex           // protects the fields below
	queue    []*batchedCall[Q, A] // not yet sent
	inFlight []*batchedCall[Q, A] // sent and awaiting a response, in order
	batches  int                  // messages in flight
	served   bool                 // set by the first response, which shows that the node accepted the stream
	phase    pipelinePhase
	// expected is the length that the queue will have if every caller that received one of the latest
	// responses calls again.
	expected int
	// abandoned and abandonedBytes measure the calls in flight that nobody waits for.
	abandoned, abandonedBytes int
	// essential counts the calls in flight that are neither abandoned nor expendable.
	essential int
}

// do sends one attempt of a call and returns it once it is done. If no response arrives, its error is a *streamError.
func (b *batcher[Q, A]) do(ctx context.Context, owner *call, msg Q, size int) *batchedCall[Q, A] {
	pending := &batchedCall[Q, A]{msg: msg, size: size, cost: owner.class.size, done: make(chan struct{})}
	pending.deadline, _ = ctx.Deadline()
	pending.expendable = owner.class.kind == kindRepeatable && owner.failures == 0
	b.push(pending, owner.ticket.reg)

	select {
	case <-pending.done:
	case <-ctx.Done():
		// Do not use context.Cause. The cause may be another call's error, which would be mistaken
		// for the response to this call.
		pending.pipeline.abandon(pending, ctx.Err())
	}
	return pending
}

// window returns the maximum number of batches in flight.
func (b *batcher[Q, A]) window() int {
	if b.pipelined {
		return MaxPipelined.Get()
	}
	return MaxBatches.Get()
}

// push queues a call on the current stream, or on a new one.
func (b *batcher[Q, A]) push(pending *batchedCall[Q, A], reg *registration) {
	b.mu.Lock()
	defer b.mu.Unlock()

	s := b.current
	if s != nil && s.reg == reg {
		if added := s.add(pending); added {
			return
		}
	}
	if s != nil {
		s.retire()
	}

	s = &pipeline[Q, A]{batcher: b, reg: reg, wake: make(chan struct{}, 1)}
	s.add(pending) // queue the call before starting the stream, which may fail immediately
	if started := b.pool.Go(s.run); !started {
		s.abandon(pending, context.Cause(b.pool.Life()))
		return
	}
	b.current = s
}

// add queues a call. It returns false if the stream is retired.
func (p *pipeline[Q, A]) add(pending *batchedCall[Q, A]) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.phase != pipelineAccepting {
		return false
	}
	pending.pipeline = p
	p.queue = append(p.queue, pending)
	p.batcher.load.queued.Add(1)
	platform.Notify(p.wake)
	return true
}

// retire stops accepting calls, and closes the stream once all its calls have completed.
func (p *pipeline[Q, A]) retire() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.phase = max(p.phase, pipelineRetired)
	platform.Notify(p.wake)
}

// abandon fails a call, unless it is done. A call that is still queued is never sent.
func (p *pipeline[Q, A]) abandon(k *batchedCall[Q, A], cause error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	switch k.phase {
	case batchedQueued:
		i := slices.Index(p.queue, k)
		p.queue = slices.Delete(p.queue, i, i+1)
		p.batcher.load.queued.Add(-1)
		k.finish(&streamError{err: cause})
		platform.Notify(p.wake) // a retired stream may be drained now
	case batchedSent:
		p.abandoned++
		p.abandonedBytes += k.cost
		k.late = make(chan A, 1)
		k.finish(&streamError{err: cause, sent: true})
		p.resetIfWasteful()
	case batchedDone:
	}
}

// errStreamReset makes the remaining calls of a stream retry on a new one.
var errStreamReset = &catalog.Error{
	Code: catalog.ErrBusy, Message: "the stream was reset, because most of its calls had timed out",
}

// resetIfWasteful resets the stream if it mostly works for callers that have given up. Nothing else removes
// their requests and responses from gRPC's buffers on both sides. The caller must hold mu.
func (p *pipeline[Q, A]) resetIfWasteful() {
	mostlyAbandoned := p.abandoned > len(p.inFlight)/2
	isLarge := p.abandonedBytes >= maxAbandonedBytes.Get()
	if mostlyAbandoned && isLarge && p.essential == 0 {
		p.endLocked(errStreamReset)
		p.cancel()
	}
}

// run opens the stream and serves it until it closes.
func (p *pipeline[Q, A]) run() {
	ctx, cancel := context.WithCancel(p.batcher.pool.Life())
	defer cancel()
	p.cancel = cancel

	str, err := p.batcher.open(ctx, p.reg)
	if err != nil {
		p.end(errorOf(err))
		return
	}
	p.stream = str

	p.batcher.pool.Go(p.send) // if the pool is closed, so is the stream
	err = p.receive()
	p.end(err)
}

// send sends queued calls to the node. It returns when the stream fails, or when the stream is
// retired and no calls remain.
func (p *pipeline[Q, A]) send() {
	for {
		p.gather()
		batch, size, finished := p.take()
		switch {
		case finished:
			_ = p.stream.CloseSend()
			return
		case len(batch) == 0:
			<-p.wake
		default:
			p.batcher.load.batches.Inc()
			p.batcher.load.calls.Add(float64(len(batch)))
			_ = p.stream.send(batch, size) // the receiving goroutine reports the error
		}
	}
}

// gather yields the processor while the callers that were just woken keep queuing new calls.
// Otherwise, the first of them would be sent alone. It never waits for a caller that is not
// runnable.
func (p *pipeline[Q, A]) gather() {
	previous := 0
	for {
		p.mu.Lock()
		queued := len(p.queue)
		allReturned := queued >= p.expected
		windowFull := p.batches == p.batcher.window()
		p.mu.Unlock()

		if queued == previous || allReturned || windowFull {
			return
		}
		previous = queued
		runtime.Gosched()
	}
}

// hasBatchReady reports whether the queued calls should be sent now. The caller must hold mu.
func (p *pipeline[Q, A]) hasBatchReady() bool {
	if len(p.queue) == 0 || p.batches == p.batcher.window() {
		return false
	}
	if p.batcher.pipelined {
		return true
	}
	// The node is still busy with the calls in flight, so a small batch can wait and grow.
	return len(p.queue) >= min(len(p.inFlight), efficientBatch.Get()/2)
}

// measureBatch returns the number and total size of the queued calls that form the next batch. The
// caller must hold mu.
func (p *pipeline[Q, A]) measureBatch() (count, size int) {
	limit := min(len(p.queue), maxBatchCalls.Get())
	share := (len(p.queue) + len(p.inFlight) + 1) / MaxBatches.Get()
	if share >= efficientBatch.Get() {
		limit = min(limit, share)
	}

	for _, queued := range p.queue[:limit] {
		if count > 0 && size+queued.size > maxBatchBytes.Get() {
			break
		}
		size += queued.size
		count++
	}
	return count, size
}

// take moves the next batch of calls from the queue to the in-flight list, and returns them with
// their total size. It returns finished=true if there will be no more batches.
func (p *pipeline[Q, A]) take() (batch []*batchedCall[Q, A], size int, finished bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	drained := p.phase == pipelineRetired && len(p.queue) == 0 && len(p.inFlight) == 0
	if drained || p.phase == pipelineClosed {
		return nil, 0, true
	}
	if !p.hasBatchReady() {
		return nil, 0, false
	}

	n, size := p.measureBatch()
	batch = slices.Clone(p.queue[:n])
	for _, k := range batch {
		k.phase = batchedSent
		if !k.expendable {
			p.essential++
		}
	}

	p.queue[n-1].last = true
	p.batches++
	p.inFlight = append(p.inFlight, p.queue[:n]...)
	p.queue = slices.Delete(p.queue, 0, n)
	p.batcher.load.queued.Add(-int64(n))
	p.batcher.load.sent.Add(int64(n))
	return batch, size, false
}

// errStreamClosed means that a node closed a stream without an error, as it does when it shuts
// down.
var errStreamClosed = &api.RPCError{Status: codes.Unavailable, Message: "the node closed the stream"}

// errResponseOrder means that a node sent a response that matches no request.
var errResponseOrder = &catalog.Error{
	Code: catalog.ErrOutcomeUnknown, Message: "the node's responses do not match the requests",
}

// receive delivers responses until the stream closes. It returns the reason why the stream closed.
func (p *pipeline[Q, A]) receive() error {
	for {
		h, responses, err := p.stream.receive()
		if errors.Is(err, io.EOF) {
			return errStreamClosed
		}
		if err != nil {
			return errorOf(err)
		}

		p.batcher.link.Liveness.RecordResponse()
		p.batcher.pool.LearnLeader(h.GetLeader())
		if matched := p.deliver(h, responses); !matched {
			return errResponseOrder
		}
	}
}

// deliver assigns responses to the oldest in-flight calls. It returns false if there are too many
// responses.
func (p *pipeline[Q, A]) deliver(h *pb.ResponseHeader, responses []A) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	if len(responses) > len(p.inFlight) {
		return false
	}

	p.batcher.load.sent.Add(-int64(len(responses))) // update the count first, because a woken caller may call State
	for i, a := range responses {
		k := p.inFlight[i]
		if k.last {
			p.batches--
		}
		if k.phase == batchedDone {
			p.abandoned--
			p.abandonedBytes -= k.cost
			k.late <- a
			continue
		}

		k.header = h
		k.response = a
		k.finish(nil)
	}

	p.served = true
	p.expected = len(p.queue) + len(responses)
	p.inFlight = slices.Delete(p.inFlight, 0, len(responses))
	p.resetIfWasteful()
	platform.Notify(p.wake)
	return true
}

// end fails all queued and in-flight calls with err.
func (p *pipeline[Q, A]) end(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.endLocked(err)
}

func (p *pipeline[Q, A]) endLocked(err error) {
	p.phase = pipelineClosed
	// A node that rejects the stream itself has executed none of its calls.
	streamRejected := !p.served && VerdictOf(context.Background(), err) == VerdictFinal
	p.batcher.load.sent.Add(-int64(len(p.inFlight)))
	p.batcher.load.queued.Add(-int64(len(p.queue)))
	for _, k := range slices.Concat(p.inFlight, p.queue) {
		switch {
		case k.phase == batchedDone:
		case streamRejected:
			k.finish(&streamError{err: err, isRejection: true})
		default:
			k.finish(&streamError{err: err, sent: k.phase == batchedSent})
		}
	}

	p.inFlight = nil
	p.queue = nil
	platform.Notify(p.wake)
}

// streamError reports why a batched or queued call got no response.
type streamError struct {
	err error
	// sent is set if the node may have received the call.
	sent bool
	// isRejection is set instead if the node has rejected the stream, and so has read none of its calls.
	isRejection bool
}

func (e *streamError) Error() string {
	switch {
	case e.isRejection:
		return e.err.Error()
	case e.sent:
		return fmt.Sprintf("no response: %s", e.err)
	default:
		return fmt.Sprintf("not sent: %s", e.err)
	}
}

func (e *streamError) Unwrap() error { return e.err }

// verdictForCall derives the verdict for one call from the verdict for its stream's error.
func (e *streamError) verdictForCall(stream Verdict) Verdict {
	if !e.sent {
		// Whatever happened to the stream, this call was not executed.
		switch stream {
		case VerdictAmbiguous:
			return VerdictRetry
		case VerdictAmbiguousElsewhere:
			return VerdictRetryElsewhere
		default:
			return stream
		}
	}

	// The stream's error may be about a different call, so this call may have been executed.
	switch stream {
	case VerdictRetryElsewhere:
		return VerdictAmbiguousElsewhere
	case VerdictRetry, VerdictExpired, VerdictFinal:
		return VerdictAmbiguous
	default:
		return stream
	}
}
