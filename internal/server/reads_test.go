package server_test

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

func getRead(key string) *pb.Read {
	return &pb.Read{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: key}}}
}

// readOutcomes receives n outcomes and their response headers.
func readOutcomes(t *testing.T, s pb.Cluster_ReadsClient, n int) (out []*pb.ReadOutcome, headers []*pb.ResponseHeader) {
	t.Helper()
	for len(out) < n {
		m, err := s.Recv()
		if err != nil {
			t.Fatalf("the stream failed after %d of %d outcomes: %v", len(out), n, err)
		}
		for _, o := range m.GetOutcomes() {
			out = append(out, o)
			headers = append(headers, m.GetHeader())
		}
	}
	return out, headers
}

// On every node, each kind of read gets an outcome, and the outcomes arrive in order. A rejected
// read does not close the stream, and a batch sees all earlier writes.
func TestReads_Outcomes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		nodes := testserver.Start(t, testserver.Options{Size: 3}).Nodes
		buckets := int32(4)
		testkit.Must(nodes[0].Catalog.CreateDatabase(nodes[0].Ctx(), &pb.CreateDatabaseRequest{Name: "shop"}))(t)
		testkit.Must(nodes[0].Catalog.CreateTable(nodes[0].Ctx(), &pb.CreateTableRequest{
			Table: "shop.orders", Columns: []*pb.NewColumn{{Name: "id", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PartitionKeys: []string{"dt"}, BucketKeys: []string{"id"}, Buckets: &buckets,
		}))(t)

		testkit.Must(nodes[0].Catalog.CreatePartitions(nodes[0].Ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: testserver.Dts("a"),
		}))(t)

		reads := []*pb.Read{
			getRead("k"),
			{Read: &pb.Read_Database{Database: &pb.GetDatabaseRequest{Name: "shop"}}},
			{Read: &pb.Read_Table{Table: &pb.GetTableRequest{Table: "shop.orders"}}},
			{Read: &pb.Read_Partition{Partition: &pb.GetPartitionRequest{Table: "shop.orders", Name: "a"}}},
			{Read: &pb.Read_Layout{Layout: &pb.GetLayoutRequest{Table: "shop.orders", Names: []string{"a"}}}},
			getRead("none"),
			getRead(""),
			{},
			{Read: &pb.Read_Get{
				Get: &pb.GetRequest{Key: "k", Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST}},
			}},
			{Read: &pb.Read_Get{
				Get: &pb.GetRequest{Key: "k", Consistency: &pb.Consistency{Incarnation: &pb.Incarnation{Number: 1, Random: 1}}},
			}},
		}

		for i, s := range nodes {
			stream := testkit.Must(s.Cluster.Reads(s.Ctx()))(t)
			for round := range 5 {
				value := fmt.Sprintf("%d/%d", i, round)
				put := testkit.Must(nodes[round%3].KV.Put(s.Ctx(), &pb.PutRequest{Key: "k", Value: []byte(value)}))(t)
				if err := stream.Send(&pb.ReadsRequest{Reads: reads}); err != nil {
					t.Fatal(err)
				}

				got, headers := readOutcomes(t, stream, len(reads))
				if v := string(got[0].GetGet().GetKeyValue().GetValue()); v != value {
					t.Errorf("read on node %d returned %q, want the value just written, %q", i, v, value)
				}
				if d, p := got[1].GetDatabase().GetDatabase().GetName(),
					got[3].GetPartition().GetPartition().GetName(); d != "shop" || p != "a" {
					t.Errorf("database = %q, partition = %q, want shop and a", d, p)
				}

				if tb, l := got[2].GetTable().GetTable(), got[4].GetLayout(); tb.GetBucketCount() != 4 ||
					l.GetTable().GetTableId() != tb.GetTableId() || len(l.GetPartitions()) != 1 {
					t.Errorf("table = %v, layout = %v, want the same table with 4 buckets and 1 partition", tb, l)
				}

				for j, want := range []catalog.Code{
					catalog.ErrKeyNotExist, catalog.ErrInvalidArgument, catalog.ErrInvalidArgument, catalog.ErrInvalidArgument,
					catalog.ErrRestored,
				} {
					if c := catalog.Code(got[5+j].GetError().GetDetail().GetCode()); c != want {
						t.Errorf("outcome of read %d = %v, want %s", 5+j, got[5+j], want)
					}
				}

				for _, h := range headers {
					if h.GetRevision() != headers[0].GetRevision() || h.GetRevision() < put.GetResult().GetRevision() {
						t.Errorf("outcome revision = %d, want it equal to the first outcome's revision (%d) and at least the "+
							"write's revision (%d)",
							h.GetRevision(), headers[0].GetRevision(),
							put.GetResult().GetRevision())
					}
				}
			}

			if err := stream.CloseSend(); err != nil {
				t.Fatal(err)
			}
			if _, err := stream.Recv(); !errors.Is(err, io.EOF) {
				t.Errorf("the stream failed with %v", err)
			}
		}
	})
}

