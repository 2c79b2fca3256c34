// Package health derives verdicts from the status of a cluster: whether it is healthy, and whether a machine can stop.
package health

import (
	"cmp"
	"fmt"
	"slices"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/base/shellquote"
)

// Evaluate returns the verdict for a status whose members were queried. Only nodes call it, so that all clients show
// the same findings, whatever their version.
func Evaluate(r *pb.StatusResponse) *pb.Verdict {
	var all findings
	all.addMembers(r)
	all.addQuorum(r)
	all.addCounts(r.GetCounts())
	all.addConditions("", r.GetDataConditions())
	slices.SortStableFunc(all, func(a, b *pb.Finding) int { return cmp.Compare(b.GetSeverity(), a.GetSeverity()) })

	return &pb.Verdict{
		Healthy:          !slices.ContainsFunc(all, IsProblem),
		Summary:          describeTolerance(r),
		FailureTolerance: uint32(failureTolerance(r)),
		Findings:         all,
	}
}

// CheckVerdict returns an error if the response to a request with QueryMembers has no verdict. It then has no findings
// either, which must not be taken for health.
func CheckVerdict(r *pb.StatusResponse) error {
	if r.GetVerdict() == nil {
		return fmt.Errorf("node %s serves no health verdict, because its build is too old; upgrade it", r.GetNodeId())
	}
	return nil
}

// IsProblem reports whether a finding makes the cluster unhealthy.
func IsProblem(f *pb.Finding) bool { return f.GetSeverity() != pb.Severity_SEVERITY_ADVICE }

// SeverityOf returns the usual severity of a code. An unknown code is a problem.
func SeverityOf(code string) pb.Severity {
	switch healthcode.Table[code] {
	case healthcode.Advice:
		return pb.Severity_SEVERITY_ADVICE
	case healthcode.Critical:
		return pb.Severity_SEVERITY_CRITICAL
	default:
		return pb.Severity_SEVERITY_PROBLEM
	}
}

type findings []*pb.Finding

// add adds a finding with the usual severity of its code, and returns it.
func (all *findings) add(code, node, message string) *pb.Finding {
	f := &pb.Finding{Code: code, NodeId: node, Message: message, Severity: SeverityOf(code)}
	*all = append(*all, f)
	return f
}

// addConditions lets each condition say that it is advice, because a newer node can have codes that this build lacks.
func (all *findings) addConditions(node string, conditions []*pb.Condition) {
	for _, c := range conditions {
		f := all.add(c.GetCode(), cmp.Or(c.GetSubject(), node), c.GetMessage())
		if c.GetAdvice() {
			f.Severity = pb.Severity_SEVERITY_ADVICE
		}
	}
}

func (all *findings) addMembers(r *pb.StatusResponse) {
	self := r.GetNodeId()
	warning := MinorityWarning(r)
	all.addConditions(self, r.GetConditions()) // a removed node is missing from the member list
	if warning != "" {
		all.addMinority(self, warning)
	}

	unreachable := map[string]bool{}
	for _, m := range r.GetMembers() {
		id := m.GetMember().GetNodeId()
		if id == self {
			continue
		}
		if m.GetReachable() {
			all.addConditions(id, m.GetConditions())
			continue
		}

		message := "it did not respond to " + self + ": it is down or stalled, or the network is slow or partitioned"
		if warning == "" { // a replacement needs a quorum
			message += "; if it will not return, run " + shellquote.Stave("replace", id).Inline()
		}
		all.add(healthcode.Unreachable, id, message)
		unreachable[id] = true
	}

	// The others also notice that a member which is down makes no progress.
	*all = slices.DeleteFunc(*all, func(f *pb.Finding) bool {
		return unreachable[f.GetNodeId()] && f.GetCode() != healthcode.Unreachable
	})
}

// addMinority adds a warning to the node's own finding that it has no leader, or to a new one.
func (all *findings) addMinority(self, warning string) {
	for _, f := range *all {
		if f.GetCode() == healthcode.NoLeader {
			f.Message = warning + "; " + f.GetMessage()
			return
		}
	}
	all.add(healthcode.NoLeader, self, warning+"; "+healthcode.NoLeaderAction)
}

func (all *findings) addQuorum(r *pb.StatusResponse) {
	if MinorityWarning(r) != "" { // the view of a minority says nothing about the quorum
		return
	}

	voters, working := countVoters(r)
	if !HasWorkingQuorum(r) {
		all.add(healthcode.NoLeader, "",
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
	all.add(healthcode.NoRedundancy, "", describeTolerance(r)+"; "+action)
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

// describeTolerance says how many voters work, and how many more can fail.
func describeTolerance(r *pb.StatusResponse) string {
	voters, working := countVoters(r)
	if !HasWorkingQuorum(r) {
		return fmt.Sprintf("%d of %s working, too few to accept writes", working, plural.Count(voters, "voter"))
	}
	return fmt.Sprintf("%d of %s working, tolerates %s", working, plural.Count(voters, "voter"),
		plural.Count(failureTolerance(r), "more failure"))
}

// addCounts adds the findings about the tablet servers and their buckets.
func (all *findings) addCounts(n *pb.StateCounts) {
	add := func(code string, count uint64, noun, rest string) {
		if count > 0 {
			all.add(code, "", plural.Count(count, noun)+" "+rest)
		}
	}

	const listUnderReplicated = "; run 'stave bucket list --under-replicated'"
	add(healthcode.LeaderlessBuckets, n.GetLeaderlessBuckets(), "bucket",
		"cannot be read or written; run 'stave bucket list --leaderless'")
	if count := n.GetBelowMinIsrBuckets(); count > 0 {
		message := plural.Count(count, "bucket") + " cannot be written, because too few replicas are in sync"
		f := all.add(healthcode.UnderReplicatedBuckets, "", message+listUnderReplicated)
		f.Severity = pb.Severity_SEVERITY_CRITICAL
	}
	add(healthcode.UnderReplicatedBuckets, n.GetUnderReplicatedBuckets(), "bucket",
		"with too few in-sync replicas"+listUnderReplicated)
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
