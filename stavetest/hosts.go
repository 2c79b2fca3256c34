package stavetest

import (
	"context"
	"net"
	"slices"
	"testing"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/internal/testing/testcluster"
)

// Program is the main function of your server. It runs until ctx is done, then shuts down and returns. It is
// called again for each restart, and must use only the network and the directory of h. If it passes ctx, or a context
// that is derived from it, to stave.Start, that node uses the simulated network. If it passes one to tablet.Start,
// each sync of a log takes a millisecond, and [Cluster.Crash] loses the unsynced records. The host keeps track of them
// in the subdirectory "tablet.db.synced" of tablet.Config.Dir.
//
// After a crash or a kill, the old call still shuts down, without a network and in a directory that is no longer
// used. It may overlap with the next one. Any other call's error fails the test, unless [Cluster.AwaitExit] returns it.
type Program func(ctx context.Context, h *Host) error

// Host is a simulated machine, as one run of its Program sees it. Its methods are safe for concurrent use.
type Host struct{ process *testcluster.Process }

// Name returns the host name, by which other hosts reach it.
func (h *Host) Name() string { return h.process.Name }

// Index returns the number of hosts with a program that were added before this one. It is a suitable tablet server ID.
func (h *Host) Index() int { return h.process.Index }

// Dir returns the directory for all of the host's files. Its path changes after a crash or a kill.
func (h *Host) Dir() string { return h.process.Dir }

// Listen listens on "NAME:PORT", where NAME is the host's name or empty.
func (h *Host) Listen(addr string) (net.Listener, error) { return h.process.Listen(addr) }

// Dial connects to "NAME:PORT". Use it in client.WithDialer, and for the traffic between your servers.
func (h *Host) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return h.process.Dial(ctx, addr)
}

// Endpoints returns the API addresses of the cluster's initial nodes, for client.New.
func (h *Host) Endpoints() []string { return slices.Clone(h.process.Endpoints) }

// NodeConfig returns the configuration for a node on this host. The ID is the host's name, the directory is "node" in
// Dir, and the Raft and API ports are 7601 and 7401. It has Peers on an initial host, and Join on one that was added.
func (h *Host) NodeConfig() stave.Config { return h.process.Node }

func (p Program) adapt(ctx context.Context, process *testcluster.Process) error {
	return p(ctx, &Host{process: process})
}

// NewEmbeddedCluster runs a program that embeds a node on the hosts "n1", "n2" and so on, and waits until every node
// is ready. It must be called in a [testing/synctest] bubble.
func NewEmbeddedCluster(t testing.TB, size int, program Program) *Cluster {
	t.Helper()
	c := &Cluster{t: t, core: testcluster.New(t, testcluster.Options{Size: size, SyncTime: syncTime})}
	for _, id := range c.IDs() {
		c.AddHost(id, program)
	}
	c.WaitReady()
	return c
}

// AddHost starts a program on a new host, without waiting for it. The methods that accept a node ID also accept the
// host's name. The cluster must be in a [testing/synctest] bubble.
func (c *Cluster) AddHost(name string, program Program) {
	c.t.Helper()
	c.core.AddHost(name, program.adapt)
}

// AwaitExit waits for up to a minute until a host's program returns by itself, and returns its error.
func (c *Cluster) AwaitExit(host string) error {
	c.t.Helper()
	return c.core.AwaitExit(host)
}

// Dir returns the current data directory of a node or a host.
func (c *Cluster) Dir(id string) string {
	c.t.Helper()
	return c.core.Dir(id)
}

// Wipe crashes a node or a host and deletes its files, as if its disk were replaced.
func (c *Cluster) Wipe(id string) {
	c.t.Helper()
	c.core.Wipe(id)
}

// Partition drops all packets between nodes or hosts of different groups, until Heal is called. Clients, and
// those that are in no group, still reach everyone, so a partition can be partial.
func (c *Cluster) Partition(groups ...[]string) {
	c.t.Helper()
	c.core.Partition(groups...)
}

// Cut drops all packets in one direction, until Heal is called.
func (c *Cluster) Cut(from, to string) {
	c.t.Helper()
	c.core.Cut(from, to)
}
