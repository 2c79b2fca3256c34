package rpc

import (
	"context"
	"errors"
	"io"
	"runtime"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/server"
)

const (
	// maxWatchControls limits the number of controls in a message.
	maxWatchControls = 128
	// maxWatchCredit limits the credit of a watch, so that the credit cannot overflow.
	maxWatchCredit = 1 << 40
)

// coalescedBytes is the size at which a WatchesResponse accepts no more outputs.
var coalescedBytes = knob.New("rpc.coalescedBytes", 64<<10, 1)

// watchMux serves one Watches stream. Each watch on it is a separate call, which passes through the
// same admission, interceptor and handler as a Watch call. The mux only replaces the transport.
type watchMux struct {
	service *watchService
	stream  grpc.ServerStream
	call    *Call
	wake    chan struct{} // signals the sender that the queue is not empty

	mu      sync.Mutex             // protects the fields below, and the flow control of each watch
	watches map[uint64]*muxedWatch // the open watches
	// The queue holds at most one response per watch, followed by the watch's last output. Each
	// output is charged to the memory budget until it has been passed to gRPC. From then on, the
	// stream is charged for it.
	queue   []watchOutput
	sending bool // true while a goroutine is sending on the stream
	stopped bool // set once the queue is no longer served
}

// watchOutput is a queued pb.WatchOutput.
type watchOutput struct {
	id uint64
	// body is the encoded WatchResponse. If last is true, it contains the other fields of the
	// pb.WatchOutput instead.
	body      server.Frame
	last      bool // the output closes the watch
	exhausted bool // the response has used up the watch's credit
	// done is called once the output has been sent or discarded.
	done func(size int)
}

// watchService adds multiplexing to the Watch handler.
type watchService struct {
	pb.WatchServer
	*Server
}

// Watches implements pb.WatchServer.
func (s *watchService) Watches(stream grpc.BidiStreamingServer[pb.WatchesRequest, pb.WatchesResponse]) error {
	// The stream's context is canceled when the stream closes, which cancels the watches.
	ctx := stream.Context()
	m := &watchMux{
		service: s, stream: stream, call: callOf(ctx), wake: make(chan struct{}, 1), watches: map[uint64]*muxedWatch{},
	}
	defer m.stop()

	received := make(chan error, 1)
	s.group.Go(func() { received <- s.handlers.Recovering(m.call.Method, m.receive) })
	for {
		select {
		case <-m.wake:
			if err := m.flush(); err != nil {
				return err
			}
		case err := <-received:
			return err
		case <-ctx.Done(): // the receiving goroutine may be waiting for the queue
			return ctx.Err()
		case <-s.handlers.Stopping().Done():
			return server.ClosingError()
		}
	}
}

// receive applies the client's controls. It returns nil if the client closed the stream.
func (m *watchMux) receive() error {
	for {
		r := &pb.WatchesRequest{}
		in := server.Batch{Message: r, Items: "controls", Limit: maxWatchControls}
		err := m.stream.RecvMsg(&in)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}

		// A rejected watch has no reservation, so its error is covered by the charge for this
		// message. Waiting for the errors to be sent applies backpressure to a client that does not
		// read them.
		var rejections sync.WaitGroup
		for i, c := range r.GetControls() {
			if err := m.control(c, in.Failed[i], &rejections); err != nil {
				return err
			}
		}

		rejections.Wait()
		m.call.memory.Shrink(in.Charged)
	}
}

