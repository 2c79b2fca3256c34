package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/platform"
)

const (
	// memberWait outlasts the five minutes for which Kubernetes may delay the restart of a container.
	memberWait  = 10 * time.Minute
	memberPause = 500 * time.Millisecond
	// settleTime is how long a status may still describe the membership before a change.
	settleTime = 3 * time.Second
)

// waitFlag is the value of --wait, which limits a command with several steps.
type waitFlag struct{ limit time.Duration }

func defineWait(c *cobra.Command, defaultWait time.Duration) *waitFlag {
	var w waitFlag
	c.Flags().DurationVar(&w.limit, "wait", defaultWait, "maximum time to wait for all steps; --timeout applies to each")
	return &w
}

func (w *waitFlag) start(ctx context.Context) (context.Context, context.CancelFunc, error) {
	if w.limit <= 0 {
		return nil, nil, command.Usagef("invalid --wait %s: must be positive", w.limit)
	}
	ctx, cancel := context.WithTimeout(ctx, w.limit)
	return ctx, cancel, nil
}

// procedureCommand completes a command that changes the cluster in several steps, and then prints the status.
func procedureCommand(
	inv *command.Invocation, defaultWait time.Duration, c *cobra.Command, do command.Action,
) *cobra.Command {
	limit := defineWait(c, defaultWait)
	c.RunE = func(c *cobra.Command, args []string) error {
		ctx, cancel, err := limit.start(c.Context())
		if err != nil {
			return err
		}
		defer cancel()

		return inv.Stream(ctx, func(ctx context.Context, conn *command.Connection) error {
			if err := do(ctx, conn, args); err != nil {
				return err
			}
			return showSettledStatus(ctx, inv, conn)
		})
	}
	return c
}

func clusterResize(inv *command.Invocation) *cobra.Command {
	var yes bool
	c := procedureCommand(inv, memberWait, &cobra.Command{
		Use: "resize ID[=HOST:PORT]...", Short: "Make the listed nodes the voters, and remove all other members",
		Long: `Wait for each listed node that is not a member, add it at its Raft address, and promote it.
Once they all respond, remove the other members, including non-voters. Existing members need no
address, and commas can separate nodes. It is safe to repeat.`,
		Example: "  stave cluster resize n1 n2 n4=10.0.0.4:7601",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		want, err := parseMemberArgs(strings.Split(strings.Join(args, ","), ","), true)
		if err != nil {
			return err
		}
		return resize(ctx, inv, conn, want, yes)
	})

	c.Flags().BoolVar(&yes, "yes", false, "do not prompt before members are removed")
	return c
}

func resize(
	ctx context.Context, inv *command.Invocation, conn *command.Connection, want map[string]string, yes bool,
) error {
	r, err := awaitStatus(ctx, inv, conn)
	if err != nil {
		return err
	}

	ids := slices.Sorted(maps.Keys(want))
	for _, id := range ids {
		if want[id] == "" && memberOf(r, id) == nil {
			return addressRequired(id)
		}
	}

	extra := unlistedMembers(r, ids)
	if len(extra) > 0 {
		if err := inv.Confirm(ctx, yes, "Remove "+strings.Join(extra, ", ")+" from the cluster?"); err != nil {
			return err
		}
	}

	// Additions go first, so that a mistyped ID does not cost the cluster a member.
	for _, id := range ids {
		m := memberOf(r, id)
		if m == nil {
			if err := inv.Admin(conn).AddMember(ctx, id, want[id]); err != nil {
				return err
			}
		}
		if m.GetRole() != pb.MemberRole_MEMBER_ROLE_VOTER {
			if err := inv.Admin(conn).PromoteMember(ctx, id); err != nil {
				return err
			}
		}
	}

	for _, id := range extra {
		if memberOf(r, id).GetReachable() { // the cluster must not give up a working member for one that is down
			if err := awaitReachable(ctx, inv, conn, ids); err != nil {
				return err
			}
		}
		if err := inv.Admin(conn).RemoveMember(ctx, id); err != nil {
			return err
		}
		remindOfKey(inv, conn, id)
	}
	return nil
}

// unlistedMembers returns the members that are not in ids, in the order in which to remove them. Unreachable members
// go first, because the quorum may depend on the others until then.
func unlistedMembers(r *pb.StatusResponse, ids []string) []string {
	var unlisted []string
	for _, m := range r.GetMembers() {
		id := m.GetMember().GetNodeId()
		if slices.Contains(ids, id) {
			continue
		}
		if m.GetReachable() {
			unlisted = append(unlisted, id)
		} else {
			unlisted = slices.Insert(unlisted, 0, id)
		}
	}
	return unlisted
}

