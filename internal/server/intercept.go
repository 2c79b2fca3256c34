package server

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/internal/admission"
	"github.com/stavedb/stave/internal/wire"
)

// authenticate rejects a call that has neither a certificate nor a valid token. It runs before the
// call's message is decoded. Server.tap cannot do this check, because tap must not block and
// checking a new token may require contacting the leader.
func (s *Server) authenticate(ctx context.Context, c *call) error {
	if _, err := s.permissions(s.node.State(), &c.caller); err == nil ||
		c.method == healthpb.Health_Watch_FullMethodName || c.method == healthpb.Health_Check_FullMethodName {
		return nil
	}
	return s.authorize(ctx, c, nil)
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
					s.audit(c, nil, err)
					err = s.status(err)
					s.metrics.count(c.method, err)
				}
				return err
			}, s.unary)
		}
	}
	return &d
}

func (s *Server) receiveUnary(ctx context.Context, c *call, recv func(any) error, req any) error {
	if err := s.authenticate(ctx, c); err != nil {
		return err
	}
	select { // wait here, because a blocked recv cannot return our own error
	case <-c.in.complete:
	case err := <-c.aborted:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
	_, err := c.receive(ctx, recv, req)
	return err
}

// respond encodes the response to a unary call and charges the call for it.
func (c *call) respond(req, res any) (any, error) {
	f, err := encode(res)
	if err != nil {
		return nil, err
	}
	c.releaseResponse()
	if size := f.size(); size > smallResponse {
		c.started = wire.Mutates(req)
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
		return outcomeUnknown(err)
	}
	return err
}

// unary is the interceptor for unary calls. It authorizes the call, applies the timeout, converts
// the error to a status and records metrics. It also executes writes directly, so write methods
// have no handlers.
func (s *Server) unary(
	ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
) (res any, err error) {
	start := time.Now()
	c := callOf(ctx)
	defer c.stopScan()
	defer func() {
		if p := recover(); p != nil {
			res, err = nil, s.panicked(info.FullMethod, p)
		}
		s.audit(c, req, err)
		err = writeStatus(req, s.status(err))
		s.metrics.observe(info.FullMethod, err, time.Since(start))
	}()
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, s.cfg.RequestTimeout)
		defer cancel()
	} else if wire.Mutates(req) { // report OUTCOME_UNKNOWN before the client's deadline expires
		var cancel context.CancelFunc
		ctx, cancel = beforeDeadline(ctx)
		defer cancel()
	}
	if err := s.checkRate(s.node.State(), &c.caller, req); err != nil {
		return nil, err
	}
	if err := s.authorize(ctx, c, req); err != nil {
		return nil, err
	}
	if w, ok := req.(wire.Request); ok {
		res, err = s.write(ctx, w)
	} else {
		res, err = handler(ctx, req)
	}
	if err != nil {
		return nil, err
	}
	return c.respond(req, res)
}

// stream is the interceptor for streaming calls. It authorizes each message, converts the final
// error to a status and records metrics.
func (s *Server) stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if s.hosted[info.FullMethod] {
		return handler(srv, ss)
	}
	c := callOf(ss.Context())
	if !c.hold() {
		return context.Canceled
	}
	s.calls.add(c)
	defer s.calls.remove(c)
	p := &authorizedStream{ServerStream: ss, s: s, c: c, many: info.IsClientStream}
	// The handler runs in its own goroutine, so that the call can be aborted with a specific error
	// while the handler is blocked on the peer.
	ended := make(chan error, 1)
	s.group.Go(func() {
		defer c.release()
		ended <- s.recovering(info.FullMethod, func() error {
			defer c.stopScan()
			if err := s.authenticate(ss.Context(), c); err != nil {
				return err
			}
			return handler(srv, p)
		})
	})
	var err error
	select {
	case err = <-ended:
	case err = <-c.aborted:
	}
	s.audit(c, p.first.Load(), err)
	if err != nil && c.writing.Load() {
		err = outcomeUnknown(err)
	}
	err = s.status(err)
	s.metrics.count(info.FullMethod, err)
	return err
}

