package node

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/configerr"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/consensus"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/staveflag"
)

const (
	devHost = "127.0.0.1"
	// maxDevNodes limits the number of nodes so that the API, HTTP and Raft port ranges do not
	// overlap.
	maxDevNodes = 9
	// devReady is the maximum time to wait for a leader.
	devReady = 60 * time.Second
)

// The ports of the first node, as offsets from the base port. The other nodes use the following ports.
const (
	apiPortOffset       = 1
	httpPortOffset      = 101
	raftPortOffset      = 201
	zooKeeperPortOffset = 301
	maxPort             = 65535
)

// DevConfig configures a DevCluster.
type DevConfig struct {
	// Nodes is the number of nodes.
	Nodes int
	// Dir gets a data directory for each node.
	Dir string
	// Addrs, if not nil, lists the API, HTTP and Raft address of each node, and overrides the base port.
	Addrs []string
	// ZooKeeper configures the first node's port. The other nodes use the following ports.
	ZooKeeper stave.ZooKeeperConfig
	// DisableLeaderBalancing makes bucket leadership independent of how long a test runs.
	DisableLeaderBalancing bool

	basePort int
	logLevel string
	demo     bool
	insecure bool
	memory   int64 // memory limit in bytes for all nodes combined
}

// DevCommand returns 'stave dev'.
func DevCommand(inv *command.Invocation) *cobra.Command {
	var f DevConfig
	c := &cobra.Command{
		Use: "dev", Short: "Run a local multi-node cluster for development",
		Annotations: command.WorksOffline(),
		Long: `Run a cluster in a single process on the loopback interface. API ports start at the
base port + 1, HTTP ports at + 101, and Raft ports at + 201. The command prints a line
that starts with "ready:" once a leader is serving requests, and shuts down gracefully
when interrupted. Without --data-dir, all data is deleted on exit.

You can type or pipe these commands to see how the cluster handles failures. The end of the
input does not stop it. If the leader fails, the time until a new leader serves is printed.

  stop [NODE]     stop a node as if it had been killed (default: the leader)
  isolate [NODE]  drop the traffic between a node and the other nodes (default: the leader)
  restart [NODE]  start a node again (default: all stopped nodes)
  heal [NODE]     reconnect a node (default: all isolated nodes)

With --zookeeper-addr, the first node serves ZooKeeper clients at that address, and the
other nodes at the following ports.

With --demo, the command also runs four tablet servers that replicate rows in memory, a
steady writer, a writer with a stale bucket count, and a reader that checks every
acknowledged row. It shows their counts, and suggests commands. After each rescale of
demo.orders, the writers start a new partition, and the latest ten are kept. The demo
also accepts these commands:

  stop tablet [ID]     kill a tablet server (default: the one that leads the most buckets)
  restart tablet [ID]  start it again with its rows (default: all stopped ones)

demo.clicks has no rows, but a made-up month of growth, so the leader rescales it for its
target bucket size. The demo also writes keys, holds a lock, and creates znodes. By default,
its ZooKeeper ports start at the base port + 301. It always needs a new cluster.`,
		Example: `  stave dev --demo
  stave dev --data-dir ./stave-data`,
		RunE: func(c *cobra.Command, _ []string) error {
			if f.demo && !c.Flags().Changed("log-level") {
				f.logLevel = "error" // warnings about the user's own faults would bury the demo's reports
			}
			return runDev(c.Context(), inv, f)
		},
	}

	c.Flags().IntVar(&f.Nodes, "nodes", 3, "number of nodes")
	c.Flags().StringVar(&f.Dir, "data-dir", "",
		"path to the data directory (default: a temporary directory that is deleted on exit)")
	c.Flags().IntVar(&f.basePort, "base-port", 7400, "base port number (0 lets the system choose free ports)")
	c.Flags().StringVar(&f.logLevel, "log-level", "warn", "log level: debug, info, warn or error; --demo selects error")
	c.Flags().BoolVar(&f.demo, "demo", false, "run tablet servers, writers and a reader on sample tables")
	c.Flags().BoolVar(&f.insecure, "insecure", false,
		"serve gRPC and HTTP on all interfaces, as a container requires; anyone who can connect has full access")

	server := flag.NewFlagSet("server", flag.ContinueOnError)
	staveflag.Define(server)
	c.Flags().StringVar(&f.ZooKeeper.Addr, "zookeeper-addr", "", server.Lookup("zookeeper-addr").Usage)
	c.Flags().BoolVar(&f.ZooKeeper.Plaintext, "zookeeper-plaintext", false, server.Lookup("zookeeper-plaintext").Usage)
	c.Flags().StringVar(&f.ZooKeeper.JAASFile, "zookeeper-jaas-file", "", server.Lookup("zookeeper-jaas-file").Usage)
	return c
}

