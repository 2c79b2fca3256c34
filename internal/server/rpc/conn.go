package rpc

import (
	"context"
	"encoding/binary"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"

	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/http2frame"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/server"
)

// Sizes used in HTTP/2 framing (RFC 9113, section 4.1), and the size of the gRPC message prefix.
const (
	frameHeaderBytes = http2frame.HeaderBytes
	maxFrameBytes    = http2frame.MaxPayload // gRPC closes a connection that sends a larger frame
	prefixBytes      = 5
)

// sharedWait is how long a message on a shared stream may wait for memory. After that time, the
// stream is closed.
const sharedWait = 3 * time.Second

// A connection processes turnFrames frames before other goroutines get to run; see admission.Conn.Read.
// After its first turn, an unauthenticated connection gets one frame per turn.
var turnFrames = knob.New("rpc.turnFrames", 64, 1)

// callFrames is what a frame that starts a call counts as.
const callFrames = 16

// meteredConn wraps a gRPC connection above the TLS layer. It tracks the HTTP/2 frames in both
// directions, so that each call can be charged for the bytes that gRPC buffers for that call.
//
// gRPC has no hook for this accounting. It buffers a whole message on any number of streams before
// the application sees a byte. It also keeps a response in memory until the peer reads it, even
// after the handler has returned.
//
// The embedding application's go.mod may select a later gRPC version than Stave's. meteredConn
// depends on the following behavior, which gRPC does not document. The tests in conn_test.go fail
// if a version differs.
//
//   - gRPC calls the tap handler before it reads the frame that follows a call's headers.
//   - It takes large frame buffers from the server's buffer pool, and needs no more than
//     frameOverhead for each buffered frame.
//   - It drops a DATA frame for a stream that was never opened; see discard.
//   - It returns credit after a quarter of the connection's window, and does not enforce that window;
//     see extendWindow.
type meteredConn struct {
	net.Conn
	// anonymous is the memory budget for the connection's unauthenticated calls and health checks.
	anonymous *admission.Budget
	socket    *admission.Conn // nil for the gateway
	watches   atomic.Int32    // number of watches whose stream or handler is open

	// Only gRPC's reading goroutine uses these fields. A single Read never spans two frames.
	// Therefore, when gRPC calls the tap handler, m.headers is the header of the frame that opened
	// the call.
	in      *inputBuffer
	unread  int // bytes of the current frame that gRPC has not read yet
	headers http2frame.Header
	frames  int // number of frames in this turn
	// If the current frame is the last frame of a call, m.ended points to that call's inbound
	// state.
	ended *inbound

	// writing holds a value during each write, and protects the two fields below. Unlike a mutex, a channel
	// lets synctest see a waiting writer as idle.
	writing    chan struct{}
	written    http2frame.Scanner
	isExtended bool // whether extendWindow was called

	// A connection in this process has neither waiting nor turnstile: it needs no heartbeats, and there are few.
	waiting   *waitingConns
	turnstile *admission.Turnstile
	// inputDelay is the time.Duration for which the latest input has waited at the turnstile.
	inputDelay atomic.Int64
	heartbeat  heartbeat
	// isTabletServer is set by recordAuthorized. A tablet server's lease is never extended, so it can sit out neither
	// the wait of its input nor a break of the heartbeats.
	isTabletServer atomic.Bool

	mu    sync.Mutex
	calls map[uint32]*Call // open streams by ID (protected by mu, and nil after Close)
}

func newMeteredConn(c net.Conn, socket *admission.Conn, pool *inputPool) *meteredConn {
	return &meteredConn{
		Conn: c, socket: socket, anonymous: admission.NewBudget(anonymousBytes),
		in:     &inputBuffer{source: c, pool: pool},
		unread: len(http2.ClientPreface), calls: map[uint32]*Call{},
		writing: make(chan struct{}, 1),
	}
}

