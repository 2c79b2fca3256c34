package server_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// advisedTable always has advice, because its count is below its range.
func advisedTable(path string) catalog.CreateTable {
	return catalog.CreateTable{
		Table: path, Columns: []catalog.NewColumn{{Name: "p", Type: "STRING"}}, PartitionKeys: []string{"p"},
		Buckets: catalog.Some[int32](1),
		Properties: []catalog.Property{
			{Key: catalog.PropMinBuckets, Value: "2"}, {Key: catalog.PropTargetSize, Value: "1MiB"},
		},
	}
}

func TestSizeAdvice_DoesNotDependOnUnreadableTables(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		ann := s.At(s.Nodes[0], "ann")
		s.OK(ann.CreateDatabase("a"), ann.CreateDatabase("b"), ann.Grant("bob reader b"))
		for i := range 20 {
			testkit.Must(s.Nodes[0].Node.Propose(s.Ctx(), advisedTable(fmt.Sprint("a.t", i))))(t)
		}
		testkit.Must(s.Nodes[0].Node.Propose(s.Ctx(), advisedTable("b.t")))(t)

		bob := s.At(s.Nodes[0], "bob")
		status := testkit.Must(bob.Cluster.Status(s.Ctx(), &pb.StatusRequest{QueryMembers: true}))(t)
		if got := status.GetDataConditions(); len(got) != 1 || !strings.HasPrefix(got[0].GetMessage(), "b.t needs") {
			t.Errorf("conditions = %v, want the advice for b.t", got)
		}
	})
}

// createLargeTable creates d.t with enough partitions that a scan needs a turn.
func createLargeTable(t *testing.T, leader *testserver.Node) {
	partitions := catalog.CreatePartitions{Table: "d.t"}
	for i := range 3000 {
		partitions.Specs = append(partitions.Specs, catalog.PartitionSpec{{Key: "p", Value: fmt.Sprint(i)}})
	}
	for _, cmd := range []catalog.Command{catalog.CreateDatabase{Name: "d"}, advisedTable("d.t"), partitions} {
		testkit.Must(leader.Node.Propose(t.Context(), cmd))(t)
	}
}

// followerOfSilentLeader returns a node that still has a leader, but gets no responses from it.
func followerOfSilentLeader(t *testing.T) *testserver.Node {
	s := testserver.Start(t, testserver.Options{Size: 3})
	leader := s.Nodes[slices.IndexFunc(s.Nodes, func(n *testserver.Node) bool { return n.Node.Leads() })]
	follower := s.Nodes[slices.IndexFunc(s.Nodes, func(n *testserver.Node) bool { return n != leader })]

	createLargeTable(t, leader)
	time.Sleep(time.Second)

	s.Net.Delay(follower.ID, leader.ID, time.Minute)
	return follower
}

func staleConsistency() *pb.Consistency {
	return &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE}
}

func listSizedPartition(ctx context.Context, n *testserver.Node) error {
	list, err := pb.NewCatalogClient(n.Conn).ListPartitions(ctx, &pb.ListPartitionsRequest{
		Consistency: staleConsistency(), Table: "d.t", Filter: map[string]string{"p": "0"}, Sizes: true,
	})
	if err != nil {
		return err
	}
	_, err = list.Recv()
	return err
}

func TestSizes_SilentLeaderDoesNotFailReads(t *testing.T) {
	for name, read := range map[string]func(context.Context, *testserver.Node) error{
		"list": listSizedPartition,
		"status": func(ctx context.Context, n *testserver.Node) error {
			req := &pb.StatusRequest{Consistency: staleConsistency(), QueryMembers: true}
			_, err := pb.NewClusterClient(n.Conn).Status(ctx, req)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				follower := followerOfSilentLeader(t)
				ctx, cancel := context.WithTimeout(t.Context(), 800*time.Millisecond)
				defer cancel()
				testkit.NoError(t, read(ctx, follower))
			})
		})
	}
}

func TestSizes_WaitForTheLeaderHoldsNoTurn(t *testing.T) {
	for name, read := range map[string]func(context.Context, *testserver.Node) error{
		"list": listSizedPartition,
		"table": func(ctx context.Context, n *testserver.Node) error {
			req := &pb.GetTableSizeRequest{Consistency: staleConsistency(), Table: "d.t"}
			_, err := pb.NewCatalogClient(n.Conn).GetTableSize(ctx, req)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				follower := followerOfSilentLeader(t)
				done := make(chan error)
				go func() { done <- read(t.Context(), follower) }()

				time.Sleep(100 * time.Millisecond)
				synctest.Wait()
				if turns := follower.Srv.API.Scans(); turns != 0 {
					t.Errorf("the waiting call holds %d turns, want none", turns)
				}
				<-done
			})
		})
	}
}

func TestGetTableSize_ServesALargeTable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{})
		n := s.Nodes[0]
		createLargeTable(t, n)
		size := testkit.Must(pb.NewCatalogClient(n.Conn).GetTableSize(s.Ctx(), &pb.GetTableSizeRequest{Table: "d.t"}))(t)
		if size.GetDecision() == "" {
			t.Errorf("size = %v, want a decision", size)
		}
	})
}