// Large read outcomes are split across messages that fit the client's receive limit. They arrive in
// order and come from a single state, even while the values are being changed.
func TestReads_LargeResponses(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		const size, n = 200 << 10, 40
		var reads []*pb.Read
		for i := range n {
			key := fmt.Sprintf("k%02d", i)
			testkit.Must(s.KV.Put(s.Ctx(), &pb.PutRequest{Key: key, Value: []byte(strings.Repeat("x", size))}))(t)
			reads = append(reads, getRead(key))
		}

		stream := testkit.Must(s.Cluster.Reads(s.Ctx()))(t)
		if err := stream.Send(&pb.ReadsRequest{Reads: reads}); err != nil {
			t.Fatal(err)
		}

		got, headers := readOutcomes(t, stream, n)
		for i, o := range got {
			row := o.GetGet().GetKeyValue()
			if row.GetKey() != fmt.Sprintf("k%02d", i) || len(row.GetValue()) != size ||
				headers[i].GetRevision() != headers[0].GetRevision() {
				t.Errorf("outcome %d has key %s and a %d-byte value at revision %d, want full values in order at one revision", i,
					row.GetKey(), len(row.GetValue()), headers[i].GetRevision())
			}
		}

		if err := stream.Send(&pb.ReadsRequest{Reads: make([]*pb.Read, server.MaxReadsPerMessage+1)}); err != nil {
			t.Fatal(err)
		}

		_, err := stream.Recv()
		wantCode(t, err, catalog.ErrTooLarge)
	})
}

// Without a leader, every read in a batch fails within two seconds, and the stream is closed so
// that the client switches to another node.
func TestReads_NoLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		cluster := testserver.Start(t, testserver.Options{Size: 3})
		leader, followers := testserver.LeaderOf(t, cluster.Nodes)
		stream := testkit.Must(leader.Cluster.Reads(leader.Ctx()))(t)
		for _, f := range followers {
			if err := f.Node.Close(); err != nil {
				t.Fatal(err)
			}
		}

		start := time.Now()
		if err := stream.Send(&pb.ReadsRequest{Reads: []*pb.Read{getRead("a"), getRead("b")}}); err != nil {
			t.Fatal(err)
		}

		got, _ := readOutcomes(t, stream, 2)
		for _, o := range got {
			if c := catalog.Code(o.GetError().GetDetail().GetCode()); c != catalog.ErrUnavailable {
				t.Errorf("outcome = %v, want ErrUnavailable", o)
			}
		}

		_, err := stream.Recv()
		wantCode(t, err, catalog.ErrUnavailable)
		if d := time.Since(start); d > 2*time.Second {
			t.Errorf("the reads failed after %s, want at most 2s", d)
		}
	})
}

