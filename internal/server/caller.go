package server

import (
	"context"
	"net"
	"strings"

	"github.com/stavedb/stave/internal/admission"
)

// caller identifies the sender of a call by its certificate or token. The token has not been
// validated yet, because its validity depends on the catalog state.
type caller struct {
	// name is the principal name. It is the common name of a verified certificate, or the name in
	// the token. It is empty if the call has neither a certificate nor a token.
	name string
	// nodes are the node IDs in the certificate.
	nodes []string
	// token is the hash of the token's secret. It is nil if the call has no token, and empty if the
	// token is malformed.
	token []byte
	// remote is the address that the call came from.
	remote string
}

// account returns the name under which the caller's resource usage is counted. If TLS is off, each
// remote host counts as a separate principal.
func (c *caller) account() string {
	if c.name != "" {
		return c.name
	}
	return admission.HostName(hostOf(c.remote))
}

// hostOf returns addr without its port and trailing dot, if any.
func hostOf(addr string) string {
	if host, _, err := net.SplitHostPort(addr); err == nil {
		addr = host
	}
	return strings.TrimSuffix(strings.Trim(addr, "[]"), ".")
}

type callKey struct{}

// callOf returns the call stored in ctx, or nil.
func callOf(ctx context.Context) *call {
	c, _ := ctx.Value(callKey{}).(*call)
	return c
}

// Principal returns the name of the caller of a gRPC call. It returns "" if TLS is off.
func Principal(ctx context.Context) string {
	if c := callOf(ctx); c != nil {
		return c.name
	}
	return ""
}

// abort terminates a stream and reports the given error to the client. It returns false if the
// stream was already aborted.
func (c *call) abort(why error) bool {
	select {
	case c.aborted <- why:
		return true
	default:
		return false
	}
}
