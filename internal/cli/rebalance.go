package cli

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

func (a *app) rebalanceCommand() *cobra.Command {
	return noun("rebalance", "Move buckets so that tablet servers are emptied or evenly loaded",
		a.rebalancePlan(), a.rebalanceApply(), a.rebalanceStatus(), a.rebalanceCancel())
}

func (a *app) rebalancePlan() *cobra.Command {
	var limit int32
	var moves bool
	c := a.verb(&cobra.Command{
		Use: "plan", Short: "Show what a rebalance would do",
		Long: `Compute the moves that take all replicas off tablet servers tagged permanent-offline,
take leadership off servers with any tag, and even out replicas and preferred leaders
over the others, with few moves and never onto fewer racks. Nothing is changed. What
is on servers that are down and have no tag stays.`,
		Example: "  stave rebalance plan --moves",
	}, func(ctx context.Context, s *connection, _ []string) error {
		r, err := s.placement.PlanRebalance(ctx, &pb.PlanRebalanceRequest{Consistency: a.read(), MaxMoves: limit})
		if err != nil {
			return err
		}
		return a.showPlan(r, moves)
	})
	planFlags(c, &limit, &moves)
	return c
}

func planFlags(c *cobra.Command, limit *int32, moves *bool) {
	c.Flags().Int32Var(limit, "max-moves", 0, fmt.Sprintf("how many buckets at most; 0: %d", catalog.MaxMoves))
	c.Flags().BoolVar(moves, "moves", false, "list the moves")
}

func (a *app) showPlan(r *pb.PlanRebalanceResponse, moves bool) error {
	g := newGrid("SERVER", "REPLICAS", "AFTER", "PREFERRED LEADER OF", "AFTER")
	for _, l := range r.GetLoad() {
		g.add(l.GetServerId(), l.GetReplicas(), l.GetReplicasAfter(), l.GetLeaders(), l.GetLeadersAfter())
	}
	if moves {
		g = movesGrid(r.GetMoves(), make([]string, len(r.GetMoves())))
	}
	if err := a.show(r, g); err != nil || a.json() {
		return err
	}
	more := ""
	if r.GetMore() {
		more = "; the plan is cut there, more are left for another one"
	}
	return a.print(fmt.Sprintf("%d moves, which copy %d replicas%s\n", len(r.GetMoves()), r.GetCopies(), more))
}

// movesGrid lists moves. phases has one element for each move.
func movesGrid(moves []*pb.Move, phases []string) *grid {
	g := newGrid("TABLE ID", "PARTITION ID", "BUCKET", "FROM", "TO", "PHASE")
	for i, m := range moves {
		b := cmp.Or(m.GetBucket(), &pb.BucketRef{})
		g.add(b.GetTableId(), orDash(b.PartitionId), b.GetBucket(), m.GetFrom(), m.GetTo(), phases[i])
	}
	return g
}

// movePhases returns the phase of each move. After a plan has ended, a move is done or not_done.
func movePhases(r *pb.RebalanceResponse) []string {
	var out []string
	for i, m := range r.GetRebalance().GetMoves() {
		switch {
		case i < len(r.GetPhases()):
			out = append(out, enumText(r.GetPhases()[i], ""))
		case m.GetDone():
			out = append(out, "done")
		default:
			out = append(out, "not_done")
		}
	}
	return out
}

func rebalanceStatusText(r *pb.Rebalance) string { return enumText(r.GetStatus(), "not_started") }

// planTries is how often a plan is computed if buckets change before it starts.
const planTries = 3

func (a *app) rebalanceApply() *cobra.Command {
	var limit int32
	var moves bool
	var r pb.StartRebalanceRequest
	c := a.verb(&cobra.Command{
		Use: "apply", Short: "Compute a plan and begin it",
		Long: `Compute a plan, as 'stave rebalance plan' does, and begin it. It is carried out by the
cluster, whichever node leads, with a bounded number of moves at a time: a bucket gets its new
replicas, and loses the old ones when the new ones are in sync. One plan runs at a time;
a notice says when it was cut and another one has to follow.`,
		Example: "  stave rebalance apply --in-flight 8",
	}, func(ctx context.Context, s *connection, _ []string) error {
		begun, more, err := s.applyPlan(ctx, limit, &r)
		if more && err == nil {
			a.notice("the plan is cut at %d moves, more are left: apply again when it is completed", len(begun.GetRebalance().GetMoves()))
		}
		return a.showRebalance(begun, err, moves, "nothing to do")
	})
	planFlags(c, &limit, &moves)
	c.Flags().Uint32Var(&r.InFlight, "in-flight", 0, fmt.Sprintf("how many moves copy data at a time, up to %d; 0: %d", catalog.MaxInFlight, catalog.DefaultInFlight))
	c.Flags().StringVar(&r.Id, "id", "", "names the plan; default: made from the time")
	return c
}

