package testserver

import (
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
)

// Options configures a Cluster. The zero value is one node without TLS, with in-memory connections.
type Options struct {
	// Size is the number of nodes. The default is 1.
	Size int
	// TLS gives the nodes certificates and an audit log. Clients then connect with Cluster.At.
	TLS bool
	// Operators lists the initial operators of a cluster with TLS. If it is nil, the operator is ann.
	Operators []string
	// Loopback serves gRPC on TCP sockets. It cannot be used in a synctest bubble.
	Loopback bool
	// Network carries the Raft traffic. The default is a new network.
	Network *memnet.Network
	// Disks, if set, contains the disks of some nodes by ID.
	Disks map[string]*testdisk.Disk
	// Tune, if set, adjusts the configuration of each node's servers.
	Tune func(*Config)
	// AwaitRestore creates a cluster that awaits a restore.
	AwaitRestore bool
}

// Cluster is a set of nodes in this process.
type Cluster struct {
	T     testing.TB
	Nodes []*Node
	Net   *memnet.Network
	// Cfgs contains the configuration of each node by ID, for tests that restart a node.
	Cfgs map[string]raftnode.Config

	// These fields are only set with Options.TLS.
	CA  certs.Issue
	Log *AuditLines
}

// Start starts a cluster with the nodes n1, n2 and so on, and waits until they are ready. The cluster
// is closed when the test has finished.
func Start(tb testing.TB, opts Options) *Cluster {
	tb.Helper()
	s := &Cluster{T: tb, Net: opts.Network, Cfgs: map[string]raftnode.Config{}}
	if s.Net == nil {
		s.Net = memnet.New()
	}

	if opts.Operators == nil {
		opts.Operators = []string{"ann"}
	}

	var auditLog slog.Handler
	if opts.TLS {
		s.CA = certs.Issue{Dir: tb.TempDir(), ValidFor: 10_000 * time.Hour}
		testkit.NoError(tb, s.CA.CA())
		s.Log = &AuditLines{}
		auditLog = slog.NewJSONHandler(s.Log, nil)
	}

	configs := s.configureNodes(opts)
	for i, opened := range openNodes(tb, configs) {
		n := serve(tb, server.Config{Node: opened, AuditLog: auditLog}, opts)
		n.ownsNode = true
		n.Cfg = configs[i]
		s.Cfgs[n.ID] = n.Cfg
		s.Nodes = append(s.Nodes, n)
	}

	for _, n := range s.Nodes {
		if !opts.AwaitRestore {
			n.Await(30*time.Second, "ready", func() error { return n.Srv.Ready(tb.Context()) })
		}
		n.Await(30*time.Second, "announcements", n.checkAnnounced)
	}
	return s
}

// NewNode is a shorthand for the only node of a cluster that sets no option other than Options.Tune.
func NewNode(tb testing.TB, tune func(*Config)) *Node {
	tb.Helper()
	return Start(tb, Options{Tune: tune}).Nodes[0]
}

func (s *Cluster) configureNodes(opts Options) []raftnode.Config {
	s.T.Helper()
	dir := s.T.TempDir()
	peers := map[string]string{} // shared by all configurations
	configs := make([]raftnode.Config, max(1, opts.Size))
	for i := range configs {
		id := fmt.Sprintf("n%d", i+1)
		peers[id] = raftAddr(id, len(configs))
		configs[i] = raftnode.Config{
			ID: id, Dir: filepath.Join(dir, id), RaftAddr: peers[id], InitialCluster: peers, Network: s.Net.Host(id),
			APIAddr: id + ":7401", Logger: testLog(), AwaitRestore: opts.AwaitRestore,
		}
		if disk := opts.Disks[id]; disk != nil {
			configs[i].Faults = disk
		}
		if opts.TLS {
			certDir := testkit.Must(s.CA.Node(id, []string{id}))(s.T)
			configs[i].TLS = testkit.Must(certs.Open(certs.InDir(certDir)))(s.T)
			configs[i].InitialOperators = opts.Operators
		}
	}
	return configs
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

// openNodes opens the nodes concurrently, because each waits for the others.
func openNodes(tb testing.TB, configs []raftnode.Config) []*raftnode.Node {
	tb.Helper()
	ctx := Timeout(tb, time.Minute)
	nodes := make([]*raftnode.Node, len(configs))
	errs := make([]error, len(configs))
	var group sync.WaitGroup
	for i, cfg := range configs {
		group.Go(func() { nodes[i], errs[i] = raftnode.Open(ctx, cfg) })
	}
	group.Wait()

	for i, err := range errs {
		if err != nil {
			tb.Fatalf("open %s: %v", configs[i].ID, err)
		}
	}
	return nodes
}

// Serve starts additional servers for an open node. Closing them does not close that node.
func (s *Cluster) Serve(cfg server.Config) *Node {
	s.T.Helper()
	return serve(s.T, cfg, Options{})
}
