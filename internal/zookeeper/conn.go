package zookeeper

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/admission"
)

const (
	// handshakeTimeout limits the time between accepting a connection and receiving its first
	// frame.
	handshakeTimeout = 10 * time.Second
	maxConnectBytes  = 1 << 10
	// lingerTimeout is how long the server waits for the client to close the connection after the
	// server has sent its last frame.
	lingerTimeout = time.Second
	// maxQueued is the maximum number of requests that can wait for execution on one connection. A
	// connection can also have a batch of the same size in flight, so 2*maxQueued must be less than
	// catalog.ClientWindow.
	maxQueued = 256
	// stallTimeout is how long the server waits for more bytes of a large request after it has
	// reserved memory for the request.
	stallTimeout = 10 * time.Second
)

// conn is a client connection. After the handshake, it has four goroutines: readRequests, execute,
// writeFrames and keepAlive. The first goroutine that fails closes the connection.
type conn struct {
	server *Server
	// raw is the accepted connection. If TLS is on, the stream field is a TLS connection that wraps
	// raw. If TLS is off, both fields are the same connection.
	raw    *admission.Conn
	stream net.Conn
	in     *bufio.Reader
	ctx    context.Context //nolint:containedctx // canceled with the reason when the connection is closed
	close  context.CancelCauseFunc

	// These fields are set by the handshake.
	session catalog.ClientID
	lease   *lease
	// The memory field is the reservation for requests and queued frames. The watchMemory field is
	// the reservation for watches.
	memory, watchMemory *admission.Reservation

	// identities holds the connection's authenticated identities. When the client authenticates,
	// the slice is replaced rather than modified.
	identities atomic.Pointer[[]catalog.ZnodeIdentity]
	// closing is true after the client has requested to close its session. While the flag is true,
	// deleting the session does not close the connection, so the response can still be sent.
	closing atomic.Bool
	// pending is the number of requests that have been read but have no response yet.
	pending atomic.Int32
	// These fields count the frames received and sent.
	received, sent atomic.Int64
	// synced is the number of requests that had been received when the latest sync started. Only
	// the execute goroutine uses it.
	synced   int64
	requests chan *request
	out      *outbox
	writes   writeQueue

	// watched holds the paths that the connection watches. lastEvent is the sequence number of the
	// last event that was queued for the connection. Both fields are guarded by watchTable.mu.
	watched   map[string]struct{}
	lastEvent uint64
}

// serve handles a connection until it is closed.
func (s *Server) serve(raw *admission.Conn) {
	c := &conn{server: s, raw: raw, stream: raw}
	c.ctx, c.close = context.WithCancelCause(s.ctx)
	context.AfterFunc(c.ctx, raw.Abort)
	c.close(c.run())
	_ = raw.Close() //nolint:errcheck // Abort may have closed the socket already
	s.log.Debug("connection closed", "remote", raw.RemoteAddr(), "session", c.session, "reason", context.Cause(c.ctx))
}

func (c *conn) run() error {
	first, err := c.open()
	if err != nil {
		return err
	}
	if text, ok := c.server.fourLetterWord(string(first[:])); ok {
		return c.sendLast([]byte(text))
	}
	size := binary.BigEndian.Uint32(first[:])
	if size > maxConnectBytes {
		return fmt.Errorf("the connect request has %d bytes, limit %d", size, maxConnectBytes)
	}
	frame := make([]byte, size)
	if _, err := io.ReadFull(c.in, frame); err != nil {
		return err
	}
	connect, ok := decodeConnect(frame)
	if !ok {
		return errors.New("the connect request is malformed")
	}
	if err := c.admit(); err != nil {
		return err
	}
	defer c.release()
	c.requests, c.watched, c.out = make(chan *request, maxQueued), map[string]struct{}{}, newOutbox()
	if err := c.attach(connect); err != nil {
		return err
	}
	defer c.detach()

	var tasks sync.WaitGroup
	for _, task := range []func() error{c.readRequests, c.execute, c.writeFrames} {
		tasks.Go(func() {
			if err := task(); err != nil {
				c.close(err)
			}
		})
	}
	c.close(c.keepAlive())
	tasks.Wait()
	return nil
}

