package server_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
	"github.com/stavedb/stave/raftnode"
)

// nextStep reads the feed until it receives a message that contains a change.
func nextStep(t *testing.T, stream grpc.ServerStreamingClient[pb.FeedResponse]) *pb.FeedResponse {
	t.Helper()
	for {
		m, err := stream.Recv()
		if err != nil {
			t.Fatalf("reading the feed failed: %v", err)
		}

		stopped := len(m.GetDrops()) + len(m.GetDeletions()) + len(m.GetRemoved())
		if m.GetSnapshot() || len(m.GetEpochs())+len(m.GetActivations())+stopped > 0 {
			return m
		}
	}
}

// A tablet server's feed reports the server's buckets and their bucket count, every rescale, and
// the replicas to delete. The feed is closed when the server's incarnation is replaced.
func TestFeed(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		ctx := timeout(t, time.Minute)
		register := func() uint64 {
			t.Helper()
			r, err := s.Placement.RegisterServer(ctx, &pb.RegisterServerRequest{
				ServerId: 1, DirectoryId: "d", Listeners: []string{"h:1"}, TtlMs: 60_000,
			})
			if err != nil {
				t.Fatal(err)
			}
			return r.GetServer().GetIncarnation()
		}

		inc := register()
		testkit.Must(s.Catalog.CreateDatabase(ctx, &pb.CreateDatabaseRequest{Name: "d"}))(t)
		two := int32(2)
		testkit.Must(s.Catalog.CreateTable(ctx, &pb.CreateTableRequest{
			Table: "d.t", Columns: []*pb.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PartitionKeys: []string{"dt"}, Buckets: &two,
		}))(t)

		spec := testserver.Dts("p1")
		testkit.Must(s.Catalog.CreatePartitions(ctx, &pb.CreatePartitionsRequest{Table: "d.t", Partitions: spec}))(t)

		stream, err := s.Placement.Feed(ctx, &pb.FeedRequest{ServerId: 1, Incarnation: inc})
		if err != nil {
			t.Fatal(err)
		}

		m := nextStep(t, stream)
		if !m.GetSnapshot() || len(m.GetEpochs()) != 1 || len(m.GetActivations()) != 2 ||
			m.GetActivations()[0].GetBucketCount() != 2 ||
			m.GetActivations()[0].GetState().GetLeader() != 1 {
			t.Fatalf("first message = %v, want a snapshot with 1 epoch and 2 activations", m)
		}

		testkit.Must(s.Catalog.RescaleTable(ctx, &pb.RescaleTableRequest{Table: "d.t", Buckets: 3}))(t)
		m = nextStep(t, stream)
		if len(m.GetEpochs()) != 1 || m.GetEpochs()[0].GetLayoutEpoch() != 1 ||
			len(m.GetActivations()) != 0 {
			t.Fatalf("unexpected message after the rescale: %v", m)
		}

		testkit.Must(s.Catalog.DropPartitions(ctx, &pb.DropPartitionsRequest{Table: "d.t", Partitions: spec}))(t)
		m = nextStep(t, stream)
		if len(m.GetActivations()) != 2 || m.GetActivations()[0].GetKept() != pb.Kept_KEPT_PARTITION ||
			len(m.GetDeletions()) != 0 {
			t.Fatalf("message after the drop = %v, want two kept buckets and no deletion", m)
		}

		resume := m.GetRevision()
		testkit.Must(s.Catalog.Purge(ctx, &pb.PurgeRequest{Table: "d.t"}))(t)
		m = nextStep(t, stream)
		if len(m.GetDeletions()) != 1 || m.GetDeletions()[0].PartitionId == nil {
			t.Fatalf("message after the purge = %v, want one partition deletion", m)
		}

		again, err := s.Placement.Feed(ctx, &pb.FeedRequest{
			ServerId: 1, Incarnation: inc, FromRevision: &resume, ClusterIncarnation: m.GetHeader().GetIncarnation(),
		})
		if err != nil {
			t.Fatal(err)
		}

		m = nextStep(t, again)
		if m.GetSnapshot() || len(m.GetDeletions()) != 1 {
			t.Fatalf("message after resuming = %v, want one deletion and no snapshot", m)
		}

		ack := &pb.AckDeletionsRequest{ServerId: 1, Incarnation: inc, Objects: []*pb.DeletionAck{
			{TableId: m.GetDeletions()[0].GetTableId(), PartitionId: m.GetDeletions()[0].PartitionId},
		}}
		testkit.Must(s.Placement.AckDeletions(ctx, ack))(t)

		register()
		for err == nil {
			_, err = stream.Recv()
		}

		if got := api.ErrorFromStatus(status.Convert(err)); api.CodeOf(got) != catalog.ErrFenced {
			t.Errorf("the feed of a replaced incarnation failed with unexpected error %v", got)
		}

		old, err := s.Placement.Feed(ctx, &pb.FeedRequest{ServerId: 1, Incarnation: inc})
		if err == nil {
			_, err = old.Recv()
		}
		if api.CodeOf(api.ErrorFromStatus(status.Convert(err))) != catalog.ErrFenced {
			t.Errorf("opening a feed with a replaced incarnation returned %v, want ErrFenced", err)
		}
		if _, err := s.Placement.AckDeletions(ctx,
			ack); api.CodeOf(api.ErrorFromStatus(status.Convert(err))) != catalog.ErrFenced {
			t.Errorf("AckDeletions with a replaced incarnation returned %v, want ErrFenced", err)
		}
	})
}

