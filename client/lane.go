package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// Limits of one message, and of the number of messages without an answer. Calls that are issued after
// maxBatches messages wait, and are sent together.
const (
	maxBatchCalls = 1024
	maxBatchBytes = 1 << 20
	maxBatches    = 2
)

// lane sends calls Q of many callers to one node and returns their answers A. Calls that are issued while
// others are in flight are sent together, as one message of a stream. It repeats nothing. If the stream
// ends, all calls on it get its error, and the next call opens a new stream.
type lane[Q, A any] struct {
	p    *pool
	open func(ctx context.Context, reg *registration) (batchStream[Q, A], error)
	load *laneLoad
	mu   sync.Mutex
	cur  *laneStream[Q, A] // guarded by mu
}

// laneLoad counts the calls of one kind on all lanes of a client.
type laneLoad struct {
	queued, sent   atomic.Int64
	calls, batches prometheus.Counter
}

// batchStream is a stream of messages that each hold several calls or answers, the answers
// in the order of the calls.
type batchStream[Q, A any] interface {
	send([]Q) error
	receive() (*pb.ResponseHeader, []A, error)
	CloseSend() error
}

// laneCall is one call on a lane.
type laneCall[Q, A any] struct {
	msg  Q
	size int
	last bool // the last call of its message
	// done is closed when header, answer and err are set.
	done   chan struct{}
	header *pb.ResponseHeader
	answer A
	err    error
}

// laneStream is one stream of a lane. One goroutine sends on it and another receives, until it ends.
type laneStream[Q, A any] struct {
	n    *lane[Q, A]
	reg  *registration // the registration of all commands on the stream; nil for reads
	str  batchStream[Q, A]
	wake chan struct{} // signals the sender that something changed

	mu      sync.Mutex        // guards the rest
	queue   []*laneCall[Q, A] // not sent
	open    []*laneCall[Q, A] // sent, in order, without an answer
	batches int               // messages with open calls
	served  bool              // an answer came: the node did not refuse the stream as a whole
	retired bool              // the stream takes no more calls
	ended   bool
}

// do makes one call and waits for its answer. reg is the registration of a command, nil for a read. If the
// stream ends, the error is a *streamError.
func (n *lane[Q, A]) do(ctx context.Context, reg *registration, msg Q, size int) (*pb.ResponseHeader, A, error) {
	var none A
	k := &laneCall[Q, A]{msg: msg, size: size, done: make(chan struct{})}
	s, err := n.push(k, reg)
	if err != nil {
		return nil, none, err
	}
	select {
	case <-k.done:
		return k.header, k.answer, k.err
	case <-ctx.Done():
		// Not the cause of ctx: it may be the error of another call, and would be taken for an answer.
		return nil, none, &streamError{err: ctx.Err(), sent: !s.withdraw(k)} // k may be answered at the same time
	}
}

// push queues a call on the current stream, or on a new one.
func (n *lane[Q, A]) push(k *laneCall[Q, A], reg *registration) (*laneStream[Q, A], error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	s := n.cur
	if s != nil && s.reg == reg && s.add(k) {
		return s, nil
	}
	if s != nil {
		s.retire()
	}
	s = &laneStream[Q, A]{n: n, reg: reg, wake: make(chan struct{}, 1)}
	s.add(k) // before the stream runs, because it may end at once
	if !n.p.goFunc(s.run) {
		s.withdraw(k)
		return nil, &streamError{err: context.Cause(n.p.ctx)}
	}
	n.cur = s
	return s, nil
}

// add queues a call. It returns false if the stream takes no more calls.
func (s *laneStream[Q, A]) add(k *laneCall[Q, A]) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.retired {
		return false
	}
	s.queue = append(s.queue, k)
	s.n.load.queued.Add(1)
	s.signal()
	return true
}

func (s *laneStream[Q, A]) signal() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// retire makes the stream end once all calls on it are answered.
func (s *laneStream[Q, A]) retire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.retired = true
	s.signal()
}

