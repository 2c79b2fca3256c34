package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// Audit writes an audit record for a request that was denied, or whose requirement calls for one.
// The request may be a call, or a single command or read on a stream.
func (s *Server) Audit(c *Call, req any, err error) {
	s.audit(c, req, err, auditFacts{neededOperator: c.operatorOnly})
}

// auditFacts is what neither a request nor its error shows.
type auditFacts struct {
	// neededOperator causes a record, whatever the request's requirement says.
	neededOperator bool
	// isNoOp is set for a command that has succeeded without an effect.
	isNoOp bool
}

// audit is like Audit, with further facts.
func (s *Server) audit(c *Call, req any, err error, facts auditFacts) {
	if s.cfg.AuditLog == nil {
		return
	}

	code := catalog.Done
	if err != nil {
		code = api.CodeOf(s.clientError(err))
	}
	if _, hidden := errors.AsType[*hiddenError](err); hidden {
		code = catalog.ErrAuthorization
	}

	rejected := code == catalog.ErrAuthenticate || code == catalog.ErrAuthorization || code == catalog.ErrSecurityDisabled
	if !rejected && !facts.neededOperator && !s.audits(req) {
		return
	}

	name := c.Name
	if code == catalog.ErrAuthenticate {
		name = "" // the name is not authenticated
	}

	changedNothing := rejected || facts.isNoOp || isCertainFailure(req, code)
	if changedNothing {
		if !s.rejections.allow(name, time.Now()) {
			return
		}
	}

	attrs := subjects(req, !changedNothing)
	if facts.isNoOp {
		attrs = append(attrs, slog.Bool("changed", false))
	}
	s.writeAuditRecord(c.Name, c.Remote, s.fullMethodOf(req, c), attrs, code.String())
}

// isCertainFailure reports whether an outcome proves that a request had no effect. A rejected command has none, but
// another call can fail halfway.
func isCertainFailure(req any, code catalog.Code) bool {
	if _, isCommand := req.(wire.Request); isCommand {
		return code != catalog.Done && code != catalog.ErrOutcomeUnknown
	}
	return code == catalog.ErrBusy || code == catalog.ErrUnavailable || code == catalog.ErrNotLeader
}

// serverRequest is a request that names one tablet server.
type serverRequest interface{ GetServerId() int32 }

// overridesOwner reports whether a command acts for another principal's tablet server, which only an operator may do.
func overridesOwner(st *state.State, c *Caller, req any) bool {
	_, namesServer := req.(serverRequest)
	return namesServer && serverScope(st, c, req).denial != nil
}

// fullMethodOf returns the method of a call, or for an item of a batch, that of the unary call which does the same.
func (s *Server) fullMethodOf(req any, c *Call) string {
	if c.carriesBatches() {
		return "/stave.v1." + s.metrics.labelOf(req, c)
	}
	return c.Method
}

// AuditZooKeeper writes an audit record for an action of a ZooKeeper client. The subject is a path, or
// an identity that the client claimed.
func (s *Server) AuditZooKeeper(principal, remote, action, subject string, code znode.Code) {
	if s.cfg.AuditLog == nil {
		return
	}

	failed := code != 0 && code != znode.ConnectionLoss
	if failed {
		if !s.rejections.allow(state.ZooKeeperActor, time.Now()) {
			return
		}
	}

	var attrs []slog.Attr
	subject = subject[:min(len(subject), maxSubject)]
	if strings.HasPrefix(subject, "/") {
		attrs = append(attrs, slog.String("znode", subject))
	} else if subject != "" {
		attrs = append(attrs, slog.String("subject", subject))
	}
	s.writeAuditRecord(principal, remote, "zookeeper/"+action, attrs, code.String())
}

func (s *Server) writeAuditRecord(principal, remote, method string, subjects []slog.Attr, code string) {
	r := slog.NewRecord(time.Now(), slog.LevelInfo, "", 0)
	r.AddAttrs(slog.String("node", s.id), slog.String("principal", principal), slog.String("remote", remote),
		slog.String("method", method[:min(len(method), maxSubject)]))
	r.AddAttrs(subjects...)
	r.AddAttrs(slog.String("code", code))

	err := s.cfg.AuditLog.Handle(context.Background(), r)
	if err == nil {
		s.auditErr.Store(nil)
		return
	}

	previous := s.auditErr.Swap(&err)
	if previous == nil { // log only the first of consecutive failures
		s.cfg.Logger.Error("failed to write audit log", "error", err)
	}
}

