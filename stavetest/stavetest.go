// Package stavetest runs a Stave cluster in memory for tests.
//
//	cl := stavetest.NewCluster(t, 3)
//	c := cl.Client()
//	cl.Isolate(cl.Leader())
//	err := c.CreateDatabase(t.Context(), "shop") // succeeds on the new leader
//
// The nodes are real, and store their data in a temporary directory. Only the network is simulated, so no
// port is opened. Inside a [testing/synctest] bubble, elections and lease expiry take no real time; create
// the cluster inside the bubble.
//
// This package is stable.
package stavetest

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/internal/testing/memnet"
)

// timeout is the maximum time to wait for a node to start or for a leader to be elected.
const timeout = time.Minute

// Cluster is an in-memory cluster whose nodes have the IDs "n1", "n2" and so on. Its methods fail
// the test if an error occurs. Call them from the test's goroutine, unless a method is documented
// as safe for concurrent use. All nodes and clients are closed when the test finishes.
type Cluster struct {
	t       testing.TB
	net     *memnet.Network
	ids     []string
	configs map[string]stave.Config
	servers map[string]*stave.Server // running nodes

	mu      sync.Mutex // guards the fields below
	clients map[*client.Client]string
	// The hosts field lists all nodes and clients. The isolated field lists the hosts that are
	// disconnected from the network.
	hosts, isolated []string
}

// NewCluster starts a cluster of the given size and waits until every node is ready. The optional
// functions can modify each node's configuration, for example to set a logger.
func NewCluster(t testing.TB, size int, configure ...func(*stave.Config)) *Cluster {
	t.Helper()
	if size < 1 {
		t.Fatalf("stavetest: cluster size is %d, want 1 or more", size)
	}

	c := &Cluster{
		t: t, net: memnet.New(), configs: map[string]stave.Config{}, servers: map[string]*stave.Server{},
		clients: map[*client.Client]string{},
	}
	dir := t.TempDir()
	peers := map[string]string{}
	t.Cleanup(c.close)

	for i := range size {
		id := fmt.Sprint("n", i+1)
		c.ids = append(c.ids, id)
		peers[id] = id + ":7601"
	}

	c.hosts = slices.Clone(c.ids)
	for _, id := range c.ids {
		cfg := stave.Config{ID: id, Dir: filepath.Join(dir, id), Peers: peers, APIAddr: id + ":7401"}
		if size == 1 { // use port 0; on a fixed port, a new node first waits to be contacted by an existing cluster
			cfg.Peers = nil
			cfg.RaftAddr = id + ":0"
		}
		for _, f := range configure {
			f(&cfg)
		}
		c.configs[id] = cfg
		c.start(id)
	}

	c.WaitReady()
	return c
}

func (c *Cluster) start(id string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	s, err := stave.Start(seams.With(ctx, seams.Set{Network: c.net.Host(id)}), c.configs[id])
	if err != nil {
		c.t.Fatalf("stavetest: start %s: %v", id, err)
	}
	c.servers[id] = s
}

func (c *Cluster) close() {
	c.Heal()
	var closing sync.WaitGroup
	c.mu.Lock()
	for cl := range c.clients {
		closing.Go(func() { _ = cl.Close() }) // the nodes may be stopped
	}
	c.mu.Unlock()

	closing.Wait()
	for id, s := range c.servers {
		closing.Go(func() {
			if err := s.Close(); err != nil {
				c.t.Errorf("stavetest: close %s: %v", id, err)
			}
		})
	}
	closing.Wait()
}

func (c *Cluster) check(id string) {
	c.t.Helper()
	if !slices.Contains(c.ids, id) {
		c.t.Fatalf("stavetest: unknown node %q, want one of %q", id, c.ids)
	}
}

// IDs returns the IDs of all nodes, running or not.
func (c *Cluster) IDs() []string { return slices.Clone(c.ids) }

// Server returns the node with the given ID, or nil if it is stopped. Isolating the node also
// isolates its in-process client.
func (c *Cluster) Server(id string) *stave.Server {
	c.t.Helper()
	c.check(id)
	return c.servers[id]
}

