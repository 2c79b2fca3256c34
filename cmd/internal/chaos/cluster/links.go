package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"
)

// link describes the faults on one direction of the connection between two hosts.
type link struct {
	cut    bool // packets are dropped
	reject bool // packets are dropped, and their sender receives a TCP reset
	flaps  bool // the link is cut half of the time
	delay  time.Duration
	loss   int   // percentage of packets that are dropped
	stalls bool  // the link imitates packet loss; see Cluster.Drop
	rate   int64 // limit in bits per second, or 0
}

// direction identifies one direction of the connection between two hosts.
type direction struct{ from, to string }

// links contains the faults on each link. It omits links without faults.
type links map[direction]link

// connected reports whether two hosts can permanently exchange messages.
func (all links) connected(a, b string) bool {
	open := func(l link) bool { return !l.cut && !l.reject && !l.flaps }
	return open(all[direction{from: a, to: b}]) && open(all[direction{from: b, to: a}])
}

// reachMajority reports whether one of the healthy nodes is connected to a quorum of them, counting
// itself, and the clients are connected to a node of that quorum.
func (all links) reachMajority(healthy []string, quorum int) bool {
	servesClients := func(id string) bool { return all.connected(ClientHost, id) }
	for _, leader := range healthy {
		peers := slices.DeleteFunc(slices.Clone(healthy), func(id string) bool { return !all.connected(leader, id) })
		if len(peers) >= quorum && slices.ContainsFunc(peers, servesClients) {
			return true
		}
	}
	return false
}

// network contains the network faults of a cluster.
type network struct {
	mu    sync.Mutex
	links links
	// stalled contains the links that are cut for the moment to imitate packet loss.
	stalled map[direction]bool
	// flappedDown is true while the flapping links are cut.
	flappedDown bool
	// loops contains a function for each background loop that stops it and returns its error.
	loops map[string]func() error
}

func (n *network) faults() links {
	n.mu.Lock()
	defer n.mu.Unlock()
	return maps.Clone(n.links)
}

// update changes the network faults and passes the result to the backend.
func (c *Cluster) update(change func(n *network)) error {
	n := &c.net
	n.mu.Lock()
	defer n.mu.Unlock()
	change(n)
	now := links{}
	for k, l := range n.links {
		flappedDown := l.flaps && n.flappedDown
		if n.stalled[k] || flappedDown {
			l.cut = true
		}
		now[k] = l
	}
	return c.backend.setLinks(now)
}

// inject applies a fault to the given links, all at once, and records it. The kind of the event is
// the first word of its text.
func (c *Cluster) inject(f Feature, on []direction, fault func(*link), format string, args ...any) error {
	if err := c.Supports(f); err != nil {
		return err
	}

	err := c.update(func(n *network) {
		if n.links == nil {
			n.links = links{}
		}
		for _, k := range on {
			l := n.links[k]
			fault(&l)
			n.links[k] = l
			if l == (link{}) {
				delete(n.links, k)
			}
		}
	})
	if err != nil {
		return err
	}

	kind, _, _ := strings.Cut(format, " ")
	c.Record(kind, format, args...)
	return nil
}

func cut(l *link) { l.cut = true }

// directed returns the links from each of the first hosts to each of the second.
func directed(from, to []string) (out []direction) {
	for _, a := range from {
		for _, b := range to {
			if a != b {
				out = append(out, direction{from: a, to: b})
			}
		}
	}
	return out
}

// between returns the links between two groups of hosts, in both directions.
func between(group []string, others ...string) []direction {
	return append(directed(group, others), directed(others, group)...)
}

// peers returns the hosts that exchange Raft messages.
func (c *Cluster) peers() []string { return append(c.allNodes(), ArchiveHost) }

// servers returns the hosts that accept connections.
func (c *Cluster) servers() []string { return append(c.peers(), c.Tablets()...) }

// Cut blocks traffic in one direction. Either host can be ClientHost or ArchiveHost.
func (c *Cluster) Cut(from, to string) error {
	return c.inject(LinkFaults, []direction{{from: from, to: to}}, cut, "cut %s > %s", from, to)
}

