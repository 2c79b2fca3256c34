package admin

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/admin"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
)

// stopFlags holds the flags of 'stave can-stop'.
type stopFlags struct {
	server   *int32
	thisNode bool
	wait     time.Duration
}

// CanStopCommand returns 'stave can-stop'.
func CanStopCommand(inv *command.Invocation) *cobra.Command {
	var flags stopFlags
	c := &cobra.Command{
		Use: "can-stop [NODE]", Short: "Check whether a machine may be stopped without interrupting writes",
		Long: `Check whether a machine may be stopped now: the other voters are a quorum that has caught up,
and each bucket of its tablet server has its minimum ISR without it. Run it before each step of
a rolling restart. Without NODE and --server, the result holds for any one machine.

An outage that no wait can prevent is only a warning: a cluster has fewer than three voters, or
a bucket needs all of its replicas, as with a replication factor of 1 or 2.

The exit code is 0 if the machine may be stopped, 1 if it may not or an ID is unknown, and 3 if
no leader responds.`,
		Example: `  stave can-stop --wait 30m
  stave can-stop n2 --server 2`,
		RunE: func(c *cobra.Command, args []string) error {
			m, err := flags.machine(c.Context(), inv, command.OptionalArg(args))
			if err != nil {
				return err
			}
			return inv.Stream(c.Context(), func(ctx context.Context, conn *command.Connection) error {
				verdict, err := flags.decide(ctx, inv, conn, m)
				if err != nil {
					return err
				}
				return showStopVerdict(inv, verdict)
			})
		},
	}

	f := c.Flags()
	command.OptionalFlag(f, f.Int32Var, &flags.server, "server", 0, "ID of the machine's tablet server")
	f.BoolVar(&flags.thisNode, "this-node", false, "use the node at the only endpoint as NODE")
	f.DurationVar(&flags.wait, "wait", 0, "maximum time to wait until the machine may be stopped")
	return c
}

// machine validates the arguments, and returns the machine that they name.
func (f stopFlags) machine(ctx context.Context, inv *command.Invocation, node string) (admin.Machine, error) {
	if f.wait < 0 {
		return admin.Machine{}, command.Usagef("invalid --wait %s: must not be negative", f.wait)
	}
	m, err := parseMachine(node, f.server)
	if err != nil || !f.thisNode {
		return m, err
	}

	endpoints, _ := inv.ResolveEndpoints()
	if node != "" || len(endpoints) != 1 {
		return m, command.Usagef("--this-node needs exactly one endpoint, and no NODE")
	}
	err = inv.PinnedTo(endpoints[0]).Call(ctx, func(ctx context.Context, conn *command.Connection) error {
		status, err := conn.Cluster.Status(ctx, &pb.StatusRequest{})
		m.Node = status.GetNodeId()
		return err
	})
	return m, err
}

func (f stopFlags) decide(
	ctx context.Context, inv *command.Invocation, conn *command.Connection, m admin.Machine,
) (admin.StopVerdict, error) {
	if f.wait == 0 {
		ctx, cancel := inv.WithTimeout(ctx)
		defer cancel()
		return inv.Admin(conn).CheckStop(ctx, m)
	}

	ctx, cancel := context.WithTimeout(ctx, f.wait)
	defer cancel()

	verdict, err := inv.Admin(conn).AwaitStop(ctx, m)
	if ctx.Err() != nil && len(verdict.Reasons) > 0 {
		return verdict, nil
	}
	return verdict, err
}

func showStopVerdict(inv *command.Invocation, verdict admin.StopVerdict) error {
	g := command.NewGrid()
	if verdict.Safe {
		g.Add("yes", "the machine may be stopped")
	}
	for _, reason := range verdict.Reasons {
		g.Add("no", reason)
	}
	for _, warning := range verdict.Warnings {
		g.Add("warning", warning)
	}

	report := struct {
		Safe     bool     `json:"safe"`
		Reasons  []string `json:"reasons"`
		Warnings []string `json:"warnings"`
	}{
		Safe:     verdict.Safe,
		Reasons:  append([]string{}, verdict.Reasons...),
		Warnings: append([]string{}, verdict.Warnings...),
	}
	if err := inv.Show(report, g); err != nil {
		return err
	}
	if !verdict.Safe {
		return command.AlreadyReported(errors.New("the machine may not be stopped"), command.ExitFailure)
	}
	return nil
}
