package stave

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/routing"
)

// Caller holds the credentials with which a request has reached the program, for [Server.Authorize]. The zero value
// has none.
type Caller struct {
	tls           *tls.ConnectionState
	authorization string // the value of the header
	remote        string
	call          *server.Call // set instead of the other fields for a service on the API port
}

// HTTPCaller returns the caller of a request to the program's own HTTP server. An Authorization header must have a
// token of the cluster, and takes precedence over a client certificate.
func HTTPCaller(r *http.Request) Caller {
	return Caller{tls: r.TLS, authorization: r.Header.Get("Authorization"), remote: r.RemoteAddr}
}

// TLSCaller returns the caller that has presented a client certificate on a connection of any protocol. The handshake
// must be complete.
func TLSCaller(s tls.ConnectionState) Caller { return Caller{tls: &s} }

// ServiceCaller returns the caller of a service that was registered with Config.RegisterServices, given the context of
// its handler.
func ServiceCaller(ctx context.Context) Caller { return Caller{call: server.CallOf(ctx)} }

// Authorize returns nil if the caller has a permission that includes need. Call it for every request to the program's
// own data, because a certificate stays valid after its principal's permissions have been revoked. To check one key,
// pass it as the prefix in [catalog.KeyPermission]. If the request selects a bucket, call [Server.AuthorizeBucket].
//
// The rules are those of the cluster's API. A certificate must be signed by the cluster's current CA, whichever CAs the
// program's server trusts. A node's certificate has all permissions while the node is a member.
//
// Authorize observes every revocation that completed before it was called. It therefore costs a linearizable read,
// which concurrent calls share, and waits for a leader. Denials are written to Config.AuditLog.
//
// Reject the request after any error:
//   - catalog.ErrAuthenticate: the caller has no valid certificate or token.
//   - catalog.ErrAuthorization: the caller lacks the permission. The message has the command that grants it.
//   - catalog.ErrInvalidArgument or catalog.ErrInvalidDatabase: need is not a valid permission.
//   - catalog.ErrSecurityDisabled: Config.TLS is not set.
//   - Others, such as catalog.ErrUnavailable: this node cannot decide, but another one may.
func (s *Server) Authorize(ctx context.Context, caller Caller, need catalog.Permission) error {
	identified, err := s.identify(caller)
	if err != nil {
		return err
	}
	return s.api.Handlers().CheckPermission(ctx, identified, need)
}

// AuthorizeBucket is like [Server.Authorize] for a request that selects a bucket, such as a [routing.Request] or a
// [routing.Read]. The caller needs the role, which is Reader, Writer or Admin, in the database that has the bucket's table.
// For a dropped table, that is the database from which it was dropped, and not a later one with the same name.
//
// Like the cluster's API, it returns catalog.ErrTableNotExist to a caller that only has access to other databases.
func (s *Server) AuthorizeBucket(ctx context.Context, caller Caller, role catalog.Role, b routing.TableBucket) error {
	identified, err := s.identify(caller)
	if err != nil {
		return err
	}
	return s.api.Handlers().CheckTableRole(ctx, identified, role, b.Table)
}

// identify verifies the credentials of a caller.
func (s *Server) identify(caller Caller) (server.Caller, error) {
	if err := s.Err(); err != nil {
		return server.Caller{}, fmt.Errorf("%w: node %s has stopped: %w", catalog.ErrUnavailable, s.cfg.ID, err)
	}
	if !isClosed(s.opened) {
		reason := s.waiting.Load().Reason
		return server.Caller{}, fmt.Errorf("%w: node %s is not open yet: %s", catalog.ErrUnavailable, s.cfg.ID, reason)
	}

	if caller.call != nil {
		return caller.call.Caller, nil
	}
	return s.api.IdentifyForeign(caller.tls, caller.authorization, caller.remote), nil
}
