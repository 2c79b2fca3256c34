package stave

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"

	"google.golang.org/grpc/test/bufconn"

	"github.com/stavedb/stave/internal/base/configerr"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/consensus/raftnet"
	"github.com/stavedb/stave/raftnode"
)

// These constants are the placeholder address of a node that does not listen on the network. The
// address appears in member lists and error messages.
const (
	inProcessHost = "in-process"
	inProcessAddr = inProcessHost + ":1"
)

// listen opens the listeners that are not open yet. The caller must close them, even after an error.
func (c *Config) listen() error {
	for _, p := range c.listeners() {
		if *p.listener != nil || *p.addr == "" {
			continue
		}
		l, err := c.network().Listen(*p.addr)
		if errors.Is(err, syscall.EADDRINUSE) {
			return configerr.Errorf("port %s is in use; stop the other program, or change %s: %w", *p.addr,
				field(p.name+"Addr"), syscall.EADDRINUSE)
		}
		if err != nil {
			return configerr.Errorf("listen on %s: %w", field(p.name+"Addr"), err)
		}
		*p.listener = l
	}
	return nil
}

func (c *Config) closeListeners() {
	for _, p := range c.listeners() {
		if *p.listener != nil {
			_ = (*p.listener).Close() // the listener may already be closed
		}
	}
}

// tcp is the default network.
type tcp struct{ raftnet.TCP }

// Listen implements raftnode.Network.
func (n tcp) Listen(addr string) (net.Listener, error) {
	l, err := n.TCP.Listen(addr)
	if err != nil {
		return nil, err
	}
	return tcpListener{l.(*net.TCPListener)}, nil
}

type tcpListener struct{ *net.TCPListener }

// Close shuts the socket down in addition to closing it. Between fork and exec, a child process has
// a copy of every descriptor. Without the shutdown, that copy would keep the port in use after
// Close has returned.
func (l tcpListener) Close() error {
	f, dupErr := l.File()
	err := l.TCPListener.Close()
	if dupErr != nil {
		return err
	}
	if raw, err := f.SyscallConn(); err == nil {
		_ = raw.Control(platform.ShutDown) // best effort
	}
	return errors.Join(err, f.Close())
}

// raftNetwork wraps a Network so that Listen returns a listener that is already open.
type raftNetwork struct {
	raftnode.Network
	listener net.Listener
}

// Listen implements raftnode.Network.
func (n raftNetwork) Listen(string) (net.Listener, error) { return n.listener, nil }

// noNetwork is the network implementation for a node that has no Raft port.
type noNetwork struct{}

// Listen implements raftnode.Network. The listener never accepts a connection.
func (noNetwork) Listen(string) (net.Listener, error) { return noListener{bufconn.Listen(0)}, nil }

// Dial implements raftnode.Network.
func (noNetwork) Dial(context.Context, string) (net.Conn, error) {
	return nil, configerr.Errorf("this node has no raft port: set %s", field("RaftAddr"))
}

type noListener struct{ net.Listener }

// Addr implements net.Listener.
func (noListener) Addr() net.Addr { return &net.UnixAddr{Name: inProcessAddr, Net: "memory"} }

// earlyListener closes incoming connections while the node is still opening, so that clients try
// another node immediately. Accept must be called by one goroutine at a time.
type earlyListener struct {
	net.Listener
	// The channel receives a single Accept result: the first connection that arrives after the node
	// has opened, or the first error.
	first chan accepted
}

type accepted struct {
	conn net.Conn
	err  error
}

func closeConn(c net.Conn) { _ = c.Close() } // nothing was written

func rejectUntil(
	opened <-chan struct{}, inner net.Listener, tasks *sync.WaitGroup, reject func(net.Conn),
) *earlyListener {
	first := make(chan accepted, 1)
	tasks.Go(func() {
		defer close(first)
		for {
			c, err := inner.Accept()
			if err != nil || isClosed(opened) {
				first <- accepted{c, err}
				return
			}
			reject(c)
		}
	})
	return &earlyListener{inner, first}
}

// Accept implements net.Listener.
func (l *earlyListener) Accept() (net.Conn, error) {
	if a, ok := <-l.first; ok {
		return a.conn, a.err
	}
	return l.Listener.Accept()
}

// Close implements net.Listener.
func (l *earlyListener) Close() error {
	err := l.Listener.Close()
	if a := <-l.first; a.conn != nil {
		_ = a.conn.Close() // nothing was written
	}
	return err
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