// audits reports whether a request, which may be nil, gets a record even if it is allowed.
func (s *Server) audits(req any) bool { return s.cfg.AuditLog != nil && isAlwaysAudited(req) }

func isAlwaysAudited(req any) bool {
	for _, nested := range wire.Nested(req) {
		if isAlwaysAudited(nested) {
			return true
		}
	}

	required, _ := requirementOf(req)
	return required.audit == always
}

// maxAuditedRejections is the maximum number of rejections that are audited per second for each
// principal, whatever their cause. All unauthenticated callers count as one principal. The limit
// keeps rejected requests from filling the disk.
const maxAuditedRejections = 10

// maxSubject is the maximum number of bytes that the audit log records for each name. The limit is
// needed because a rejected caller can send a name of any length.
const maxSubject = 256

// subjects returns the names of the objects that a request refers to. It never includes values. It names all
// partitions only if the request may have had an effect.
func subjects(req any, mayHaveEffect bool) (out []slog.Attr) {
	add := func(key, value string) {
		if value != "" {
			out = append(out, slog.String(key, value[:min(len(value), maxSubject)]))
		}
	}
	for _, nested := range wire.Nested(req) {
		add("command", strings.TrimSuffix(string(nested.ProtoReflect().Descriptor().Name()), "Request"))
		out = append(out, subjects(nested, mayHaveEffect)...)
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
	if names := partitionSubject(req); mayHaveEffect && names != "" {
		out = append(out, slog.String("partition", names))
	} else {
		add("partition", names)
	}
	out = append(out, numericSubjects(req)...)
	add("options", optionsOf(req))

	switch r := req.(type) {
	case hostRequest:
		add("permission", r.String())
	case *pb.ImportRequest:
		add("imported", importSubject(r))
	case *pb.ReportRemovalsRequest:
		add("replaced", replacedSubject(r))
	case *pb.SetLimitsRequest:
		add("limits", r.GetLimits().String())
		add("reset", strings.Join(r.GetReset_(), " "))
	case *pb.ListRequest:
		add("key", r.GetPrefix())
	case *pb.TxnRequest:
		if len(r.GetOps()) > 0 {
			add("key", r.GetOps()[0].GetKey())
		}
	case interface{ GetKey() string }:
		add("key", r.GetKey())
	}

	if r, ok := req.(interface{ GetPath() string }); ok {
		add("znode", r.GetPath())
	}

	if r, ok := req.(*pb.RepairZnodesRequest); ok && len(r.GetOps()) > 0 {
		first := r.GetOps()[0]
		last := r.GetOps()[len(r.GetOps())-1]
		add("operation", strings.TrimPrefix(first.GetType().String(), "ZNODE_OP_TYPE_"))
		add("znode", first.GetPath())
		if first != last {
			add("last_znode", last.GetPath())
			out = append(out, slog.Int("operations", len(r.GetOps())))
		}
	}

	if r, ok := req.(*pb.UnregisterClientRequest); ok {
		add("session", sessionText(r))
	}
	if r, ok := req.(interface{ GetPrincipal() string }); ok {
		add("subject", r.GetPrincipal())
	}
	if r, ok := req.(interface{ GetPermission() *pb.Permission }); ok && r.GetPermission() != nil {
		add("permission", wire.PermissionFromProto(r.GetPermission()).String())
	}

	if r, ok := req.(interface{ GetTokenId() string }); ok && state.IsTokenID(r.GetTokenId()) {
		add("token_id", r.GetTokenId())
	}
	if r, ok := req.(interface{ GetNodeId() string }); ok {
		add("member", r.GetNodeId())
	}

	switch r := req.(type) {
	case *pb.ElectLeadersRequest:
		if r.ServerId != nil && len(r.GetBuckets()) > 0 {
			add("bucket", wire.BucketRefFromProto(r.GetBuckets()[0]).String())
			out = append(out, slog.Int("server", int(r.GetServerId())), slog.Bool("accept_data_loss", r.GetAcceptDataLoss()))
		}
	case *pb.UnregisterServerRequest:
		out = append(out, slog.Int("server", int(r.GetServerId())), slog.Bool("abandon", r.GetAbandon()))
	case serverRequest:
		out = append(out, slog.Int("server", int(r.GetServerId())))
	}
	return out
}

// sessionText formats a session's ID as the tools for its protocol do.
func sessionText(r *pb.UnregisterClientRequest) string {
	if r.GetZookeeper() {
		return fmt.Sprintf("%#x", r.GetClientId())
	}
	return strconv.FormatUint(r.GetClientId(), 10)
}

// importSubject names the databases and tables of a part of an import, separated by spaces.
func importSubject(r *pb.ImportRequest) string {
	var names []string
	for _, d := range r.GetDatabases() {
		names = append(names, d.GetName())
	}
	for _, t := range r.GetTables() {
		names = append(names, t.GetTable().GetPath())
	}
	return strings.Join(names, " ")
}

// replacedSubject names the sources of the reshards that a tablet server reports.
func replacedSubject(r *pb.ReportRemovalsRequest) string {
	var names []string
	for _, replacement := range r.GetReplaced() {
		source := replacement.GetSource()
		if source != nil {
			names = append(names, objectRef(source.GetTableId(), source.PartitionId).String())
		}
	}
	return strings.Join(names, ", ")
}

// partitionSubject names the partitions of a request, separated by spaces.
func partitionSubject(req any) string {
	var names []string
	switch r := req.(type) {
	case *pb.UndropRequest:
		return r.GetPartition()
	case *pb.PurgeRequest:
		return r.GetPartition()
	case *pb.ReshardTableRequest:
		return specText(r.GetPartition())
	case interface{ GetPartitions() []*structpb.Struct }:
		for _, spec := range r.GetPartitions() {
			names = append(names, specText(valuesOf(spec)))
		}
	}

	if r, ok := req.(*pb.DropPartitionsRequest); ok {
		for _, id := range r.GetPartitionIds() {
			names = append(names, fmt.Sprintf("#%d", id))
		}
	}
	return strings.Join(names, " ")
}

// valuesOf returns the values of a partition spec. A list or an object, which is invalid and may be large, is omitted.
func valuesOf(spec *structpb.Struct) map[string]string {
	values := map[string]string{}
	for key, value := range spec.GetFields() {
		switch v := value.GetKind().(type) {
		case *structpb.Value_StringValue:
			values[key] = v.StringValue
		case *structpb.Value_NumberValue:
			values[key] = strconv.FormatFloat(v.NumberValue, 'f', -1, 64)
		case *structpb.Value_BoolValue:
			values[key] = strconv.FormatBool(v.BoolValue)
		}
	}
	return values
}

func specText(spec map[string]string) string {
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(spec)) {
		pairs = append(pairs, key+"="+spec[key])
	}
	return strings.Join(pairs, "/")
}

// numericSubjects returns the IDs and counts in a request on a table.
func numericSubjects(req any) (out []slog.Attr) {
	message, ok := req.(proto.Message)
	if !ok {
		return nil
	}

	m := message.ProtoReflect()
	for _, name := range []protoreflect.Name{"table_id", "id", "buckets"} {
		field := m.Descriptor().Fields().ByName(name)
		if field != nil && !field.IsList() && m.Has(field) {
			out = append(out, slog.Any(string(name), m.Get(field).Interface()))
		}
	}
	return out
}

// optionsOf names the boolean fields that a request sets, separated by spaces. They can reverse its meaning, as
// cancel does, or remove further objects, as replace and cascade do.
func optionsOf(req any) string {
	message, ok := req.(proto.Message)
	if !ok {
		return ""
	}

	var names []string
	m := message.ProtoReflect()
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		isOption := field.Kind() == protoreflect.BoolKind && !field.IsList()
		if isOption && m.Get(field).Bool() {
			names = append(names, string(field.Name()))
		}
	}
	return strings.Join(names, " ")
}