// Partition cuts all links between the given groups of nodes. The archive remains connected only to
// the largest group. Clients can still reach every group.
func (c *Cluster) Partition(groups ...[]string) error {
	largest := 0
	for i, g := range groups {
		if len(g) > len(groups[largest]) {
			largest = i
		}
	}

	var names []string
	var on []direction
	for i, g := range groups {
		names = append(names, strings.Join(g, " "))
		on = append(on, between(g, slices.Concat(groups[:i]...)...)...)
		if i != largest {
			on = append(on, between(g, ArchiveHost)...)
		}
	}
	return c.inject(LinkFaults, on, cut, "partition %s", strings.Join(names, " | "))
}

// Isolate partitions a node from all other nodes. If clients is true, it also partitions the node
// from the clients and the tablet servers.
func (c *Cluster) Isolate(id string, clients bool) error {
	if clients {
		return c.inject(LinkFaults, between(c.hosts(), id), cut, "isolate %s from nodes and clients", id)
	}
	return c.inject(LinkFaults, between(c.peers(), id), cut, "isolate %s", id)
}

// Reject partitions a node from all other nodes like a firewall that responds with TCP resets.
func (c *Cluster) Reject(id string) error {
	return c.inject(Rejects, between(c.peers(), id), func(l *link) { l.reject = true }, "reject %s", id)
}

// OneWay blocks a node's incoming Raft traffic if inbound is true, and its outgoing Raft traffic
// otherwise.
func (c *Cluster) OneWay(id string, inbound bool) error {
	if inbound {
		return c.inject(LinkFaults, directed(c.peers(), []string{id}), cut, "one-way inbound %s", id)
	}
	return c.inject(LinkFaults, directed([]string{id}, c.peers()), cut, "one-way outbound %s", id)
}

// Bridge splits the other nodes into two halves that cannot reach each other. Both halves can still
// reach the given node.
func (c *Cluster) Bridge(id string) error {
	others := slices.DeleteFunc(c.Nodes(), func(o string) bool { return o == id })
	return c.inject(LinkFaults, between(others[:len(others)/2], others[len(others)/2:]...), cut, "bridge %s", id)
}

// MinRing is the smallest number of nodes that can form a ring of majorities. In a smaller ring,
// all nodes are neighbors.
const MinRing = 4

// Ring arranges nodes in a circle, in which each node can reach only as many neighbors as it needs
// for a majority. No two nodes reach the same majority.
func (c *Cluster) Ring(ids []string) error {
	n := len(ids)
	if n < MinRing {
		return fmt.Errorf("a ring of %d nodes cuts no link: want at least %d nodes", n, MinRing)
	}
	reach := (n/2 + 1) / 2 // neighbors on each side
	var on []direction
	for i, id := range ids {
		for distance := reach + 1; distance < n-reach; distance++ {
			on = append(on, direction{from: id, to: ids[(i+distance)%n]})
		}
	}
	return c.inject(LinkFaults, on, cut, "ring %s", strings.Join(ids, " "))
}

// Slow delays all traffic to and from a node.
func (c *Cluster) Slow(id string, by time.Duration) error {
	return c.inject(LinkFaults, between(c.hosts(), id), func(l *link) { l.delay = by }, "slow %s %s", id, by)
}

// Throttle limits the bandwidth of each link between a node and the other nodes, in each direction. If
// clients is true, it also limits the links to the clients.
func (c *Cluster) Throttle(id string, bitsPerSecond int64, clients bool) error {
	others := c.allNodes()
	if clients {
		others = append(others, ClientHost)
	}
	return c.inject(RateLimits, between(others, id), func(l *link) { l.rate = bitsPerSecond },
		"throttle %s %dkbit", id, bitsPerSecond/1000)
}

// Narrow makes the links between a node and the other nodes like those to a distant site.
func (c *Cluster) Narrow(id string, bitsPerSecond int64, roundTrip time.Duration, lossPercent int) error {
	narrow := func(l *link) {
		l.rate = bitsPerSecond
		l.delay = roundTrip / 2
		l.loss = lossPercent
	}
	return c.inject(RateLimits, between(c.allNodes(), id), narrow,
		"narrow %s %dkbit, round trip %s, loss %d%%", id, bitsPerSecond/1000, roundTrip, lossPercent)
}

// Delay delays the traffic in one direction.
func (c *Cluster) Delay(from, to string, by time.Duration) error {
	on := []direction{{from: from, to: to}}
	return c.inject(LinkFaults, on, func(l *link) { l.delay = by }, "slow %s > %s %s", from, to, by)
}