// open registers c under the stream ID of the last HEADERS frame. The connection holds a reference
// to the call until the stream is closed.
func (m *meteredConn) open(c *Call) {
	if m.headers.EndsStream() {
		c.in.finish()
	}

	if c.isWatch() {
		m.watches.Add(1)
	}

	c.holders.Store(1)
	m.mu.Lock()
	closed := m.calls == nil
	if !closed {
		m.calls[m.headers.Stream] = c
	}
	m.mu.Unlock()
	if closed {
		c.release()
	}
}

func (m *meteredConn) findCall(stream uint32) *Call {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.calls[stream]
}

func (m *meteredConn) closeStream(stream uint32) {
	m.mu.Lock()
	c := m.calls[stream]
	delete(m.calls, stream)
	m.mu.Unlock()
	if c != nil {
		c.release()
	}
}

// Read implements net.Conn.
func (m *meteredConn) Read(p []byte) (int, error) {
	if m.unread == 0 {
		if err := m.inspect(); err != nil {
			return 0, err
		}
	}
	n, err := m.in.Read(p[:min(len(p), m.unread)])
	m.unread -= n
	return n, err
}

// inspect examines the next frame before gRPC reads it.
func (m *meteredConn) inspect() error {
	if m.ended != nil { // gRPC has now consumed the last frame, so wake the handler
		m.ended.finish()
		m.ended = nil
	}

	m.frames++
	if m.frames > turnFrames.Get() && m.socket != nil {
		runtime.Gosched()
		if m.socket.Admitted() {
			m.frames = 0
		}
	}

	isNewInput := m.in.IsEmpty()
	b, err := m.in.Peek(frameHeaderBytes)
	if err != nil {
		return err
	}
	if isNewInput {
		m.awaitInputTurn()
	}

	h := http2frame.ParseHeader(b)
	switch {
	case h.Type == http2.FrameHeaders:
		m.recordRequest()
		m.headers = h
		m.frames += callFrames - 1
	case h.Type == http2.FrameRSTStream:
		m.closeStream(h.Stream)
	case h.Type == http2.FrameData && h.Length <= maxFrameBytes:
		m.recordRequest()
		b, err = m.in.Peek(frameHeaderBytes + h.Length)
		if err != nil {
			return err
		}
		if c := m.findCall(h.Stream); c != nil {
			accepted := c.accept(h, b[frameHeaderBytes:])
			if !accepted {
				discard(b)
			}
		}
	}

	m.unread = frameHeaderBytes + h.Length
	return nil
}

// discard makes gRPC drop a DATA frame of a rejected call. It is the only change that meteredConn
// makes to the bytes that arrive.
//
// Closing the call is not enough. If the peer does not read, the call's status waits behind its
// responses, and until then gRPC buffers up to streamWindow bytes that nobody is charged for.
// Skipping the frame would leak the connection's flow control credit, which only gRPC can return.
// Closing the connection would fail the client's other calls.
//
// discard therefore changes the stream ID to 2, which is never in use because clients open only
// odd-numbered streams. If a gRPC version treated that as a protocol error, as RFC 9113 asks, the
// client would lose its connection instead of one call, and memory would still be limited.
func discard(frame []byte) { binary.BigEndian.PutUint32(frame[5:], 2) }

// Write implements net.Conn.
func (m *meteredConn) Write(p []byte) (int, error) {
	m.writing <- struct{}{}
	defer func() { <-m.writing }()

	n, err := m.Conn.Write(p)
	for h := range m.written.Scan(p[:n]) {
		m.recordWritten(h)
	}

	if err == nil && m.written.IsBetweenFrames() && !m.isExtended {
		m.isExtended = true
		err = m.extendWindow()
	}
	return n, err
}

// extendWindow raises the connection's window from baseConnWindow to connWindow, without telling gRPC. gRPC
// therefore keeps returning credit for every full frame. That shows a client on a slow link that its request is
// arriving, and that the node is not silent, while a large window lets a distant client send at full speed.
func (m *meteredConn) extendWindow() error {
	credit := uint32(connWindow.Get() - baseConnWindow)
	if credit == 0 {
		return nil
	}
	return http2.NewFramer(m.Conn, nil).WriteWindowUpdate(0, credit)
}

