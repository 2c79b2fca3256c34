package testserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
)

// Node bundles a node, its server and a client connection.
type Node struct {
	T    testing.TB
	ID   string
	Cfg  raftnode.Config
	Node *raftnode.Node
	Srv  *Server

	// The connection and its clients are nil if the node uses TLS; see Cluster.At.
	Conn      *grpc.ClientConn
	Catalog   pb.CatalogClient
	Placement pb.PlacementClient
	KV        pb.KVClient
	Watch     pb.WatchClient
	Cluster   pb.ClusterClient

	listener net.Listener
	ownsNode bool       // Close also closes Node
	ended    chan error // receives the result of serving listener
	closing  sync.Once
}

// InBubble runs a test in a synctest bubble (virtual time), in parallel with other tests.
func InBubble(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, f)
}

// checkAnnounced returns an error until the node's state has the API address of every member.
func (s *Node) checkAnnounced() error {
	for _, m := range s.Node.Status().Members {
		if row, ok := s.Node.State().Member(m.ID); !ok || row.APIAddr == "" {
			return fmt.Errorf("member %s has not advertised its API address", m.ID)
		}
	}
	return nil
}

func testLog() *slog.Logger {
	if os.Getenv("STAVE_TEST_LOG") == "" {
		return nil
	}
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

// ServeNode starts the servers of a node that the test has opened, and takes ownership of that node.
func ServeNode(tb testing.TB, n *raftnode.Node, tune func(*Config)) *Node {
	tb.Helper()
	s := serve(tb, server.Config{Node: n}, Options{Tune: tune})
	s.ownsNode = true
	return s
}

// serve starts the servers of cfg.Node, and closes them when the test has finished.
func serve(tb testing.TB, cfg server.Config, opts Options) *Node {
	tb.Helper()
	srv := newServer(tb, cfg, opts.Tune)
	s := &Node{T: tb, ID: srv.ID, Node: cfg.Node, Srv: srv, ended: make(chan error, 1)}
	if opts.Loopback {
		s.listener = testkit.Must(net.Listen("tcp", "127.0.0.1:0"))(tb)
	} else {
		s.listener = bufconn.Listen(1 << 20)
	}

	go func() { s.ended <- srv.API.Serve(s.listener) }()
	tb.Cleanup(s.Close)

	if cfg.Node.TLS() == nil {
		s.connect()
	}
	return s
}

// Dial opens a raw connection to the node's gRPC server.
func (s *Node) Dial(ctx context.Context) (net.Conn, error) {
	if l, ok := s.listener.(*bufconn.Listener); ok {
		return l.DialContext(ctx)
	}
	var dialer net.Dialer
	return dialer.DialContext(ctx, "tcp", s.listener.Addr().String())
}

func (s *Node) dialOption() grpc.DialOption {
	return grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return s.Dial(ctx) })
}

// connect creates the connection and the clients of a node without TLS.
func (s *Node) connect() {
	s.T.Helper()
	conn, err := grpc.NewClient("passthrough:///"+s.ID, s.dialOption(),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)))
	testkit.NoError(s.T, err)

	s.Conn = conn
	s.Catalog = pb.NewCatalogClient(s.Conn)
	s.Placement = pb.NewPlacementClient(s.Conn)
	s.KV = pb.NewKVClient(s.Conn)
	s.Watch = pb.NewWatchClient(s.Conn)
	s.Cluster = pb.NewClusterClient(s.Conn)
}

// Close stops the node. It is idempotent.
func (s *Node) Close() { s.closing.Do(s.closeAll) }

func (s *Node) closeAll() {
	if s.Conn != nil {
		if err := s.Conn.Close(); err != nil {
			s.T.Errorf("close client of %s: %v", s.ID, err)
		}
	}

	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()

	if err := s.Srv.Close(ctx); err != nil {
		s.T.Errorf("close server of %s: %v", s.ID, err)
	}
	if err := <-s.ended; err != nil {
		s.T.Errorf("serve %s: %v", s.ID, err)
	}

	// net/http does not wait for a connection that is already closing itself.
	limits := s.Srv.API.Limits()
	used := func() int64 { return limits.Memory.Used() + limits.Connections.Used() }
	for used() != 0 && ctx.Err() == nil {
		time.Sleep(time.Millisecond)
	}
	if n := used(); n != 0 {
		s.T.Errorf("%s: budget usage after Close = %d, want 0", s.ID, n)
	}

	if n := s.Srv.API.Scans(); n != 0 {
		s.T.Errorf("%s: %d scan slots are held after Close, want 0", s.ID, n)
	}

	if !s.ownsNode {
		return
	}
	if err := s.Node.Close(); err != nil {
		s.T.Errorf("close node %s: %v", s.ID, err)
	}
}