func staleRead(key string, maxAgeMs uint64) *pb.Read {
	return &pb.Read{Read: &pb.Read_Get{Get: &pb.GetRequest{
		Key: key, Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE, MaxAgeMs: maxAgeMs},
	}}}
}

// A batch of stale reads needs no leader, reports its age, and applies each read's maximum age. A
// linearizable read in the batch is never served from the stale state.
func TestReads_Stale(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		cluster := testserver.Start(t, testserver.Options{Size: 3})
		leader, followers := testserver.LeaderOf(t, cluster.Nodes)
		s := followers[0]
		testkit.Must(s.KV.Put(s.Ctx(), &pb.PutRequest{Key: "k", Value: []byte("v")}))(t)
		if err := errors.Join(leader.Node.Close(), followers[1].Node.Close()); err != nil {
			t.Fatal(err)
		}

		time.Sleep(5 * time.Second)
		stream := testkit.Must(s.Cluster.Reads(s.Ctx()))(t)
		send := func(reads ...*pb.Read) ([]*pb.ReadOutcome, []*pb.ResponseHeader) {
			if err := stream.Send(&pb.ReadsRequest{Reads: reads}); err != nil {
				t.Fatal(err)
			}
			return readOutcomes(t, stream, len(reads))
		}

		unavailable := func(o *pb.ReadOutcome) bool {
			return catalog.Code(o.GetError().GetDetail().GetCode()) == catalog.ErrUnavailable
		}
		got, headers := send(staleRead("k", 0), staleRead("k", 1000), staleRead("k", 60_000))
		if string(got[0].GetGet().GetKeyValue().GetValue()) != "v" || !unavailable(got[1]) || got[2].GetGet() == nil {
			t.Errorf("outcomes = %v, want the value, UNAVAILABLE and the value", got)
		}
		if age := headers[0].GetAgeMs(); age < 4000 {
			t.Errorf("age = %d ms, want at least 4000", age)
		}

		if got, _ := send(staleRead("k", 0), getRead("k")); !unavailable(got[1]) {
			t.Errorf("outcome of a linearizable read without a leader = %v, want UNAVAILABLE", got[1])
		}
	})
}

// A node denies a stale read only after it has confirmed the denial with the leader.
func TestReads_StaleAfterGrant(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{Size: 3, TLS: true})
		nodes := s.Sorted()
		s.OK(s.At(nodes[0], "ann").Grant("ann operator"))
		i := slices.IndexFunc(nodes, func(n *testserver.Node) bool { return n.Node.Leads() })
		leader := nodes[i]
		followers := slices.Concat(nodes[:i], nodes[i+1:])
		ann := s.At(leader, "ann")
		bob := s.At(followers[0], "bob")
		s.OK(ann.CreateDatabase("shop"), ann.CreateDatabase("other"), ann.Grant("bob reader other"))
		stream := testkit.Must(bob.Cluster.Reads(s.Ctx()))(t)
		read := func() catalog.Code {
			if err := stream.Send(&pb.ReadsRequest{Reads: []*pb.Read{{Read: &pb.Read_Database{
				Database: &pb.GetDatabaseRequest{
					Name: "shop", Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE},
				},
			}}}}); err != nil {
				t.Fatal(err)
			}
			got, _ := readOutcomes(t, stream, 1)
			return catalog.Code(got[0].GetError().GetDetail().GetCode())
		}

		if code := read(); code != catalog.ErrAuthorization {
			t.Errorf("code before the grant = %s, want ErrAuthorization", code)
		}

		s.Net.Delay(leader.Srv.ID, followers[0].Srv.ID, 50*time.Millisecond)
		s.OK(ann.Grant("bob reader shop"))
		if code := read(); code != catalog.Done {
			t.Errorf("code after the grant = %s, want success", code)
		}

		s.OK(ann.Revoke("bob reader shop"))
		time.Sleep(time.Second)
		// Close the leader last, so that it cannot hand over its leadership.
		if err := errors.Join(followers[1].Node.Close(), leader.Node.Close()); err != nil {
			t.Fatal(err)
		}
		if code := read(); code != catalog.ErrUnavailable {
			t.Errorf("code of an unconfirmed denial = %s, want ErrUnavailable", code)
		}
	})
}

