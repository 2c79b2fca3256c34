package zookeeper_test

import (
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog/znode"
	zk "github.com/stavedb/stave/internal/testing/testzk"
)

func smallMemory(c *stave.Config) { c.MemoryBytes = 256 << 20 }

// startRequests opens n sessions. On each session, it sends only the header of a maximum-size
// write. The node reserves most of the host's memory budget for the first write, and the other
// writes wait.
func (c *cluster) startRequests(node string, n int) (conns []net.Conn) {
	c.t.Helper()
	for i := range n {
		conns = append(conns, c.dial(node))
		c.attach(conns[i], zk.Session{Timeout: 10 * time.Minute})
	}
	for _, conn := range conns {
		if _, err := conn.Write(zk.Encode(int32(znode.MaxDataBytes), int32(1), int32(5))); err != nil {
			c.t.Fatal(err)
		}
	}
	time.Sleep(time.Second)
	return conns
}

// An idle session stays connected while other connections of its host wait for memory.
func TestLimits_PingsDoNotWaitForMemory(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		z := c.connect("n1")
		c.startRequests("n1", 2)
		select {
		case <-z.Lost():
			c.t.Error("the idle connection was lost")
		case <-time.After(2 * timeout):
		}
	}, smallMemory)
}

// Large requests that do not fit in the memory budget wait. The host's other sessions are not
// delayed, and the host can still open connections and set watches.
func TestLimits_LargeRequestsDoNotBlockHost(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		z := c.connect("n1")
		c.startRequests("n1", 3)
		start := time.Now()
		z.must(create("/a"), zk.Exists("/a", true))
		c.connect("n1").must(set("/a", "x"))
		equal(c.t, "delay of small requests", time.Since(start) < time.Second, true)
	}, smallMemory)
}

// The protocol has no error messages, so the log must identify the limit that was exceeded.
func TestLimits_AreLogged(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	out, err := os.Create(log)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = out.Close() })

	inCluster(t, 1, func(c *cluster) {
		z := c.connect("n1")
		for want, r := range map[string]zk.Request{
			"their quota of":            zk.Create("/a", make([]byte, 2<<20), zk.Persistent),
			"the path has 20001 bytes":  create("/" + strings.Repeat("x", 20_000)),
			"the ACL has 129 entries":   zk.SetACL("/", zk.Any, slices.Repeat([]zk.ACL{zk.Open}, 129)...),
			"more than 65536 operation": zk.Multi(slices.Repeat([]zk.Request{zk.Check("/", 0)}, 65_537)...),
		} {
			_, _ = z.Do(r)
			if text, _ := os.ReadFile(log); !strings.Contains(string(text), want) {
				c.t.Errorf("the log does not contain %q", want)
			}
		}
	}, func(c *stave.Config) {
		c.QuotaBytes = 1 << 20
		c.Logger = slog.New(slog.NewTextHandler(out, nil))
	})
}

// If several responses do not fit in the memory budget together, they are built one at a time.
func TestLimits_LargeResponsesDoNotDeadlock(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		c.connect("n1").must(zk.Create("/large", make([]byte, 1<<20), zk.Persistent))
		var readers []*client
		for range 4 {
			readers = append(readers, c.connect("n1"))
		}

		blocker := c.startRequests("n1", 1)[0]
		for _, z := range readers {
			z.send(zk.MultiRead(slices.Repeat([]zk.Request{zk.GetData("/large", false)}, 17)...))
		}

		time.Sleep(time.Second)
		_ = blocker.Close()
		for _, z := range readers {
			equal(c.t, "code", z.receive().Code, int32(0))
		}
	}, smallMemory)
}
