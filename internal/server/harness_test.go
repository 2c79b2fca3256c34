package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/memnet"
	"github.com/stavedb/stave/internal/wire"
	"github.com/stavedb/stave/raftnode"
)

// testNode bundles a node, its server and an in-memory client connection.
type testNode struct {
	t        *testing.T
	id       string
	cfg      raftnode.Config
	node     *raftnode.Node
	srv      *Server
	conn     *grpc.ClientConn
	listener *bufconn.Listener

	catalog   pb.CatalogClient
	placement pb.PlacementClient
	kv        pb.KVClient
	watch     pb.WatchClient
	cluster   pb.ClusterClient
	ended     chan error
	closing   sync.Once
}

// inBubble runs a test in a synctest bubble (virtual time), in parallel with other tests.
func inBubble(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, f)
}

// newCluster opens a cluster of the given size in this process, and starts a Server for each node.
func newCluster(t *testing.T, size int, tune func(*Config)) []*testNode {
	t.Helper()
	return newClusterOn(t, memnet.New(), size, tune)
}

func newClusterOn(t *testing.T, net *memnet.Network, size int, tune func(*Config)) []*testNode {
	t.Helper()
	peers := map[string]string{}
	for i := range size {
		id := fmt.Sprintf("n%d", i+1)
		peers[id] = raftAddr(id, size)
	}
	dir := t.TempDir()
	type opened struct {
		cfg raftnode.Config
		n   *raftnode.Node
		err error
	}
	ch := make(chan opened, size)
	for id := range peers {
		go func() {
			cfg := raftnode.Config{
				ID: id, Dir: filepath.Join(dir, id), RaftAddr: peers[id], InitialCluster: peers, Network: net.Host(id),
				APIAddr: id + ":7401",
				Logger:  testLog(),
			}
			n, err := raftnode.Open(timeout(t, time.Minute), cfg)
			ch <- opened{cfg, n, err}
		}()
	}
	var out []*testNode
	for range size {
		o := <-ch
		if o.err != nil {
			t.Fatalf("open %s: %v", o.cfg.ID, o.err)
		}
		s := serveNode(t, o.cfg.ID, o.n, tune)
		s.cfg = o.cfg
		out = append(out, s)
	}
	for _, n := range out {
		n.await(30*time.Second, "ready", func() error { return n.srv.ready(t.Context()) })
		n.await(30*time.Second, "announcements", n.announced)
	}
	return out
}

// raftAddr returns the Raft address for a node in a cluster of the given size. A single-node
// cluster does not use a fixed port, because a node on a fixed port first waits to be contacted by
// an existing cluster.
func raftAddr(id string, size int) string {
	if size == 1 {
		return id + ":0"
	}
	return id + ":7001"
}

// The announced method returns an error until the node's state has the API address of every member.
func (s *testNode) announced() error {
	for _, m := range s.node.Status().Members {
		if row, ok := s.node.State().Member(m.ID); !ok || row.APIAddr == "" {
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

func serveNode(t *testing.T, id string, n *raftnode.Node, tune func(*Config)) *testNode {
	t.Helper()
	cfg := Config{Node: n, Logger: testLog(), SpoolDir: t.TempDir()}
	if tune != nil {
		tune(&cfg)
	}
	srv, err := New(cfg)
	if err != nil {
		t.Fatalf("new server: %v", err)
	}
	l := bufconn.Listen(1 << 20)
	s := &testNode{t: t, id: id, node: n, srv: srv, listener: l, ended: make(chan error, 1)}
	go func() { s.ended <- srv.Serve(l, nil) }()
	s.conn, err = grpc.NewClient("passthrough:///"+id,
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)))
	if err != nil {
		t.Fatalf("create client: %v", err)
	}
	s.catalog, s.placement, s.kv = pb.NewCatalogClient(s.conn), pb.NewPlacementClient(s.conn), pb.NewKVClient(s.conn)
	s.watch, s.cluster = pb.NewWatchClient(s.conn), pb.NewClusterClient(s.conn)
	t.Cleanup(s.close)
	return s
}

func (s *testNode) close() { s.closing.Do(s.closeAll) }

func (s *testNode) closeAll() {
	if err := s.conn.Close(); err != nil {
		s.t.Errorf("close client of %s: %v", s.id, err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if err := s.srv.Close(ctx); err != nil {
		s.t.Errorf("close server of %s: %v", s.id, err)
	}
	if err := <-s.ended; err != nil {
		s.t.Errorf("serve %s: %v", s.id, err)
	}
	if used := s.srv.budgets.memory.Used() + s.srv.budgets.connections.Used(); used != 0 {
		s.t.Errorf("%s: budget usage after Close = %d, want 0", s.id, used)
	}
	if n := s.srv.scans.held(); n != 0 {
		s.t.Errorf("%s: %d scan slots are held after Close, want 0", s.id, n)
	}
	if err := s.node.Close(); err != nil {
		s.t.Errorf("close node %s: %v", s.id, err)
	}
}

// newTestNode opens a single-node cluster.
func newTestNode(t *testing.T, tune func(*Config)) *testNode {
	t.Helper()
	return newCluster(t, 1, tune)[0]
}

func timeout(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func (s *testNode) ctx() context.Context { return timeout(s.t, 20*time.Second) }

// await calls f until it returns no error.
func (s *testNode) await(d time.Duration, what string, f func() error) {
	s.t.Helper()
	deadline := time.Now().Add(d)
	var err error
	for time.Now().Before(deadline) {
		if err = f(); err == nil {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
	s.t.Fatalf("timed out waiting for %s on node %s: %v; status: %+v", what, s.id, err, s.node.Status())
}

// leaderOf returns the leader of a cluster and its followers.
func leaderOf(t *testing.T, nodes []*testNode) (leader *testNode, followers []*testNode) {
	t.Helper()
	nodes[0].await(30*time.Second, "leader", func() error {
		leader, followers = nil, nil
		for _, n := range nodes {
			if n.node.Status().Role == "leader" {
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

// must returns a function that fails the test if err is not nil, and returns v otherwise.
func must[T any](v T, err error) func(t *testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

// wantCode checks that err has the given code, and returns the error as clients see it.
func wantCode(t *testing.T, err error, code catalog.Code) error {
	t.Helper()
	out := api.ErrorFromStatus(status.Convert(err))
	if api.CodeOf(out) != code {
		t.Fatalf("got %v, want %s", err, code)
	}
	return out
}

// The all function reads a stream to its end and returns its messages.
func all[M any](t *testing.T, s grpc.ServerStreamingClient[M], err error) []*M {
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

// ordersTable creates a database and the partitioned table "shop.orders".
func (s *testNode) ordersTable(buckets int32) *pb.Table {
	s.t.Helper()
	must(s.catalog.CreateDatabase(s.ctx(), &pb.CreateDatabaseRequest{Name: "shop", IfNotExists: true}))(s.t)
	r := must(s.catalog.CreateTable(s.ctx(), &pb.CreateTableRequest{
		Table: "shop.orders", Columns: []*pb.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"}, Buckets: &buckets,
	}))(s.t)
	return r.GetTable()
}

func dts(values ...string) []*structpb.Struct {
	var out []*structpb.Struct
	for _, v := range values {
		out = append(out, wire.SpecToProto(catalog.PartitionSpec{{Key: "dt", Value: v}}))
	}
	return out
}
