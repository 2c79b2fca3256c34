package server_test

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testlayout"
	"github.com/stavedb/stave/internal/testing/testserver"
)

var copyingServer = &pb.RegisterServerRequest{
	ServerId: 1, DirectoryId: "d", Listeners: []string{"h:1"}, TtlMs: 600_000, Copies: true,
}

func TestReshard_Permissions(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		n := s.Nodes[0]
		ann := s.At(n, "ann")
		s.OK(ann.Grant("reader reader"), ann.Grant("writer writer"), ann.Grant("admin admin a"), ann.Grant("other admin b"),
			ann.Grant("tablet tablet"))

		for _, c := range []struct {
			request any
			allowed []string
		}{
			{&pb.ReshardTableRequest{Table: "a.t", Buckets: 5}, []string{"admin"}},
			{&pb.ReshardTableRequest{Table: "a.t", Cancel: true}, []string{"admin"}},
			{&pb.CreatePartitionsRequest{Table: "a.t", Buckets: 5}, []string{"admin"}},
			{&pb.ReportCopiesRequest{ServerId: 1}, []string{"tablet"}},
			{&pb.GetSuccessorRequest{}, []string{"tablet"}},
		} {
			for _, name := range []string{"reader", "writer", "admin", "other", "tablet"} {
				_, err := n.Srv.Handlers.AuthorizeAt(n.Node.State(), &server.Caller{Name: name}, c.request)
				if want := slices.Contains(c.allowed, name); (err == nil) != want {
					t.Errorf("%T by %s returned %v, want allowed = %v", c.request, name, err, want)
				}
			}
		}

		bob := s.At(n, "bob")
		s.OK(ann.Grant("bob writer"))
		for buckets, want := range map[int32]catalog.Code{0: catalog.ErrTableNotExist, 5: catalog.ErrAuthorization} {
			create := &pb.CreatePartitionsRequest{Table: "a.t", Partitions: testserver.Dts("p"), Buckets: buckets}
			_, err := bob.KV.Txn(s.Ctx(), &pb.TxnRequest{CreatePartitions: create})
			wantCode(t, err, want)
		}
	})
}

// startReshards reshards the table shop.users and partition p of shop.orders from 2 to 5 buckets.
// It returns the sources.
func startReshards(s *testserver.Node) []catalog.ObjectRef {
	t := s.T
	testkit.Must(s.Placement.RegisterServer(s.Ctx(), copyingServer))(t)
	orders := s.OrdersTable(2)
	testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
		Table: "shop.orders", Partitions: testserver.Dts("p"),
	}))(t)
	users := testkit.Must(s.Catalog.CreateTable(s.Ctx(), &pb.CreateTableRequest{
		Table: "shop.users", Columns: []*pb.NewColumn{{Name: "a", Type: "INT"}}, Buckets: new(int32(2)),
	}))(t).GetTable()

	testkit.Must(s.Catalog.ReshardTable(s.Ctx(), &pb.ReshardTableRequest{Table: "shop.users", Buckets: 5}))(t)
	testkit.Must(s.Catalog.ReshardTable(s.Ctx(), &pb.ReshardTableRequest{
		Table: "shop.orders", Partition: map[string]string{"dt": "p"}, Buckets: 5,
	}))(t)
	return []catalog.ObjectRef{
		{Table: catalog.TableID(users.GetTableId())},
		{Table: catalog.TableID(orders.GetTableId()), Partition: catalog.Some[catalog.PartitionID](0)},
	}
}

func endPhase(s *testserver.Node, sources []catalog.ObjectRef) {
	for _, source := range sources {
		for _, cmd := range testlayout.CopyReports(s.Node.State(), source) {
			request := testkit.Must(wire.RequestFromCommand(cmd))(s.T)
			testkit.Must(s.Placement.ReportCopies(s.Ctx(), request.(*pb.ReportCopiesRequest)))(s.T)
		}
	}
}

