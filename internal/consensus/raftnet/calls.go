package raftnet

import (
	"context"
	"errors"
	"fmt"
)

// MaxPayload bounds a request and a response of Call, in bytes.
const MaxPayload = 2 << 20

// Bounds of the memory that one connection may hold for requests in progress and
// unread responses. Above maxHeld a request is refused. Above twice that, a caller
// that does not read its responses loses the connection.
const (
	maxHeld     = 64 << 20
	requestCost = 16 << 10 // counted for each request in addition to its bytes
)

var (
	errBusy     = errors.New("too many requests in progress")
	errNoMethod = errors.New("no such method")
)

// Handler serves one request from a verified node and owns req. ctx ends when the
// caller's time is up, when the connection breaks and at Close. Handlers run
// concurrently, each on its own goroutine. The caller gets the text of an error,
// truncated to 1,024 bytes.
type Handler func(ctx context.Context, from Peer, req []byte) ([]byte, error)

// Handle sets the handler of a method below 0xF8, from the next request on; nil
// removes it.
func (m *Mux) Handle(method uint8, h Handler) { m.handlers[method].Store(&h) }

// Call sends a request to a directory's node and waits for its response, which the
// caller owns. If the error says that the request may have been sent, req may still
// be in use after Call has returned, and must not be changed. Without a connection
// Call dials, and shares the attempt with other callers.
//
// Errors: errTooLarge; the error of the handler, as text; otherwise *PeerError, which
// says whether the request may have been sent, and wraps the cause, such as the end
// of ctx.
func (m *Mux) Call(ctx context.Context, directory string, method uint8, req []byte) ([]byte, error) {
	if len(req) > MaxPayload {
		return nil, fmt.Errorf("request of %d bytes, limit %d: %w", len(req), MaxPayload, errTooLarge)
	}
	c, err := m.connect(ctx, directory, laneCalls)
	if err != nil {
		return nil, err
	}
	return c.send(ctx, method, req).wait(ctx)
}

// serve starts the handler of a request, or refuses the request.
func (c *conn) serve(f frame) {
	ctx, cancel := c.ctx, func() {}
	if f.budget > 0 {
		ctx, cancel = context.WithTimeout(ctx, f.budget)
	}
	size := int64(len(f.payload) + requestCost)
	var work func() ([]byte, error)
	t, h := c.m.raft.Load(), c.m.handlers[f.method].Load()
	switch {
	case c.held.Add(size) > maxHeld:
		work = func() ([]byte, error) { return nil, errBusy }
	case f.method >= methodAppend && t != nil:
		work = t.receive(ctx, c, f.method, f.payload)
	case h != nil && *h != nil:
		work = func() ([]byte, error) { return (*h)(ctx, c.peer, f.payload) }
	default:
		work = func() ([]byte, error) { return nil, errNoMethod }
	}
	c.m.wg.Go(func() {
		defer cancel()
		resp, err := work()
		if err == nil && len(resp) > MaxPayload {
			err = fmt.Errorf("response of %d bytes, limit %d: %w", len(resp), MaxPayload, errTooLarge)
		}
		typ := frameResponse
		if err != nil {
			typ, resp = frameError, []byte(reasonOf(err.Error()))
		}
		if c.held.Add(int64(len(resp))) > 2*maxHeld {
			c.close(errTooLarge)
		}
		c.queue(frame{typ: typ, id: f.id, payload: resp, held: size + int64(len(resp))}, nil)
	})
}
