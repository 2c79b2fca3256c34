package rpc

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"

	"go.opentelemetry.io/otel/propagation"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/server"
)

// GatewayWindow is the gateway's flow control window. It limits how much stream data the gateway
// can buffer before the HTTP call is charged for that data.
const GatewayWindow = 64 << 10

// DialGateway returns an in-memory connection for the HTTP gateway. The server trusts the identity
// that ForwardCaller adds to each call on it. Responses can be received as an *Undecoded.
func (s *Server) DialGateway(opts ...grpc.DialOption) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///memory", append([]grpc.DialOption{
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return s.gateway.DialContext(ctx) }),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30), grpc.ForceCodecV2(codec{})),
		grpc.WithStaticStreamWindowSize(GatewayWindow), grpc.WithStaticConnWindowSize(connWindow.Get()),
	}, opts...)...)
}

// NewHTTPCall returns the call for an HTTP request, which is neither authenticated nor admitted yet.
func (s *Server) NewHTTPCall(r *http.Request) *Call {
	return s.newCall(newCaller(r.TLS, r.Header.Get(tokenHeader), r.RemoteAddr), r.Method+" "+r.URL.Path)
}

// NewHTTPCallAs is like NewHTTPCall, for a caller that the embedding application has authenticated.
func (s *Server) NewHTTPCallAs(principal string, r *http.Request) *Call {
	return s.newCall(server.Caller{Name: principal, Remote: r.RemoteAddr}, r.Method+" "+r.URL.Path)
}

// AdmitHTTP charges the principal of c for the request r and its connection, which may be nil. The
// caller must call release when it has sent the response.
func (s *Server) AdmitHTTP(c *Call, r *http.Request, conn *admission.Conn) (release func(), err error) {
	size := streamBytes + int64(len(r.RequestURI)) + headerSize(r.Header)
	if err := s.admit(c, conn, nil, size, admission.Normal); err != nil {
		return nil, err
	}
	return c.memory.Release, nil
}

// ForwardCaller overwrites the outgoing headers in ctx that identify the caller and its trace, with those for the
// HTTP request r.
func (c *Call) ForwardCaller(ctx context.Context, r *http.Request) context.Context {
	md, _ := metadata.FromOutgoingContext(ctx)
	md = metadata.Join(md) // Join returns a usable map even if md is nil
	md.Set(tokenHeader, r.Header.Get(tokenHeader))
	md.Set(callerHeader, c.Name)
	md.Set(nodeHeader, strings.Join(c.Nodes, " "))
	md.Set(remoteHeader, c.Remote)

	// The trace context is decoded and encoded again, because gRPC would reject a call with an unprintable header.
	var format propagation.TraceContext
	traceHeaders := propagation.MapCarrier{}
	format.Inject(format.Extract(ctx, propagation.HeaderCarrier(r.Header)), traceHeaders)
	for name, value := range traceHeaders {
		md.Set(name, value)
	}
	return metadata.NewOutgoingContext(ctx, md)
}

// DecodeResponse decodes a response from the gRPC server, and charges the HTTP call for the message
// and its JSON form.
func (c *Call) DecodeResponse(req any, raw Undecoded, into any) error {
	m, ok := into.(proto.Message)
	if !ok {
		return fmt.Errorf("unsupported message type %T", into)
	}

	if wire.Mutates(req) {
		c.mustFinish = true
	}
	if len(raw) > smallResponse {
		if err := c.ChargeResponse(2 * measure(m.ProtoReflect().Descriptor(), raw).bytes); err != nil {
			return responseError(req, err)
		}
	}
	c.mustFinish = true
	return proto.Unmarshal(raw, m)
}
