package server

import (
	"reflect"
	"strings"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	reflectionalphapb "google.golang.org/grpc/reflection/grpc_reflection_v1alpha"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// need is the right that a request requires: a role, and the place where the caller must have it.
// Without a place, any authenticated caller may send the request.
type need struct {
	role catalog.Role
	in   func(*catalog.State, *caller, any) place
}

// nobody is the role of requests that need neither certificate nor token.
const nobody catalog.Role = 0xff

// needs has a row for every message that begins a call, or is a command or read of a stream.
// Messages without a row are refused.
var needs = map[reflect.Type]need{
	of[pb.CreateDatabaseRequest]():   {catalog.Admin, inName},
	of[pb.AlterDatabaseRequest]():    {catalog.Admin, inName},
	of[pb.DropDatabaseRequest]():     {catalog.Admin, inName},
	of[pb.GetDatabaseRequest]():      {catalog.Reader, inName},
	of[pb.ListDatabasesRequest]():    {catalog.Reader, anywhere},
	of[pb.CreateTableRequest]():      {catalog.Admin, inTable},
	of[pb.AlterTableRequest]():       {catalog.Admin, inTable},
	of[pb.RescaleTableRequest]():     {catalog.Admin, inTable},
	of[pb.DropTableRequest]():        {catalog.Admin, inTable},
	of[pb.GetTableRequest]():         {catalog.Reader, inTable},
	of[pb.ListTablesRequest]():       {catalog.Reader, inDatabase},
	of[pb.CreatePartitionsRequest](): {catalog.Writer, inTable},
	of[pb.DropPartitionsRequest]():   {catalog.Writer, inTable},
	of[pb.GetPartitionRequest]():     {catalog.Reader, inTable},
	of[pb.ListPartitionsRequest]():   {catalog.Reader, inTable},
	of[pb.GetLayoutRequest]():        {catalog.Reader, inTable},
	of[pb.RouteRequest]():            {catalog.Reader, inTable}, // with create_partitions, also the right of CreatePartitionsRequest
	of[pb.ExportRequest]():           {catalog.Reader, everywhere},
	of[pb.ImportRequest]():           {catalog.Admin, inImport},

	of[pb.CommitLakeSnapshotRequest](): {catalog.Writer, inTable},
	of[pb.GetLakeSnapshotRequest]():    {catalog.Reader, inTable},
	of[pb.ListSnapshotsRequest]():      {catalog.Reader, inTable},
	of[pb.CommitSnapshotsRequest]():    {catalog.Tablet, ofServer},

	of[pb.RegisterServerRequest]():   {catalog.Tablet, ofServer},
	of[pb.KeepAliveRequest]():        {catalog.Tablet, ofServer},
	of[pb.UnregisterServerRequest](): {catalog.Tablet, ofServer},
	of[pb.AdjustISRRequest]():        {catalog.Tablet, ofServer},
	of[pb.AckDeletionsRequest]():     {catalog.Tablet, ofServer},
	of[pb.FeedRequest]():             {catalog.Tablet, ofServer},
	of[pb.ElectLeadersRequest]():     {catalog.Tablet, ofServer},
	of[pb.GetServerRequest]():        {catalog.Reader, anywhere},
	of[pb.ListServersRequest]():      {catalog.Reader, anywhere},
	of[pb.AssignPendingRequest]():    {catalog.Operator, everywhere},
	of[pb.TagServersRequest]():       {catalog.Operator, everywhere},
	of[pb.ReassignRequest]():         {catalog.Operator, everywhere},
	of[pb.PlanRebalanceRequest]():    {catalog.Operator, everywhere},
	of[pb.StartRebalanceRequest]():   {catalog.Operator, everywhere},
	of[pb.CancelRebalanceRequest]():  {catalog.Operator, everywhere},
	of[pb.GetRebalanceRequest]():     {catalog.Reader, everywhere},

	of[pb.PutRequest]():         {catalog.Writer, everywhere},
	of[pb.DeleteRequest]():      {catalog.Writer, everywhere},
	of[pb.TxnRequest]():         {catalog.Writer, everywhere},
	of[pb.AllocateIDsRequest](): {catalog.Writer, everywhere},
	of[pb.GetRequest]():         {catalog.Reader, everywhere},
	of[pb.ListRequest]():        {catalog.Reader, everywhere},

	of[pb.WatchRequest](): {catalog.Reader, inFilter},

	of[pb.StatusRequest]():             {},
	of[pb.ActivityRequest]():           {},
	of[pb.DiagnosticsRequest]():        {catalog.Operator, everywhere}, // it shows the memory of the process
	of[pb.RegisterClientRequest]():     {catalog.Reader, anywhere},     // a record takes space, and may replace that of another client
	of[pb.RenewClientRequest]():        {catalog.Reader, ofClient},
	of[pb.UnregisterClientRequest]():   {catalog.Reader, anywhere},
	of[pb.CancelWriteRequest]():        {catalog.Reader, anywhere}, // the client must be the caller's
	of[pb.CommandsRequest]():           {},                         // each command is checked
	of[pb.ReadsRequest]():              {},                         // each read is checked
	of[pb.AddMemberRequest]():          {catalog.Operator, everywhere},
	of[pb.PromoteMemberRequest]():      {catalog.Operator, everywhere},
	of[pb.RemoveMemberRequest]():       {catalog.Operator, everywhere},
	of[pb.TransferLeadershipRequest](): {catalog.Operator, everywhere},
	of[pb.SetLimitsRequest]():          {catalog.Operator, everywhere},
	of[pb.SetMemberSettingsRequest]():  {catalog.Operator, everywhere},
	of[pb.SnapshotSaveRequest]():       {catalog.Operator, everywhere},
	of[pb.SnapshotRestoreRequest]():    {catalog.Operator, everywhere},

	of[pb.GrantRequest]():          {catalog.Operator, everywhere},
	of[pb.RevokeRequest]():         {catalog.Operator, everywhere},
	of[pb.AddTokenRequest]():       {catalog.Operator, everywhere},
	of[pb.ListPrincipalsRequest](): {},

	of[healthpb.HealthCheckRequest]():               {role: nobody},
	of[reflectionpb.ServerReflectionRequest]():      {},
	of[reflectionalphapb.ServerReflectionRequest](): {}, //nolint:staticcheck // older tools ask with it
}

func of[M any]() reflect.Type { return reflect.TypeFor[*M]() }

// place is where the caller needs a right.
type place struct {
	// database is a database name, or catalog.AllDatabases. If it is empty, any right is enough,
	// and the answer shows only what the caller may see.
	database string
	// hidden replaces a refusal that would reveal that an object exists.
	hidden error
	// refused is set if no right of the caller is enough.
	refused error
}

func everywhere(*catalog.State, *caller, any) place { return place{database: catalog.AllDatabases} }

func anywhere(*catalog.State, *caller, any) place { return place{} }

// inImport is everywhere. Only operators may import the limits of a database.
func inImport(_ *catalog.State, c *caller, req any) place {
	for _, d := range req.(*pb.ImportRequest).GetDatabases() {
		if proto.Size(d.GetLimits()) > 0 {
			return place{refused: need{role: catalog.Operator}.refusal(c, catalog.AllDatabases)}
		}
	}
	return place{database: catalog.AllDatabases}
}

// named returns the place for a database name. A request with an empty name is refused later, and
// reveals nothing.
func named(database string) place {
	if database == "" {
		return place{database: catalog.AllDatabases}
	}
	return place{database: database}
}

func inName(_ *catalog.State, _ *caller, req any) place {
	return named(req.(interface{ GetName() string }).GetName())
}

// inDatabase is for a list of one database, or of all databases that the caller may see.
func inDatabase(_ *catalog.State, _ *caller, req any) place {
	return place{database: req.(interface{ GetDatabase() string }).GetDatabase()}
}

// inTable uses the path of a table, so that the refusal does not reveal whether the table exists.
// If the request has only an id, a table that the caller may not see is reported as not existing.
func inTable(st *catalog.State, _ *caller, req any) place {
	if path := req.(interface{ GetTable() string }).GetTable(); path != "" {
		database, _, _ := strings.Cut(path, ".")
		return named(database)
	}
	r, ok := req.(interface {
		proto.Message
		GetTableId() uint64
	})
	if !ok {
		return named("")
	}
	if m := r.ProtoReflect(); !m.Has(m.Descriptor().Fields().ByName("table_id")) {
		return place{} // the handler refuses it, whatever the caller's rights
	}
	if t, ok := st.TableByID(catalog.TableID(r.GetTableId())); ok && !t.Dropped {
		return place{database: t.Database(), hidden: noTable(r.GetTableId())}
	}
	return place{}
}

// inFilter returns the place that the filter of a watch selects.
func inFilter(_ *catalog.State, _ *caller, req any) place {
	switch f := req.(*pb.WatchRequest).GetFilter(); {
	case f.GetDatabase() != "":
		return named(f.GetDatabase())
	case f.GetTable() != "":
		database, _, _ := strings.Cut(f.GetTable(), ".")
		return named(database)
	case f.GetKeyPrefix() != "":
		return named("")
	}
	return place{}
}

// ofClient rejects the renewal of another principal's client with the same error as for a missing
// client. Renewals are batched into one command without an actor, so the catalog cannot check the
// owner, as it does for all other commands.
func ofClient(st *catalog.State, c *caller, req any) place {
	id := catalog.ClientID(req.(*pb.RenewClientRequest).GetClientId())
	if row, ok := st.Client(id); ok && row.Owner != "" && row.Owner != c.name {
		return place{refused: catalog.SessionEnded(id)}
	}
	return place{}
}

// ofServer requires that the caller registered the tablet servers, or that they are not registered.
func ofServer(st *catalog.State, c *caller, req any) place {
	var ids []int32
	switch r := req.(type) {
	case *pb.KeepAliveRequest:
		for _, l := range r.GetLeases() {
			ids = append(ids, l.GetServerId())
		}
	case *pb.ElectLeadersRequest: // a server may give up its own leaderships when it shuts down
		if r.ServerId == nil || len(r.GetBuckets()) > 0 || r.GetReason() != pb.ElectionReason_ELECTION_REASON_CONTROLLED_SHUTDOWN {
			return place{refused: need{role: catalog.Operator}.refusal(c, catalog.AllDatabases)}
		}
		ids = append(ids, r.GetServerId())
	default:
		ids = append(ids, req.(interface{ GetServerId() int32 }).GetServerId())
	}
	for _, id := range ids {
		if row, ok := st.Server(catalog.ServerID(id)); ok && row.Owner != "" && row.Owner != c.name {
			return place{refused: refuse(catalog.ErrAuthorization, "tablet server %d was registered by another principal than %s: only that one and operators may change it", id, c.name)}
		}
	}
	return place{database: catalog.AllDatabases}
}
