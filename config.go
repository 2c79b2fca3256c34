package stave

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/configerr"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/tlscreds"
	"github.com/stavedb/stave/internal/consensus/raftnet"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/raftnode"
)

// Config configures a node. Only Dir is required; zero values are defaults. Relative paths are
// resolved once, by Start.
type Config struct {
	// Dir holds the node's data, and is created if needed. Only one node can use it at a time.
	Dir string
	// ID identifies the node in its cluster: 1 to 64 letters, digits, '.', '_' and '-'. It is
	// required if Peers or Join is set. Otherwise, the default is "n1".
	ID string

	// Peers lists the initial members of a new cluster, as a map from node ID to Raft address. All
	// initial members need the same map, and all must be running for the cluster to form. If
	// neither Peers nor Join is set, the node is the only initial member.
	//
	// Nodes cannot distinguish their first start from the loss of their disks. If they have a port, they
	// therefore wait until [ApproveCreation] is called for one of them.
	//
	// Peers is only used when the data directory is new. To add a node to an existing cluster, set
	// Join on that node.
	Peers map[string]string
	// Join lists API addresses of a running cluster. A node with a new data directory adds itself
	// to that cluster, and becomes a voter after it has been ready for 10 s. With TLS,
	// an operator must add the node first.
	Join []string
	// NonVoter prevents the node from being promoted to a voter. It can only be used together with
	// Join.
	NonVoter bool
	// RequireExisting makes Start fail if Dir is new, and neither Peers nor Join is set. Without it, a node
	// without ports creates an empty cluster in a new directory.
	RequireExisting bool

	// RaftAddr, APIAddr and HTTPAddr are the host:port addresses to listen on. RaftAddr serves
	// other nodes, APIAddr serves gRPC clients, and HTTPAddr serves the JSON API, console, probes
	// and metrics. With port 0, the system chooses a port. An empty address disables the listener,
	// except that RaftAddr defaults to the node's entry in Peers. Membership changes and restores
	// through a follower need the leader's APIAddr.
	RaftAddr, APIAddr, HTTPAddr string
	// RaftListener, APIListener and HTTPListener, if set, are used instead of listening on
	// RaftAddr, APIAddr and HTTPAddr. The node closes them, even if Start fails.
	RaftListener, APIListener, HTTPListener net.Listener
	// AdvertiseRaft, AdvertiseAPI and AdvertiseHTTP are the host:port addresses at which other
	// nodes and clients reach the listeners. They default to the listeners' addresses. If the node
	// has an entry in Peers, AdvertiseRaft defaults to that entry instead.
	AdvertiseRaft, AdvertiseAPI, AdvertiseHTTP string
	// MovedFrom is the previous AdvertiseRaft of a member that has moved. Without it, a member does not start
	// at a new address, because its directory may be a copy. It has no effect after the move. Use "any" if the
	// address changes at every start; a recent copy can then take the place of a node that is down.
	MovedFrom string

	// TLS contains the node's credentials, as returned by certs.Open. Setting it enables TLS and
	// authentication on all ports. It also enables authentication in Server.Handler. The node
	// reloads the certificate files when they change.
	TLS *certs.Credentials
	// InitialOperators lists the common names of the client certificates that get the operator role when
	// the cluster is created. It requires TLS. Give all initial members the same list. It has no effect on
	// an existing cluster, so it never undoes a revocation.
	//
	// With TLS, every caller needs a permission. If the list is empty, only Server.Client and the members'
	// certificates have access until they grant one.
	InitialOperators []string
	// Insecure allows a node without TLS to serve other machines. Anyone who can connect can then read,
	// change and delete everything. It does not apply to Server.Handler.
	Insecure bool
	// HTTPHosts lists additional host names to accept in the Host header. When TLS is off, the node
	// checks that header to protect against DNS rebinding. IP addresses, names without a dot and
	// advertised names are always accepted.
	HTTPHosts []string
	// AuditLog receives a record for each request that is denied, that drops or brings back an object, or that
	// needs the admin or operator role. By default nothing is audited.
	AuditLog slog.Handler
	// MaxRequestsPerSecond limits the requests per second of one principal. By default there is no limit.
	MaxRequestsPerSecond int
	// AwaitRestore creates a cluster that replaces a lost one. Until a snapshot is restored, it is not ready, and the
	// calls of all applications wait, including those of Server.Client. It then takes the snapshot's cluster ID.
	// The setting applies if any initial member has it, and has no effect on an existing cluster.
	AwaitRestore bool

	// RegisterServices is called once to register the program's own gRPC services on the API port.
	// With TLS, each call and each message of a stream needs the certificate or token of a principal
	// that has at least one permission. Use Server.Authorize to require a particular one. These
	// messages do not count toward the node's memory budget. The node serves gRPC health and reflection.
	RegisterServices func(grpc.ServiceRegistrar)
	// Backup configures periodic backups. By default they are disabled.
	Backup BackupConfig
	// ZooKeeper configures the listener for ZooKeeper clients. By default it is disabled.
	ZooKeeper ZooKeeperConfig

	// Logger receives lifecycle events, warnings and errors. By default nothing is logged. A handler that
	// blocks does not stop the node: up to 1,024 records are queued, and later ones are dropped and counted.
	Logger *slog.Logger
	// Registerer is an additional registry for the node's metrics. The metrics are served at
	// /metrics whether or not it is set. Several nodes can share one Registerer. If it adds a
	// label that Stave also uses, such as "node", Stave's label gets the prefix "stave_".
	Registerer prometheus.Registerer
	// TracerProvider records a span for each call, command and read, including those of Server.Client. By default
	// tracing is off.
	TracerProvider trace.TracerProvider
	// PProf is the handler for the paths under /debug/pprof/, which only operators may access. For
	// example, a program that imports net/http/pprof can use http.DefaultServeMux.
	PProf http.Handler

	// MemoryBytes is the amount of memory that the node may use. It determines the default
	// QuotaBytes and the memory budget for requests. If MemoryBytes is not set, QuotaBytes defaults
	// to 2 GiB and the request budget is 3 GiB.
	MemoryBytes int64
	// QuotaBytes is the maximum size of the state that this node can store. The cluster's default
	// quota is the smallest QuotaBytes among the voters.
	QuotaBytes int64
	// DisableLeaderBalancing keeps bucket leadership where a failover left it. By default, it returns
	// gradually to the preferred replicas. Only the current leader's value is used, so set the same
	// value on all nodes.
	DisableLeaderBalancing bool
	// AutoFinalize enables the features of a new version as soon as every member runs it, after which the
	// previous version no longer starts. By default, an upgrade can be rolled back until an operator runs
	// "stave cluster finalize". Only the current leader's value is used.
	AutoFinalize bool
	// AllowUntestedRaft lets the node start although the program's go.mod selects versions of
	// hashicorp/raft or raft-wal that Stave was not tested with. Such a version may lose data.
	AllowUntestedRaft bool
	// HeartbeatTimeout is how long a follower waits for the leader before starting an election. The
	// node extends the timeout if disks or network links are slow. The default is 500 ms.
	HeartbeatTimeout time.Duration
	// SnapshotThreshold is the number of commands between Raft snapshots. By default, it grows with
	// the state; see [raftnode.Config]. SnapshotInterval is how often the node checks the threshold.
	// The default is 10 s.
	SnapshotThreshold uint64
	SnapshotInterval  time.Duration
	// MaxInFlightBytes limits the total size, in bytes, of the commands that a leader has accepted but
	// not yet replicated. The default is 32 MiB.
	MaxInFlightBytes int64

	// Start sets these fields from its context.
	seams      seams.Set
	fieldNames configerr.Names
}