// control applies one control. If the control could not be decoded, failed is the reason. An error
// closes the stream.
func (m *watchMux) control(c *pb.WatchControl, failed error, rejections *sync.WaitGroup) error {
	m.mu.Lock()
	w := m.watches[c.GetId()]
	m.mu.Unlock()

	// A control that could not be decoded is treated as the start of a watch, and rejected.
	starts := c.GetStart() != nil || failed != nil
	switch {
	case starts && w != nil:
		return server.Reject(catalog.ErrInvalidArgument, "watch ID %d is already in use on this stream", c.GetId())
	case failed != nil:
		m.reject(c.GetId(), failed, rejections)
		return nil
	case starts:
		var err error
		w, err = m.start(c.GetId(), c.GetStart())
		if err != nil {
			m.reject(c.GetId(), err, rejections)
			return nil
		}
	case w == nil: // the watch may have closed while the control was in flight
		return nil
	}
	if c.GetCancel() {
		w.cancel()
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	w.credit = min(w.credit+int64(c.GetCredit()), maxWatchCredit)
	w.resume()
	return nil
}

// reject closes a watch that has not started. It adds to rejections until the error has left the queue.
func (m *watchMux) reject(id uint64, cause error, rejections *sync.WaitGroup) {
	err := m.service.handlers.StatusError(cause)
	m.service.metrics.count(pb.Watch_Watch_FullMethodName, err)
	rejections.Add(1)
	m.close(id, err, func(int) { rejections.Done() })
}

// start admits a watch as Server.tap would, and starts serving it.
func (m *watchMux) start(id uint64, r *pb.WatchRequest) (*muxedWatch, error) {
	request, err := proto.Marshal(r)
	if err != nil {
		return nil, err
	}

	const method = pb.Watch_Watch_FullMethodName
	c := m.service.newCall(m.call.Caller, method)
	c.conn = m.call.conn
	size := int64(len(request))
	if err := m.service.admit(c, c.conn.socket, c.conn.anonymous, streamBytes+size, admission.Low); err != nil {
		return nil, err
	}

	c.holders.Store(1)
	c.in.charged.Store(size)
	w := &muxedWatch{ServerStream: m.stream, mux: m, id: id, call: c, request: request, ready: make(chan struct{}, 1)}
	w.ctx, w.cancel = context.WithCancel(server.WithCall(m.stream.Context(), &c.Call))
	w.onSent = w.releaseSent
	m.mu.Lock()
	m.watches[id] = w
	m.mu.Unlock()

	m.service.group.Go(func() {
		defer w.cancel()
		err := m.service.interceptStream(
			m.service,
			w,
			&grpc.StreamServerInfo{FullMethod: method, IsServerStream: true},
			serveWatch,
		)
		m.close(id, err, func(int) { c.release() })
	})
	return w, nil
}

// serveWatch is the grpc.StreamHandler of a multiplexed watch.
func serveWatch(srv any, stream grpc.ServerStream) error {
	r := &pb.WatchRequest{}
	if err := stream.RecvMsg(r); err != nil {
		return err
	}
	return srv.(pb.WatchServer).Watch(r,
		&grpc.GenericServerStream[pb.WatchRequest, pb.WatchResponse]{ServerStream: stream})
}

// close queues the last output of a watch. The cause is nil or a gRPC status error.
func (m *watchMux) close(id uint64, cause error, done func(int)) {
	last := &pb.WatchOutput{Closed: true}
	if cause != nil {
		last.Error = api.ErrorToProto(api.ErrorFromStatus(status.Convert(cause)))
	}

	body, err := encode(last)
	if err != nil { // the message is not valid UTF-8
		last.Error.Message = ""
		body, _ = encode(last) // the other fields are always valid
	}

	m.mu.Lock()
	delete(m.watches, id)
	stopped := m.stopped
	if !stopped {
		m.queue = append(m.queue, watchOutput{id: id, body: body, last: true, done: done})
	}
	m.mu.Unlock()
	if stopped {
		done(0)
	}
	notify(m.wake)
}

// flush sends the queued outputs.
func (m *watchMux) flush() (err error) {
	m.mu.Lock()
	if len(m.queue) < len(m.watches) {
		// An event wakes many watches at once. Let the others run, so that they share the message.
		m.mu.Unlock()
		runtime.Gosched()
		m.mu.Lock()
	}
	if m.sending || m.stopped { // a goroutine that is sending signals wake when it has finished
		m.mu.Unlock()
		return nil
	}

	queue := m.queue
	m.queue = nil
	m.sending = true
	m.mu.Unlock()
	return m.send(queue)
}

// send sends outputs. The caller must have set m.sending, and send clears it.
func (m *watchMux) send(outputs []watchOutput) (err error) {
	for len(outputs) > 0 {
		message, n := coalesce(outputs)
		if err == nil { // after a failure, the remaining outputs are only released
			err = m.stream.SendMsg(message)
		}
		for _, o := range outputs[:n] {
			o.done(o.body.Size())
		}
		clear(outputs[:n]) // drop the references, because these outputs are no longer charged
		outputs = outputs[n:]
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	m.sending = false
	if err != nil {
		m.stopped = true // a later output would follow a gap
		m.call.Abort(err)
	} else if len(m.queue) > 0 {
		notify(m.wake)
	}
	return err
}

// stop discards the queue and all later outputs.
func (m *watchMux) stop() {
	m.mu.Lock()
	queue := m.queue
	m.queue = nil
	m.stopped = true
	m.mu.Unlock()
	for _, o := range queue {
		o.done(o.body.Size())
	}
}

// Field numbers of WatchesResponse and WatchOutput.
const (
	outputsField   = 1
	idField        = 1
	exhaustedField = 2
	responseField  = 3
)

// coalesce encodes as many leading outputs as fit in one WatchesResponse, and returns their number.
// It does not copy large bodies, which other watches may share. It copies small ones, because gRPC
// would otherwise keep more memory for the references than the message is charged for.
func coalesce(outputs []watchOutput) (message server.Frame, n int) {
	var head [maxHeadBytes]byte
	copied := 0
	for total := 0; n < len(outputs) && total < coalescedBytes.Get(); n++ {
		size := outputs[n].body.Size()
		headSize := len(outputs[n].appendHead(head[:0]))
		total += headSize + size
		copied += headSize
		if size <= smallResponse {
			copied += size
		}
	}

	buf := make([]byte, 0, copied)
	for _, o := range outputs[:n] {
		buf = o.appendHead(buf)
		if o.body.Size() > smallResponse {
			message = append(message, mem.SliceBuffer(buf))
			message = append(message, o.body...)
			buf = buf[len(buf):]
			continue
		}
		for _, piece := range o.body {
			buf = append(buf, piece.ReadOnlyData()...)
		}
	}

	if len(buf) > 0 {
		message = append(message, mem.SliceBuffer(buf))
	}
	return message, n
}

// maxHeadBytes is an upper limit on what appendHead appends.
const maxHeadBytes = 40

// appendHead appends the part of an element of WatchesResponse.outputs that precedes the body.
func (o *watchOutput) appendHead(b []byte) []byte {
	var buf [maxHeadBytes]byte
	size := o.body.Size()
	fields := protowire.AppendVarint(protowire.AppendTag(buf[:0], idField, protowire.VarintType), o.id)
	if o.exhausted {
		fields = protowire.AppendVarint(protowire.AppendTag(fields, exhaustedField, protowire.VarintType), 1)
	}
	if !o.last {
		fields = protowire.AppendVarint(protowire.AppendTag(fields, responseField, protowire.BytesType), uint64(size))
	}
	b = protowire.AppendVarint(protowire.AppendTag(b, outputsField, protowire.BytesType), uint64(len(fields)+size))
	return append(b, fields...)
}

// muxedWatch is the transport of one watch on a Watches stream.
type muxedWatch struct {
	grpc.ServerStream // the shared stream
	mux               *watchMux
	id                uint64
	call              *Call
	ctx               context.Context // a stream lives as long as its context
	cancel            context.CancelFunc
	request           []byte        // the encoded WatchRequest, until it is received
	ready             chan struct{} // signals SendMsg that credit or queued has changed
	onSent            func(int)     // releaseSent, bound once

	// These fields are protected by mux.mu.
	credit  int64
	queued  bool // true while a response is in the queue
	waiting bool // true while SendMsg is blocked
}

// Context implements grpc.ServerStream.
func (w *muxedWatch) Context() context.Context { return w.ctx }

// RecvMsg implements grpc.ServerStream. Its argument must be an *Undecoded.
func (w *muxedWatch) RecvMsg(into any) error {
	*into.(*Undecoded) = w.request
	w.request = nil
	return nil
}

// SendMsg implements grpc.ServerStream. Its argument must be a server.Frame. It blocks until the watch has
// credit and its previous response has left the queue. The second condition limits the server's
// memory if a client grants credit but does not read the stream.
func (w *muxedWatch) SendMsg(message any) error {
	m := w.mux
	body := message.(server.Frame)
	for {
		m.mu.Lock()
		switch {
		case m.stopped || m.watches[w.id] != w: // nothing may follow the last output
			m.mu.Unlock()
			return context.Canceled
		case w.credit > 0 && !w.queued:
			w.credit -= int64(body.Size())
			w.queued = true
			o := watchOutput{id: w.id, body: body, exhausted: w.credit <= 0, done: w.onSent}

			// If there is nothing to coalesce, send directly to avoid the handoff to the sending
			// goroutine. Canceling the watch cannot interrupt a direct send, so a watch that pins a
			// state in memory must use the queue.
			nothingToCoalesce := len(m.watches) == 1 && len(m.queue) == 0 && !m.sending
			if nothingToCoalesce && w.call.pinned.Load() == nil {
				m.sending = true
				m.mu.Unlock()
				return m.send([]watchOutput{o})
			}

			m.queue = append(m.queue, o)
			m.mu.Unlock()
			notify(m.wake)
			return nil
		}

		w.waiting = true
		m.mu.Unlock()
		select {
		case <-w.ready:
		case <-w.ctx.Done():
			return w.ctx.Err()
		}
	}
}

// releaseSent releases the charge for a response that has left the queue.
func (w *muxedWatch) releaseSent(size int) {
	charge := w.call.out.takeCharge(int64(size) + prefixBytes)
	w.call.memory.Shrink(charge)

	w.mux.mu.Lock()
	defer w.mux.mu.Unlock()
	w.queued = false
	w.resume()
}

// resume wakes SendMsg if it is blocked. The caller must hold mux.mu.
func (w *muxedWatch) resume() {
	if w.waiting {
		w.waiting = false
		notify(w.ready)
	}
}

// notify signals a channel that has a capacity of one. It does not block.
func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
