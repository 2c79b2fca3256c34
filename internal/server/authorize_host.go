package server

import (
	"context"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// hostRequest stands for a request to the embedding application, which knows the permission that it needs.
type hostRequest struct{ need catalog.Permission }

func (r hostRequest) requirement() requirement {
	sc := scope{database: r.need.Database}
	if r.need.KeyPrefix.Set {
		sc = scopeOfKeys(r.need.Role, r.need.KeyPrefix.V)
	}
	return requirement{role: r.need.Role, scope: func(*state.State, *Caller, any) scope { return sc }}
}

// CheckPermission authorizes a request to the embedding application as it would a change of the cluster.
func (s *Server) CheckPermission(ctx context.Context, caller Caller, need catalog.Permission) error {
	if s.node.TLS() == nil {
		return Reject(catalog.ErrSecurityDisabled, "this cluster has no certificates, so it cannot check permissions")
	}
	if err := state.CheckPermission(narrowestGrant(need)); err != nil { // a key may be longer than a granted prefix
		return err
	}

	call := &Call{Caller: caller, Method: "stave.Server/Authorize"}
	req := hostRequest{need: need}
	err := s.Authorize(ctx, call, req)
	s.Audit(call, req, err)
	return s.clientError(err)
}
