package call

import (
	"context"
	"errors"
	"fmt"
	"strings"

	otelcodes "go.opentelemetry.io/otel/codes"
	oteltrace "go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// Invoke makes a unary call, as client.Client.Invoke describes.
func (c *Caller) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	req, argsValid := args.(proto.Message)
	out, replyValid := reply.(proto.Message)
	if !argsValid || !replyValid {
		return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: "args and reply must be protobuf messages"}
	}

	ctx, cancel := c.WithDefaultTimeout(ctx)
	defer cancel()

	if c.cfg.Tracer == nil {
		return c.invoke(ctx, method, req, out, opts)
	}

	ctx, span := c.cfg.Tracer.Start(ctx, "call "+strings.TrimPrefix(method, "/"))
	defer span.End()

	err := c.invoke(ctx, method, req, out, opts)
	if err != nil {
		span.SetStatus(otelcodes.Error, err.Error())
	}
	return err
}

// isTraced reports whether a call belongs to a sampled trace. Such a call is not batched.
func (c *Caller) isTraced(ctx context.Context) bool {
	return c.cfg.Tracer != nil && oteltrace.SpanContextFromContext(ctx).IsSampled()
}

func (c *Caller) invoke(ctx context.Context, method string, req, reply proto.Message, opts []grpc.CallOption) error {
	if done, err := c.readDirect(ctx, req, reply, opts); done {
		return err
	}

	invocation := c.newCall(method, c.classify(req))
	if m := c.encodeBatchedRead(ctx, invocation.class, req, opts); m != nil {
		return invocation.run(ctx, invocation.batchedRead(m, req, reply))
	}
	if err := CheckSendable(req); err != nil {
		return err
	}

	if w, ok := req.(wire.Request); ok {
		return c.write(ctx, invocation, w, reply, opts)
	}
	return invocation.run(ctx, invocation.unary(req, reply, opts))
}

// write performs a unary write.
func (c *Caller) write(
	ctx context.Context, write *call, req wire.Request, reply proto.Message, opts []grpc.CallOption,
) error {
	err := write.run(ctx, func(ctx context.Context, l *connection.Link) error {
		ref := req.GetClient()
		if write.class.kind != kindCallerSequencedWrite {
			ref = write.ticket.ref()
		}
		attempt := write.unary(withRef(req, ref), reply, opts)
		return attempt(ctx, l)
	})

	c.finishWrite(ctx, write, err)
	return c.explainDenial(ctx, write, req, err)
}

// explainDenial replaces the denial of the client's registration with that of the write which needed it. Only the
// latter names the permission to grant.
func (c *Caller) explainDenial(ctx context.Context, write *call, req wire.Request, err error) error {
	isUnregistered := write.class.kind.needsTicket() && write.ticket.reg == nil
	if !isUnregistered || !errors.Is(err, catalog.ErrAuthorization) {
		return err
	}

	method, reply, lookupErr := unaryOf(req)
	if lookupErr != nil {
		return err
	}

	denial := c.invoke(ctx, method, withRef(req, wire.DryRunRef()), reply, nil)
	if errors.Is(denial, catalog.ErrAuthorization) {
		return denial
	}
	return err
}

// Do executes a command, as client.Client.Do describes. The request must be that of the command.
func (c *Caller) Do(ctx context.Context, cmd catalog.Command, req wire.Request) (catalog.Result, error) {
	var encoded []byte
	if c.cfg.Batching && c.cfg.Registers && !c.isTraced(ctx) {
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

	ctx, cancel := c.WithDefaultTimeout(ctx)
	defer cancel()

	write := c.newCall(cmd.Kind().String(), batchedWriteClass(len(encoded)))
	res, err := c.runBatched(ctx, write, req, encoded)
	c.finishWrite(ctx, write, err)
	return res, c.explainDenial(ctx, write, req, err)
}

// runBatched performs a call of kindBatchedWrite. The encoded argument comes from encodeMember.
func (c *Caller) runBatched(
	ctx context.Context,
	write *call,
	req wire.Request,
	encoded []byte,
) (catalog.Result, error) {
	var out *pb.CommandOutcome
	err := write.run(ctx, func(ctx context.Context, l *connection.Link) (err error) {
		out, err = c.commandDirect(ctx, l, write, req)
		if err != nil {
			return err
		}
		if out == nil {
			cmd := sequencedCommand{sequence: write.ticket.seq, command: encoded}
			pending := batchersOf(l).forCommand(req).do(ctx, write, cmd, len(encoded))
			if pending.err != nil {
				write.lateResponse = pending.late
				return pending.err
			}
			out = pending.response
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
