package raftnet

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/knob"
)

// connKind identifies the traffic that a connection carries. Each kind has its own connection to a
// directory, so that small messages do not wait behind large or slow ones.
type connKind uint8

const (
	connIdentity connKind = iota // an identity query
	connCalls                    // Mux.Call requests
	connRaft                     // votes and heartbeats; this kind and the kinds below carry Raft messages
	connAppends                  // log entries
	connSnapshot                 // a single snapshot
)

// conn is a connection to another node, from before the handshake until it is closed. The dialing
// side sends requests, and the accepting side responds to them in any order. Both sides send a ping
// every second, so that a dead network can be distinguished from a slow handler.
type conn struct {
	mux      *Mux
	kind     connKind // set only on the dialing side
	accepted bool     // true if the other side dialed
	// peer is the other node. On the dialing side, only peer.Directory is set. On the accepting
	// side, peer is set after the handshake. Mux.mu must be held to write this field.
	peer Peer
	// unrecorded is the peer from the handshake, until recordPeer has recorded its run. Only the reader uses it.
	unrecorded *Peer

	ctx    context.Context // canceled when the connection closes, with the close reason as the cause
	cancel context.CancelCauseFunc
	ready  chan struct{} // closed after the handshake
	raw    atomic.Pointer[net.Conn]
	wire   wire
	stream net.Conn      // the TLS connection, or the wire field if TLS is disabled
	reader *bufio.Reader // reads from the stream field
	writer *bufio.Writer // writes to the stream field; see mu.flushing
	nodes  []string      // node IDs in the peer's certificate, or nil if TLS is off

	started  time.Time
	link     atomic.Pointer[link] // empty until the directory is known
	progress timestamp            // when the connection last made progress; see conn.watch
	transfer timestamp            // when part of a frame last arrived; see conn.recordTransfer

	held     atomic.Int64  // bytes used by requests and responses; see maxHeld
	snapshot *snapshotBody // the incoming snapshot, which only the reader goroutine uses
	// responses has Raft's responses for the responder. The reader creates both with the first Raft message.
	responses chan *raftResponse

	wake chan struct{} // makes the writer goroutine flush the queue
	mu   struct {
		sync.Mutex
		queue []frame // unsent frames (a frame may have been sent once it leaves the queue)
		// flushing is set while a goroutine runs flush. Only that goroutine may use conn.writer.
		flushing bool
		// waiting has the functions to which the reader passes responses, by request ID.
		waiting map[uint64]func(frame)
		last    uint64 // the last request ID that was assigned
		// serving holds the cancelable handlers that are running, by request ID.
		serving map[uint64]context.CancelFunc
	}
}

// close closes the connection. Only the first reason is recorded. Nothing is sent after close
// returns.
func (c *conn) close(why error) {
	c.cancel(why)
	if raw := c.raw.Load(); raw != nil {
		// Close the raw connection, because closing the TLS connection would first send a
		// close_notify alert.
		_ = (*raw).Close()
	}
}

// secure attaches the network connection and, if this node has certificates, performs the TLS
// handshake. No frame is sent until secure has completed.
func (c *conn) secure(raw net.Conn) (err error) {
	c.raw.Store(&raw)
	if c.ctx.Err() != nil { // the connection was closed before c.raw was set
		_ = raw.Close()
	}

	c.wire.Conn = raw
	c.stream = &c.wire
	if creds := c.mux.cfg.TLS; creds != nil {
		handshake := creds.DialPeer
		if c.accepted {
			handshake = creds.AcceptPeer
			defer admission.EndHandshake(raw)
		}
		c.stream, c.nodes, err = handshake(c.ctx, c.stream)
		if err != nil {
			return fmt.Errorf("TLS: %w", err)
		}
	}

	c.reader = bufio.NewReaderSize(c.stream, 64<<10)
	return nil
}

