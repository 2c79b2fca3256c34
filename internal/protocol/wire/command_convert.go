package wire

import (
	"cmp"
	"fmt"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// Every command that clients can send has one case in commandFromProto and one in commandToProto.

// commandFromProto converts a write request to a command. It returns ErrInvalidArgument if a field has a
// value that the command cannot represent. All other validation is left to the catalog.
func commandFromProto(req Request) (catalog.Command, error) {
	if err := checkSize(req); err != nil {
		return nil, err
	}

	switch r := req.(type) {
	case *pb.SetLimitsRequest:
		if r.GetLimits() == nil && len(r.GetReset_()) == 0 {
			return nil, invalid("limits", "not set", "at least one limit")
		}
		return catalog.SetLimits{Database: r.GetDatabase(), Limits: limitsFromProto(r.GetLimits()), Reset: r.GetReset_()}, nil
	case *pb.SetMemberSettingsRequest:
		return catalog.SetMemberSettings{
			Voters: optFromProto[uint32](r.Voters), RemoveAfter: optFromProto[catalog.Millis](r.RemoveAfterMs),
		}, nil
	case *pb.CancelWriteRequest:
		return syscmd.CancelWrite{}, nil
	case *pb.PutRequest:
		value := r.GetValue()
		if r.Text != nil {
			if len(value) > 0 {
				return nil, invalid("text", "set together with value", "only one of them")
			}
			value = []byte(r.GetText())
		}
		return catalog.PutKV{
			Key: r.GetKey(), Value: value, ExpectedVersion: optFromProto[uint64](r.ExpectedVersion),
			Session: catalog.ClientID(r.GetSession()),
		}, nil
	case *pb.DeleteRequest:
		return catalog.DeleteKV{
			Key: r.GetKey(), ExpectedVersion: optFromProto[uint64](r.ExpectedVersion), IfExists: r.GetIfExists(),
			Prefix: r.GetPrefix(),
		}, nil
	case *pb.TxnRequest:
		return txnFromProto(r)
	case *pb.AllocateIDsRequest:
		return catalog.AllocateIDs{Counter: r.GetCounter(), Count: r.GetCount()}, nil
	case *pb.CreateDatabaseRequest:
		return catalog.CreateDatabase{
			Name: r.GetName(), Comment: r.GetComment(), Properties: PropertiesFromProto(r.GetProperties()),
			IfNotExists: r.GetIfNotExists(),
		}, nil
	case *pb.AlterDatabaseRequest:
		return catalog.AlterDatabase{
			Name:             r.GetName(),
			Comment:          optStringFromProto(r.Comment),
			Set:              PropertiesFromProto(r.GetSet()),
			Reset:            r.GetReset_(),
			IfExists:         r.GetIfExists(),
			ExpectedRevision: optFromProto[catalog.Revision](r.ExpectedRevision),
		}, nil
	case *pb.DropDatabaseRequest:
		return catalog.DropDatabase{Name: r.GetName(), Cascade: r.GetCascade(), IfExists: r.GetIfExists()}, nil
	case *pb.CreateTableRequest:
		return createTableFromProto(r), nil
	case *pb.AlterTableRequest:
		return catalog.AlterTable{
			Table: r.GetTable(), TableID: optFromProto[catalog.TableID](r.TableId),
			AddColumns: convertEach(r.GetAddColumns(), newColumnFromProto),
			Set:        PropertiesFromProto(r.GetSet()), Reset: r.GetReset_(), Comment: optStringFromProto(r.Comment),
			IfExists: r.GetIfExists(), ExpectedRevision: optFromProto[catalog.Revision](r.ExpectedRevision),
			MaxExpired: r.GetMaxExpired(),
		}, nil
	case *pb.RescaleTableRequest:
		return catalog.RescaleTable{
			Table: r.GetTable(), TableID: optFromProto[catalog.TableID](r.TableId), Buckets: r.GetBuckets(),
			ExpectedEpoch: optFromProto[catalog.Epoch](r.ExpectedEpoch),
			Step:          enumByte[catalog.RescaleStep](r.GetStep()), Token: catalog.Revision(r.GetToken()),
			Estimate: estimateFromProto(r.GetEstimate()),
		}, nil
	case *pb.ReshardTableRequest:
		return catalog.ReshardTable{
			Table: r.GetTable(), TableID: optFromProto[catalog.TableID](r.TableId),
			Partition: PropertiesFromProto(r.GetPartition()), Buckets: r.GetBuckets(), Cancel: r.GetCancel(),
			Adopt: r.GetAdopt(), Bytes: r.GetSizeBytes(), KeysConfirmed: r.GetKeysConfirmed(),
		}, nil
	case *pb.DropTableRequest:
		return catalog.DropTable{
			Table: r.GetTable(), TableID: optFromProto[catalog.TableID](r.TableId), IfExists: r.GetIfExists(),
			WithDatabase: r.GetWithDatabase(),
		}, nil
	case *pb.UndropRequest:
		return catalog.Undrop{
			Database: r.GetDatabase(), Table: r.GetTable(), Partition: r.GetPartition(), ID: optFromProto[uint64](r.Id),
			Replace: r.GetReplace(),
		}, nil
	case *pb.PurgeRequest:
		return catalog.Purge{
			Database: r.GetDatabase(), Table: r.GetTable(), Partition: r.GetPartition(), ID: optFromProto[uint64](r.Id),
			Through: catalog.Revision(r.GetThroughRevision()),
		}, nil
	case *pb.CreatePartitionsRequest:
		specs, err := specsFromProto(r.GetPartitions())
		return catalog.CreatePartitions{
			Table:       r.GetTable(),
			TableID:     optFromProto[catalog.TableID](r.TableId),
			Specs:       specs,
			IfNotExists: r.GetIfNotExists(),
			Assignment:  convertEach(r.GetAssignment(), replicasFromProto),
			Automatic:   r.GetAutomatic(),
			Buckets:     r.GetBuckets(),
		}, err
	case *pb.DropPartitionsRequest:
		specs, err := specsFromProto(r.GetPartitions())
		return catalog.DropPartitions{
			Table: r.GetTable(), TableID: optFromProto[catalog.TableID](r.TableId), Specs: specs,
			IDs: convertInts[catalog.PartitionID](r.GetPartitionIds()), IfExists: r.GetIfExists(),
		}, err
	case *pb.ImportRequest:
		return importFromProto(r), nil
	case *pb.RegisterServerRequest:
		if r.GetStorage() < 0 || r.GetStorage() > pb.ServerStorage_SERVER_STORAGE_SHARED {
			return nil, invalid("storage", r.GetStorage().String(), "a known kind of storage")
		}
		return syscmd.RegisterServer{
			ID: catalog.ServerID(r.GetServerId()), DirectoryID: r.GetDirectoryId(), Listeners: r.GetListeners(),
			Rack: r.GetRack(), TTL: catalog.Millis(r.GetTtlMs()), Storage: catalog.Storage(r.GetStorage()),
			Previous: catalog.ServerIncarnation(r.GetPreviousIncarnation()), Clean: r.GetClean(), ClusterID: r.GetClusterId(),
			Seen: catalog.Revision(r.GetSeen()), Resigns: r.GetResigns(),
			Replaces: catalog.ServerIncarnation(r.GetReplacesIncarnation()), Copies: r.GetCopies(),
			Disk: diskFromProto(r.GetDisk()), Node: r.GetNodeId(),
		}, nil
	case *pb.UnregisterServerRequest:
		return catalog.UnregisterServer{
			ID: catalog.ServerID(r.GetServerId()), Incarnation: optFromProto[catalog.ServerIncarnation](r.Incarnation),
			Abandon: r.GetAbandon(),
		}, nil
	case *pb.AssignPendingRequest:
		return syscmd.AssignPending{MaxReplicas: r.GetMaxReplicas()}, nil
	case *pb.TagServersRequest:
		if r.GetTag() < 0 || r.GetTag() > pb.ServerTag_SERVER_TAG_TEMPORARY_OFFLINE {
			return nil, invalid("tag", r.GetTag().String(), "a known tag")
		}
		return catalog.TagServer{
			IDs: convertInts[catalog.ServerID](r.GetServerIds()), Tag: catalog.ServerTag(r.GetTag()), Remove: r.GetRemove(),
		}, nil
	case *pb.AdjustISRRequest:
		return syscmd.AdjustISR{
			Server: catalog.ServerID(r.GetServerId()), Incarnation: catalog.ServerIncarnation(r.GetIncarnation()),
			Changes: convertEach(r.GetChanges(), isrChangeFromProto),
		}, nil
	case *pb.ReportLogsRequest:
		return syscmd.ReportLogs{
			Server: catalog.ServerID(r.GetServerId()), Incarnation: catalog.ServerIncarnation(r.GetIncarnation()),
			Logs: convertEach(r.GetLogs(), logReportFromProto),
		}, nil
	case *pb.ReportDamageRequest:
		return syscmd.ReportDamage{
			Server: catalog.ServerID(r.GetServerId()), Incarnation: catalog.ServerIncarnation(r.GetIncarnation()),
			Replicas: convertEach(r.GetReplicas(), damagedReplicaFromProto),
		}, nil
	case *pb.ReportSealedRequest:
		return syscmd.ReportSealed{
			Server: catalog.ServerID(r.GetServerId()), Incarnation: catalog.ServerIncarnation(r.GetIncarnation()),
			Buckets: convertEach(r.GetBuckets(), sealedEndFromProto),
		}, nil
	case *pb.ReportCopiesRequest:
		return syscmd.ReportCopies{
			Server: catalog.ServerID(r.GetServerId()), Incarnation: catalog.ServerIncarnation(r.GetIncarnation()),
			Buckets: convertEach(r.GetBuckets(), copyReportFromProto),
			Ends:    convertEach(r.GetEnds(), successorEndFromProto),
		}, nil
	case *pb.ReportServerRequest:
		return syscmd.ReportServer{
			Server: catalog.ServerID(r.GetServerId()), Incarnation: catalog.ServerIncarnation(r.GetIncarnation()),
			Warnings: r.GetWarnings(), Checkpoint: r.GetCheckpoint(), Disk: diskFromProto(r.GetDisk()),
		}, nil
	case *pb.ReportUnassignedRequest:
		return syscmd.ReportUnassigned{
			Server: catalog.ServerID(r.GetServerId()), Incarnation: catalog.ServerIncarnation(r.GetIncarnation()),
			Replicas: convertEach(r.GetReplicas(), BucketRefFromProto), Creations: r.GetCreations(),
		}, nil
	case *pb.ReportRemovalsRequest:
		return syscmd.ReportRemovals{
			Server:      catalog.ServerID(r.GetServerId()),
			Incarnation: catalog.ServerIncarnation(r.GetIncarnation()),
			Deleted: convertEach(
				r.GetDeleted(),
				ObjectRefFromProto,
			),
			Replaced: convertEach(r.GetReplaced(), ReplacementFromProto),
		}, nil
	case *pb.AckFeedRequest:
		return syscmd.AckFeed{
			Server: catalog.ServerID(r.GetServerId()), Incarnation: catalog.ServerIncarnation(r.GetIncarnation()),
			Previous: catalog.Revision(r.GetPrevious()), Seen: catalog.Revision(r.GetSeen()),
		}, nil
	case *pb.ReportRollbackRequest:
		return syscmd.ReportRollback{
			Server: catalog.ServerID(r.GetServerId()), ClusterID: r.GetClusterId(), Seen: catalog.Revision(r.GetSeen()),
		}, nil
	case *pb.ElectLeadersRequest:
		if r.GetReason() < 0 || r.GetReason() > pb.ElectionReason_ELECTION_REASON_REPLICA {
			return nil, invalid("reason", r.GetReason().String(), "a known reason")
		}
		return catalog.ElectLeaders{
			Reason: catalog.ElectionReason(r.GetReason()), Buckets: convertEach(r.GetBuckets(), BucketRefFromProto),
			Server: optFromProto[catalog.ServerID](r.ServerId), AcceptDataLoss: r.GetAcceptDataLoss(),
			Stopped:  catalog.ServerIncarnation(r.GetStoppedIncarnation()),
			Draining: catalog.ServerIncarnation(r.GetDrainingIncarnation()),
		}, nil
	case *pb.ReassignRequest:
		return catalog.Reassign{Moves: convertEach(r.GetMoves(), moveFromProto)}, nil
	case *pb.StartRebalanceRequest:
		return catalog.StartRebalance{
			ID:       r.GetId(),
			Moves:    convertEach(r.GetMoves(), moveFromProto),
			InFlight: r.GetInFlight(),
		}, nil
	case *pb.CancelRebalanceRequest:
		return catalog.CancelRebalance{ID: r.GetId()}, nil
	case *pb.AckDeletionsRequest:
		return syscmd.AckDeletion{
			Server: catalog.ServerID(r.GetServerId()), Incarnation: catalog.ServerIncarnation(r.GetIncarnation()),
			Objects: convertEach(r.GetObjects(), deletionAckFromProto),
		}, nil
	case *pb.CommitSnapshotsRequest:
		if err := checkSnapshotEpochs(r.GetSnapshots()); err != nil {
			return nil, err
		}
		return catalog.CommitSnapshots{
			Server: catalog.ServerID(r.GetServerId()), Incarnation: catalog.ServerIncarnation(r.GetIncarnation()),
			Snapshots: convertEach(r.GetSnapshots(), snapshotCommitFromProto),
		}, nil
	case *pb.CommitLakeSnapshotRequest:
		if err := checkLakeEpochs(r.GetOffsets()); err != nil {
			return nil, err
		}
		return catalog.CommitLakeSnapshot{
			Table: r.GetTable(), TableID: optFromProto[catalog.TableID](r.TableId), ID: catalog.SnapshotID(r.GetSnapshotId()),
			Expected: optFromProto[catalog.SnapshotID](r.ExpectedId), Offsets: convertEach(r.GetOffsets(), LakeOffsetsFromProto),
		}, nil
	case *pb.GrantRequest:
		return catalog.Grant{Principal: r.GetPrincipal(), Permission: PermissionFromProto(r.GetPermission())}, nil
	case *pb.RevokeRequest:
		c := catalog.Revoke{Principal: r.GetPrincipal(), TokenID: r.GetTokenId()}
		if r.GetPermission() != nil {
			c.Permission = catalog.Some(PermissionFromProto(r.GetPermission()))
		}
		return c, nil
	case *pb.AddTokenRequest:
		return catalog.AddToken{Principal: r.GetPrincipal(), Hash: r.GetHash(), TTL: catalog.Millis(r.GetTtlMs())}, nil
	case *pb.MirrorZnodesRequest:
		return mirrorFromProto(r), nil
	case *pb.RepairZnodesRequest:
		return syscmd.RepairZnodes{Ops: convertEach(r.GetOps(), znodeOpFromProto), IfExists: r.GetIfExists()}, nil
	}
	return nil, &catalog.Error{Code: catalog.ErrUnknownCommand, Message: fmt.Sprintf("unsupported command type %T", req)}
}

// RequestFromCommand converts a command to a request. The request has no client reference, and may
// share memory with the command. Internal commands, which only nodes propose, are rejected with
// ErrUnknownCommand.
func RequestFromCommand(cmd catalog.Command) (Request, error) {
	if req := commandToProto(cmd); req != nil {
		return req, nil
	}
	return nil, &catalog.Error{Code: catalog.ErrUnknownCommand, Message: fmt.Sprintf(
		"unsupported command type %T: clients cannot send internal commands or pointers to commands", cmd)}
}

// commandToProto returns the request for a command, or nil if the command is not part of the API.
func commandToProto(cmd catalog.Command) Request {
	switch c := cmd.(type) {
	case catalog.SetLimits:
		l := cmp.Or(LimitsToProto(c.Limits), &pb.Limits{})
		return &pb.SetLimitsRequest{Database: c.Database, Limits: l, Reset_: c.Reset}
	case catalog.SetMemberSettings:
		return &pb.SetMemberSettingsRequest{
			Voters:        optToProto[uint32](c.Voters),
			RemoveAfterMs: optToProto[int64](c.RemoveAfter),
		}
	case syscmd.CancelWrite:
		return &pb.CancelWriteRequest{}
	case catalog.PutKV:
		return &pb.PutRequest{
			Key: c.Key, Value: c.Value, ExpectedVersion: optToProto[uint64](c.ExpectedVersion),
			Session: uint64(c.Session),
		}
	case catalog.DeleteKV:
		return &pb.DeleteRequest{
			Key: c.Key, ExpectedVersion: optToProto[uint64](c.ExpectedVersion), IfExists: c.IfExists, Prefix: c.Prefix,
		}
	case catalog.Txn:
		return txnToProto(&c)
	case catalog.AllocateIDs:
		return &pb.AllocateIDsRequest{Counter: c.Counter, Count: c.Count}
	case catalog.CreateDatabase:
		return &pb.CreateDatabaseRequest{
			Name: c.Name, Comment: c.Comment, Properties: propertiesToProto(c.Properties), IfNotExists: c.IfNotExists,
		}
	case catalog.AlterDatabase:
		return &pb.AlterDatabaseRequest{
			Name: c.Name, Comment: optStringToProto(c.Comment), Set: propertiesToProto(c.Set), Reset_: c.Reset,
			IfExists: c.IfExists, ExpectedRevision: optToProto[uint64](c.ExpectedRevision),
		}
	case catalog.DropDatabase:
		return &pb.DropDatabaseRequest{Name: c.Name, Cascade: c.Cascade, IfExists: c.IfExists}
	case catalog.CreateTable:
		return &pb.CreateTableRequest{
			Table: c.Table, Comment: c.Comment, Columns: convertEach(c.Columns, newColumnToProto),
			PrimaryKey: c.PrimaryKey, PartitionKeys: c.PartitionKeys,
			BucketKeys: c.BucketKeys,
			Buckets:    optToProto[int32](c.Buckets), Properties: propertiesToProto(c.Properties),
			CustomProperties: propertiesToProto(c.CustomProperties), IfNotExists: c.IfNotExists,
			ReplicationFactor: c.ReplicationFactor,
		}
	case catalog.AlterTable:
		return &pb.AlterTableRequest{
			Table: c.Table, TableId: optToProto[uint64](c.TableID), AddColumns: convertEach(c.AddColumns, newColumnToProto),
			Set: propertiesToProto(c.Set), Reset_: c.Reset, Comment: optStringToProto(c.Comment), IfExists: c.IfExists,
			ExpectedRevision: optToProto[uint64](c.ExpectedRevision), MaxExpired: c.MaxExpired,
		}
	case catalog.RescaleTable:
		return RescaleToProto(c)
	case catalog.ReshardTable:
		return &pb.ReshardTableRequest{
			Table: c.Table, TableId: optToProto[uint64](c.TableID), Partition: propertiesToProto(c.Partition),
			Buckets: c.Buckets, Cancel: c.Cancel, Adopt: c.Adopt, SizeBytes: c.Bytes, KeysConfirmed: c.KeysConfirmed,
		}
	case catalog.DropTable:
		return &pb.DropTableRequest{
			Table: c.Table, TableId: optToProto[uint64](c.TableID), IfExists: c.IfExists, WithDatabase: c.WithDatabase,
		}
	case catalog.Undrop:
		return &pb.UndropRequest{
			Database: c.Database, Table: c.Table, Partition: c.Partition, Id: optToProto[uint64](c.ID), Replace: c.Replace,
		}
	case catalog.Purge:
		return &pb.PurgeRequest{
			Database: c.Database, Table: c.Table, Partition: c.Partition, Id: optToProto[uint64](c.ID),
			ThroughRevision: uint64(c.Through),
		}
	case catalog.CreatePartitions:
		return &pb.CreatePartitionsRequest{
			Table: c.Table, TableId: optToProto[uint64](c.TableID), Partitions: convertEach(c.Specs, SpecToProto),
			IfNotExists: c.IfNotExists,
			Assignment:  convertEach(c.Assignment, replicasToProto), Automatic: c.Automatic, Buckets: c.Buckets,
		}
	case catalog.DropPartitions:
		return &pb.DropPartitionsRequest{
			Table: c.Table, TableId: optToProto[uint64](c.TableID), Partitions: convertEach(c.Specs, SpecToProto),
			PartitionIds: convertInts[uint64](c.IDs), IfExists: c.IfExists,
		}
	case syscmd.ImportBatch:
		return importToProto(c)
	case syscmd.RegisterServer:
		return &pb.RegisterServerRequest{
			ServerId: int32(c.ID), DirectoryId: c.DirectoryID, Listeners: c.Listeners, Rack: c.Rack,
			TtlMs: int64(c.TTL), Storage: pb.ServerStorage(c.Storage), PreviousIncarnation: uint64(c.Previous), Clean: c.Clean,
			ClusterId: c.ClusterID, Seen: uint64(c.Seen), Resigns: c.Resigns, ReplacesIncarnation: uint64(c.Replaces),
			Copies: c.Copies, Disk: diskToProto(c.Disk), NodeId: c.Node,
		}
	case catalog.UnregisterServer:
		return &pb.UnregisterServerRequest{
			ServerId: int32(c.ID), Incarnation: optToProto[uint64](c.Incarnation), Abandon: c.Abandon,
		}
	case syscmd.AssignPending:
		return &pb.AssignPendingRequest{MaxReplicas: c.MaxReplicas}
	case catalog.TagServer:
		return &pb.TagServersRequest{ServerIds: convertInts[int32](c.IDs), Tag: pb.ServerTag(c.Tag), Remove: c.Remove}
	case syscmd.AdjustISR:
		return &pb.AdjustISRRequest{
			ServerId: int32(c.Server), Incarnation: uint64(c.Incarnation), Changes: convertEach(c.Changes, isrChangeToProto),
		}
	case syscmd.ReportLogs:
		return &pb.ReportLogsRequest{
			ServerId: int32(c.Server), Incarnation: uint64(c.Incarnation), Logs: convertEach(c.Logs, logReportToProto),
		}
	case syscmd.ReportDamage:
		return &pb.ReportDamageRequest{
			ServerId: int32(c.Server), Incarnation: uint64(c.Incarnation),
			Replicas: convertEach(c.Replicas, damagedReplicaToProto),
		}
	case syscmd.ReportSealed:
		return &pb.ReportSealedRequest{
			ServerId: int32(c.Server), Incarnation: uint64(c.Incarnation),
			Buckets: convertEach(c.Buckets, sealedEndToProto),
		}
	case syscmd.ReportCopies:
		return &pb.ReportCopiesRequest{
			ServerId: int32(c.Server), Incarnation: uint64(c.Incarnation),
			Buckets: convertEach(c.Buckets, copyReportToProto), Ends: convertEach(c.Ends, successorEndToProto),
		}
	case syscmd.ReportServer:
		return &pb.ReportServerRequest{
			ServerId: int32(c.Server), Incarnation: uint64(c.Incarnation),
			Warnings: c.Warnings, Checkpoint: c.Checkpoint, Disk: diskToProto(c.Disk),
		}
	case syscmd.ReportUnassigned:
		return &pb.ReportUnassignedRequest{
			ServerId: int32(c.Server), Incarnation: uint64(c.Incarnation),
			Replicas: convertEach(c.Replicas, BucketRefToProto), Creations: c.Creations,
		}
	case syscmd.ReportRemovals:
		return &pb.ReportRemovalsRequest{
			ServerId: int32(c.Server), Incarnation: uint64(c.Incarnation),
			Deleted: convertEach(c.Deleted, ObjectRefToProto), Replaced: convertEach(c.Replaced, ReplacementToProto),
		}
	case syscmd.AckFeed:
		return &pb.AckFeedRequest{
			ServerId: int32(c.Server), Incarnation: uint64(c.Incarnation), Previous: uint64(c.Previous), Seen: uint64(c.Seen),
		}
	case syscmd.ReportRollback:
		return &pb.ReportRollbackRequest{ServerId: int32(c.Server), ClusterId: c.ClusterID, Seen: uint64(c.Seen)}
	case catalog.ElectLeaders:
		return &pb.ElectLeadersRequest{
			Reason:             pb.ElectionReason(c.Reason),
			Buckets:            convertEach(c.Buckets, BucketRefToProto),
			ServerId:           optToProto[int32](c.Server),
			AcceptDataLoss:     c.AcceptDataLoss,
			StoppedIncarnation: uint64(c.Stopped), DrainingIncarnation: uint64(c.Draining),
		}
	case catalog.Reassign:
		return &pb.ReassignRequest{Moves: convertEach(c.Moves, moveToProto)}
	case catalog.StartRebalance:
		return &pb.StartRebalanceRequest{Id: c.ID, Moves: convertEach(c.Moves, moveToProto), InFlight: c.InFlight}
	case catalog.CancelRebalance:
		return &pb.CancelRebalanceRequest{Id: c.ID}
	case syscmd.AckDeletion:
		return &pb.AckDeletionsRequest{
			ServerId: int32(c.Server), Incarnation: uint64(c.Incarnation), Objects: convertEach(c.Objects, deletionAckToProto),
		}
	case catalog.CommitSnapshots:
		return &pb.CommitSnapshotsRequest{
			ServerId:    int32(c.Server),
			Incarnation: uint64(c.Incarnation),
			Snapshots:   convertEach(c.Snapshots, snapshotCommitToProto),
		}
	case catalog.CommitLakeSnapshot:
		return &pb.CommitLakeSnapshotRequest{
			Table:      c.Table,
			TableId:    optToProto[uint64](c.TableID),
			SnapshotId: uint64(c.ID),
			ExpectedId: optToProto[uint64](c.Expected),
			Offsets:    convertEach(c.Offsets, lakeOffsetsToProto),
		}
	case catalog.Grant:
		return &pb.GrantRequest{Principal: c.Principal, Permission: permissionToProto(c.Permission)}
	case catalog.Revoke:
		r := &pb.RevokeRequest{Principal: c.Principal, TokenId: c.TokenID}
		if c.Permission.Set {
			r.Permission = permissionToProto(c.Permission.V)
		}
		return r
	case catalog.AddToken:
		return &pb.AddTokenRequest{Principal: c.Principal, Hash: c.Hash, TtlMs: int64(c.TTL)}
	case syscmd.MirrorZnodes:
		return mirrorToProto(c)
	case syscmd.RepairZnodes:
		return &pb.RepairZnodesRequest{Ops: convertEach(c.Ops, znodeOpToProto), IfExists: c.IfExists}
	}
	return nil
}

// RescaleToProto converts a rescale to its request.
func RescaleToProto(c catalog.RescaleTable) *pb.RescaleTableRequest {
	return &pb.RescaleTableRequest{
		Table: c.Table, TableId: optToProto[uint64](c.TableID), Buckets: c.Buckets,
		ExpectedEpoch: optToProto[uint64](c.ExpectedEpoch), Step: pb.RescaleStep(c.Step), Token: uint64(c.Token),
		Estimate: estimateToProto(c.Estimate),
	}
}
