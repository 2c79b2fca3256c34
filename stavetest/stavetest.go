// Package stavetest runs a Stave cluster in memory for tests.
//
//	cl := stavetest.NewCluster(t, 3)
//	c := cl.Client()
//	cl.Isolate(cl.Leader())
//	err := c.CreateDatabase(t.Context(), "shop") // succeeds on the new leader
//
// The nodes are real, and store their data in a temporary directory. The network is simulated, so no port is
// opened. Inside a [testing/synctest] bubble, elections and lease expiry take no real time; create the cluster
// inside the bubble. A write takes about a millisecond of the bubble's time, which does not advance while a
// goroutine waits for a sync.Mutex, so do not hold a contended mutex during a call.
//
// # Testing your own server
//
// [NewEmbeddedCluster] and [Cluster.AddHost] run your program on simulated hosts, which can be partitioned,
// killed, crashed and wiped. [Cluster.StartRows] checks its rows meanwhile. [TestReplogStore], [TestLogStore],
// [TestStore] and [TestBackupStore] check implementations of the storage interfaces. See
// docs/guides/testing-in-go.md.
//
// This package is stable.
package stavetest

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testcluster"
)

// syncTime is the duration of an fsync, on a node or a tablet server. Without one, a crash could never interrupt a write.
const syncTime = time.Millisecond

// Cluster is an in-memory cluster whose nodes have the IDs "n1", "n2" and so on. Its methods fail
// the test if an error occurs. Call them from the test's goroutine, unless a method is documented
// as safe for concurrent use. All nodes and clients are closed when the test finishes.
type Cluster struct {
	t    testing.TB
	core *testcluster.Cluster
}

// NewCluster starts a cluster of the given size and waits until every node is ready. The optional
// functions can modify each node's configuration, for example to set a logger.
func NewCluster(t testing.TB, size int, configure ...func(*stave.Config)) *Cluster {
	t.Helper()
	options := testcluster.Options{Size: size, SyncTime: syncTime}
	return &Cluster{t: t, core: testcluster.Start(t, options, configure...)}
}

// IDs returns the IDs of all nodes, running or not.
func (c *Cluster) IDs() []string {
	return c.core.IDs()
}

// Server returns the node with the given ID, or nil if it is stopped or its Program has not started it yet.
// Isolating the node also isolates its in-process client.
func (c *Cluster) Server(id string) *stave.Server {
	c.t.Helper()
	return c.core.Server(id)
}

// Client returns a new client that can connect to all nodes. Each client runs on its own simulated
// host. This method is safe for concurrent use.
func (c *Cluster) Client(opts ...client.Option) *client.Client {
	c.t.Helper()
	return c.core.Client(opts...)
}

// Endpoints returns the API addresses of all nodes. They can be passed to Dial.
func (c *Cluster) Endpoints() []string {
	return c.core.Endpoints()
}

// Dial connects to an endpoint, for example on behalf of your own gRPC client. Connections from
// Dial are not affected by [Cluster.Isolate]. Dial is safe for concurrent use.
func (c *Cluster) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return c.core.Dial(ctx, addr)
}

// WaitReady waits until every node that is running and not isolated has caught up with a leader.
func (c *Cluster) WaitReady() {
	c.t.Helper()
	c.core.WaitReady()
}

// Leader waits until a quorum confirms a leader, and returns the leader's ID.
func (c *Cluster) Leader() string {
	c.t.Helper()
	return c.core.Leader()
}

// Followers waits for a leader, and returns the IDs of the other nodes that are running and not isolated.
func (c *Cluster) Followers() []string {
	c.t.Helper()
	return c.core.Followers()
}

// Isolate drops all packets between the given node and all other nodes and clients, until Heal is
// called.
func (c *Cluster) Isolate(id string) {
	c.t.Helper()
	c.core.Isolate(id)
}

// IsolateClient drops all packets to and from the given client, until Heal is called. The client
// must have been returned by Cluster.Client.
func (c *Cluster) IsolateClient(cl *client.Client) {
	c.t.Helper()
	c.core.IsolateClient(cl)
}

// Heal restores the whole network. It does not wait for the nodes to catch up; see WaitReady.
func (c *Cluster) Heal() {
	c.core.Heal()
}

// Stop shuts a node down and keeps its data. It has no effect on a stopped node.
func (c *Cluster) Stop(id string) {
	c.t.Helper()
	c.core.Stop(id)
}

// Crash simulates a power failure. It stops a node or a host without transferring its leadership or finishing its
// calls, and resets its connections. A node loses the log entries that it has not synced.
//
// A tablet server on a host loses the records that were appended to each tablet.Log since its last completed Sync,
// even if an earlier Kill has already stopped the host. The log's Truncate method removes them when the log is next
// opened. All other files stay as they are at that instant.
func (c *Cluster) Crash(id string) {
	c.t.Helper()
	c.core.Crash(id)
}

// Kill is like Crash, but only the process fails, so a tablet server keeps its unsynced records. A later Crash can
// still lose them. A node may lose the write that it has in flight either way.
//
// Kill has no effect on a stopped node or host.
func (c *Cluster) Kill(id string) {
	c.t.Helper()
	c.core.Kill(id)
}

// Restart stops a node if it is running, and starts it again with its existing data. Restart does
// not wait for the node to catch up; see WaitReady.
func (c *Cluster) Restart(id string) {
	c.t.Helper()
	c.core.Restart(id)
}
