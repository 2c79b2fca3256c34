package server_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/testing/protocmp"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
	"github.com/stavedb/stave/routing"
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

func TestCatalog_Lists(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		empty := all(t, testkit.Must(s.Catalog.ListDatabases(s.Ctx(), &pb.ListDatabasesRequest{}))(t), nil)
		if len(empty) != 1 || empty[0].GetHeader().GetRevision() == 0 {
			t.Errorf("empty list = %v, want one message with a header", empty)
		}

		s.OrdersTable(4)
		testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts("a", "b", "c", "d"),
		}))(t)

		tables := all(t, testkit.Must(s.Catalog.ListTables(s.Ctx(), &pb.ListTablesRequest{Database: "shop"}))(t), nil)
		if n := len(tables[0].GetTables()); n != 1 {
			t.Errorf("got %d tables, want 1", n)
		}

		for _, tt := range []struct {
			name string
			req  *pb.ListPartitionsRequest
			want string
		}{
			{"all", &pb.ListPartitionsRequest{}, "abcd"},
			{"from", &pb.ListPartitionsRequest{From: "b"}, "bcd"},
			{"limit", &pb.ListPartitionsRequest{Limit: 2}, "ab"},
			{"from and limit", &pb.ListPartitionsRequest{From: "c", Limit: 1}, "c"},
			{"filter", &pb.ListPartitionsRequest{Filter: map[string]string{"dt": "d"}}, "d"},
		} {
			tt.req.Table = "shop.orders"
			got := ""
			for _, m := range all(t, testkit.Must(s.Catalog.ListPartitions(s.Ctx(), tt.req))(t), nil) {
				for _, p := range m.GetPartitions() {
					got += p.GetName()
				}
			}
			if got != tt.want {
				t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
			}
		}

		for _, compact := range []bool{false, true} {
			req := &pb.ListPartitionsRequest{Table: "shop.orders", Compact: compact}
			for _, p := range all(t, testkit.Must(s.Catalog.ListPartitions(s.Ctx(), req))(t), nil)[0].GetPartitions() {
				if (len(p.GetSpec()) == 0) != compact || (p.BucketCount == nil) != compact || p.GetOwnBucketCount() != 4 {
					t.Errorf("with compact = %t, the partition has unexpected fields: %v", compact, p)
				}
			}
		}

		for _, k := range []string{"a/1", "a/2", "b/1"} {
			testkit.Must(s.KV.Put(s.Ctx(), &pb.PutRequest{Key: k, Value: []byte(k)}))(t)
		}

		rows := all(t, testkit.Must(s.KV.List(s.Ctx(), &pb.ListRequest{Prefix: "a/", KeysOnly: true}))(t), nil)[0].GetKeyValues()
		if len(rows) != 2 || rows[0].GetKey() != "a/1" || len(rows[0].GetValue()) != 0 {
			t.Errorf("keys = %v, want 2 keys without values, starting at a/1", rows)
		}
	})
}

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

// A cluster that imports another cluster's export produces an identical export.
func TestCatalog_ExportImport(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		a := testserver.NewNode(t, nil)
		a.OrdersTable(4)
		testkit.Must(a.Catalog.CreatePartitions(a.Ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts("a", "b"),
		}))(t)

		testkit.Must(a.KV.Put(a.Ctx(), &pb.PutRequest{Key: "k", Value: []byte("v")}))(t)
		testkit.Must(a.KV.AllocateIDs(a.Ctx(), &pb.AllocateIDsRequest{Counter: "n", Count: 5}))(t)
		rows := exported(t, a)
		b := testserver.NewNode(t, nil)
		batch := &pb.ImportRequest{}
		for _, r := range rows {
			wire.AddToImport(batch, r)
		}

		testkit.Must(b.Catalog.Import(b.Ctx(), &pb.ImportRequest{
			Import: batch.Import, Counters: batch.Counters, Databases: batch.Databases, Tables: batch.Tables,
		}))(t)

		_, err := b.Catalog.GetLayout(b.Ctx(), &pb.GetLayoutRequest{Table: "shop.orders"})
		wantCode(t, err, catalog.ErrTableImporting)
		batch.Skip = uint64(len(batch.Databases) + len(batch.Tables))
		batch.Last = true
		batch.Databases = nil
		batch.Tables = nil
		testkit.Must(b.Catalog.Import(b.Ctx(), batch))(t)
		again := exported(t, b)
		if d := cmp.Diff(texts(t, rows[1:]), texts(t, again[1:])); d != "" {
			t.Errorf("the importing cluster's export differs from the original: %s", d)
		}
	})
}

func exported(t *testing.T, s *testserver.Node) []*pb.ExportRow {
	t.Helper()
	var out []*pb.ExportRow
	for _, m := range all(t, testkit.Must(s.Catalog.Export(s.Ctx(), &pb.ExportRequest{}))(t), nil) {
		out = append(out, m.GetRows()...)
	}
	return out
}

func texts(t *testing.T, rows []*pb.ExportRow) []string {
	t.Helper()
	var out []string
	for _, r := range rows {
		var b strings.Builder
		if err := wire.WriteJSON(&b, r); err != nil {
			t.Fatal(err)
		}
		out = append(out, b.String())
	}
	return out
}

// The response to a write must fit in gRPC's default limit of 4 MiB. Otherwise, the client could
// not distinguish a successful write from a rejected one.
func TestCreatePartitions_LargeResponse(t *testing.T) {
	testkit.FullOnly(t)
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
