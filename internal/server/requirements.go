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
)

// requirement is the permission that a request needs. It consists of a role and the scope in which
// the caller must have that role. If scope is nil, any authenticated caller may send the request.
type requirement struct {
	role  catalog.Role
	scope func(*state.State, *Caller, any) scope
}

// unauthenticated is the pseudo-role for requests that need neither a certificate nor a token.
const unauthenticated catalog.Role = 0xff

// requirements has an entry for every message that starts a call, and for every command and read on
// a stream. Messages without an entry are rejected.
var requirements = map[reflect.Type]requirement{
	typeOf[pb.CreateDatabaseRequest]():   {catalog.Admin, nameScope},
	typeOf[pb.AlterDatabaseRequest]():    {catalog.Admin, nameScope},
	typeOf[pb.DropDatabaseRequest]():     {catalog.Admin, nameScope},
	typeOf[pb.GetDatabaseRequest]():      {catalog.Reader, nameScope},
	typeOf[pb.ListDatabasesRequest]():    {catalog.Reader, anyDatabase},
	typeOf[pb.CreateTableRequest]():      {catalog.Admin, tableScope},
	typeOf[pb.AlterTableRequest]():       {catalog.Admin, tableScope},
	typeOf[pb.RescaleTableRequest]():     {catalog.Admin, tableScope},
	typeOf[pb.DropTableRequest]():        {catalog.Admin, tableScope},
	typeOf[pb.GetTableRequest]():         {catalog.Reader, tableScope},
	typeOf[pb.ListTablesRequest]():       {catalog.Reader, databaseScope},
	typeOf[pb.CreatePartitionsRequest](): {catalog.Writer, tableScope},
	typeOf[pb.DropPartitionsRequest]():   {catalog.Writer, tableScope},
	typeOf[pb.GetPartitionRequest]():     {catalog.Reader, tableScope},
	typeOf[pb.ListPartitionsRequest]():   {catalog.Reader, tableScope},
	typeOf[pb.GetLayoutRequest]():        {catalog.Reader, tableScope},
	// If create_partitions is set, the handler also checks the permission for
	// CreatePartitionsRequest.
	typeOf[pb.RoutePartitionRequest](): {catalog.Reader, tableScope},
	typeOf[pb.RouteRequest]():          {catalog.Reader, tableScope},
	typeOf[pb.ExportRequest]():         {catalog.Reader, allDatabases},
	typeOf[pb.ImportRequest]():         {catalog.Admin, importScope},

	typeOf[pb.CommitLakeSnapshotRequest](): {catalog.Writer, tableScope},
	typeOf[pb.GetLakeSnapshotRequest]():    {catalog.Reader, tableScope},
	typeOf[pb.ListSnapshotsRequest]():      {catalog.Reader, tableScope},
	typeOf[pb.CommitSnapshotsRequest]():    {catalog.Tablet, serverScope},

	typeOf[pb.RegisterServerRequest]():   {catalog.Tablet, serverScope},
	typeOf[pb.KeepAliveRequest]():        {catalog.Tablet, serverScope},
	typeOf[pb.UnregisterServerRequest](): {catalog.Tablet, serverScope},
	typeOf[pb.AdjustISRRequest]():        {catalog.Tablet, serverScope},
	typeOf[pb.ReportLogsRequest]():       {catalog.Tablet, serverScope},
	typeOf[pb.AckDeletionsRequest]():     {catalog.Tablet, serverScope},
	typeOf[pb.FeedRequest]():             {catalog.Tablet, serverScope},
	typeOf[pb.ElectLeadersRequest]():     {catalog.Tablet, serverScope},
	typeOf[pb.GetServerRequest]():        {catalog.Reader, anyDatabase},
	typeOf[pb.ListServersRequest]():      {catalog.Reader, anyDatabase},
	typeOf[pb.ListBucketsRequest]():      {catalog.Reader, bucketScope},
	typeOf[pb.AssignPendingRequest]():    {catalog.Operator, allDatabases},
	typeOf[pb.TagServersRequest]():       {catalog.Operator, allDatabases},
	typeOf[pb.ReassignRequest]():         {catalog.Operator, allDatabases},
	typeOf[pb.PlanRebalanceRequest]():    {catalog.Operator, allDatabases},
	typeOf[pb.StartRebalanceRequest]():   {catalog.Operator, allDatabases},
	typeOf[pb.CancelRebalanceRequest]():  {catalog.Operator, allDatabases},
	typeOf[pb.GetRebalanceRequest]():     {catalog.Reader, allDatabases},

	typeOf[pb.PutRequest]():          {catalog.Writer, allDatabases},
	typeOf[pb.DeleteRequest]():       {catalog.Writer, allDatabases},
	typeOf[pb.TxnRequest]():          {catalog.Writer, allDatabases},
	typeOf[pb.AllocateIDsRequest]():  {catalog.Writer, allDatabases},
	typeOf[pb.GetRequest]():          {catalog.Reader, allDatabases},
	typeOf[pb.ListSessionsRequest](): {catalog.Reader, allDatabases},
	typeOf[pb.ListRequest]():         {catalog.Reader, allDatabases},

	// These requests bypass znode ACLs, and the responses contain password digests.
	typeOf[pb.GetZnodeRequest]():       {catalog.Operator, allDatabases},
	typeOf[pb.ListZnodesRequest]():     {catalog.Operator, allDatabases},
	typeOf[pb.ImportZnodesRequest]():   {catalog.Operator, allDatabases},
	typeOf[pb.MirrorZnodesRequest]():   {catalog.Operator, allDatabases},
	typeOf[pb.GetZnodeImportRequest](): {catalog.Operator, allDatabases},
	typeOf[pb.RepairZnodesRequest]():   {catalog.Operator, allDatabases},

	typeOf[pb.WatchRequest]():   {catalog.Reader, filterScope},
	typeOf[pb.WatchesRequest](): {}, // each watch is authorized individually

	typeOf[pb.StatusRequest]():      {},
	typeOf[pb.ActivityRequest]():    {},
	typeOf[pb.DiagnosticsRequest](): {catalog.Operator, allDatabases}, // diagnostics expose process memory
	// Registration requires a role, because a client record uses space and may evict another
	// record.
	typeOf[pb.RegisterClientRequest]():     {catalog.Reader, anyDatabase},
	typeOf[pb.RenewClientRequest]():        {catalog.Reader, clientScope},
	typeOf[pb.UnregisterClientRequest]():   {catalog.Reader, unregisterScope},
	typeOf[pb.CancelWriteRequest]():        {catalog.Reader, anyDatabase}, // the caller must own the client
	typeOf[pb.CommandsRequest]():           {},                            // each command is authorized individually
	typeOf[pb.ReadsRequest]():              {},                            // each read is authorized individually
	typeOf[pb.AddMemberRequest]():          {catalog.Operator, allDatabases},
	typeOf[pb.PromoteMemberRequest]():      {catalog.Operator, allDatabases},
	typeOf[pb.RemoveMemberRequest]():       {catalog.Operator, allDatabases},
	typeOf[pb.TransferLeadershipRequest](): {catalog.Operator, allDatabases},
	typeOf[pb.FinalizeUpgradeRequest]():    {catalog.Operator, allDatabases},
	typeOf[pb.SetLimitsRequest]():          {catalog.Operator, allDatabases},
	typeOf[pb.SetMemberSettingsRequest]():  {catalog.Operator, allDatabases},
	typeOf[pb.SnapshotSaveRequest]():       {catalog.Operator, allDatabases},
	typeOf[pb.SnapshotRestoreRequest]():    {catalog.Operator, allDatabases},

	typeOf[pb.GrantRequest]():          {catalog.Operator, allDatabases},
	typeOf[pb.RevokeRequest]():         {catalog.Operator, allDatabases},
	typeOf[pb.AddTokenRequest]():       {catalog.Operator, allDatabases},
	typeOf[pb.ListPrincipalsRequest](): {},

	typeOf[healthpb.HealthCheckRequest]():               {role: unauthenticated},
	typeOf[reflectionpb.ServerReflectionRequest]():      {},
	typeOf[reflectionalphapb.ServerReflectionRequest](): {}, //nolint:staticcheck // older tools still use it
}

