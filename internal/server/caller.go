package server

import (
	"context"
	"net"
	"strings"
	"sync/atomic"

	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/raftnode"
)

// Caller identifies the sender of a call by its certificate or token. The token has not been
// validated yet, because its validity depends on the catalog state.
type Caller struct {
	// Name is the principal name. It is the common name of a verified certificate, or the name in
	// the token. It is empty if the call has neither a certificate nor a token.
	Name string
	// Nodes are the node IDs in the certificate.
	Nodes []string
	// Token is the hash of the token's secret. It is nil if the call has no token, and empty if the
	// Token is malformed.
	Token []byte
	// Remote is the address that the call came from.
	Remote string
	// HTTP is true if the call came through the HTTP gateway.
	HTTP bool
}

// Account returns the name under which the caller's resource usage is counted. If TLS is off, each
// remote host counts as a separate principal.
func (c *Caller) Account() string {
	if c.Name != "" {
		return c.Name
	}
	return admission.HostName(HostOf(c.Remote))
}

// HostOf returns addr without its port and trailing dot, if any.
func HostOf(addr string) string {
	if host, _, err := net.SplitHostPort(addr); err == nil {
		addr = host
	}
	return strings.TrimSuffix(strings.Trim(addr, "[]"), ".")
}

// Call is the state of one gRPC or HTTP call that the handlers share with the transport.
type Call struct {
	Caller
	// Method is the full gRPC method name, or the HTTP method and path.
	Method string
	// Meter is nil for the calls of Direct.
	Meter Meter
	// Aborted carries at most one reason to terminate the call; see Abort.
	Aborted chan error

	// operatorOnly is set if the call requires the Operator role regardless of the request's
	// contents.
	operatorOnly bool
	authorized   atomic.Pointer[authorization]
	writes       atomic.Int32 // see Writing
	sub          atomic.Pointer[watch.Subscription]
	// responseBytes is the memory that ChargeResponse has charged.
	responseBytes int64
}

// basis returns what the call's authorization depends on.
func (c *Call) basis() raftnode.Caller {
	if a := c.authorized.Load(); a != nil {
		return a.basis
	}
	return raftnode.Caller{}
}

// Writing reports whether a write on the stream has been submitted but has no response yet.
func (c *Call) Writing() bool { return c.writes.Load() > 0 }

// Subscription returns the subscription of a watch or feed, and nil for other calls.
func (c *Call) Subscription() *watch.Subscription { return c.sub.Load() }

type callKey struct{}

// WithCall returns a context that carries c. The context of every handler must carry a call.
func WithCall(ctx context.Context, c *Call) context.Context {
	return context.WithValue(ctx, callKey{}, c)
}

// CallOf returns the call stored in ctx, or nil.
func CallOf(ctx context.Context) *Call {
	c, _ := ctx.Value(callKey{}).(*Call)
	return c
}

// Principal returns the name of the caller of a gRPC call. It returns "" if TLS is off.
func Principal(ctx context.Context) string {
	if c := CallOf(ctx); c != nil {
		return c.Name
	}
	return ""
}

// Abort terminates a stream and reports the given error to the client. It returns false if the
// stream was already aborted.
func (c *Call) Abort(why error) bool {
	select {
	case c.Aborted <- why:
		return true
	default:
		return false
	}
}
