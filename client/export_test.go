package client

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
)

// State is a snapshot of the client's internal state, for tests.
type State struct {
	// ClusterID, Leader and LeaderAddr are empty while unknown.
	ClusterID, Leader, LeaderAddr string
	// Node and Addr are those of the client's link, and are empty if there is none.
	Node, Addr string
	// Distance is the shortest round trip that the link has measured.
	Distance time.Duration
	// Addresses lists the known addresses, each with its last connection error.
	Addresses []string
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
	// Pending is the number of writes whose outcome is not known yet.
	Pending int
}

// State returns the current state of the client.
func (c *Client) State() State {
	var s State
	p := c.pool
	p.mu.Lock()
	s.ClusterID = p.mu.cluster
	s.Leader = p.mu.book.leader.node
	s.LeaderAddr = p.mu.book.leader.addr
	if l := p.mu.current; l != nil {
		s.Node = l.id.node
		s.Addr = l.addr
		s.Distance = l.distance()
	}
	for _, q := range p.mu.book.peers {
		s.Addresses = append(s.Addresses, fmt.Sprintf("%s (error: %v)", q.addr, q.err))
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

	c.results.mu.Lock()
	defer c.results.mu.Unlock()
	for _, o := range c.results.byID {
		if o.isPending() {
			s.Pending++
		}
	}
	return s
}

// String returns a multi-line, human-readable summary.
func (s State) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "cluster %q, leader %q at %q\n", s.ClusterID, s.Leader, s.LeaderAddr)
	fmt.Fprintf(&b, "connected to %q at %q, out of %s\n", s.Node, s.Addr, s.Addresses)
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
