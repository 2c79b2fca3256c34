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
	"github.com/stavedb/stave/internal/consensus"
)

// healthReport is the JSON output of 'stave health'.
type healthReport struct {
	Healthy bool `json:"healthy"`
	// ServedBy is the node whose view the report describes.
	ServedBy string `json:"served_by"`
	// FailureTolerance is the number of further voters that can fail before the quorum is lost.
	FailureTolerance int             `json:"failure_tolerance"`
	Problems         []healthProblem `json:"problems"`
	// PlannedActions do not affect the verdict. They include the reminder to finalize an upgrade.
	PlannedActions []string `json:"planned_actions"`
}

// healthProblem is one reason why a cluster is unhealthy. Node is empty if the problem concerns
// buckets or tablet servers rather than a node.
type healthProblem struct {
	Code    string `json:"code"`
	Node    string `json:"node"`
	Message string `json:"message"`
}

// HealthCommand returns 'stave health'.
func HealthCommand(inv *command.Invocation) *cobra.Command {
	return inv.Subcommand(&cobra.Command{
		Use: "health", Short: "Check the nodes, tablet servers and buckets, and list all problems",
		Long: `Check the nodes, tablet servers and buckets. The cluster is unhealthy if a node is unreachable
or reports a condition, there are several nodes but one more failure would stop writes,
a tablet server's lease has expired, its failover is in progress or it has orphaned replicas,
a bucket is leaderless or under-replicated, a rebalance would improve a placement goal, a rescale
is pending, or an expired partition has waited for the lake for twice its table.datalake.freshness.
If any tablet server is registered, it is also unhealthy while buckets are waiting for replicas.
An upgrade that is not finalized is reported, but is healthy.

The exit code is 0 if the cluster is healthy, 1 if it is unhealthy, and 3 if no node responds.`,
		Example: "  stave health",
	}, func(ctx context.Context, conn *command.Connection, _ []string) error {
		r, err := majorityStatus(ctx, inv, conn, nil)
		if err != nil {
			return err
		}

		problems := slices.Concat(nodeProblems(r), dataProblems(r.GetCounts()), tableProblems(r))
		report := healthReport{
			Healthy:          len(problems) == 0,
			ServedBy:         r.GetNodeId(),
			FailureTolerance: failureTolerance(r),
			// Empty lists must not be null in JSON.
			Problems:       append([]healthProblem{}, problems...),
			PlannedActions: append([]string{}, r.GetPlannedActions()...),
		}
		if n := r.GetCounts().GetUntieredPartitions() - r.GetCounts().GetOverduePartitions(); n > 0 {
			action := command.CountOf(n, "expired partition") + " will be dropped after the lake has all rows"
			report.PlannedActions = append(report.PlannedActions, action)
		}
		if err := showHealth(inv, report, r); err != nil {
			return err
		}
		if !report.Healthy {
			return command.AlreadyReported(errors.New("the cluster is unhealthy"), command.ExitFailure)
		}
		return nil
	})
}

func showHealth(inv *command.Invocation, report healthReport, r *pb.StatusResponse) error {
	if inv.WantsJSON() {
		return inv.Show(report, nil)
	}
	if err := healthGrid(report, r).Write(inv.Stdout); err != nil {
		return err
	}

	next := command.NewGrid()
	for _, action := range report.PlannedActions {
		next.Add("next", action)
	}
	return next.Write(inv.Stdout)
}

func healthGrid(report healthReport, r *pb.StatusResponse) *command.Grid {
	if report.Healthy {
		nodes := command.CountOf(uint64(len(r.GetMembers())), "node")
		servers := command.CountOf(r.GetCounts().GetServers(), "tablet server")
		g := command.NewGrid()
		g.Add(fmt.Sprintf("healthy: %s, %s; %s", nodes, servers, toleranceText(r)))
		return g
	}

	g := command.NewGrid("PROBLEM", "NODE", "DETAILS")
	for _, p := range report.Problems {
		g.Add(p.Code, p.Node, p.Message)
	}
	return g
}

func nodeProblems(r *pb.StatusResponse) (out []healthProblem) {
	if warning := minorityWarning(r); warning != "" {
		out = append(out, healthProblem{Code: "NO_MAJORITY", Node: r.GetNodeId(), Message: warning})
	}

	add := func(node string, conditions []*pb.Condition) {
		for _, c := range conditions {
			out = append(out, healthProblem{Code: c.GetCode(), Node: node, Message: c.GetMessage()})
		}
	}
	add(r.GetNodeId(), r.GetConditions()) // a removed node is missing from the member list
	for _, m := range r.GetMembers() {
		id := m.GetMember().GetNodeId()
		if id == r.GetNodeId() {
			continue
		}
		if m.GetReachable() {
			add(id, m.GetConditions())
			continue
		}
		message := "no response to " + r.GetNodeId() + ": the node is down, or the network is partitioned"
		out = append(out, healthProblem{Code: "UNREACHABLE", Node: id, Message: message})
	}

	inMajority := minorityWarning(r) == ""
	if inMajority && !hasWorkingQuorum(r) {
		voters, working := countVoters(r)
		message := fmt.Sprintf("writes have stopped, because only %d of %d voters can store them", working, voters)
		return append(out, healthProblem{Code: "NO_MAJORITY", Message: message})
	}

	lacksRedundancy := failureTolerance(r) == 0 && len(r.GetMembers()) > 1
	if inMajority && lacksRedundancy {
		voters, _ := countVoters(r)
		advice := "bring back or replace the voters that are down"
		if voters < 3 {
			advice = "add or promote voters until there are three"
		}
		out = append(out, healthProblem{Code: "NO_REDUNDANCY", Message: toleranceText(r) + "; " + advice})
	}
	return out
}