func runDev(ctx context.Context, inv *command.Invocation, f DevConfig) (err error) {
	terminal := inv.Stderr
	inv.DetachOutput(true)
	screen := &statusScreen{w: inv.Stderr, canRedraw: func() bool { return ownsTerminal(terminal) }}
	inv.Stderr = screen
	log, err := staveflag.NewLogger(inv.Stderr, f.logLevel, "text")
	if err != nil {
		return localError(err)
	}

	memory, stopTuning := tuneMemory(inv)
	defer stopTuning()

	f.memory = memory
	if f.demo && f.ZooKeeper.Addr == "" {
		if highest := maxPort - zooKeeperPortOffset - f.Nodes; f.basePort > highest {
			return command.Usagef("invalid --base-port %d: must be at most %d with --demo", f.basePort, highest)
		}
		f.ZooKeeper.Addr = f.addr(zooKeeperPortOffset)
	}
	if f.Dir == "" {
		f.Dir, err = os.MkdirTemp("", "stave-dev-*")
		if err != nil {
			return command.Localf("create temporary directory: %w", err)
		}
		defer func() { err = errors.Join(err, os.RemoveAll(f.Dir)) }()
	}

	d, err := OpenDev(ctx, f, log)
	if err != nil {
		return command.IgnoreInterrupt(ctx, err)
	}
	defer func() { err = errors.Join(err, d.Close()) }()

	if err := d.AwaitReads(ctx); err != nil {
		return command.IgnoreInterrupt(ctx, err)
	}
	if f.demo {
		return runDemo(ctx, inv, f, d, screen, log)
	}

	if err := announceDev(inv, f, d, devHint); err != nil {
		return err
	}
	return controlDev(ctx, inv, d, d.Execute)
}

// announceDev prints the addresses of the cluster. Scripts wait for the last line.
func announceDev(inv *command.Invocation, f DevConfig, d *DevCluster, hint string) error {
	inv.Warn("console: http://%s/", d.HTTPAddrs[0])
	if f.basePort == 0 {
		inv.Warn("http: %s", strings.Join(d.HTTPAddrs, ","))
	}
	if f.ZooKeeper.Addr != "" {
		inv.Warn("zookeeper: %s", strings.Join(d.zookeeperAddrs, ","))
	}
	if inv.IsInteractive() {
		inv.Warn("hint: %s", hint)
	}

	return inv.Print("ready: export STAVE_ENDPOINTS=" + strings.Join(d.Endpoints, ",") + "\n")
}

// DevCluster is a set of nodes within this process. Its slices have one element for each node. The end-to-end
// tests of all commands run against it.
type DevCluster struct {
	Nodes     []*stave.Server // nil for a node that is stopped
	Configs   []stave.Config  // with the actual addresses, for a restart
	Endpoints []string        // the gRPC addresses
	HTTPAddrs []string

	zookeeperAddrs []string
	links          []*devLink
	// watchHistoryBytes is 0 for the default.
	watchHistoryBytes int64
}

// devFlagNames maps the fields of stave.Config to the flags of stave dev.
var devFlagNames = func() map[configerr.Field]string {
	names := configerr.Names{}
	for field, name := range staveflag.Define(new(flag.FlagSet)).FieldNames() {
		names[configerr.Field(field)] = name
	}
	names["RaftAddr"] = "--base-port"
	names["APIAddr"] = "--base-port"
	names["HTTPAddr"] = "--base-port"
	names["TLS"] = "a loopback address"
	return names
}()

