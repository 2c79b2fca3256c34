package server

import (
	"context"
	"errors"
	"log/slog"
	"reflect"
	"time"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// audit writes a line about a call, or about a command or read of a stream, if the caller lacked a
// right or if only operators may make the call.
func (s *Server) audit(c *call, req any, err error) {
	if s.cfg.AuditLog == nil {
		return
	}
	code := catalog.Done
	if err != nil {
		code = api.CodeOf(s.public(err))
	}
	if hidden := (*hiddenError)(nil); errors.As(err, &hidden) {
		code = catalog.ErrAuthorization
	}
	refused := code == catalog.ErrAuthenticate || code == catalog.ErrAuthorization || code == catalog.ErrSecurityDisabled
	if !refused && !c.operators && (req == nil || needs[reflect.TypeOf(req)].role != catalog.Operator) {
		return
	}
	name := c.name
	if code == catalog.ErrAuthenticate {
		name = "" // the name is unproven
	}
	changedNothing := refused || code == catalog.ErrBusy || code == catalog.ErrUnavailable || code == catalog.ErrNotLeader
	if changedNothing && !s.refusals.allow(name, time.Now()) {
		return
	}
	r := slog.NewRecord(time.Now(), slog.LevelInfo, "", 0)
	r.AddAttrs(slog.String("node", s.id), slog.String("principal", c.name), slog.String("remote", c.remote), slog.String("method", c.method[:min(len(c.method), maxSubject)]))
	r.AddAttrs(subjects(req)...)
	r.AddAttrs(slog.String("code", code.String()))
	ferr := s.cfg.AuditLog.Handle(context.Background(), r)
	if ferr == nil {
		s.auditFault.Store(nil)
	} else if s.auditFault.Swap(&ferr) == nil { // log only the first of several failures in a row
		s.cfg.Logger.Error("audit log not written", "error", ferr)
	}
}

// maxRefusals is how many refusals per second, for whatever reason, are written for one principal, and
// for all callers without a certificate or valid token together: refusals must not fill the disk.
const maxRefusals = 10

// maxSubject is how many bytes of a name are logged: a refused caller may send any name.
const maxSubject = 256

// subjects returns the objects that a request names, without any values.
func subjects(req any) (out []slog.Attr) {
	add := func(key, value string) {
		if value != "" {
			out = append(out, slog.String(key, value[:min(len(value), maxSubject)]))
		}
	}
	switch r := req.(type) {
	case *pb.CreateDatabaseRequest, *pb.AlterDatabaseRequest, *pb.DropDatabaseRequest, *pb.GetDatabaseRequest:
		add("database", r.(interface{ GetName() string }).GetName())
	}
	if r, ok := req.(interface{ GetDatabase() string }); ok {
		add("database", r.GetDatabase())
	}
	if r, ok := req.(interface{ GetTable() string }); ok {
		add("table", r.GetTable())
	}
	if r, ok := req.(interface{ GetPrincipal() string }); ok {
		add("subject", r.GetPrincipal())
	}
	if r, ok := req.(interface{ GetPermission() *pb.Permission }); ok && r.GetPermission() != nil {
		add("permission", catalog.Right{Role: catalog.Role(r.GetPermission().GetRole()), Database: r.GetPermission().GetDatabase()}.String())
	}
	if r, ok := req.(interface{ GetTokenId() string }); ok {
		add("token_id", r.GetTokenId())
	}
	if r, ok := req.(interface{ GetNodeId() string }); ok {
		add("member", r.GetNodeId())
	}
	return out
}