// BlockResponses blocks or unblocks the traffic from all nodes to the clients.
func (c *Cluster) BlockResponses(isBlocked bool) error {
	on := directed(c.allNodes(), []string{ClientHost})
	if isBlocked {
		return c.inject(LinkFaults, on, cut, "cut nodes > %s", ClientHost)
	}
	return c.inject(LinkFaults, on, func(l *link) { l.cut = false }, "connect nodes > %s", ClientHost)
}

// ResetClients resets the connections between the clients and all nodes.
func (c *Cluster) ResetClients() error {
	if err := c.Supports(Resets); err != nil {
		return err
	}

	c.Record("reset", "reset %s", ClientHost)
	for _, id := range c.allNodes() {
		if err := c.backend.reset(id, ClientHost); err != nil {
			return err
		}
	}
	return nil
}

// Reset resets all connections of a node.
func (c *Cluster) Reset(id string) error {
	if err := c.Supports(Resets); err != nil {
		return err
	}
	c.Record("reset", "reset %s", id)
	return c.backend.reset(id, slices.DeleteFunc(c.hosts(), func(h string) bool { return h == id })...)
}

// Flap cuts and restores the links between a node and the other nodes, and changes their state
// after each period. All flapping links have the period of the latest call.
func (c *Cluster) Flap(id string, period time.Duration) error {
	err := c.inject(LinkFaults, between(c.allNodes(), id), func(l *link) { l.flaps = true },
		"flap %s %s", id, period)
	if err != nil {
		return err
	}
	return c.loop("flap", period, func() error { return c.update(func(n *network) { n.flappedDown = !n.flappedDown }) })
}

// Drop drops a percentage of the packets among the initial nodes, the tablet servers and the
// clients.
//
// Only the netns backend has packets. The others imitate the effect on TCP connections: every
// 50 ms, each link stalls with the given probability, and occasionally a connection is reset.
func (c *Cluster) Drop(percent int, seed uint64) error {
	servers := slices.Concat(c.Nodes(), c.Tablets())
	on := directed(servers, append(slices.Clone(servers), ClientHost))
	if c.Kind() == Netns {
		on = append(on, directed([]string{ClientHost}, servers)...)
		return c.inject(LinkFaults, on, func(l *link) { l.loss = percent }, "drop %d%%", percent)
	}

	if err := c.inject(LinkFaults, on, func(l *link) { l.stalls = true }, "drop %d%%", percent); err != nil {
		return err
	}

	r := rand.New(rand.NewPCG(seed, 1))
	return c.loop("drop", 50*time.Millisecond, func() error {
		stalled := map[direction]bool{}
		var errs []error
		for _, k := range on {
			stalled[k] = r.IntN(100) < percent
			if r.IntN(100*50) < percent {
				errs = append(errs, c.backend.reset(k.from, k.to))
			}
		}
		err := c.update(func(n *network) { n.stalled = stalled })
		return errors.Join(append(errs, err)...)
	})
}

// loop calls step periodically in the background until it fails or the cluster is healed. It
// replaces the loop that has the same name.
func (c *Cluster) loop(name string, period time.Duration, step func() error) error {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() {
		var err error
		for ; err == nil && ctx.Err() == nil; Sleep(ctx, period) {
			err = step()
		}
		done <- err
	}()

	c.net.mu.Lock()
	if c.net.loops == nil {
		c.net.loops = map[string]func() error{}
	}

	stop := c.net.loops[name]
	c.net.loops[name] = func() error {
		cancel()
		return <-done
	}
	c.net.mu.Unlock()
	if stop == nil {
		return nil
	}
	return stop()
}

func (c *Cluster) stopLoops() error {
	c.net.mu.Lock()
	loops := c.net.loops
	c.net.loops = nil
	c.net.mu.Unlock()
	var errs []error
	for _, stop := range loops {
		errs = append(errs, stop())
	}
	return errors.Join(errs...)
}

func (c *Cluster) healLinks() error {
	loopErr := c.stopLoops() // first, because a loop would cut links again
	err := c.update(func(n *network) {
		n.links = nil
		n.stalled = nil
		n.flappedDown = false
	})
	return errors.Join(loopErr, err)
}