// open performs the TLS handshake if TLS is on, determines the connection's initial identities, and
// reads the first four bytes.
func (c *conn) open() (first [lengthBytes]byte, err error) {
	if err := c.raw.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return first, err
	}
	ids := []catalog.ZnodeIdentity{{Scheme: catalog.SchemeIP, ID: c.host()}}
	if config := c.server.cfg.TLS; config != nil {
		secure := tls.Server(c.raw, config)
		if err := secure.HandshakeContext(c.ctx); err != nil {
			if !errors.Is(err, io.EOF) { // ignore port probes, which close without sending anything
				c.server.rejected("tls", c, fmt.Errorf("the port requires TLS 1.3 and a client certificate: %w", err))
			}
			return first, err
		}
		if chains := secure.ConnectionState().VerifiedChains; len(chains) > 0 {
			ids = append(ids, catalog.ZnodeIdentity{Scheme: catalog.SchemeX509, ID: chains[0][0].Subject.String()})
		}
		c.stream = secure
	}
	c.identities.Store(&ids)
	c.in = bufio.NewReader(c.stream)
	_, err = io.ReadFull(c.in, first[:])
	return first, err
}

// host returns the client's address without the port.
func (c *conn) host() string {
	addr := c.raw.RemoteAddr().String()
	if host, _, err := net.SplitHostPort(addr); err == nil {
		return host
	}
	return addr
}

// sendLast writes a single response to a connection that has no session. It then waits for the
// client to close the connection.
func (c *conn) sendLast(response []byte) error {
	if err := c.raw.SetDeadline(time.Now().Add(lingerTimeout)); err != nil {
		return err
	}
	if _, err := c.stream.Write(response); err != nil {
		return err
	}
	if !c.closeWrite() {
		return nil
	}
	// Closing a socket that has unread input resets the connection, which can discard the response.
	_, err := io.Copy(io.Discard, c.in)
	return err
}

// closeWrite shuts down the writing side of the connection, so that the client reads EOF. It
// reports whether it succeeded.
func (c *conn) closeWrite() bool {
	stream := c.stream
	if stream == c.raw {
		stream = c.raw.Conn
	}
	half, ok := stream.(interface{ CloseWrite() error })
	return ok && half.CloseWrite() == nil
}

// readRequests reads and queues the client's requests. It responds to pings directly, so that a
// client stays connected while its other requests wait for a leader.
func (c *conn) readRequests() error {
	for {
		r, err := c.readRequest()
		if err != nil {
			return err
		}
		r.received = time.Now()
		c.lease.touch()
		r.number = c.received.Add(1)
		c.server.stats.received.Add(1)
		if r.op == opPing {
			// Omit the zxid from the response. A ping response can overtake a request that restores
			// watches, so the client may not have received all events up to the current zxid.
			c.notify(newResponse(xidPing, 0, 0).frame())
			continue
		}
		c.pending.Add(1)
		select {
		case c.requests <- r:
		case <-c.ctx.Done():
			return nil
		}
		if r.op == opCloseSession {
			return nil // stop reading, so that an EOF cannot cancel the closeSession request
		}
	}
}

func (c *conn) readRequest() (*request, error) {
	head, err := c.in.Peek(lengthBytes + requestHeaderBytes)
	if err != nil {
		return nil, err
	}
	d := decoder{in: head}
	size, xid, op := int64(d.int32()), d.int32(), opcode(d.int32())
	if size < requestHeaderBytes {
		return nil, fmt.Errorf("a request has %d bytes, want at least %d", size, requestHeaderBytes)
	}
	r := &request{xid: xid, op: op}
	switch {
	case op == opPing: // a ping needs no reservation and must never wait for memory
	case size > maxRequestBytes:
		r.rejected = catalog.ZnodeBadArguments
		c.server.rejected("limit", c, fmt.Errorf("the request has %d bytes, limit %d", size, maxRequestBytes))
	default:
		if err = c.reserveRequest(size); err == nil {
			return c.readBody(size)
		} else if c.ctx.Err() != nil {
			return nil, err
		}
		r.rejected = catalog.ZnodeQuotaExceeded
		c.server.rejected("overloaded", c, err)
	}
	_, err = io.CopyN(io.Discard, c.in, lengthBytes+size)
	return r, err
}