// A tablet server that hosts a table's historical partition is notified of every dropped partition,
// no matter how many there are. The notifications arrive in the initial snapshot and after each
// drop. A GetLayout response includes the dropped partitions that the request named.
func TestFeed_PastPartitions(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		ctx := timeout(t, time.Minute)
		do := func(c catalog.Command) catalog.Result {
			t.Helper()
			r, err := s.Node.Propose(ctx, c)
			if err != nil {
				t.Fatal(err)
			}
			return r
		}

		registered := do(syscmd.RegisterServer{ID: 1, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 60_000})
		inc := uint64(registered.ServerIncarnation)
		do(catalog.CreateDatabase{Name: "d"})
		do(catalog.SetLimits{Limits: catalog.Limits{Partitions: 100_000}})
		do(catalog.CreateTable{
			Table: "d.t", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PartitionKeys: []string{"dt"},
			PrimaryKey:    []string{"a", "dt"}, BucketKeys: []string{"a"}, Buckets: catalog.Some[int32](1),
			Properties: []catalog.Property{
				{Key: catalog.PropHistorical, Value: "true"},
				{Key: catalog.PropLakeEnabled, Value: "true"},
				{Key: catalog.PropLakeFormat, Value: "paimon"},
				{Key: catalog.PropAutoEnabled, Value: "true"},
				{Key: catalog.PropAutoPrecreate, Value: "0"},
				{Key: catalog.PropAutoRetention, Value: "-1"},
			},
		})

		day := func(i int) string { return time.Date(1950, 1, 1+i, 0, 0, 0, 0, time.UTC).Format("20060102") }
		drop := func(from, to int) {
			t.Helper()
			for ; from < to; from += 4096 {
				var specs []catalog.PartitionSpec
				for i := from; i < min(from+4096, to); i++ {
					specs = append(specs, catalog.PartitionSpec{{Key: "dt", Value: day(i)}})
				}
				do(catalog.CreatePartitions{Table: "d.t", Specs: specs})
				do(catalog.DropPartitions{Table: "d.t", Specs: specs})
			}
		}

		many := server.PastChunk + 10
		drop(0, many)
		stream, err := s.Placement.Feed(ctx, &pb.FeedRequest{ServerId: 1, Incarnation: inc})
		if err != nil {
			t.Fatal(err)
		}

		counts := map[string]int32{}
		hear := func(n int) {
			t.Helper()
			for len(counts) < n {
				m, err := stream.Recv()
				if err != nil || len(m.GetPastPartitions()) > server.PastChunk {
					t.Fatalf("got a message with %d past partitions and error %v, want at most pastChunk",
						len(m.GetPastPartitions()), err)
				}
				for _, p := range m.GetPastPartitions() {
					counts[p.GetName()] = p.GetBucketCount()
				}
			}
		}

		hear(many)
		prepared := do(catalog.RescaleTable{Table: "d.t", Buckets: 3, Step: catalog.RescalePrepare})
		do(catalog.RescaleTable{Table: "d.t", Buckets: 3, Step: catalog.RescaleConfirm, Token: prepared.Revision})
		drop(many, many+1)
		hear(many + 1)
		last := day(many)
		if counts[day(0)] != 1 || counts[last] != 3 {
			t.Errorf("the first past partition has %d buckets and partition %s has %d, want 1 and 3",
				counts[day(0)], last, counts[last])
		}

		l, err := s.Catalog.GetLayout(ctx, &pb.GetLayoutRequest{
			Table: "d.t", Names: []string{last, "never", catalog.HistoricalPartition},
		})
		if err != nil || len(l.GetPastPartitions()) != 1 || l.GetPastPartitions()[0].GetName() != last ||
			l.GetPastPartitions()[0].GetBucketCount() != 3 || len(l.GetPartitions()) != 1 {
			t.Errorf("layout has past partitions %v with error %v, want the requested one with 3 buckets",
				l.GetPastPartitions(), err)
		}
	})
}