// watched returns the tables, partitions and drop records that a watch delivers up to the current revision. It omits
// the updates of rows that it has listed.
func watched(s *testserver.Node, r *pb.WatchRequest) (rows []string) {
	add := func(prefix string, o *pb.Object) {
		switch {
		case o.GetTable() != nil:
			rows = append(rows, fmt.Sprint(prefix, "table ", o.GetTable().GetTableId()))
		case o.GetPartition() != nil:
			rows = append(rows, fmt.Sprint(prefix, "partition ", o.GetPartition().GetPartitionId()))
		case o.GetDropped() != nil:
			rows = append(rows, prefix+"drop record")
		}
	}

	r.UntilRevision = new(uint64(s.Node.State().Revision()))
	w, _ := openWatch(s, r)
	for {
		m, err := w.Recv()
		if errors.Is(err, io.EOF) {
			return rows
		}
		if err != nil {
			s.T.Fatal(err)
		}

		for _, o := range m.GetSnapshot().GetRows() {
			add("", o)
		}
		for _, c := range m.GetBatch().GetChanges() {
			if c.GetType() == pb.ChangeType_CHANGE_TYPE_CREATED {
				add("+", c.GetAfter())
			}
			if c.GetType() == pb.ChangeType_CHANGE_TYPE_DELETED {
				add("-", c.GetBefore())
			}
		}
	}
}

func wantRows(t *testing.T, what string, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("%s = %q, want %q", what, got, want)
	}
}

func TestReshard_SuccessorIsInvisible(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		startReshards(s)
		const tableID, partitionID = 2, 1
		testkit.Must(s.Placement.GetSuccessor(s.Ctx(), &pb.GetSuccessorRequest{ServerId: 1, TableId: tableID}))(t)
		testkit.Must(s.Placement.GetSuccessor(s.Ctx(), &pb.GetSuccessorRequest{
			ServerId: 1, PartitionId: new(uint64(partitionID)),
		}))(t)
		_, err := s.Placement.GetSuccessor(s.Ctx(), &pb.GetSuccessorRequest{ServerId: 1, TableId: 1})
		wantCode(t, err, catalog.ErrUnknownTableOrBucket)

		_, err = s.Catalog.GetTable(s.Ctx(), &pb.GetTableRequest{TableId: new(uint64(tableID))})
		wantCode(t, err, catalog.ErrTableNotExist)
		_, err = s.Catalog.GetLayout(s.Ctx(), &pb.GetLayoutRequest{TableId: new(uint64(tableID))})
		wantCode(t, err, catalog.ErrTableNotExist)
		_, err = s.Catalog.GetPartition(s.Ctx(), &pb.GetPartitionRequest{
			Table: "shop.orders", PartitionId: new(uint64(partitionID)),
		})
		wantCode(t, err, catalog.ErrPartitionNotExists)
		layout := testkit.Must(s.Catalog.GetLayout(s.Ctx(), &pb.GetLayoutRequest{
			Table: "shop.orders", PartitionIds: []uint64{partitionID},
		}))(t)
		if len(layout.GetPartitions()) > 0 {
			t.Errorf("the layout has %v, want no partition", layout.GetPartitions())
		}

		// Only a successor has an origin.
		tables, err := s.Catalog.ListTables(s.Ctx(), &pb.ListTablesRequest{Database: "shop"})
		listed := fmt.Sprint(all(t, tables, err))
		partitions, err := s.Catalog.ListPartitions(s.Ctx(), &pb.ListPartitionsRequest{Table: "shop.orders"})
		listed += fmt.Sprint(all(t, partitions, err))
		export, err := s.Catalog.Export(s.Ctx(), &pb.ExportRequest{})
		listed += fmt.Sprint(all(t, export, err))
		if strings.Contains(listed, "origin") {
			t.Errorf("the lists and the export have a successor: %s", listed)
		}

		for _, request := range []*pb.ListBucketsRequest{{}, {Database: "shop"}} {
			stream, err := s.Placement.ListBuckets(s.Ctx(), request)
			if buckets := all(t, stream, err)[0].GetBuckets(); len(buckets) != 4 {
				t.Errorf("request %v lists %d buckets, want the 4 of the sources", request, len(buckets))
			}
		}

		testkit.Must(s.Catalog.ReshardTable(s.Ctx(), &pb.ReshardTableRequest{Table: "shop.users", Cancel: true}))(t)
		wantRows(t, "snapshot", watched(s, &pb.WatchRequest{Snapshot: true}), "table 0", "partition 0", "table 1")
		wantRows(t, "events", watched(s, &pb.WatchRequest{FromRevision: new(uint64(1))}),
			"+table 0", "+partition 0", "+table 1")
	})
}