// withdraw removes a call whose caller has left from the queue. It returns false if the call was sent.
func (s *laneStream[Q, A]) withdraw(k *laneCall[Q, A]) bool {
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

// run opens the stream and serves it until it ends.
func (s *laneStream[Q, A]) run() {
	ctx, cancel := context.WithCancel(s.n.p.ctx)
	defer cancel()
	str, err := s.n.open(ctx, s.reg)
	if err != nil {
		s.end(errorOf(err))
		return
	}
	s.str = str
	s.n.p.wg.Go(s.send)
	s.end(s.receive())
}

// send sends queued calls until the stream has ended, or is retired and has no more calls.
func (s *laneStream[Q, A]) send() {
	for {
		batch, over := s.take()
		switch {
		case over:
			_ = s.str.CloseSend()
			return
		case len(batch) == 0:
			<-s.wake
		default:
			s.n.load.batches.Inc()
			s.n.load.calls.Add(float64(len(batch)))
			_ = s.str.send(batch) // the receiver learns why it failed
		}
	}
}

// take moves the calls of one message from the queue to the open calls. over says that there will be no more
// messages.
func (s *laneStream[Q, A]) take() (batch []Q, over bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended || s.retired && len(s.queue)+len(s.open) == 0 {
		return nil, true
	}
	if len(s.queue) == 0 || s.batches == maxBatches {
		return nil, false
	}
	n, size := 0, 0
	for n < min(len(s.queue), maxBatchCalls) && (n == 0 || size+s.queue[n].size <= maxBatchBytes) {
		size += s.queue[n].size
		n++
	}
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
	return batch, false
}

// errStreamEnded says that a node ended a stream without a reason, as it does when it shuts down.
var errStreamEnded = &api.RPCError{Status: codes.Unavailable, Message: "the node ended the stream"}

// errAnswerOrder says that a node sent an answer that matches no call.
var errAnswerOrder = &catalog.Error{Code: catalog.ErrOutcomeUnknown, Message: "the node's answers are not those of the calls"}

// receive delivers answers until the stream ends, and returns why it ended.
func (s *laneStream[Q, A]) receive() error {
	for {
		h, answers, err := s.str.receive()
		if errors.Is(err, io.EOF) {
			return errStreamEnded
		} else if err != nil {
			return errorOf(err)
		}
		s.n.p.learnLeader(h.GetLeader())
		if !s.deliver(h, answers) {
			return errAnswerOrder
		}
	}
}

// deliver assigns answers to the oldest open calls.
func (s *laneStream[Q, A]) deliver(h *pb.ResponseHeader, answers []A) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(answers) > len(s.open) {
		return false
	}
	s.n.load.sent.Add(-int64(len(answers))) // before a caller can continue and read State
	for i, a := range answers {
		k := s.open[i]
		if k.last {
			s.batches--
		}
		k.header, k.answer = h, a
		close(k.done)
	}
	s.served = true
	s.open = slices.Delete(s.open, 0, len(answers))
	s.signal()
	return true
}

// end gives all calls on the stream its error as their answer.
func (s *laneStream[Q, A]) end(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.retired, s.ended = true, true
	final := !s.served && classify(context.Background(), err) == stepDone // the node refuses such streams
	s.n.load.sent.Add(-int64(len(s.open)))
	s.n.load.queued.Add(-int64(len(s.queue)))
	for i, k := range slices.Concat(s.open, s.queue) {
		if k.err = err; !final {
			k.err = &streamError{err: err, sent: i < len(s.open)}
		}
		close(k.done)
	}
	s.open, s.queue = nil, nil
	s.signal()
}

// streamError says why a call on a lane got no answer.
type streamError struct {
	err error
	// sent says that the node may have received the call.
	sent bool
}

func (e *streamError) Error() string {
	if e.sent {
		return fmt.Sprintf("no answer: %s", e.err)
	}
	return fmt.Sprintf("not sent: %s", e.err)
}

func (e *streamError) Unwrap() error { return e.err }

// step returns what a call does when its stream ended with an error of step s.
func (e *streamError) step(s step) step {
	switch {
	case !e.sent && s == stepUnclear:
		return stepAgain
	case !e.sent && s == stepBroken:
		return stepElsewhere
	case e.sent && s == stepElsewhere:
		return stepBroken
	case e.sent && (s == stepAgain || s == stepLost || s == stepDone):
		// The error that ended the stream was about another call: this one may have been executed.
		return stepUnclear
	}
	return s
}

// Two kinds of calls are batched: commands of Do, and linearizable reads of one object.
type (
	commandLane = lane[*pb.SequencedCommand, *pb.CommandOutcome]
	readLane    = lane[*pb.Read, *pb.ReadOutcome]
)

type commandStream struct {
	pb.Cluster_CommandsClient
	reg *registration
}

func (s commandStream) send(list []*pb.SequencedCommand) error {
	return s.Send(&pb.CommandsRequest{ClientId: uint64(s.reg.id), Ack: s.reg.watermark(), Commands: list})
}

func (s commandStream) receive() (*pb.ResponseHeader, []*pb.CommandOutcome, error) {
	m, err := s.Recv()
	return m.GetHeader(), m.GetOutcomes(), err
}

