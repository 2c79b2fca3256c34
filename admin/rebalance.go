package admin

import (
	"context"
	"errors"
	"slices"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/protocol/rebalance"
)

// RebalanceOptions limits a rebalance. Zero values are defaults.
type RebalanceOptions struct {
	// InFlight is the number of moves that copy data concurrently, up to catalog.MaxInFlight. The default is
	// catalog.DefaultInFlight.
	InFlight uint32
}

// Rebalance moves replicas until the placement goals hold, and waits until the moves are done. It moves all replicas
// off the tablet servers that are tagged catalog.PermanentOffline, as far as other servers can take them. If a
// rebalance is already running, it first waits for that one. It returns the number of moves that it has started.
//
// It returns catalog.ErrInvalidArgument if a move is impossible, or if an operator cancels the rebalance. If ctx is
// done first, the cluster still completes the moves that have been planned.
func (a *Admin) Rebalance(ctx context.Context, opts RebalanceOptions) (moves int, err error) {
	for {
		if _, err := a.awaitRebalance(ctx); err != nil {
			return moves, err
		}

		var plan *pb.PlanRebalanceResponse
		req := &pb.StartRebalanceRequest{InFlight: opts.InFlight, Id: rebalance.NewID(time.Now())}
		err := a.retry(ctx, "start a rebalance", func(ctx context.Context) (err error) {
			_, plan, err = rebalance.Start(ctx, a.placement(), 0, req)
			return err
		})
		isContended := rebalance.IsOutdated(err) || errors.Is(err, catalog.ErrRebalanceFailure)
		if isContended && platform.Sleep(ctx, stepPause) == nil {
			continue
		}
		if err != nil {
			return moves, err
		}

		if n := len(plan.GetMoves()); n > 0 {
			moves += n
			a.reportf("moving %s", plural.Count(n, "bucket"))
			if err := a.awaitCompletion(ctx, req.GetId()); err != nil {
				return moves, err
			}
		}
		if !plan.GetMore() {
			return moves, a.electPreferred(ctx, plan.GetElections())
		}
	}
}

// awaitRebalance waits until no rebalance is running, and returns the most recent one.
func (a *Admin) awaitRebalance(ctx context.Context) (*pb.RebalanceResponse, error) {
	return retryValue(ctx, a, "finish the rebalance", func(ctx context.Context) (*pb.RebalanceResponse, error) {
		r, err := a.placement().GetRebalance(ctx, &pb.GetRebalanceRequest{})
		if err != nil {
			return nil, err
		}
		if r.GetRebalance().GetStatus() == pb.RebalanceStatus_REBALANCE_STATUS_RUNNING {
			return nil, notYet("rebalance %s is running%s", r.GetRebalance().GetId(), firstProblem(r))
		}
		return r, nil
	})
}

// awaitCompletion waits for a rebalance, and returns an error if it has left moves undone.
func (a *Admin) awaitCompletion(ctx context.Context, id string) error {
	r, err := a.awaitRebalance(ctx)
	if err != nil {
		return err
	}

	switch last := r.GetRebalance(); {
	case last.GetStatus() == pb.RebalanceStatus_REBALANCE_STATUS_COMPLETED:
		return nil
	case last.GetStatus() == pb.RebalanceStatus_REBALANCE_STATUS_CANCELED:
		return invalidf("rebalance %s was canceled", last.GetId())
	default:
		return invalidf("rebalance %s has failed%s", id, firstProblem(r))
	}
}

// firstProblem returns the end of a sentence that names the first problem of a rebalance, or "" if there is none.
func firstProblem(r *pb.RebalanceResponse) string {
	i := slices.IndexFunc(r.GetProblems(), func(problem string) bool { return problem != "" })
	if i < 0 {
		return ""
	}
	return ": " + r.GetProblems()[i]
}

func (a *Admin) electPreferred(ctx context.Context, buckets []*pb.BucketRef) error {
	return a.retry(ctx, "elect the preferred leaders", func(ctx context.Context) error {
		_, err := rebalance.ElectPreferred(ctx, a.placement(), buckets)
		return err
	})
}
