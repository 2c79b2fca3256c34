package api

import (
	"fmt"
	"slices"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// RequestFromCommand converts a command for a call, without a client reference. The message shares no memory with the
// command: it may still be in use after the caller returned. A command that only nodes propose is refused with
// ErrUnknownCommand.
func RequestFromCommand(cmd catalog.Command) (Request, error) {
	if req := requestFrom(cmd); req != nil {
		return req, nil
	}
	return nil, &catalog.Error{Code: catalog.ErrUnknownCommand, Message: fmt.Sprintf(
		"a client cannot send a %T, want the value of a command that is not for nodes alone, and no pointer", cmd)}
}

// requestFrom returns the message of a command, or nil if it has none.
func requestFrom(cmd catalog.Command) Request {
	switch c := cmd.(type) {
	case catalog.SetLimits:
		l := &pb.Limits{Buckets: c.Limits.Buckets, Partitions: c.Limits.Partitions, Replicas: c.Limits.Replicas, Bytes: c.Limits.Bytes}
		return &pb.SetLimitsRequest{Database: c.Database, Limits: l}
	case catalog.SetMemberSettings:
		return &pb.SetMemberSettingsRequest{Voters: optTo[uint32](c.Voters), RemoveAfterMs: optTo[int64](c.RemoveAfter)}
	case catalog.CancelWrite:
		return &pb.CancelWriteRequest{}
	case catalog.PutKV:
		return &pb.PutRequest{Key: c.Key, Value: slices.Clone(c.Value), ExpectedVersion: optTo[uint64](c.ExpectedVersion), Session: uint64(c.Session)}
	case catalog.DeleteKV:
		return &pb.DeleteRequest{Key: c.Key, ExpectedVersion: optTo[uint64](c.ExpectedVersion), IfExists: c.IfExists}
	case catalog.TxnKV:
		return &pb.TxnRequest{Compares: each(c.Compares, compareTo), Ops: each(c.Ops, opTo)}
	case catalog.AllocateIDs:
		return &pb.AllocateIDsRequest{Counter: c.Counter, Count: c.Count}
	case catalog.CreateDatabase:
		return &pb.CreateDatabaseRequest{
			Name: c.Name, Comment: c.Comment, Properties: propertiesToProto(c.Properties), IfNotExists: c.IfNotExists,
		}
	case catalog.AlterDatabase:
		return &pb.AlterDatabaseRequest{
			Name: c.Name, Comment: textTo(c.Comment), Set: propertiesToProto(c.Set), Reset_: slices.Clone(c.Reset),
			IfExists: c.IfExists, ExpectedRevision: optTo[uint64](c.ExpectedRevision),
		}
	case catalog.DropDatabase:
		return &pb.DropDatabaseRequest{Name: c.Name, Cascade: c.Cascade, IfExists: c.IfExists}
	case catalog.CreateTable:
		return &pb.CreateTableRequest{
			Table: c.Table, Comment: c.Comment, Columns: each(c.Columns, newColumnTo),
			PrimaryKey: slices.Clone(c.PrimaryKey), PartitionKeys: slices.Clone(c.PartitionKeys), BucketKeys: slices.Clone(c.BucketKeys),
			Buckets: optTo[int32](c.Buckets), Properties: propertiesToProto(c.Properties),
			CustomProperties: propertiesToProto(c.CustomProperties), IfNotExists: c.IfNotExists, ReplicationFactor: c.ReplicationFactor,
		}
	case catalog.AlterTable:
		return &pb.AlterTableRequest{
			Table: c.Table, TableId: optTo[uint64](c.TableID), AddColumns: each(c.AddColumns, newColumnTo),
			Set: propertiesToProto(c.Set), Reset_: slices.Clone(c.Reset), Comment: textTo(c.Comment), IfExists: c.IfExists,
			ExpectedRevision: optTo[uint64](c.ExpectedRevision),
		}
	case catalog.RescaleTable:
		return &pb.RescaleTableRequest{
			Table: c.Table, TableId: optTo[uint64](c.TableID), Buckets: c.Buckets,
			ExpectedEpoch: optTo[uint64](c.ExpectedEpoch), Propagated: c.Propagated,
		}
	case catalog.DropTable:
		return &pb.DropTableRequest{Table: c.Table, TableId: optTo[uint64](c.TableID), IfExists: c.IfExists}
	case catalog.CreatePartitions:
		return &pb.CreatePartitionsRequest{
			Table: c.Table, TableId: optTo[uint64](c.TableID), Partitions: each(c.Specs, SpecToProto), IfNotExists: c.IfNotExists,
			Assignment: each(c.Assignment, replicasTo), Automatic: c.Automatic,
		}
	case catalog.DropPartitions:
		return &pb.DropPartitionsRequest{
			Table: c.Table, TableId: optTo[uint64](c.TableID), Partitions: each(c.Specs, SpecToProto),
			PartitionIds: numbers[uint64](c.IDs), IfExists: c.IfExists,
		}
	case catalog.ImportBatch:
		return importTo(c)
	case catalog.RegisterServer:
		return &pb.RegisterServerRequest{
			ServerId: int32(c.ID), DirectoryId: c.DirectoryID, Listeners: slices.Clone(c.Listeners), Rack: c.Rack, TtlMs: int64(c.TTL),
		}
	case catalog.UnregisterServer:
		return &pb.UnregisterServerRequest{ServerId: int32(c.ID), Incarnation: optTo[uint64](c.Incarnation), Abandon: c.Abandon}
	case catalog.AssignPending:
		return &pb.AssignPendingRequest{MaxReplicas: c.MaxReplicas}
	case catalog.TagServer:
		return &pb.TagServersRequest{ServerIds: numbers[int32](c.IDs), Tag: pb.ServerTag(c.Tag), Remove: c.Remove}
	case catalog.AdjustISR:
		return &pb.AdjustISRRequest{
			ServerId: int32(c.Server), Incarnation: uint64(c.Incarnation), Changes: each(c.Changes, isrChangeTo),
		}
	case catalog.ElectLeaders:
		return &pb.ElectLeadersRequest{
			Reason: pb.ElectionReason(c.Reason), Buckets: each(c.Buckets, BucketRefToProto), ServerId: optTo[int32](c.Server),
		}
	case catalog.Reassign:
		return &pb.ReassignRequest{Moves: each(c.Moves, moveTo)}
	case catalog.StartRebalance:
		return &pb.StartRebalanceRequest{Id: c.ID, Moves: each(c.Moves, moveTo), InFlight: c.InFlight}
	case catalog.CancelRebalance:
		return &pb.CancelRebalanceRequest{Id: c.ID}
	case catalog.AckDeletion:
		return &pb.AckDeletionsRequest{
			ServerId: int32(c.Server), Incarnation: uint64(c.Incarnation), Objects: each(c.Objects, deletionAckTo),
		}
	case catalog.CommitSnapshots:
		return &pb.CommitSnapshotsRequest{
			ServerId: int32(c.Server), Incarnation: uint64(c.Incarnation), Snapshots: each(c.Snapshots, snapshotCommitTo),
		}
	case catalog.CommitLakeSnapshot:
		return &pb.CommitLakeSnapshotRequest{
			Table: c.Table, TableId: optTo[uint64](c.TableID), SnapshotId: uint64(c.ID), ExpectedId: optTo[uint64](c.Expected),
			Offsets: each(c.Offsets, lakeOffsetsTo),
		}
	case catalog.Grant:
		return &pb.GrantRequest{Principal: c.Principal, Permission: rightTo(c.Right)}
	case catalog.Revoke:
		r := &pb.RevokeRequest{Principal: c.Principal, TokenId: c.Token}
		if c.Right.Set {
			r.Permission = rightTo(c.Right.V)
		}
		return r
	case catalog.AddToken:
		return &pb.AddTokenRequest{Principal: c.Principal, Hash: slices.Clone(c.Hash), TtlMs: int64(c.TTL)}
	}
	return nil
}