// The age of a batch is measured after the node has tried to confirm a denial. The other reads must
// not be served from the state that the node had before that attempt.
func TestReads_StaleAfterUnconfirmedDenial(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{Size: 3, TLS: true})
		nodes := s.Sorted()
		s.OK(s.At(nodes[0], "ann").Grant("ann operator"))
		i := slices.IndexFunc(nodes, func(n *testserver.Node) bool { return n.Node.Leads() })
		leader := nodes[i]
		follower := nodes[(i+1)%3]
		ann := s.At(leader, "ann")
		s.OK(ann.CreateDatabase("shop"), ann.Grant("bob reader shop"))
		// The timeout is less than a round trip.
		follower = s.Serve(server.Config{Node: follower.Node, RequestTimeout: 190 * time.Millisecond})
		time.Sleep(time.Second)
		s.Net.Delay(leader.Srv.ID, follower.Srv.ID, 100*time.Millisecond)
		s.Net.Delay(follower.Srv.ID, leader.Srv.ID, 100*time.Millisecond)
		stream := testkit.Must(s.At(follower, "bob").Cluster.Reads(s.Ctx()))(t)
		read := func(name string) *pb.Read {
			return &pb.Read{Read: &pb.Read_Database{Database: &pb.GetDatabaseRequest{
				Name: name, Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE},
			}}}
		}

		write := func() { // keeps the follower's state advancing
			for range 40 {
				s.OK(ann.Grant("bob reader shop"))
				time.Sleep(10 * time.Millisecond)
			}
		}

		write()
		before := follower.Node.State().Revision()
		if err := stream.Send(&pb.ReadsRequest{Reads: []*pb.Read{read("secret"), read("shop")}}); err != nil {
			t.Fatal(err)
		}

		write()
		got, headers := readOutcomes(t, stream, 2)
		if catalog.Code(got[0].GetError().GetDetail().GetCode()) != catalog.ErrUnavailable || got[1].GetDatabase() == nil {
			t.Fatalf("outcomes = %v, want UNAVAILABLE and the database", got)
		}
		if h := headers[0]; h.GetRevision() <= uint64(before) {
			t.Errorf("got revision %d with an age of %d ms, but the node had revision %d 190 ms earlier",
				h.GetRevision(), h.GetAgeMs(), before)
		}
	})
}

// If a client sends large read requests but does not read the responses, the node stops receiving
// from that client. Otherwise, a single stream could exhaust the node's memory.
func TestReads_Backpressure(t *testing.T) {
	testkit.Slow(t)
	conn := testserver.Start(t, testserver.Options{Loopback: true}).Nodes[0].Conn
	s := testkit.Must(pb.NewClusterClient(conn).Reads(t.Context()))(t)
	small := &pb.ReadsRequest{}
	for range server.MaxReadsPerMessage {
		small.Reads = append(small.Reads, &pb.Read{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: strings.Repeat("k", 900)}}})
	}

	for range 2 { // the responses to these commands fill the flow control window
		if err := s.Send(small); err != nil {
			t.Fatal(err)
		}
	}

	large := &pb.ReadsRequest{
		Reads: []*pb.Read{{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: strings.Repeat("k", 4<<20-100)}}}},
	}
	const most = 20
	sent := make(chan error, most)
	go func() {
		for range most {
			sent <- s.Send(large)
		}
	}()

	for n := range most {
		select {
		case err := <-sent:
			if err != nil {
				t.Fatal(err)
			}
		case <-time.After(2 * time.Second):
			return // the node has buffered n messages
		}
		if n == most-1 {
			t.Errorf("the node accepted %d messages of 4 MiB without applying backpressure", most)
		}
	}
}
