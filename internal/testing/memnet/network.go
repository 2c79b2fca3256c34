package memnet

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/stavedb/stave/internal/base/platform"
)

// queueSize is the number of bytes that one direction of a connection buffers before writes block.
const queueSize = 256 << 10

// backlog is the number of connections that can wait for Accept before dials block.
const backlog = 128

// Network is a set of hosts and the links between them. A Network and everything created from it
// are safe for concurrent use. A Network that is used inside a synctest bubble must be created
// inside that bubble.
type Network struct {
	mu        sync.Mutex
	changed   *sync.Cond // signaled when blocked dials must recheck their conditions
	links     map[direction]*link
	listeners map[string]*listener
	hosts     map[string]string // maps each address to its host, even after the listener is closed
	crashed   map[string]bool   // hosts that have crashed and are not listening again yet
	paused    map[string]bool
	latency   time.Duration // of every link, in addition to its delay
	conns     map[*conn]struct{}
	nextPort  int
}

// direction identifies a link by the names of its hosts.
type direction struct{ from, to string }

// link carries the traffic from one host to another, in one direction. Its fields are protected by
// Network.mu.
type link struct {
	network *Network
	direction

	delay  time.Duration
	cut    bool
	budget int64 // bytes remaining until the link is cut; negative means unlimited

	rate   int64     // bits per second, or 0 if unlimited
	idleAt time.Time // when the link will have transmitted everything written so far
	loss   float64   // probability that a packet is dropped
	rand   *rand.Rand
}

const (
	// packetSize is the packet size of a link that has a rate limit or packet loss. Such a link
	// delivers bytes one packet at a time.
	packetSize = 4 << 10
	// minRetransmit is the minimum retransmission timeout of Linux TCP.
	minRetransmit = 200 * time.Millisecond
)

// isBlocked reports whether the link holds back its traffic.
func (l *link) isBlocked() bool { return l.cut || l.network.paused[l.from] || l.network.paused[l.to] }

// transitTime returns how long a packet travels.
func (l *link) transitTime() time.Duration { return l.network.latency + l.delay }

// transmit returns the arrival time of a packet that is written now.
func (l *link) transmit(bytes int) time.Time {
	at := time.Now()
	if l.rate > 0 {
		if l.idleAt.After(at) {
			at = l.idleAt
		}
		at = at.Add(time.Duration(int64(bytes) * 8 * int64(time.Second) / l.rate))
		l.idleAt = at
	}
	// Each loss costs one retransmission timeout, which then doubles.
	timeout := minRetransmit + 2*l.transitTime()
	for l.loss > 0 && l.rand.Float64() < l.loss {
		at = at.Add(timeout)
		timeout *= 2
	}
	return at.Add(l.transitTime())
}

// New returns an empty network that has no delays or faults.
func New() *Network {
	n := &Network{
		links:     map[direction]*link{},
		listeners: map[string]*listener{},
		hosts:     map[string]string{},
		crashed:   map[string]bool{},
		paused:    map[string]bool{},
		conns:     map[*conn]struct{}{},
		nextPort:  40000,
	}
	n.changed = sync.NewCond(&n.mu)
	return n
}

// Host returns the named host's view of the network. The same name always refers to the same host.
func (n *Network) Host(name string) *Host { return &Host{network: n, name: name} }

// Cut stops all traffic from one host to another, including bytes that are already in flight. It
// does not affect the opposite direction.
func (n *Network) Cut(from, to string) { n.SetCut(from, to, true) }

// SetCut cuts or restores one direction between two hosts.
func (n *Network) SetCut(from, to string, isCut bool) {
	n.change(func() { n.link(from, to).cut = isCut })
}

// CutBoth cuts both directions between two hosts.
func (n *Network) CutBoth(a, b string) {
	n.change(func() {
		n.link(a, b).cut = true
		n.link(b, a).cut = true
	})
}

// Heal undoes Cut and DropAfter in both directions between two hosts. Queued bytes are then
// delivered.
func (n *Network) Heal(a, b string) {
	n.change(func() {
		for _, l := range []*link{n.link(a, b), n.link(b, a)} {
			l.cut = false
			l.budget = -1
		}
	})
}

// HealAll heals every link.
func (n *Network) HealAll() {
	n.change(func() {
		for _, l := range n.links {
			l.cut = false
			l.budget = -1
		}
	})
}

// SetPaused holds back all traffic of a host, or releases it. It is independent of Cut and Heal.
func (n *Network) SetPaused(host string, isPaused bool) {
	n.change(func() { n.paused[host] = isPaused })
}

