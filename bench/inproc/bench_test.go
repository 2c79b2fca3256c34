// Package inproc counts what a call costs on three nodes and a client that share one process:
// allocations, CPU time, thread wakeups, messages between the nodes and log syncs. Unlike rates, these
// counts change little on a busy machine. The nodes communicate over loopback and sync their writes.
package inproc

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/consensus/raftlog"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testzk"
	"github.com/stavedb/stave/raftnode"
)

// cluster is three nodes, and the counts of their activity.
type cluster struct {
	leader, follower *stave.Server
	messages, syncs  atomic.Int64
}

func (c *cluster) countSync(raftlog.Op) { c.syncs.Add(1) }

// countingListener counts the reads and writes on its connections. Frames that are sent together count
// as one message.
type countingListener struct {
	net.Listener
	count *atomic.Int64
}

func (l countingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return countingConn{c, l.count}, err
}

type countingConn struct {
	net.Conn
	count *atomic.Int64
}

func (c countingConn) Read(p []byte) (int, error) {
	defer c.count.Add(1)
	return c.Conn.Read(p)
}

func (c countingConn) Write(p []byte) (int, error) {
	c.count.Add(1)
	return c.Conn.Write(p)
}

const anyPort = "127.0.0.1:0"

// start starts a cluster whose nodes have the client ports in ports.
func start(b *testing.B, ports stave.Config) *cluster {
	c := &cluster{}
	options := testcluster.Options{Size: 3, Loopback: true, Faults: testdisk.AfterWrite(c.countSync)}
	nodes := testcluster.Start(b, options, func(cfg *stave.Config) {
		cfg.RaftListener = countingListener{cfg.RaftListener, &c.messages}
		cfg.APIAddr = ports.APIAddr
		cfg.ZooKeeper = ports.ZooKeeper
	})

	c.leader = nodes.Server(nodes.Leader())
	c.follower = nodes.Server(nodes.Followers()[0])
	return c
}

// counts returns the totals so far, by unit.
func (c *cluster) counts(b *testing.B) map[string]int64 {
	var u syscall.Rusage
	testkit.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return map[string]int64{
		"cpu-ns/op": u.Utime.Nano() + u.Stime.Nano(), "wakeups/op": u.Nvcsw,
		"messages/op": c.messages.Load(), "syncs/op": c.syncs.Load(),
	}
}

// operation is one call. Every call gets a different n.
type operation func(ctx context.Context, caller, n int) error

const maxCallers = 256

// run benchmarks op with several numbers of callers.
func (c *cluster) run(b *testing.B, name string, op operation) {
	var next atomic.Int64
	for _, callers := range []int{1, 16, maxCallers} {
		b.Run(fmt.Sprintf("%s/callers=%d", name, callers), func(b *testing.B) {
			b.ReportAllocs()
			before := c.counts(b)
			last := next.Load() + int64(b.N)
			var group sync.WaitGroup
			for caller := range callers {
				group.Go(func() {
					for n := next.Add(1); n <= last; n = next.Add(1) {
						ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
						err := op(ctx, caller, int(n))
						cancel()
						if err != nil {
							b.Error(err)
							return
						}
					}
				})
			}

			group.Wait()
			for unit, total := range c.counts(b) {
				b.ReportMetric(float64(total-before[unit])/float64(b.N), unit)
			}
		})
	}
}

var value = make([]byte, 200)

// runClient benchmarks writes and linearizable reads of 4,096 keys.
func (c *cluster) runClient(b *testing.B, name string, cl *client.Client) {
	keys := make([]string, 4096)
	var group sync.WaitGroup
	for i := range keys {
		keys[i] = fmt.Sprint("k", i*61%len(keys))
		group.Go(func() { _, _ = cl.Put(b.Context(), keys[i], value) }) // the reads report a missing key
	}

	group.Wait()
	c.run(b, name+"/put", func(ctx context.Context, _, n int) error {
		_, err := cl.Put(ctx, keys[n%len(keys)], value)
		return err
	})

	c.run(b, name+"/get", func(ctx context.Context, _, n int) error {
		_, _, err := cl.Get(ctx, keys[n%len(keys)])
		return err
	})
}

func BenchmarkEmbedded(b *testing.B) {
	c := start(b, stave.Config{})
	c.runClient(b, "leader", c.leader.Client())
	c.runClient(b, "follower", c.follower.Client())
	// This is the limit for get: ReadIndex without a client, and without reading a row.
	c.run(b, "leader/readindex", func(ctx context.Context, _, _ int) error {
		_, err := c.leader.Node().Read(ctx, raftnode.Linearizable)
		return err
	})
}

func BenchmarkGRPC(b *testing.B) {
	c := start(b, stave.Config{APIAddr: anyPort})
	cl, err := client.New([]string{c.leader.APIAddr()})
	testkit.NoError(b, err)
	defer cl.Close()
	c.runClient(b, "leader", cl)
}

func BenchmarkZooKeeper(b *testing.B) {
	c := start(b, stave.Config{ZooKeeper: stave.ZooKeeperConfig{Addr: anyPort}})
	for role, s := range map[string]*stave.Server{"leader": c.leader, "follower": c.follower} {
		sessions := make([]*testzk.Conn, maxCallers)
		for i := range sessions {
			conn, err := net.Dial("tcp", s.ZooKeeperAddr())
			testkit.NoError(b, err)
			sessions[i], err = testzk.Connect(conn, testzk.Session{Timeout: 40 * time.Second})
			testkit.NoError(b, err)
			b.Cleanup(sessions[i].Close)
		}

		const persistentSequential = 2
		create := testzk.Create("/"+role, value, persistentSequential)
		c.run(b, role+"/create", func(_ context.Context, caller, _ int) error {
			f, err := sessions[caller].Do(create)
			if err == nil && f.Code != 0 {
				err = fmt.Errorf("create: error %d", f.Code)
			}
			return err
		})
	}
}
