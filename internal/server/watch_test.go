package server_test

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

type watchStream = grpc.ServerStreamingClient[pb.WatchResponse]

func openWatch(s *testserver.Node, r *pb.WatchRequest) (watchStream, *pb.WatchHello) {
	s.T.Helper()
	w := testkit.Must(s.Watch.Watch(s.T.Context(), r))(s.T)
	m, err := w.Recv()
	if err != nil {
		s.T.Fatalf("open watch: %v", err)
	}
	if m.GetHello() == nil {
		s.T.Fatalf("the first message is %v, want a hello", m)
	}
	return w, m.GetHello()
}

// keys reads a watch up to its final bookmark, and returns the changed keys and the last revision.
func keys(t *testing.T, w watchStream) (keys []string, last uint64) {
	t.Helper()
	for {
		m, err := w.Recv()
		if errors.Is(err, io.EOF) {
			return keys, last
		}
		if err != nil {
			t.Fatal(err)
		}

		switch {
		case m.GetBatch() != nil:
			if m.GetBatch().GetRevision() <= last {
				t.Errorf("revision %d follows revision %d, want increasing revisions", m.GetBatch().GetRevision(), last)
			}
			last = m.GetBatch().GetRevision()
			for _, c := range m.GetBatch().GetChanges() {
				if k := c.GetAfter().GetKeyValue(); k != nil {
					keys = append(keys, k.GetKey())
				}
			}
		case m.GetBookmark() != nil:
			last = max(last, m.GetBookmark().GetRevision())
		case m.GetSnapshot() != nil:
			for _, o := range m.GetSnapshot().GetRows() {
				if k := o.GetKeyValue(); k != nil {
					keys = append(keys, "state:"+k.GetKey())
				}
			}
		}
	}
}

// A watch delivers every change after its start revision exactly once. It can be resumed on any
// node, from any revision that it has reported.
func TestWatch_Resume(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		nodes := testserver.Start(t, testserver.Options{Size: 3}).Nodes
		var revs []uint64
		for i := range 6 {
			revs = append(revs, nodes[i%3].Put(fmt.Sprintf("k%d", i)))
		}

		for _, n := range nodes {
			for from := range 5 {
				w, _ := openWatch(n, &pb.WatchRequest{FromRevision: &revs[from], UntilRevision: &revs[5]})
				got, last := keys(t, w)
				var want []string
				for i := from + 1; i < 6; i++ {
					want = append(want, fmt.Sprintf("k%d", i))
				}
				if d := cmp.Diff(want, got); d != "" || last != revs[5] {
					t.Errorf("watch on %s from revision %d: diff = %s; last revision = %d, want %d", n.ID,
						revs[from], d, last, revs[5])
				}
			}

			w, _ := openWatch(n, &pb.WatchRequest{FromRevision: &revs[5], UntilRevision: &revs[5]})
			if got, last := keys(t, w); len(got) != 0 || last != revs[5] {
				t.Errorf("%s: got events %v up to revision %d, want none", n.ID, got, last)
			}
		}
	})
}

// If a watch has no start revision, it starts at the current state. A watch that starts from a
// future revision waits for that revision.
func TestWatch_Starts(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		first := s.Put("before")
		until := first + 3
		now, _ := openWatch(s, &pb.WatchRequest{
			UntilRevision: &until, Filter: &pb.WatchFilter{Kinds: []pb.ObjectKind{pb.ObjectKind_OBJECT_KIND_KEY_VALUE}},
		})

		future := first + 2
		later, _ := openWatch(s, &pb.WatchRequest{FromRevision: &future, UntilRevision: &until})
		whole, _ := openWatch(s, &pb.WatchRequest{Snapshot: true, UntilRevision: &until})
		for i := range 3 {
			if got := s.Put(fmt.Sprintf("k%d", i)); got != first+uint64(i)+1 {
				t.Fatalf("put #%d: revision = %d, want %d", i, got, first+uint64(i)+1)
			}
		}

		for _, tt := range []struct {
			name string
			w    watchStream
			want string
		}{{"now", now, "k0 k1 k2"}, {"future", later, "k2"}, {"snapshot", whole, "state:before k0 k1 k2"}} {
			got, last := keys(t, tt.w)
			if strings.Join(got, " ") != tt.want || last != until {
				t.Errorf("%s: got %v up to revision %d, want %s up to revision %d", tt.name, got, last, tt.want, until)
			}
		}
	})
}

// An update is marked as UPDATED. It includes the previous row only if the client requested
// previous rows.
func TestWatch_BeforeValuesAndFilters(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		from := s.Put("a/1")
		s.OrdersTable(4)
		s.Put("a/1")
		s.Put("b/1")
		testkit.Must(s.KV.Delete(s.Ctx(), &pb.DeleteRequest{Key: "a/1"}))(t)
		until := testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts("x"),
		}))(t).GetResult().GetRevision()

		for _, tt := range []struct {
			name   string
			filter *pb.WatchFilter
			before bool
			want   string
		}{
			{"keys", &pb.WatchFilter{KeyPrefix: "a/"}, false, "UPDATED kv=a/1 before=false; DELETED kv=a/1 before=true"},
			{"before", &pb.WatchFilter{KeyPrefix: "a/"}, true, "UPDATED kv=a/1 before=true; DELETED kv=a/1 before=true"},
			{
				"table", &pb.WatchFilter{Table: "shop.orders"}, false,
				"CREATED table before=false; CREATED partition=x/4 before=false",
			},
			{"database", &pb.WatchFilter{
				Database: "shop", Kinds: []pb.ObjectKind{pb.ObjectKind_OBJECT_KIND_DATABASE},
			}, false, "CREATED database before=false"},
		} {
			w, _ := openWatch(s, &pb.WatchRequest{
				FromRevision: &from, UntilRevision: &until, Filter: tt.filter, BeforeValues: tt.before,
			})
			var got []string
			for _, m := range all(t, w, nil) {
				for _, c := range m.GetBatch().GetChanges() {
					got = append(got, describe(c))
				}
			}
			if d := cmp.Diff(tt.want, strings.Join(got, "; ")); d != "" {
				t.Errorf("%s: %s", tt.name, d)
			}
		}

		_, err := testkit.Must(s.Watch.Watch(s.Ctx(), &pb.WatchRequest{
			Filter: &pb.WatchFilter{Database: "a", KeyPrefix: "b"},
		}))(t).Recv()
		wantCode(t, err, catalog.ErrInvalidArgument)
	})
}

