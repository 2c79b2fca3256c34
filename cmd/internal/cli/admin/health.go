package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/protocol/health"
)

// HealthCommand returns 'stave health'.
func HealthCommand(inv *command.Invocation) *cobra.Command {
	return inv.Subcommand(&cobra.Command{
		Use: "health", Short: "Check the nodes, tablet servers and buckets, and list all problems",
		Long: `Check the nodes, tablet servers and buckets, and print one line for each finding.

A problem makes the cluster unhealthy: something is failing, will fail unless you act, or
tolerates fewer failures than it could. Each code stands for one action, and the details give
the cause. Advice, such as to rebalance or to schedule backups, is your choice, and
the cluster is healthy without it. So is a cluster whose upgrade is not finalized.

The exit code is 0 if the cluster is healthy, with or without advice, 1 if it is unhealthy, and
3 if no node responds.`,
		Example: "  stave health",
	}, func(ctx context.Context, conn *command.Connection, _ []string) error {
		r, err := majorityStatus(ctx, inv, conn, nil)
		if err != nil {
			return err
		}
		if err := health.CheckVerdict(r); err != nil {
			return command.Localf("%w", err)
		}

		report := newHealthReport(r)
		if err := showHealth(inv, report, r); err != nil {
			return err
		}
		if !report.Healthy {
			return command.AlreadyReported(errors.New("the cluster is unhealthy"), command.ExitFailure)
		}
		return nil
	})
}

// healthReport is the JSON output of 'stave health'. Its lists are never nil.
type healthReport struct {
	Healthy bool `json:"healthy"`
	// ServedBy is the node whose verdict this is.
	ServedBy         string    `json:"served_by"`
	FailureTolerance uint32    `json:"failure_tolerance"`
	Problems         []finding `json:"problems"`
	Advice           []finding `json:"advice"`
	PlannedActions   []string  `json:"planned_actions"`
}

// finding is a pb.Finding, whose list gives its severity.
type finding struct {
	Code    string `json:"code"`
	Node    string `json:"node"`
	Message string `json:"message"`
}

func newHealthReport(r *pb.StatusResponse) healthReport {
	report := healthReport{
		Healthy:          r.GetVerdict().GetHealthy(),
		ServedBy:         r.GetNodeId(),
		FailureTolerance: r.GetVerdict().GetFailureTolerance(),
		Problems:         []finding{},
		Advice:           []finding{},
		PlannedActions:   append([]string{}, r.GetPlannedActions()...),
	}
	for _, f := range r.GetVerdict().GetFindings() {
		line := finding{Code: f.GetCode(), Node: f.GetNodeId(), Message: f.GetMessage()}
		if health.IsProblem(f) {
			report.Problems = append(report.Problems, line)
		} else {
			report.Advice = append(report.Advice, line)
		}
	}
	return report
}

func showHealth(inv *command.Invocation, report healthReport, r *pb.StatusResponse) error {
	if inv.WantsJSON() {
		return inv.Show(report, nil)
	}
	if err := healthGrid(report, r).Write(inv.Stdout); err != nil {
		return err
	}

	next := command.NewGrid()
	for _, advice := range report.Advice {
		next.Add("advice", describeFinding(advice))
	}
	for _, action := range report.PlannedActions {
		next.Add("next", action)
	}
	return next.Write(inv.Stdout)
}

func describeFinding(f finding) string {
	if f.Node == "" {
		return f.Code + ": " + f.Message
	}
	return f.Node + ": " + f.Code + ": " + f.Message
}

func healthGrid(report healthReport, r *pb.StatusResponse) *command.Grid {
	if report.Healthy {
		nodes := plural.Count(len(r.GetMembers()), "node")
		servers := plural.Count(r.GetCounts().GetServers(), "tablet server")
		g := command.NewGrid()
		g.Add(fmt.Sprintf("healthy: %s, %s; %s", nodes, servers, r.GetVerdict().GetSummary()))
		return g
	}

	g := command.NewGrid("PROBLEM", "NODE", "DETAILS")
	for _, p := range report.Problems {
		g.Add(p.Code, p.Node, p.Message)
	}
	return g
}

// majorityStatus returns the status of the cluster and its members. If the node that responds is
// not part of a majority, majorityStatus queries all endpoints and prefers a response from the
// majority. If there is only one address, it returns that node's view, because the user chose the
// node explicitly.
func majorityStatus(
	ctx context.Context, inv *command.Invocation, conn *command.Connection, read *pb.Consistency,
) (*pb.StatusResponse, error) {
	req := &pb.StatusRequest{Consistency: read, QueryMembers: true}
	first, err := conn.Cluster.Status(ctx, req)
	if err != nil || first.GetMajority() {
		return first, err
	}

	addrs := nodeAddresses(inv, first)
	if len(addrs) < 2 {
		return first, nil
	}

	ctx, cancel := context.WithTimeout(ctx, command.ConnectTimeout)
	defer cancel()

	found := make(chan *pb.StatusResponse, len(addrs)+1)
	var queries sync.WaitGroup
	for _, addr := range addrs {
		queries.Go(func() {
			// The first response is the fallback.
			_ = inv.PinnedTo(addr).Stream(ctx, func(ctx context.Context, conn *command.Connection) error {
				r, err := conn.Cluster.Status(ctx, req)
				id := first.GetCluster().GetGroupId()
				sameGroup := id == "" || id == r.GetCluster().GetGroupId()
				if r.GetMajority() && sameGroup {
					found <- r
					cancel()
				}
				return err
			})
		})
	}

	queries.Wait()
	found <- first
	return <-found, nil
}

// nodeAddresses returns the endpoints. It replaces a DNS endpoint, which stands for several nodes,
// with the addresses of the members.
func nodeAddresses(inv *command.Invocation, r *pb.StatusResponse) (out []string) {
	endpoints, _ := inv.ResolveEndpoints()
	for _, addr := range endpoints {
		if !strings.HasPrefix(addr, "dns:") {
			out = append(out, addr)
			continue
		}
		for _, m := range r.GetMembers() {
			if addr := m.GetMember().GetApiAddress(); addr != "" {
				out = append(out, addr)
			}
		}
	}

	slices.Sort(out)
	return slices.Compact(out)
}