// OpenDev starts all nodes.
func OpenDev(ctx context.Context, f DevConfig, log *slog.Logger) (*DevCluster, error) {
	if err := f.check(); err != nil {
		return nil, err
	}
	if err := f.checkDir(); err != nil {
		return nil, err
	}

	d := &DevCluster{Nodes: make([]*stave.Server, f.Nodes), Configs: f.configs(log)}
	if f.demo {
		d.watchHistoryBytes = demoWatchHistoryBytes
	}
	network := newDevNetwork()
	for range d.Configs {
		d.links = append(d.links, &devLink{network: network})
	}

	if f.basePort == 0 && f.Addrs == nil { // the nodes need each other's ports
		for i := range d.Configs {
			c := &d.Configs[i]
			l, err := d.links[i].Listen(c.RaftAddr)
			if err != nil {
				return nil, command.Localf("%w", err)
			}
			c.RaftListener = l
			c.Peers[c.ID] = l.Addr().String() // all nodes share the map
		}
	}

	for i := range d.Configs {
		if err := d.start(ctx, i); err != nil {
			return nil, errors.Join(err, d.Close())
		}
		s := d.Nodes[i]
		d.Endpoints = append(d.Endpoints, s.APIAddr())
		d.HTTPAddrs = append(d.HTTPAddrs, s.HTTPAddr())
		d.zookeeperAddrs = append(d.zookeeperAddrs, s.ZooKeeperAddr())
	}
	return d, nil
}

// start starts a node, and records its addresses for a restart.
func (d *DevCluster) start(ctx context.Context, i int) error {
	c := d.Configs[i]
	c.Logger = slog.New(mutingHandler{Handler: c.Logger.Handler(), muted: &d.links[i].crashed})
	if c.Insecure {
		c.AdvertiseAPI = c.APIAddr
		c.APIAddr = ":" + devPort(c.APIAddr)
		c.AdvertiseHTTP = c.HTTPAddr
		c.HTTPAddr = ":" + devPort(c.HTTPAddr)
	}

	// Start does not reject exposed ports on a replaced network, so they must be rejected here.
	if err := c.Validate(); err != nil {
		d.links[i].crash() // closes the Raft listener
		return command.Localf("%w", configerr.Rename(err, devFlagNames))
	}

	replacements := seams.Set{Network: d.links[i], WatchHistoryBytes: d.watchHistoryBytes, IsDisposable: true}
	s, err := stave.Start(seams.With(ctx, replacements), c)
	if err != nil {
		return command.Localf("%w", configerr.Rename(err, devFlagNames))
	}

	next := &d.Configs[i]
	next.RaftListener = nil
	next.RaftAddr = s.RaftAddr()
	next.APIAddr = s.APIAddr()
	next.HTTPAddr = s.HTTPAddr()
	if strings.HasSuffix(c.ZooKeeper.Addr, ":0") {
		next.ZooKeeper.Addr = s.ZooKeeperAddr()
	}

	d.Nodes[i] = s
	return nil
}

func (f DevConfig) check() error {
	highest := maxPort - raftPortOffset - f.Nodes
	switch {
	case f.Nodes < 1 || f.Nodes > maxDevNodes:
		return command.Usagef("invalid --nodes %d: must be between 1 and %d", f.Nodes, maxDevNodes)
	case f.basePort < 0 || f.basePort > highest:
		return command.Usagef("invalid --base-port %d: must be between 0 and %d", f.basePort, highest)
	}
	return nil
}

func devID(i int) string { return fmt.Sprintf("n%d", i+1) }

// nodeAddrs returns the listen addresses of the node with index i.
func (f DevConfig) nodeAddrs(i int) (api, http, raft string) {
	if f.Addrs != nil {
		return f.Addrs[3*i], f.Addrs[3*i+1], f.Addrs[3*i+2]
	}
	return f.addr(apiPortOffset + i), f.addr(httpPortOffset + i), f.addr(raftPortOffset + i)
}

// addr returns the address at an offset from the base port.
func (f DevConfig) addr(offset int) string {
	if f.basePort == 0 {
		return net.JoinHostPort(devHost, "0")
	}
	return net.JoinHostPort(devHost, fmt.Sprint(f.basePort+offset))
}

