package server

import (
	"context"
	"io"
	"net/http"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
)

// lines reports whether an HTTP call accepts linesType.
func (c *call) lines() bool {
	for _, accept := range c.request.Header.Values("Accept") {
		for kind := range strings.SplitSeq(accept, ",") {
			kind, _, _ = strings.Cut(kind, ";")
			if strings.EqualFold(strings.TrimSpace(kind), linesType) {
				return true
			}
		}
	}
	return false
}

// checkQuery refuses query parameters that the call does not have, or takes in its body. The
// gateway would ignore them, and with them the condition of a write.
func checkQuery(r *http.Request, method string) error {
	if r.URL.RawQuery == "" {
		return nil
	}
	name := strings.ReplaceAll(strings.TrimPrefix(method, "/"), "/", ".")
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name))
	if err != nil {
		return err
	}
	input := d.(protoreflect.MethodDescriptor).Input()
	for key := range r.URL.Query() {
		if r.Method != http.MethodGet && r.Method != http.MethodDelete { // the gateway would ignore the parameter
			return api.StatusFromError(refuse(catalog.ErrInvalidArgument, "query parameter %.64q: %s takes its fields in the body", key, r.Method)).Err()
		}
		if !hasField(input, key) {
			return api.StatusFromError(refuse(catalog.ErrInvalidArgument, "unknown query parameter %.64q: want one of %s", key, strings.Join(parameters(input, ""), ", "))).Err()
		}
	}
	return nil
}

// parameters names the query parameters that fill the fields of m.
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

// hasField reports whether path names a field of m or of a message in it, by its proto or JSON
// name. A map field needs a key in brackets.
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

// gatewayContext checks a call of the gateway, and replaces the headers that identify the caller.
func gatewayContext(ctx context.Context, method string) (context.Context, error) {
	c := callOf(ctx)
	if err := checkQuery(c.request, method); err != nil {
		return nil, err
	}
	md, _ := metadata.FromOutgoingContext(ctx)
	md = metadata.Join(md) // md may be nil
	md.Set(tokenHeader, c.request.Header.Get(tokenHeader))
	md.Set(callerHeader, c.name)
	md.Set(nodeHeader, strings.Join(c.nodes, " "))
	md.Set(remoteHeader, c.remote)
	return metadata.NewOutgoingContext(ctx, md), nil
}

func gatewayUnary(ctx context.Context, method string, req, reply any, c *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	ctx, err := gatewayContext(ctx, method)
	if err != nil {
		return err
	}
	return writeStatus(req, invoke(ctx, method, req, reply, c, opts...))
}

func gatewayStream(ctx context.Context, d *grpc.StreamDesc, c *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	ctx, err := gatewayContext(ctx, method)
	if err != nil {
		return nil, err
	}
	stream, err := open(ctx, d, c, method, opts...)
	if err != nil || callOf(ctx).lines() {
		return stream, err
	}
	return &listPage{ClientStream: stream}, nil
}

// pageBytes is the approximate size of a list page, which is one JSON document. As JSON it is about
// three times as large. A page has at least one row.
const pageBytes = 1 << 20

// listPage joins the chunks of a list to one message, up to pageBytes. Its field next says where
// the next page begins. Other streams pass unchanged.
type listPage struct {
	grpc.ClientStream
	done bool
}

// RecvMsg implements grpc.ClientStream.
func (p *listPage) RecvMsg(into any) error {
	page, ok := into.(proto.Message)
	if !ok {
		return p.ClientStream.RecvMsg(into)
	}
	next := nextField(page.ProtoReflect().Descriptor())
	if next == nil {
		return p.ClientStream.RecvMsg(into)
	}
	if p.done {
		return io.EOF
	}
	p.done = true
	if err := p.ClientStream.RecvMsg(page); err != nil {
		return err
	}
	m := page.ProtoReflect()
	for size := proto.Size(page); m.Get(next).String() != "" && size < pageBytes; {
		chunk := m.New()
		if err := p.ClientStream.RecvMsg(chunk.Interface()); err == io.EOF { //nolint:errorlint // grpc gives io.EOF itself
			return nil // the limit is reached: next is the first row beyond it
		} else if err != nil {
			return err
		}
		size += proto.Size(chunk.Interface())
		m.Clear(next) // an empty next of the chunk would not replace it
		proto.Merge(page, chunk.Interface())
	}
	return nil
}

// nextField returns the field next, which every chunk of a list has, and no other message of a
// stream.
func nextField(m protoreflect.MessageDescriptor) protoreflect.FieldDescriptor {
	return m.Fields().ByName("next")
}
