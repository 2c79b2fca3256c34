package stave

import (
	"context"
	"maps"
	"testing"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// fixedStatus is a cluster that always lists the same members.
type fixedStatus struct {
	pb.ClusterClient
	members []*pb.MemberStatus
}

func (f fixedStatus) Status(context.Context, *pb.StatusRequest, ...grpc.CallOption) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{Members: f.members}, nil
}

func TestJoin_SkipsMemberWithoutAddress(t *testing.T) {
	j := joiner{id: "n3", cluster: fixedStatus{members: []*pb.MemberStatus{
		{Member: &pb.Member{NodeId: "n1", RaftAddress: "n1:7601"}},
		{Member: &pb.Member{NodeId: "n2"}},
	}}}

	_, addrs, err := j.fetchMembers(t.Context())
	want := map[string]string{"n1": "n1:7601"}
	if err != nil || !maps.Equal(addrs, want) {
		t.Errorf("fetchMembers() = %v, %v; want %v", addrs, err, want)
	}
}
