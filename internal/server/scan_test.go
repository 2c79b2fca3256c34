package server

import (
	"strconv"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
)

func (s scanSlots) held() int { return len(s.feeds) + len(s.reads) + len(s.streams) }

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
	if synctest.Wait(); len(done) > 0 {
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

func (s *testNode) createPartitions(n int) (names []string) {
	s.t.Helper()
	for i := range n {
		names = append(names, strconv.Itoa(i))
	}
	r := &pb.CreatePartitionsRequest{Table: "shop.orders", Partitions: dts(names...)}
	must(s.catalog.CreatePartitions(s.ctx(), r))(s.t)
	return names
}

func TestScan_WaitsForSlot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTestNode(t, nil)
		s.ordersTable(1)
		from := s.put("k")
		names := s.createPartitions(freeWork)
		watch := func(r *pb.WatchRequest) func() error {
			return func() error { return receiveAfter[pb.WatchResponse](1)(s.watch.Watch(s.ctx(), r)) }
		}
		wantSlot(t, s.srv.scans.streams, map[string]func() error{
			"list":             func() error { return receiveAfter[pb.ListResponse](0)(s.kv.List(s.ctx(), &pb.ListRequest{})) },
			"snapshot":         watch(&pb.WatchRequest{Snapshot: true}),
			"private encoding": watch(&pb.WatchRequest{FromRevision: &from, BeforeValues: true}),
			"filter":           watch(&pb.WatchRequest{FromRevision: &from, Filter: &pb.WatchFilter{KeyPrefix: "none"}}),
		})
		wantSlot(t, s.srv.scans.reads, map[string]func() error{"layout": func() error {
			_, err := s.catalog.GetLayout(s.ctx(), &pb.GetLayoutRequest{Table: "shop.orders", Names: names})
			return err
		}})
	})
}

// Feeds, reads and watches that keep up do not wait behind lists.
func TestScan_OtherCallsDoNotWait(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTestNode(t, nil)
		s.ordersTable(1)
		names := s.createPartitions(freeWork)
		slots := s.srv.scans.streams
		for range cap(slots) {
			slots <- struct{}{}
		}
		c := newMuxClient(s.ctx(), t, s.watch)
		c.start(1, &pb.WatchRequest{BeforeValues: true, Filter: &pb.WatchFilter{KeyPrefix: "k"}})
		for range 2 * freeWork / convertWork {
			s.put("k")
			c.event(1)
			synctest.Wait()
		}
		must(s.catalog.GetLayout(s.ctx(), &pb.GetLayoutRequest{Table: "shop.orders", Names: names}))(t)
		server := must(s.placement.RegisterServer(s.ctx(), &pb.RegisterServerRequest{
			DirectoryId: "d", Listeners: []string{"h:1"}, TtlMs: 10_000,
		}))(t).GetServer()
		must(must(s.placement.Feed(s.ctx(), &pb.FeedRequest{Incarnation: server.GetIncarnation()}))(t).Recv())(t)
		for range cap(slots) {
			<-slots
		}
	})
}

// A call holds no slot while it waits for its reader, for events or for requests, or after it has
// failed.
func TestScan_ReleasesSlot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTestNode(t, nil)
		s.ordersTable(1)
		s.fill(10)
		unread, none := s.dialFixed(), &pb.WatchFilter{KeyPrefix: "none"}
		must(pb.NewKVClient(unread).List(s.ctx(), &pb.ListRequest{}))(t)
		must(pb.NewWatchClient(unread).Watch(s.ctx(), &pb.WatchRequest{Snapshot: true}))(t)
		must(must(s.watch.Watch(s.ctx(), &pb.WatchRequest{Snapshot: true, Filter: none}))(t).Recv())(t)
		must(s.catalog.ListTables(s.ctx(), &pb.ListTablesRequest{Database: "missing"}))(t)
		layout := &pb.GetLayoutRequest{Table: "shop.orders", Names: s.createPartitions(freeWork)}
		reads := must(s.cluster.Reads(s.ctx()))(t)
		if err := reads.Send(&pb.ReadsRequest{Reads: []*pb.Read{{Read: &pb.Read_Layout{Layout: layout}}}}); err != nil {
			t.Fatal(err)
		}
		must(reads.Recv())(t)
		if synctest.Wait(); s.srv.scans.held() > 0 {
			t.Errorf("%d slots are held, want none", s.srv.scans.held())
		}
	})
}

// A scan that sends nothing gives up its slot after each turn.
func TestScan_TakesTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Server{scans: scanSlots{reads: make(chan struct{}, 1)}}
		long, short := &call{server: s}, &call{server: s}
		if err := long.pace(t.Context(), freeWork); err != nil {
			t.Fatal(err)
		}
		served := make(chan error, 1)
		go func() {
			served <- short.startScan(t.Context())
			short.stopScan()
		}()
		synctest.Wait()
		for _, tt := range []struct{ work, served int }{{turnWork - 1, 0}, {1, 1}} {
			if err := long.pace(t.Context(), tt.work); err != nil || len(served) != tt.served {
				t.Errorf("pace(%d) = %v, and %d other scans ran; want %d", tt.work, err, len(served), tt.served)
			}
		}
		long.stopScan()
	})
}