// recordWritten releases the memory that was charged for an outgoing frame, or for the stream that
// the frame closes.
func (m *meteredConn) recordWritten(h http2frame.Header) {
	switch {
	case h.Type == http2.FrameRSTStream, h.Type == http2.FrameHeaders && h.EndsStream():
		m.recordResponse()
		m.closeStream(h.Stream)
	case h.Type == http2.FrameHeaders:
		m.recordResponse()
	case h.Type == http2.FrameData:
		c := m.findCall(h.Stream)
		if c == nil || c.isUnary() {
			return
		}
		if !c.isOpenEnded() {
			m.recordResponse()
		}
		charge := c.out.takeCharge(int64(h.Length))
		c.memory.Shrink(charge)
	}
}

// Close implements net.Conn.
func (m *meteredConn) Close() error {
	m.mu.Lock()
	calls := m.calls
	m.calls = nil
	m.mu.Unlock()
	for _, c := range calls {
		c.release()
	}
	return m.Conn.Close()
}

// inbound tracks the message boundaries in the DATA frames of a call.
type inbound struct {
	// complete is closed when all of the call's messages have been admitted and have
	// fully arrived.
	complete chan struct{}
	// charged is the memory charged for messages that gRPC has not delivered yet.
	charged atomic.Int64
	// slack is the memory charged for the padding and the additional frames of those messages.
	slack atomic.Int64

	// Only the connection's reading goroutine uses these fields.
	finished  bool // complete is closed
	rejected  bool // a frame was not admitted, so all later frames are discarded
	prefix    [prefixBytes]byte
	prefixLen int   // number of prefix bytes received so far
	missing   int64 // bytes of the current message that have not arrived yet
}

func (in *inbound) finish() {
	if !in.finished {
		in.finished = true
		close(in.complete)
	}
}

// takeCharge returns the number of charged bytes to release after gRPC has delivered a
// message. The result can be less than size, because a compressed message is charged at its
// compressed size.
func (in *inbound) takeCharge(size int) int64 {
	charged := in.charged.Load() // only this goroutine decreases in.charged and in.slack
	if charged == 0 {
		return 0
	}
	n := min(messageCost(int64(size)), charged)
	slack := in.slack.Load() * n / charged // the rest belongs to the messages that are still buffered
	in.charged.Add(-n)
	in.slack.Add(-slack)
	return n + slack
}

// accept charges the call for a DATA frame. It returns false if the frame must be discarded.
func (c *Call) accept(h http2frame.Header, data []byte) bool {
	in := &c.in
	if h.Flags.Has(http2.FlagDataPadded) {
		if len(data) == 0 || int(data[0]) >= len(data) {
			return true // the padding is invalid, so gRPC will close the connection
		}
		data = data[1 : len(data)-int(data[0])]
	}
	if in.rejected {
		return false
	}

	padding := h.Length - len(data)
	if err := c.chargeFrame(data, padding); err != nil {
		in.rejected = true
		c.Abort(err)
		return false
	}

	if h.EndsStream() {
		c.conn.ended = in
	}
	return true
}

// chargeFrame charges for the messages that start in a frame's payload, and for the frame itself if it
// wastes memory.
func (c *Call) chargeFrame(data []byte, padding int) error {
	if err := c.admitMessages(data); err != nil {
		return err
	}

	endsMidMessage := c.in.missing > 0 || c.in.prefixLen > 0
	splitsEarly := endsMidMessage && len(data) < maxFrameBytes
	if splitsEarly || padding > 0 {
		return c.chargeSlack(frameOverhead + int64(padding))
	}
	return nil
}

