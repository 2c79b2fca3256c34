package health

import (
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// The bucket counts are incomplete during a failover, so the failover itself is a problem.
func TestHealth_FailoverIsAProblem(t *testing.T) {
	t.Parallel()
	status := oneNode()
	status.Counts = &pb.StateCounts{Servers: 3, FailingOverServers: 1}
	if got := Evaluate(status).Problems; len(got) != 1 {
		t.Errorf("problems = %+v, want one for the failover", got)
	}
}

// The code is one that only a newer node has.
func TestHealth_OnlyProblemsDecideTheVerdict(t *testing.T) {
	t.Parallel()
	for _, isAdvice := range []bool{true, false} {
		status := oneNode()
		status.DataConditions = []*pb.Condition{{Code: "NEW", Advice: isAdvice}}

		report := Evaluate(status)
		hasAdvice := len(report.Advice) == 1
		if report.Healthy != isAdvice || hasAdvice != isAdvice {
			t.Errorf("with advice = %t, the report is %+v", isAdvice, report)
		}
	}
}

func oneNode() *pb.StatusResponse {
	member := &pb.MemberStatus{
		Member: &pb.Member{NodeId: "n1"}, Role: pb.MemberRole_MEMBER_ROLE_VOTER, Reachable: new(true),
	}
	return &pb.StatusResponse{NodeId: "n1", Members: []*pb.MemberStatus{member}}
}
