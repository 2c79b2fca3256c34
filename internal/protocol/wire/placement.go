package wire

import (
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

func isrChangeFrom(c *pb.ISRChange) catalog.ISRChange {
	return catalog.ISRChange{
		Bucket: BucketRefFromProto(c.GetBucket()), LeaderEpoch: catalog.LeaderEpoch(c.GetLeaderEpoch()),
		BucketEpoch: catalog.BucketEpoch(c.GetBucketEpoch()),
		Coordinator: catalog.CoordinatorEpoch(c.GetCoordinatorEpoch()), ISR: numbers[catalog.ServerID](c.GetIsr()),
		Standby: numbers[catalog.ServerID](c.GetStandby()), Added: LeasesFromProto(c.GetAdded()), Resign: c.GetResign(),
	}
}

func isrChangeTo(c catalog.ISRChange) *pb.ISRChange {
	return &pb.ISRChange{
		Bucket: BucketRefToProto(c.Bucket), LeaderEpoch: int32(c.LeaderEpoch), BucketEpoch: int32(c.BucketEpoch),
		CoordinatorEpoch: int64(c.Coordinator), Isr: numbers[int32](c.ISR), Standby: numbers[int32](c.Standby),
		Added: LeasesToProto(c.Added), Resign: c.Resign,
	}
}

func logReportFrom(l *pb.LogReport) catalog.LogReport {
	return catalog.LogReport{
		Bucket: BucketRefFromProto(l.GetBucket()), LeaderEpoch: catalog.LeaderEpoch(l.GetLeaderEpoch()),
		LastEpoch: catalog.LeaderEpoch(l.GetLastEpoch()), End: catalog.LogOffset(l.GetEndOffset()),
		AssignmentEpoch: catalog.BucketEpoch(l.GetAssignmentEpoch()), Replicas: numbers[catalog.ServerID](l.GetReplicas()),
	}
}

func logReportTo(l catalog.LogReport) *pb.LogReport {
	return &pb.LogReport{
		Bucket: BucketRefToProto(l.Bucket), LeaderEpoch: int32(l.LeaderEpoch), LastEpoch: int32(l.LastEpoch),
		EndOffset: int64(l.End), AssignmentEpoch: int32(l.AssignmentEpoch), Replicas: numbers[int32](l.Replicas),
	}
}

func deletionAckFrom(d *pb.DeletionAck) catalog.DeletionAck {
	return catalog.DeletionAck{
		Table: catalog.TableID(d.GetTableId()), Partition: optFrom[catalog.PartitionID](d.PartitionId),
		Bucket: optFrom[catalog.BucketID](d.Bucket), Failed: d.GetFailed(),
	}
}

func deletionAckTo(d catalog.DeletionAck) *pb.DeletionAck {
	return &pb.DeletionAck{
		TableId: uint64(d.Table), PartitionId: optTo[uint64](d.Partition), Bucket: optTo[int32](d.Bucket), Failed: d.Failed,
	}
}

// DeletionToProto returns the message that instructs a server to delete its replicas of a table, a
// partition or a single bucket.
func DeletionToProto(
	table catalog.TableID, partition catalog.Opt[catalog.PartitionID], bucket catalog.Opt[catalog.BucketID],
) *pb.Deletion {
	return &pb.Deletion{TableId: uint64(table), PartitionId: optTo[uint64](partition), Bucket: optTo[int32](bucket)}
}

// PlanToProto converts a rebalance plan that has not been started.
func PlanToProto(p *catalog.RebalancePlan) *pb.PlanRebalanceResponse {
	return &pb.PlanRebalanceResponse{
		Moves: each(p.Moves, moveTo), Copies: int32(p.Copies), More: p.More,
		Elections: each(p.Elections, BucketRefToProto),
		Load: each(p.Load, func(l catalog.ServerLoad) *pb.ServerLoad {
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
	out.Rebalance = rebalanceTo(r)
	out.Problems = each(r.Moves, s.MoveProblem)
	if r.Status == catalog.RebalanceRunning {
		out.Phases = each(r.Moves, func(m catalog.Move) pb.MovePhase {
			return pb.MovePhase(s.Phase(m)) + pb.MovePhase_MOVE_PHASE_WAITING
		})
	}
	return out
}

// LeasesToProto converts leases to the messages used by the KeepAlive RPC.
func LeasesToProto(in []catalog.Lease) []*pb.Lease {
	return each(in, func(l catalog.Lease) *pb.Lease {
		return &pb.Lease{ServerId: int32(l.ID), Incarnation: uint64(l.Incarnation)}
	})
}

// LeasesFromProto is the inverse of LeasesToProto.
func LeasesFromProto(in []*pb.Lease) []catalog.Lease {
	return each(in, func(l *pb.Lease) catalog.Lease {
		return catalog.Lease{
			ID: catalog.ServerID(l.GetServerId()), Incarnation: catalog.ServerIncarnation(l.GetIncarnation()),
		}
	})
}
