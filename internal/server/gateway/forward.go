package gateway

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/server/rpc"
)

// acceptsNDJSON reports whether an HTTP call accepts ndjsonType.
func (c *call) acceptsNDJSON() bool {
	for _, accept := range c.request.Header.Values("Accept") {
		for kind := range strings.SplitSeq(accept, ",") {
			kind, _, _ = strings.Cut(kind, ";")
			if strings.EqualFold(strings.TrimSpace(kind), ndjsonType) {
				return true
			}
		}
	}
	return false
}

// checkQuery rejects query parameters that are unknown or that belong in the request body. The
// gateway would silently ignore them, which could drop the condition of a write.
func checkQuery(r *http.Request, method string) error {
	if r.URL.RawQuery == "" {
		return nil
	}

	d, err := describeMethod(method)
	if err != nil {
		return err
	}

	input := d.Input()
	for key := range r.URL.Query() {
		if r.Method != http.MethodGet && r.Method != http.MethodDelete { // the gateway would ignore the parameter
			return api.StatusFromError(server.Reject(catalog.ErrInvalidArgument,
				"query parameter %.64q: %s takes its fields in the body", key, r.Method)).Err()
		}
		if !hasField(input, key) {
			return api.StatusFromError(server.Reject(catalog.ErrInvalidArgument,
				"unknown query parameter %.64q: want one of %s", key, strings.Join(parameters(input, ""), ", "))).Err()
		}
	}
	return nil
}

// describeMethod returns the descriptor for a full gRPC method name.
func describeMethod(method string) (protoreflect.MethodDescriptor, error) {
	name := strings.ReplaceAll(strings.TrimPrefix(method, "/"), "/", ".")
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name))
	if err != nil {
		return nil, err
	}
	return d.(protoreflect.MethodDescriptor), nil
}

// parameters returns the names of the query parameters that correspond to the fields of m.
func parameters(m protoreflect.MessageDescriptor, prefix string) (out []string) {
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		name := prefix + string(f.Name())
		switch {
		case f.IsMap():
			out = append(out, name+"[KEY]")
		case f.Message() != nil && !f.IsList():
			out = append(out, parameters(f.Message(), name+".")...)
		case f.Message() == nil:
			out = append(out, name)
		}
	}
	return out
}

// hasField reports whether path identifies a field of m or of a nested message, by its proto or
// JSON name. A map field requires a key in brackets.
func hasField(m protoreflect.MessageDescriptor, path string) bool {
	path, key, keyed := strings.Cut(path, "[")
	if keyed && strings.Index(key, "]") != len(key)-1 {
		return false
	}

	for part := range strings.SplitSeq(path, ".") {
		if m == nil {
			return false
		}
		f := m.Fields().ByName(protoreflect.Name(part))
		if f == nil {
			f = m.Fields().ByJSONName(part)
		}
		if f == nil || f.IsMap() != keyed {
			return false
		}
		m = f.Message()
	}
	return true
}

// gatewayContext validates the query of a gateway call and overwrites the headers that identify the
// caller.
func gatewayContext(ctx context.Context, method string) (context.Context, error) {
	c := callOf(ctx)
	if err := checkQuery(c.request, method); err != nil {
		return nil, err
	}
	return c.ForwardCaller(ctx, c.request), nil
}

// interceptUnary is the interceptor for forwarded unary calls.
func (g *gateway) interceptUnary(
	ctx context.Context, method string, req, reply any, c *grpc.ClientConn, invoke grpc.UnaryInvoker,
	opts ...grpc.CallOption,
) error {
	ctx, err := gatewayContext(ctx, method)
	if err != nil {
		return err
	}
	var raw rpc.Undecoded
	if err := invoke(ctx, method, req, &raw, c, opts...); err != nil {
		return server.WriteStatus(req, err)
	}
	err = callOf(ctx).DecodeResponse(req, raw, reply)
	return g.handlers.StatusError(err)
}

