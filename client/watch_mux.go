package client

import (
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"sync"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/base/knob"
)

var (
	// A watch's window is the number of bytes that the node may send ahead of the watch's reader.
	// It starts small, because a client may have thousands of unread watches. It doubles whenever
	// the reader has to wait because of the window, as happens on a link with high latency.
	minWatchWindow = knob.New("client.minWatchWindow", 64<<10, 2)
	maxWatchWindow = knob.New("client.maxWatchWindow", 4<<20, 4<<10)
	// maxDirectBytes is the size of the largest response that the receiving goroutine decodes
	// itself.
	maxDirectBytes = knob.New("client.maxDirectBytes", 2<<10, 1)
	// maxWatchControls must not exceed the node's limit on the number of controls in a message.
	maxWatchControls = knob.New("client.maxWatchControls", 128, 1)
	// maxSharedWatchBytes is the size of the largest request that may share a stream. A message
	// that is too large would close the stream for all watches.
	maxSharedWatchBytes = knob.New("client.maxSharedWatchBytes", 4<<10, 1)
)

// sharedWatches holds the stream that the watches on one link share.
type sharedWatches struct {
	mu      sync.Mutex
	current *watchMux // protected by mu
}

// openWatch starts a watch on a link. The caller must call serve on the result.
func (c *Client) openWatch(ctx context.Context, l *link, req *pb.WatchRequest) (*muxedWatch, error) {
	// Metadata and traces apply to a whole stream, so a watch that has either needs its own stream.
	_, hasMetadata := metadata.FromOutgoingContext(ctx)
	if hasMetadata || c.isTraced(ctx) || proto.Size(req) > maxSharedWatchBytes.Get() {
		return c.startWatchMux(ctx, l, req)
	}

	l.watches.mu.Lock()
	defer l.watches.mu.Unlock()

	if m := l.watches.current; m != nil {
		if w := m.add(req); w != nil {
			return w, nil
		}
	}

	w, err := c.startWatchMux(c.pool.ctx, l, req)
	if err != nil {
		return nil, err
	}
	l.watches.current = w.mux
	return w, nil
}

// startWatchMux opens a stream that lives as long as ctx, and returns the stream's first watch.
func (c *Client) startWatchMux(ctx context.Context, l *link, req *pb.WatchRequest) (*muxedWatch, error) {
	m := newWatchMux()
	w := m.add(req) // add the watch before opening the stream, which may fail immediately
	started := c.pool.goFunc(func() {
		err := m.run(ctx, l)
		m.end(err)
	})
	if !started {
		return nil, c.closeReason()
	}
	return w, nil
}

// watchMux multiplexes watches on one stream. It does not retry. If the stream fails, all its
// watches fail with the stream's error. The receiving goroutine never waits for a watch, because
// flow control limits what each watch has to buffer.
type watchMux struct {
	wake chan struct{} // signals the sender that there are controls

	mu       sync.Mutex                  // protects the fields below, and the inbox of each watch
	watches  map[uint64]*muxedWatch      // nil once the stream has failed
	controls map[uint64]*pb.WatchControl // not yet sent
	lastID   uint64
}

func newWatchMux() *watchMux {
	return &watchMux{
		wake: make(chan struct{}, 1), watches: map[uint64]*muxedWatch{}, controls: map[uint64]*pb.WatchControl{},
	}
}

// add starts a watch. It returns nil if the stream has failed.
func (m *watchMux) add(req *pb.WatchRequest) *muxedWatch {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.watches == nil {
		return nil
	}
	m.lastID++
	w := &muxedWatch{mux: m, id: m.lastID, ready: make(chan struct{}, 1), window: minWatchWindow.Get()}
	m.watches[w.id] = w
	c := m.control(w.id)
	c.Start = req
	c.Credit = uint32(w.window)
	return w
}

// control returns the next control to be sent for a watch. The caller must hold mu.
func (m *watchMux) control(id uint64) *pb.WatchControl {
	if m.controls[id] == nil {
		m.controls[id] = &pb.WatchControl{Id: id}
		notify(m.wake)
	}
	return m.controls[id]
}

// run opens the stream and serves it. It returns the reason why the stream closed.
func (m *watchMux) run(ctx context.Context, l *link) error {
	var sender sync.WaitGroup
	defer sender.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	s, err := pb.NewWatchClient(l.conn).Watches(ctx)
	if err != nil {
		return errorOf(err)
	}

	sender.Go(func() { m.send(ctx, s) })
	for {
		r, err := s.Recv()
		if errors.Is(err, io.EOF) {
			return errStreamClosed
		}
		if err != nil {
			return errorOf(err)
		}
		m.dispatch(r.GetOutputs())
	}
}

// send sends controls until ctx is done.
func (m *watchMux) send(ctx context.Context, s pb.Watch_WatchesClient) {
	for {
		select {
		case <-m.wake:
		case <-ctx.Done():
			return
		}
		m.mu.Lock()
		controls := slices.Collect(maps.Values(m.controls))
		clear(m.controls)
		m.mu.Unlock()
		for part := range slices.Chunk(controls, maxWatchControls.Get()) {
			_ = s.Send(&pb.WatchesRequest{Controls: part}) // the receiving goroutine reports the error
		}
	}
}

