package tablet_test

import (
	"encoding/binary"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

func TestCost_AppendTakesOneSync(t *testing.T) {
	const syncTime = 100 * time.Millisecond
	runBuckets(t, 12, tablet.Config{}, func(t *testing.T, g *group) {
		for id := range catalog.ServerID(3) {
			g.machine(id).slowDown("sync", syncTime)
		}

		var writers sync.WaitGroup
		for _, req := range g.requests {
			time.Sleep(7 * time.Millisecond)
			writers.Go(func() {
				for range 5 {
					g.appendTo(req, syncTime*11/10, []byte("row"))
				}
			})
		}
		writers.Wait()
	})
}

func TestCost_IdleBucketsCauseNoWork(t *testing.T) {
	testkit.Slow(t)
	runBuckets(t, 300, tablet.Config{}, func(t *testing.T, g *group) {
		g.wantWritable(time.Second)
		time.Sleep(time.Second)

		var operations atomic.Int64
		g.machine(0).intercept(func(string, routing.TableBucket) error {
			operations.Add(1)
			return nil
		})
		time.Sleep(time.Minute)
		if got := operations.Load(); got > 60 {
			t.Errorf("a server made %d requests and log calls in a minute, want at most 60", got)
		}
	})
}

func TestCost_CatchingUpStaysWithinBudget(t *testing.T) {
	testkit.Slow(t)
	requireFetch(t)
	runBuckets(t, 60, tablet.Config{}, func(t *testing.T, g *group) {
		g.stop(2)
		for range 3 {
			for _, req := range g.requests {
				g.appendTo(req, time.Second, make([]byte, 250_000))
			}
		}

		m := g.machine(2)
		resume := m.hang("append")
		g.boot(2)
		time.Sleep(2 * time.Second)
		if mib := m.received.Load() >> 20; mib < 10 || mib > 18 {
			t.Errorf("the follower holds %d MiB, want its budget of 16 MiB and a response from each leader", mib)
		}

		resume()
		g.awaitHealthy()
	})
}

// cost is what a tablet server with 10,000 buckets causes in a minute. It is connected to a follower.
type cost struct {
	requests, peerCalls, sizes int64
	logEntries, logBytes       int64
}

// costCounters counts the calls between the nodes, and the bytes of the commands that they apply.
type costCounters struct {
	t                   *testing.T
	peerCalls, logBytes atomic.Int64
}

func (c *costCounters) BeforeCommand(cmd catalog.Command) {
	data, err := fsm.AppendCommand(nil, state.Envelope{}, cmd)
	if err != nil {
		c.t.Errorf("encode %s: %v", cmd.Kind(), err)
	}
	c.logBytes.Add(int64(len(data)))
}

func (*costCounters) AfterEntry(*state.State) {}

// peerListener counts the requests that a node receives, except for Raft's own messages.
type peerListener struct {
	net.Listener
	calls *atomic.Int64
}

func (l peerListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &peerConn{Conn: conn, calls: l.calls}, nil
}

type peerConn struct {
	net.Conn
	calls   *atomic.Int64
	pending []byte // the start of a frame
}

func (c *peerConn) Read(p []byte) (int, error) {
	// See package raftnet for the format.
	const (
		lengthOffset, typeOffset, methodOffset, headerBytes = 4, 12, 13, 30
		requestType, firstRaftMethod                        = 1, 0xF0
	)

	n, err := c.Conn.Read(p)
	c.pending = append(c.pending, p[:n]...)
	for len(c.pending) >= headerBytes {
		frameBytes := headerBytes + int(binary.BigEndian.Uint32(c.pending[lengthOffset:]))
		if len(c.pending) < frameBytes {
			break
		}
		if c.pending[typeOffset] == requestType && c.pending[methodOffset] < firstRaftMethod {
			c.calls.Add(1)
		}
		c.pending = c.pending[frameBytes:]
	}
	return n, err
}

func measureCost(t *testing.T, size sizeFunc) (used cost) {
	const buckets = 10_000
	synctest.Test(t, func(t *testing.T) {
		counters := &costCounters{t: t}
		cluster := testcluster.New(t, testcluster.Options{Size: 3, Observer: counters})
		for id, cfg := range cluster.Configs {
			listener := testkit.Must(cluster.Network.Host(id).Listen(cfg.Peers[id]))(t)
			cfg.RaftListener = peerListener{Listener: listener, calls: &counters.peerCalls}
			cluster.Configs[id] = cfg
		}
		cluster.StartNodes(cluster.IDs()...)
		cluster.WaitReady()

		// Every run measures the same period, so that it has the same periodic work.
		start := time.Now()
		s := startSizedServer(t, cluster, buckets, size)
		time.Sleep(time.Until(start.Add(time.Minute + time.Second)))
		if size != nil && s.totals().KnownBuckets != buckets {
			t.Fatalf("the totals are %+v, want all sizes", s.totals())
		}

		leader := s.leader()
		read := func() cost {
			return cost{
				requests: s.conn.requests.Load(), peerCalls: counters.peerCalls.Load(), sizes: s.conn.sizes.Load(),
				logEntries: int64(leader.Status().LastIndex), logBytes: counters.logBytes.Load() / 3,
			}
		}
		before := read()
		time.Sleep(time.Minute)
		used = read().minus(before)
	})
	return used
}

func (c cost) minus(o cost) cost {
	return cost{
		requests: c.requests - o.requests, peerCalls: c.peerCalls - o.peerCalls, sizes: c.sizes - o.sizes,
		logEntries: c.logEntries - o.logEntries, logBytes: c.logBytes - o.logBytes,
	}
}

func TestCost_SizesAddNoRequestsWhileIdleAndNothingToLog(t *testing.T) {
	testkit.Slow(t)
	without := measureCost(t, nil)
	idle := measureCost(t, uniformSize(&atomic.Int64{}))
	busy := measureCost(t, growingSize())
	t.Logf("without sizes %+v, idle %+v, busy %+v", without, idle, busy)

	// Periodic calls vary by one or two between runs. Passing sizes on takes a call for each keepalive.
	passesSizesOn := func(c cost) bool { return c.peerCalls-without.peerCalls > without.requests/2 }

	if idle.requests != without.requests || passesSizesOn(idle) || idle.sizes != 0 {
		t.Errorf("idle buckets cost %+v, want the requests and peer calls of %+v, and no sizes", idle, without)
	}
	if busy.requests != without.requests || busy.logEntries > without.logEntries || busy.logBytes > without.logBytes {
		t.Errorf("busy buckets cost %+v, want the requests and the log of %+v", busy, without)
	}
	if busy.sizes == 0 || !passesSizesOn(busy) {
		t.Errorf("busy buckets cost %+v, want sizes that a follower passes on", busy)
	}
}
