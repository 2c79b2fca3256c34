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
	"github.com/stavedb/stave/internal/wire"
	"github.com/stavedb/stave/raftnode"
)

// permission is the last permitted request of a call, with the rights of its caller. For a stream of many
// requests, req is nil.
type permission struct {
	req    any
	rights *catalog.Principal
}

// The rights of a caller that may do everything, and of one that may do nothing.
var (
	everything = &catalog.Principal{Rights: []catalog.Right{{Role: catalog.Operator, Database: catalog.AllDatabases}}}
	nothing    = &catalog.Principal{}
	// undetermined stands for the permissions of a client in a state that may lack grants and
	// revocations from before this node started; see accessFloor. It allows nothing.
	undetermined = &catalog.Principal{}
)

// rights returns the rights of a caller in a state. It fails if the caller cannot be authenticated.
func (s *Server) rights(st *catalog.State, c *caller) (*catalog.Principal, error) {
	p, ok := st.Principal(c.name)
	switch {
	case s.node.TLS() == nil:
		return everything, nil
	case c.token != nil && (!ok || !hasToken(p, c.token)):
		return nil, refuse(catalog.ErrAuthenticate, "the token is unknown, was revoked, or has ended: an operator makes a new one with 'stave access token'")
	case c.name == "":
		return nil, refuse(catalog.ErrAuthenticate, "no certificate with a common name was shown, and no token; without them a node answers probes only")
	case s.isMember(c):
		return everything, nil
	case !s.floor.reached(st):
		return undetermined, nil
	case !st.RequiresRights():
		return everything, nil
	case !ok:
		return nothing, nil
	}
	return p, nil
}

// isMember reports whether the caller has the certificate of a current member, or of this node,
// which may not know any members yet.
func (s *Server) isMember(c *caller) bool {
	return slices.Contains(c.nodes, s.id) || slices.ContainsFunc(c.nodes, s.node.HasMember)
}

// hasToken reports whether a principal has a token with this hash that has not expired.
func hasToken(p *catalog.Principal, hash []byte) bool {
	for _, t := range p.Tokens {
		if subtle.ConstantTimeCompare(t.Hash, hash) == 1 {
			return time.Now().UnixMilli() < int64(t.Ends)
		}
	}
	return false
}

// decide checks by one state whether a caller may send a request, and returns the caller's rights there. If
// req is nil, the caller only needs to be authenticated.
func (s *Server) decide(st *catalog.State, c *caller, req any) (*catalog.Principal, error) {
	var n need
	if req != nil {
		var ok bool
		if n, ok = needs[reflect.TypeOf(req)]; !ok {
			return nil, refuse(catalog.ErrAuthorization, "nobody may send a %T: no right is named for it", req)
		}
	}
	if n.role == nobody {
		return nothing, nil
	}
	if s.cfg.AwaitRestore {
		if err := s.awaitsRestore(st, c, req); err != nil {
			return nil, err
		}
	}
	p, err := s.rights(st, c)
	switch {
	case err != nil:
		return nil, err
	case p == undetermined && !allowedUndetermined(req):
		return nil, errUndetermined
	case p.Allows(catalog.Operator, catalog.AllDatabases):
		return p, s.withoutTLS(req)
	case n.in == nil:
		return p, nil
	}
	at := n.in(st, c, req)
	switch {
	case at.refused != nil:
		return nil, at.refused
	case at.database == "" && len(p.Rights) > 0, at.database != "" && p.Allows(n.role, at.database):
		return p, nil
	case at.hidden != nil && len(p.Rights) > 0:
		return nil, &hiddenError{at.hidden}
	case at.hidden != nil:
		at.database = ""
	}
	return nil, n.refusal(c, at.database)
}

// awaitsRestore refuses requests that a new cluster does not accept before its restore, see
// Config.AwaitRestore.
func (s *Server) awaitsRestore(st *catalog.State, c *caller, req any) error {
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
		return withReason(catalog.ReasonNodeCertRequired, refuse(catalog.ErrAuthorization, "this cluster is new and only accepts a snapshot from a caller with a node certificate"))
	}
	return refuse(catalog.ErrUnavailable, "this cluster is new and waits for its snapshot: see 'stave snapshot restore'")
}

// hiddenError is a refusal that reads as if the object did not exist.
type hiddenError struct{ error }

// Unwrap returns the error that the caller gets.
func (e *hiddenError) Unwrap() error { return e.error }

func (n need) refusal(c *caller, database string) error {
	if len(c.nodes) > 0 {
		return refuse(catalog.ErrAuthorization, "node %s is not a member of the cluster: an operator can add it with 'stave cluster add %[1]s=HOST:PORT'", c.nodes[0])
	}
	if database == "" {
		return refuse(catalog.ErrAuthorization, "%s has no right: an operator gives one with 'stave access grant %s ROLE DATABASE'", c.name, c.name)
	}
	r := catalog.Right{Role: n.role, Database: database}
	if database == catalog.AllDatabases && !r.Role.Everywhere() {
		return refuse(catalog.ErrAuthorization, "%s is no %s of all databases, as this takes: an operator changes that with 'stave access grant %s %s', which holds in every database",
			c.name, r.Role, c.name, quoted(r))
	}
	return refuse(catalog.ErrAuthorization, "%s lacks the right '%s': an operator gives it with 'stave access grant %s %s'", c.name, r, c.name, r)
}

