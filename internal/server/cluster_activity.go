package server

import (
	"context"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/raftnode"
)

// Activity implements pb.ClusterServer.
func (s *service) Activity(ctx context.Context, _ *pb.ActivityRequest) (*pb.ActivityResponse, error) {
	st := s.node.State()
	out := &pb.ActivityResponse{Header: s.header(st), IntervalMs: uint32(raftnode.ActivityInterval.Milliseconds())}
	responses := s.node.Monitor().QueryActivity(ctx)
	for _, m := range s.node.Status().Members {
		row := &pb.MemberActivity{NodeId: m.ID}
		if a, ok := responses[m.ID]; ok {
			fillActivity(row, a)
			row.Conditions = s.redactConditions(ctx, m.ID, row.Conditions)
		}
		out.Members = append(out.Members, row)
	}
	return out, nil
}

func fillActivity(row *pb.MemberActivity, a raftnode.Activity) {
	row.Reachable = true
	row.EndTimeMs = int64(a.End)
	row.DiskFree = a.DiskFree
	row.DiskSize = a.DiskSize
	for _, i := range a.Intervals {
		row.Writes = append(row.Writes, i.Writes)
		row.Reads = append(row.Reads, i.Reads)
		row.Elections = append(row.Elections, i.Elections)
	}
	row.Conditions = conditionsToProto(a.Health)
}
