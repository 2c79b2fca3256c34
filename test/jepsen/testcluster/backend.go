package testcluster

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os/exec"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/raftnode"
)

// Hosts that are not nodes under test.
const (
	// ClientHost is the host of all clients; cutting it from a node cuts API calls.
	ClientHost = "client"
	// ArchiveHost is the host of the member that keeps the whole log.
	ArchiveHost = "archive"
)

// ErrUnsupported is returned for an action that a backend cannot run here; the error
// says why.
var ErrUnsupported = errors.New("not possible here")

// Config describes a cluster. Zero values mean the default.
type Config struct {
	// Nodes is the number of nodes that vote from the beginning; default 3. Spares is
	// the number of nodes that can be started and added later.
	Nodes, Spares int
	// Dir holds the directories of all nodes. Required.
	Dir string
	// SnapshotThreshold is how many commands make a snapshot due; default 400. The
	// log keeps twice as many commands.
	SnapshotThreshold uint64
	// SnapshotInterval is how often a node checks whether a snapshot is due; default
	// 1 s.
	SnapshotInterval time.Duration
	// OwnDisks is the size in megabytes of a separate file system for each node of
	// proc, which a power loss needs; see CanLosePower. 0: none.
	OwnDisks int64
	// Direct omits the proxies of proc, for benchmarks: links cannot be cut or
	// slowed.
	Direct bool
	// TLS gives nodes and clients certificates, in Dir, and encrypts all connections.
	TLS bool
	// Logger gets the log of the nodes in sim; default: nothing is logged.
	Logger *slog.Logger
	// Command makes the process of a node, or a process at ClientHost, from its
	// flags. It is required in proc. The program must call NodeSeams and run a server
	// with the result.
	Command func(host string, args ...string) *exec.Cmd
}

func (c Config) withDefaults() Config {
	if c.Nodes == 0 {
		c.Nodes = 3
	}
	if c.SnapshotThreshold == 0 {
		c.SnapshotThreshold = 400
	}
	if c.SnapshotInterval == 0 {
		c.SnapshotInterval = time.Second
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// Status is what a node reports about itself without asking other nodes.
type Status struct {
	ID, Role, Leader string
	Ready            bool // the result of raftnode's Node.Ready; only in proc
	Term             uint64
	Revision         catalog.Revision
	Incarnation      uint64
	Hash             uint64
	// Installed counts the snapshots installed since the process began, Full and
	// Stalled the writes to a full or hanging disk.
	Installed     int64
	Full, Stalled int64
	// Goroutines and Files are those of the process; 0 in sim.
	Goroutines, Files int
	Health            []string
}

// link has the faults of one direction between two hosts.
type link struct {
	cut   bool
	delay time.Duration
}

// backend has the operations that differ between sim and proc. Methods may be called
// concurrently, but only one at a time for each node.
type backend interface {
	kind() string
	// start starts a node and returns before it is open.
	start(id string) error
	stop(ctx context.Context, id string) error
	kill(id string) error
	pause(id string) error
	resume(id string) error
	powerLoss(id string) error
	// link sets the faults between one host and another, in one direction.
	link(from, to string, l link)
	reset(a, b string)
	disk(id string, mode DiskMode) error
	clock(id string, by time.Duration) error
	status(ctx context.Context, id string) (Status, error)
	raftAddr(id string) string
	apiAddr(id string) string
	dial(ctx context.Context, addr string) (net.Conn, error)
	// network returns the nodes' network for a host in this process.
	network(host string) raftnode.Network
	dir(id string) string
	// complaints returns log lines that no node should write, such as panics.
	complaints() []string
	close() error
}
