package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// Limits on the size of a batch and on the number of batches in flight. While the limit is
// reached, new calls are queued and later sent together.
const (
	maxBatchCalls = 1024
	maxBatchBytes = 1 << 20
	maxBatches    = 2
	// maxPipelined replaces maxBatches for commands, because the leader decides which of them share a sync.
	maxPipelined = 64
	// efficientBatch is the number of calls at which the fixed cost of a batch (a round trip, and a
	// log sync on every node) no longer dominates. Smaller batches are merged, and larger ones are
	// divided, so that the node executes one batch while the callers process the responses to another.
	efficientBatch = 64
)

// batcher multiplexes requests (type Q) and responses (type A) on a stream to one node. Requests
// that are issued while others are in flight are sent together in one message. A batcher does not
// retry. If the stream fails, all calls on it fail with the stream's error, and the next call opens
// a new stream.
type batcher[Q, A any] struct {
	p    *pool
	open func(ctx context.Context, reg *registration) (batchStream[Q, A], error)
	load *batchLoad
	// The pipelined flag is set if the node executes a stream's batches concurrently.
	pipelined bool
	mu        sync.Mutex
	cur       *pipeline[Q, A] // protected by mu
}

// batchLoad counts a client's batched calls across all nodes. A client has one batchLoad for
// commands and one for reads.
type batchLoad struct {
	queued, sent   atomic.Int64
	calls, batches prometheus.Counter
}

// batchStream is a stream whose messages each contain several requests or responses. Responses
// arrive in request order.
type batchStream[Q, A any] interface {
	send(list []Q, size int) error // size is the total size of the requests in bytes
	receive() (*pb.ResponseHeader, []A, error)
	CloseSend() error
}

// batchedCall is one call in a batcher.
type batchedCall[Q, A any] struct {
	msg  Q
	size int
	last bool // set if this is the last call in its batch
	// done is closed once header, response and err are set.
	done     chan struct{}
	header   *pb.ResponseHeader
	response A
	err      error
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
	n    *batcher[Q, A]
	reg  *registration // shared by all commands on the stream, or nil on a read stream
	str  batchStream[Q, A]
	wake chan struct{} // signals the sender that something changed

	mu      sync.Mutex           // protects the fields below
	queue   []*batchedCall[Q, A] // not yet sent
	open    []*batchedCall[Q, A] // sent and awaiting a response, in order
	batches int                  // messages in flight
	served  bool                 // set by the first response, which shows that the node accepted the stream
	phase   pipelinePhase
	// expected is the length that the queue will have if every caller that received one of the latest
	// responses calls again.
	expected int
}

// do sends one request and waits for its response. For a command, reg is the client's registration;
// for a read, it is nil. If the stream fails, the error is a *streamError.
func (n *batcher[Q, A]) do(ctx context.Context, reg *registration, msg Q, size int) (*pb.ResponseHeader, A, error) {
	var none A
	k := &batchedCall[Q, A]{msg: msg, size: size, done: make(chan struct{})}
	s, err := n.push(k, reg)
	if err != nil {
		return nil, none, err
	}

	select {
	case <-k.done:
		return k.header, k.response, k.err
	case <-ctx.Done():
		withdrawn := s.withdraw(k) // the call may complete concurrently
		// Do not use context.Cause. The cause may be another call's error, which would be mistaken
		// for the response to this call.
		return nil, none, &streamError{err: ctx.Err(), sent: !withdrawn}
	}
}

// window returns the maximum number of batches in flight.
func (n *batcher[Q, A]) window() int {
	if n.pipelined {
		return maxPipelined
	}
	return maxBatches
}

// push queues a call on the current stream, or on a new one.
func (n *batcher[Q, A]) push(k *batchedCall[Q, A], reg *registration) (*pipeline[Q, A], error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	s := n.cur
	if s != nil && s.reg == reg {
		if added := s.add(k); added {
			return s, nil
		}
	}
	if s != nil {
		s.retire()
	}

	s = &pipeline[Q, A]{n: n, reg: reg, wake: make(chan struct{}, 1)}
	s.add(k) // queue the call before starting the stream, which may fail immediately
	if started := n.p.goFunc(s.run); !started {
		s.withdraw(k)
		return nil, &streamError{err: context.Cause(n.p.ctx)}
	}

	n.cur = s
	return s, nil
}

// add queues a call. It returns false if the stream is retired.
func (s *pipeline[Q, A]) add(k *batchedCall[Q, A]) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.phase != pipelineAccepting {
		return false
	}
	s.queue = append(s.queue, k)
	s.n.load.queued.Add(1)
	notify(s.wake)
	return true
}

// retire stops accepting calls, and closes the stream once all its calls have completed.
func (s *pipeline[Q, A]) retire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.phase = max(s.phase, pipelineRetired)
	notify(s.wake)
}

// withdraw removes an abandoned call from the queue. It returns false if the call was already sent.
func (s *pipeline[Q, A]) withdraw(k *batchedCall[Q, A]) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.Index(s.queue, k)
	if i < 0 {
		return false
	}
	s.queue = slices.Delete(s.queue, i, i+1)
	s.n.load.queued.Add(-1)
	return true
}

// run opens the stream and serves it until it closes.
func (s *pipeline[Q, A]) run() {
	ctx, cancel := context.WithCancel(s.n.p.ctx)
	defer cancel()
	str, err := s.n.open(ctx, s.reg)
	if err != nil {
		s.end(errorOf(err))
		return
	}
	s.str = str

	s.n.p.wg.Go(s.send)
	err = s.receive()
	s.end(err)
}