// readBody reads and decodes a request frame. The caller must have reserved memory for the frame.
func (c *conn) readBody(size int64) (*request, error) {
	frame := make([]byte, lengthBytes+size)
	var stalled *time.Timer
	if size > smallRequest {
		stalled = time.AfterFunc(stallTimeout, func() {
			c.close(errors.New("the client stopped in the middle of a request"))
		})
		defer stalled.Stop()
	}
	for chunk := range slices.Chunk(frame, 64<<10) {
		if _, err := io.ReadFull(c.in, chunk); err != nil {
			return nil, err
		}
		if stalled != nil {
			stalled.Reset(stallTimeout)
		}
	}
	r := decodeRequest(frame[lengthBytes:])
	r.reserved = requestBytes(size)
	if r.rejected != 0 && len(r.writes)+len(r.reads) == catalog.MaxZnodeOps {
		c.server.rejected("limit", c, fmt.Errorf("the multi has more than %d operations", catalog.MaxZnodeOps))
	}
	return r, nil
}

// execute runs the requests in order. It returns nil after it has queued the connection's final
// response.
func (c *conn) execute() error {
	var r *request // a request that was received but has not been executed
	for !c.out.isFinished() {
		if r == nil {
			select {
			case r = <-c.requests:
			case <-c.writes.acknowledge:
				if err := c.acknowledge(); err != nil {
					return err
				}
				continue
			case <-c.ctx.Done():
				return nil
			}
		}
		err := c.out.awaitRoom(c.ctx)
		if err == nil && r.isWrite() {
			r, err = c.writeBatch(r)
		} else if err == nil {
			r, err = nil, c.executeOne(r)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// executeOne runs a request that is not a write.
func (c *conn) executeOne(r *request) error {
	switch {
	case r.rejected != 0:
	case r.op == opCloseSession:
		return c.closeSession(r)
	case r.op == opAuth, r.op == opSASL:
		c.authenticate(r)
		return nil
	case r.op == opSync && r.number > c.synced:
		if err := c.sync(); err != nil {
			return err
		}
	}
	return c.read(r)
}

// respond queues the response to a request, and releases the request's memory.
func (c *conn) respond(r *request, frame []byte) {
	c.memory.Force(frameBytes(frame))
	c.memory.Shrink(r.reserved)
	c.pending.Add(-1)
	c.out.add(frame, false)
	c.server.stats.observe(r)
}

var errSlowClient = errors.New("the client is not reading its watch events")

// notify queues a frame that is not subject to request backpressure, such as a watch event or a
// ping response. It closes the connection if too many such frames are queued.
func (c *conn) notify(frame []byte) {
	c.memory.Force(frameBytes(frame))
	if !c.out.add(frame, true) {
		c.close(errSlowClient)
	}
}

// writeFrames sends the queued frames. It pauses whenever the session has not been renewed recently
// enough; see lease.awaitSendable.
func (c *conn) writeFrames() error {
	w := bufio.NewWriter(leasedWriter{c})
	var frames [][]byte
	for last := false; !last; {
		var err error
		if frames, last, err = c.out.take(c.ctx, frames); err != nil {
			return err
		}
		var size int64
		for _, frame := range frames {
			_, _ = w.Write(frame) //nolint:errcheck // Flush returns the error
			size += frameBytes(frame)
		}
		if err := w.Flush(); err != nil {
			return err
		}
		c.memory.Shrink(size)
		c.sent.Add(int64(len(frames)))
		c.server.stats.sent.Add(int64(len(frames)))
	}
	if c.closeWrite() && !c.closing.Load() { // wait until readRequests sees the end of the input
		_ = sleep(c.ctx, lingerTimeout) //nolint:errcheck // the connection is closed in either case
	}
	return io.EOF
}

type leasedWriter struct{ c *conn }

// Write implements io.Writer.
func (w leasedWriter) Write(p []byte) (int, error) {
	if err := w.c.lease.awaitSendable(w.c.ctx); err != nil {
		return 0, err
	}
	return w.c.stream.Write(p)
}