// Timeout returns a context that ends after d, or with the test.
func Timeout(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

// Ctx returns a context for one call.
func (s *Node) Ctx() context.Context { return Timeout(s.T, 20*time.Second) }

// Await calls f until it returns no error.
func (s *Node) Await(d time.Duration, what string, f func() error) {
	s.T.Helper()
	poller := testkit.Poller{Timeout: d, Interval: 10 * time.Millisecond}
	poller.AwaitNoError(s.T, what+" on node "+s.ID, func() error {
		if err := f(); err != nil {
			return fmt.Errorf("%w; status: %+v", err, s.Node.Status())
		}
		return nil
	})
}

// LeaderOf returns the leader of a cluster and its followers.
func LeaderOf(t *testing.T, nodes []*Node) (leader *Node, followers []*Node) {
	t.Helper()
	nodes[0].Await(30*time.Second, "leader", func() error {
		leader = nil
		followers = nil
		for _, n := range nodes {
			if n.Node.Status().Role == "leader" {
				leader = n
			} else {
				followers = append(followers, n)
			}
		}

		if leader == nil {
			return errors.New("none")
		}
		return nil
	})
	return leader, followers
}

// WantCode checks that err has the given code, and returns the error as clients see it.
func WantCode(t testing.TB, err error, code catalog.Code) error {
	t.Helper()
	out := api.ErrorFromStatus(status.Convert(err))
	if api.CodeOf(out) != code {
		t.Fatalf("got %v, want %s", err, code)
	}
	return out
}

// OrdersTable creates a database and the partitioned table "shop.orders".
func (s *Node) OrdersTable(buckets int32) *pb.Table {
	s.T.Helper()
	testkit.Must(s.Catalog.CreateDatabase(s.Ctx(), &pb.CreateDatabaseRequest{Name: "shop", IfNotExists: true}))(s.T)
	r := testkit.Must(s.Catalog.CreateTable(s.Ctx(), &pb.CreateTableRequest{
		Table: "shop.orders", Columns: []*pb.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"}, Buckets: &buckets,
	}))(s.T)
	return r.GetTable()
}

// Dts returns a spec of the partition key "dt" for each value.
func Dts(values ...string) []*structpb.Struct {
	var out []*structpb.Struct
	for _, v := range values {
		out = append(out, wire.SpecToProto(catalog.PartitionSpec{{Key: "dt", Value: v}}))
	}
	return out
}

// Fill puts n keys of 100 KB.
func (s *Node) Fill(n int) {
	s.T.Helper()
	for i := range n {
		testkit.Must(s.KV.Put(s.Ctx(), &pb.PutRequest{Key: fmt.Sprintf("k%02d", i), Value: make([]byte, 100_000)}))(s.T)
	}
}

// Put writes a key and returns the revision.
func (s *Node) Put(key string) uint64 {
	s.T.Helper()
	return testkit.Must(s.KV.Put(s.Ctx(), &pb.PutRequest{Key: key}))(s.T).GetResult().GetRevision()
}

// SlowCluster starts a cluster in which a commit takes 150 ms. It returns the leader and a
// follower.
func SlowCluster(t *testing.T) (leader, follower *Node) {
	t.Helper()
	cluster := Start(t, Options{Size: 3})
	leader, followers := LeaderOf(t, cluster.Nodes)
	leader.OrdersTable(2)
	for _, f := range followers {
		cluster.Net.Delay(leader.ID, f.ID, 150*time.Millisecond)
	}
	return leader, followers[0]
}

// Allocated returns how much memory the whole process allocates while f runs.
func Allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// ConditionsText formats conditions as "CODE: message", one per line.
func ConditionsText(conditions []*pb.Condition) string {
	var lines []string
	for _, c := range conditions {
		lines = append(lines, c.GetCode()+": "+c.GetMessage())
	}
	return strings.Join(lines, "\n")
}

// All reads a stream to its end and returns its messages.
func All[M any](t testing.TB, s grpc.ServerStreamingClient[M], err error) []*M {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}

	var out []*M
	for {
		m, err := s.Recv()
		if errors.Is(err, io.EOF) {
			return out
		}
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, m)
	}
}

// ServiceNames returns the gRPC services that the node lists through reflection.
func (s *Node) ServiceNames() (names []string) {
	s.T.Helper()
	ctx, cancel := context.WithCancel(s.Ctx())
	defer cancel()

	stream := testkit.Must(reflectionpb.NewServerReflectionClient(s.Conn).ServerReflectionInfo(ctx))(s.T)
	if err := stream.Send(&reflectionpb.ServerReflectionRequest{
		MessageRequest: &reflectionpb.ServerReflectionRequest_ListServices{},
	}); err != nil {
		s.T.Fatal(err)
	}

	for _, service := range testkit.Must(stream.Recv())(s.T).GetListServicesResponse().GetService() {
		names = append(names, service.GetName())
	}
	return names
}

// DialFixed connects with fixed flow control windows. With gRPC's dynamic windows, the client could
// buffer the whole response, and the server would never block.
func (s *Node) DialFixed() *grpc.ClientConn {
	s.T.Helper()
	streamWindow := grpc.WithStaticStreamWindowSize(1 << 16)
	connWindow := grpc.WithStaticConnWindowSize(1 << 20)
	conn := testkit.Must(s.Srv.API.DialGateway(streamWindow, connWindow))(s.T)
	s.T.Cleanup(func() { _ = conn.Close() }) // the test is over
	return conn
}
