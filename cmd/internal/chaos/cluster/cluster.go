package cluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/raftnode"
)

// Cluster is a cluster under test. It is safe for concurrent use.
type Cluster struct {
	backend  backend
	cfg      Config
	ids      []string // the initial nodes
	started  time.Time
	archive  *raftnode.Node
	archived bool
	// certErr is the error, if any, from issuing the certificates.
	certErr error

	net network
	dns *DNS

	mu             sync.Mutex
	spares         []string // the other nodes
	joined         []string // spares that are members or are being added
	running        map[string]bool
	paused         map[string]bool
	disks          map[string]testdisk.Mode // the disks that have a fault
	slowed         map[string]bool          // the disks with slow syncs
	dnsNames       map[string]string        // the name in each node's Raft address
	victim         string                   // see SetVictim
	selectedLeader string                   // the node that the selector "leader" last resolved to
	last           []string                 // the result of the last Select
	leader         string                   // the last leader seen
	counts         map[string]int
	meters         map[string]*meter
	events         []Event
	applied        uint64 // the archive's applied index when it was closed
	once           sync.Once
}

// Event records an action that was performed on the cluster.
type Event struct {
	At   time.Duration
	Kind string
	Text string
	// Faulty is true if any fault is in effect after the action. NoMajority is true if the clients
	// can then reach no majority of healthy nodes.
	Faulty, NoMajority bool
}

// NewSim creates a cluster that runs in virtual time. It must be called inside a synctest bubble.
func NewSim(cfg Config) *Cluster {
	cfg = cfg.withDefaults()
	c := newCluster(cfg)
	c.backend = newSim(cfg, c.dns, c.Endpoints)
	return c
}

// NewProc creates a cluster with the proxy backend.
func NewProc(cfg Config) (*Cluster, error) {
	cfg.Direct = cfg.Direct || len(cfg.Binaries) > 0
	return newProcCluster(cfg, func(hosts []string, _ *DNS) (fabric, error) { return newLoopback(hosts, cfg) })
}

// NewNetns creates a cluster with the netns backend, which uses TLS unless a program cannot. This process
// becomes the client host, so it must have been started with Unshare.
func NewNetns(cfg Config) (*Cluster, error) {
	cfg.TLS = cfg.Program == nil || cfg.Program.UsesTLS()
	return newProcCluster(cfg, newNamespaces)
}

func newProcCluster(cfg Config, connect func(hosts []string, dns *DNS) (fabric, error)) (*Cluster, error) {
	c := newCluster(cfg.withDefaults())
	f, err := connect(c.servers(), c.dns)
	if err != nil {
		return nil, err
	}
	c.backend, err = newProc(c.cfg, f, c.ids, c.spares)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// NodeIDs returns the IDs of the initial nodes, followed by those of the spares. A simulation has neither.
func (c Config) NodeIDs() []string {
	ids := c.initialIDs()
	for range c.Spares {
		ids = append(ids, nodeID(len(ids)))
	}
	return ids
}

func (c Config) initialIDs() (ids []string) {
	if c.Simulation {
		return nil
	}
	for i := range c.withDefaults().Nodes {
		ids = append(ids, nodeID(i))
	}
	return ids
}

func nodeID(i int) string { return fmt.Sprintf("n%d", i+1) }

func newCluster(cfg Config) *Cluster {
	c := &Cluster{
		cfg:      cfg,
		started:  time.Now(),
		running:  map[string]bool{},
		paused:   map[string]bool{},
		disks:    map[string]testdisk.Mode{},
		slowed:   map[string]bool{},
		dnsNames: map[string]string{},
		counts:   map[string]int{},
		meters:   map[string]*meter{},
	}
	c.ids = cfg.initialIDs()
	c.spares = cfg.NodeIDs()[len(c.ids):]

	c.dns = NewDNS(c.Count)
	for _, id := range cfg.NodeIDs() {
		c.dns.Register(hostName(id), cfg.peerIP(id))
		c.dnsNames[id] = hostName(id)
	}

	c.certErr = cfg.issue(c.peers())
	return c
}

// Supports returns an error that wraps ErrUnsupported if the cluster lacks a feature.
func (c *Cluster) Supports(f Feature) error {
	if slices.Contains(configuredFeatures, f) {
		return c.cfg.Supports(f)
	}
	return c.backend.supports(f)
}

// Config returns the configuration of the cluster.
func (c *Cluster) Config() Config { return c.cfg }

// Kind returns the name of the backend.
func (c *Cluster) Kind() string { return c.backend.kind() }

// StartTime returns the time at which the cluster was created. Event.At is relative to it.
func (c *Cluster) StartTime() time.Time { return c.started }

// Dir returns the directory of the cluster.
func (c *Cluster) Dir() string { return c.cfg.Dir }

// Nodes returns the IDs of the initial nodes, excluding spares. In a simulation, it returns the members.
func (c *Cluster) Nodes() []string {
	if c.cfg.Simulation {
		return c.Members()
	}
	return slices.Clone(c.ids)
}

// Spares returns the IDs of the nodes that are not initial ones.
func (c *Cluster) Spares() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.spares)
}

// allNodes returns all nodes, whether or not they are members.
func (c *Cluster) allNodes() []string { return slices.Concat(c.ids, c.Spares()) }

// Running returns the nodes that were started and have not been stopped or killed.
func (c *Cluster) Running() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []string
	for _, id := range slices.Concat(c.ids, c.spares) {
		if c.running[id] {
			out = append(out, id)
		}
	}
	return out
}

// IsDown reports whether a node or a tablet server is stopped.
func (c *Cluster) IsDown(id string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.running[id]
}

