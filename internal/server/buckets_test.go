package server_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// bucketsOf lists the selected buckets in pages of the given size, and returns their names.
func bucketsOf(p *testserver.Principal, r *pb.ListBucketsRequest, limit uint64) string {
	p.T.Helper()
	var out []string
	for r.Limit, r.From = limit, ""; ; {
		stream, err := p.Servers.ListBuckets(p.Ctx(), r)
		for _, m := range all(p.T, stream, err) {
			for _, b := range m.GetBuckets() {
				out = append(out, fmt.Sprintf("%s/%s/%d", b.GetTable(), b.GetPartition(), b.GetBucket()))
			}
			r.From = m.GetNext()
		}
		if r.From == "" {
			return strings.Join(out, " ")
		}
	}
}

// An expired tablet server shows in the status and the bucket list, but the node stays ready.
func TestListBuckets(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		n := s.Nodes[0]
		ann := s.At(n, "ann")
		bob := s.At(n, "bob")
		s.OK(ann.CreateDatabase("a"), ann.CreateDatabase("b"), ann.Grant("bob reader b"))
		for id, ttl := range []int64{600_000, 10_000} {
			testkit.Must(ann.Servers.RegisterServer(s.Ctx(), &pb.RegisterServerRequest{
				ServerId: int32(id), DirectoryId: "d", Listeners: []string{"h:1"}, TtlMs: ttl,
			}))(t)
		}

		create := func(path, replication string, partitionKeys ...string) {
			buckets := int32(2)
			testkit.Must(ann.Catalog.CreateTable(s.Ctx(), &pb.CreateTableRequest{
				Table: path, Columns: []*pb.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
				PartitionKeys: partitionKeys, Buckets: &buckets, Properties: map[string]string{
					catalog.PropReplication: replication,
				},
			}))(t)
		}

		create("a.one", "1", "dt")
		create("b.two", "2")
		partitionsReq := &pb.CreatePartitionsRequest{Table: "a.one", Partitions: testserver.Dts("x", "y")}
		testkit.Must(ann.Catalog.CreatePartitions(s.Ctx(), partitionsReq))(t)
		time.Sleep(30 * time.Second) // virtual time: the lease of server 1 expires

		counts := testkit.Must(ann.Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t).GetCounts()
		if counts.LeaderlessBuckets != 2 || counts.UnderReplicatedBuckets != 2 || counts.BelowMinIsrBuckets != 2 ||
			counts.ExpiredServers != 1 {
			t.Errorf("counts = %v, want 2 buckets with each problem and 1 expired server", counts)
		}

		s.OK(n.Srv.Ready(s.Ctx()))
		const leaderless, two = "a.one/x/1 a.one/y/0", "b.two//0 b.two//1"
		for _, c := range []struct {
			caller *testserver.Principal
			req    *pb.ListBucketsRequest
			want   string
		}{
			{ann, &pb.ListBucketsRequest{}, "a.one/x/0 a.one/x/1 a.one/y/0 a.one/y/1 " + two},
			{ann, &pb.ListBucketsRequest{Leaderless: true}, leaderless},
			{ann, &pb.ListBucketsRequest{UnderReplicated: true}, two},
			{ann, &pb.ListBucketsRequest{Leaderless: true, UnderReplicated: true}, leaderless + " " + two},
			{ann, &pb.ListBucketsRequest{Database: "b"}, two},
			{ann, &pb.ListBucketsRequest{Table: "a.one", UnderReplicated: true}, ""},
			{bob, &pb.ListBucketsRequest{}, two},
			{bob, &pb.ListBucketsRequest{Table: "b.two"}, two},
		} {
			for _, limit := range []uint64{0, 1, 3} {
				if got := bucketsOf(c.caller, c.req, limit); got != c.want {
					t.Errorf("request {%v} returned %q, want %q", c.req, got, c.want)
				}
			}
		}

		for req, code := range map[*pb.ListBucketsRequest]catalog.Code{
			{Table: "a.one"}: catalog.ErrAuthorization, {Table: "a.missing"}: catalog.ErrAuthorization,
			{Database: "a"}: catalog.ErrAuthorization, {Table: "b.missing"}: catalog.ErrTableNotExist,
			{Database: "a", Table: "b.two"}: catalog.ErrInvalidArgument, {From: "b.two/1"}: catalog.ErrInvalidArgument,
			{From: "b.two//-1"}: catalog.ErrInvalidArgument, {From: "a.one/dt=x/1"}: catalog.ErrInvalidArgument,
			{From: "b.two/x/1"}: catalog.ErrInvalidArgument, {From: "two//1"}: catalog.ErrInvalidArgument,
			{Table: "b.two", From: "b.typo//1"}: catalog.ErrInvalidArgument,
		} {
			_, err := testkit.Must(bob.Servers.ListBuckets(s.Ctx(), req))(t).Recv()
			wantCode(t, err, code)
		}
	})
}

