package server_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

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

func TestStatus_ReshardStalled(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		conditions := func() string {
			status := testkit.Must(s.Cluster.Status(s.Ctx(), &pb.StatusRequest{QueryMembers: true}))(t)
			return fmt.Sprint(status.GetDataConditions())
		}

		sources := startReshards(s)
		time.Sleep(59 * time.Second)
		if got := conditions(); strings.Contains(got, "RESHARD_STALLED") {
			t.Errorf("conditions after 59 s = %s, want no stalled reshard", got)
		}

		time.Sleep(2 * time.Second)
		want := "the reshard of table shop.users to 5 buckets makes no progress (no leader has reported for 2 buckets)"
		if got := conditions(); strings.Count(got, "RESHARD_STALLED") != 2 || !strings.Contains(got, want) {
			t.Errorf("conditions after 61 s = %s, want two stalled reshards, and %q", got, want)
		}

		endPhase(s, sources)
		if got := conditions(); strings.Contains(got, "RESHARD_STALLED") {
			t.Errorf("conditions after progress = %s, want no stalled reshard", got)
		}
	})
}
