// Package testdirect repeats the tests of package client as if every node were in the client's process. Such a
// client passes its commands and point reads directly to the node, without gRPC.
package testdirect

import (
	"context"
	"net"
	"reflect"
	"runtime"
	"strings"
	"testing"

	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testcluster"
)

// Run runs each test as a subtest of t, which must be named TestDirect. The tests must not cut the client's
// connections, because that does not affect a direct path.
func Run(t *testing.T, tests ...func(*testing.T)) {
	t.Helper()
	for _, test := range tests {
		_, name, _ := strings.Cut(runtime.FuncForPC(reflect.ValueOf(test).Pointer()).Name(), ".Test")
		t.Run(name, test)
	}
}

// IsActive reports whether t was started by Run.
func IsActive(t *testing.T) bool { return strings.HasPrefix(t.Name(), "TestDirect/") }

// Dialer returns the dialer for a host. Within Run, its connections have a direct path.
func Dialer(t *testing.T, c *testcluster.Cluster, host string) func(context.Context, string) (net.Conn, error) {
	dial := c.Network.Host(host).Dial
	if !IsActive(t) {
		return dial
	}

	return func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := dial(ctx, addr)
		id, _, _ := strings.Cut(addr, ":")
		node := c.Server(id)
		if err != nil || node == nil || node.Node() == nil {
			return conn, err
		}
		s, err := server.New(server.Config{Node: node.Node()})
		if err != nil {
			return nil, err
		}
		return directConn{conn, s.NewDirect(), s}, nil
	}
}

type directConn struct {
	net.Conn
	*server.Direct
	server *server.Server
}

func (c directConn) Close() error {
	c.server.Close()
	return c.Conn.Close()
}
