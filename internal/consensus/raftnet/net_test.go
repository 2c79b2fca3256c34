package raftnet

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
)

const (
	testCluster = "cluster-1"
	testBuild   = 7
)

func dirOf(node string) string  { return "dir-of-" + node }
func addrOf(node string) string { return node + ":7400" }

func peerOf(node string) Peer {
	return Peer{Node: node, Directory: dirOf(node), Addr: addrOf(node), Run: Run{Number: 1}}
}

// anyNode resolves the directory of every node to its usual address.
type anyNode struct{}

func (anyNode) Resolve(directory string) (string, bool) {
	return addrOf(strings.TrimPrefix(directory, dirOf(""))), true
}

func (anyNode) ReportUnreachable(string, string) {}

// newMux returns a node's Raft port. If change is not nil, it can modify the configuration.
func newMux(t testing.TB, n *memnet.Network, node string, change func(*MuxConfig)) *Mux {
	t.Helper()
	cfg := MuxConfig{
		Network: n.Host(node), Listen: addrOf(node), Self: peerOf(node), Build: testBuild, Resolver: anyNode{},
	}
	if change != nil {
		change(&cfg)
	}

	m, err := Listen(cfg)
	if err != nil {
		t.Fatal(err)
	}

	m.SetCluster(testCluster)
	t.Cleanup(func() { _ = m.Close() })
	return m
}

// staticResolver resolves directories to fixed addresses.
type staticResolver map[string]string

func (s staticResolver) Resolve(directory string) (string, bool) {
	a, ok := s[directory]
	return a, ok
}

func (staticResolver) ReportUnreachable(string, string) {}

// tcpMuxes returns the Raft ports of two nodes, a and b, on real sockets.
func tcpMuxes(t testing.TB) (a, b *Mux) {
	t.Helper()
	addrs := staticResolver{}
	open := func(id string) *Mux {
		m, err := Listen(MuxConfig{Listen: "127.0.0.1:0", Self: peerOf(id), Resolver: addrs})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = m.Close() })
		addrs[dirOf(id)] = m.Addr().String()
		return m
	}

	a = open("a")
	b = open("b")
	a.SetCluster(testCluster)
	b.SetCluster(testCluster)
	return a, b
}

var poller = testkit.Poller{Timeout: time.Minute, Interval: 5 * time.Millisecond}

func nodeNames(k int) []string {
	var names []string
	for i := range k {
		names = append(names, fmt.Sprintf("n%d", i+1))
	}
	return names
}

// newPlainConn wraps a non-TLS connection for use with conn.exchange.
func newPlainConn(c net.Conn) *conn { return &conn{stream: c, reader: bufio.NewReader(c)} }
