package cluster

import (
	"context"
	"net"
	"slices"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/testing/world"
)

// The methods in this file let package simulation deploy its own nodes. They require Config.Simulation.

// Observer observes the state machine of one node.
type Observer = fsm.Observer

// NodeSetup has the settings of a machine.
type NodeSetup interface {
	// SetUp completes the configuration of the node before each of its starts. It must set the addresses, the
	// peers and the certificates. It returns the node's observer, or nil.
	SetUp(*stave.Config) Observer
}

// AddNode adds a stopped machine for a node, whose settings come from prepare. It is not a member until SetMember says so.
func (c *Cluster) AddNode(host string, prepare func(*world.Machine) NodeSetup) {
	h := c.backend.(*sim).addHost(host)
	h.setup = prepare(h.Machine)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.spares = append(c.spares, host)
}

// SetupOf returns the settings of a machine that AddNode has added.
func (c *Cluster) SetupOf(host string) NodeSetup { return c.backend.(*sim).host(host).setup }

// SetMember records whether a node that is not an initial one is a member, or is being added.
func (c *Cluster) SetMember(host string, isMember bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.joined = slices.DeleteFunc(c.joined, func(other string) bool { return other == host })
	if isMember {
		c.joined = append(c.joined, host)
	} else if c.victim == host {
		c.victim = ""
	}
}

// SetAddress makes two DNS names resolve to the IP address of a machine: its host name, which clients use, and
// the name in its node's Raft address.
func (c *Cluster) SetAddress(host, raftName, ip string) {
	c.dns.Register(host, ip)
	c.dns.Register(raftName, ip)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.dnsNames[host] = raftName
}

// Issuer returns the cluster's CA. The principal ClientHost is its initial operator.
func (c *Cluster) Issuer() certs.Issue { return c.cfg.issuer() }

// ConnectDistant returns the dialer of a client host whose links have a bandwidth and a round-trip time, until Heal.
func (c *Cluster) ConnectDistant(
	bitsPerSecond int64, roundTrip time.Duration,
) (func(context.Context, string) (net.Conn, error), error) {
	const host = "distant-client"
	narrow := func(l *link) {
		l.rate = bitsPerSecond
		l.delay = roundTrip / 2
	}
	err := c.inject(RateLimits, between(c.allNodes(), host), narrow,
		"narrow %s %dkbit, round trip %s", host, bitsPerSecond/1000, roundTrip)
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		return c.backend.(*sim).dialFrom(ctx, host, addr)
	}
	return dial, err
}