// dispatch passes outputs to their watches.
func (m *watchMux) dispatch(outputs []*pb.WatchOutput) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, o := range outputs {
		w := m.watches[o.GetId()]
		if w == nil {
			continue // the watch was canceled
		}

		switch {
		case o.GetError() != nil:
			w.end(api.ErrorFromProto(o.GetError()))
		case o.GetClosed():
			w.end(io.EOF)
		default:
			w.receive(o)
		}
	}
}

// end fails all watches with err.
func (m *watchMux) end(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, w := range m.watches {
		w.end(err)
	}
	m.watches = nil
}

// watchSink receives the responses of one watch.
type watchSink interface {
	// deliver processes a response and its nested responses. An error stops the watch.
	deliver(*pb.WatchResponse) error
	// room returns the number of responses that deliver can process quickly and without blocking.
	room() int
}

// muxedWatch is one watch on a watchMux.
type muxedWatch struct {
	mux   *watchMux
	id    uint64
	ready chan struct{} // signals serve that inbox or err has changed

	// These fields are protected by mux.mu.
	inbox []*pb.WatchOutput
	err   error // why the watch was closed; reported after the inbox is drained
	// idleSink is set while serve waits for an empty inbox to fill. During that time, the
	// holder of mux.mu may use the sink.
	idleSink  watchSink
	window    int
	consumed  int  // bytes that were read but not yet returned to the node as credit
	exhausted bool // true if the last response used up the credit
}

// serve passes the watch's responses to sink, one at a time, until the watch is closed or ctx is
// done. It returns io.EOF if the node closed the watch without an error.
func (w *muxedWatch) serve(ctx context.Context, sink watchSink) error {
	defer func() {
		w.mux.mu.Lock()
		defer w.mux.mu.Unlock()
		w.cancel(context.Canceled)
	}()

	for ctx.Err() == nil {
		o, err := w.take(sink)
		if err != nil {
			return err
		}
		if o == nil {
			select {
			case <-w.ready:
			case <-ctx.Done():
			}
			continue
		}

		r := &pb.WatchResponse{}
		if err := proto.Unmarshal(o.GetResponse(), r); err != nil {
			return err
		}
		if err := sink.deliver(r); err != nil {
			return err
		}
	}
	return errorOf(ctx.Err())
}

// take removes the next output from the inbox. If there is none, it marks the watch as idle.
func (w *muxedWatch) take(sink watchSink) (*pb.WatchOutput, error) {
	w.mux.mu.Lock()
	defer w.mux.mu.Unlock()

	if len(w.inbox) > 0 {
		o := w.inbox[0]
		w.inbox[0] = nil
		w.inbox = w.inbox[1:]
		w.consume(o)
		return o, nil
	}
	if w.exhausted && w.window < maxWatchWindow.Get() {
		w.grant(w.window)
		w.window *= 2
	}

	w.idleSink = sink
	w.exhausted = false
	return nil, w.err
}

// receive delivers an output, or queues it for the watch's goroutine. The caller must hold mux.mu.
func (w *muxedWatch) receive(o *pb.WatchOutput) {
	if delivered := w.deliverDirectly(o); delivered {
		return
	}
	w.inbox = append(w.inbox, o)
	w.idleSink = nil
	notify(w.ready)
}

// deliverDirectly delivers an output without waking the watch's goroutine, if it can do so without
// delaying other watches. It reports whether it did. The caller must hold mux.mu.
func (w *muxedWatch) deliverDirectly(o *pb.WatchOutput) bool {
	if w.idleSink == nil || o.GetExhausted() || len(o.GetResponse()) > maxDirectBytes.Get() {
		return false
	}
	r := &pb.WatchResponse{}
	if err := proto.Unmarshal(o.GetResponse(), r); err != nil {
		return false // serve reports the error
	}
	if 1+len(r.GetMore()) > w.idleSink.room() {
		return false
	}
	w.consume(o)
	if err := w.idleSink.deliver(r); err != nil {
		w.cancel(err)
	}
	return true
}

// consume returns credit to the node once half of the window has been read. The caller must hold
// mux.mu.
func (w *muxedWatch) consume(o *pb.WatchOutput) {
	w.exhausted = o.GetExhausted()
	w.consumed += len(o.GetResponse())
	if w.consumed >= w.window/2 {
		w.grant(w.consumed)
		w.consumed = 0
	}
}

// grant allows the node to send n more bytes. The caller must hold mux.mu.
func (w *muxedWatch) grant(n int) {
	if w.err == nil {
		w.mux.control(w.id).Credit += uint32(n)
	}
}

// cancel closes the watch on the node, unless it is already closed. The caller must hold mux.mu.
func (w *muxedWatch) cancel(cause error) {
	if w.err != nil {
		return
	}
	w.end(cause)
	if c := w.mux.control(w.id); c.GetStart() != nil {
		delete(w.mux.controls, w.id) // the node never learned of the watch
	} else {
		c.Cancel = true
	}
}

// end records that the watch receives nothing more. The caller must hold mux.mu.
func (w *muxedWatch) end(err error) {
	w.err = err
	delete(w.mux.watches, w.id)
	notify(w.ready)
}

// notify signals a channel that has a capacity of one. It does not block.
func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
