package server_test

import (
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
	"github.com/stavedb/stave/routing"
)

// A layout contains the requested partitions that exist, and the servers that lead their buckets.
func TestCatalog_GetLayout(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		reg := testkit.Must(s.Placement.RegisterServer(s.Ctx(), &pb.RegisterServerRequest{
			ServerId: 7, DirectoryId: "d7", Listeners: []string{"h7:9123"}, TtlMs: 60_000,
		}))(t)
		if !reg.GetServer().GetLive() {
			t.Fatalf("registration returned %v, want a live server", reg)
		}

		s.OrdersTable(2)
		made := testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts("a", "b"),
		}))(t)
		l := testkit.Must(s.Catalog.GetLayout(s.Ctx(), &pb.GetLayoutRequest{
			Table: "shop.orders", Names: []string{"a", "nothing"}, PartitionIds: []uint64{
				made.GetPartitions()[1].GetPartitionId(), 999,
			},
		}))(t)
		if len(l.GetPartitions()) != 2 || l.GetPartitions()[0].GetBucketCount() != 2 {
			t.Errorf("partitions = %v, want 2 partitions, the first with 2 buckets", l.GetPartitions())
		}
		if len(l.GetServers()) != 1 || l.GetServers()[0].GetServerId() != 7 {
			t.Errorf("servers = %v, want leader 7", l.GetServers())
		}

		inc := reg.GetServer().GetIncarnation()
		for _, tt := range []struct {
			lease *pb.Lease
			lost  bool
		}{{&pb.Lease{ServerId: 7, Incarnation: inc}, false}, {&pb.Lease{ServerId: 7, Incarnation: inc + 1}, true}, {
			&pb.Lease{ServerId: 8, Incarnation: inc}, true,
		}} {
			ka := testkit.Must(s.Placement.KeepAlive(s.Ctx(), &pb.KeepAliveRequest{Leases: []*pb.Lease{tt.lease}}))(t)
			if (len(ka.GetLost()) == 1) != tt.lost {
				t.Errorf("KeepAlive(%v) reported lost leases %v, want lost = %v", tt.lease, ka.GetLost(), tt.lost)
			}
		}

		create := &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts("c"), Assignment: []*pb.BucketReplicas{{Servers: []int32{7}}},
		}
		_, alone := s.Catalog.CreatePartitions(s.Ctx(), create)
		_, nested := s.KV.Txn(s.Ctx(), &pb.TxnRequest{CreatePartitions: create})
		for _, err := range []error{alone, nested} {
			stale, ok := wantCode(t, err, catalog.ErrStaleMetadata).(*routing.StaleError)
			if !ok || stale.Count != 2 || stale.Table != "shop.orders" {
				t.Errorf("stale metadata error = %+v, want the layout of shop.orders with 2 buckets", stale)
			}
		}
	})
}

func TestCatalog_EnsureLayout(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newBackfillNode(t)
		ensure := func(names ...string) (*pb.GetLayoutResponse, error) {
			return s.Catalog.EnsureLayout(s.Ctx(), &pb.EnsureLayoutRequest{Table: "shop.orders", Names: names})
		}

		first := testkit.Must(ensure("a", "dt=b", "b", "a"))(t)
		if len(first.GetPartitions()) != 2 || len(first.GetServers()) != 3 {
			t.Fatalf("got %d partitions and %d servers, want 2 and 3", len(first.GetPartitions()), len(first.GetServers()))
		}

		before := s.Node.State().Revision()
		testkit.Must(ensure("b", "a"))(t)
		for _, invalid := range []string{"", "x$y", "__reserved", "other=1"} {
			_, err := ensure("valid", invalid)
			wantCode(t, err, catalog.ErrPartitionSpecInvalid)
		}
		_, err := s.Catalog.EnsureLayout(s.Ctx(), &pb.EnsureLayoutRequest{
			Table: "shop.orders", TableId: new(uint64(77)), Names: []string{"valid"},
		})
		wantCode(t, err, catalog.ErrTableNotExist)
		if after := s.Node.State().Revision(); after != before {
			t.Errorf("existing and invalid partitions changed the revision from %d to %d", before, after)
		}
	})
}
