package server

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
			out, headers = append(out, o), append(headers, m.GetHeader())
		}
	}
	return out, headers
}

// On every node, each kind of read gets an outcome, and the outcomes arrive in order. A rejected
// read does not close the stream, and a batch sees all earlier writes.
func TestReads_Outcomes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		nodes := newCluster(t, 3, nil)
		buckets := int32(4)
		must(nodes[0].catalog.CreateDatabase(nodes[0].ctx(), &pb.CreateDatabaseRequest{Name: "shop"}))(t)
		must(nodes[0].catalog.CreateTable(nodes[0].ctx(), &pb.CreateTableRequest{
			Table: "shop.orders", Columns: []*pb.NewColumn{{Name: "id", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PartitionKeys: []string{"dt"}, BucketKeys: []string{"id"}, Buckets: &buckets,
		}))(t)
		must(nodes[0].catalog.CreatePartitions(nodes[0].ctx(), &pb.CreatePartitionsRequest{
			Table: "shop.orders", Partitions: dts("a"),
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
			stream := must(s.cluster.Reads(s.ctx()))(t)
			for round := range 5 {
				value := fmt.Sprintf("%d/%d", i, round)
				put := must(nodes[round%3].kv.Put(s.ctx(), &pb.PutRequest{Key: "k", Value: []byte(value)}))(t)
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
		s := newCluster(t, 1, nil)[0]
		const size, n = 200 << 10, 40
		var reads []*pb.Read
		for i := range n {
			key := fmt.Sprintf("k%02d", i)
			must(s.kv.Put(s.ctx(), &pb.PutRequest{Key: key, Value: []byte(strings.Repeat("x", size))}))(t)
			reads = append(reads, getRead(key))
		}
		stream := must(s.cluster.Reads(s.ctx()))(t)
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
		if err := stream.Send(&pb.ReadsRequest{Reads: make([]*pb.Read, maxReadsPerMessage+1)}); err != nil {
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
		leader, followers := leaderOf(t, newCluster(t, 3, nil))
		stream := must(leader.cluster.Reads(leader.ctx()))(t)
		for _, f := range followers {
			if err := f.node.Close(); err != nil {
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
		leader, followers := leaderOf(t, newCluster(t, 3, nil))
		s := followers[0]
		must(s.kv.Put(s.ctx(), &pb.PutRequest{Key: "k", Value: []byte("v")}))(t)
		if err := errors.Join(leader.node.Close(), followers[1].node.Close()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		stream := must(s.cluster.Reads(s.ctx()))(t)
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
		s := newTLSCluster(t, 3)
		nodes := s.sorted()
		s.ok(s.at(nodes[0], "ann").grant("ann operator"))
		i := slices.IndexFunc(nodes, func(n *tlsNode) bool { return n.node.Leads() })
		leader, followers := nodes[i], slices.Concat(nodes[:i], nodes[i+1:])
		ann, bob := s.at(leader, "ann"), s.at(followers[0], "bob")
		s.ok(ann.createDatabase("shop"), ann.createDatabase("other"), ann.grant("bob reader other"))
		stream := must(bob.cluster.Reads(s.ctx()))(t)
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
		s.net.Delay(leader.srv.id, followers[0].srv.id, 50*time.Millisecond)
		s.ok(ann.grant("bob reader shop"))
		if code := read(); code != catalog.Done {
			t.Errorf("code after the grant = %s, want success", code)
		}
		s.ok(ann.revoke("bob reader shop"))
		time.Sleep(time.Second)
		// Close the leader last, so that it cannot hand over its leadership.
		if err := errors.Join(followers[1].node.Close(), leader.node.Close()); err != nil {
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
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 3)
		nodes := s.sorted()
		s.ok(s.at(nodes[0], "ann").grant("ann operator"))
		i := slices.IndexFunc(nodes, func(n *tlsNode) bool { return n.node.Leads() })
		leader, follower := nodes[i], nodes[(i+1)%3]
		ann := s.at(leader, "ann")
		s.ok(ann.createDatabase("shop"), ann.grant("bob reader shop"))
		follower = s.serve(Config{Node: follower.node, RequestTimeout: 190 * time.Millisecond}) // less than a round trip
		time.Sleep(time.Second)
		s.net.Delay(leader.srv.id, follower.srv.id, 100*time.Millisecond)
		s.net.Delay(follower.srv.id, leader.srv.id, 100*time.Millisecond)
		stream := must(s.at(follower, "bob").cluster.Reads(s.ctx()))(t)
		read := func(name string) *pb.Read {
			return &pb.Read{Read: &pb.Read_Database{Database: &pb.GetDatabaseRequest{
				Name: name, Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE},
			}}}
		}
		write := func() { // keeps the follower's state advancing
			for range 40 {
				s.ok(ann.grant("bob reader shop"))
				time.Sleep(10 * time.Millisecond)
			}
		}
		write()
		before := follower.node.State().Revision()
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