// port holds pointers to the Config fields for one listener.
type port struct {
	name             string // prefix of the Config field names, such as "Raft" or "ZooKeeper."
	addr, advertised *string
	listener         *net.Listener
}

func (c *Config) ports() []port {
	return []port{
		{"Raft", &c.RaftAddr, &c.AdvertiseRaft, &c.RaftListener},
		{"API", &c.APIAddr, &c.AdvertiseAPI, &c.APIListener},
		{"HTTP", &c.HTTPAddr, &c.AdvertiseHTTP, &c.HTTPListener},
	}
}

// listeners returns all ports, including the ZooKeeper ports. Config.ports omits them, because
// they are not advertised by default.
func (c *Config) listeners() []port {
	return append(c.ports(), c.ZooKeeper.ports()...)
}

// withDefaults returns a copy of c with defaults applied. It also fills in the address of each
// listener that is already open.
func (c Config) withDefaults() Config {
	if c.ID == "" && !c.namesCluster() {
		c.ID = "n1"
	}

	c.RaftAddr = cmp.Or(c.RaftAddr, c.Peers[c.ID])
	c.AdvertiseRaft = cmp.Or(c.AdvertiseRaft, c.Peers[c.ID])
	for _, p := range c.listeners() {
		if l := *p.listener; l != nil {
			*p.addr = l.Addr().String()
			*p.advertised = raftnet.FillPort(*p.advertised, *p.addr)
		}
		*p.advertised = cmp.Or(*p.advertised, *p.addr)
	}

	if own, ok := c.Peers[c.ID]; ok && c.RaftListener != nil {
		c.Peers = maps.Clone(c.Peers)
		c.Peers[c.ID] = raftnet.FillPort(own, c.RaftAddr)
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// namesCluster reports whether the configuration says which cluster the node belongs to.
func (c *Config) namesCluster() bool { return len(c.Peers) > 0 || len(c.Join) > 0 }

// bootstrapsAlone reports whether the node creates a one-node cluster if its directory is new.
func (c *Config) bootstrapsAlone() bool {
	if !c.namesCluster() {
		return !c.RequireExisting
	}
	_, isInitialMember := c.Peers[c.ID]
	return isInitialMember && len(c.Peers) == 1
}

// needsApproval reports whether a new directory creates a cluster only after ApproveCreation. Whoever can reach a
// node might otherwise take an empty cluster for the lost one.
func (c *Config) needsApproval() bool {
	hasPort := slices.ContainsFunc(c.listeners(), func(p port) bool { return *p.addr != "" })
	isReachable := hasPort && !c.seams.IsDisposable
	return c.RequireExisting || isReachable
}

// trustsNetwork reports whether ports without TLS may be reachable from other machines.
func (c *Config) trustsNetwork() bool { return c.Insecure || c.seams.Network != nil }

// prepare validates the configuration, and opens its listeners. The caller must close them, even after
// an error.
func (c *Config) prepare() error {
	if err := c.Validate(); err != nil {
		return err
	}
	if err := c.resolvePaths(); err != nil {
		return err
	}

	awaitCheck := detach(c.Backup.checkDir)
	if err := awaitCheck(probePatience); err != nil {
		return err
	}
	return c.listen()
}

// resolvePaths makes the paths absolute, so that the program can change its working directory.
func (c *Config) resolvePaths() error {
	for _, path := range []*string{&c.Dir, &c.Backup.Dir, &c.ZooKeeper.JAASFile} {
		if *path == "" {
			continue
		}
		abs, err := platform.Abs(*path)
		if err != nil {
			return fmt.Errorf("resolve %s: %w", *path, err)
		}
		*path = abs
	}
	return nil
}

// field is the name of a Config field, as it appears in error messages.
type field = configerr.Field

// problems collects the errors in a configuration.
type problems []error

func (p *problems) addf(format string, args ...any) {
	*p = append(*p, configerr.Errorf(format, args...))
}

// Validate reports all invalid fields. Start calls it.
func (c Config) Validate() error {
	c = c.withDefaults()

	var errs problems
	switch {
	case len(c.Peers) > 0 && len(c.Join) > 0:
		errs.addf("%s and %s are both set: use %s to join a running cluster, or %s to start one",
			field("Join"), field("Peers"), field("Join"), field("Peers"))
	case c.ID == "": // it has a default unless Peers or Join is set
		return configerr.Errorf("%s is not set, but %s and %s require it", field("ID"), field("Peers"), field("Join"))
	case c.RaftAddr == "" && len(c.Peers) > 0:
		errs.addf("%s is %q, which is not among the IDs in %s: %s", field("ID"), c.ID, field("Peers"),
			strings.Join(slices.Sorted(maps.Keys(c.Peers)), ", "))
	case c.RaftAddr == "" && len(c.Join) > 0:
		errs.addf("%s is not set, but %s requires it", field("RaftAddr"), field("Join"))
	}

	errs = append(errs, c.validateJoin(), c.validateTLS())
	for _, p := range c.ports() {
		errs = append(errs, p.validate())
	}
	if c.MaxRequestsPerSecond < 0 {
		errs.addf("%s is %d, want 0 or more", field("MaxRequestsPerSecond"), c.MaxRequestsPerSecond)
	}

	errs = append(errs, c.Backup.validate(), c.validateZooKeeper())
	if err := c.nodeConfig().Validate(); err != nil {
		errs = append(errs, configerr.Rename(err, map[field]field{
			"InitialCluster": "Peers", "ContainerRetention": "ZooKeeper.ContainerRetention",
		}))
	}
	return errors.Join(errs...)
}

func (c *Config) validateJoin() error {
	if len(c.Join) == 0 {
		if c.NonVoter {
			return configerr.Errorf("%s is set without %s: initial members are always voters", field("NonVoter"), field("Join"))
		}
		return nil
	}

	// A new client checks its endpoints without connecting.
	cl, err := client.New(c.Join)
	if err != nil {
		return configerr.Errorf("%s: %w", field("Join"), err)
	}
	return cl.Close()
}

func (c *Config) validateTLS() error {
	if c.TLS != nil && c.Insecure {
		return configerr.Errorf("%s is set although %s provides certificates: remove one of them",
			field("Insecure"), field("TLS"))
	}
	if c.TLS != nil || c.trustsNetwork() {
		return nil
	}

	for _, p := range c.ports() {
		if isExposed(*p.addr) {
			return configerr.Errorf(
				"%s %s is reachable from other machines, but TLS is not configured: set %s, or %s on a trusted network",
				field(p.name+"Addr"), *p.addr, field("TLS"), field("Insecure"))
		}
	}
	return nil
}

func (p port) validate() error {
	if *p.addr == "" {
		return nil
	}
	if l := *p.listener; l != nil && l.Addr().Network() != "tcp" {
		return nil
	}
	if _, _, err := net.SplitHostPort(*p.addr); err != nil {
		return configerr.Errorf("%s is %q, want host:port", field(p.name+"Addr"), *p.addr)
	}
	if p.name == "Raft" {
		return nil // raftnode checks the advertised address
	}

	host, port, err := net.SplitHostPort(*p.advertised)
	if err != nil || port == "" {
		return configerr.Errorf("invalid %s %q: want host:port", field("Advertise"+p.name), *p.advertised)
	}
	if host == "" || net.ParseIP(host).IsUnspecified() {
		return configerr.Errorf("cannot advertise the wildcard address %q: set %s", *p.advertised, field("Advertise"+p.name))
	}
	return nil
}

// isExposed reports whether other machines can reach a listen address.
func isExposed(addr string) bool {
	_, _, err := net.SplitHostPort(addr)
	return err == nil && !tlscreds.Loopback(addr)
}

// nodeConfig returns the configuration of the Raft node. The caller must already have applied
// withDefaults.
func (c Config) nodeConfig() raftnode.Config {
	n := raftnode.Config{
		ID: c.ID, Dir: c.Dir, RaftAddr: c.RaftAddr, AdvertiseRaft: c.AdvertiseRaft, APIAddr: c.AdvertiseAPI,
		HTTPAddr: c.AdvertiseHTTP, ZooKeeperAddr: c.ZooKeeper.Advertise,
		InitialCluster: c.Peers, RequireExisting: c.needsApproval(), MovedFrom: c.MovedFrom,
		TLS: c.TLS, Insecure: c.Insecure, InitialOperators: c.InitialOperators,
		HeartbeatTimeout: c.HeartbeatTimeout, SnapshotThreshold: c.SnapshotThreshold, SnapshotInterval: c.SnapshotInterval,
		MaxInFlightBytes: c.MaxInFlightBytes, MemoryBytes: c.MemoryBytes, QuotaBytes: c.QuotaBytes,
		ContainerRetention: c.ZooKeeper.ContainerRetention, DisableLeaderBalancing: c.DisableLeaderBalancing,
		AutoFinalize: c.AutoFinalize, AwaitRestore: c.AwaitRestore, LookupHost: c.lookupHost(),
		AllowUntestedRaft: c.AllowUntestedRaft,
		Network:           raftNetwork{c.network(), c.RaftListener}, Clock: c.seams.Clock, Faults: c.seams.Faults,
		Observer: c.seams.Observer, WatchHistoryBytes: c.seams.WatchHistoryBytes, Logger: c.Logger,
	}
	if c.RaftAddr == "" {
		n.RaftAddr = inProcessHost + ":0"
		n.AdvertiseRaft = ""
		n.Network = noNetwork{}
	}
	return n
}

func (c Config) network() raftnode.Network {
	if c.seams.Network == nil {
		return tcp{}
	}
	return c.seams.Network
}

// lookupHost returns the resolver for the node's network, or nil if that network takes names.
func (c Config) lookupHost() func(context.Context, string) ([]string, error) {
	if c.seams.Network == nil {
		return net.DefaultResolver.LookupHost
	}
	return c.seams.LookupHost
}
