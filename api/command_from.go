package api

import (
	"fmt"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// commandFrom converts the message of a write. Field values that a command cannot
// hold are refused with ErrInvalidArgument; the catalog checks everything else.
func commandFrom(req Request) (catalog.Command, error) {
	if err := checkSize(req); err != nil {
		return nil, err
	}
	switch r := req.(type) {
	case *pb.SetLimitsRequest:
		if r.GetLimits() == nil {
			return nil, invalid("limits", "not set", "at least one limit")
		}
		return catalog.SetLimits{Database: r.GetDatabase(), Limits: limitsFromProto(r.GetLimits())}, nil
	case *pb.SetMemberSettingsRequest:
		return catalog.SetMemberSettings{Voters: optFrom[uint32](r.Voters), RemoveAfter: optFrom[catalog.Millis](r.RemoveAfterMs)}, nil
	case *pb.CancelWriteRequest:
		return catalog.CancelWrite{}, nil
	case *pb.PutRequest:
		value := r.GetValue()
		if r.Text != nil {
			if len(value) > 0 {
				return nil, invalid("text", "there as well as value", "one of them")
			}
			value = []byte(r.GetText())
		}
		return catalog.PutKV{Key: r.GetKey(), Value: value, ExpectedVersion: optFrom[uint64](r.ExpectedVersion), Session: catalog.ClientID(r.GetSession())}, nil
	case *pb.DeleteRequest:
		return catalog.DeleteKV{Key: r.GetKey(), ExpectedVersion: optFrom[uint64](r.ExpectedVersion), IfExists: r.GetIfExists()}, nil
	case *pb.TxnRequest:
		return catalog.TxnKV{Compares: each(r.GetCompares(), compareFrom), Ops: each(r.GetOps(), opFrom)}, nil
	case *pb.AllocateIDsRequest:
		return catalog.AllocateIDs{Counter: r.GetCounter(), Count: r.GetCount()}, nil
	case *pb.CreateDatabaseRequest:
		return catalog.CreateDatabase{
			Name: r.GetName(), Comment: r.GetComment(), Properties: PropertiesFromProto(r.GetProperties()), IfNotExists: r.GetIfNotExists(),
		}, nil
	case *pb.AlterDatabaseRequest:
		return catalog.AlterDatabase{
			Name: r.GetName(), Comment: textFrom(r.Comment), Set: PropertiesFromProto(r.GetSet()), Reset: r.GetReset_(),
			IfExists: r.GetIfExists(), ExpectedRevision: optFrom[catalog.Revision](r.ExpectedRevision),
		}, nil
	case *pb.DropDatabaseRequest:
		return catalog.DropDatabase{Name: r.GetName(), Cascade: r.GetCascade(), IfExists: r.GetIfExists()}, nil
	case *pb.CreateTableRequest:
		return createTableFrom(r), nil
	case *pb.AlterTableRequest:
		return catalog.AlterTable{
			Table: r.GetTable(), TableID: optFrom[catalog.TableID](r.TableId), AddColumns: each(r.GetAddColumns(), newColumnFrom),
			Set: PropertiesFromProto(r.GetSet()), Reset: r.GetReset_(), Comment: textFrom(r.Comment),
			IfExists: r.GetIfExists(), ExpectedRevision: optFrom[catalog.Revision](r.ExpectedRevision),
		}, nil
	case *pb.RescaleTableRequest:
		return catalog.RescaleTable{
			Table: r.GetTable(), TableID: optFrom[catalog.TableID](r.TableId), Buckets: r.GetBuckets(),
			ExpectedEpoch: optFrom[catalog.Epoch](r.ExpectedEpoch), Propagated: r.GetPropagated(),
		}, nil
	case *pb.DropTableRequest:
		return catalog.DropTable{Table: r.GetTable(), TableID: optFrom[catalog.TableID](r.TableId), IfExists: r.GetIfExists()}, nil
	case *pb.CreatePartitionsRequest:
		specs, err := specsFrom(r.GetPartitions())
		return catalog.CreatePartitions{
			Table: r.GetTable(), TableID: optFrom[catalog.TableID](r.TableId), Specs: specs, IfNotExists: r.GetIfNotExists(),
			Assignment: each(r.GetAssignment(), replicasFrom), Automatic: r.GetAutomatic(),
		}, err
	case *pb.DropPartitionsRequest:
		specs, err := specsFrom(r.GetPartitions())
		return catalog.DropPartitions{
			Table: r.GetTable(), TableID: optFrom[catalog.TableID](r.TableId), Specs: specs,
			IDs: numbers[catalog.PartitionID](r.GetPartitionIds()), IfExists: r.GetIfExists(),
		}, err
	case *pb.ImportRequest:
		return importFrom(r), nil
	case *pb.RegisterServerRequest:
		return catalog.RegisterServer{
			ID: catalog.ServerID(r.GetServerId()), DirectoryID: r.GetDirectoryId(), Listeners: r.GetListeners(),
			Rack: r.GetRack(), TTL: catalog.Millis(r.GetTtlMs()),
		}, nil
	case *pb.UnregisterServerRequest:
		return catalog.UnregisterServer{
			ID: catalog.ServerID(r.GetServerId()), Incarnation: optFrom[catalog.ServerIncarnation](r.Incarnation), Abandon: r.GetAbandon(),
		}, nil
	case *pb.AssignPendingRequest:
		return catalog.AssignPending{MaxReplicas: r.GetMaxReplicas()}, nil
	case *pb.TagServersRequest:
		if r.GetTag() < 0 || r.GetTag() > pb.ServerTag_SERVER_TAG_TEMPORARY_OFFLINE {
			return nil, invalid("tag", r.GetTag().String(), "a known tag")
		}
		return catalog.TagServer{IDs: numbers[catalog.ServerID](r.GetServerIds()), Tag: catalog.ServerTag(r.GetTag()), Remove: r.GetRemove()}, nil
	case *pb.AdjustISRRequest:
		return catalog.AdjustISR{
			Server: catalog.ServerID(r.GetServerId()), Incarnation: catalog.ServerIncarnation(r.GetIncarnation()),
			Changes: each(r.GetChanges(), isrChangeFrom),
		}, nil
	case *pb.ElectLeadersRequest:
		if r.GetReason() < 0 || r.GetReason() > pb.ElectionReason_ELECTION_REASON_CONTROLLED_SHUTDOWN {
			return nil, invalid("reason", r.GetReason().String(), "a known reason")
		}
		return catalog.ElectLeaders{
			Reason: catalog.ElectionReason(r.GetReason()), Buckets: each(r.GetBuckets(), BucketRefFromProto), Server: optFrom[catalog.ServerID](r.ServerId),
		}, nil
	case *pb.ReassignRequest:
		return catalog.Reassign{Moves: each(r.GetMoves(), moveFrom)}, nil
	case *pb.StartRebalanceRequest:
		return catalog.StartRebalance{ID: r.GetId(), Moves: each(r.GetMoves(), moveFrom), InFlight: r.GetInFlight()}, nil
	case *pb.CancelRebalanceRequest:
		return catalog.CancelRebalance{ID: r.GetId()}, nil
	case *pb.AckDeletionsRequest:
		return catalog.AckDeletion{
			Server: catalog.ServerID(r.GetServerId()), Incarnation: catalog.ServerIncarnation(r.GetIncarnation()),
			Objects: each(r.GetObjects(), deletionAckFrom),
		}, nil
	case *pb.CommitSnapshotsRequest:
		return catalog.CommitSnapshots{
			Server: catalog.ServerID(r.GetServerId()), Incarnation: catalog.ServerIncarnation(r.GetIncarnation()),
			Snapshots: each(r.GetSnapshots(), snapshotCommitFrom),
		}, nil
	case *pb.CommitLakeSnapshotRequest:
		return catalog.CommitLakeSnapshot{
			Table: r.GetTable(), TableID: optFrom[catalog.TableID](r.TableId), ID: catalog.SnapshotID(r.GetSnapshotId()),
			Expected: optFrom[catalog.SnapshotID](r.ExpectedId), Offsets: each(r.GetOffsets(), LakeOffsetsFromProto),
		}, nil
	case *pb.GrantRequest:
		return catalog.Grant{Principal: r.GetPrincipal(), Right: rightFrom(r.GetPermission())}, nil
	case *pb.RevokeRequest:
		c := catalog.Revoke{Principal: r.GetPrincipal(), Token: r.GetTokenId()}
		if r.GetPermission() != nil {
			c.Right = catalog.Some(rightFrom(r.GetPermission()))
		}
		return c, nil
	case *pb.AddTokenRequest:
		return catalog.AddToken{Principal: r.GetPrincipal(), Hash: r.GetHash(), TTL: catalog.Millis(r.GetTtlMs())}, nil
	}
	return nil, &catalog.Error{Code: catalog.ErrUnknownCommand, Message: fmt.Sprintf("a %T is no command here", req)}
}
