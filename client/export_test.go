package client

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
)

// NodeState describes the client's connection to one address.
type NodeState struct {
	Addr string
	// Node is the ID of the node at the address, or empty if there is no connection.
	Node      string
	Connected bool
	// Calls is the number of calls in flight.
	Calls int64
	// Distance is the shortest round trip that the connection has measured.
	Distance time.Duration
	// Problem is the last connection error, if there is no connection.
	Problem string
}

// State is a snapshot of the client's internal state, for tests.
type State struct {
	// ClusterID, Leader and LeaderAddr are empty while unknown.
	ClusterID, Leader, LeaderAddr string
	Nodes                         []NodeState
	// Client is the ID of the current registration, or 0 if there is none. Registrations is the
	// number of times that the client has registered.
	Client        catalog.ClientID
	Registrations uint64
	// Open is the number of allocated sequence numbers above Watermark. New writes block when Open
	// reaches 4,096.
	Open, Watermark uint64
	// Queued is the number of batched commands that are waiting to be sent. Sent is the number that
	// are waiting for a response.
	Queued, Sent int64
	// ReadsQueued and ReadsSent are the equivalents of Queued and Sent for batched reads.
	ReadsQueued, ReadsSent int64
	// Pending is the number of writes whose unknown outcome the client is still resolving.
	Pending int
}

// State returns the current state of the client.
func (c *Client) State() State {
	var s State
	p := c.pool
	p.mu.Lock()
	s.ClusterID = p.mu.cluster
	s.Leader = p.mu.leader.node
	s.LeaderAddr = p.mu.leader.addr
	for _, q := range p.mu.peers {
		n := NodeState{Addr: q.addr}
		if q.link != nil {
			n.Node = q.link.id.node
			n.Connected = q.link.isReady()
			n.Calls = int64(q.link.traffic.count())
			n.Distance = q.link.window.minRoundTrip()
		} else if q.err != nil {
			n.Problem = q.err.Error()
		}
		s.Nodes = append(s.Nodes, n)
	}
	p.mu.Unlock()

	c.registrar.mu.Lock()
	reg := c.registrar.current
	s.Registrations = c.registrar.count
	c.registrar.mu.Unlock()
	if reg != nil {
		s.Client = reg.id
		s.Open, s.Watermark = reg.window()
	}

	s.Queued = p.commands.queued.Load()
	s.Sent = p.commands.sent.Load()
	s.ReadsQueued = p.reads.queued.Load()
	s.ReadsSent = p.reads.sent.Load()
	s.Pending = len(c.results.undecided())
	return s
}

// String returns a multi-line, human-readable summary.
func (s State) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "cluster %q, leader %q at %q\n", s.ClusterID, s.Leader, s.LeaderAddr)
	for _, n := range s.Nodes {
		fmt.Fprintf(&b, "  %s: ", n.Addr)
		switch {
		case n.Connected:
			fmt.Fprintf(&b, "node %s, %d calls\n", n.Node, n.Calls)
		case n.Problem != "":
			fmt.Fprintf(&b, "not connected: %s\n", n.Problem)
		default:
			b.WriteString("not connected\n")
		}
	}

	fmt.Fprintf(&b,
		"client %d (registration %d): %d open above %d, %d queued, %d sent, %d pending, reads: %d queued, %d sent\n",
		s.Client, s.Registrations, s.Open, s.Watermark, s.Queued, s.Sent, s.Pending,
		s.ReadsQueued, s.ReadsSent)
	return b.String()
}

// TableLayout is the result of Layout.
type TableLayout = tableLayout

// Layout lets the tests with real nodes make the router's read.
func (c *Client) Layout(
	ctx context.Context, table string, names []string, opts ...ReadOption,
) (TableLayout, Meta, error) {
	return c.readLayout(ctx, table, names, opts...)
}
