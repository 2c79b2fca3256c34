package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

func (a *app) rebalanceCommand() *cobra.Command {
	return commandGroup("rebalance", "Move buckets to balance or decommission tablet servers",
		a.rebalancePlan(), a.rebalanceApply(), a.rebalanceStatus(), a.rebalanceCancel())
}

func (a *app) rebalancePlan() *cobra.Command {
	var limit int32
	var moves bool
	c := a.subcommand(&cobra.Command{
		Use: "plan", Short: "Preview a rebalance without changing anything",
		Annotations: readsCluster(),
		Long: `Compute a rebalance plan without applying it. The plan moves all replicas off tablet servers
tagged permanent-offline, moves leadership off servers with any tag, and balances replicas
and preferred leaders across the remaining servers. It keeps the number of moves low and
never reduces the number of racks that a bucket spans. Replicas on untagged servers that
are down are not moved.`,
		Example: "  stave rebalance plan --moves",
	}, func(ctx context.Context, s *connection, _ []string) error {
		r, err := s.placement.PlanRebalance(ctx, &pb.PlanRebalanceRequest{Consistency: a.readConsistency(), MaxMoves: limit})
		if err != nil {
			return err
		}
		return a.showPlan(r, moves)
	})

	planFlags(c, &limit, &moves)
	return c
}

func planFlags(c *cobra.Command, limit *int32, moves *bool) {
	c.Flags().Int32Var(limit, "max-moves", 0,
		fmt.Sprintf("maximum number of buckets to move (0 defaults to %d)", catalog.MaxMoves))
	c.Flags().BoolVar(moves, "moves", false, "list the individual moves")
}

func (a *app) showPlan(r *pb.PlanRebalanceResponse, moves bool) error {
	g := newGrid("SERVER", "REPLICAS", "AFTER", "PREFERRED LEADERS", "AFTER")
	for _, l := range r.GetLoad() {
		g.add(l.GetServerId(), l.GetReplicas(), l.GetReplicasAfter(), l.GetLeaders(), l.GetLeadersAfter())
	}

	if moves {
		g = movesGrid(r.GetMoves(), make([]string, len(r.GetMoves())))
	}
	if err := a.show(r, g); err != nil {
		return err
	}
	if a.json() {
		return nil
	}

	more := ""
	if n := len(r.GetElections()); n > 0 {
		more = fmt.Sprintf(", %s to return to the preferred leader", countOf(uint64(n), "bucket"))
	}
	if r.GetMore() {
		more += "; the plan was truncated, and the remaining moves need another rebalance"
	}
	return a.print(fmt.Sprintf("%d moves, %d replicas to copy%s\n", len(r.GetMoves()), r.GetCopies(), more))
}

// movesGrid returns a grid with one row per move. phases[i] is the phase of moves[i].
func movesGrid(moves []*pb.Move, phases []string) *grid {
	g := newGrid("TABLE ID", "PARTITION ID", "BUCKET", "FROM", "TO", "PHASE")
	for i, m := range moves {
		b := cmp.Or(m.GetBucket(), &pb.BucketRef{})
		g.add(b.GetTableId(), orDash(b.PartitionId), b.GetBucket(), m.GetFrom(), m.GetTo(), phases[i])
	}
	return g
}

// movePhases returns the phase of each move. Once a plan has finished, every phase is either "done"
// or "not_done".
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

// rebalanceStatusText formats the status of a rebalance.
func rebalanceStatusText(r *pb.Rebalance) string { return enumText(r.GetStatus(), "not_started") }

// planAttempts limits how many times applyPlan computes a plan. A plan must be recomputed if the
// affected buckets change before the plan starts.
const planAttempts = 3

func (a *app) rebalanceApply() *cobra.Command {
	var limit int32
	var moves bool
	var r pb.StartRebalanceRequest
	c := a.subcommand(&cobra.Command{
		Use: "apply", Short: "Compute a rebalance plan and start it",
		Long: `Compute a plan, as 'stave rebalance plan' does, and start it. The cluster runs the plan in
the background, across leader changes, with a limited number of concurrent moves. Each move
adds the new replicas of a bucket, and removes the old ones once the new ones are in sync.
Leadership of the other buckets returns to their preferred replicas immediately.

Only one plan runs at a time. If the plan was truncated, a notice tells you to run the
command again.`,
		Example: "  stave rebalance apply --max-in-flight-moves 8",
	}, func(ctx context.Context, s *connection, _ []string) error {
		started, plan, err := s.applyPlan(ctx, limit, &r)
		if err != nil {
			return err
		}

		codes, err := s.elect(ctx, plan.GetElections())
		if err != nil {
			return err
		}

		none := "nothing to do"
		succeeded := slices.DeleteFunc(codes, func(code int32) bool { return code != 0 })
		if n := len(succeeded); n > 0 {
			none = "no replicas to move"
			a.notice("returned %s to the preferred leader", countOf(uint64(n), "bucket"))
		}
		if plan.GetMore() {
			a.notice("the plan was truncated to %d moves: run this command again after it completes", len(plan.GetMoves()))
		}
		return a.showRebalance(started, moves, none)
	})

	planFlags(c, &limit, &moves)
	c.Flags().Uint32Var(&r.InFlight, "max-in-flight-moves", 0,
		fmt.Sprintf("maximum number of moves that copy data concurrently, up to %d (0 defaults to %d)", catalog.MaxInFlight,
			catalog.DefaultInFlight))
	c.Flags().StringVar(&r.Id, "id", "", "ID of the plan (default: generated from the current time)")
	return c
}

