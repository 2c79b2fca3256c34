package server_test

import (
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

func TestStatus_PlacementConditionsNameOnlyReadableTables(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		ann := s.At(s.Nodes[0], "ann")
		bob := s.At(s.Nodes[0], "bob")
		s.OK(ann.CreateDatabase("a"), ann.CreateDatabase("b"), ann.Grant("bob reader b"))
		register := func(id int32) {
			testkit.Must(ann.Servers.RegisterServer(s.Ctx(), &pb.RegisterServerRequest{
				ServerId: id, DirectoryId: "d", Listeners: []string{"h:1"}, TtlMs: 600_000,
			}))(t)
		}

		register(0)
		for _, path := range []string{"a.t", "b.t"} {
			testkit.Must(ann.Catalog.CreateTable(s.Ctx(), &pb.CreateTableRequest{
				Table: path, Columns: []*pb.NewColumn{{Name: "a", Type: "INT"}}, Buckets: new(int32(4)),
				Properties: map[string]string{"table.replication.factor": "1"},
			}))(t)
		}
		register(1)

		for caller, tables := range map[*testserver.Principal]string{ann: "(a.t, b.t)", bob: "(b.t, ...)"} {
			status := testkit.Must(caller.Cluster.Status(s.Ctx(), &pb.StatusRequest{QueryMembers: true}))(t)
			want := "the replicas of 2 tables " + tables + " are spread unevenly over the tablet servers; " +
				"run 'stave rebalance apply'"
			if got := status.GetDataConditions(); len(got) != 2 || got[0].GetMessage() != want {
				t.Errorf("conditions = %v, want two, starting with %q", got, want)
			}
		}
	})
}
