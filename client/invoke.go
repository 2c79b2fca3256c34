package client

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	otelcodes "go.opentelemetry.io/otel/codes"
	oteltrace "go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// Invoke performs a unary call. It implements grpc.ClientConnInterface for generated stubs.
//
// A write is assigned the client's ID and next sequence number, unless it already has a client
// reference, and is retried until it gets a final response or the deadline passes. A read is
// retried on other nodes. Linearizable and stale reads of a single object are batched unless the
// call has options or outgoing metadata; see WithBatching. Batched responses share one header, which
// must not be modified.
//
// Invoke does not modify args, and the caller must not modify it until Invoke returns.
func (c *Client) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	req, argsValid := args.(proto.Message)
	out, replyValid := reply.(proto.Message)
	if !argsValid || !replyValid {
		return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: "args and reply must be protobuf messages"}
	}

	ctx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()

	if c.cfg.tracer == nil {
		return c.invoke(ctx, method, req, out, opts)
	}

	ctx, span := c.cfg.tracer.Start(ctx, "call "+strings.TrimPrefix(method, "/"))
	defer span.End()

	err := c.invoke(ctx, method, req, out, opts)
	if err != nil {
		span.SetStatus(otelcodes.Error, err.Error())
	}
	return err
}

// isTraced reports whether a call belongs to a sampled trace. Such a call is not batched.
func (c *Client) isTraced(ctx context.Context) bool {
	return c.cfg.tracer != nil && oteltrace.SpanContextFromContext(ctx).IsSampled()
}

func (c *Client) invoke(ctx context.Context, method string, req, reply proto.Message, opts []grpc.CallOption) error {
	if done, err := c.readDirect(ctx, req, reply, opts); done {
		return err
	}

	kind := c.kindOf(req)
	invocation := c.newCall(method, kind, linkChoice{
		preferLeader: !kind.isIdempotent() || prefersLeader(req),
		readOnly:     !wire.Mutates(req),
	})
	if m := c.encodeBatchedRead(ctx, req, opts); m != nil {
		return invocation.run(ctx, invocation.batchedRead(m, req, reply))
	}
	if err := checkSendable(req); err != nil {
		return err
	}

	if w, ok := req.(wire.Request); ok {
		return c.write(ctx, invocation, w, reply, opts)
	}
	return invocation.run(ctx, invocation.unary(req, reply, opts))
}

// write performs a unary write.
func (c *Client) write(
	ctx context.Context, write *call, req wire.Request, reply proto.Message, opts []grpc.CallOption,
) error {
	if write.kind.needsTicket() {
		if err := c.enterWindow(ctx, write, proto.Size(req)); err != nil {
			return err
		}
	}

	err := write.run(ctx, func(ctx context.Context, l *link) error {
		ref := req.GetClient()
		if write.kind != kindCallerSequencedWrite {
			ref = write.ticket.ref()
		}
		attempt := write.unary(withRef(req, ref), reply, opts)
		return attempt(ctx, l)
	})

	c.resolveOutcome(write, err)
	return err
}

// enterWindow waits until the send window has room for a write. After it has succeeded, the caller must
// call resolveOutcome.
func (c *Client) enterWindow(ctx context.Context, write *call, size int) error {
	if admitted := c.window.acquire(ctx, size+writeOverhead, c.pool.ctx.Done()); admitted {
		write.requestBytes = size
		write.windowBytes = size + writeOverhead
		return nil
	}

	if err := c.pool.checkReachable(); err != nil {
		write.trace.recordNoNode(err)
	} else {
		write.trace.record(errCongested)
	}
	return write.giveUp(ctx)
}

// resolveOutcome cancels a write in the background if the write failed with an unknown outcome. The
// cluster responds to the cancellation either with the write's result, or with a guarantee that the
// write will never be executed. Only then may the watermark advance past the write's sequence
// number.
//
// Cancellations always use a command stream. It distinguishes the write's result from a refusal of the
// cancellation, and adds less load than unary calls when a cluster is overloaded.
func (c *Client) resolveOutcome(write *call, err error) {
	if write.link != nil { // the next write will probably use the same link
		c.window.setMinRoundTrip(write.link.window.minRoundTrip())
	}

	t := write.ticket
	if t.reg == nil || !errors.Is(err, catalog.ErrOutcomeUnknown) {
		c.window.release(write.windowBytes)
		return
	}

	o := c.results.open(t)
	if t.isLost() {
		c.window.release(write.windowBytes)
		o.resolve(OutcomeLost, catalog.Result{})
		return
	}

	started := c.spawn(func(ctx context.Context) {
		leaveWindow := c.window.startCancellation(write.windowBytes)
		state, result := c.cancelWrite(ctx, t, sync.OnceFunc(leaveWindow))
		o.resolve(state, result)
	})
	if !started {
		o.resolve(OutcomeLost, catalog.Result{})
	}
}

