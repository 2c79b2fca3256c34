package raftnet

import (
	"context"
	"errors"
	"fmt"
)

// MaxPayload is the maximum size, in bytes, of a Call request or response.
const MaxPayload = 2 << 20

// These constants limit the memory that one connection may use for in-flight requests and unread
// responses. When usage exceeds maxHeld, requests are rejected. When usage exceeds 2*maxHeld, the
// caller is not reading its responses, so the connection is closed.
const (
	maxHeld     = 64 << 20
	requestCost = 16 << 10 // overhead charged to each request in addition to its size
)

var (
	errBusy     = errors.New("too many requests in progress")
	errNoMethod = errors.New("no such method")
)

// Handler serves a request from a verified node and takes ownership of req. ctx is canceled when
// the caller's deadline passes, the connection breaks, or the Mux is closed. For methods below 0xF0, it
// is also canceled when the caller cancels the call. Handlers run
// concurrently, each in its own goroutine. The caller receives only the message of a returned
// error, truncated to 1,024 bytes.
type Handler func(ctx context.Context, from Peer, req []byte) ([]byte, error)

// Handle registers the handler for a method, which must be below 0xF8. It takes effect with the
// next request. A nil handler unregisters the method.
func (m *Mux) Handle(method uint8, h Handler) { m.handlers[method].Store(&h) }

// Call sends a request to the node that has the given directory and waits for the response. The
// caller owns the response. If there is no connection, Call dials one. Concurrent callers share
// that dial attempt.
//
// Call returns errTooLarge if req exceeds MaxPayload. If the handler failed, Call returns an error
// with the handler's message. Any other error is a *PeerError, which wraps the cause and reports
// whether the request may have been sent. If the request may have been sent, req may still be in
// use after Call returns and must not be modified.
func (m *Mux) Call(ctx context.Context, directory string, method uint8, req []byte) ([]byte, error) {
	return m.callOn(ctx, connCalls, directory, method, req)
}

// CallWithAppends is like Call, but waits behind this node's log entries on their connection. It therefore reaches
// every node that they reach, even while other connections hang.
func (m *Mux) CallWithAppends(ctx context.Context, directory string, method uint8, req []byte) ([]byte, error) {
	return m.callOn(ctx, connAppends, directory, method, req)
}

func (m *Mux) callOn(ctx context.Context, kind connKind, directory string, method uint8, req []byte) ([]byte, error) {
	if len(req) > MaxPayload {
		return nil, fmt.Errorf("request of %d bytes exceeds the limit of %d: %w", len(req), MaxPayload, errTooLarge)
	}
	c, err := m.connect(ctx, directory, kind)
	if err != nil {
		return nil, err
	}
	return c.send(ctx, method, req).wait(ctx)
}

// isCancelable reports whether a method's handler learns that its caller has given up. The other methods
// are quick, and are routinely canceled once a quorum has responded.
func isCancelable(method uint8) bool { return method < 0xF0 }

// handlerContext returns the context for the handler of a request.
func (c *conn) handlerContext(f frame) (context.Context, context.CancelFunc) {
	var ctx context.Context
	var cancel context.CancelFunc
	switch {
	case f.budget > 0:
		ctx, cancel = context.WithTimeout(c.ctx, f.budget)
	case isCancelable(f.method):
		ctx, cancel = context.WithCancel(c.ctx)
	default:
		return c.ctx, func() {}
	}
	if !isCancelable(f.method) {
		return ctx, cancel
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.serving[f.id] = cancel
	return ctx, func() { c.cancelHandler(f.id) }
}

// cancelHandler cancels the handler of a request, unless it has returned.
func (c *conn) cancelHandler(id uint64) {
	c.mu.Lock()
	cancel := c.mu.serving[id]
	delete(c.mu.serving, id)
	c.mu.Unlock()

	if cancel != nil {
		cancel()
	}
}

// costOf returns what a request counts toward maxHeld until its response has been sent.
func costOf(request frame) int64 { return int64(len(request.payload) + requestCost) }

// serve passes a request to Raft or to its handler, or rejects it.
func (c *conn) serve(f frame) {
	t := c.mux.raft.Load()
	h := c.mux.handlers[f.method].Load()
	held := c.held.Add(costOf(f))
	switch {
	case held > maxHeld:
		c.reject(f, errBusy)
	case f.method >= methodAppend && t != nil:
		if err := t.receive(c, f); err != nil {
			c.reject(f, err)
		}
	case h != nil && *h != nil:
		c.startHandler(f, *h)
	default:
		c.reject(f, errNoMethod)
	}
}

// startHandler serves a request on a new goroutine.
func (c *conn) startHandler(f frame, h Handler) {
	ctx, cancel := c.handlerContext(f)
	c.mux.wg.Go(func() {
		resp, err := h(ctx, c.peer, f.payload)
		cancel()
		c.queueResponse(f, resp, err)
		c.flush()
	})
}

// reject responds to a request with an error. It does not block.
func (c *conn) reject(request frame, err error) {
	c.queueResponse(request, nil, err)
	c.flushLater()
}

// queueResponse queues the response to a request, or the error if it is not nil.
func (c *conn) queueResponse(request frame, resp []byte, err error) {
	if err == nil && len(resp) > MaxPayload {
		err = fmt.Errorf("response of %d bytes exceeds the limit of %d: %w", len(resp), MaxPayload, errTooLarge)
	}

	typ := frameResponse
	if err != nil {
		typ = frameError
		resp = []byte(reasonOf(err.Error()))
	}
	c.chargeResponse(int64(len(resp)))
	c.queue(frame{typ: typ, id: request.id, payload: resp, held: costOf(request) + int64(len(resp))}, nil)
}

// chargeResponse accounts for an unsent response, and closes the connection if the peer is not reading.
func (c *conn) chargeResponse(bytes int64) {
	held := c.held.Add(bytes)
	if held > 2*maxHeld {
		c.close(errTooLarge)
	}
}
