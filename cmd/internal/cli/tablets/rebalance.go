package tablets

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/admin"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/protocol/rebalance"
)

// RebalanceCommand returns 'stave rebalance'.
func RebalanceCommand(inv *command.Invocation) *cobra.Command {
	return command.Group("rebalance", "Move buckets to balance or decommission tablet servers",
		rebalancePlan(inv), rebalanceApply(inv), rebalanceStatus(inv), rebalanceCancel(inv))
}

func rebalancePlan(inv *command.Invocation) *cobra.Command {
	var limit int32
	var moves bool
	c := inv.Subcommand(&cobra.Command{
		Use: "plan", Short: "Preview a rebalance without changing anything",
		Annotations: command.ReadsCluster(),
		Long: `Compute a rebalance plan without applying it. The plan moves all replicas off tablet servers
tagged permanent-offline, and adds or removes replicas until each bucket has its table's
replication factor. It then spreads each bucket over the racks, evens out each table, and evens
out the totals, in that order. It also balances preferred leaders, and moves leadership off
servers with any tag. Replicas on untagged servers that are down are not moved.`,
		Example: "  stave rebalance plan --moves",
	}, func(ctx context.Context, conn *command.Connection, _ []string) error {
		r, err := conn.Placement.PlanRebalance(ctx,
			&pb.PlanRebalanceRequest{Consistency: inv.ReadConsistency(), MaxMoves: limit})
		if err != nil {
			return err
		}
		return showPlan(inv, r, moves)
	})

	definePlanFlags(c, &limit, &moves)
	return c
}

func definePlanFlags(c *cobra.Command, limit *int32, moves *bool) {
	c.Flags().Int32Var(limit, "max-moves", 0,
		fmt.Sprintf("maximum number of buckets to move (0 defaults to %d)", catalog.MaxMoves))
	c.Flags().BoolVar(moves, "moves", false, "list the individual moves")
}

func showPlan(inv *command.Invocation, r *pb.PlanRebalanceResponse, moves bool) error {
	g := command.NewGrid("SERVER", "REPLICAS", "AFTER", "PREFERRED LEADERS", "AFTER")
	for _, l := range r.GetLoad() {
		g.Add(l.GetServerId(), l.GetReplicas(), l.GetReplicasAfter(), l.GetLeaders(), l.GetLeadersAfter())
	}

	if moves {
		g = movesGrid(r.GetMoves(), make([]string, len(r.GetMoves())))
	}
	if err := inv.Show(r, g); err != nil {
		return err
	}
	if inv.WantsJSON() {
		return nil
	}

	more := ""
	if n := len(r.GetElections()); n > 0 {
		more = fmt.Sprintf(", %s to return to the preferred leader", plural.Count(n, "bucket"))
	}
	if r.GetMore() {
		more += "; the plan was truncated, and the remaining moves need another rebalance"
	}
	return inv.Print(fmt.Sprintf("%s, %s to copy%s\n", plural.Count(len(r.GetMoves()), "move"),
		plural.Count(r.GetCopies(), "replica"), more))
}

// movesGrid returns a grid with one row per move. phases[i] is the phase of moves[i].
func movesGrid(moves []*pb.Move, phases []string) *command.Grid {
	g := command.NewGrid("TABLE ID", "PARTITION ID", "BUCKET", "FROM", "TO", "PHASE")
	for i, m := range moves {
		b := cmp.Or(m.GetBucket(), &pb.BucketRef{})
		g.Add(b.GetTableId(), command.OrDash(b.PartitionId), b.GetBucket(), m.GetFrom(), m.GetTo(), phases[i])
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
			out = append(out, command.EnumText(r.GetPhases()[i], ""))
		case m.GetDone():
			out = append(out, "done")
		default:
			out = append(out, "not_done")
		}
	}
	return out
}

// applyFlags holds the flags of 'stave rebalance apply'.
type applyFlags struct {
	limit    int32
	inFlight uint32
	id       string
	moves    bool
	wait     bool
}

func rebalanceApply(inv *command.Invocation) *cobra.Command {
	var flags applyFlags
	c := &cobra.Command{
		Use: "apply", Short: "Compute a rebalance plan and start it",
		Long: `Compute a plan, as 'stave rebalance plan' does, and start it. The cluster runs the plan in
the background, across leader changes, with a limited number of concurrent moves. Each move
adds the new replicas of a bucket, and removes the old ones once the new ones are in sync.
Leadership of the other buckets returns to their preferred replicas as soon as the current
leaders have resigned.

Only one plan runs at a time, and a large one is truncated. With --wait, the command waits for
each plan and starts the next, until no moves remain; --timeout then applies to each call. If
it is interrupted, the current plan continues.`,
		Example: "  stave rebalance apply --wait\n  stave rebalance apply --max-in-flight-moves 8",
		RunE: func(c *cobra.Command, _ []string) error {
			describesOnePlan := flags.limit != 0 || flags.id != "" || flags.moves
			switch {
			case flags.wait && describesOnePlan:
				return command.Usagef("--wait may run several plans: omit --id, --max-moves and --moves")
			case flags.wait:
				return inv.Stream(c.Context(), func(ctx context.Context, conn *command.Connection) error {
					return runPlans(ctx, inv, conn, flags)
				})
			}
			return inv.Call(c.Context(), func(ctx context.Context, conn *command.Connection) error {
				return startPlan(ctx, inv, conn, flags)
			})
		},
	}

	definePlanFlags(c, &flags.limit, &flags.moves)
	f := c.Flags()
	f.Uint32Var(&flags.inFlight, "max-in-flight-moves", 0,
		fmt.Sprintf("maximum number of moves that copy data concurrently, up to %d (0 defaults to %d)", catalog.MaxInFlight,
			catalog.DefaultInFlight))
	f.StringVar(&flags.id, "id", "", "ID of the plan (default: generated from the current time)")
	f.BoolVar(&flags.wait, "wait", false, "wait until all moves are done")
	return c
}