type readStream struct{ pb.Cluster_ReadsClient }

func (s readStream) send(list []*pb.Read) error { return s.Send(&pb.ReadsRequest{Reads: list}) }

func (s readStream) receive() (*pb.ResponseHeader, []*pb.ReadOutcome, error) {
	m, err := s.Recv()
	return m.GetHeader(), m.GetOutcomes(), err
}

// addLanes opens the lanes of a link, so that calls on it can be batched.
func (p *pool) addLanes(l *link) {
	node := pb.NewClusterClient(l.conn)
	l.commands = &commandLane{p: p, load: &p.commands, open: func(ctx context.Context, reg *registration) (batchStream[*pb.SequencedCommand, *pb.CommandOutcome], error) {
		s, err := node.Commands(ctx)
		return commandStream{s, reg}, err
	}}
	l.reads = &readLane{p: p, load: &p.reads, open: func(ctx context.Context, _ *registration) (batchStream[*pb.Read, *pb.ReadOutcome], error) {
		s, err := node.Reads(ctx)
		return readStream{s}, err
	}}
}

// batchedRead returns a read as a message of the read stream, or nil if it must be sent alone: because of
// its kind, size or consistency level, or because its caller gave call options or metadata.
func (c *Client) batchedRead(ctx context.Context, req proto.Message, size int, opts []grpc.CallOption) *pb.Read {
	if r, ok := req.(reader); !ok || !linearizable(r) || !c.cfg.batching || size > maxBatchBytes || c.traced(ctx) {
		return nil
	}
	for _, o := range opts {
		if _, ok := o.(grpc.StaticMethodCallOption); !ok { // generated stubs add this to every call
			return nil
		}
	}
	if _, more := metadata.FromOutgoingContext(ctx); more {
		return nil
	}
	switch r := req.(type) { // copied, because the caller may change req when its context ends, even while it is being sent
	case *pb.GetRequest:
		return &pb.Read{Read: &pb.Read_Get{Get: proto.CloneOf(r)}}
	case *pb.GetDatabaseRequest:
		return &pb.Read{Read: &pb.Read_Database{Database: proto.CloneOf(r)}}
	case *pb.GetTableRequest:
		return &pb.Read{Read: &pb.Read_Table{Table: proto.CloneOf(r)}}
	case *pb.GetPartitionRequest:
		return &pb.Read{Read: &pb.Read_Partition{Partition: proto.CloneOf(r)}}
	case *pb.GetLayoutRequest:
		return &pb.Read{Read: &pb.Read_Layout{Layout: proto.CloneOf(r)}}
	}
	return nil
}

// readTogether returns an attempt of a batched read.
func (c *Client) readTogether(m *pb.Read, size int, reply proto.Message) func(context.Context, *link) error {
	return func(ctx context.Context, l *link) error {
		h, out, err := l.reads.do(ctx, nil, m, size)
		if err != nil {
			return err
		}
		return fill(reply, h, out)
	}
}

// errWrongAnswer says that the answer to a read is of another kind than the read.
var errWrongAnswer = &catalog.Error{Code: catalog.ErrUnavailable, Message: "the answer is of another kind than the read"}

// fill copies an outcome into the reply of a call. It sets the fields one by one, because reflection would
// take a fifth of the time that this package needs for a read.
func fill(reply proto.Message, h *pb.ResponseHeader, o *pb.ReadOutcome) error {
	proto.Reset(reply)
	switch to := reply.(type) {
	case *pb.GetResponse:
		if from := o.GetGet(); from != nil {
			to.Header, to.KeyValue = h, from.GetKeyValue()
			return nil
		}
	case *pb.DatabaseResponse:
		if from := o.GetDatabase(); from != nil {
			to.Header, to.Database = h, from.GetDatabase()
			return nil
		}
	case *pb.TableResponse:
		if from := o.GetTable(); from != nil {
			to.Header, to.Table = h, from.GetTable()
			return nil
		}
	case *pb.PartitionResponse:
		if from := o.GetPartition(); from != nil {
			to.Header, to.Table, to.Partition = h, from.GetTable(), from.GetPartition()
			return nil
		}
	case *pb.GetLayoutResponse:
		if from := o.GetLayout(); from != nil {
			to.Header, to.Table, to.Partitions, to.Servers, to.PastPartitions = h, from.GetTable(), from.GetPartitions(), from.GetServers(), from.GetPastPartitions()
			return nil
		}
	}
	if o.GetError() != nil {
		return api.ErrorFromProto(o.GetError())
	}
	return errWrongAnswer
}