// Endpoints returns the API addresses of Nodes.
func (c *Cluster) Endpoints() []string {
	var out []string
	for _, id := range c.Nodes() {
		out = append(out, c.backend.apiAddr(id))
	}
	return out
}

// APIAddr returns the address of a node's API.
func (c *Cluster) APIAddr(id string) string { return c.backend.apiAddr(id) }

// RaftAddr returns the address at which other nodes reach a node.
func (c *Cluster) RaftAddr(id string) string { return c.backend.raftAddr(id) }

// Dial connects a client to an API address.
func (c *Cluster) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return c.backend.dial(ctx, addr)
}

// DialZooKeeper connects a client to the ZooKeeper port of a node, with TLS if the cluster uses it.
func (c *Cluster) DialZooKeeper(ctx context.Context, id string) (net.Conn, error) {
	cert, err := c.cfg.credentials(ClientHost)
	if err != nil {
		return nil, err
	}

	conn, err := c.backend.dial(ctx, c.backend.zooKeeperAddr(id))
	if err != nil || cert == nil {
		return conn, err
	}

	config := cert.Client()
	config.ServerName = id
	secure := tls.Client(conn, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return secure, nil
}

// Client creates a client for the given nodes, or for all nodes if no nodes are given. The caller
// must close the client.
func (c *Cluster) Client(nodes []string, opts ...client.Option) (*client.Client, error) {
	addrs := c.Endpoints()
	if len(nodes) > 0 {
		addrs = nil
		for _, id := range nodes {
			addrs = append(addrs, c.backend.apiAddr(id))
		}
	}
	own := []client.Option{client.WithDialer(c.backend.dial)}
	if c.cfg.Lake { // the cluster may be recovered into a new Raft group
		own = append(own, client.WithFollowRestore())
	}
	if c.cfg.TLS {
		own = append(own, client.WithCertsDir(c.CertsDir(ClientHost)))
	}
	return client.New(addrs, append(own, opts...)...)
}

// initial returns the initial cluster that every node is configured with.
func (c *Cluster) initial() map[string]string {
	out := map[string]string{}
	for _, id := range c.ids {
		out[id] = c.backend.raftAddr(id)
	}
	return out
}

// Open starts the initial nodes and the archive, and waits for a leader. It then starts the tablet
// servers, without waiting for them.
func (c *Cluster) Open(ctx context.Context) error {
	if c.certErr != nil {
		return c.certErr
	}

	for _, id := range c.ids {
		if err := c.backend.start(id); err != nil {
			return err
		}
		c.mu.Lock()
		c.running[id] = true
		c.mu.Unlock()
	}

	if err := c.awaitFirstLeader(ctx); err != nil {
		return err
	}
	if !c.cfg.NoArchive {
		if err := c.openArchive(ctx); err != nil {
			return err
		}
		c.archived = true
	}
	return c.Start(c.Tablets()...)
}

func (c *Cluster) awaitFirstLeader(ctx context.Context) error {
	ctx, release := c.UntilExit(ctx)
	defer release()

	if err := c.grantOperator(ctx); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	if _, err := c.AwaitLeader(ctx, ""); err != nil {
		if c.cfg.Program != nil {
			_, statusErr := c.Status(ctx, c.ids[0])
			err = errors.Join(err, statusErr)
		}
		return cmp.Or(context.Cause(ctx), err)
	}
	return nil
}

// Archived reports whether Open has started the archive.
func (c *Cluster) Archived() bool { return c.archived }

// Until polls a condition until it is met. The callback returns a description of what is still
// missing, or "" once the condition is met. If the timeout elapses first, Until returns an error
// that contains the last description.
func Until(ctx context.Context, within time.Duration, missing func(context.Context) string) error {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()

	last := ""
	for {
		now := missing(ctx)
		if now == "" {
			return nil
		}
		if ctx.Err() != nil { // prefer the previous description, because the latest one may report only the timeout
			return fmt.Errorf("timed out after %s: %s", within, cmp.Or(last, now))
		}
		last = now
		Sleep(ctx, 50*time.Millisecond)
	}
}

// Conn returns a direct connection to one node, without retries. The caller must close it.
func (c *Cluster) Conn(id string) (*grpc.ClientConn, error) {
	own := insecure.NewCredentials()
	if c.cfg.TLS {
		cert, err := c.cfg.credentials(ClientHost)
		if err != nil {
			return nil, err
		}
		own = credentials.NewTLS(cert.Client())
	}
	return grpc.NewClient("passthrough:///"+c.backend.apiAddr(id), grpc.WithTransportCredentials(own),
		grpc.WithContextDialer(c.backend.dial))
}

// Applied returns the archive's applied index at the time Finish closed it.
func (c *Cluster) Applied() uint64 { return c.applied }

// Finish clears all faults and stops the nodes and the archive. It leaves their files in place.
// Finish is idempotent.
func (c *Cluster) Finish() error {
	var err error
	c.once.Do(func() {
		err = errors.Join(c.stopLoops(), c.backend.close())
		c.countTabletEffects()
		if s, ok := c.backend.(*sim); ok {
			for range s.lostWrites() {
				c.Count(unsyncedLost)
			}
		}
		if c.archive != nil {
			c.applied = c.archive.Status().AppliedIndex
			err = errors.Join(err, c.archive.Close())
			c.archive = nil
		}
	})
	return err
}

// Sleep is platform.Sleep for faults and workloads, which continue with their next step if ctx is done.
func Sleep(ctx context.Context, d time.Duration) { _ = platform.Sleep(ctx, d) }
