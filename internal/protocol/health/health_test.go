package health

import (
	"slices"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/base/healthcode"
)

// The bucket counts are incomplete during a failover, so the failover itself is a problem.
func TestHealth_FailoverIsAProblem(t *testing.T) {
	t.Parallel()
	status := oneNode()
	status.Counts = &pb.StateCounts{Servers: 3, FailingOverServers: 1}
	if got := Evaluate(status).GetFindings(); len(got) != 1 {
		t.Errorf("problems = %+v, want one for the failover", got)
	}
}

// The code is one that only a newer node has.
func TestHealth_OnlyProblemsDecideTheVerdict(t *testing.T) {
	t.Parallel()
	for _, isAdvice := range []bool{true, false} {
		status := oneNode()
		status.DataConditions = []*pb.Condition{{Code: "NEW", Advice: isAdvice}}

		verdict := Evaluate(status)
		if verdict.GetHealthy() != isAdvice || len(verdict.GetFindings()) != 1 {
			t.Errorf("with advice = %t, the verdict is %v", isAdvice, verdict)
		}
	}
}

func TestHealth_WorstFindingsAreFirst(t *testing.T) {
	t.Parallel()
	status := oneNode()
	status.Conditions = []*pb.Condition{{Code: healthcode.DiskLow, Advice: true}, {Code: healthcode.Config}}
	status.Counts = &pb.StateCounts{Servers: 3, UnderReplicatedBuckets: 2, BelowMinIsrBuckets: 1}

	var got []string
	for _, f := range Evaluate(status).GetFindings() {
		got = append(got, f.GetSeverity().String()+" "+f.GetCode())
	}
	want := []string{
		"SEVERITY_CRITICAL UNDER_REPLICATED_BUCKETS",
		"SEVERITY_PROBLEM CONFIG",
		"SEVERITY_PROBLEM UNDER_REPLICATED_BUCKETS",
		"SEVERITY_ADVICE DISK_LOW",
	}
	if !slices.Equal(got, want) {
		t.Errorf("findings = %q, want %q", got, want)
	}
}

func TestHealth_FindingNamesTheSlowFollower(t *testing.T) {
	t.Parallel()
	for isReachable, want := range map[bool]string{true: healthcode.SlowNode, false: healthcode.Unreachable} {
		status := oneNode()
		status.Conditions = []*pb.Condition{{Code: healthcode.SlowNode, Subject: "n2"}}
		status.Members = append(status.Members, &pb.MemberStatus{Member: &pb.Member{NodeId: "n2"}, Reachable: &isReachable})

		var got []string
		for _, f := range Evaluate(status).GetFindings() {
			if f.GetNodeId() != "" {
				got = append(got, f.GetNodeId()+" "+f.GetCode())
			}
		}
		if !slices.Equal(got, []string{"n2 " + want}) {
			t.Errorf("the findings about nodes are %q, want only %s for n2", got, want)
		}
	}
}

func TestCheckVerdict_RejectsStatusWithoutOne(t *testing.T) {
	t.Parallel()
	status := oneNode()
	if CheckVerdict(status) == nil {
		t.Error("a status without a verdict was accepted")
	}

	status.Verdict = Evaluate(status)
	if err := CheckVerdict(status); err != nil {
		t.Error(err)
	}
}

func oneNode() *pb.StatusResponse {
	member := &pb.MemberStatus{
		Member: &pb.Member{NodeId: "n1"}, Role: pb.MemberRole_MEMBER_ROLE_VOTER, Reachable: new(true),
	}
	return &pb.StatusResponse{NodeId: "n1", Members: []*pb.MemberStatus{member}}
}