// cancelWrite sends a cancellation with the sequence number of a write that is in doubt, until the
// outcome is known or can no longer be determined. It calls leaveWindow whenever a cancellation has returned.
func (c *Client) cancelWrite(ctx context.Context, t ticket, leaveWindow func()) (OutcomeState, catalog.Result) {
	for {
		cancellation := c.newBatchedWrite(pb.Cluster_CancelWrite_FullMethodName)
		cancellation.ticket = t
		cancellation.phase = phaseInDoubt

		req := &pb.CancelWriteRequest{}
		res, err := c.runBatched(ctx, cancellation, req, encodeMember(commandFields, req))
		leaveWindow() // a cancellation that nodes keep rejecting must not block other writes

		switch {
		case errors.Is(err, catalog.ErrCanceled):
			return OutcomeNever, catalog.Result{}
		case !errors.Is(err, catalog.ErrOutcomeUnknown):
			return OutcomeKnown, res
		case t.isLost():
			return OutcomeLost, catalog.Result{}
		}

		if err := platform.Sleep(ctx, maxBackoff); err != nil {
			return OutcomeLost, catalog.Result{}
		}
	}
}

// Do executes a command and returns its result. It retries automatically, and the cluster
// deduplicates retries, so the command takes effect at most once. Concurrent commands are batched,
// and may be executed in any order.
//
// If the cluster rejects the command, the error is a *catalog.Error, and the result contains that
// error's code. catalog.ErrOutcomeUnknown means that the command may have been executed. Any other
// error guarantees that nothing changed.
//
// cmd must not be modified until Do returns.
func (c *Client) Do(ctx context.Context, cmd catalog.Command) (catalog.Result, error) {
	req, err := wire.RequestFromCommand(cmd)
	if err != nil {
		return catalog.Result{}, err
	}

	var encoded []byte
	if c.cfg.batching && c.cfg.registers && !c.isTraced(ctx) {
		encoded = encodeMember(commandFields, req)
	}
	if encoded == nil {
		method, reply, err := unaryOf(req)
		if err != nil {
			return catalog.Result{}, err
		}
		err = c.Invoke(ctx, method, req, reply)
		return resultOf(reply, err), err
	}

	ctx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()

	write := c.newBatchedWrite(cmd.Kind().String())
	if err := c.enterWindow(ctx, write, len(encoded)); err != nil {
		return resultOf(nil, err), err
	}

	res, err := c.runBatched(ctx, write, req, encoded)
	c.resolveOutcome(write, err)
	return res, err
}

func (c *Client) newBatchedWrite(method string) *call {
	return c.newCall(method, kindBatchedWrite, linkChoice{preferLeader: true})
}

// runBatched performs a call from newBatchedWrite. The encoded argument comes from encodeMember.
func (c *Client) runBatched(
	ctx context.Context,
	write *call,
	req wire.Request,
	encoded []byte,
) (catalog.Result, error) {
	var out *pb.CommandOutcome
	err := write.run(ctx, func(ctx context.Context, l *link) (err error) {
		out, err = c.commandDirect(ctx, l, write, req)
		if err != nil {
			return err
		}
		if out == nil {
			cmd := sequencedCommand{sequence: write.ticket.seq, command: encoded}
			_, out, err = l.batcherFor(req).do(ctx, write, cmd, len(encoded))
			if err != nil {
				return err
			}
		}

		if out.GetSequence() != write.ticket.seq {
			return errResponseOrder
		}
		if out.GetError() != nil {
			return api.ErrorFromProto(out.GetError())
		}
		return nil
	})
	if err != nil {
		return resultOf(nil, err), err
	}

	res := wire.ResultFromProto(out.GetResult())
	return res, res.Err()
}

type hasResult interface{ GetResult() *pb.Result }

// resultOf extracts a command's result from the response or the error.
func resultOf(reply proto.Message, err error) catalog.Result {
	if r, ok := reply.(hasResult); ok && err == nil {
		return wire.ResultFromProto(r.GetResult())
	}
	var rejection *catalog.Error
	if errors.As(err, &rejection) {
		return catalog.Result{Rejection: *rejection}
	}
	return catalog.Result{Rejection: catalog.Error{Code: api.CodeOf(err)}}
}

// unaryOf returns the unary method that accepts req, and an empty message of that method's response
// type.
func unaryOf(req wire.Request) (method string, reply proto.Message, err error) {
	name := req.ProtoReflect().Descriptor().FullName()
	var files []protoreflect.FileDescriptor
	protoregistry.GlobalFiles.RangeFilesByPackage(name.Parent(), func(f protoreflect.FileDescriptor) bool {
		files = append(files, f)
		return true
	})

	for _, file := range files {
		for i := range file.Services().Len() {
			methods := file.Services().Get(i).Methods()
			for j := range methods.Len() {
				m := methods.Get(j)
				if m.Input().FullName() != name || m.IsStreamingClient() || m.IsStreamingServer() {
					continue
				}
				t, err := protoregistry.GlobalTypes.FindMessageByName(m.Output().FullName())
				if err != nil {
					return "", nil, fmt.Errorf("response type of %s: %w", m.FullName(), err)
				}
				return "/" + string(m.Parent().FullName()) + "/" + string(m.Name()), t.New().Interface(), nil
			}
		}
	}
	return "", nil, &catalog.Error{Code: catalog.ErrUnknownCommand, Message: fmt.Sprintf("no RPC method accepts %s", name)}
}
