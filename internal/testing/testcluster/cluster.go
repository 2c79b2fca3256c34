// Package testcluster starts clusters on the machines of package world inside a test. It implements package
// stavetest, and gives Stave's own tests control over the network, DNS and disks.
package testcluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/internal/testing/world"
	"github.com/stavedb/stave/raftnode"
)

// timeout is the maximum time to wait for a node to start or for a leader to be elected.
const timeout = time.Minute

// Options describes the environment of a cluster.
type Options struct {
	// Size is the number of nodes, which have the IDs "n1", "n2" and so on.
	Size int
	// IDs names the nodes instead of Size.
	IDs []string
	// Loopback replaces the in-memory network with TCP. Each node then gets an open Raft listener and no
	// other port, and can start only once. The methods for clients and partitions do not apply.
	Loopback bool
	// LookupHost, if set, resolves names on the in-memory network.
	LookupHost func(context.Context, string) ([]string, error)
	// Clock, if set, is the time source of all nodes.
	Clock raftnode.Clock
	// Faults, if set, replaces the disks of all nodes.
	Faults raftnode.Faults
	// Observer, if set, observes the state machines of all nodes.
	Observer fsm.Observer
	// SyncTime is the initial sync time of all disks. If it is 0, a crash loses no write of a node.
	SyncTime time.Duration
}

// Cluster is a cluster in this process. Its methods fail the test if an error occurs. Call them from
// the test's goroutine, unless a method is documented as safe for concurrent use. All nodes and
// clients are closed when the test finishes.
type Cluster struct {
	// Network is the in-memory network, on which a node's host name is its ID.
	Network *memnet.Network
	// Configs contains the configuration for the next start of each node. Tests may change it.
	Configs map[string]stave.Config

	t       testing.TB
	options Options
	world   *world.World
	dir     string
	ids     []string

	mu       sync.Mutex // protects the fields below
	clients  map[*client.Client]string
	programs map[string]*programHost
	hosts    []string // all nodes and clients
	isolated []string // the hosts that are disconnected from the network
}

// Start starts a cluster and waits until every node is ready. The functions can modify each node's
// configuration, for example to enable TLS.
func Start(t testing.TB, options Options, configure ...func(*stave.Config)) *Cluster {
	t.Helper()
	c := New(t, options, configure...)
	c.StartNodes(c.ids...)
	c.WaitReady()
	return c
}

// New is like Start, but starts no node.
func New(t testing.TB, options Options, configure ...func(*stave.Config)) *Cluster {
	t.Helper()
	ids := slices.Clone(options.IDs)
	for i := range options.Size {
		ids = append(ids, fmt.Sprint("n", i+1))
	}
	if len(ids) == 0 {
		t.Fatalf("stavetest: cluster size is %d, want 1 or more", options.Size)
	}

	w := world.New()
	c := &Cluster{
		Network:  w.Network,
		Configs:  map[string]stave.Config{},
		t:        t,
		options:  options,
		ids:      ids,
		world:    w,
		clients:  map[*client.Client]string{},
		programs: map[string]*programHost{},
		hosts:    slices.Clone(ids),
	}

	for i, cfg := range c.defaultConfigs() {
		for _, f := range configure {
			f(&cfg)
		}
		c.Configs[ids[i]] = cfg
		c.addMachine(ids[i])
	}

	t.Cleanup(c.close) // last, so that it runs before the temporary directories are removed
	return c
}

// defaultConfigs returns a configuration for each node, in the order of their IDs.
func (c *Cluster) defaultConfigs() []stave.Config {
	c.t.Helper()
	c.dir = c.t.TempDir()
	peers := map[string]string{}

	var configs []stave.Config
	for _, id := range c.ids {
		cfg := stave.Config{ID: id, Dir: filepath.Join(c.dir, id)}
		host := "127.0.0.1"
		if !c.options.Loopback {
			host = id
			cfg.APIAddr = host + ":7401"
		}

		switch {
		case len(c.ids) == 1:
			// On a fixed port, a new node would first wait to be contacted by an existing cluster.
			cfg.RaftAddr = host + ":0"
		case c.options.Loopback:
			cfg.RaftListener = c.listen(host + ":0")
			peers[id] = cfg.RaftListener.Addr().String()
			cfg.Peers = peers
		default:
			peers[id] = host + ":7601"
			cfg.Peers = peers
		}
		configs = append(configs, cfg)
	}
	return configs
}

func (c *Cluster) listen(addr string) net.Listener {
	c.t.Helper()
	l, err := net.Listen("tcp", addr)
	if err != nil {
		c.t.Fatalf("stavetest: %v", err)
	}
	return l
}