// frameOverhead is the memory that gRPC may use for a buffered frame in addition to the frame's
// bytes. The server does not pool buffers, so a buffer is no larger than its frame.
const frameOverhead = 128

// messageCost returns the charge for a message that gRPC has not delivered yet. It covers the
// overhead of the message's last frame.
func messageCost(size int64) int64 { return size + prefixBytes + frameOverhead }

// chargeSlack charges for the overhead of a frame. Otherwise a message sent in tiny or padded frames
// could use many times its size.
func (c *Call) chargeSlack(n int64) error {
	// Always allow some overhead, because flow control can split even a well-behaved client's
	// frames.
	if c.info.IsClientStream && c.in.slack.Load() < 4*maxFrameBytes {
		c.memory.Force(n)
	} else if err := c.charge(n, admission.High); err != nil {
		return err
	}
	c.in.slack.Add(n)
	return nil
}

// admitMessages charges the messages that start in the payload of a frame.
func (c *Call) admitMessages(data []byte) error {
	in := &c.in
	for len(data) > 0 {
		if in.missing > 0 {
			skip := min(in.missing, int64(len(data)))
			in.missing -= skip
			data = data[skip:]
			continue
		}

		copied := copy(in.prefix[in.prefixLen:], data)
		in.prefixLen += copied
		data = data[copied:]
		if in.prefixLen < prefixBytes {
			break
		}

		size := int64(binary.BigEndian.Uint32(in.prefix[1:]))
		if err := c.admitMessage(size); err != nil {
			return err
		}

		c.unanswered.Add(1)
		in.charged.Add(messageCost(size))
		in.prefixLen = 0
		in.missing = size
	}
	return nil
}

// admitMessage charges the full size of a message before it arrives. If bytes were charged as they
// arrived, incomplete messages could fill the budget and deadlock.
func (c *Call) admitMessage(size int64) error {
	if size > messageBytes {
		return server.TooLarge(messageBytes, int(size), "message of %d bytes exceeds the limit of %d", size, messageBytes)
	}

	size = messageCost(size)
	if !c.info.IsClientStream {
		return c.charge(size, c.requestPriority())
	}

	// Other callers share this stream, so pause the connection instead of failing. Small messages
	// get a higher priority, so that they do not wait behind the principal's large messages.
	if size <= maxFrameBytes {
		if c.tryCharge(size, admission.High) {
			return nil
		}
	}
	if c.tryCharge(size, admission.Normal) {
		return nil
	}

	// Do not pause the connection while another message is incomplete. That message could not
	// finish, so its memory would never be released.
	if c.conn.hasPartialMessage() {
		return c.charge(size, admission.High)
	}

	ctx, cancel := context.WithTimeout(c.server.handlers.Stopping(), sharedWait)
	defer cancel()
	return c.awaitCharge(ctx, size, admission.Normal)
}

// hasPartialMessage reports whether any admitted message on the connection has only partly
// arrived. Only the reading goroutine may call it.
func (m *meteredConn) hasPartialMessage() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range m.calls {
		if c.in.missing > 0 && !c.in.rejected {
			return true
		}
	}
	return false
}

// outbound tracks the messages of a stream that gRPC has not written yet.
type outbound struct {
	mu      sync.Mutex // protects the fields below
	bytes   int64      // the size of the messages on the wire
	charged int64      // the memory charged for them
}

// queuedCost returns the charge for a message that has not been written yet.
func queuedCost(size int) int64 { return int64(size) + prefixBytes + queuedBytes }

// add records a message whose queuedCost has been charged to the call.
func (o *outbound) add(size int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.bytes += int64(size) + prefixBytes
	o.charged += queuedCost(size)
}

// takeCharge records that n bytes were written, and returns how much charged memory can now
// be released.
func (o *outbound) takeCharge(n int64) int64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	n = min(n, o.bytes)
	if n == 0 {
		return 0
	}
	part := o.charged * n / o.bytes
	o.bytes -= n
	o.charged -= part
	return part
}