// applyPlan computes a plan and starts it. An answer without a plan says that there is nothing to
// do. more says that the plan was cut at the limit.
func (s *connection) applyPlan(ctx context.Context, limit int32, req *pb.StartRebalanceRequest) (r *pb.RebalanceResponse, more bool, err error) {
	if req.Id == "" {
		req.Id = "rebalance-" + time.Now().UTC().Format("20060102-150405.000")
	}
	for try := 1; ; try++ {
		plan, err := s.placement.PlanRebalance(ctx, &pb.PlanRebalanceRequest{MaxMoves: limit})
		if err != nil {
			return nil, false, err
		}
		if len(plan.GetMoves()) == 0 {
			return &pb.RebalanceResponse{Header: plan.GetHeader()}, false, nil
		}
		req.Moves = plan.GetMoves()
		r, err := s.placement.StartRebalance(ctx, req)
		if err == nil || try == planTries || !isCode(err, catalog.ErrVersionConflict) {
			return r, plan.GetMore(), err
		}
	}
}

// showRebalance prints a plan, or the text none if there is no plan.
func (a *app) showRebalance(r *pb.RebalanceResponse, err error, moves bool, none string) error {
	if err != nil {
		return err
	}
	if r.GetRebalance() == nil {
		g := newGrid()
		g.add(none)
		return a.show(r, g)
	}
	plan, phases := r.GetRebalance(), movePhases(r)
	a.showProblems(r.GetProblems())
	if moves {
		return a.show(r, movesGrid(plan.GetMoves(), phases))
	}
	n := map[string]int{}
	for _, phase := range phases {
		n[phase]++
	}
	g := newGrid("REBALANCE", "STATUS", "MOVES", "WAITING", "COPYING", "DONE", "NOT DONE", "IN FLIGHT", "REVISION")
	g.add(plan.GetId(), rebalanceStatusText(plan), len(phases), n["waiting"], n["copying"], n["done"]+n["dropped"], n["not_done"], plan.GetInFlight(), plan.GetModRevision())
	return a.show(r, g)
}

// maxProblems is how many problems are printed individually.
const maxProblems = 5

// showProblems prints why moves do not progress, and what can be done.
func (a *app) showProblems(problems []string) {
	if a.json() {
		return
	}
	n := 0
	for _, problem := range problems {
		if problem == "" {
			continue
		}
		if n++; n <= maxProblems {
			a.notice("%s", problem)
		}
	}
	if n > maxProblems {
		a.notice("%d more moves have a problem: 'stave rebalance status -o json' tells each", n-maxProblems)
	}
}

func (a *app) rebalanceStatus() *cobra.Command {
	var moves bool
	c := a.verb(&cobra.Command{
		Use: "status", Short: "Show the plan that runs, or the last one",
		Example: "  stave rebalance status --moves",
	}, func(ctx context.Context, s *connection, _ []string) error {
		r, err := s.placement.GetRebalance(ctx, &pb.GetRebalanceRequest{Consistency: a.read()})
		return a.showRebalance(r, err, moves, "no rebalance was begun yet")
	})
	c.Flags().BoolVar(&moves, "moves", false, "list the moves")
	return c
}

func (a *app) rebalanceCancel() *cobra.Command {
	return a.verb(&cobra.Command{
		Use: "cancel [ID]", Short: "End the running plan",
		Long: `End the running plan: moves that are done stay, moves in flight are taken back. With
ID only that plan is ended.`,
		Example: "  stave rebalance cancel",
	}, func(ctx context.Context, s *connection, args []string) error {
		r, err := s.placement.CancelRebalance(ctx, &pb.CancelRebalanceRequest{Id: optionalArg(args)})
		return a.showRebalance(r, err, false, "")
	})
}
