// Package health derives the verdict of "stave health" from a status response, for the client and the CLI.
package health

import (
	"fmt"
	"slices"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// Report is the verdict, and the JSON output of "stave health". Its lists are never nil.
type Report struct {
	Healthy bool `json:"healthy"`
	// ServedBy is the node whose view the report describes.
	ServedBy string `json:"served_by"`
	// FailureTolerance is the number of further voters that can fail before the quorum is lost.
	FailureTolerance int       `json:"failure_tolerance"`
	Problems         []Problem `json:"problems"`
	// PlannedActions do not affect the verdict. They include the reminder to finalize an upgrade.
	PlannedActions []string `json:"planned_actions"`
}

// Problem is one reason why a cluster is unhealthy. Node is empty if the problem concerns
// buckets or tablet servers rather than a node.
type Problem struct {
	Code    string `json:"code"`
	Node    string `json:"node"`
	Message string `json:"message"`
}

// Evaluate returns the verdict for the response to a request with QueryMembers.
func Evaluate(r *pb.StatusResponse) Report {
	problems := slices.Concat(NodeProblems(r), DataProblems(r.GetCounts()), tableProblems(r))
	report := Report{
		Healthy:          len(problems) == 0,
		ServedBy:         r.GetNodeId(),
		FailureTolerance: failureTolerance(r),
		Problems:         append([]Problem{}, problems...),
		PlannedActions:   append([]string{}, r.GetPlannedActions()...),
	}
	if n := r.GetCounts().GetUntieredPartitions() - r.GetCounts().GetOverduePartitions(); n > 0 {
		action := countOf(n, "expired partition") + " will be dropped after the lake has all rows"
		report.PlannedActions = append(report.PlannedActions, action)
	}
	return report
}

// NodeProblems returns the problems of the members and of their quorum.
func NodeProblems(r *pb.StatusResponse) (out []Problem) {
	if warning := MinorityWarning(r); warning != "" {
		out = append(out, Problem{Code: "NO_MAJORITY", Node: r.GetNodeId(), Message: warning})
	}

	add := func(node string, conditions []*pb.Condition) {
		for _, c := range conditions {
			out = append(out, Problem{Code: c.GetCode(), Node: node, Message: c.GetMessage()})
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
		message := "no response to " + r.GetNodeId() + ": the node is down or stalled, or the network is slow or partitioned"
		out = append(out, Problem{Code: "UNREACHABLE", Node: id, Message: message})
	}

	inMajority := MinorityWarning(r) == ""
	if inMajority && !HasWorkingQuorum(r) {
		voters, working := countVoters(r)
		message := fmt.Sprintf("writes have stopped, because only %d of %d voters can store them", working, voters)
		return append(out, Problem{Code: "NO_MAJORITY", Message: message})
	}

	lacksRedundancy := failureTolerance(r) == 0 && len(r.GetMembers()) > 1
	if inMajority && lacksRedundancy {
		voters, _ := countVoters(r)
		advice := "bring back or replace the voters that are down"
		if voters < 3 {
			advice = "add or promote voters until there are three"
		}
		out = append(out, Problem{Code: "NO_REDUNDANCY", Message: ToleranceText(r) + "; " + advice})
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
		if m.GetReachable() && !slices.ContainsFunc(m.GetConditions(), PreventsWrites) {
			working++
		}
	}
	return voters, working
}

// HasWorkingQuorum reports whether a majority of the voters responds and can write.
func HasWorkingQuorum(r *pb.StatusResponse) bool {
	voters, working := countVoters(r)
	return working > voters/2
}

// PreventsWrites reports whether a node with a condition cannot store writes.
func PreventsWrites(c *pb.Condition) bool {
	return slices.Contains([]string{"DISK_STALLED", "NO_SPACE", "STOPPED"}, c.GetCode())
}

// CountReachableVoters returns the number of voters, and of those that respond.
func CountReachableVoters(r *pb.StatusResponse) (voters, reachable int) {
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
	voters, working := countVoters(r)
	quorum := voters/2 + 1
	return max(0, working-quorum)
}

// ToleranceText describes how many voters work, and how many more can fail.
func ToleranceText(r *pb.StatusResponse) string {
	voters, working := countVoters(r)
	return fmt.Sprintf("%d of %s working, tolerates %s", working, countOf(uint64(voters), "voter"),
		countOf(uint64(failureTolerance(r)), "more failure"))
}

// DataProblems returns the problems of the tablet servers and their buckets.
func DataProblems(n *pb.StateCounts) (out []Problem) {
	add := func(code string, count uint64, noun, rest string) {
		if count > 0 {
			out = append(out, Problem{Code: code, Message: countOf(count, noun) + " " + rest})
		}
	}
	add("LEADERLESS_BUCKETS", n.GetLeaderlessBuckets(), "bucket", "cannot be read or written")
	add("BELOW_MIN_ISR_BUCKETS", n.GetBelowMinIsrBuckets(), "bucket",
		"cannot be written, because too few replicas are in sync")
	add("UNDER_REPLICATED_BUCKETS", n.GetUnderReplicatedBuckets(), "bucket", "with too few in-sync replicas")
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

func tableProblems(r *pb.StatusResponse) (out []Problem) {
	for _, c := range slices.Concat(r.GetPlacementProblems(), r.GetLakeProblems()) {
		out = append(out, Problem{Code: c.GetCode(), Message: c.GetMessage()})
	}
	return out
}

// MinorityWarning explains why a status may be out of date. It returns "" if the responding node is
// part of a majority.
func MinorityWarning(r *pb.StatusResponse) string {
	if r.Majority == nil || r.GetMajority() {
		return ""
	}

	voters, reached := CountReachableVoters(r)
	if reached > voters/2 {
		return r.GetNodeId() + " is not in contact with a leader, so its view may be out of date"
	}
	return fmt.Sprintf("%s reaches only %d of %d voters, so its view may be out of date", r.GetNodeId(), reached, voters)
}

func countOf(n uint64, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