// SetLatency sets the one-way latency of all links, including those of hosts that are added later.
func (n *Network) SetLatency(d time.Duration) {
	n.change(func() { n.latency = d })
}

// Delay sets the additional one-way latency from one host to another. It applies to bytes written after the
// call. Bytes always arrive in order.
func (n *Network) Delay(from, to string, d time.Duration) {
	n.change(func() { n.link(from, to).delay = d })
}

// Throttle limits the bandwidth from one host to another; 0 removes the limit. All
// connections share one FIFO queue, so a bulk transfer delays the others, as it does
// behind a router with a large buffer.
func (n *Network) Throttle(from, to string, bitsPerSecond int64) {
	n.change(func() {
		l := n.link(from, to)
		if l.rate > 0 && bitsPerSecond == 0 {
			n.drain(l)
		}
		l.rate = bitsPerSecond
	})
}

// drain transmits everything that is queued on a link. The caller must hold mu.
func (n *Network) drain(l *link) {
	l.idleAt = time.Now()
	for c := range n.conns {
		if c.in.link == l {
			c.in.deliverBy(l.idleAt.Add(l.transitTime()))
		}
	}
}

// Loss drops packets from one host to another with the given probability, which must be in [0, 1).
// As with TCP, a dropped packet is retransmitted with exponential backoff and delays all later
// bytes on its connection.
func (n *Network) Loss(from, to string, probability float64, seed uint64) {
	n.change(func() {
		l := n.link(from, to)
		l.loss = probability
		l.rand = rand.New(rand.NewPCG(seed, 0))
	})
}

// DropAfter lets the given number of additional bytes pass from one host to another, and then cuts
// that direction. The count is shared by all connections between the two hosts.
func (n *Network) DropAfter(from, to string, bytes int64) {
	n.change(func() {
		l := n.link(from, to)
		l.budget = bytes
		l.cut = bytes <= 0
	})
}

// Reset breaks every connection between two hosts: pending and later reads and
// writes on both sides fail with ECONNRESET.
func (n *Network) Reset(a, b string) {
	n.change(func() {
		for c := range n.conns {
			endOnA := c.local == a && c.remote == b
			endOnB := c.local == b && c.remote == a
			if endOnA || endOnB {
				c.reset()
			}
		}
	})
}

// CloseAll closes a host's listeners and its ends of all connections. Bytes that it has written are still delivered.
func (n *Network) CloseAll(host string) {
	n.change(func() {
		n.closeListeners(host)
		for c := range n.conns {
			if c.local == host {
				c.closeLocked()
			}
		}
	})
}

// Disconnect resets all of a host's connections and closes its listeners, as if its process had been killed.
func (n *Network) Disconnect(host string) {
	n.change(func() { n.disconnect(host) })
}

// Crash is like Disconnect, but the host also cannot dial until it listens again.
func (n *Network) Crash(host string) {
	n.change(func() {
		n.crashed[host] = true
		n.disconnect(host)
	})
}

// disconnect implements Disconnect. The caller must hold mu.
func (n *Network) disconnect(host string) {
	n.closeListeners(host)
	for c := range n.conns {
		if c.local == host || c.remote == host {
			c.reset()
		}
	}
}

// closeListeners closes the listeners of a host. The caller must hold mu.
func (n *Network) closeListeners(host string) {
	for _, l := range n.listeners {
		if l.host == host {
			l.closeLocked()
		}
	}
}

// Open returns the number of open connection endpoints. It is 0 once a test has closed all
// connections.
func (n *Network) Open() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.conns)
}

// change runs f with mu held and then wakes all blocked calls.
func (n *Network) change(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
	n.changed.Broadcast()
	for c := range n.conns {
		c.in.ready.Broadcast()
		c.out.ready.Broadcast()
	}
}

// link returns the link from one host to another. The caller must hold mu.
func (n *Network) link(from, to string) *link {
	k := direction{from: from, to: to}
	l := n.links[k]
	if l == nil {
		l = &link{network: n, direction: k, budget: -1}
		n.links[k] = l
	}
	return l
}

// isBlocked reports whether either direction between two hosts is blocked. The caller must hold mu.
func (n *Network) isBlocked(a, b string) bool {
	return n.link(a, b).isBlocked() || n.link(b, a).isBlocked()
}

// Host is one host's view of a Network.
type Host struct {
	network *Network
	name    string
}