// Client returns a new client that can connect to all nodes. Each client runs on its own simulated
// host. This method is safe for concurrent use.
func (c *Cluster) Client(opts ...client.Option) *client.Client {
	c.t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()

	host := fmt.Sprint("client", len(c.clients)+1)
	c.hosts = append(c.hosts, host)
	for _, other := range c.isolated {
		c.net.CutBoth(host, other)
	}

	cl, err := client.New(c.Endpoints(), append([]client.Option{client.WithDialer(c.net.Host(host).Dial)}, opts...)...)
	if err != nil {
		c.t.Fatalf("stavetest: %v", err)
	}

	c.clients[cl] = host
	return cl
}

// Endpoints returns the API addresses of all nodes. They can be passed to Dial.
func (c *Cluster) Endpoints() (out []string) {
	for _, id := range c.ids {
		out = append(out, c.configs[id].APIAddr)
	}
	return out
}

// Dial connects to an endpoint, for example on behalf of your own gRPC client. Connections from
// Dial are not affected by [Cluster.Isolate]. Dial is safe for concurrent use.
func (c *Cluster) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return c.net.Host("dialer").Dial(ctx, addr)
}

// reachable returns the nodes that are running and not isolated.
func (c *Cluster) reachable() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(c.IDs(), func(id string) bool {
		return c.servers[id] == nil || slices.Contains(c.isolated, id)
	})
}

// WaitReady waits until every node that is running and not isolated has caught up with a leader.
func (c *Cluster) WaitReady() {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	for _, id := range c.reachable() {
		if err := c.servers[id].Ready(ctx); err != nil {
			c.t.Fatalf("stavetest: %s is not ready: %v", id, err)
		}
	}
}

// Leader waits until a quorum confirms a leader, and returns the leader's ID.
func (c *Cluster) Leader() string {
	c.t.Helper()
	for deadline := time.Now().Add(timeout); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		for _, id := range c.reachable() {
			n := c.servers[id].Node()
			if n == nil || !n.Leads() {
				continue
			}
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			err := n.Ready(ctx)
			cancel()
			if err == nil && n.Leads() {
				return id
			}
		}
	}

	c.t.Fatalf("stavetest: no leader within %s; the reachable nodes are %q of %q", timeout, c.reachable(), c.ids)
	return ""
}

// Followers waits for a leader, and returns the IDs of the other nodes that are running and not isolated.
func (c *Cluster) Followers() []string {
	c.t.Helper()
	leader := c.Leader()
	return slices.DeleteFunc(c.reachable(), func(id string) bool { return id == leader })
}

// Isolate drops all packets between the given node and all other nodes and clients, until Heal is
// called.
func (c *Cluster) Isolate(id string) {
	c.t.Helper()
	c.check(id)
	c.isolate(id)
}

// IsolateClient drops all packets to and from the given client, until Heal is called. The client
// must have been returned by Cluster.Client.
func (c *Cluster) IsolateClient(cl *client.Client) {
	c.t.Helper()
	c.mu.Lock()
	host, ok := c.clients[cl]
	c.mu.Unlock()
	if !ok {
		c.t.Fatal("stavetest: the client was not returned by Cluster.Client")
	}
	c.isolate(host)
}

func (c *Cluster) isolate(host string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isolated = append(c.isolated, host)
	for _, other := range c.hosts {
		if other != host {
			c.net.CutBoth(host, other)
		}
	}
}

// Heal restores the whole network. It does not wait for the nodes to catch up; see WaitReady.
func (c *Cluster) Heal() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isolated = nil
	c.net.HealAll()
}

// Stop shuts a node down and keeps its data. It has no effect on a stopped node.
func (c *Cluster) Stop(id string) {
	c.t.Helper()
	if s := c.Server(id); s != nil {
		delete(c.servers, id)
		if err := s.Close(); err != nil {
			c.t.Fatalf("stavetest: stop %s: %v", id, err)
		}
	}
}

// Crash stops a node without transferring its leadership or finishing its calls. The node's
// connections are reset, as if its process had been killed. Crash has no effect on a stopped node.
func (c *Cluster) Crash(id string) {
	c.t.Helper()
	if s := c.Server(id); s != nil {
		delete(c.servers, id)
		c.net.Crash(id)
		_ = s.Close() // Close reports the simulated listener failure
	}
}

// Restart stops a node if it is running, and starts it again with its existing data. Restart does
// not wait for the node to catch up; see WaitReady.
func (c *Cluster) Restart(id string) {
	c.t.Helper()
	c.Stop(id)
	c.start(id)
}