// During a failover, the bucket list does not count the failed server, even in tables whose stored
// ISRs are still full.
func TestListBuckets_DuringFailover(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := newFailoverNode(t)
		registerTablet(s, 1)
		list := func(r *pb.ListBucketsRequest) (out []*pb.Bucket) {
			stream, err := s.Placement.ListBuckets(s.Ctx(), r)
			for _, m := range all(t, stream, err) {
				out = append(out, m.GetBuckets()...)
			}
			return out
		}

		var unsettled, leaderless int
		buckets := list(&pb.ListBucketsRequest{})
		for _, b := range buckets {
			want := pb.BucketHealth_BUCKET_HEALTH_UNDER_REPLICATED
			if b.GetState().GetLeader() == 1 {
				want = pb.BucketHealth_BUCKET_HEALTH_LEADERLESS
				leaderless++
			}
			if b.GetHealth() != want || (b.GetCause() != "") != (b.GetState().GetLeader() == 1) {
				t.Fatalf("bucket = %v, want %s, and a cause only if it is leaderless", b, want)
			}
			if slices.Contains(b.GetState().GetIsr(), 1) {
				unsettled++
			}
		}

		if len(buckets) != failoverBuckets || unsettled < failoverTableBuckets || leaderless == 0 {
			t.Fatalf("listed %d buckets, of which %d are unsettled and %d are leaderless; want %d, including an unsettled table",
				len(buckets), unsettled, leaderless, failoverBuckets)
		}

		for r, want := range map[*pb.ListBucketsRequest]int{
			{Leaderless: true}:                        leaderless,
			{UnderReplicated: true}:                   failoverBuckets - leaderless,
			{Leaderless: true, UnderReplicated: true}: failoverBuckets,
		} {
			if got := len(list(r)); got != want {
				t.Errorf("request {%v} returned %d buckets, want %d", r, got, want)
			}
		}

		counts := func() *pb.StateCounts {
			return testkit.Must(s.Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t).GetCounts()
		}
		if n := counts(); n.GetFailingOverServers() != 1 {
			t.Errorf("counts during the failover = %v, want 1 failing server", n)
		}

		time.Sleep(time.Second) // virtual time: the failover completes
		if n := counts(); n.GetFailingOverServers() != 0 || n.GetLeaderlessBuckets() != 0 ||
			n.GetUnderReplicatedBuckets() != failoverBuckets {
			t.Errorf("counts after the failover = %v, want only %d under-replicated buckets", n, failoverBuckets)
		}
	})
}

// The summary of an assignment has the same health as the list of buckets, in a byte for each.
func TestListPartitions_SummarizeAssignment(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		ann := s.At(s.Nodes[0], "ann")
		for id, ttl := range []int64{600_000, 600_000, 600_000, 10_000} {
			testkit.Must(ann.Servers.RegisterServer(s.Ctx(), &pb.RegisterServerRequest{
				ServerId: int32(id), DirectoryId: "d", Listeners: []string{"h:1"}, TtlMs: ttl,
			}))(t)
		}
		s.OK(ann.CreateDatabase("d"))
		testkit.Must(ann.Catalog.CreateTable(s.Ctx(), &pb.CreateTableRequest{
			Table: "d.t", Columns: []*pb.NewColumn{{Name: "dt", Type: "STRING"}}, PartitionKeys: []string{"dt"},
			Buckets: new(int32(64)),
		}))(t)
		testkit.Must(ann.Catalog.CreatePartitions(s.Ctx(), &pb.CreatePartitionsRequest{
			Table: "d.t", Partitions: testserver.Dts("a"),
		}))(t)
		summary := func() *pb.Partition {
			req := &pb.ListPartitionsRequest{Table: "d.t", Compact: true, SummarizeAssignment: true}
			return all(t, testkit.Must(ann.Catalog.ListPartitions(s.Ctx(), req))(t), nil)[0].GetPartitions()[0]
		}

		if a := summary().GetAssignment(); a == nil || proto.Size(a) > 0 {
			t.Errorf("the assignment of a healthy partition is %v, want an empty message", a)
		}

		time.Sleep(20 * time.Second)
		var want []byte
		stream, err := ann.Servers.ListBuckets(s.Ctx(), &pb.ListBucketsRequest{})
		for _, b := range all(t, stream, err)[0].GetBuckets() {
			want = append(want, byte(b.GetHealth()))
		}
		if got := summary(); !slices.Equal(got.GetAssignment().GetHealth(), want) || proto.Size(got) > 2*len(want) {
			t.Errorf("the partition is %v, want little more than the health %v", got, want)
		}
	})
}
