// Package health derives the verdict of "stave health" from a status response, for the client and the CLI.
package health

import (
	"fmt"
	"slices"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/base/healthcode"
)

// Report is the verdict, and the JSON output of "stave health". Its lists are never nil.
type Report struct {
	Healthy bool `json:"healthy"`
	// ServedBy is the node whose view the report describes.
	ServedBy string `json:"served_by"`
	// FailureTolerance is the number of further voters that can fail before the quorum is lost.
	FailureTolerance int `json:"failure_tolerance"`
	// Problems make the cluster unhealthy, and Advice does not.
	Problems []Finding `json:"problems"`
	Advice   []Finding `json:"advice"`
	// PlannedActions do not affect the verdict. They include the reminder to finalize an upgrade.
	PlannedActions []string `json:"planned_actions"`
}

// Finding is a problem or a piece of advice. Node is empty if it does not concern one node.
type Finding struct {
	Code    string `json:"code"`
	Node    string `json:"node"`
	Message string `json:"message"`
}

// Evaluate returns the verdict for the response to a request with QueryMembers.
func Evaluate(r *pb.StatusResponse) Report {
	report := Report{
		ServedBy:         r.GetNodeId(),
		FailureTolerance: failureTolerance(r),
		Problems:         []Finding{},
		Advice:           []Finding{},
		PlannedActions:   append([]string{}, r.GetPlannedActions()...),
	}
	report.addMembers(r)
	report.addQuorum(r)
	report.addCounts(r.GetCounts())
	report.addConditions("", r.GetDataConditions())
	report.Healthy = len(report.Problems) == 0

	if n := r.GetCounts().GetUntieredPartitions() - r.GetCounts().GetOverduePartitions(); n > 0 {
		action := countOf(n, "expired partition") + " will be dropped after the lake has all rows"
		report.PlannedActions = append(report.PlannedActions, action)
	}
	return report
}

func (report *Report) add(f Finding, isAdvice bool) {
	if isAdvice {
		report.Advice = append(report.Advice, f)
	} else {
		report.Problems = append(report.Problems, f)
	}
}

// addDerived adds a finding that no node has reported as a condition.
func (report *Report) addDerived(code, node, message string) {
	report.add(Finding{Code: code, Node: node, Message: message}, healthcode.Table[code] == healthcode.Advice)
}

// addConditions takes the severity from each condition, because a newer node can have codes that this build lacks.
func (report *Report) addConditions(node string, conditions []*pb.Condition) {
	for _, c := range conditions {
		report.add(Finding{Code: c.GetCode(), Node: node, Message: c.GetMessage()}, c.GetAdvice())
	}
}

func (report *Report) addMembers(r *pb.StatusResponse) {
	self := r.GetNodeId()
	if warning := MinorityWarning(r); warning != "" {
		report.addDerived(healthcode.NoLeader, self, warning+"; "+healthcode.NoLeaderAction)
	}

	report.addConditions(self, r.GetConditions()) // a removed node is missing from the member list
	for _, m := range r.GetMembers() {
		id := m.GetMember().GetNodeId()
		if id == self {
			continue
		}
		if m.GetReachable() {
			report.addConditions(id, m.GetConditions())
			continue
		}

		message := "no response to " + self + ": the node is down or stalled, or the network is slow or partitioned"
		if MinorityWarning(r) == "" { // a replacement needs a quorum
			message += "; if it will not return, run 'stave replace " + id + "'"
		}
		report.addDerived(healthcode.Unreachable, id, message)
	}
}

func (report *Report) addQuorum(r *pb.StatusResponse) {
	if MinorityWarning(r) != "" { // the view of a minority says nothing about the quorum
		return
	}

	voters, working := countVoters(r)
	if !HasWorkingQuorum(r) {
		report.addDerived(healthcode.NoLeader, "",
			fmt.Sprintf("writes have stopped, because only %d of %d voters can store them", working, voters))
		return
	}

	lacksRedundancy := failureTolerance(r) == 0 && len(r.GetMembers()) > 1
	if !lacksRedundancy {
		return
	}
	action := "bring back or replace the voters that are down"
	if voters < 3 {
		action = "add or promote voters until there are three"
	}
	report.addDerived(healthcode.NoRedundancy, "", ToleranceText(r)+"; "+action)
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
	return slices.Contains([]string{healthcode.DiskStalled, healthcode.NoSpace, healthcode.Stopped}, c.GetCode())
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

// addCounts adds the findings about the tablet servers and their buckets.
func (report *Report) addCounts(n *pb.StateCounts) {
	add := func(code string, count uint64, noun, rest string) {
		if count > 0 {
			report.addDerived(code, "", countOf(count, noun)+" "+rest)
		}
	}
	add(healthcode.LeaderlessBuckets, n.GetLeaderlessBuckets(), "bucket", "cannot be read or written")
	add(healthcode.UnderReplicatedBuckets, n.GetBelowMinIsrBuckets(), "bucket",
		"cannot be written, because too few replicas are in sync")
	add(healthcode.UnderReplicatedBuckets, n.GetUnderReplicatedBuckets(), "bucket", "with too few in-sync replicas")
	add(healthcode.ExpiredServers, n.GetExpiredServers(), "tablet server",
		"with an expired lease; run 'stave tablet list', and 'stave replace' for a machine that will not return")
	add(healthcode.Failover, n.GetFailingOverServers(), "tablet server",
		"with buckets that are still being updated after a failure or restart, and are not counted above")
	add(healthcode.TabletWarnings, n.GetServersWithWarnings(), "tablet server",
		"with warnings; run 'stave tablet list'")
	add(healthcode.OrphanedReplicas, n.GetServersWithOrphans(), "tablet server",
		"with rows of tables or partitions that the cluster does not know; 'stave tablet list -o json' lists them; "+
			"restore a snapshot that has them, or delete them with tablet.Server.DeleteOrphans")
	if n.GetServers() > 0 { // a cluster that has no tablet servers only routes rows and never assigns replicas
		add(healthcode.Unassigned, n.GetUnassigned(), "object",
			"(tables or partitions) without replicas; check 'stave tablet list' and the quota")
	}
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