func addressRequired(id string) error {
	return command.Localf("node %s is not a member: to add it, specify its Raft address as %[1]s=HOST:PORT", id)
}

// parseMemberArgs returns the Raft addresses by node ID. An address that was omitted is empty.
func parseMemberArgs(args []string, addrOptional bool) (map[string]string, error) {
	out := map[string]string{}
	for _, arg := range args {
		id, addr, hasAddr := strings.Cut(arg, "=")
		_, _, err := net.SplitHostPort(addr)
		omitted := addrOptional && !hasAddr
		validAddr := err == nil || omitted
		if id == "" || !validAddr {
			return nil, command.Usagef("invalid member %q: expected ID=HOST:PORT", arg)
		}
		if _, twice := out[id]; twice {
			return nil, command.Usagef("invalid member %q: node %s is listed twice", arg, id)
		}
		out[id] = addr
	}
	return out, nil
}

func memberOf(r *pb.StatusResponse, id string) *pb.MemberStatus {
	for _, m := range r.GetMembers() {
		if m.GetMember().GetNodeId() == id {
			return m
		}
	}
	return nil
}

func memberStatus(ctx context.Context, conn *command.Connection) (*pb.StatusResponse, error) {
	return conn.Cluster.Status(ctx, &pb.StatusRequest{Consistency: command.Linearizable(), QueryMembers: true})
}

func awaitStatus(
	ctx context.Context, inv *command.Invocation, conn *command.Connection,
) (r *pb.StatusResponse, err error) {
	err = retryStep(ctx, inv, "read the members", func(ctx context.Context) (err error) {
		r, err = memberStatus(ctx, conn)
		return command.WithQuorumHint(err)
	})
	return r, err
}

// showSettledStatus follows a successful change. It prints the first status that reports no problem, or the last one
// within settleTime. The only node that the command can reach may be the one that it has removed.
func showSettledStatus(ctx context.Context, inv *command.Invocation, conn *command.Connection) error {
	first, cancel := inv.WithTimeout(ctx)
	defer cancel()
	r, err := memberStatus(first, conn)
	if err != nil {
		inv.Notice("the change is complete, but the status is unknown: %s", command.APIError(err))
		return nil
	}

	ctx, cancel = context.WithTimeout(ctx, settleTime)
	defer cancel()

	for reportsProblem(r) {
		if err := platform.Sleep(ctx, memberPause); err != nil {
			break
		}
		if next, err := memberStatus(ctx, conn); err == nil {
			r = next
		}
	}
	return showStatus(inv, r)
}

func reportsProblem(r *pb.StatusResponse) bool {
	if len(r.GetConditions()) > 0 || len(r.GetPlannedActions()) > 0 {
		return true
	}
	return slices.ContainsFunc(r.GetMembers(), func(m *pb.MemberStatus) bool {
		return !m.GetReachable() || len(m.GetConditions()) > 0
	})
}

func awaitReachable(ctx context.Context, inv *command.Invocation, conn *command.Connection, ids []string) error {
	return retryStep(ctx, inv, "reach the remaining members", func(ctx context.Context) error {
		r, err := memberStatus(ctx, conn)
		if err != nil {
			return err
		}
		for _, id := range ids {
			if !memberOf(r, id).GetReachable() {
				return &catalog.Error{Code: catalog.ErrUnavailable, Message: "node " + id + " is not responding"}
			}
		}
		return nil
	})
}

// retryStep repeats an idempotent step until it succeeds, fails permanently, or ctx is done.
func retryStep(ctx context.Context, inv *command.Invocation, what string, step func(context.Context) error) error {
	var last error
	for {
		attempt, cancel := inv.WithTimeout(ctx)
		err := step(attempt)
		cancel()
		if !isTransient(err) {
			return err
		}

		// Report only the first failure, and do not let the final timeout replace a real cause.
		if last == nil {
			inv.Notice("waiting to %s: %s", what, err)
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}

		if err := platform.Sleep(ctx, memberPause); err != nil {
			return fmt.Errorf("%s: %w", what, last)
		}
	}
}

func isTransient(err error) bool {
	return errors.Is(err, catalog.ErrUnavailable) || errors.Is(err, catalog.ErrBusy) ||
		errors.Is(err, catalog.ErrOutcomeUnknown) || errors.Is(err, context.DeadlineExceeded)
}