// quoted returns a right in the quoting of a shell.
func quoted(r catalog.Right) string {
	return strings.ReplaceAll(r.String(), catalog.AllDatabases, `"`+catalog.AllDatabases+`"`)
}

// withoutTLS refuses requests about rights in a cluster without certificates, where callers have no names.
func (s *Server) withoutTLS(req any) error {
	if s.node.TLS() != nil {
		return nil
	}
	switch req.(type) {
	case *pb.GrantRequest, *pb.RevokeRequest, *pb.AddTokenRequest, *pb.ListPrincipalsRequest:
		return refuse(catalog.ErrSecurityDisabled, "this cluster has no certificates, so callers are not authenticated and have all permissions")
	}
	return nil
}

// permit checks a request by the state of this node, and stores the permission in the call.
//
// The leader has the newest state. Another node reads that state before it refuses a request, since the right
// may have just been granted, and before it forwards a write, since the right may have just been revoked. A
// node that has just started does not even know whether the cluster has rights. If it cannot read that state,
// the caller is sent to another node.
func (s *Server) permit(ctx context.Context, c *call, req any) error {
	p, err := s.decide(s.node.State(), &c.caller, req)
	if _, write := req.(wire.Request); c.name != "" && (err != nil || write) {
		newest, nerr := s.newest(ctx)
		switch {
		case nerr == nil:
			p, err = s.decide(newest, &c.caller, req)
		case nerr != nil && err == nil:
			err = nerr
		case nerr != nil && !errors.Is(err, catalog.ErrUnavailable):
			err = refuse(catalog.ErrUnavailable, "%s; this node cannot ask the leader whether that has changed", s.public(err))
		}
	}
	if err == nil {
		c.permitted.Store(&permission{req, p})
	}
	return err
}

// newest returns a state with every grant and revocation so far, if the cluster has any.
func (s *Server) newest(ctx context.Context) (st *catalog.State, err error) {
	switch {
	case s.node.TLS() == nil, s.node.Leads():
		st = s.node.State()
	case s.node.Leader() == "":
		err = &raftnode.NotLeaderError{}
	default:
		st, err = s.readLatest(ctx)
	}
	if err == nil {
		s.floor.record(st)
	}
	return st, err
}

// permitFrom checks the request again, by the state that its answer is read from.
func (s *Server) permitFrom(ctx context.Context, st *catalog.State) error {
	c := callOf(ctx)
	if c == nil || c.permitted.Load() == nil {
		return nil
	}
	req := c.permitted.Load().req
	p, err := s.decide(st, &c.caller, req)
	if err == nil {
		c.permitted.Store(&permission{req, p})
	}
	return err
}

// visible returns the rights that limit the answer to a call.
func visible(ctx context.Context) *catalog.Principal {
	if c := callOf(ctx); c != nil {
		if p := c.permitted.Load(); p != nil {
			return p.rights
		}
	}
	return nothing
}

// stillPermitted returns why a stream must end, if its caller's rights were revoked since.
func (s *Server) stillPermitted(c *call) error {
	was := c.permitted.Load()
	if was == nil || s.node.TLS() == nil {
		return nil
	}
	now, err := s.decide(s.node.State(), &c.caller, was.req)
	if err != nil || now == was.rights {
		return err
	}
	if r, ok := was.req.(*pb.WatchRequest); ok && r.GetFilter().GetDatabase() == "" && r.GetFilter().GetTable() == "" && !now.Includes(was.rights) {
		return refuse(catalog.ErrAuthorization, "a right that this watch began with was taken from %s: watch again for what is left", c.name)
	}
	return nil
}

// ListPrincipals implements pb.AccessServer.
func (s *service) ListPrincipals(r *pb.ListPrincipalsRequest, out grpc.ServerStreamingServer[pb.ListPrincipalsResponse]) error {
	v, err := s.readForStream(out.Context(), r.GetConsistency())
	if err != nil {
		return err
	}
	list := chunks[*pb.Principal]{limit: r.GetLimit(), send: func(rows []*pb.Principal, next string) error {
		return out.Send(&pb.ListPrincipalsResponse{Header: v.header, Principals: rows, Next: next})
	}}
	all, own := visible(out.Context()).Allows(catalog.Operator, catalog.AllDatabases), callOf(out.Context()).name
	for p := range v.Principals() {
		if p.Name >= r.GetFrom() && (all || p.Name == own) && !list.add(p.Name, wire.PrincipalToProto(p)) {
			break
		}
	}
	return list.end()
}
