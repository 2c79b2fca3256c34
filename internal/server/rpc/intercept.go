package rpc

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/server"
)

// authenticate rejects a call that has neither a certificate nor a valid token. It runs before the
// call's message is decoded. Server.tap cannot do this check, because tap must not block and
// checking a new token may require contacting the leader.
func (s *Server) authenticate(ctx context.Context, c *Call) error {
	_, err := s.handlers.Authenticate(&c.Caller)
	isHealthCall := c.Method == healthpb.Health_Watch_FullMethodName || c.Method == healthpb.Health_Check_FullMethodName
	if err == nil || isHealthCall {
		return nil
	}
	return s.handlers.Authorize(ctx, &c.Call, nil)
}

// withAdmission returns a copy of a service description. In the copy, each unary method
// authenticates the caller and charges for the request before the request is decoded. An
// interceptor cannot do this, because gRPC runs unary interceptors after decoding.
func (s *Server) withAdmission(d grpc.ServiceDesc) *grpc.ServiceDesc {
	d.Methods = slices.Clone(d.Methods)
	for i, m := range d.Methods {
		d.Methods[i].Handler = func(srv any, ctx context.Context, recv func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
			c := callOf(ctx)
			if !c.hold() {
				return nil, context.Canceled
			}
			defer c.release()

			return m.Handler(srv, ctx, func(req any) error {
				err := s.receiveUnary(ctx, c, recv, req)
				if err != nil {
					s.handlers.Audit(&c.Call, nil, err)
					err = s.handlers.StatusError(err)
					s.handlers.CountCall(c.Method, err)
				}
				return err
			}, s.interceptUnary)
		}
	}
	return &d
}