// validateNode rejects a node ID that is not in the peer's certificate.
func (c *conn) validateNode(p Peer) *RejectedError {
	if c.nodes == nil || slices.Contains(c.nodes, p.Node) {
		return nil
	}
	return rejected(p.Node, RejectedCertificate, "node %q presented a certificate for %q", p.Node, c.nodes)
}

// run reads and writes frames until the connection closes, and returns the reason.
func (c *conn) run() error {
	c.writer = bufio.NewWriterSize(c.stream, 64<<10)
	c.mux.wg.Go(c.write)
	c.progress.touch()
	c.ping()
	c.wire.onProgress = func() {
		c.reply(frame{typ: frameProgress})
		c.recordTransfer()
	}

	close(c.ready)
	for {
		c.wire.partial = false
		f, err := readFrame(c.reader, maxMessage)
		if err != nil {
			return err
		}
		if c.unrecorded != nil {
			c.recordPeer(&f)
		}

		// A ping does not count as progress, because pings arrive even if the link is down in the
		// other direction.
		if f.typ != framePing {
			c.progress.touch()
		}

		isReply := f.typ == frameResponse || f.typ == frameError
		switch {
		case f.typ == framePing:
			c.reply(frame{typ: framePong, id: f.id})
		case f.typ == framePong:
			c.measure(c.started.Add(time.Duration(f.id)))
		case f.typ == frameProgress:
			c.recordTransfer()
		case f.typ == frameRequest && c.accepted:
			c.serve(f)
		case f.typ == frameCancel && c.accepted:
			c.cancelHandler(f.id)
		case isReply && !c.accepted:
			c.deliver(f)
		default:
			return fmt.Errorf("unexpected frame type %d: %w", f.typ, errMalformed)
		}
	}
}

// probation is how long a connection without Raft messages must last before the peer's run is recorded.
const probation = pingInterval / 2

// recordPeer is called before a frame is handled. Any frame shows that the peer has passed its rollback check
// with this node. But another member may know more and stop it, and a record of its run would then disqualify
// the original directory. The run therefore counts only once it takes part in Raft, or has lasted.
func (c *conn) recordPeer(f *frame) {
	isRaftRequest := f.typ == frameRequest && f.method >= methodAppend
	hasLasted := time.Since(c.started) >= probation
	if c.kind >= connRaft || isRaftRequest || hasLasted {
		c.mux.cfg.Runs.Record(*c.unrecorded)
		c.unrecorded = nil
		return
	}
	c.mux.cfg.Runs.RecordAddress(*c.unrecorded)
}

// deliver passes a response or an error to the call that waits for it.
func (c *conn) deliver(f frame) {
	if f.typ == frameResponse && c.kind >= connRaft {
		c.link.Load().contact.touch()
	}

	c.mu.Lock()
	receive := c.mu.waiting[f.id]
	delete(c.mu.waiting, f.id)
	c.mu.Unlock()

	if receive != nil { // it is nil if the caller is no longer waiting
		receive(f)
	}
}

func (c *conn) ping() {
	c.queue(frame{typ: framePing, id: uint64(time.Since(c.started))}, nil)
	c.flushLater()
}

// reply queues a frame that has no payload. The frame counts toward maxHeld, because the peer may
// not be reading.
func (c *conn) reply(f frame) {
	f.held = requestCost
	c.chargeResponse(f.held)
	c.queue(f, nil)
	c.flushLater()
}

// write is the writer goroutine. It sends pings, and flushes the queue for the goroutines that must not block.
func (c *conn) write() {
	pings := time.NewTicker(pingInterval)
	defer pings.Stop()

	for {
		select {
		case <-c.wake:
			c.flush()
		case <-pings.C:
			c.ping()
		case <-c.ctx.Done():
			return
		}
	}
}

// queue adds a frame to the queue. The caller must then call flush or flushLater. If receive is not nil, the
// frame is a request: it is assigned an ID, and the reader calls receive with its response.
func (c *conn) queue(f frame, receive func(frame)) (id uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if receive != nil {
		c.mu.last++
		f.id = c.mu.last
		c.mu.waiting[f.id] = receive
	}
	c.mu.queue = append(c.mu.queue, f)
	return f.id
}

