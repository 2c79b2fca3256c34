package server_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/testing/protocmp"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// A list with many chunks is read from a single state, regardless of concurrent writes. Only one
// chunk contains the table.
func TestCatalog_ListPartitions_OneState(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		s.OrdersTable(64)
		var names []string
		for i := range 3 {
			var batch []string
			for j := range 900 {
				batch = append(batch, fmt.Sprintf("p%d%03d-%s", i, j, strings.Repeat("x", 60)))
			}
			testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
				Table: "shop.orders", Partitions: testserver.Dts(batch...),
			}))(t)
			names = append(names, batch...)
		}

		stream := testkit.Must(s.Catalog.ListPartitions(s.Ctx(), &pb.ListPartitionsRequest{Table: "shop.orders"}))(t)
		first := testkit.Must(stream.Recv())(t)
		for i := range 5 {
			testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
				Table: "shop.orders", Partitions: testserver.Dts(fmt.Sprintf("zz%d", i)),
			}))(t)
		}

		testkit.Must(s.Catalog.RescaleTable(s.Ctx(), &pb.RescaleTableRequest{Table: "shop.orders", Buckets: 128}))(t)
		chunks := append([]*pb.ListPartitionsResponse{first}, all(t, stream, nil)...)
		if len(chunks) < 4 {
			t.Errorf("got %d chunks, want at least 4", len(chunks))
		}

		var got []string
		for i, c := range chunks {
			if d := cmp.Diff(first.GetHeader(), c.GetHeader(), protocmp.Transform()); d != "" {
				t.Fatalf("chunk %d has a different header: %s", i, d)
			}
			if (c.GetTable() != nil) != (i == 0) {
				t.Errorf("chunk %d has table %v, want the table only in the first chunk", i, c.GetTable())
			}
			for _, p := range c.GetPartitions() {
				got = append(got, p.GetName())
			}
		}

		if first.GetTable().GetBucketCount() != 64 {
			t.Errorf("the listed table has %d buckets, want 64", first.GetTable().GetBucketCount())
		}
		if d := cmp.Diff(names, got); d != "" {
			t.Errorf("listed partitions differ: %s", d)
		}
	})
}

// The response to a write must fit in gRPC's default limit of 4 MiB. Otherwise, the client could
// not distinguish a successful write from a rejected one.
func TestCreatePartitions_LargeResponse(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		testkit.Must(s.Placement.RegisterServer(s.Ctx(), &pb.RegisterServerRequest{
			ServerId: 1, DirectoryId: "d", Listeners: []string{"h:1"}, TtlMs: 60_000,
		}))(t)

		s.OrdersTable(4096)
		r := &pb.CreatePartitionsRequest{Table: "shop.orders", IfNotExists: true}
		for i := range 100 {
			one := testserver.Dts(fmt.Sprint(i))
			testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{Table: r.Table, Partitions: one}))(t)
			r.Partitions = append(r.Partitions, one...)
		}

		r.Partitions = append(r.Partitions, testserver.Dts("new")...)
		got := testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), r, grpc.MaxCallRecvMsgSize(4<<20)))(t)
		if !got.GetResult().GetChanged() || len(got.GetPartitions()) == 0 {
			t.Errorf("response has result %v and %d partitions, want a change and at least one partition", got.GetResult(),
				len(got.GetPartitions()))
		}
	})
}

// The test lists partitions while other goroutines rescale the table and create partitions. Some
// partitions were imported without a bucket count. Each list must come from a single state, in
// which every partition created after epoch 0 has the bucket count of its epoch.
func TestListPartitions_ConsistentDuringRescale(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		legacy := []*pb.ImportPartition{
			{TableId: 5, PartitionId: 20, Name: "l1", Legacy: true}, {TableId: 5, PartitionId: 21, Name: "l2", Legacy: true},
		}
		testkit.Must(s.Catalog.Import(s.Ctx(), &pb.ImportRequest{
			Import: &pb.ImportID{Incarnation: &pb.Incarnation{Number: 7, Random: 9}, Revision: 42}, Last: true,
			Databases: []*pb.Database{{Name: "shop"}}, Partitions: legacy,
			Tables: []*pb.ImportTable{{Table: wire.TableToProto(&catalog.Table{
				ID: 5, Path: "shop.orders", NextColumn: 2, Buckets: 5, CreateTime: 5, UpdateTime: 6,
				Schemas: []catalog.Schema{
					{ID: 1, Columns: []catalog.Column{
						{ID: 0, Name: "a", Type: "INT NOT NULL"}, {ID: 1, Name: "dt", Type: "STRING NOT NULL"},
					}},
				},
				PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
				History: []catalog.LayoutEntry{{Buckets: 5, Revision: 3, UpdateTime: 5}},
			})}},
		}))(t)

		const writers, rounds = 4, 20
		done := make(chan struct{})
		var wg, writing sync.WaitGroup
		for w := range writers {
			writing.Go(func() {
				for i := range rounds {
					n := int32(6 + w*rounds + i) // use a different bucket count for every rescale
					testkit.Must(s.Catalog.RescaleTable(s.Ctx(), &pb.RescaleTableRequest{Table: "shop.orders", Buckets: n}))(t)
					testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
						Table: "shop.orders", Partitions: testserver.Dts(fmt.Sprintf("p%d", n)),
					}))(t)
				}
			})
		}

		go func() { writing.Wait(); close(done) }()
		epochs := make([]map[uint64]bool, 3)
		for i := range epochs {
			epochs[i] = map[uint64]bool{}
			wg.Go(func() {
				for {
					epochs[i][listOnce(s, t)] = true
					select {
					case <-done:
						return
					default:
					}
				}
			})
		}

		wg.Wait()
		if e := listOnce(s, t); e != writers*rounds {
			t.Errorf("the last list has epoch %d, want %d", e, writers*rounds)
		}

		for i, seen := range epochs {
			if len(seen) < 2 {
				t.Errorf("reader %d saw only epochs %v, so it did not race with the rescales", i, seen)
			}
		}
	})
}

// listOnce checks one list and returns its epoch.
func listOnce(s *testserver.Node, t *testing.T) uint64 {
	t.Helper()
	var table *pb.Table
	counts := map[uint64]int32{} // by epoch
	legacy := 0
	stream, err := s.Catalog.ListPartitions(s.Ctx(), &pb.ListPartitionsRequest{Table: "shop.orders"})
	for _, m := range all(t, stream, err) {
		if m.GetTable() != nil {
			table = m.GetTable()
			for _, h := range table.GetHistory() {
				counts[h.GetEpoch()] = h.GetBucketCount()
			}
		}

		for _, p := range m.GetPartitions() {
			if want := counts[p.GetLayoutEpoch()]; p.BucketCount == nil || p.GetBucketCount() != want {
				t.Errorf("partition %s was created at epoch %d and listed at epoch %d: got %v, want %d buckets",
					p.GetName(), p.GetLayoutEpoch(),
					table.GetLayoutEpoch(), p.BucketCount, want)
			}
			if p.GetLegacy() {
				legacy++
			}
		}
	}

	if legacy != 2 || counts[table.GetLayoutEpoch()] != table.GetBucketCount() {
		t.Errorf("legacy partitions = %d, epoch = %d, buckets = %d; want 2 legacy partitions and a match with history %v",
			legacy, table.GetLayoutEpoch(),
			table.GetBucketCount(), counts)
	}
	return table.GetLayoutEpoch()
}