// countVoters returns the number of voters, and of those that respond and can write.
func countVoters(r *pb.StatusResponse) (voters, working int) {
	for _, m := range r.GetMembers() {
		if m.GetRole() != pb.MemberRole_MEMBER_ROLE_VOTER {
			continue
		}
		voters++
		if m.GetReachable() && !slices.ContainsFunc(m.GetConditions(), preventsWrites) {
			working++
		}
	}
	return voters, working
}

func hasWorkingQuorum(r *pb.StatusResponse) bool {
	voters, working := countVoters(r)
	return working > voters/2
}

func preventsWrites(c *pb.Condition) bool {
	return slices.Contains([]string{"DISK_STALLED", "NO_SPACE", "STOPPED"}, c.GetCode())
}

// countReachableVoters returns the number of voters, and of those that respond.
func countReachableVoters(r *pb.StatusResponse) (voters, reachable int) {
	for _, m := range r.GetMembers() {
		if m.GetRole() != pb.MemberRole_MEMBER_ROLE_VOTER {
			continue
		}
		voters++
		if m.GetReachable() {
			reachable++
		}
	}
	return voters, reachable
}

func failureTolerance(r *pb.StatusResponse) int {
	return consensus.FailureTolerance(countVoters(r))
}

func toleranceText(r *pb.StatusResponse) string {
	voters, working := countVoters(r)
	return fmt.Sprintf("%d of %s working, tolerates %s", working, command.CountOf(uint64(voters), "voter"),
		command.CountOf(uint64(failureTolerance(r)), "more failure"))
}

func dataProblems(n *pb.StateCounts) (out []healthProblem) {
	add := func(code string, count uint64, noun, rest string) {
		if count > 0 {
			out = append(out, healthProblem{Code: code, Message: command.CountOf(count, noun) + " " + rest})
		}
	}
	const listUnderReplicated = "; run 'stave bucket list --under-replicated'"
	add("LEADERLESS_BUCKETS", n.GetLeaderlessBuckets(), "bucket",
		"cannot be read or written; run 'stave bucket list --leaderless'")
	add("BELOW_MIN_ISR_BUCKETS", n.GetBelowMinIsrBuckets(), "bucket",
		"cannot be written, because too few replicas are in sync"+listUnderReplicated)
	add("UNDER_REPLICATED_BUCKETS", n.GetUnderReplicatedBuckets(), "bucket",
		"with too few in-sync replicas"+listUnderReplicated)
	add("EXPIRED_SERVERS", n.GetExpiredServers(), "tablet server", "with an expired lease; run 'stave tablet list'")
	add("FAILOVER", n.GetFailingOverServers(), "tablet server",
		"with buckets that are still being updated after a failure or restart, and are not counted above")
	add("TABLET_WARNINGS", n.GetServersWithWarnings(), "tablet server", "with warnings; run 'stave tablet list'")
	add("ORPHANED_REPLICAS", n.GetServersWithOrphans(), "tablet server",
		"with rows of tables or partitions that the cluster does not know; 'stave tablet list -o json' lists them; "+
			"restore a snapshot that has them, or delete them with tablet.Server.DeleteOrphans")
	if n.GetServers() > 0 { // a cluster that has no tablet servers only routes rows and never assigns replicas
		add("UNASSIGNED", n.GetUnassigned(), "object",
			"(tables or partitions) without replicas; check 'stave tablet list' and the quota")
	}
	return out
}

func tableProblems(r *pb.StatusResponse) (out []healthProblem) {
	for _, c := range slices.Concat(r.GetPlacementProblems(), r.GetLakeProblems()) {
		out = append(out, healthProblem{Code: c.GetCode(), Message: c.GetMessage()})
	}
	return out
}

// minorityWarning explains why a status may be out of date. It returns "" if the responding node is
// part of a majority.
func minorityWarning(r *pb.StatusResponse) string {
	if r.Majority == nil || r.GetMajority() {
		return ""
	}

	voters, reached := countReachableVoters(r)
	if reached > voters/2 {
		return r.GetNodeId() + " is not in contact with a leader, so its view may be out of date"
	}
	return fmt.Sprintf("%s reaches only %d of %d voters, so its view may be out of date", r.GetNodeId(), reached, voters)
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
