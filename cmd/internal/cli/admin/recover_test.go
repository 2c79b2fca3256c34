package admin

import (
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// The recovery plan suggests a new cluster only as a last resort. It recovers from the member with
// the most up-to-date log, as defined by Raft's election rule.
func TestPlanRecovery(t *testing.T) {
	const voter, nonVoter = pb.MemberRole_MEMBER_ROLE_VOTER, pb.MemberRole_MEMBER_ROLE_NON_VOTER
	member := func(id string, role pb.MemberRole, log ...uint64) *pb.MemberStatus {
		m := &pb.MemberStatus{Member: &pb.Member{NodeId: id}, Role: role, Reachable: new(bool)}
		if len(log) == 2 {
			*m.Reachable = true
			m.LogTerm = &log[0]
			m.LogIndex = &log[1]
		}
		return m
	}

	full := member("b", voter, 2, 8)
	full.Conditions = []*pb.Condition{{Code: "NO_SPACE"}}

	for _, tt := range []struct {
		name    string
		leader  string
		members []*pb.MemberStatus
		best    string
		lost    bool
		want    string
	}{
		{"all healthy", "a", []*pb.MemberStatus{
			member("a", voter, 2, 9), member("b", voter, 2, 9),
		}, "", false, "nothing to recover"},
		{"one of three", "a", []*pb.MemberStatus{
			member("a", voter, 2, 9), member("b", voter, 2, 9), member("c", voter),
		}, "", false, "stave cluster remove c"},
		{
			"two of three", "",
			[]*pb.MemberStatus{member("a", voter), member("b", voter, 2, 9), member("c", voter)},
			"b", true,
			"If enough of a, c can be restarted",
		},
		{"half of four", "", []*pb.MemberStatus{
			member("a", voter), member("b", voter, 3, 5), member("c", voter, 2, 9), member("d", voter),
		}, "b", true, "a quorum requires 3"},
		{"the same term", "", []*pb.MemberStatus{
			member("a", voter, 3, 5), member("b", voter, 3, 6), member("c", voter), member("d", voter), member("e", voter),
		}, "b", true, "On the host of b"},
		{"non-voter has the longest log", "", []*pb.MemberStatus{
			member("a", voter, 3, 5), member("b", nonVoter, 3, 6), member("c", voter), member("d", voter),
		}, "b", true, "On the host of b"},
		{
			"no leader", "",
			[]*pb.MemberStatus{member("a", voter, 2, 9), member("b", voter, 2, 8), member("c", voter)},
			"a",
			false, "a quorum, but there is no leader",
		},
		{"one down and one full", "a", []*pb.MemberStatus{
			member("a", voter, 2, 9), full, member("c", voter),
		}, "a", false, "b cannot write to disk"},
		{"nobody", "", []*pb.MemberStatus{
			member("a", voter), member("b", voter), member("c", voter),
		}, "", true, "0 of 3 voters are reachable"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			p := planRecovery(&pb.StatusResponse{
				Header: &pb.ResponseHeader{Leader: &pb.LeaderHint{NodeId: tt.leader}}, Members: tt.members,
				Cluster: &pb.ClusterState{MemberSettings: &pb.MemberSettings{Voters: 3, RemoveAfterMs: 60_000}},
			})
			if text := strings.Join(p.Steps, "\n"); p.Best != tt.best || p.Lost != tt.lost ||
				!strings.Contains(text, tt.want) || strings.Contains(text, "--voters 3 --remove-after 1m0s") != (p.Best != "") {
				t.Errorf("unexpected recovery plan with Best = %q and Lost = %t:\n%s", p.Best, p.Lost, text)
			}
		})
	}
}