func (s *Server) receiveUnary(ctx context.Context, c *Call, recv func(any) error, req any) error {
	if err := s.authenticate(ctx, c); err != nil {
		return err
	}
	select { // wait here, because a blocked recv cannot return our own error
	case <-c.in.complete:
	case err := <-c.Aborted:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := c.awaitCallStart(ctx); err != nil {
		return err
	}
	_, err := c.receive(ctx, recv, req)
	return err
}

// respond encodes the response to a unary call and charges the call for it.
func (c *Call) respond(req, res any) (any, error) {
	f, err := encode(res)
	if err != nil {
		return nil, err
	}
	c.ReleaseResponse()
	if size := f.Size(); size > smallResponse {
		if err = c.charge(int64(size), c.responsePriority()); err != nil {
			return nil, responseError(req, err)
		}
	}
	return f, nil
}

// responseError returns the error for a response that does not fit in the budget. For a write, the
// error must not be BUSY, because that code guarantees that the write had no effect.
func responseError(req any, err error) error {
	if wire.Mutates(req) {
		return server.OutcomeUnknown(err)
	}
	return err
}

// interceptUnary is the interceptor for unary calls. It encodes the response, converts the error to a
// status, and records the call in the metrics and the audit log.
func (s *Server) interceptUnary(
	ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
) (res any, err error) {
	start := time.Now()
	c := callOf(ctx)
	defer c.stopScan()
	defer func() {
		p := recover()
		if p != nil {
			res = nil
			err = s.handlers.Panicked(info.FullMethod, p)
		}
		if p != nil || !server.IsItem(req) {
			s.handlers.Audit(&c.Call, req, err)
		}
		err = server.WriteStatus(req, s.handlers.StatusError(err))
		s.handlers.ObserveCall(info.FullMethod, err, time.Since(start))
	}()

	c.mustFinish = wire.Mutates(req)
	res, err = s.handlers.Unary(ctx, req, handler)
	if err != nil {
		return nil, err
	}

	c.recordAuthorized()
	return c.respond(req, res)
}

// interceptHostedUnary is the interceptor for unary calls to the embedding application. See withAdmission for the others.
func (s *Server) interceptHostedUnary(
	ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
) (any, error) {
	if err := s.authorizeHosted(ctx); err != nil {
		return nil, err
	}
	return handler(ctx, req)
}

func (s *Server) authorizeHosted(ctx context.Context) error {
	return s.handlers.StatusError(s.handlers.AuthorizeService(ctx, server.CallOf(ctx)))
}

// hostedStream is a stream of the embedding application. No message passes once its caller has been revoked.
type hostedStream struct {
	grpc.ServerStream
	server *Server
}

// RecvMsg implements grpc.ServerStream.
func (h hostedStream) RecvMsg(m any) error {
	if err := h.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return h.server.authorizeHosted(h.Context())
}

// SendMsg implements grpc.ServerStream.
func (h hostedStream) SendMsg(m any) error {
	if err := h.server.authorizeHosted(h.Context()); err != nil {
		return err
	}
	return h.ServerStream.SendMsg(m)
}

// interceptStream is the interceptor for streaming calls. It authorizes each message, converts the final
// error to a status and records metrics.
func (s *Server) interceptStream(
	srv any,
	ss grpc.ServerStream,
	info *grpc.StreamServerInfo,
	handler grpc.StreamHandler,
) error {
	if s.hosted[info.FullMethod] {
		if err := s.authorizeHosted(ss.Context()); err != nil {
			return err
		}
		return handler(srv, hostedStream{ServerStream: ss, server: s})
	}

	c := callOf(ss.Context())
	if !c.hold() {
		return context.Canceled
	}

	start := time.Now()
	s.calls.add(c)
	defer s.calls.remove(c)

	c.mustFinish = info.IsClientStream
	p := &authorizedStream{ServerStream: ss, server: s, call: c, clientStream: info.IsClientStream}
	// The handler runs in its own goroutine, so that the call can be aborted with a specific error
	// while the handler is blocked on the peer.
	ended := make(chan error, 1)
	s.group.Go(func() {
		defer c.release()
		ended <- s.handlers.Recovering(info.FullMethod, func() error { return s.serveStream(srv, p, handler) })
	})

	var err error
	select {
	case err = <-ended:
	case err = <-c.Aborted:
	}

	s.handlers.Audit(&c.Call, p.first.Load(), err)
	if err != nil && c.Writing() {
		err = server.OutcomeUnknown(err)
	}

	err = s.handlers.StatusError(err)
	if info.IsClientStream || c.isOpenEnded() {
		s.handlers.CountCall(info.FullMethod, err)
	} else {
		s.handlers.ObserveCall(info.FullMethod, err, time.Since(start))
	}
	return err
}

// serveStream authenticates the caller and runs the handler.
func (s *Server) serveStream(srv any, stream *authorizedStream, handler grpc.StreamHandler) error {
	c := stream.call
	defer c.stopScan()

	if err := s.authenticate(stream.Context(), c); err != nil {
		return err
	}
	if !stream.clientStream {
		if err := c.awaitCallStart(stream.Context()); err != nil {
			return err
		}
	}
	return handler(srv, stream)
}

// authorizedStream authorizes each received message. Before each send, it checks that the caller is
// still authorized.
type authorizedStream struct {
	grpc.ServerStream
	server       *Server
	call         *Call
	clientStream bool // true if the client can send multiple requests
	// first holds the stream's first request, which is recorded in the audit log.
	first atomic.Value
	// requestCharge is the memory charged for the last request.
	requestCharge int64
	// objectCharge is the memory charged for the Go objects of the largest response.
	objectCharge int64
}

// RecvMsg implements grpc.ServerStream.
func (p *authorizedStream) RecvMsg(m any) error {
	p.call.memory.Shrink(p.requestCharge)
	p.call.receives.startWait()
	var err error
	p.requestCharge, err = p.call.receive(p.Context(), p.ServerStream.RecvMsg, m)
	p.call.receives.endWait()
	if err != nil {
		return err
	}
	p.call.recordMessageReceived()

	if b, ok := m.(*server.Batch); ok {
		m = b.Message
	}
	if p.first.Load() == nil {
		first := m
		if r, ok := m.(proto.Message); ok &&
			p.clientStream { // the first message may be large, and the log needs only its type
			first = r.ProtoReflect().New().Interface()
		}
		p.first.Store(first)
	}
	if err := p.server.handlers.AuthorizeMessage(p.Context(), &p.call.Call, m, p.clientStream); err != nil {
		return err
	}

	p.call.recordAuthorized()
	return nil
}

// SendMsg implements grpc.ServerStream. It blocks until flow control accepts the message.
func (p *authorizedStream) SendMsg(m any) error {
	if err := p.server.handlers.CheckStillAuthorized(&p.call.Call); err != nil {
		return err
	}

	scanning := p.call.scanning && !p.clientStream // after a response, a shared stream waits for requests
	err := p.send(m)
	if err == nil && scanning { // the handler's objects stay charged while it waits for a slot
		err = p.call.startScan(p.Context())
	}
	if p.call.Subscription() != nil { // a watch or feed may be idle for a long time
		p.call.memory.Shrink(p.objectCharge)
		p.objectCharge = 0
	}
	return err
}

// send charges for a message and sends it. A scan keeps its slot until the message is charged, so the
// slots also limit the memory that has not been charged yet.
func (p *authorizedStream) send(m any) error {
	p.call.sends.startWait()
	defer p.call.sends.endWait()

	f, err := p.charge(m)
	p.call.stopScan()
	if err != nil {
		return err
	}
	if !p.clientStream { // a shared stream has it already, and its receiving goroutine reads it
		p.call.mustFinish = true
	}
	p.call.out.add(f.Size())
	p.call.recordMessageSent()
	return p.ServerStream.SendMsg(f)
}

// awaitQueueMemory waits for the memory that a queued message needs.
func (p *authorizedStream) awaitQueueMemory(size int) error {
	p.call.stopScan()
	return p.call.awaitCharge(p.Context(), queuedCost(size), admission.High)
}

// charge encodes a response and charges the call for it. If no memory is available for a large,
// unshared response, charge fails instead of waiting. Waiting would keep the response in memory
// without charging for it.
func (p *authorizedStream) charge(m any) (server.Frame, error) {
	if f, ok := m.(server.SharedFrame); ok {
		err := p.awaitQueueMemory(server.Frame(f).Size())
		return server.Frame(f), err
	}

	f, err := encode(m)
	if err != nil {
		return nil, err
	}

	size := f.Size()
	_, encoded := m.(server.Frame)
	switch {
	case p.clientStream: // the charge for the request's items already covers the response
		p.call.memory.Force(queuedCost(size))
	case size <= smallResponse:
		err = p.awaitQueueMemory(size)
	case encoded:
		err = p.call.charge(queuedCost(size), admission.High)
	default:
		err = p.chargeWithObjects(size)
	}
	return f, err
}

// chargeWithObjects charges for a response of the given encoded size and for its Go objects, which the
// handler keeps in memory while the send blocks. A list stream keeps the charge for the objects between
// messages. As a result, a list that runs out of memory usually fails at its first message.
func (p *authorizedStream) chargeWithObjects(size int) error {
	uncharged := server.ObjectFactor*int64(size) - p.objectCharge
	if uncharged > 0 {
		if err := p.call.charge(uncharged, p.call.responsePriority()); err != nil {
			return err
		}
		p.objectCharge += uncharged
	}

	p.call.memory.Force(queuedCost(size))
	return nil
}