// StartNodes starts stopped nodes with their entries in Configs, which may be new. It does not wait
// for the nodes to become ready.
func (c *Cluster) StartNodes(ids ...string) {
	c.t.Helper()
	for _, id := range ids {
		if !slices.Contains(c.ids, id) {
			c.mu.Lock()
			c.ids = append(c.ids, id)
			c.addHost(id)
			c.mu.Unlock()
			c.addMachine(id)
		}
		c.start(id)
	}
}

func (c *Cluster) addMachine(name string) {
	m := c.world.AddMachine(name, filepath.Join(c.dir, name))
	m.Disk.SetSyncTime(c.options.SyncTime)
}

// Disk returns the disk of a node or a host.
func (c *Cluster) Disk(id string) *testdisk.Disk {
	c.t.Helper()
	return &c.machine(id).Disk
}

func (c *Cluster) machine(id string) *world.Machine {
	c.t.Helper()
	c.check(id)
	return c.world.Machine(id)
}

func (c *Cluster) start(id string) {
	c.t.Helper()
	if c.program(id) != nil {
		c.startProgram(id)
		return
	}

	cfg := c.Configs[id]
	m := c.machine(id)
	m.SetDir(cfg.Dir)

	started := make(chan error, 1)
	m.Start(func(ctx context.Context, _ *world.Process) error {
		s, err := c.startServer(ctx, cfg)
		started <- err
		if err != nil {
			return nil //nolint:nilerr // the test fails with it below
		}

		<-ctx.Done() // even if the node has stopped by itself, so that the test can ask why
		return s.Close()
	})
	if err := <-started; err != nil {
		c.t.Fatalf("stavetest: start %s: %v", id, err)
	}
}