// authorizedStream authorizes each received message. Before each send, it checks that the caller is
// still authorized.
type authorizedStream struct {
	grpc.ServerStream
	s    *Server
	c    *call
	many bool // true if the client can send multiple requests
	// The field named first holds the stream's first request, which is recorded in the audit log.
	first atomic.Value
	// The decoded field is the memory charged for the last request. The objects field is the memory
	// charged for the Go objects of the largest response.
	decoded, objects int64
}

// RecvMsg implements grpc.ServerStream.
func (p *authorizedStream) RecvMsg(m any) error {
	p.c.memory.Shrink(p.decoded)
	p.c.receives.count.Add(1)
	var err error
	p.decoded, err = p.c.receive(p.Context(), p.ServerStream.RecvMsg, m)
	p.c.receives.count.Add(1)
	if err != nil {
		return err
	}
	if b, ok := m.(*batch); ok {
		m = b.message
	}
	if p.first.Load() == nil {
		first := m
		if r, ok := m.(proto.Message); ok && p.many { // the first message may be large, and the log needs only its type
			first = r.ProtoReflect().New().Interface()
		}
		p.first.Store(first)
	}
	if !p.many { // on a client stream, each item is counted when it is processed
		if err := p.s.checkRate(p.s.node.State(), &p.c.caller, m); err != nil {
			return err
		}
	}
	err = p.s.authorize(p.Context(), p.c, m)
	if err == nil && p.many {
		p.c.authorized.Store(&authorization{nil, p.c.authorized.Load().principal})
	}
	return err
}

// SendMsg implements grpc.ServerStream. It blocks until flow control accepts the message.
func (p *authorizedStream) SendMsg(m any) error {
	if err := p.s.checkStillAuthorized(p.c); err != nil {
		return err
	}
	scanning := p.c.scanning && !p.many // after a response, a shared stream waits for requests
	err := p.send(m)
	if err == nil && scanning { // the handler's objects stay charged while it waits for a slot
		err = p.c.startScan(p.Context())
	}
	if p.c.sub.Load() != nil { // a watch or feed may be idle for a long time
		p.c.memory.Shrink(p.objects)
		p.objects = 0
	}
	return err
}

// send charges for a message and sends it. A scan keeps its slot until the message is charged, so the
// slots also limit the memory that has not been charged yet.
func (p *authorizedStream) send(m any) error {
	p.c.sends.count.Add(1)
	defer p.c.sends.count.Add(1)
	f, err := p.charge(m)
	if p.c.stopScan(); err != nil {
		return err
	}
	p.c.started = true
	p.c.out.add(f.size())
	return p.ServerStream.SendMsg(f)
}

// await waits for the memory that a queued message needs.
func (p *authorizedStream) await(size int) error {
	p.c.stopScan()
	return p.c.await(p.Context(), queuedCost(size), admission.High)
}

// charge encodes a response and charges the call for it. If no memory is available for a large,
// unshared response, charge fails instead of waiting. Waiting would keep the response in memory
// without charging for it.
func (p *authorizedStream) charge(m any) (frame, error) {
	if f, ok := m.(sharedFrame); ok {
		return frame(f), p.await(frame(f).size())
	}
	f, err := encode(m)
	if err != nil {
		return nil, err
	}
	size := f.size()
	switch _, encoded := m.(frame); {
	case p.many: // the charge for the request's items already covers the response
		p.c.memory.Force(queuedCost(size))
	case size <= smallResponse:
		err = p.await(size)
	case encoded:
		err = p.c.charge(queuedCost(size), admission.High)
	default:
		// The handler keeps the response objects in memory while the send blocks. A list stream
		// keeps this charge between messages. As a result, a list that runs out of memory usually
		// fails at its first message.
		more := max(0, objectFactor*int64(size)-p.objects)
		if more > 0 {
			err = p.c.charge(more, p.c.responsePriority())
		}
		if err == nil {
			p.objects += more
			p.c.memory.Force(queuedCost(size))
		}
	}
	return f, err
}
