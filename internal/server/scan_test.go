package server

import (
	"strconv"
	"testing"
	"testing/synctest"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// Scans wait for a slot, but other calls do not.
func TestScan_WaitsForSlot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTestNode(t, nil)
		s.put("k")
		s.ordersTable(1)
		private := must(s.watch.Watch(s.ctx(), &pb.WatchRequest{BeforeValues: true}))(t)
		must(private.Recv())(t)
		for range cap(s.srv.scans) {
			s.srv.scans <- struct{}{}
		}
		shared := newMuxClient(s.ctx(), t, s.watch)
		shared.start(1, &pb.WatchRequest{})
		var names []string
		for i := range largeEvent {
			names = append(names, strconv.Itoa(i))
		}
		must(
			s.catalog.CreatePartitions(s.ctx(), &pb.CreatePartitionsRequest{Table: "shop.orders", Partitions: dts(names...)}),
		)(
			t,
		)
		shared.event(1)

		list := must(s.kv.List(s.ctx(), &pb.ListRequest{}))(t)
		snapshot := must(s.watch.Watch(s.ctx(), &pb.WatchRequest{Snapshot: true}))(t)
		must(snapshot.Recv())(t) // the hello message
		scans := map[string]func() error{
			"list":     func() error { _, err := list.Recv(); return err },
			"snapshot": func() error { _, err := snapshot.Recv(); return err },
			"large event": func() error {
				for {
					if r, err := private.Recv(); err != nil || r.GetBatch() != nil {
						return err
					}
				}
			},
		}
		done := make(chan string, len(scans))
		for name, receive := range scans {
			go func() {
				if err := receive(); err != nil {
					t.Errorf("%s: %v", name, err)
				}
				done <- name
			}()
		}
		if synctest.Wait(); len(done) > 0 {
			t.Fatalf("the %s was sent without a slot", <-done)
		}
		<-s.srv.scans
		for range scans {
			<-done
		}
		for range cap(s.srv.scans) - 1 {
			<-s.srv.scans
		}
	})
}

// A stream holds no slot while it waits for its reader or for events, or after it has failed.
func TestScan_ReleasesSlot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTestNode(t, nil)
		s.fill(10)
		unread := s.dialFixed()
		must(pb.NewKVClient(unread).List(s.ctx(), &pb.ListRequest{}))(t)
		must(pb.NewWatchClient(unread).Watch(s.ctx(), &pb.WatchRequest{Snapshot: true}))(t)
		must(s.watch.Watch(s.ctx(), &pb.WatchRequest{Snapshot: true, Filter: &pb.WatchFilter{KeyPrefix: "none"}}))(t)
		must(s.catalog.ListTables(s.ctx(), &pb.ListTablesRequest{Database: "missing"}))(t)
		if synctest.Wait(); len(s.srv.scans) > 0 {
			t.Errorf("%d slots are held, want none", len(s.srv.scans))
		}
	})
}