func TestReshard_CommitIsDropAndCreation(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		sources := startReshards(s)
		start := uint64(s.Node.State().Revision())
		endPhase(s, sources)
		endPhase(s, sources)

		for table, want := range map[string][]string{
			"shop.users":  {"+drop record", "-table 1", "+table 2"},
			"shop.orders": {"-partition 0", "+drop record", "+partition 1"},
		} {
			request := &pb.WatchRequest{FromRevision: &start, Filter: &pb.WatchFilter{Table: table}}
			wantRows(t, "events of "+table, watched(s, request), want...)
		}
	})
}

// The tablet role reads only the tables that its own servers have a replica of.
func TestGetHostedTable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		n := s.Nodes[0]
		ann := s.At(n, "ann")
		s.OK(ann.Grant("host tablet"), ann.Grant("idle tablet"), ann.Grant("reader reader"))

		testkit.Must(s.At(n, "host").Servers.RegisterServer(s.Ctx(), copyingServer))(t)
		testkit.Must(ann.Catalog.CreateDatabase(s.Ctx(), &pb.CreateDatabaseRequest{Name: "shop"}))(t)
		testkit.Must(ann.Catalog.CreateTable(s.Ctx(), &pb.CreateTableRequest{
			Table: "shop.users", Columns: []*pb.NewColumn{{Name: "a", Type: "INT"}},
		}))(t)
		testkit.Must(s.At(n, "idle").Servers.RegisterServer(s.Ctx(), &pb.RegisterServerRequest{
			ServerId: 2, DirectoryId: "e", Listeners: []string{"h:2"}, TtlMs: 600_000,
		}))(t)

		table, _ := n.Node.State().Table("shop.users")
		creation := syscmd.CreationOf(table, nil)
		for name, c := range map[string]struct {
			caller   string
			server   int32
			bucket   catalog.BucketID
			creation uint64
			want     catalog.Code
		}{
			"its replica":      {"host", 1, 0, creation, catalog.Done},
			"no replica":       {"idle", 2, 0, creation, catalog.ErrUnknownTableOrBucket},
			"no such server":   {"idle", 3, 0, creation, catalog.ErrUnknownTableOrBucket},
			"no such bucket":   {"host", 1, 1, creation, catalog.ErrUnknownTableOrBucket},
			"a reused ID":      {"host", 1, 0, creation + 1, catalog.ErrUnknownTableOrBucket},
			"another's server": {"idle", 1, 0, creation, catalog.ErrAuthorization},
			"another role":     {"reader", 1, 0, creation, catalog.ErrAuthorization},
		} {
			bucket := wire.BucketRefToProto(catalog.BucketRef{Table: table.ID, Bucket: c.bucket})
			request := &pb.GetHostedTableRequest{ServerId: c.server, Bucket: bucket, Creation: c.creation}
			r, err := s.At(n, c.caller).Servers.GetHostedTable(s.Ctx(), request)

			t.Log(name)
			if c.want != catalog.Done {
				wantCode(t, err, c.want)
			} else if len(r.GetTable().GetSchemas()) == 0 {
				t.Errorf("the response is %v, %v, want the table", r, err)
			}
		}
	})
}
