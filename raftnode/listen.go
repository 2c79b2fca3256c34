package raftnode

import (
	"cmp"
	"fmt"
	"maps"
	"net"

	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// RaftAddr returns the address that the node advertises to other nodes. If the configured port was
// 0, the address contains the port that the system chose.
func (n *Node) RaftAddr() string { return n.cfg.AdvertiseRaft }

// listen opens the Raft listener early if the configured port is 0, because the node must know its
// actual address before it starts. It returns the configuration with defaults and actual addresses
// filled in.
func (c Config) listen() (_ Config, err error) {
	c.newAddress = c.RaftListener == nil && raftnet.HasZeroPort(c.withDefaults().AdvertiseRaft)
	network := c.withDefaults().Network
	c.LookupHost = c.withDefaults().LookupHost
	if c.RaftListener == nil && raftnet.HasZeroPort(c.RaftAddr) {
		c.RaftListener, err = network.Listen(c.RaftAddr)
		if err != nil {
			return c, fmt.Errorf("listen for peers on %s: %w", c.RaftAddr, err)
		}
	}
	if c.RaftListener != nil {
		c = c.boundTo(c.RaftListener.Addr().String())
		c.Network = boundNetwork{Network: network, listener: c.RaftListener}
	}
	return c.withDefaults(), nil
}

// boundTo returns a copy of c updated for a listener that is bound to addr.
func (c Config) boundTo(addr string) Config {
	c.AdvertiseRaft = raftnet.FillPort(cmp.Or(c.AdvertiseRaft, c.RaftAddr, addr), addr)
	c.RaftAddr = addr
	if own, ok := c.InitialCluster[c.ID]; ok {
		c.InitialCluster = maps.Clone(c.InitialCluster)
		c.InitialCluster[c.ID] = raftnet.FillPort(own, addr)
	}
	return c
}

// boundNetwork is a Network whose listener is already open.
type boundNetwork struct {
	Network
	listener net.Listener
}

// Listen implements Network.
func (n boundNetwork) Listen(string) (net.Listener, error) { return n.listener, nil }
