package server_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// The failover of a server that has a replica of all these buckets takes several steps.
const (
	failoverTables, failoverTableBuckets = 10, 1024
	failoverBuckets                      = failoverTables * failoverTableBuckets
)

// registerTablet registers a tablet server as if after an unclean shutdown.
func registerTablet(s *testserver.Node, id int32) *pb.Server {
	s.T.Helper()
	return testkit.Must(s.Placement.RegisterServer(s.Ctx(), &pb.RegisterServerRequest{
		ServerId: id, DirectoryId: "d", Listeners: []string{"h:1"}, TtlMs: 600_000,
	}))(s.T).GetServer()
}

// newFailoverNode opens a node with the tablet servers 0 to 2, and failoverBuckets buckets. The
// leader only proposes failover steps when virtual time advances.
func newFailoverNode(t *testing.T) *testserver.Node {
	t.Helper()
	s := testserver.NewNode(t, nil)
	for id := range int32(3) {
		registerTablet(s, id)
	}

	testkit.Must(s.Node.Propose(s.Ctx(), catalog.CreateDatabase{Name: "d"}))(t)
	for i := range failoverTables {
		testkit.Must(s.Node.Propose(s.Ctx(), catalog.CreateTable{
			Table: fmt.Sprint("d.t", i), Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}},
			Buckets: catalog.Some[int32](failoverTableBuckets), ReplicationFactor: 3,
		}))(t)
	}
	return s
}

// A server that registers again may have lost its data, so its feed must not report the leaderships
// of its previous incarnation. They are in the state during the failover, and in the history.
func TestFeed_RestartedServerDoesNotLeadUnsettledBuckets(t *testing.T) {
	for name, from := range map[string]*uint64{"snapshot": nil, "resumed before the registration": proto.Uint64(1)} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := newFailoverNode(t)
				v := registerTablet(s, 1)
				stream := testkit.Must(s.Placement.Feed(s.Ctx(), &pb.FeedRequest{
					ServerId: 1, Incarnation: v.GetIncarnation(), FromRevision: from,
				}))(t)
				led := map[catalog.BucketRef]bool{}
				hidden := 0
				for first := true; len(led) < failoverBuckets; first = false {
					m := nextStep(t, stream)
					for _, a := range m.GetActivations() {
						ref := wire.BucketRefFromProto(a.GetBucket())
						switch {
						case a.GetState().Leader == nil:
							hidden++
						case a.GetState().GetLeader() == 1:
							t.Fatalf("at revision %d, the feed names the restarted server as the leader of %s", m.GetRevision(), ref)
						default:
							led[ref] = true
						}
					}

					if m.GetSnapshot() != first {
						t.Fatalf("the message at revision %d has snapshot = %t, want %t", m.GetRevision(), !first, first)
					}
				}

				if hidden == 0 {
					t.Error("the feed started after the failover had replaced all leaders")
				}
			})
		})
	}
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

// addLargeTables makes a failover take dozens of steps, and a feed's snapshot exceed the flow control window.
func addLargeTables(t *testing.T, s *testserver.Node) {
	t.Helper()
	for i := range 20 {
		testkit.Must(s.Node.Propose(s.Ctx(), catalog.CreateTable{
			Table: fmt.Sprint("d.large", i), Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}},
			Buckets: catalog.Some[int32](4096), ReplicationFactor: 3,
		}))(t)
	}
}

func TestFeed_FailoverIgnoresFeedOfFailedServer(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := newFailoverNode(t)
		addLargeTables(t, s)
		openLaggingFeed(t, s, 1)

		registerTablet(s, 1) // replaces the frozen incarnation
		time.Sleep(500 * time.Millisecond)
		if s.Node.State().FailingOver() {
			t.Error("the failover waits for the feed of the failed server")
		}
	})
}

// openLaggingFeed opens a server's feed, and reads only the start of its snapshot.
func openLaggingFeed(t *testing.T, s *testserver.Node, id catalog.ServerID) pb.Placement_FeedClient {
	t.Helper()
	server, _ := s.Node.State().Server(id)
	stream := testkit.Must(s.Placement.Feed(s.Ctx(), &pb.FeedRequest{
		ServerId: int32(id), Incarnation: uint64(server.Incarnation),
	}))(t)
	nextStep(t, stream)
	return stream
}

func TestFeed_FailoverWaitsForLaggingFeed(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := newFailoverNode(t)
		addLargeTables(t, s)
		stream := openLaggingFeed(t, s, 0)

		registerTablet(s, 1)
		time.Sleep(500 * time.Millisecond)
		if !s.Node.State().FailingOver() {
			t.Fatal("the failover did not wait for the feed")
		}

		go func() {
			for {
				if _, err := stream.Recv(); err != nil {
					return
				}
			}
		}()
		time.Sleep(200 * time.Millisecond)
		if s.Node.State().FailingOver() {
			t.Error("the failover still waits, although the feed is being read")
		}
	})
}