func startPlan(ctx context.Context, inv *command.Invocation, conn *command.Connection, flags applyFlags) error {
	req := &pb.StartRebalanceRequest{Id: cmp.Or(flags.id, rebalance.NewID(time.Now())), InFlight: flags.inFlight}
	started, plan, err := rebalance.Start(ctx, conn.Placement, flags.limit, req)
	if err != nil {
		return err
	}

	codes, err := rebalance.ElectPreferred(ctx, conn.Placement, plan.GetElections())
	if err != nil {
		return err
	}

	none := "nothing to do"
	succeeded := slices.DeleteFunc(codes, func(code int32) bool { return code != 0 })
	if n := len(succeeded); n > 0 {
		none = "no replicas to move"
		inv.Notice("returning %s to the preferred leader", plural.Count(n, "bucket"))
	}
	if plan.GetMore() {
		inv.Notice("the plan was truncated to %s: run this command again after it completes",
			plural.Count(len(plan.GetMoves()), "move"))
	}
	return showRebalance(inv, started, flags.moves, none)
}

func runPlans(ctx context.Context, inv *command.Invocation, conn *command.Connection, flags applyFlags) error {
	moves, err := inv.Admin(conn).Rebalance(ctx, admin.RebalanceOptions{InFlight: flags.inFlight})
	if err != nil {
		return err
	}

	g := command.NewGrid()
	g.Add("completed " + plural.Count(moves, "move"))
	return inv.Show(map[string]int{"moves": moves}, g)
}

// showRebalance prints a plan. If there is no plan, it prints the given message instead.
func showRebalance(inv *command.Invocation, r *pb.RebalanceResponse, moves bool, none string) error {
	if r.GetRebalance() == nil {
		g := command.NewGrid()
		g.Add(none)
		return inv.Show(r, g)
	}

	plan := r.GetRebalance()
	phases := movePhases(r)
	var problems problemList
	for _, problem := range r.GetProblems() {
		problems.add(problem)
	}
	problems.show(inv, "move", "run 'stave rebalance status -o json' to see all of them")
	if moves {
		return inv.Show(r, movesGrid(plan.GetMoves(), phases))
	}

	n := map[string]int{}
	for _, phase := range phases {
		n[phase]++
	}

	g := command.NewGrid("REBALANCE", "STATUS", "MOVES", "WAITING", "COPYING", "DONE", "NOT DONE", "MAX IN FLIGHT",
		"REVISION")
	g.Add(plan.GetId(), command.RebalanceStatusText(plan), len(phases), n["waiting"], n["copying"], n["done"]+n["dropped"],
		n["not_done"], plan.GetInFlight(), plan.GetModRevision())
	return inv.Show(r, g)
}

// maxProblems is the maximum number of problems that are printed individually.
const maxProblems = 5

// problemList holds the first few problems, and counts the others.
type problemList struct {
	first  []string
	others int
}

func (l *problemList) add(problem string) {
	switch {
	case problem == "":
	case len(l.first) < maxProblems:
		l.first = append(l.first, problem)
	default:
		l.others++
	}
}

// show prints the problems as notices. The noun says what has each of them, and the advice how to see all.
func (l *problemList) show(inv *command.Invocation, noun, advice string) {
	if inv.WantsJSON() {
		return
	}
	for _, problem := range l.first {
		inv.Notice("%s", problem)
	}
	if l.others > 0 {
		inv.Notice("there are problems with %s: %s", plural.Count(l.others, "more "+noun), advice)
	}
}

func rebalanceStatus(inv *command.Invocation) *cobra.Command {
	var moves bool
	c := inv.Subcommand(&cobra.Command{
		Use: "status", Short: "Show the current or most recent rebalance",
		Annotations: command.ReadsCluster(),
		Example:     "  stave rebalance status --moves",
	}, func(ctx context.Context, conn *command.Connection, _ []string) error {
		r, err := conn.Placement.GetRebalance(ctx, &pb.GetRebalanceRequest{Consistency: inv.ReadConsistency()})
		if err != nil {
			return err
		}
		return showRebalance(inv, r, moves, "no rebalance has been started")
	})
	c.Flags().BoolVar(&moves, "moves", false, "list the individual moves")
	return c
}

func rebalanceCancel(inv *command.Invocation) *cobra.Command {
	return inv.Subcommand(&cobra.Command{
		Use: "cancel [ID]", Short: "Cancel the running rebalance",
		Long: `Cancel the running rebalance. Completed moves are kept, and in-flight moves are rolled back.
If ID is specified, only the rebalance with that ID is canceled.`,
		Example: "  stave rebalance cancel",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		r, err := conn.Placement.CancelRebalance(ctx, &pb.CancelRebalanceRequest{Id: command.OptionalArg(args)})
		if err != nil {
			return err
		}
		return showRebalance(inv, r, false, "")
	})
}
