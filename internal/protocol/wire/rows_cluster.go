package wire

import (
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// ClusterToProto converts the cluster-wide row.
func ClusterToProto(c *catalog.Cluster) *pb.ClusterState {
	return &pb.ClusterState{
		ClusterId: c.ID, Incarnation: IncarnationToProto(c.Incarnation), Term: c.Term,
		CoordinatorEpoch: int64(c.Coordinator), Leader: c.Leader,
		FeatureLevel: uint32(c.Level), Limits: LimitsToProto(c.Limits), LeaseClockMs: int64(c.Lease),
		WallClockMs: int64(c.Wall), RetentionHoldUntilMs: int64(c.HeldUntil),
		NextTableId: uint64(c.NextTable), NextPartitionId: uint64(c.NextPartition), NextClientId: uint64(c.NextClient),
		CounterFloor: c.CounterFloor, EpochFloor: c.EpochFloor, SessionGrace: graceToProto(c.SessionGrace),
		ServerGrace: graceToProto(c.ServerGrace), RestoreHoldUntilMs: int64(c.RestoreHold),
		GroupId: c.Group, AwaitsRestore: c.AwaitsRestore, PreviousGroupId: c.PreviousGroup,
		SeenFloor: uint64(c.SeenFloor), Rollback: rollbackToProto(c.Rollback),
		SourceTerm: c.SourceTerm, SourceRevision: uint64(c.SourceRevision),
		MemberSettings: &pb.MemberSettings{
			Voters: c.MemberSettings.Voters, RemoveAfterMs: int64(c.MemberSettings.RemoveAfter),
		},
	}
}

func clusterFromProto(p *pb.ClusterState) *catalog.Cluster {
	return &catalog.Cluster{
		ID: p.GetClusterId(), Incarnation: IncarnationFromProto(p.GetIncarnation()), Term: p.GetTerm(),
		Coordinator: catalog.CoordinatorEpoch(p.GetCoordinatorEpoch()), Leader: p.GetLeader(),
		Level:  catalog.FeatureLevel(p.GetFeatureLevel()),
		Limits: limitsFromProto(p.GetLimits()),
		MemberSettings: catalog.MemberSettings{
			Voters: p.GetMemberSettings().GetVoters(), RemoveAfter: catalog.Millis(p.GetMemberSettings().GetRemoveAfterMs()),
		},
		Clocks: catalog.Clocks{
			Lease: catalog.Millis(p.GetLeaseClockMs()), Wall: catalog.Millis(p.GetWallClockMs()),
			HeldUntil: catalog.Millis(p.GetRetentionHoldUntilMs()),
		},
		NextTable: catalog.TableID(p.GetNextTableId()), NextPartition: catalog.PartitionID(p.GetNextPartitionId()),
		NextClient: catalog.ClientID(p.GetNextClientId()), CounterFloor: p.GetCounterFloor(), EpochFloor: p.GetEpochFloor(),
		SessionGrace: graceFromProto(p.GetSessionGrace()), ServerGrace: graceFromProto(p.GetServerGrace()),
		RestoreHold: catalog.Millis(p.GetRestoreHoldUntilMs()), Group: p.GetGroupId(), AwaitsRestore: p.GetAwaitsRestore(),
		PreviousGroup: p.GetPreviousGroupId(), SeenFloor: catalog.Revision(p.GetSeenFloor()),
		SourceTerm: p.GetSourceTerm(), SourceRevision: catalog.Revision(p.GetSourceRevision()),
		Rollback: catalog.RollbackEvidence{
			Server: catalog.ServerID(p.GetRollback().GetServerId()), Seen: catalog.Revision(p.GetRollback().GetSeen()),
			Reporter: p.GetRollback().GetReporter(),
		},
	}
}

func rollbackToProto(r catalog.RollbackEvidence) *pb.Rollback {
	if r == (catalog.RollbackEvidence{}) {
		return nil
	}
	return &pb.Rollback{ServerId: int32(r.Server), Seen: uint64(r.Seen), Reporter: r.Reporter}
}

func graceToProto(g catalog.Grace) *pb.GracePeriod {
	return &pb.GracePeriod{ExpireTimeMs: int64(g.Until), LongestTtlMs: int64(g.LongestTTL)}
}

func graceFromProto(p *pb.GracePeriod) catalog.Grace {
	return catalog.Grace{Until: catalog.Millis(p.GetExpireTimeMs()), LongestTTL: catalog.Millis(p.GetLongestTtlMs())}
}

// MemberToProto converts a member to its message.
func MemberToProto(m *catalog.Member) *pb.Member {
	return &pb.Member{
		NodeId: m.NodeID, DirectoryId: m.DirectoryID, RaftAddress: m.RaftAddr, ApiAddress: m.APIAddr, HttpAddress: m.HTTPAddr,
		FeatureLevel: uint32(m.Level), Build: m.Build, QuotaBytes: m.Quota, ModRevision: uint64(m.Revision),
		ZookeeperAddress: m.ZooKeeperAddr,
	}
}

func memberFromProto(p *pb.Member) *catalog.Member {
	return &catalog.Member{
		NodeID: p.GetNodeId(), DirectoryID: p.GetDirectoryId(), RaftAddr: p.GetRaftAddress(), APIAddr: p.GetApiAddress(),
		HTTPAddr: p.GetHttpAddress(), ZooKeeperAddr: p.GetZookeeperAddress(),
		Level: catalog.FeatureLevel(p.GetFeatureLevel()), Build: p.GetBuild(), Quota: p.GetQuotaBytes(),
		Revision: catalog.Revision(p.GetModRevision()),
	}
}

func droppedToProto(d *catalog.DroppedObject) *pb.DroppedObject {
	return &pb.DroppedObject{
		TableId:          uint64(d.Table),
		PartitionId:      optToProto[uint64](d.Partition),
		Path:             d.Path,
		Name:             d.Name,
		BucketCount:      d.Buckets,
		LayoutEpoch:      uint64(d.Epoch),
		DropTimeMs:       int64(d.DropTime),
		DropRevision:     uint64(d.Revision),
		Bucket:           optToProto[int32](d.Bucket),
		LastRescaleToken: uint64(d.LastRescaleToken),
		GraceTimeMs:      int64(d.GraceTime),
		GracePeriodMs:    int64(d.GracePeriod),
		Replacement:      optionalReplacementToProto(d.Replacement),
		Successor:        d.Successor,
		Actor:            d.Actor,
		IsReplicated:     d.IsReplicated,
		IsHeld:           d.IsHeld,
		Pending: convertEach(d.Pending, func(p catalog.PendingDeletion) *pb.PendingDeletion {
			return &pb.PendingDeletion{ServerId: int32(p.Server), Attempts: uint32(p.Attempts)}
		}),
	}
}

func droppedFromProto(p *pb.DroppedObject) (*catalog.DroppedObject, error) {
	pending, err := tryConvertEach(p.GetPending(),
		"dropped.pending", func(d *pb.PendingDeletion) (catalog.PendingDeletion, error) {
			tries, err := byteField("attempts", d.GetAttempts())
			return catalog.PendingDeletion{Server: catalog.ServerID(d.GetServerId()), Attempts: tries}, err
		})
	if err != nil {
		return nil, err
	}

	out := &catalog.DroppedObject{
		Table: catalog.TableID(p.GetTableId()), Path: p.GetPath(), Name: p.GetName(), Buckets: p.GetBucketCount(),
		Epoch: catalog.Epoch(p.GetLayoutEpoch()), DropTime: catalog.Millis(p.GetDropTimeMs()),
		Revision: catalog.Revision(p.GetDropRevision()),
		Pending:  pending, LastRescaleToken: catalog.Revision(p.GetLastRescaleToken()),
		GraceTime: catalog.Millis(p.GetGraceTimeMs()), GracePeriod: catalog.Millis(p.GetGracePeriodMs()),
		Successor: p.GetSuccessor(), Replacement: optionalReplacementFromProto(p.GetReplacement()), Actor: p.GetActor(),
		IsReplicated: p.GetIsReplicated(), IsHeld: p.GetIsHeld(),
	}
	if p != nil {
		out.Partition = optFromProto[catalog.PartitionID](p.PartitionId)
		out.Bucket = optFromProto[catalog.BucketID](p.Bucket)
	}
	return out, nil
}

func rebalanceToProto(r *catalog.Rebalance) *pb.Rebalance {
	return &pb.Rebalance{
		Id: r.ID, Status: pb.RebalanceStatus(r.Status), StartTimeMs: int64(r.StartTime), ModRevision: uint64(r.Revision),
		Moves: convertEach(r.Moves, moveToProto), InFlight: r.InFlight,
	}
}

func moveToProto(m catalog.Move) *pb.Move {
	return &pb.Move{
		Bucket: BucketRefToProto(m.Bucket), From: convertInts[int32](m.From), To: convertInts[int32](m.To), Done: m.Done,
	}
}

func moveFromProto(m *pb.Move) catalog.Move {
	return catalog.Move{
		Bucket: BucketRefFromProto(m.GetBucket()), From: convertInts[catalog.ServerID](m.GetFrom()),
		To: convertInts[catalog.ServerID](m.GetTo()), Done: m.GetDone(),
	}
}

func rebalanceFromProto(p *pb.Rebalance) (*catalog.Rebalance, error) {
	if s := p.GetStatus(); s < 0 || s > pb.RebalanceStatus_REBALANCE_STATUS_TIMED_OUT {
		return nil, invalid("rebalance.status", int32(s), "a known status (0..5)")
	}
	return &catalog.Rebalance{
		ID: p.GetId(), Status: catalog.RebalanceStatus(p.GetStatus()), StartTime: catalog.Millis(p.GetStartTimeMs()),
		Revision: catalog.Revision(p.GetModRevision()),
		Moves:    convertEach(p.GetMoves(), moveFromProto), InFlight: p.GetInFlight(),
	}, nil
}

// BucketRefToProto converts a bucket reference to its message.
func BucketRefToProto(r catalog.BucketRef) *pb.BucketRef {
	return &pb.BucketRef{TableId: uint64(r.Table), PartitionId: optToProto[uint64](r.Partition), Bucket: int32(r.Bucket)}
}

// BucketRefFromProto converts a message to a bucket reference.
func BucketRefFromProto(p *pb.BucketRef) catalog.BucketRef {
	out := catalog.BucketRef{Table: catalog.TableID(p.GetTableId()), Bucket: catalog.BucketID(p.GetBucket())}
	if p != nil {
		out.Partition = optFromProto[catalog.PartitionID](p.PartitionId)
	}
	return out
}

func importRowToProto(i *catalog.Import) *pb.Import {
	return &pb.Import{
		Id: importIDToProto(i.ID), Rows: i.Rows, BaseTableId: uint64(i.BaseTable), BasePartitionId: uint64(i.BasePartition),
		TableIds: convertInts[uint64](i.Tables), ModRevision: uint64(i.Revision),
	}
}

func importRowFromProto(p *pb.Import) *catalog.Import {
	return &catalog.Import{
		ID: importIDFromProto(p.GetId()), Rows: p.GetRows(), BaseTable: catalog.TableID(p.GetBaseTableId()),
		BasePartition: catalog.PartitionID(p.GetBasePartitionId()), Tables: convertInts[catalog.TableID](p.GetTableIds()),
		Revision: catalog.Revision(p.GetModRevision()),
	}
}

// PrincipalToProto converts a principal to its message, omitting the token hashes.
func PrincipalToProto(p *catalog.Principal) *pb.Principal {
	return &pb.Principal{
		Name: p.Name, Permissions: convertEach(p.Permissions, permissionToProto), ModRevision: uint64(p.Revision),
		Tokens: convertEach(p.Tokens, func(t catalog.Token) *pb.Token {
			return &pb.Token{TokenId: t.ID(), CreateTimeMs: int64(t.CreateTime), ExpireTimeMs: int64(t.ExpireTime)}
		}),
	}
}
