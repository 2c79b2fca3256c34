package zookeeper_test

import (
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/testing/testkit"
	zk "github.com/stavedb/stave/internal/testing/testzk"
	"github.com/stavedb/stave/internal/zookeeper"
)

// ownPort is the host of the port that startPort starts, and maxPending its limit on handshakes.
const (
	ownPort    = "port"
	maxPending = 4
)

// startPort starts another ZooKeeper port of a node, whose limits the test controls.
func (c *cluster) startPort(node string) (*zookeeper.Server, *admission.Turnstile) {
	limits := admission.Limits{
		Memory: admission.NewBudget(1 << 30), Connections: admission.NewBudget(1000),
		Turnstile: admission.NewTurnstile(), MaxPending: maxPending,
	}
	cfg := zookeeper.Config{
		Node: c.Server(node).Node(), Limits: limits, MinTimeout: timeout, MaxTimeout: timeout,
		Logger: slog.New(slog.DiscardHandler), Registerer: prometheus.NewRegistry(),
	}

	l := testkit.Must(c.network.Host(ownPort).Listen(ownPort + ":2181"))(c.t)
	s := testkit.Must(zookeeper.Start([]zookeeper.Port{{Listener: l}}, cfg, func(err error) { c.t.Error(err) }))(c.t)
	c.t.Cleanup(s.Close)
	return s, limits.Turnstile
}

func TestPriority_SessionOutlivesWaitAtTurnstile(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		_, turnstile := c.startPort("n1")
		z := c.connect(ownPort)

		resume := turnstile.Hold()
		z.send(create("/a"))
		time.Sleep(3 * timeout)
		equal(c.t, "waiting requests", turnstile.Waiting(), 1)

		resume()
		equal(c.t, "code", z.receive().Code, int32(0))
	})
}

// Hundreds of sessions that read a large znode at once used to delay Raft until the leader was deposed.
func TestPriority_LargeResponsesWaitAtGate(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		s, _ := c.startPort("n1")
		z := c.connect(ownPort)
		z.must(zk.Create("/large", make([]byte, 900_000), zk.Persistent))

		const held = time.Second
		for name, tt := range map[string]struct {
			request zk.Request
			waits   bool
		}{
			"exists":    {zk.Exists("/large", false), false},
			"getData":   {zk.GetData("/large", true), true},
			"multiRead": {zk.MultiRead(zk.GetData("/large", false)), true},
		} {
			synctest.Wait()
			start := time.Now()
			time.AfterFunc(held, s.HoldGate())
			z.must(tt.request)
			equal(c.t, name+" waited", time.Since(start) >= held, tt.waits)
			time.Sleep(2 * held)
		}
	})
}

func TestPriority_HandshakesAreLimited(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		s, _ := c.startPort(c.Followers()[0])
		c.connect(ownPort)
		c.Isolate(c.Leader())

		var clients sync.WaitGroup
		for range 10 * maxPending {
			conn := c.dial(ownPort)
			clients.Go(func() {
				z, err := zk.Connect(conn, zk.Session{Timeout: timeout})
				if err != nil {
					c.t.Error(err)
					return
				}
				z.Close()
			})
		}

		time.Sleep(200 * time.Millisecond) // before the election
		equal(c.t, "handshakes in flight", s.Attaching(), maxPending)
		clients.Wait()
	})
}
