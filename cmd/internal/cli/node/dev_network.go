package node

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// devNetwork is the loopback network of a development cluster. It tracks the sockets of each node, so that a node
// can be crashed or isolated although all nodes share a process.
type devNetwork struct {
	mu      sync.Mutex
	owners  map[string]*devLink // by port, because a node may listen on all interfaces
	sockets map[*devConn]bool
}

func newDevNetwork() *devNetwork {
	return &devNetwork{owners: map[string]*devLink{}, sockets: map[*devConn]bool{}}
}

func devPort(addr string) string { return addr[strings.LastIndex(addr, ":")+1:] }

// devLink connects one run of a node to a devNetwork. It implements raftnode.Network.
type devLink struct {
	network   *devNetwork
	crashed   atomic.Bool    // written with network.mu held
	isolated  atomic.Bool    // written with network.mu held
	listeners []net.Listener // protected by network.mu
}

// Listen implements raftnode.Network.
func (l *devLink) Listen(addr string) (net.Listener, error) {
	inner, err := raftnet.TCP{}.Listen(addr)
	if err != nil {
		return nil, err
	}
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	l.network.owners[devPort(inner.Addr().String())] = l
	l.listeners = append(l.listeners, inner)
	closed := make(chan struct{})
	markClosed := sync.OnceFunc(func() { close(closed) })
	return &devListener{Listener: inner, link: l, closed: closed, markClosed: markClosed}, nil
}

// Dial implements raftnode.Network.
func (l *devLink) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if l.crashed.Load() {
		return nil, net.ErrClosed
	}
	c, err := raftnet.TCP{}.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return l.track(c, addr)
}

// track registers a connection. For an accepted connection, dialed is empty.
func (l *devLink) track(inner net.Conn, dialed string) (net.Conn, error) {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	if l.crashed.Load() {
		_ = inner.Close() // nothing was written
		return nil, net.ErrClosed
	}
	c := &devConn{Conn: inner, link: l, peer: l.network.owners[devPort(dialed)]}
	c.cut.Store(c.crossesPartition())
	l.network.sockets[c] = true
	return c, nil
}

// crash closes all sockets of the node, as the kernel does when a process is killed.
func (l *devLink) crash() {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	l.crashed.Store(true)
	for _, listener := range l.listeners {
		_ = listener.Close() // it may already be closed
	}
	for c := range l.network.sockets {
		if c.link == l {
			_ = c.Conn.Close() // it may already be closed
		}
	}
}

// isolate starts or stops discarding the traffic between the node and all other nodes. Clients are not affected.
func (l *devLink) isolate(on bool) {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	l.isolated.Store(on)
	for c := range l.network.sockets {
		if c.crossesPartition() {
			c.cut.Store(true)
		} else if c.cut.Load() { // the stream has lost bytes, so it cannot be resumed
			_ = c.Conn.Close() // it may already be closed
		}
	}
}

type devListener struct {
	net.Listener
	link       *devLink
	closed     chan struct{}
	markClosed func()
}

// Accept implements net.Listener. After a crash it blocks until Close, so that the node does not see a failure.
func (l *devListener) Accept() (net.Conn, error) {
	c, err := l.acceptTracked()
	if err != nil && l.link.crashed.Load() {
		<-l.closed
	}
	return c, err
}

func (l *devListener) acceptTracked() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.link.track(c, "")
}

// Close implements net.Listener.
func (l *devListener) Close() error {
	l.markClosed()
	if l.link.crashed.Load() {
		return nil
	}
	return l.Listener.Close()
}

// devConn is one end of a connection. The end that dialed discards the traffic of both directions while cut is set.
type devConn struct {
	net.Conn
	link *devLink
	peer *devLink // nil unless this end dialed a node
	cut  atomic.Bool
}

func (c *devConn) crossesPartition() bool {
	if c.peer == nil || c.peer == c.link {
		return false
	}
	return c.link.isolated.Load() || c.peer.isolated.Load()
}

// Read implements net.Conn.
func (c *devConn) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b)
		if !c.cut.Load() {
			return n, err
		}
		if err != nil {
			return 0, err
		}
	}
}

// Write implements net.Conn.
func (c *devConn) Write(b []byte) (int, error) {
	if c.cut.Load() {
		return c.discard(b)
	}
	return c.Conn.Write(b)
}

// discard drops b. The empty write fails if the connection is closed or its deadline has passed.
func (c *devConn) discard(b []byte) (int, error) {
	if _, err := c.Conn.Write(nil); err != nil {
		return 0, err
	}
	return len(b), nil
}

// Close implements net.Conn.
func (c *devConn) Close() error {
	c.link.network.mu.Lock()
	delete(c.link.network.sockets, c)
	c.link.network.mu.Unlock()
	return c.Conn.Close()
}

// mutingHandler is a log handler that can be muted. It hides the errors that follow from an abrupt stop.
type mutingHandler struct {
	slog.Handler
	muted *atomic.Bool
}

// Enabled implements slog.Handler.
func (h mutingHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return !h.muted.Load() && h.Handler.Enabled(ctx, level)
}

// WithAttrs implements slog.Handler.
func (h mutingHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return mutingHandler{Handler: h.Handler.WithAttrs(attrs), muted: h.muted}
}

// WithGroup implements slog.Handler.
func (h mutingHandler) WithGroup(name string) slog.Handler {
	return mutingHandler{Handler: h.Handler.WithGroup(name), muted: h.muted}
}