// Listen starts accepting connections on addr, which can be any string that is not already in use.
// An address that ends in ":0" is assigned a free port.
func (h *Host) Listen(addr string) (net.Listener, error) {
	n := h.network
	n.mu.Lock()
	defer n.mu.Unlock()

	if name, ok := cutZeroPort(addr); ok {
		n.nextPort++
		addr = fmt.Sprintf("%s:%d", name, n.nextPort)
	}
	if n.listeners[addr] != nil {
		return nil, &net.OpError{Op: "listen", Net: "mem", Addr: Addr(addr), Err: syscall.EADDRINUSE}
	}

	l := &listener{network: n, host: h.name, addr: addr, ready: sync.NewCond(&n.mu)}
	n.listeners[addr] = l
	n.hosts[addr] = h.name
	delete(n.crashed, h.name)
	return l, nil
}

// Dial connects to addr. It fails with ECONNREFUSED if there is no listener. If the link is cut, it
// blocks until the link is healed or ctx is done, even if there is no listener. It also blocks
// while the listener's backlog is full.
func (h *Host) Dial(ctx context.Context, addr string) (net.Conn, error) {
	n := h.network
	stop := context.AfterFunc(ctx, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.changed.Broadcast()
	})
	defer stop()

	n.mu.Lock()
	defer n.mu.Unlock()

	fail := func(err error) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Net: "mem", Addr: Addr(addr), Err: err}
	}
	traveled := false
	for {
		if err := ctx.Err(); err != nil {
			return fail(err)
		}

		l := n.listeners[addr]
		host, known := n.hosts[addr]
		switch {
		case n.crashed[h.name]:
			return fail(syscall.ENETDOWN)
		case known && n.isBlocked(h.name, host):
			n.changed.Wait()
		case l != nil && !traveled:
			// The handshake takes one round trip, during which any of these conditions may change.
			traveled = true
			roundTrip := n.link(h.name, l.host).transitTime() + n.link(l.host, h.name).transitTime()
			n.sleep(ctx, roundTrip)
		case l == nil:
			return fail(syscall.ECONNREFUSED)
		case len(l.waiting) >= backlog:
			n.changed.Wait()
		default:
			c := n.connect(h.name, l)
			return c, nil
		}
	}
}

// sleep waits for d or until ctx is done. The caller must hold mu, which is released while waiting.
func (n *Network) sleep(ctx context.Context, d time.Duration) {
	if d <= 0 {
		return
	}
	n.mu.Unlock()
	defer n.mu.Lock()
	_ = platform.Sleep(ctx, d) // the caller checks ctx
}

// connect creates both ends of a connection and adds the server's end to the listener's backlog.
// The caller must hold mu.
func (n *Network) connect(from string, l *listener) *conn {
	forward := newQueue(n, n.link(from, l.host))
	back := newQueue(n, n.link(l.host, from))
	n.nextPort++
	port := Addr(fmt.Sprintf("%s:%d", from, n.nextPort))
	client := &conn{
		network: n, local: from, remote: l.host, localAddr: port, remoteAddr: Addr(l.addr), in: back, out: forward,
	}
	server := &conn{
		network: n, local: l.host, remote: from, localAddr: Addr(l.addr), remoteAddr: port, in: forward, out: back,
	}

	n.conns[client] = struct{}{}
	n.conns[server] = struct{}{}
	l.waiting = append(l.waiting, server)
	l.ready.Signal()
	return client
}

func cutZeroPort(addr string) (string, bool) {
	host, port, err := net.SplitHostPort(addr)
	return host, err == nil && port == "0"
}

// listener accepts the connections for one address. Network.mu protects its fields.
type listener struct {
	network *Network
	host    string
	addr    string
	ready   *sync.Cond
	waiting []*conn
	closed  bool
}

// Accept returns the next connection. It fails with net.ErrClosed after Close.
func (l *listener) Accept() (net.Conn, error) {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	for len(l.waiting) == 0 && !l.closed {
		l.ready.Wait()
	}
	if l.closed {
		return nil, &net.OpError{Op: "accept", Net: "mem", Addr: Addr(l.addr), Err: net.ErrClosed}
	}
	c := l.waiting[0]
	l.waiting = l.waiting[1:]
	l.network.changed.Broadcast()
	return c, nil
}

// Close stops listening and resets connections that have not been accepted yet. Accepted
// connections stay open.
func (l *listener) Close() error {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	l.closeLocked()
	l.network.changed.Broadcast()
	return nil
}

func (l *listener) closeLocked() {
	if l.closed {
		return
	}
	l.closed = true
	delete(l.network.listeners, l.addr)
	for _, c := range l.waiting {
		c.reset()
	}
	l.waiting = nil
	l.ready.Broadcast()
}

func (l *listener) Addr() net.Addr { return Addr(l.addr) }

// Addr is an address on a Network.
type Addr string

// Network returns "mem".
func (Addr) Network() string { return "mem" }

// String returns the address as it was given to Listen.
func (a Addr) String() string { return string(a) }
