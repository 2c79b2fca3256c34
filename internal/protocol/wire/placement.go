package wire

import (
	"math"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

func isrChangeFromProto(c *pb.ISRChange) syscmd.ISRChange {
	return syscmd.ISRChange{
		Bucket: BucketRefFromProto(c.GetBucket()), LeaderEpoch: catalog.LeaderEpoch(c.GetLeaderEpoch()),
		BucketEpoch: catalog.BucketEpoch(c.GetBucketEpoch()),
		Coordinator: catalog.CoordinatorEpoch(c.GetCoordinatorEpoch()), ISR: convertInts[catalog.ServerID](c.GetIsr()),
		Added: LeasesFromProto(c.GetAdded()), Resign: c.GetResign(),
		Stall: syscmd.Stall(min(uint32(c.GetStall()), math.MaxUint8)), // the catalog rejects unknown values
	}
}

func isrChangeToProto(c syscmd.ISRChange) *pb.ISRChange {
	return &pb.ISRChange{
		Bucket: BucketRefToProto(c.Bucket), LeaderEpoch: int32(c.LeaderEpoch), BucketEpoch: int32(c.BucketEpoch),
		CoordinatorEpoch: int64(c.Coordinator), Isr: convertInts[int32](c.ISR),
		Added: LeasesToProto(c.Added), Resign: c.Resign, Stall: pb.Stall(c.Stall),
	}
}

func logReportFromProto(l *pb.LogReport) syscmd.LogReport {
	return syscmd.LogReport{
		Bucket:          BucketRefFromProto(l.GetBucket()),
		LeaderEpoch:     catalog.LeaderEpoch(l.GetLeaderEpoch()),
		LastEpoch:       catalog.LeaderEpoch(l.GetLastEpoch()),
		End:             catalog.LogOffset(l.GetEndOffset()),
		AssignmentEpoch: catalog.BucketEpoch(l.GetAssignmentEpoch()),
		Replicas:        convertInts[catalog.ServerID](l.GetReplicas()),
	}
}

func logReportToProto(l syscmd.LogReport) *pb.LogReport {
	return &pb.LogReport{
		Bucket: BucketRefToProto(l.Bucket), LeaderEpoch: int32(l.LeaderEpoch), LastEpoch: int32(l.LastEpoch),
		EndOffset: int64(l.End), AssignmentEpoch: int32(l.AssignmentEpoch), Replicas: convertInts[int32](l.Replicas),
	}
}

func damagedReplicaFromProto(d *pb.DamagedReplica) syscmd.DamagedReplica {
	return syscmd.DamagedReplica{
		Bucket: BucketRefFromProto(d.GetBucket()), AssignmentEpoch: catalog.BucketEpoch(d.GetAssignmentEpoch()),
	}
}

func damagedReplicaToProto(d syscmd.DamagedReplica) *pb.DamagedReplica {
	return &pb.DamagedReplica{Bucket: BucketRefToProto(d.Bucket), AssignmentEpoch: int32(d.AssignmentEpoch)}
}

func sealedEndFromProto(e *pb.SealedEnd) syscmd.SealedEnd {
	return syscmd.SealedEnd{
		Bucket:      BucketRefFromProto(e.GetBucket()),
		LeaderEpoch: catalog.LeaderEpoch(e.GetLeaderEpoch()),
		Seal:        catalog.Revision(e.GetSeal()),
		End: catalog.LogPosition{
			Offset: catalog.LogOffset(e.GetEndOffset()), Epoch: catalog.LeaderEpoch(e.GetEndEpoch()),
		},
	}
}

func sealedEndToProto(e syscmd.SealedEnd) *pb.SealedEnd {
	return &pb.SealedEnd{
		Bucket: BucketRefToProto(e.Bucket), LeaderEpoch: int32(e.LeaderEpoch), Seal: uint64(e.Seal),
		EndOffset: int64(e.End.Offset), EndEpoch: int32(e.End.Epoch),
	}
}

func deletionAckFromProto(d *pb.DeletionAck) syscmd.DeletionAck {
	return syscmd.DeletionAck{
		Table: catalog.TableID(d.GetTableId()), Partition: optFromProto[catalog.PartitionID](d.PartitionId),
		Bucket: optFromProto[catalog.BucketID](d.Bucket), Failed: d.GetFailed(),
	}
}

func deletionAckToProto(d syscmd.DeletionAck) *pb.DeletionAck {
	return &pb.DeletionAck{
		TableId:     uint64(d.Table),
		PartitionId: optToProto[uint64](d.Partition),
		Bucket:      optToProto[int32](d.Bucket),
		Failed:      d.Failed,
	}
}

// DeletionToProto returns the message that instructs a server to delete its replicas of a table, a
// partition or a single bucket.
func DeletionToProto(
	table catalog.TableID, partition catalog.Opt[catalog.PartitionID], bucket catalog.Opt[catalog.BucketID],
) *pb.Deletion {
	return &pb.Deletion{
		TableId:     uint64(table),
		PartitionId: optToProto[uint64](partition),
		Bucket:      optToProto[int32](bucket),
	}
}

// PlanToProto converts a rebalance plan that has not been started.
func PlanToProto(p *catalog.RebalancePlan) *pb.PlanRebalanceResponse {
	return &pb.PlanRebalanceResponse{
		Moves: convertEach(p.Moves, moveToProto), Copies: int32(p.Copies), More: p.More,
		Elections: convertEach(p.Elections, BucketRefToProto),
		Load: convertEach(p.Load, func(l catalog.ServerLoad) *pb.ServerLoad {
			return &pb.ServerLoad{
				ServerId: int32(l.ID), Replicas: int32(l.Replicas), Leaders: int32(l.Leaders),
				ReplicasAfter: int32(l.ReplicasAfter), LeadersAfter: int32(l.LeadersAfter),
			}
		}),
	}
}

// Placements is the part of *state.State that describes buckets and their moves.
type Placements interface {
	BucketHealth(ref catalog.BucketRef) (health catalog.BucketHealth, cause string)
	Rebalance() *catalog.Rebalance
	Phase(m catalog.Move) catalog.MovePhase
	MoveProblem(m catalog.Move) string
}

// RebalanceToProto copies the rebalance plan from s into the given response, if s has a plan. It
// includes any problem with each move. While the plan is running, it also includes each move's
// phase.
func RebalanceToProto(out *pb.RebalanceResponse, s Placements) *pb.RebalanceResponse {
	r := s.Rebalance()
	if r == nil {
		return out
	}
	out.Rebalance = rebalanceToProto(r)
	out.Problems = convertEach(r.Moves, s.MoveProblem)
	if r.Status == catalog.RebalanceRunning {
		out.Phases = convertEach(r.Moves, func(m catalog.Move) pb.MovePhase {
			return pb.MovePhase(s.Phase(m)) + pb.MovePhase_MOVE_PHASE_WAITING
		})
	}
	return out
}

// LeasesToProto converts leases to the messages used by the KeepAlive RPC.
func LeasesToProto(in []catalog.Lease) []*pb.Lease {
	return convertEach(in, func(l catalog.Lease) *pb.Lease {
		return &pb.Lease{ServerId: int32(l.ID), Incarnation: uint64(l.Incarnation)}
	})
}

// LeasesFromProto is the inverse of LeasesToProto.
func LeasesFromProto(in []*pb.Lease) []catalog.Lease {
	return convertEach(in, func(l *pb.Lease) catalog.Lease {
		return catalog.Lease{
			ID: catalog.ServerID(l.GetServerId()), Incarnation: catalog.ServerIncarnation(l.GetIncarnation()),
		}
	})
}
