package raftnode

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/consensus/raftlog"
	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// Network is how a node reaches others: Listen and Dial. The default is TCP;
// tests use one in memory. Connections must honour deadlines.
type Network = raftnet.Network

// Faults injects faults of the disk into the log and the stable store.
type Faults = raftlog.Faults

// Clock is a node's source of time. Elections and timeouts of raft itself use the runtime's
// clock.
type Clock interface {
	// Wall is the wall clock; it may jump.
	Wall() time.Time
	// Monotonic is a clock that never jumps, from an arbitrary origin.
	Monotonic() time.Duration
}

type systemClock struct{ origin time.Time }

func (systemClock) Wall() time.Time            { return time.Now() }
func (c systemClock) Monotonic() time.Duration { return time.Since(c.origin) }

// Config identifies a node and specifies where it runs. ID, Dir, RaftAddr or RaftListener and, for a
// new directory, InitialCluster are required; zero values of all other fields mean the default.
type Config struct {
	// ID is the node's id, unique in the cluster forever: 1 to 64 letters,
	// digits, '.', '_' and '-'.
	ID string
	// Dir holds everything the node keeps. It belongs to one running node.
	Dir string
	// RaftAddr is the host:port to listen on for other nodes. With port 0 the system chooses
	// a port, which also replaces port 0 in AdvertiseRaft and in the node's own entry of
	// InitialCluster. Node.RaftAddr returns the result.
	RaftAddr string
	// RaftListener, if set, is used instead of listening on RaftAddr, which defaults to the
	// listener's address. Open takes ownership: the listener is closed when Open fails or the
	// node is closed.
	RaftListener net.Listener
	// AdvertiseRaft is the host:port others reach RaftAddr at; default RaftAddr.
	// An unspecified host such as 0.0.0.0 is refused.
	AdvertiseRaft string
	// APIAddr and HTTPAddr are where other processes reach the API of this
	// node: clients learn the nodes of the cluster from them. Leave them empty if there is
	// no server.
	APIAddr, HTTPAddr string
	// InitialCluster maps the ids of the nodes that begin the cluster to their raft
	// addresses; all of them must be given the same. A node that is not in the map joins a
	// cluster of these nodes and never begins one.
	InitialCluster map[string]string
	// TLS is the node's certificate, see certs.Open. The raft port then takes only nodes of
	// the same authority, and package stave protects its other ports with it too. The node reads
	// changed files again while it runs.
	TLS *certs.Credentials
	// Insecure lets a node without TLS listen on addresses that other machines reach:
	// anyone who connects to one of them can read, write and destroy everything.
	Insecure bool

	// HeartbeatTimeout is how long a follower waits for the leader and a candidate for votes,
	// and how long a leader keeps its leadership without hearing from a majority; default 500
	// ms. The node extends it automatically for slow disks and links.
	HeartbeatTimeout time.Duration
	// SnapshotThreshold is the number of commands after which a node takes the next snapshot;
	// default 65,536. It counts commands, not log entries, which hold many commands each. The
	// log is kept back to the older one of the last two snapshots, so that a follower that
	// lags by less than the threshold needs no snapshot.
	SnapshotThreshold uint64
	// SnapshotInterval is how often a node checks whether a snapshot is due; default 10 s.
	SnapshotInterval time.Duration
	// MaxInFlight bounds the bytes of commands that a leader has accepted and not yet
	// replicated; default 32 MiB. Principals share it, and a single one gets 70%.
	// Further commands get ErrBusy.
	MaxInFlight int64

	// MemoryBytes is the memory that the node may use; default: unknown. A node reports
	// MEMORY_TOO_SMALL if the cluster's quota does not fit into it.
	MemoryBytes int64
	// QuotaBytes is the size of the state that this node can hold; default QuotaFor(MemoryBytes).
	// The smallest value among the voters is the cluster's quota, unless catalog.SetLimits sets
	// one. Commands that would exceed it fail with catalog.ErrNoSpace; see catalog.Usage.
	QuotaBytes int64

	// OnWait is called with what Open waits for with a new directory, such as "the initial
	// members n2, n3", each time that changes. peers is true if Open waits only for these
	// nodes to answer. Open continues when OnWait returns. Default: the wait is only logged.
	OnWait func(what string, peers bool)
	// OnNewDirectory is called once if Dir is new, after Open has locked it and before Open
	// contacts the initial members.
	OnNewDirectory func()

	// Network, Clock and Faults are seams with real defaults. A custom Network may protect
	// its connections itself, so it requires neither TLS nor Insecure.
	Network Network
	Clock   Clock
	Faults  Faults
	// Logger gets life-cycle events, leadership changes and faults that an operator may act
	// on; default: nothing is logged.
	Logger *slog.Logger
	// Registerer gets the node's metrics; default: none.
	Registerer prometheus.Registerer

	// newAddress is set if the system has chosen the advertised port.
	newAddress bool
	// level is the feature level of the build; tests set it to simulate another build.
	level catalog.FeatureLevel
	// apply, if set, replaces the state machine's ApplyBatch, which it gets as machine. Tests
	// use it to make applying slow or wrong.
	apply func(machine func([]*raft.Log) []any, logs []*raft.Log) []any
}

