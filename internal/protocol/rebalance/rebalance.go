// Package rebalance has the sequences of calls that start a rebalance, for the client and the CLI.
package rebalance

import (
	"context"
	"errors"
	"slices"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// planAttempts limits how many times Start computes a plan. A plan must be recomputed if the
// affected buckets change before the plan starts.
const planAttempts = 3

// NewID returns the default ID of a rebalance.
func NewID(now time.Time) string { return "rebalance-" + now.UTC().Format("20060102-150405.000") }

// Start computes a plan of up to maxMoves moves, and starts it with the settings in req. If there is nothing to move,
// the first result contains no rebalance.
func Start(
	ctx context.Context, c pb.PlacementClient, maxMoves int32, req *pb.StartRebalanceRequest,
) (*pb.RebalanceResponse, *pb.PlanRebalanceResponse, error) {
	for try := 1; ; try++ {
		plan, err := c.PlanRebalance(ctx, &pb.PlanRebalanceRequest{MaxMoves: maxMoves})
		if err != nil {
			return nil, nil, err
		}
		if len(plan.GetMoves()) == 0 {
			return &pb.RebalanceResponse{Header: plan.GetHeader()}, plan, nil
		}

		req.Moves = plan.GetMoves()
		r, err := c.StartRebalance(ctx, req)
		if !IsOutdated(err) || try == planAttempts {
			return r, plan, err
		}
	}
}

// IsOutdated reports whether a plan was rejected because one of its buckets has been moved, dropped or resharded since.
func IsOutdated(err error) bool {
	return errors.Is(err, catalog.ErrVersionConflict) || errors.Is(err, catalog.ErrUnknownTableOrBucket)
}

// ElectPreferred moves the leadership of each bucket to its preferred leader, and returns a code for each. It sends
// the buckets in batches of up to catalog.MaxBucketChanges, and starts the next batch at the first deferred bucket.
// After an error, it returns the codes of the earlier commands.
func ElectPreferred(ctx context.Context, c pb.PlacementClient, refs []*pb.BucketRef) (codes []int32, err error) {
	for len(codes) < len(refs) {
		some := refs[len(codes):min(len(refs), len(codes)+catalog.MaxBucketChanges)]
		req := &pb.ElectLeadersRequest{Reason: pb.ElectionReason_ELECTION_REASON_PREFERRED, Buckets: some}
		r, err := c.ElectLeaders(ctx, req)
		if err != nil {
			return codes, err
		}

		done := r.GetResult().GetBucketCodes()
		if i := slices.Index(done, int32(catalog.ErrBusy)); i > 0 {
			done = done[:i]
		}
		codes = append(codes, done...)
	}
	return codes, nil
}