// A feed is closed with BUSY if the tablet server does not read it.
func TestFeed_SlowReader(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		ctx := timeout(t, time.Minute)
		inc := testkit.Must(s.Placement.RegisterServer(ctx, &pb.RegisterServerRequest{
			ServerId: 1, DirectoryId: "d", Listeners: []string{"h:1"}, TtlMs: 600_000,
		}))(t).GetServer().GetIncarnation()
		stream := testkit.Must(s.Placement.Feed(ctx, &pb.FeedRequest{ServerId: 1, Incarnation: inc}))(t)
		nextStep(t, stream)
		testkit.Must(s.Catalog.CreateDatabase(ctx, &pb.CreateDatabaseRequest{Name: "d"}))(t)
		many := int32(4096) // enough activations to fill the stream's flow control window
		for i := range 40 {
			testkit.Must(s.Catalog.CreateTable(ctx, &pb.CreateTableRequest{
				Table: fmt.Sprintf("d.t%d", i), Columns: []*pb.NewColumn{{Name: "a", Type: "INT"}}, Buckets: &many,
			}))(t)
		}

		value := make([]byte, 100<<10)
		for i := range 150 {
			testkit.Must(s.KV.Put(ctx, &pb.PutRequest{Key: fmt.Sprintf("k%d", i), Value: value}))(t)
		}

		time.Sleep(5 * time.Second)
		var err error
		for err == nil {
			_, err = stream.Recv()
		}
		wantCode(t, err, catalog.ErrBusy)
	})
}

// If a registration is replaced while its feed is starting, the feed does not receive the new
// registration's buckets.
func TestFeed_ReplacedDuringStart(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		net := memnet.New()
		cluster := testserver.Start(t, testserver.Options{Size: 3, Network: net})
		leader, followers := testserver.LeaderOf(t, cluster.Nodes)
		register := func() uint64 {
			r := &pb.RegisterServerRequest{ServerId: 1, DirectoryId: "d", Listeners: []string{"h:1"}, TtlMs: 60_000}
			return testkit.Must(leader.Placement.RegisterServer(leader.Ctx(), r))(t).GetServer().GetIncarnation()
		}

		old := register()
		at := followers[0]
		testkit.Must(at.Node.Read(at.Ctx(), raftnode.Linearizable))(t)
		const read = 20 * time.Millisecond // latency of a read on the follower
		net.Delay(at.ID, leader.ID, read)
		stream := testkit.Must(at.Placement.Feed(at.Ctx(), &pb.FeedRequest{ServerId: 1, Incarnation: old}))(t)
		time.Sleep(read + read/2)
		register()
		wantStreamError(t, stream, catalog.ErrFenced)
	})
}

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

// openLaggingFeed opens a server's feed, and acknowledges only its snapshot.
func openLaggingFeed(t *testing.T, s *testserver.Node, id catalog.ServerID) pb.Placement_FeedClient {
	t.Helper()
	server, _ := s.Node.State().Server(id)
	stream := testkit.Must(s.Placement.Feed(s.Ctx(), &pb.FeedRequest{
		ServerId: int32(id), Incarnation: uint64(server.Incarnation),
	}))(t)
	testkit.NoError(t, ackFeed(s, id, nextStep(t, stream)))
	return stream
}

func ackFeed(s *testserver.Node, id catalog.ServerID, m *pb.FeedResponse) error {
	server, _ := s.Node.State().Server(id)
	ack := syscmd.AckFeed{Server: id, Incarnation: server.Incarnation, Seen: catalog.Revision(m.GetRevision())}
	_, err := s.Node.Propose(s.Ctx(), ack)
	return err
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
				m, err := stream.Recv()
				if err != nil || (!m.GetMore() && ackFeed(s, 0, m) != nil) {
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

// Among 200 tablet servers, a write wakes the feeds of those whose buckets it changes.
func TestFeed_WakesOnlyConcernedServers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		for id := range int32(200) {
			r := testkit.Must(s.Placement.RegisterServer(s.Ctx(), &pb.RegisterServerRequest{
				ServerId: id, DirectoryId: fmt.Sprint("d", id), Listeners: []string{fmt.Sprintf("ts%d:1", id)}, TtlMs: 60_000,
			}))(t)
			request := &pb.FeedRequest{ServerId: id, Incarnation: r.GetServer().GetIncarnation()}
			nextStep(t, testkit.Must(s.Placement.Feed(t.Context(), request))(t))
		}

		if n := wakeupsOf(s, func() { s.OrdersTable(2) }); n != 0 {
			t.Errorf("a table without buckets woke %d feeds, want 0", n)
		}

		created := wakeupsOf(s, func() {
			request := &pb.CreatePartitionsRequest{Table: "shop.orders", Partitions: testserver.Dts("p")}
			testkit.Must(s.Catalog.CreatePartitions(s.Ctx(), request))(t)
		})
		table, _ := s.Node.State().Table("shop.orders")
		partition, _ := s.Node.State().Partition(table.ID, "p")
		hosts := slices.Compact(slices.Sorted(partition.Placement.Servers))
		if created != int64(len(hosts)) || created == 0 {
			t.Errorf("a partition on servers %v woke %d feeds, want one for each", hosts, created)
		}
	})
}