func (c Config) withDefaults() Config {
	c.HeartbeatTimeout = cmp.Or(c.HeartbeatTimeout, 500*time.Millisecond)
	c.SnapshotInterval = cmp.Or(c.SnapshotInterval, 10*time.Second)
	c.SnapshotThreshold = cmp.Or(c.SnapshotThreshold, 65_536)
	c.MaxInFlight = cmp.Or(c.MaxInFlight, 32<<20)
	c.QuotaBytes = cmp.Or(c.QuotaBytes, QuotaFor(c.MemoryBytes))
	c.level = cmp.Or(c.level, catalog.CurrentLevel)
	c.AdvertiseRaft = cmp.Or(c.AdvertiseRaft, c.RaftAddr)
	if c.Network == nil {
		c.Network = raftnet.TCP{}
	}
	if c.Clock == nil {
		c.Clock = systemClock{origin: time.Now()}
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	c.Logger = c.Logger.With("component", "raftnode", "node", c.ID)
	return c
}

var validID = regexp.MustCompile(`^[A-Za-z0-9._-]{1,64}$`)

// Validate reports every field that cannot be used, naming field, value and bound. Zero
// values of optional fields are valid.
func (c Config) Validate() error {
	if c.RaftListener != nil {
		c = c.boundTo(c.RaftListener.Addr().String())
	}
	var errs []error
	fail := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if !validID.MatchString(c.ID) {
		fail("Config.ID is %q, want 1 to 64 letters, digits, '.', '_' or '-'", c.ID)
	}
	if c.Dir == "" {
		fail("Config.Dir is not set")
	}
	if c.RaftAddr == "" {
		fail("Config.RaftAddr is not set")
	}
	if c.TLS != nil && len(c.TLS.Nodes()) == 0 {
		fail("%s is a client's: node %q needs one of its own, from 'stave cert node' or certs.Issue.Node", c.TLS, c.ID)
	} else if c.TLS != nil && !slices.Contains(c.TLS.Nodes(), c.ID) {
		fail("%s is for the nodes %q, and this is node %q", c.TLS, c.TLS.Nodes(), c.ID)
	}
	if c.Network == nil && c.RaftAddr != "" {
		if err := c.protects(c.RaftAddr); err != nil {
			fail("Config.RaftAddr %w", err)
		}
	}
	d := c.withDefaults()
	// The node's own address is complete once it listens.
	pending := func(addr string) bool { return addr == d.AdvertiseRaft && raftnet.HasZeroPort(c.RaftAddr) }
	if d.AdvertiseRaft != "" { // without it RaftAddr is missing, which is reported above
		if err := checkAddress("Config.AdvertiseRaft", d.AdvertiseRaft, pending(d.AdvertiseRaft)); err != nil {
			errs = append(errs, err)
		}
	}
	for id, addr := range c.InitialCluster {
		if !validID.MatchString(id) {
			fail("Config.InitialCluster: ID %q: want 1 to 64 letters, digits, '.', '_' or '-'", id)
		}
		if err := checkAddress("Config.InitialCluster: address of "+id, addr, id == c.ID && pending(addr)); err != nil {
			errs = append(errs, err)
		}
	}
	if own, ok := c.InitialCluster[c.ID]; ok && own != d.AdvertiseRaft {
		fail("Config.InitialCluster: address of %s is %s, but the node advertises %s", c.ID, own, d.AdvertiseRaft)
	}
	if v := d.HeartbeatTimeout; v < 10*time.Millisecond || v > time.Minute {
		fail("Config.HeartbeatTimeout %s is not in 10ms..1m", v)
	}
	if v := d.SnapshotInterval; v < 5*time.Millisecond || v > 24*time.Hour {
		fail("Config.SnapshotInterval %s is not in 5ms..24h", v)
	}
	if c.MemoryBytes < 0 {
		fail("Config.MemoryBytes %d is below 0 bytes", c.MemoryBytes)
	}
	if c.QuotaBytes < 0 {
		fail("Config.QuotaBytes %d is below 0 bytes", c.QuotaBytes)
	}
	if d.MaxInFlight < 2<<20 {
		fail("Config.MaxInFlight %d is below %d bytes", d.MaxInFlight, 2<<20)
	}
	return errors.Join(errs...)
}

// checkAdvertised returns an error unless addr is a host:port that other nodes can connect
// to.
func checkAdvertised(what, addr string) error { return checkAddress(what, addr, false) }

// checkAddress is checkAdvertised, but accepts port 0 if allowZero is set.
func checkAddress(what, addr string, allowZero bool) error {
	host, port, err := net.SplitHostPort(addr)
	switch {
	case err != nil:
		return fmt.Errorf("%s %q: %w", what, addr, err)
	case host == "" || port == "" || port == "0" && !allowZero:
		return fmt.Errorf("%s %q: want host and port", what, addr)
	}
	if n, err := strconv.ParseUint(port, 10, 16); err == nil && n == 0 && port != "0" || errors.Is(err, strconv.ErrRange) {
		return fmt.Errorf("%s %q: the port is %q, want 1 to 65535", what, addr, port)
	}
	if ip := net.ParseIP(host); ip != nil && ip.IsUnspecified() {
		return fmt.Errorf("%s %q: others cannot connect to a wildcard address", what, addr)
	}
	return nil
}
