package server

import (
	"reflect"
	"slices"
	"strings"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	reflectionalphapb "google.golang.org/grpc/reflection/grpc_reflection_v1alpha"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// requirement is the permission that a request needs. It consists of a role and the scope in which
// the caller must have that role. If scope is nil, any authenticated caller may send the request.
type requirement struct {
	role catalog.Role
	// formerRole, if set, is enough until the cluster has strict access.
	formerRole catalog.Role
	scope      func(*state.State, *Caller, any) scope
	audit      auditRule
	// local exempts a request from confirmation. It is for requests that change nothing themselves,
	// although wire.Mutates cannot rule that out.
	local bool
}

// auditRule is when a request is written to the audit log. A request that can change something must have a rule. Any
// other defaults to ifDenied.
type auditRule uint8

const (
	// ifDenied is for the routine work of writers and tablet servers, which would drown the other records.
	ifDenied auditRule = 1 + iota
	// always is for whatever needs the admin or operator role, removes or brings back an object, or can stop rows.
	always
)

// confirmation is how a node makes sure that a permission in its own state has not been revoked.
type confirmation uint8

const (
	// confirmByRead authorizes the request in the result of a linearizable read. It is the default.
	confirmByRead confirmation = iota
	// confirmByLeader is for reads that only operators may make. They must work on a node whose state
	// cannot advance, because they serve to examine it.
	confirmByLeader
	// confirmNothing is for other reads, which are authorized again in the state that they return.
	confirmNothing
)

// confirmationOf returns the confirmation that a request needs. A request counts as a change unless
// wire.Mutates or its requirement says otherwise.
func confirmationOf(req any) confirmation {
	required := requirements[reflect.TypeOf(req)]
	_, isUpload := req.(*pb.SnapshotRestoreRequest) // only the last chunk has an effect
	read, isRead := req.(wire.Read)
	isStale := isRead && read.GetConsistency().GetLevel() == pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE

	switch {
	case req == nil, required.local:
		return confirmNothing
	case wire.Mutates(req):
		return confirmByRead
	case required.role == catalog.Operator && !isStale && !isUpload:
		return confirmByLeader
	default:
		return confirmNothing
	}
}

// unauthenticated is the pseudo-role for requests that need neither a certificate nor a token.
const unauthenticated catalog.Role = 0xff

// requirements has an entry for every message that starts a call, and for every command and read on
// a stream. Messages without an entry are rejected.
var requirements = map[reflect.Type]requirement{
	typeOf[pb.CreateDatabaseRequest]():   {role: catalog.Admin, scope: nameScope, audit: always},
	typeOf[pb.AlterDatabaseRequest]():    {role: catalog.Admin, scope: nameScope, audit: always},
	typeOf[pb.DropDatabaseRequest]():     {role: catalog.Admin, scope: nameScope, audit: always},
	typeOf[pb.GetDatabaseRequest]():      {role: catalog.Reader, scope: nameScope},
	typeOf[pb.ListDatabasesRequest]():    {role: catalog.Reader, scope: anyDatabase},
	typeOf[pb.CreateTableRequest]():      {role: catalog.Admin, scope: tableScope, audit: always},
	typeOf[pb.AlterTableRequest]():       {role: catalog.Admin, scope: tableScope, audit: always},
	typeOf[pb.RescaleTableRequest]():     {role: catalog.Admin, scope: tableScope, audit: always},
	typeOf[pb.ReshardTableRequest]():     {role: catalog.Admin, scope: tableScope, audit: always},
	typeOf[pb.DropTableRequest]():        {role: catalog.Admin, scope: tableScope, audit: always},
	typeOf[pb.GetTableSizeRequest]():     {role: catalog.Reader, scope: tableScope},
	typeOf[pb.GetTableRequest]():         {role: catalog.Reader, scope: tableScope},
	typeOf[pb.ListTablesRequest]():       {role: catalog.Reader, scope: databaseScope},
	typeOf[pb.CreatePartitionsRequest](): {role: catalog.Writer, scope: tableScope, audit: ifDenied},
	typeOf[pb.DropPartitionsRequest](): {
		role: catalog.Admin, formerRole: catalog.Writer, scope: tableScope, audit: always,
	},
	typeOf[pb.GetPartitionRequest]():   {role: catalog.Reader, scope: tableScope},
	typeOf[pb.ListPartitionsRequest](): {role: catalog.Reader, scope: tableScope},
	typeOf[pb.ListLogsRequest]():       {role: catalog.Reader, scope: tableScope},
	typeOf[pb.ListDroppedRequest]():    {role: catalog.Reader, scope: tableOrDatabaseScope},
	typeOf[pb.UndropRequest]():         {role: catalog.Admin, scope: tableOrDatabaseScope, audit: always},
	typeOf[pb.PurgeRequest]():          {role: catalog.Admin, scope: tableOrDatabaseScope, audit: always},
	typeOf[pb.GetLayoutRequest]():      {role: catalog.Reader, scope: tableScope},
	typeOf[pb.EnsureLayoutRequest]():   {role: catalog.Writer, scope: tableScope, audit: ifDenied},
	// If create_partitions is set, the handler also checks the permission for
	// CreatePartitionsRequest.
	typeOf[pb.RoutePartitionRequest](): {role: catalog.Reader, scope: tableScope, local: true},
	typeOf[pb.RouteRequest]():          {role: catalog.Reader, scope: tableScope, local: true},
	typeOf[pb.ExportRequest]():         {role: catalog.Reader, scope: allDatabases},
	typeOf[pb.ImportRequest]():         {role: catalog.Admin, scope: importScope, audit: always},

	typeOf[pb.CommitLakeSnapshotRequest](): {role: catalog.Writer, scope: tableScope, audit: ifDenied},
	typeOf[pb.GetLakeSnapshotRequest]():    {role: catalog.Reader, scope: tableScope},
	typeOf[pb.ListSnapshotsRequest]():      {role: catalog.Reader, scope: tableScope},
	typeOf[pb.CommitSnapshotsRequest]():    {role: catalog.Tablet, scope: serverScope, audit: ifDenied},

	typeOf[pb.RegisterServerRequest]():   {role: catalog.Tablet, scope: serverScope, audit: ifDenied},
	typeOf[pb.KeepAliveRequest]():        {role: catalog.Tablet, scope: serverScope, audit: ifDenied},
	typeOf[pb.UnregisterServerRequest](): {role: catalog.Tablet, scope: serverScope, audit: ifDenied},
	typeOf[pb.AdjustISRRequest]():        {role: catalog.Tablet, scope: serverScope, audit: ifDenied},
	typeOf[pb.ReportLogsRequest]():       {role: catalog.Tablet, scope: serverScope, audit: ifDenied},
	typeOf[pb.ReportDamageRequest]():     {role: catalog.Tablet, scope: serverScope, audit: ifDenied},
	typeOf[pb.ReportSealedRequest]():     {role: catalog.Tablet, scope: serverScope, audit: ifDenied},
	typeOf[pb.ReportCopiesRequest]():     {role: catalog.Tablet, scope: serverScope, audit: ifDenied},
	typeOf[pb.GetHostedTableRequest]():   {role: catalog.Tablet, scope: serverScope},
	typeOf[pb.GetSuccessorRequest]():     {role: catalog.Tablet, scope: serverScope},
	typeOf[pb.ReportServerRequest]():     {role: catalog.Tablet, scope: serverScope, audit: ifDenied},
	typeOf[pb.ReportUnassignedRequest](): {role: catalog.Tablet, scope: serverScope, audit: ifDenied},
	typeOf[pb.ReportRemovalsRequest]():   {role: catalog.Tablet, scope: serverScope, audit: always}, // it can stop rows
	typeOf[pb.AckFeedRequest]():          {role: catalog.Tablet, scope: serverScope, audit: ifDenied},
	typeOf[pb.ReportRollbackRequest]():   {role: catalog.Tablet, scope: allDatabases, audit: always}, // for any server
	typeOf[pb.AckDeletionsRequest]():     {role: catalog.Tablet, scope: serverScope, audit: ifDenied},
	typeOf[pb.FeedRequest]():             {role: catalog.Tablet, scope: serverScope},
	typeOf[pb.ElectLeadersRequest]():     {role: catalog.Tablet, scope: serverScope, audit: ifDenied},
	typeOf[pb.GetServerRequest]():        {role: catalog.Reader, scope: anyDatabase},
	typeOf[pb.ListServersRequest]():      {role: catalog.Reader, scope: anyDatabase},
	typeOf[pb.ListBucketsRequest]():      {role: catalog.Reader, scope: tableOrDatabaseScope},
	typeOf[pb.AssignPendingRequest]():    {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.TagServersRequest]():       {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.ReassignRequest]():         {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.PlanRebalanceRequest]():    {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.StartRebalanceRequest]():   {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.CancelRebalanceRequest]():  {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.GetRebalanceRequest]():     {role: catalog.Reader, scope: allDatabases},

	typeOf[pb.PutRequest]():          {role: catalog.Writer, scope: keyScope, audit: ifDenied},
	typeOf[pb.DeleteRequest]():       {role: catalog.Writer, scope: keyScope, audit: ifDenied},
	typeOf[pb.TxnRequest]():          {role: catalog.Writer, scope: keyScope, audit: ifDenied},
	typeOf[pb.AllocateIDsRequest]():  {role: catalog.Writer, scope: keyScope, audit: ifDenied},
	typeOf[pb.GetRequest]():          {role: catalog.Reader, scope: keyScope},
	typeOf[pb.ListSessionsRequest](): {role: catalog.Reader, scope: allDatabases},
	typeOf[pb.ListRequest]():         {role: catalog.Reader, scope: keyScope},

	// These requests bypass znode ACLs, and the responses contain password digests.
	typeOf[pb.GetZnodeRequest]():       {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.ListZnodesRequest]():     {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.MirrorZnodesRequest]():   {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.GetZnodeImportRequest](): {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.RepairZnodesRequest]():   {role: catalog.Operator, scope: allDatabases, audit: always},

	typeOf[pb.WatchRequest](): {role: catalog.Reader, scope: filterScope},

	typeOf[pb.StatusRequest]():    {},
	typeOf[pb.ActivityRequest]():  {},
	typeOf[pb.CheckStopRequest](): {},
	typeOf[pb.DiagnosticsRequest](): {
		role:  catalog.Operator,
		scope: allDatabases,
		audit: always,
	}, // diagnostics expose process memory
	// Registration requires a role, because a client record uses space and may evict another
	// record.
	typeOf[pb.RegisterClientRequest]():   {role: catalog.Reader, scope: anyPermission, audit: ifDenied},
	typeOf[pb.RenewClientRequest]():      {role: catalog.Reader, scope: clientScope, audit: ifDenied},
	typeOf[pb.UnregisterClientRequest](): {role: catalog.Reader, scope: unregisterScope, audit: ifDenied},
	typeOf[pb.CancelWriteRequest](): {
		role:  catalog.Reader,
		scope: anyPermission,
		audit: ifDenied,
	}, // the caller must own the client
	typeOf[pb.CommandsRequest](): {
		local: true,
	}, // each command is authorized individually
	typeOf[pb.ReadsRequest]():              {}, // each read is authorized individually
	typeOf[pb.AddMemberRequest]():          {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.PromoteMemberRequest]():      {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.RemoveMemberRequest]():       {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.TransferLeadershipRequest](): {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.FinalizeUpgradeRequest]():    {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.SetLimitsRequest]():          {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.SetMemberSettingsRequest]():  {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.SnapshotSaveRequest]():       {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.SnapshotRestoreRequest]():    {role: catalog.Operator, scope: allDatabases, audit: always},

	typeOf[pb.GrantRequest]():          {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.RevokeRequest]():         {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.AddTokenRequest]():       {role: catalog.Operator, scope: allDatabases, audit: always},
	typeOf[pb.ListPrincipalsRequest](): {},

	typeOf[healthpb.HealthCheckRequest]():               {role: unauthenticated, local: true},
	typeOf[reflectionpb.ServerReflectionRequest]():      {local: true},
	typeOf[reflectionalphapb.ServerReflectionRequest](): {local: true}, //nolint:staticcheck // older tools still use it
}

// requirementOf returns the permission that a request needs, or false if none is defined.
func requirementOf(req any) (requirement, bool) {
	if r, isHost := req.(hostRequest); isHost {
		return requirement{role: r.need.Role, scope: r.scope}, true
	}

	required, ok := requirements[reflect.TypeOf(req)]
	if isExceptional(req) {
		required.audit = always
	}
	if r, isCreate := req.(*pb.CreatePartitionsRequest); isCreate && choosesLayout(r) {
		required.role = catalog.Admin
	}
	if r, isUndrop := req.(*pb.UndropRequest); isUndrop && r.GetPartition() != "" {
		required.formerRole = catalog.Writer
		if !r.GetReplace() { // it only adds rows
			required.role = catalog.Writer
		}
	}
	return required, ok
}

// isExceptional reports whether a routine request has an option that needs a higher role, or gives up rows.
func isExceptional(req any) bool {
	switch r := req.(type) {
	case *pb.CreatePartitionsRequest:
		return choosesLayout(r)
	case *pb.DeleteRequest:
		return r.GetPrefix()
	case *pb.ElectLeadersRequest:
		return !drainsServer(r)
	case *pb.UnregisterClientRequest:
		return r.GetZookeeper()
	case *pb.UnregisterServerRequest:
		return r.GetAbandon()
	}
	return false
}

// choosesLayout reports whether a request overrides the bucket count or the replicas that its table prescribes.
func choosesLayout(r *pb.CreatePartitionsRequest) bool {
	return r.GetBuckets() != 0 || len(r.GetAssignment()) > 0
}

func typeOf[M any]() reflect.Type { return reflect.TypeFor[*M]() }

// scope is the set of databases or keys on which the caller needs a role.
type scope struct {
	// database is a database name or catalog.AllDatabases. If it is empty, any permission other than one on keys is
	// sufficient, and the response is filtered to what the caller may see.
	database string
	// keys, if set, replaces the database. The caller needs every permission in it, and at least one of any kind.
	keys catalog.Opt[[]catalog.Permission]
	// notFound is an optional not-found error. If it is set, it is returned in place of a
	// permission error, which would reveal that an object exists.
	notFound error
	// denial is an optional error. If it is set, it is returned to any caller that is not
	// an operator.
	denial error
}

func allDatabases(*state.State, *Caller, any) scope { return scope{database: catalog.AllDatabases} }

func anyDatabase(*state.State, *Caller, any) scope { return scope{} }

// importScope returns the scope of an import, which is all databases. Only operators may import
// database limits.
func importScope(_ *state.State, c *Caller, req any) scope {
	for _, d := range req.(*pb.ImportRequest).GetDatabases() {
		if proto.Size(d.GetLimits()) > 0 {
			return scope{denial: requirement{role: catalog.Operator}.deny(c, catalog.AllDatabases)}
		}
	}
	return scope{database: catalog.AllDatabases}
}

// scopeOf returns the scope for a database name. An empty name maps to all databases. This is
// harmless, because the handler rejects an empty name anyway.
func scopeOf(database string) scope {
	if database == "" {
		return scope{database: catalog.AllDatabases}
	}
	return scope{database: database}
}

func nameScope(_ *state.State, _ *Caller, req any) scope {
	return scopeOf(req.(interface{ GetName() string }).GetName())
}

// databaseScope is the scope of a list request. The request covers either one database or all
// databases that the caller may see.
func databaseScope(_ *state.State, _ *Caller, req any) scope {
	return scope{database: req.(interface{ GetDatabase() string }).GetDatabase()}
}

// tableScope derives the scope from the table path, so that a denial does not reveal whether the
// table exists. If the request has only a table ID, a table that the caller may not see is reported
// as not found.
func tableScope(st *state.State, _ *Caller, req any) scope {
	if path := req.(interface{ GetTable() string }).GetTable(); path != "" {
		database, _, _ := strings.Cut(path, ".")
		return scopeOf(database)
	}

	r, ok := req.(interface {
		proto.Message
		GetTableId() uint64
	})
	if _, needsPath := req.(wire.Request); needsPath || !ok {
		return scopeOf("")
	}
	if m := r.ProtoReflect(); !m.Has(m.Descriptor().Fields().ByName("table_id")) {
		return scope{} // the handler rejects the request regardless of permissions
	}

	if t, ok := st.TableByID(catalog.TableID(r.GetTableId())); ok && !t.Dropped {
		return scope{database: t.Database(), notFound: tableNotFound(r.GetTableId())}
	}
	return scope{}
}

// tableOrDatabaseScope returns the scope of a request that may be limited to a table or a database. A command is rejected
// unless it names exactly one of them.
func tableOrDatabaseScope(st *state.State, c *Caller, req any) scope {
	if req.(interface{ GetTable() string }).GetTable() != "" {
		return tableScope(st, c, req)
	}
	if _, isCommand := req.(wire.Request); isCommand {
		return scopeOf(databaseScope(st, c, req).database)
	}
	return databaseScope(st, c, req)
}

// filterScope returns the scope that a watch filter selects.
func filterScope(_ *state.State, _ *Caller, req any) scope {
	switch f := req.(*pb.WatchRequest).GetFilter(); {
	case f.GetDatabase() != "":
		return scopeOf(f.GetDatabase())
	case f.GetTable() != "":
		database, _, _ := strings.Cut(f.GetTable(), ".")
		return scopeOf(database)
	case selectsOnlyKeys(f):
		return scopeOfKeys(catalog.Reader, f.GetKeyPrefix())
	case slices.Contains(f.GetKinds(), pb.ObjectKind_OBJECT_KIND_KEY_VALUE): // requested keys are never filtered
		return scopeOf("")
	}
	return scope{}
}

func selectsOnlyKeys(f *pb.WatchFilter) bool {
	return f.GetKeyPrefix() != "" || slices.Equal(f.GetKinds(), []pb.ObjectKind{pb.ObjectKind_OBJECT_KIND_KEY_VALUE})
}

// clientScope rejects an attempt to renew another principal's client. The error is the same as for
// a missing client. The catalog checks the client's owner for all other commands. It cannot do so
// for renewals, because renewals from many principals are batched into one command.
func clientScope(st *state.State, c *Caller, req any) scope {
	id := catalog.ClientID(req.(*pb.RenewClientRequest).GetClientId())
	if row, ok := st.Client(id); ok && row.Owner != "" && row.Owner != c.Name {
		return scope{denial: catalog.SessionExpired(id)}
	}
	return sessionScope(st, id)
}

// unregisterScope lets only an operator close a ZooKeeper session. An owner needs no permission on the keys of its
// session, which would expire otherwise.
func unregisterScope(st *state.State, c *Caller, req any) scope {
	r := req.(*pb.UnregisterClientRequest)
	if r.GetZookeeper() {
		return scope{denial: requirement{role: catalog.Operator}.deny(c, catalog.AllDatabases)}
	}

	id := catalog.ClientID(r.GetClientId())
	if row, ok := st.Client(id); ok && row.Owner == "" {
		return sessionScope(st, id)
	}
	return anyPermission(st, c, req)
}

func drainsServer(r *pb.ElectLeadersRequest) bool {
	return r.ServerId != nil && len(r.GetBuckets()) == 0 &&
		r.GetReason() == pb.ElectionReason_ELECTION_REASON_CONTROLLED_SHUTDOWN
}

// serverScope requires each tablet server in the request to be either unregistered or registered by
// the caller.
func serverScope(st *state.State, c *Caller, req any) scope {
	var ids []int32
	switch r := req.(type) {
	case *pb.KeepAliveRequest:
		for _, l := range r.GetLeases() {
			ids = append(ids, l.GetServerId())
		}
	case *pb.ElectLeadersRequest: // a server may hand over its own bucket leaderships when it shuts down
		if !drainsServer(r) {
			return scope{denial: requirement{role: catalog.Operator}.deny(c, catalog.AllDatabases)}
		}
		ids = append(ids, r.GetServerId())
	default:
		ids = append(ids, req.(serverRequest).GetServerId())
	}

	for _, id := range ids {
		if row, ok := st.Server(catalog.ServerID(id)); ok && row.Owner != "" && row.Owner != c.Name {
			return scope{
				denial: Reject(catalog.ErrAuthorization,
					"permission denied: tablet server %d was not registered by %s; only its owner or an operator can change it", id,
					c.Name),
			}
		}
	}
	return scope{database: catalog.AllDatabases}
}
