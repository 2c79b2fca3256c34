package server

import (
	"context"
	"crypto/subtle"
	"errors"
	"reflect"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/wire"
)

// authorization holds a call's most recently authorized request and the caller's permissions. For a
// client stream, req is nil.
type authorization struct {
	req       any
	principal *catalog.Principal
}

// These sentinel principals represent a caller that has all permissions and a caller that has none.
var (
	allowAll = &catalog.Principal{
		Permissions: []catalog.Permission{{Role: catalog.Operator, Database: catalog.AllDatabases}},
	}
	denyAll = &catalog.Principal{}
	// The undetermined principal represents a client whose permissions are unknown, because the
	// local state may lack grants and revocations from before this node started. This principal has
	// no permissions. See accessFloor.
	undetermined = &catalog.Principal{}
)

// permissions returns the caller's permissions in st. It returns an error if the caller cannot be
// authenticated.
func (s *Server) permissions(st *state.State, c *caller) (*catalog.Principal, error) {
	p, ok := st.Principal(c.name)
	switch {
	case s.node.TLS() == nil:
		return allowAll, nil
	case c.token != nil && (!ok || !hasToken(p, c.token)):
		return nil, reject(catalog.ErrAuthenticate,
			"token is unknown, revoked or expired: an operator can create a new one with 'stave access token'")
	case c.name == "":
		return nil, reject(catalog.ErrAuthenticate,
			"authentication required: present a token or a client certificate with a common name")
	case s.isMember(c):
		return allowAll, nil
	case !s.floor.reached(st):
		return undetermined, nil
	case !st.AuthorizationEnabled():
		return allowAll, nil
	case !ok:
		return denyAll, nil
	}
	return p, nil
}

// isMember reports whether the caller has the certificate of a current member or of this node. This
// node's certificate is accepted separately because the node may not know any members yet.
func (s *Server) isMember(c *caller) bool {
	return slices.Contains(c.nodes, s.id) || slices.ContainsFunc(c.nodes, s.node.HasMember)
}

// hasToken reports whether one of a principal's unexpired tokens has the given hash.
func hasToken(p *catalog.Principal, hash []byte) bool {
	for _, t := range p.Tokens {
		if subtle.ConstantTimeCompare(t.Hash, hash) == 1 {
			return time.Now().UnixMilli() < int64(t.ExpireTime)
		}
	}
	return false
}

// authorizeAt checks whether the caller may send req in state st, and returns the caller's
// permissions in that state. If req is nil, it only authenticates the caller.
func (s *Server) authorizeAt(st *state.State, c *caller, req any) (*catalog.Principal, error) {
	var n requirement
	if req != nil {
		var ok bool
		if n, ok = requirements[reflect.TypeOf(req)]; !ok {
			return nil, reject(catalog.ErrAuthorization, "permission denied: no permission is defined for %T", req)
		}
	}
	if n.role == unauthenticated {
		return denyAll, nil
	}
	for _, nested := range wire.Nested(req) {
		if _, err := s.authorizeAt(st, c, nested); err != nil {
			return nil, err
		}
	}
	if s.cfg.AwaitRestore {
		if err := s.checkAwaitRestore(st, c, req); err != nil {
			return nil, err
		}
	}
	p, err := s.permissions(st, c)
	switch {
	case err != nil:
		return nil, err
	case p == undetermined && !allowedUndetermined(req):
		return nil, errUndetermined
	case p.Allows(catalog.Operator, catalog.AllDatabases):
		return p, s.checkSecurityEnabled(req)
	case n.scope == nil:
		return p, nil
	}
	sc := n.scope(st, c, req)
	switch {
	case sc.denied != nil:
		return nil, sc.denied
	case sc.database == "" && len(p.Permissions) > 0, sc.database != "" && p.Allows(n.role, sc.database):
		return p, nil
	case sc.hidden != nil && len(p.Permissions) > 0:
		return nil, &hiddenError{sc.hidden}
	case sc.hidden != nil:
		sc.database = ""
	}
	return nil, n.denied(c, sc.database)
}

// checkAwaitRestore returns an error if the cluster is still waiting for a restore and req is not
// allowed until then. See Config.AwaitRestore.
func (s *Server) checkAwaitRestore(st *state.State, c *caller, req any) error {
	if cl := st.Cluster(); s.isMember(c) || cl.Restored() {
		return nil
	}
	switch req.(type) {
	case nil, *pb.StatusRequest:
		return nil
	case *pb.SnapshotRestoreRequest:
		if s.node.TLS() == nil {
			return nil
		}
		return withReason(catalog.ReasonNodeCertRequired, reject(catalog.ErrAuthorization,
			"this cluster is new and only accepts a snapshot from a caller with a node certificate"))
	}
	return reject(catalog.ErrUnavailable,
		"this cluster is new and is waiting for a snapshot to be restored: see 'stave snapshot restore'")
}

// hiddenError is a permission denial that is reported to the client as a not-found error.
type hiddenError struct{ error }

// Unwrap returns the error that the client receives.
func (e *hiddenError) Unwrap() error { return e.error }

