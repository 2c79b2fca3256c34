package rebalance

import (
	"context"
	"testing"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// changingCluster rejects its first plan.
type changingCluster struct {
	pb.PlacementClient
	rejection error
	plans     int
}

func (c *changingCluster) PlanRebalance(
	context.Context, *pb.PlanRebalanceRequest, ...grpc.CallOption,
) (*pb.PlanRebalanceResponse, error) {
	c.plans++
	return &pb.PlanRebalanceResponse{Moves: []*pb.Move{{}}}, nil
}

func (c *changingCluster) StartRebalance(
	context.Context, *pb.StartRebalanceRequest, ...grpc.CallOption,
) (*pb.RebalanceResponse, error) {
	if c.plans == 1 {
		return nil, c.rejection
	}
	return &pb.RebalanceResponse{}, nil
}

func TestStart_ReplacesOutdatedPlan(t *testing.T) {
	for _, code := range []catalog.Code{catalog.ErrVersionConflict, catalog.ErrUnknownTableOrBucket} {
		c := &changingCluster{rejection: code}
		if _, _, err := Start(t.Context(), c, 0, &pb.StartRebalanceRequest{}); err != nil {
			t.Errorf("after %v: Start returned %v, want a new plan", code, err)
		}
	}
}