// startServer starts a node on the machine that ctx belongs to, with the replacements in the options.
func (c *Cluster) startServer(ctx context.Context, cfg stave.Config) (*stave.Server, error) {
	environment := seams.From(ctx)
	environment.LookupHost = c.options.LookupHost
	environment.Observer = c.options.Observer
	if c.options.Clock != nil {
		environment.Clock = c.options.Clock
	}
	if c.options.Faults != nil {
		environment.Faults = c.options.Faults
	}
	if c.options.Loopback {
		environment.Network = nil
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return stave.Start(seams.With(ctx, environment), cfg)
}

// addHost adds a host that cannot reach the isolated ones. The caller must hold mu.
func (c *Cluster) addHost(host string) {
	c.hosts = append(c.hosts, host)
	for _, other := range c.isolated {
		c.Network.CutBoth(host, other)
	}
}

func (c *Cluster) close() {
	c.Heal()
	c.closePrograms()

	var closing sync.WaitGroup
	c.mu.Lock()
	for cl := range c.clients {
		closing.Go(func() { _ = cl.Close() }) // the nodes may be stopped
	}
	c.mu.Unlock()

	closing.Wait()
	for _, id := range c.ids {
		closing.Go(func() {
			if err := c.world.Machine(id).Stop(context.Background()); err != nil {
				c.t.Errorf("stavetest: close %s: %v", id, err)
			}
		})
	}
	closing.Wait()
	c.world.Close()
}

func (c *Cluster) check(id string) {
	c.t.Helper()
	if names := c.names(); !slices.Contains(names, id) {
		c.t.Fatalf("stavetest: unknown node or host %q, want one of %q", id, names)
	}
}

// names returns the IDs of the nodes, followed by the names of the other hosts that have a program.
func (c *Cluster) names() []string {
	c.mu.Lock()
	defer c.mu.Unlock()

	names := c.IDs()
	for _, name := range slices.Sorted(maps.Keys(c.programs)) {
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// server returns the running node on a host, or nil.
func (c *Cluster) server(id string) *stave.Server {
	if p := c.runningProcess(id); p != nil {
		return p.Server()
	}
	return nil
}

// runningProcess returns the process on a host, or nil if the host is stopped or its program has returned.
func (c *Cluster) runningProcess(id string) *world.Process {
	if p := c.world.Machine(id).Process(); p != nil && !p.HasExited() {
		return p
	}
	return nil
}

// IDs returns the IDs of all nodes, running or not.
func (c *Cluster) IDs() []string { return slices.Clone(c.ids) }

// Server returns the node with the given ID, or nil if it is stopped. Isolating the node also
// isolates its in-process client.
func (c *Cluster) Server(id string) *stave.Server {
	c.t.Helper()
	c.check(id)
	return c.server(id)
}

// Client returns a new client that can connect to all nodes. Each client runs on its own simulated
// host. This method is safe for concurrent use.
func (c *Cluster) Client(opts ...client.Option) *client.Client {
	c.t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()

	host := fmt.Sprint("client", len(c.clients)+1)
	c.addHost(host)

	opts = append([]client.Option{client.WithDialer(c.Network.Host(host).Dial)}, opts...)
	cl, err := client.New(c.Endpoints(), opts...)
	if err != nil {
		c.t.Fatalf("stavetest: %v", err)
	}

	c.clients[cl] = host
	return cl
}

// Endpoints returns the API addresses of all nodes. They can be passed to Dial.
func (c *Cluster) Endpoints() (out []string) {
	for _, id := range c.ids {
		out = append(out, c.Configs[id].APIAddr)
	}
	return out
}

// Dial connects to an endpoint, for example on behalf of your own gRPC client. Connections from
// Dial are not affected by [Cluster.Isolate]. Dial is safe for concurrent use.
func (c *Cluster) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return c.Network.Host("dialer").Dial(ctx, addr)
}

// reachable returns the nodes that are running and not isolated.
func (c *Cluster) reachable() []string {
	c.mu.Lock()
	isolated := slices.Clone(c.isolated)
	c.mu.Unlock()
	return slices.DeleteFunc(
		c.names(),
		func(id string) bool { return c.server(id) == nil || slices.Contains(isolated, id) },
	)
}

// WaitReady waits until every node that is running and not isolated has caught up with a leader.
func (c *Cluster) WaitReady() {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	for _, id := range c.ids {
		for slices.Contains(c.RunningHosts(), id) && c.server(id) == nil {
			if platform.Sleep(ctx, 10*time.Millisecond) != nil {
				c.t.Fatalf("stavetest: the program on %s has not passed its context to stave.Start within %s", id, timeout)
			}
		}
		if slices.Contains(c.ExitedHosts(), id) {
			c.t.Fatalf("stavetest: the program on %s has exited: %v", id, c.AwaitExit(id))
		}
	}

	for _, id := range c.reachable() {
		if err := awaitCaughtUp(ctx, c.server(id)); err != nil {
			c.t.Fatalf("stavetest: %s is not ready: %v", id, err)
		}
	}
}

// Leader waits until a quorum confirms a leader, and returns the leader's ID.
func (c *Cluster) Leader() string {
	c.t.Helper()
	for deadline := time.Now().Add(timeout); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		for _, id := range c.reachable() {
			n := c.server(id).Node()
			if n == nil || !n.Leads() {
				continue
			}
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			err := n.Ready(ctx)
			cancel()
			confirmed := err == nil || errors.Is(err, state.ErrAwaitingRestore)
			if confirmed && n.Leads() {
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
			c.Network.CutBoth(host, other)
		}
	}
}

// Heal restores the whole network. It does not wait for the nodes to catch up; see WaitReady.
func (c *Cluster) Heal() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isolated = nil
	c.Network.HealAll()
}

// Stop shuts a node down and keeps its data. It has no effect on a stopped node.
func (c *Cluster) Stop(id string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	if err := c.machine(id).Stop(ctx); err != nil && !errors.Is(err, context.Canceled) {
		c.t.Fatalf("stavetest: stop %s: %v", id, err)
	}
}

// Crash is world.Machine.Crash for a node or a host.
func (c *Cluster) Crash(id string) {
	c.t.Helper()
	c.Kill(id)
	if err := c.machine(id).Crash(); err != nil {
		c.t.Fatalf("stavetest: %v", err)
	}
}

// Kill is world.Machine.Kill for a node or a host. It has no effect on a stopped one.
func (c *Cluster) Kill(id string) {
	c.t.Helper()
	m := c.machine(id)
	kill := m.Kill
	if c.program(id) == nil { // the path of a node's directory is part of its configuration
		kill = m.KillInPlace
	}
	if err := kill(); err != nil {
		c.t.Fatalf("stavetest: %v", err)
	}
}

// Restart stops a node if it is running, and starts it again with its existing data. Restart does
// not wait for the node to catch up; see WaitReady.
func (c *Cluster) Restart(id string) {
	c.t.Helper()
	c.Stop(id)
	c.start(id)
}

// awaitCaughtUp waits until a node is ready, or only awaits a restore.
func awaitCaughtUp(ctx context.Context, s *stave.Server) error {
	for {
		err := s.ReadyExceptPeers(ctx)
		if err != nil {
			return err
		}

		if node := s.Node(); node != nil && node.Leader() != "" {
			st, err := node.Read(ctx, raftnode.Linearizable.Administrative())
			if err == nil && st.AwaitsRestore() {
				return nil
			}
			return s.Ready(ctx)
		}
		if err := platform.Sleep(ctx, 10*time.Millisecond); err != nil {
			return s.Ready(ctx) // for the reason
		}
	}
}