// applyPlan computes a plan and starts it. If there is nothing to move, the first result contains
// no rebalance.
func (s *connection) applyPlan(
	ctx context.Context, limit int32, req *pb.StartRebalanceRequest,
) (*pb.RebalanceResponse, *pb.PlanRebalanceResponse, error) {
	if req.Id == "" {
		req.Id = "rebalance-" + time.Now().UTC().Format("20060102-150405.000")
	}

	for try := 1; ; try++ {
		plan, err := s.placement.PlanRebalance(ctx, &pb.PlanRebalanceRequest{MaxMoves: limit})
		if err != nil {
			return nil, nil, err
		}
		if len(plan.GetMoves()) == 0 {
			return &pb.RebalanceResponse{Header: plan.GetHeader()}, plan, nil
		}
		req.Moves = plan.GetMoves()
		r, err := s.placement.StartRebalance(ctx, req)
		outdated := isCode(err, catalog.ErrVersionConflict)
		if !outdated || try == planAttempts {
			return r, plan, err
		}
	}
}

// showRebalance prints a plan. If there is no plan, it prints the given message instead.
func (a *app) showRebalance(r *pb.RebalanceResponse, moves bool, none string) error {
	if r.GetRebalance() == nil {
		g := newGrid()
		g.add(none)
		return a.show(r, g)
	}

	plan := r.GetRebalance()
	phases := movePhases(r)
	a.showProblems(r.GetProblems(), "%d more moves have problems: run 'stave rebalance status -o json' to see all of them")
	if moves {
		return a.show(r, movesGrid(plan.GetMoves(), phases))
	}

	n := map[string]int{}
	for _, phase := range phases {
		n[phase]++
	}

	g := newGrid("REBALANCE", "STATUS", "MOVES", "WAITING", "COPYING", "DONE", "NOT DONE", "IN FLIGHT", "REVISION")
	g.add(plan.GetId(), rebalanceStatusText(plan), len(phases), n["waiting"], n["copying"], n["done"]+n["dropped"],
		n["not_done"], plan.GetInFlight(), plan.GetModRevision())
	return a.show(r, g)
}

// maxProblems is the maximum number of problems that are printed individually.
const maxProblems = 5

// showProblems prints the first few problems that are not empty, and then the number of the others
// in the given format.
func (a *app) showProblems(problems []string, more string) {
	if a.json() {
		return
	}

	n := 0
	for _, problem := range problems {
		if problem == "" {
			continue
		}
		n++
		if n <= maxProblems {
			a.notice("%s", problem)
		}
	}

	if n > maxProblems {
		a.notice(more, n-maxProblems)
	}
}

func (a *app) rebalanceStatus() *cobra.Command {
	var moves bool
	c := a.subcommand(&cobra.Command{
		Use: "status", Short: "Show the current or most recent rebalance",
		Annotations: readsCluster(),
		Example:     "  stave rebalance status --moves",
	}, func(ctx context.Context, s *connection, _ []string) error {
		r, err := s.placement.GetRebalance(ctx, &pb.GetRebalanceRequest{Consistency: a.readConsistency()})
		if err != nil {
			return err
		}
		return a.showRebalance(r, moves, "no rebalance has been started")
	})
	c.Flags().BoolVar(&moves, "moves", false, "list the individual moves")
	return c
}

func (a *app) rebalanceCancel() *cobra.Command {
	return a.subcommand(&cobra.Command{
		Use: "cancel [ID]", Short: "Cancel the running rebalance",
		Long: `Cancel the running rebalance. Completed moves are kept, and in-flight moves are rolled back.
If ID is specified, only the rebalance with that ID is canceled.`,
		Example: "  stave rebalance cancel",
	}, func(ctx context.Context, s *connection, args []string) error {
		r, err := s.placement.CancelRebalance(ctx, &pb.CancelRebalanceRequest{Id: optionalArg(args)})
		if err != nil {
			return err
		}
		return a.showRebalance(r, false, "")
	})
}