// send sends queued calls to the node. It returns when the stream fails, or when the stream is
// retired and no calls remain.
func (s *pipeline[Q, A]) send() {
	for {
		s.gather()
		batch, size, finished := s.take()
		switch {
		case finished:
			_ = s.str.CloseSend()
			return
		case len(batch) == 0:
			<-s.wake
		default:
			s.n.load.batches.Inc()
			s.n.load.calls.Add(float64(len(batch)))
			_ = s.str.send(batch, size) // the receiving goroutine reports the error
		}
	}
}

// gather yields the processor while the callers that were just woken keep queuing new calls.
// Otherwise, the first of them would be sent alone. It never waits for a caller that is not
// runnable.
func (s *pipeline[Q, A]) gather() {
	previous := 0
	for {
		s.mu.Lock()
		queued := len(s.queue)
		allReturned := queued >= s.expected
		windowFull := s.batches == s.n.window()
		s.mu.Unlock()

		if queued == previous || allReturned || windowFull {
			return
		}
		previous = queued
		runtime.Gosched()
	}
}

// hasBatchReady reports whether the queued calls should be sent now. The caller must hold mu.
func (s *pipeline[Q, A]) hasBatchReady() bool {
	if len(s.queue) == 0 || s.batches == s.n.window() {
		return false
	}
	if s.n.pipelined {
		return true
	}
	// The node is still busy with the calls in flight, so a small batch can wait and grow.
	return len(s.queue) >= min(len(s.open), efficientBatch/2)
}

// measureBatch returns the number and total size of the queued calls that form the next batch. The
// caller must hold mu.
func (s *pipeline[Q, A]) measureBatch() (count, size int) {
	limit := min(len(s.queue), maxBatchCalls)
	share := (len(s.queue) + len(s.open) + 1) / maxBatches
	if share >= efficientBatch {
		limit = min(limit, share)
	}

	for _, queued := range s.queue[:limit] {
		if count > 0 && size+queued.size > maxBatchBytes {
			break
		}
		size += queued.size
		count++
	}
	return count, size
}

// take moves the next batch of calls from the queue to the in-flight list, and returns their
// requests and total size. It returns finished=true if there will be no more batches.
func (s *pipeline[Q, A]) take() (batch []Q, size int, finished bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	drained := s.phase == pipelineRetired && len(s.queue) == 0 && len(s.open) == 0
	if drained || s.phase == pipelineClosed {
		return nil, 0, true
	}
	if !s.hasBatchReady() {
		return nil, 0, false
	}

	n, size := s.measureBatch()
	batch = make([]Q, n)
	for i, k := range s.queue[:n] {
		batch[i] = k.msg
	}

	s.queue[n-1].last = true
	s.batches++
	s.open = append(s.open, s.queue[:n]...)
	s.queue = slices.Delete(s.queue, 0, n)
	s.n.load.queued.Add(-int64(n))
	s.n.load.sent.Add(int64(n))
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
func (s *pipeline[Q, A]) receive() error {
	for {
		h, responses, err := s.str.receive()
		if errors.Is(err, io.EOF) {
			return errStreamClosed
		}
		if err != nil {
			return errorOf(err)
		}

		s.n.p.learnLeader(h.GetLeader())
		if matched := s.deliver(h, responses); !matched {
			return errResponseOrder
		}
	}
}

// deliver assigns responses to the oldest in-flight calls. It returns false if there are too many
// responses.
func (s *pipeline[Q, A]) deliver(h *pb.ResponseHeader, responses []A) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	if len(responses) > len(s.open) {
		return false
	}

	s.n.load.sent.Add(-int64(len(responses))) // update the count first, because a woken caller may call State
	for i, a := range responses {
		k := s.open[i]
		if k.last {
			s.batches--
		}
		k.header = h
		k.response = a
		close(k.done)
	}

	s.served = true
	s.expected = len(s.queue) + len(responses)
	s.open = slices.Delete(s.open, 0, len(responses))
	notify(s.wake)
	return true
}

// end fails all queued and in-flight calls with err.
func (s *pipeline[Q, A]) end(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.phase = pipelineClosed
	// A node that rejects the stream itself has executed none of its calls.
	streamRejected := !s.served && classify(context.Background(), err) == verdictFinal
	s.n.load.sent.Add(-int64(len(s.open)))
	s.n.load.queued.Add(-int64(len(s.queue)))
	for i, k := range slices.Concat(s.open, s.queue) {
		k.err = err
		if !streamRejected {
			k.err = &streamError{err: err, sent: i < len(s.open)}
		}
		close(k.done)
	}

	s.open = nil
	s.queue = nil
	notify(s.wake)
}

// streamError reports why a batched call got no response.
type streamError struct {
	err error
	// sent is set if the node may have received the call.
	sent bool
}

func (e *streamError) Error() string {
	if e.sent {
		return fmt.Sprintf("no response: %s", e.err)
	}
	return fmt.Sprintf("not sent: %s", e.err)
}

func (e *streamError) Unwrap() error { return e.err }

// verdictForCall derives the verdict for one call from the verdict for its stream's error.
func (e *streamError) verdictForCall(stream verdict) verdict {
	if !e.sent {
		// Whatever happened to the stream, this call was not executed.
		switch stream {
		case verdictAmbiguous:
			return verdictRetry
		case verdictAmbiguousElsewhere:
			return verdictRetryElsewhere
		default:
			return stream
		}
	}

	// The stream's error may be about a different call, so this call may have been executed.
	switch stream {
	case verdictRetryElsewhere:
		return verdictAmbiguousElsewhere
	case verdictRetry, verdictExpired, verdictFinal:
		return verdictAmbiguous
	default:
		return stream
	}
}
