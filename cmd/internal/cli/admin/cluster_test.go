package admin

import (
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/protocol/health"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// While a follower is down, the leader reports that it makes no progress. The verdict omits that condition.
func TestStatusVerdict_HasOnlyFindings(t *testing.T) {
	stalled := []*pb.Condition{{Code: healthcode.SlowNode, Message: "follower n3 is behind", Subject: "n3"}}
	voter := func(id string, isReachable bool) *pb.MemberStatus {
		return &pb.MemberStatus{
			Member:    &pb.Member{NodeId: id},
			Role:      pb.MemberRole_MEMBER_ROLE_VOTER,
			Reachable: &isReachable,
		}
	}
	status := &pb.StatusResponse{
		NodeId: "n1", Majority: new(true), Conditions: stalled,
		Members: []*pb.MemberStatus{voter("n1", true), voter("n2", true), voter("n3", false)},
	}
	status.Verdict = health.Evaluate(status)

	var text strings.Builder
	for _, grid := range statusVerdict(status) {
		testkit.NoError(t, grid.Write(&text))
	}

	isFinding := strings.Contains(status.GetVerdict().String(), healthcode.SlowNode)
	if isShown := strings.Contains(text.String(), healthcode.SlowNode); isShown != isFinding {
		t.Errorf("SLOW_NODE is a finding of the verdict: %t, but 'stave cluster status' prints\n%s", isFinding, &text)
	}
}
