package zookeeper_test

import (
	"io"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testcluster"
	zk "github.com/stavedb/stave/internal/testing/testzk"
)

const timeout = 12 * time.Second

// cluster is an in-memory cluster in which every node serves the ZooKeeper protocol.
type cluster struct {
	*testcluster.Cluster
	t       *testing.T
	network *memnet.Network
}

// inCluster starts a cluster of the given size and runs the test against it in virtual time.
func inCluster(t *testing.T, size int, test func(*cluster), configure ...func(*stave.Config)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{t: t}
		c.Cluster = testcluster.Start(t, testcluster.Options{Size: size}, append(configure, func(cfg *stave.Config) {
			cfg.ZooKeeper.Addr = cfg.ID + ":2181"
		})...)
		c.network = c.Network
		test(c)
	})
}

func (c *cluster) dial(node string) net.Conn {
	c.t.Helper()
	return c.dialFrom("dialer", node)
}

func (c *cluster) dialFrom(host, node string) net.Conn {
	c.t.Helper()
	conn, err := c.network.Host(host).Dial(c.t.Context(), node+":2181")
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// connect opens a new session.
func (c *cluster) connect(node string) *client {
	c.t.Helper()
	return c.attach(c.dial(node), zk.Session{Timeout: timeout})
}

func (c *cluster) attach(conn net.Conn, s zk.Session) *client {
	c.t.Helper()
	z, err := zk.Connect(conn, s)
	if err != nil {
		c.t.Fatalf("connect to session %d: %v", s.ID, err)
	}
	c.t.Cleanup(z.Close)
	return &client{z, c.t}
}

// word sends a four-letter command to a node and returns the output.
func (c *cluster) word(node, word string) string {
	c.t.Helper()
	conn := c.dial(node)
	if _, err := io.WriteString(conn, word+"\n"); err != nil {
		c.t.Fatal(err)
	}
	out, _ := io.ReadAll(conn)
	return string(out)
}

type client struct {
	*zk.Conn
	t *testing.T
}

// want executes a request and checks the response's error code. If any pointers are
// given, it decodes the response body into them and checks that no bytes remain.
func (z *client) want(code int32, r zk.Request, pointers ...any) zk.Frame {
	z.t.Helper()
	f, err := z.Do(r)
	if err != nil || f.Code != code {
		z.t.Fatalf("request with opcode %d: code = %d, error = %v, want code %d", r.Op, f.Code, err, code)
	}
	if rest := zk.Decode(f.Body, pointers...); len(rest) > 0 && (len(pointers) > 0 || code != 0) {
		z.t.Fatalf("the response to opcode %d has %d trailing bytes", r.Op, len(rest))
	}
	return f
}

func (z *client) must(requests ...zk.Request) {
	z.t.Helper()
	for _, r := range requests {
		z.want(0, r)
	}
}

func (z *client) send(requests ...zk.Request) {
	z.t.Helper()
	if err := z.Send(requests...); err != nil {
		z.t.Fatal(err)
	}
}

func (z *client) receive() zk.Frame {
	z.t.Helper()
	f, err := z.Receive()
	if err != nil {
		z.t.Fatal(err)
	}
	return f
}

// wantEvents checks the events that have arrived since the last call.
func (z *client) wantEvents(want ...zk.Event) {
	z.t.Helper()
	z.must(zk.Sync())
	if !slices.Equal(z.Events, want) {
		z.t.Errorf("events = %v, want %v", z.Events, want)
	}
	z.Events = nil
}

func (z *client) wantLost() {
	z.t.Helper()
	select {
	case <-z.Lost():
	case <-time.After(time.Second):
		z.t.Fatal("the connection is still open, want it to be closed")
	}
}

func create(path string) zk.Request { return zk.Create(path, nil, zk.Persistent) }

func set(path, data string) zk.Request { return zk.SetData(path, []byte(data), zk.Any) }

func event(t int32, path string) zk.Event { return zk.Event{Type: t, Path: path} }

func equal(t *testing.T, what string, got, want any) {
	t.Helper()
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}
