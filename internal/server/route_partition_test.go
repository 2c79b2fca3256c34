package server_test

import (
	"fmt"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// Both Route and RoutePartition assign channels based on the partition's own bucket count. The
// expected channels follow from the Java string hashes of the names: 110119 for "old" and 108960
// for "new".
func TestCatalog_RoutePartition_ChannelsFollowThePartition(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		s.OrdersTable(4)
		r := &pb.RoutePartitionRequest{Table: "shop.orders", Name: "old", Channels: 3, Create: true}
		testkit.Must(s.Catalog.RoutePartition(s.Ctx(), r))(t)
		testkit.Must(s.Catalog.RescaleTable(s.Ctx(), &pb.RescaleTableRequest{Table: "shop.orders", Buckets: 6}))(t)
		before := s.Node.State().Revision()
		for _, tt := range []struct {
			name, partition string
			spec            map[string]string
			channels        int32
			want            []int32
		}{
			{"old", "old", nil, 3, []int32{1, 2, 0, 1}},
			{"", "old", map[string]string{"dt": "old"}, 2, []int32{0, 1, 0, 1}},
			{"dt=new", "new", nil, 3, []int32{0, 1, 2, 0, 1, 2}},
			{"new", "new", nil, 7, []int32{5, 6, 0, 1, 2, 3}},
		} {
			r.Name = tt.name
			r.Spec = tt.spec
			r.Channels = tt.channels
			got := testkit.Must(s.Catalog.RoutePartition(s.Ctx(), r))(t)
			if got.GetPartition() != tt.partition || int(got.GetBucketCount()) != len(tt.want) ||
				!slices.Equal(got.GetChannels(), tt.want) || got.GetLayoutEpoch() != 1 || got.PartitionId == nil {
				t.Errorf("RoutePartition(%v) = %v, want channels %v", r, got, tt.want)
			}

			rows := &pb.RouteRequest{Table: "shop.orders", Channels: tt.channels}
			for a := range 30 {
				rows.Rows = append(rows.Rows, fmt.Sprintf(`{"a":%d,"dt":%q}`, a, tt.partition))
			}

			for _, o := range testkit.Must(s.Catalog.Route(s.Ctx(), rows))(t).GetOutcomes() {
				if v := o.GetRoute(); v == nil || v.Channel == nil || v.GetChannel() != tt.want[v.GetBucket()] {
					t.Errorf("Route returned %v, want a channel from %v", o, tt.want)
				}
			}
		}

		if n := s.Node.State().Revision() - before; n != 1 {
			t.Errorf("the calls used %d commands, want 1 to create the new partition", n)
		}
	})
}

func TestCatalog_RoutePartition_Unpartitioned(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		s.OrdersTable(4)
		testkit.Must(s.Catalog.CreateTable(s.Ctx(), &pb.CreateTableRequest{
			Table: "shop.flat", Columns: []*pb.NewColumn{{Name: "a", Type: "INT"}}, Buckets: proto.Int32(4),
		}))(t)

		r := &pb.RoutePartitionRequest{Table: "shop.flat", Channels: 3, Create: true}
		got := testkit.Must(s.Catalog.RoutePartition(s.Ctx(), r))(t)
		if want := []int32{0, 1, 2, 0}; !slices.Equal(got.GetChannels(), want) || got.PartitionId != nil {
			t.Errorf("RoutePartition() = %v, want channels %v and no partition", got, want)
		}

		r.Name = "x"
		_, err := s.Catalog.RoutePartition(s.Ctx(), r)
		wantCode(t, err, catalog.ErrTableNotPartitioned)
	})
}

func TestCatalog_RoutePartition_RejectionsCreateNothing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		s.OrdersTable(4)
		testkit.Must(s.Cluster.SetLimits(s.Ctx(), &pb.SetLimitsRequest{Limits: &pb.Limits{Partitions: 1}}))(t)
		wantRejected := func(r *pb.RoutePartitionRequest, code catalog.Code) {
			t.Helper()
			r.Table = "shop.orders"
			_, err := s.Catalog.RoutePartition(s.Ctx(), r)
			wantCode(t, err, code)
		}

		wantRejected(&pb.RoutePartitionRequest{Name: "x"}, catalog.ErrPartitionNotExists)
		wantRejected(&pb.RoutePartitionRequest{Create: true}, catalog.ErrInvalidArgument)
		wantRejected(&pb.RoutePartitionRequest{Create: true, Name: "x", Channels: -1}, catalog.ErrInvalidArgument)
		wantRejected(&pb.RoutePartitionRequest{Create: true, Name: "x", TableId: proto.Uint64(9)}, catalog.ErrTableNotExist)
		wantRejected(&pb.RoutePartitionRequest{Create: true, Name: "x", Spec: map[string]string{"dt": "y"}},
			catalog.ErrInvalidArgument)
		for _, name := range []string{"x$y", "__x", "a b", "day=x"} {
			wantRejected(&pb.RoutePartitionRequest{Create: true, Name: name}, catalog.ErrPartitionSpecInvalid)
		}

		// The limit of one partition has not been used up.
		createZ := &pb.RoutePartitionRequest{Table: "shop.orders", Create: true, Name: "z"}
		testkit.Must(s.Catalog.RoutePartition(s.Ctx(), createZ))(t)
		wantRejected(&pb.RoutePartitionRequest{Create: true, Name: "x"}, catalog.ErrPartitionMaxNum)
	})
}