// chargedStream is a gateway stream that charges received messages to its HTTP call.
type chargedStream struct {
	grpc.ClientStream
	gateway *gateway
	call    *call
	ctx     context.Context
	// If joined is true, the messages are merged into one page. If it is false, each message is
	// written to the HTTP client before the next one is received.
	joined bool
	req    any
}

// SendMsg implements grpc.ClientStream.
func (s *chargedStream) SendMsg(req any) error {
	s.req = req
	return s.ClientStream.SendMsg(req)
}

// RecvMsg implements grpc.ClientStream.
func (s *chargedStream) RecvMsg(into any) error {
	if !s.joined {
		s.call.ReleaseResponse()
	}
	var raw rpc.Undecoded
	if err := s.ClientStream.RecvMsg(&raw); err != nil {
		if cause := context.Cause(s.ctx); errors.Is(cause, errHostShutdown) {
			return s.gateway.handlers.StatusError(cause)
		}
		return err
	}
	err := s.call.DecodeResponse(s.req, raw, into)
	return s.gateway.handlers.StatusError(err)
}

// interceptStream is the interceptor for forwarded streams.
func (g *gateway) interceptStream(
	ctx context.Context, d *grpc.StreamDesc, c *grpc.ClientConn, method string, open grpc.Streamer,
	opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	ctx, err := gatewayContext(ctx, method)
	if err != nil {
		return nil, err
	}

	call := callOf(ctx)
	if err := call.Charge(rpc.GatewayWindow); err != nil {
		return nil, g.handlers.StatusError(err)
	}

	ctx, err = prepareMountedStream(ctx, method)
	if err != nil {
		return nil, g.handlers.StatusError(err)
	}

	stream, err := open(ctx, d, c, method, opts...)
	if err != nil {
		return nil, err
	}

	charged := &chargedStream{ClientStream: stream, gateway: g, call: call, ctx: ctx}
	if call.acceptsNDJSON() {
		return charged, nil
	}
	return &listPage{chargedStream: charged}, nil
}

// pageBytes is the approximate size of a list page in protobuf encoding. The page is sent as one
// JSON document, which is about three times as large. A page has at least one row.
var pageBytes = knob.New("gateway.pageBytes", 1<<20, 1)

// listPage merges the chunks of a list into one message of up to pageBytes. The message's "next"
// field identifies the start of the next page. Streams that are not lists pass through unchanged.
type listPage struct {
	*chargedStream
	done bool
}

// RecvMsg implements grpc.ClientStream.
func (p *listPage) RecvMsg(into any) error {
	page, ok := into.(proto.Message)
	if !ok {
		return p.chargedStream.RecvMsg(into)
	}

	next := nextField(page.ProtoReflect().Descriptor())
	if next == nil {
		return p.chargedStream.RecvMsg(into)
	}
	if p.done {
		return io.EOF
	}

	p.done = true
	p.joined = true
	if err := p.chargedStream.RecvMsg(page); err != nil {
		return err
	}

	m := page.ProtoReflect()
	for size := proto.Size(page); m.Get(next).String() != "" && size < pageBytes.Get(); {
		chunk := m.New()
		err := p.chargedStream.RecvMsg(chunk.Interface())
		if err == io.EOF { //nolint:errorlint // gRPC returns io.EOF unwrapped
			return nil // the row limit was reached; "next" identifies the first omitted row
		}
		if err != nil {
			return err
		}
		size += proto.Size(chunk.Interface())
		m.Clear(next) // Merge would not overwrite this field with an empty value
		proto.Merge(page, chunk.Interface())
	}
	return nil
}

// nextField returns the descriptor of m's "next" field, or nil if m has no such field. Among
// streamed messages, only list chunks have this field.
func nextField(m protoreflect.MessageDescriptor) protoreflect.FieldDescriptor {
	return m.Fields().ByName("next")
}