func (n requirement) denied(c *caller, database string) error {
	if len(c.nodes) > 0 {
		return reject(catalog.ErrAuthorization,
			"node %s is not a member of the cluster: an operator can add it with 'stave cluster add %[1]s=HOST:PORT'",
			c.nodes[0])
	}
	if database == "" {
		return reject(catalog.ErrAuthorization,
			"permission denied: %s has no permissions; an operator can grant one with 'stave access grant %s ROLE DATABASE'",
			c.name, c.name)
	}
	r := catalog.Permission{Role: n.role, Database: database}
	if database == catalog.AllDatabases && !r.Role.ClusterWide() {
		return reject(catalog.ErrAuthorization,
			"permission denied: %s needs the %s role on all databases; an operator can grant it with 'stave access grant %s %s'",
			c.name, r.Role, c.name, shellQuoted(r))
	}
	return reject(catalog.ErrAuthorization,
		"permission denied: %s needs the permission '%s'; an operator can grant it with 'stave access grant %s %s'",
		c.name, r, c.name, r)
}

// shellQuoted formats a permission for use as shell arguments.
func shellQuoted(r catalog.Permission) string {
	return strings.ReplaceAll(r.String(), catalog.AllDatabases, `"`+catalog.AllDatabases+`"`)
}

// checkSecurityEnabled rejects access control requests if TLS is off, because callers then have no
// identity.
func (s *Server) checkSecurityEnabled(req any) error {
	if s.node.TLS() != nil {
		return nil
	}
	switch req.(type) {
	case *pb.GrantRequest, *pb.RevokeRequest, *pb.AddTokenRequest, *pb.ListPrincipalsRequest:
		return reject(catalog.ErrSecurityDisabled,
			"this cluster has no certificates, so callers are not authenticated and have all permissions")
	}
	return nil
}

// unconfirmed returns the error for a denial that this node could not confirm with the leader.
func (s *Server) unconfirmed(denial error) error {
	if errors.Is(denial, catalog.ErrUnavailable) {
		return denial
	}
	return reject(catalog.ErrUnavailable,
		"%s; this node cannot reach the leader to check whether that has changed", s.clientError(denial))
}

// authorize checks a request against this node's state and stores the authorization in the call.
//
// Only the leader is known to have the latest state. A follower therefore reads the latest state in
// two cases. Before it denies a request, it checks whether the permission was just granted. Before
// it forwards a write, it checks whether the permission was just revoked. A node that has just
// started does not even know whether access control is enabled. If the node cannot read the latest
// state, it returns an error that sends the client to another node.
func (s *Server) authorize(ctx context.Context, c *call, req any) error {
	p, err := s.authorizeAt(s.node.State(), &c.caller, req)
	if _, write := req.(wire.Request); c.name != "" && (err != nil || write) {
		newest, nerr := s.latestAccessState(ctx)
		switch {
		case nerr == nil:
			p, err = s.authorizeAt(newest, &c.caller, req)
		case err == nil:
			err = nerr
		default:
			err = s.unconfirmed(err)
		}
	}
	if err == nil {
		c.authorized.Store(&authorization{req, p})
	}
	return err
}

// latestAccessState returns a state that reflects every grant and revocation so far. If TLS is off,
// it returns the local state.
func (s *Server) latestAccessState(ctx context.Context) (st *state.State, err error) {
	switch {
	case s.node.TLS() == nil, s.node.Leads():
		st = s.node.State()
	case s.node.Leader() == "":
		err = &catalog.NotLeaderError{}
	default:
		st, err = s.readLatest(ctx)
	}
	if err == nil {
		s.floor.record(st)
	}
	return st, err
}

// reauthorize authorizes the request again, this time against the state that is used to build the
// response.
func (s *Server) reauthorize(ctx context.Context, st *state.State) error {
	c := callOf(ctx)
	if c == nil || c.authorized.Load() == nil {
		return nil
	}
	req := c.authorized.Load().req
	p, err := s.authorizeAt(st, &c.caller, req)
	if err == nil {
		c.authorized.Store(&authorization{req, p})
	}
	return err
}

// callerPermissions returns the caller's permissions, for use in filtering the response.
func callerPermissions(ctx context.Context) *catalog.Principal {
	if c := callOf(ctx); c != nil {
		if p := c.authorized.Load(); p != nil {
			return p.principal
		}
	}
	return denyAll
}

// checkStillAuthorized returns an error if the permissions that a stream depends on have been
// revoked.
func (s *Server) checkStillAuthorized(c *call) error {
	was := c.authorized.Load()
	if was == nil || s.node.TLS() == nil {
		return nil
	}
	now, err := s.authorizeAt(s.node.State(), &c.caller, was.req)
	if err != nil || now == was.principal {
		return err
	}
	if r, ok := was.req.(*pb.WatchRequest); ok && r.GetFilter().GetDatabase() == "" && r.GetFilter().GetTable() == "" &&
		!now.Includes(was.principal) {
		return reject(catalog.ErrAuthorization,
			"watch canceled: a permission of %s was revoked; start a new watch to continue with the remaining permissions",
			c.name)
	}
	return nil
}

// ListPrincipals implements pb.AccessServer.
func (s *service) ListPrincipals(
	r *pb.ListPrincipalsRequest, out grpc.ServerStreamingServer[pb.ListPrincipalsResponse],
) error {
	v, err := s.readForList(out.Context(), r.GetConsistency())
	if err != nil {
		return err
	}
	list := chunker[*pb.Principal]{limit: r.GetLimit(), send: func(rows []*pb.Principal, next string) error {
		return out.Send(&pb.ListPrincipalsResponse{Header: v.header, Principals: rows, Next: next})
	}}
	all, own := callerPermissions(out.Context()).Allows(catalog.Operator, catalog.AllDatabases), callOf(out.Context()).name
	for p := range v.Principals() {
		if p.Name >= r.GetFrom() && (all || p.Name == own) && !list.add(p.Name, wire.PrincipalToProto(p)) {
			break
		}
	}
	return list.finish()
}