// flushLater makes the writer goroutine call flush. It does not block.
func (c *conn) flushLater() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// flush sends frames until the queue is empty, unless another goroutine is already doing that. It can block
// until the connection closes.
func (c *conn) flush() {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.mu.flushing {
		return
	}
	c.mu.flushing = true
	defer func() { c.mu.flushing = false }()

	for len(c.mu.queue) > 0 && c.ctx.Err() == nil {
		frames := c.dequeue()
		c.mu.Unlock()
		if err := c.writeFrames(frames); err != nil {
			c.close(err)
		}
		c.mu.Lock()
	}
}

// dequeueBytes is the size at which flush stops taking frames. The others stay in the queue, from
// which their callers can withdraw them.
var dequeueBytes = knob.New("raftnet.dequeueBytes", 64<<10, 1)

// dequeue removes the next frames from the queue. c.mu must be held.
func (c *conn) dequeue() []frame {
	count := 0
	for room := dequeueBytes.Get(); room > 0 && count < len(c.mu.queue); count++ {
		room -= len(c.mu.queue[count].payload)
	}

	frames := slices.Clone(c.mu.queue[:count])
	c.mu.queue = slices.Delete(c.mu.queue, 0, count)
	return frames
}

// writeFrames sets the budgets of the frames, and writes them to the network.
func (c *conn) writeFrames(frames []frame) error {
	w := c.writer
	for i := range frames {
		f := &frames[i]
		if !f.deadline.IsZero() {
			f.budget = min(max(time.Until(f.deadline), time.Microsecond), maxBudget)
		}
		_, _ = w.Write(appendFrameHead(w.AvailableBuffer(), f)) // Flush reports any error
		_, _ = w.Write(f.payload)
		c.held.Add(-f.held)
	}
	return w.Flush()
}

// call is an in-flight request.
type call struct {
	conn     *conn
	id       uint64
	method   uint8
	response chan frame // receives at most one response
}

// send queues a request. The frame includes the time remaining until the deadline of ctx.
func (c *conn) send(ctx context.Context, method uint8, req []byte) call {
	f := frame{typ: frameRequest, method: method, payload: req}
	f.deadline, _ = ctx.Deadline()
	response := make(chan frame, 1)
	id := c.queue(f, func(f frame) { response <- f })
	c.flushLater()
	return call{conn: c, id: id, method: method, response: response}
}

// wait blocks until the response arrives, ctx is done, or the connection closes.
func (k call) wait(ctx context.Context) ([]byte, error) {
	select {
	case f := <-k.response:
		return k.conn.resultOf(f)
	case <-ctx.Done():
	case <-k.conn.ctx.Done():
		ctx = k.conn.ctx
	}

	withdrawn := k.withdraw()
	if !withdrawn && isCancelable(k.method) && errors.Is(ctx.Err(), context.Canceled) {
		k.conn.queue(frame{typ: frameCancel, id: k.id}, nil)
		k.conn.flushLater()
	}
	return nil, &PeerError{Directory: k.conn.peer.Directory, MaybeSent: !withdrawn, Err: context.Cause(ctx)}
}

// resultOf returns the payload of a response frame, or the error of an error frame.
func (c *conn) resultOf(f frame) ([]byte, error) {
	if f.typ == frameError {
		return nil, &remoteError{directory: c.peer.Directory, message: string(f.payload)}
	}
	return f.payload, nil
}

// withdraw stops waiting for the response, and reports whether the request was still unsent.
func (k call) withdraw() bool {
	k.conn.mu.Lock()
	defer k.conn.mu.Unlock()

	delete(k.conn.mu.waiting, k.id)
	queued := len(k.conn.mu.queue)
	isOwn := func(f frame) bool { return f.typ == frameRequest && f.id == k.id }
	k.conn.mu.queue = slices.DeleteFunc(k.conn.mu.queue, isOwn)
	return len(k.conn.mu.queue) < queued
}
