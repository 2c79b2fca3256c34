package server

import (
	"context"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/health"
)

// hostRequest stands for a request to the embedding application, which knows the permission that it needs.
type hostRequest struct {
	need catalog.Permission
	// table, if set, selects the database instead of need.
	table catalog.Opt[catalog.TableID]
}

func (r hostRequest) scope(st *state.State, c *Caller, _ any) scope {
	switch {
	case r.table.Set:
		p, _ := st.Principal(c.Name)
		return scope{database: st.DatabaseFor(p, r.table.V), notFound: tableNotFound(uint64(r.table.V))}
	case r.need.KeyPrefix.Set:
		return scopeOfKeys(r.need.Role, r.need.KeyPrefix.V)
	default:
		return scope{database: r.need.Database}
	}
}

// String describes what the request needs, for the audit log.
func (r hostRequest) String() string {
	if r.table.Set {
		return fmt.Sprintf("%s of table %d", r.need.Role, r.table.V)
	}
	return r.need.String()
}

// CheckPermission authorizes a request to the embedding application as it would a change of the cluster.
func (s *Server) CheckPermission(ctx context.Context, caller Caller, need catalog.Permission) error {
	if err := state.CheckPermission(narrowestGrant(need)); err != nil { // a key may be longer than a granted prefix
		return err
	}
	return s.authorizeHost(ctx, caller, hostRequest{need: need})
}

// CheckTableRole is like CheckPermission, for a role in the database of a table that may be dropped.
func (s *Server) CheckTableRole(ctx context.Context, caller Caller, role catalog.Role, id catalog.TableID) error {
	if role < catalog.Reader || role > catalog.Admin {
		return Reject(catalog.ErrInvalidArgument, "role %s does not apply to a table, want reader, writer or admin", role)
	}
	return s.authorizeHost(ctx, caller, hostRequest{need: catalog.Permission{Role: role}, table: catalog.Some(id)})
}

func (s *Server) authorizeHost(ctx context.Context, caller Caller, req hostRequest) error {
	if s.node.TLS() == nil {
		return Reject(catalog.ErrSecurityDisabled, "this cluster has no certificates, so it cannot check permissions")
	}

	call := &Call{Caller: caller, Method: "stave.Server/Authorize"}
	err := s.Authorize(ctx, call, req)
	s.Audit(call, req, err)
	return s.clientError(err)
}

// AuthorizeService admits a call to a gRPC service of the embedding application, or one message of a stream, if the
// caller has any permission. A service that checks nothing itself is then closed to a principal that has been revoked.
func (s *Server) AuthorizeService(ctx context.Context, c *Call) error {
	err := s.authorizeServiceAt(s.node.State(), &c.Caller)
	if err == nil {
		return nil
	}

	if latest, readErr := s.latestAccessState(ctx); readErr != nil {
		err = s.wrapUnconfirmed(err)
	} else if err = s.authorizeServiceAt(latest, &c.Caller); err == nil {
		return nil
	}
	s.Audit(c, nil, err)
	return err
}

func (s *Server) authorizeServiceAt(st *state.State, c *Caller) error {
	p, err := s.permissions(st, c)
	switch {
	case err != nil:
		return err
	case p == undetermined:
		return errUndetermined
	case p != denyAll:
		return nil
	case !st.HasStrictAccess():
		s.node.Monitor().NoteMissingGrant(catalog.Grant{Principal: c.Name, Permission: health.ServicePermission})
		return nil
	default:
		return Reject(catalog.ErrAuthorization, "permission denied: %q needs any one permission, for example: %s",
			c.Name, health.GrantCommand(c.Name, health.ServicePermission))
	}
}
