package server_test

import (
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

func TestAccess_RemovedMember(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{Size: 3, TLS: true})
		nodes := s.Sorted()
		id := nodes[2].Srv.ID
		ann := s.At(nodes[0], "ann")
		atLeader := s.At(nodes[0], id)
		atFollower := s.At(nodes[1], id)
		s.OK(atLeader.CreateDatabase("a"), atFollower.CreateDatabase("b"))
		testkit.Must(ann.Cluster.RemoveMember(s.Ctx(), &pb.RemoveMemberRequest{NodeId: id}))(t)
		join := &pb.AddMemberRequest{NodeId: id, RaftAddress: id + ":7001"}
		for _, removed := range []*testserver.Principal{atLeader, atFollower} {
			wantCode(t, removed.Grant("eve operator"), catalog.ErrAuthorization)
			_, err := removed.Cluster.AddMember(s.Ctx(), join)
			wantCode(t, err, catalog.ErrAuthorization)
		}

		// These are the calls that a joining node makes. They succeed once an operator has added
		// the node.
		testkit.Must(atLeader.Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t)
		testkit.Must(ann.Cluster.AddMember(s.Ctx(), join))(t)
		testkit.Must(atLeader.Cluster.AddMember(s.Ctx(), join))(t)
	})
}
