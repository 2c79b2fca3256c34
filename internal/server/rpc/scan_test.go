package rpc_test

import (
	"strconv"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// wantSlot checks that none of the calls completes while all slots are taken, and that one slot is
// enough for all of them.
func wantSlot(t *testing.T, slots chan struct{}, calls map[string]func() error) {
	t.Helper()
	for range cap(slots) {
		slots <- struct{}{}
	}

	done := make(chan string, len(calls))
	for name, call := range calls {
		go func() {
			if err := call(); err != nil {
				t.Errorf("%s: %v", name, err)
			}
			done <- name
		}()
	}

	synctest.Wait()
	if len(done) > 0 {
		name := <-done
		t.Errorf("%s completed without a slot", name)
		done <- name
	}

	<-slots
	for range calls {
		<-done
	}

	for range cap(slots) - 1 {
		<-slots
	}
}

// receiveAfter skips n messages of a stream and receives the next one.
func receiveAfter[M any](n int) func(grpc.ServerStreamingClient[M], error) error {
	return func(stream grpc.ServerStreamingClient[M], err error) error {
		for i := 0; i <= n && err == nil; i++ {
			_, err = stream.Recv()
		}
		return err
	}
}

func createPartitions(s *testserver.Node, n int) (names []string) {
	s.T.Helper()
	for i := range n {
		names = append(names, strconv.Itoa(i))
	}
	r := &pb.CreatePartitionsRequest{Table: "shop.orders", Partitions: testserver.Dts(names...)}
	testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), r))(s.T)
	return names
}

func TestScan_WaitsForSlot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		s.OrdersTable(1)
		from := s.Put("k")
		names := createPartitions(s, server.FreeWork)
		watch := func(r *pb.WatchRequest) func() error {
			return func() error { return receiveAfter[pb.WatchResponse](1)(s.Watch.Watch(s.Ctx(), r)) }
		}

		wantSlot(t, s.Srv.API.StreamSlots(), map[string]func() error{
			"list":             func() error { return receiveAfter[pb.ListResponse](0)(s.KV.List(s.Ctx(), &pb.ListRequest{})) },
			"snapshot":         watch(&pb.WatchRequest{Snapshot: true}),
			"private encoding": watch(&pb.WatchRequest{FromRevision: &from, BeforeValues: true}),
			"filter":           watch(&pb.WatchRequest{FromRevision: &from, Filter: &pb.WatchFilter{Database: "shop"}}),
		})

		wantSlot(t, s.Srv.API.ReadSlots(), map[string]func() error{"layout": func() error {
			_, err := s.Catalog.GetLayout(s.Ctx(), &pb.GetLayoutRequest{Table: "shop.orders", Names: names})
			return err
		}})
	})
}

// Feeds, reads and watches that keep up do not wait behind lists.
func TestScan_OtherCallsDoNotWait(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		s.OrdersTable(1)
		names := createPartitions(s, server.FreeWork)
		slots := s.Srv.API.StreamSlots()
		for range cap(slots) {
			slots <- struct{}{}
		}

		request := &pb.WatchRequest{BeforeValues: true, Filter: &pb.WatchFilter{KeyPrefix: "k"}}
		watch := testkit.Must(s.Watch.Watch(s.Ctx(), request))(t)
		testkit.Must(watch.Recv())(t)
		for range server.FreeWork / 8 { // twice the free work, because converting a row counts as 16
			s.Put("k")
			for testkit.Must(watch.Recv())(t).GetBatch() == nil { // skip bookmarks
			}
			synctest.Wait()
		}

		testkit.Must(s.Catalog.GetLayout(s.Ctx(), &pb.GetLayoutRequest{Table: "shop.orders", Names: names}))(t)
		server := testkit.Must(s.Placement.RegisterServer(s.Ctx(), &pb.RegisterServerRequest{
			DirectoryId: "d", Listeners: []string{"h:1"}, TtlMs: 10_000,
		}))(t).GetServer()
		feedStream := testkit.Must(s.Placement.Feed(s.Ctx(), &pb.FeedRequest{Incarnation: server.GetIncarnation()}))(t)
		testkit.Must(feedStream.Recv())(t)
		for range cap(slots) {
			<-slots
		}
	})
}

// A call holds no slot while it waits for its reader, for events or for requests, or after it has
// failed.
func TestScan_ReleasesSlot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		s.OrdersTable(1)
		s.Fill(10)
		unread := s.DialFixed()
		none := &pb.WatchFilter{KeyPrefix: "none"}
		testkit.Must(pb.NewKVClient(unread).List(s.Ctx(), &pb.ListRequest{}))(t)
		testkit.Must(pb.NewWatchClient(unread).Watch(s.Ctx(), &pb.WatchRequest{Snapshot: true}))(t)
		testkit.Must(testkit.Must(s.Watch.Watch(s.Ctx(), &pb.WatchRequest{Snapshot: true, Filter: none}))(t).Recv())(t)
		testkit.Must(s.Catalog.ListTables(s.Ctx(), &pb.ListTablesRequest{Database: "missing"}))(t)
		layout := &pb.GetLayoutRequest{Table: "shop.orders", Names: createPartitions(s, server.FreeWork)}
		reads := testkit.Must(s.Cluster.Reads(s.Ctx()))(t)
		if err := reads.Send(&pb.ReadsRequest{Reads: []*pb.Read{{Read: &pb.Read_Layout{Layout: layout}}}}); err != nil {
			t.Fatal(err)
		}

		testkit.Must(reads.Recv())(t)
		synctest.Wait()
		if s.Srv.API.Scans() > 0 {
			t.Errorf("%d slots are held, want none", s.Srv.API.Scans())
		}
	})
}