func (f DevConfig) configs(log *slog.Logger) []stave.Config {
	cluster := map[string]string{}
	out := make([]stave.Config, f.Nodes)
	for i := range f.Nodes {
		api, http, raft := f.nodeAddrs(i)
		cluster[devID(i)] = raft
		out[i] = stave.Config{
			ID: devID(i), Dir: filepath.Join(f.Dir, devID(i)), RaftAddr: raft, APIAddr: api, HTTPAddr: http,
			Peers: cluster, Logger: log, MemoryBytes: f.memory, QuotaBytes: raftnode.QuotaFor(f.memory / int64(f.Nodes)),
			ZooKeeper: f.ZooKeeper, DisableLeaderBalancing: f.DisableLeaderBalancing, Insecure: f.insecure,
			MovedFrom: consensus.AnyAddress, // all nodes move together if the ports change
		}
		out[i].ZooKeeper.Addr = addToPort(f.ZooKeeper.Addr, i)
	}
	return out
}

// addToPort returns addr with a higher port. An address without a fixed, numeric port is unchanged.
func addToPort(addr string, offset int) string {
	host, portText, err := net.SplitHostPort(addr)
	if err != nil {
		return addr
	}
	port, err := strconv.Atoi(portText)
	if err != nil || port == 0 {
		return addr
	}
	return net.JoinHostPort(host, strconv.Itoa(port+offset))
}

// checkDir rejects a data directory that was created for a different number of nodes, or that is
// missing a node's subdirectory. Such a node must not restart with empty state, because it could
// vote even though it has lost entries that it acknowledged.
func (f DevConfig) checkDir() error {
	var started, missing []string
	for i := range f.Nodes {
		dir := filepath.Join(f.Dir, devID(i))
		_, err := os.Stat(filepath.Join(dir, "identity.json"))
		switch {
		case errors.Is(err, fs.ErrNotExist):
			missing = append(missing, devID(i))
		case err != nil:
			return command.Localf("read %s: %w", dir, err)
		case !consensus.IsNew(dir):
			started = append(started, devID(i))
		}
	}

	if len(started) == 0 {
		return nil
	}
	if f.demo {
		return command.Localf("%s already contains a cluster, but the demo keeps its rows in memory and needs a new one: "+
			"omit --data-dir or --demo, or choose another directory", f.Dir)
	}
	if len(missing) > 0 {
		return command.Localf("%s contains data for %s, but the data for %s is missing: "+
			"restore %s, or delete %s to start a new cluster",
			f.Dir, strings.Join(started, ", "), strings.Join(missing, ", "), filepath.Join(f.Dir, missing[0]), f.Dir)
	}

	if _, err := os.Stat(filepath.Join(f.Dir, devID(f.Nodes))); err == nil {
		return command.Localf("%s contains data for more than %s: use the --nodes value that it was created with",
			f.Dir, plural.Count(f.Nodes, "node"))
	}
	return nil
}

// AwaitReads waits until every node serves a linearizable read, and therefore has the current
// state.
func (d *DevCluster) AwaitReads(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, devReady)
	defer cancel()
	for _, n := range d.Nodes {
		err := n.Ready(ctx)
		if n.Err() != nil {
			return command.Localf("node %s stopped: %w", n.ID(), configerr.Rename(n.Err(), devFlagNames))
		}
		if err != nil {
			return fmt.Errorf("no leader within %s: %w", devReady, err)
		}
	}
	return nil
}

// wait blocks until ctx is done or a node fails. If a node fails, wait returns that node's error.
func (d *DevCluster) wait(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	ends := make(chan error, len(d.Nodes))
	for i, n := range d.Nodes {
		if n == nil {
			continue
		}
		go func() {
			err := awaitStop(ctx, n)
			if err != nil {
				err = command.Localf("%s: %w", devID(i), err)
			}
			ends <- err
		}()
	}

	select {
	case err := <-ends:
		return err
	case <-ctx.Done(): // all nodes may be stopped
		return nil
	}
}

// Close stops the nodes one at a time, so that a leader can transfer leadership before it stops.
func (d *DevCluster) Close() error {
	var errs []error
	for _, n := range d.Nodes {
		if n != nil {
			errs = append(errs, n.Close())
		}
	}
	return errors.Join(errs...)
}