func describe(c *pb.Change) string {
	o := c.GetAfter()
	if o == nil {
		o = c.GetBefore()
	}

	what := "?"
	switch {
	case o.GetKeyValue() != nil:
		what = "kv=" + o.GetKeyValue().GetKey()
	case o.GetTable() != nil:
		what = "table"
	case o.GetDatabase() != nil:
		what = "database"
	case o.GetPartition() != nil:
		what = fmt.Sprintf("partition=%s/%d", o.GetPartition().GetName(), o.GetPartition().GetBucketCount())
	}

	return fmt.Sprintf("%s %s before=%v", strings.TrimPrefix(c.GetType().String(), "CHANGE_TYPE_"), what,
		c.GetBefore() != nil)
}

// A large event arrives in fragments that can be reassembled into the whole event.
func TestWatch_Fragments(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		s.OrdersTable(4)
		from := s.Put("k")
		var names []string
		for i := range 4000 {
			names = append(names, fmt.Sprintf("p%04d-%s", i, strings.Repeat("x", 60)))
		}

		until := testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts(names...),
		}))(t).GetResult().GetRevision()
		w, _ := openWatch(s, &pb.WatchRequest{FromRevision: &from, UntilRevision: &until})
		var whole *pb.EventBatch
		parts := 0
		for _, m := range all(t, w, nil) {
			b := m.GetBatch()
			if b == nil {
				continue
			}

			parts++
			if parts == 1 {
				whole = b
			} else if _, err := wire.JoinFragments(whole, b); err != nil {
				t.Fatal(err)
			}
			if n := proto.Size(m); n > 2*server.FragmentBytes {
				t.Errorf("fragment has %d bytes, want at most twice fragmentBytes", n)
			}
		}

		if parts < 3 || len(whole.GetChanges()) < 4000 || whole.GetMore() {
			t.Errorf("got %d fragments with %d changes and More = %v, "+
				"want a complete event of 4000 changes in at least 3 fragments", parts, len(whole.GetChanges()), whole.GetMore())
		}
	})
}

// If a client does not read, its watch fails with BUSY and other watches are not delayed. The
// client can resume from the last revision that it received.
func TestWatch_SlowReader(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		from := s.Put("k")
		w, _ := openWatch(s, &pb.WatchRequest{FromRevision: &from})
		value := make([]byte, 100<<10)
		var until uint64
		for i := range 150 {
			until = testkit.Must(s.KV.Put(s.Ctx(), &pb.PutRequest{
				Key: fmt.Sprintf("k%d", i), Value: value,
			}))(t).GetResult().GetRevision()
		}

		time.Sleep(5 * time.Second)
		last := from
		var err error
		for err == nil {
			var m *pb.WatchResponse
			m, err = w.Recv()
			if err == nil {
				last = max(last, m.GetBatch().GetRevision())
			}
		}

		if err := wantCode(t, err, catalog.ErrBusy); strings.ContainsAny(err.Error(), "0123456789") {
			t.Errorf("error = %v, want a message that mentions no revision, because earlier events may not have been sent", err)
		}

		again, _ := openWatch(s, &pb.WatchRequest{FromRevision: &last, UntilRevision: &until})
		got, end := keys(t, again)
		if end != until || uint64(len(got)) != until-last {
			t.Errorf("watch resumed from revision %d returned %d keys up to revision %d, want %d keys up to revision %d", last,
				len(got), end, until-last, until)
		}
	})
}

// If a lagging watch requested grouping, it receives several messages combined into one. Grouping
// does not change the contents.
func TestWatch_Grouped(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		from := s.Put("k")
		var until uint64
		for i := range 1000 {
			until = s.Put(fmt.Sprintf("k%d", i))
		}

		var received [2][]*pb.WatchResponse
		var messages [2]int
		for i, grouped := range []bool{false, true} {
			w, _ := openWatch(s, &pb.WatchRequest{FromRevision: &from, UntilRevision: &until, Grouped: grouped})
			for {
				m, err := w.Recv()
				if errors.Is(err, io.EOF) {
					break
				} else if err != nil {
					t.Fatal(err)
				}
				more := m.GetMore()
				m.More = nil
				received[i] = append(append(received[i], m), more...)
				messages[i]++
			}
		}

		if d := cmp.Diff(received[0], received[1], protocmp.Transform()); d != "" {
			t.Errorf("the grouped watch differs: %s", d)
		}
		if messages[0] != 1001 || messages[1] > 20 {
			t.Errorf("got %d messages without grouping and %d with grouping, want 1001 and at most 20", messages[0], messages[1])
		}
	})
}
