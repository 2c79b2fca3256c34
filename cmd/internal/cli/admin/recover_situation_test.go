package admin

import (
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// A new cluster is only suggested as a last resort.
func TestAssess(t *testing.T) {
	const voter, nonVoter = pb.MemberRole_MEMBER_ROLE_VOTER, pb.MemberRole_MEMBER_ROLE_NON_VOTER
	member := func(id string, role pb.MemberRole, reachable bool) *pb.MemberStatus {
		return &pb.MemberStatus{Member: &pb.Member{NodeId: id}, Role: role, Reachable: &reachable}
	}
	up := func(id string) *pb.MemberStatus { return member(id, voter, true) }
	down := func(id string) *pb.MemberStatus { return member(id, voter, false) }
	members := func(list ...*pb.MemberStatus) []*pb.MemberStatus { return list }

	full := up("b")
	full.Conditions = []*pb.Condition{{Code: "NO_SPACE"}}

	tests := []struct {
		name, leader string
		members      []*pb.MemberStatus
		cluster      *pb.ClusterState
		counts       *pb.StateCounts
		want         situation
		text         string
	}{
		{name: "healthy", leader: "a", members: members(up("a"), up("b")), want: hasQuorum, text: "nothing to recover"},
		{
			name: "one of three", leader: "a", members: members(up("a"), up("b"), down("c")),
			want: hasQuorum, text: "stave replace c",
		},
		{
			name: "two of three", members: members(down("a"), up("b"), down("c")),
			want: noQuorum, text: "If enough of a, c can be restarted",
		},
		{
			name: "half of four", members: members(down("a"), up("b"), up("c"), down("d")),
			want: noQuorum, text: "a quorum requires 3",
		},
		{
			name: "a non-voter", members: members(up("a"), member("b", nonVoter, true), down("c"), down("d")),
			want: noQuorum, text: "1 of 3 voters",
		},
		{
			name: "no leader", members: members(up("a"), up("b"), down("c")),
			want: noQuorum, text: "a quorum, but there is no leader",
		},
		{
			name: "one down and one full", leader: "a", members: members(up("a"), full, down("c")),
			want: noQuorum, text: "b cannot write to disk",
		},
		{
			name: "lost tablet servers", leader: "a", members: members(up("a")),
			counts: &pb.StateCounts{ExpiredServers: 2, LeaderlessBuckets: 4}, want: hasQuorum, text: "stave recover --lost",
		},
		{
			name: "new", leader: "a", members: members(up("a")),
			cluster: &pb.ClusterState{AwaitsRestore: true}, want: awaitsRestore,
		},
		{
			name: "rolled back", leader: "a", members: members(up("a")),
			cluster: &pb.ClusterState{Rollback: &pb.Rollback{}}, want: rolledBack,
		},
	}
	for _, tt := range tests {
		d := assess(&pb.StatusResponse{
			Header:  &pb.ResponseHeader{Leader: &pb.LeaderHint{NodeId: tt.leader}},
			Members: tt.members, Cluster: tt.cluster, Counts: tt.counts,
		}, "")

		text := strings.Join(d.lines, "\n")
		suggestsNewCluster := strings.Contains(text, "--await-restore")
		if d.situation != tt.want || !strings.Contains(text, tt.text) || suggestsNewCluster != (tt.want == noQuorum) {
			t.Errorf("%s: the situation is %s, want %s and %q:\n%s", tt.name, d.situation, tt.want, tt.text, text)
		}
	}
}