func typeOf[M any]() reflect.Type { return reflect.TypeFor[*M]() }

// scope is the set of databases on which the caller needs a role.
type scope struct {
	// database is a database name or catalog.AllDatabases. If it is empty, any permission is
	// sufficient, and the response is filtered to what the caller may see.
	database string
	// The hidden field is an optional not-found error. If it is set, it is returned in place of a
	// permission error, which would reveal that an object exists.
	hidden error
	// The denied field is an optional error. If it is set, it is returned to any caller that is not
	// an operator.
	denied error
}

func allDatabases(*state.State, *Caller, any) scope { return scope{database: catalog.AllDatabases} }

func anyDatabase(*state.State, *Caller, any) scope { return scope{} }

// importScope returns the scope of an import, which is all databases. Only operators may import
// database limits.
func importScope(_ *state.State, c *Caller, req any) scope {
	for _, d := range req.(*pb.ImportRequest).GetDatabases() {
		if proto.Size(d.GetLimits()) > 0 {
			return scope{denied: requirement{role: catalog.Operator}.denied(c, catalog.AllDatabases)}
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
	if !ok {
		return scopeOf("")
	}
	if m := r.ProtoReflect(); !m.Has(m.Descriptor().Fields().ByName("table_id")) {
		return scope{} // the handler rejects the request regardless of permissions
	}

	if t, ok := st.TableByID(catalog.TableID(r.GetTableId())); ok && !t.Dropped {
		return scope{database: t.Database(), hidden: tableNotFound(r.GetTableId())}
	}
	return scope{}
}

// bucketScope returns the scope of a bucket list, which may be limited to a table or a database.
func bucketScope(st *state.State, c *Caller, req any) scope {
	if req.(*pb.ListBucketsRequest).GetTable() != "" {
		return tableScope(st, c, req)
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
		return scope{denied: catalog.SessionExpired(id)}
	}
	return scope{}
}

// unregisterScope lets only an operator close a ZooKeeper session.
func unregisterScope(st *state.State, c *Caller, req any) scope {
	if req.(*pb.UnregisterClientRequest).GetZookeeper() {
		return scope{denied: requirement{role: catalog.Operator}.denied(c, catalog.AllDatabases)}
	}
	return anyDatabase(st, c, req)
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
			return scope{denied: requirement{role: catalog.Operator}.denied(c, catalog.AllDatabases)}
		}
		ids = append(ids, r.GetServerId())
	default:
		ids = append(ids, req.(interface{ GetServerId() int32 }).GetServerId())
	}

	for _, id := range ids {
		if row, ok := st.Server(catalog.ServerID(id)); ok && row.Owner != "" && row.Owner != c.Name {
			return scope{
				denied: Reject(catalog.ErrAuthorization,
					"permission denied: tablet server %d was not registered by %s; only its owner or an operator can change it", id,
					c.Name),
			}
		}
	}
	return scope{database: catalog.AllDatabases}
}
