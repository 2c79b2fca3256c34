package server

import (
	"context"
	"errors"
	"strings"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
)

// A request is counted once, by the node that received it, with the code that its caller gets. A call is a request. So
// is each command and read of a batch, under the method of the unary call that does the same.
//
// Each command and point read also has a span. It has no children, so it is created when its outcome is known.

const codeOK = "OK"

// ObserveCall records a call that has ended. The error is the one that the caller receives.
func (s *Server) ObserveCall(fullMethod string, err error, took time.Duration) {
	s.metrics.method(methodLabel(fullMethod)).observe(s.codeLabel(err), took)
}

// CountCall is like ObserveCall, for a call whose duration says nothing about the node: it was rejected before it
// started, or its caller decided when it ended.
func (s *Server) CountCall(fullMethod string, err error) {
	s.metrics.requests.WithLabelValues(methodLabel(fullMethod), s.codeLabel(err)).Inc()
}

// ObserveZooKeeper records a request to the ZooKeeper port. The operation must be one of a fixed set of names.
func (s *Server) ObserveZooKeeper(operation string, code znode.Code, took time.Duration) {
	method := "ZooKeeper/" + operation
	label := code.String()
	s.metrics.method(method).observe(label, took)
	if s.tracer == nil {
		return
	}

	_, span := s.tracer.Start(context.Background(), method, trace.WithTimestamp(time.Now().Add(-took)),
		trace.WithSpanKind(trace.SpanKindServer))
	span.SetAttributes(attribute.String("stave.method", method), attribute.String("stave.code", label))
	if code != 0 {
		span.SetStatus(codes.Error, label)
	}
	span.End()
}

// observeCommands records commands whose outcomes are known, and which were received together.
func (s *Server) observeCommands(ctx context.Context, call *Call, list []command) {
	took := time.Since(list[0].received)
	for i := range list {
		c := &list[i]
		if call.carriesBatches() {
			s.metrics.methodOf(c.req, call).observe(s.codeLabel(c.Err), took)
		}
		if s.tracer != nil {
			s.traceCommand(ctx, call, c)
		}
	}
}

// observeReads records point reads whose outcomes are known.
func (s *Server) observeReads(ctx context.Context, call *Call, reads []pointRead, received time.Time) {
	took := time.Since(received)
	for i := range reads {
		r := &reads[i]
		if call.carriesBatches() {
			s.metrics.methodOf(r.req, call).observe(s.codeLabel(r.err), took)
		}
		if s.tracer != nil {
			s.traceRead(ctx, call, r, received)
		}
	}
}

// carriesBatches reports whether the call is a stream of commands or reads, or stands in for one.
func (c *Call) carriesBatches() bool {
	return c.Method == pb.Cluster_Commands_FullMethodName || c.Method == pb.Cluster_Reads_FullMethodName
}

func (s *Server) traceCommand(ctx context.Context, call *Call, c *command) {
	name := "propose an invalid command"
	if c.cmd != nil {
		name = "propose " + c.cmd.Kind().String()
	}

	span := s.startSpan(ctx, call, name, c.received)
	span.SetAttributes(
		attribute.Int64("stave.revision", int64(c.Result.Revision)),
		attribute.Float64("stave.queue_seconds", c.Times.Queue.Seconds()),
		attribute.Float64("stave.replication_seconds", c.Times.Replication.Seconds()),
		attribute.Float64("stave.apply_seconds", c.Times.Apply.Seconds()),
	)
	s.endSpan(span, call, c.req, c.Err)
}

func (s *Server) traceRead(ctx context.Context, call *Call, r *pointRead, received time.Time) {
	span := s.startSpan(ctx, call, "read "+s.metrics.labelOf(r.req, call), received)
	span.SetAttributes(attribute.String("stave.consistency", r.want.Level.String()))
	s.endSpan(span, call, r.req, r.err)
}

// startSpan starts the span of a command or read. On a stream, it starts a new trace, because the stream carries the
// requests of unrelated callers for hours.
func (s *Server) startSpan(ctx context.Context, call *Call, name string, received time.Time) trace.Span {
	options := []trace.SpanStartOption{trace.WithTimestamp(received)}
	isStream := call.carriesBatches() && call.Meter != nil
	if isStream {
		options = append(options, trace.WithNewRoot(), trace.WithLinks(trace.LinkFromContext(ctx)))
	}

	_, span := s.tracer.Start(ctx, name, options...)
	return span
}

func (s *Server) endSpan(span trace.Span, call *Call, req any, err error) {
	defer span.End()
	if !span.IsRecording() {
		return
	}

	span.SetAttributes(
		attribute.String("stave.method", s.metrics.labelOf(req, call)),
		attribute.String("stave.account", call.Account()),
		attribute.String("stave.code", s.codeLabel(err)),
	)
	if err != nil {
		span.SetStatus(codes.Error, s.clientError(err).Error())
	}
}

// methodLabel shortens a full method name, as in "KV/Put".
func methodLabel(fullMethod string) string {
	return strings.TrimPrefix(strings.TrimPrefix(fullMethod, "/"), "stave.v1.")
}

// codeLabel returns "OK", the name of a Stave error code, or a gRPC code with the prefix "RPC_". It describes the
// error that the caller gets, because anyone may scrape the metrics, and a denial can hide that an object exists.
func (s *Server) codeLabel(err error) string {
	if err == nil {
		return codeOK
	}

	err = s.clientError(err)
	if code, ok := errors.AsType[catalog.Code](err); ok { // the usual case needs no conversion
		return code.String()
	}

	received := api.ErrorFromStatus(api.StatusFromError(err))
	if rpc, ok := errors.AsType[*api.RPCError](received); ok {
		return "RPC_" + strings.ToUpper(rpc.Status.String())
	}
	return api.CodeOf(received).String()
}
