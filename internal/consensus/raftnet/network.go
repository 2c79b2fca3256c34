package raftnet

import (
	"context"
	"net"
)

// Network creates the connections for this package. TCP is the real network; tests use an in-memory
// one. Connections must honor deadlines.
type Network interface {
	// Listen accepts connections on an address.
	Listen(addr string) (net.Listener, error)
	// Dial connects to an address. It fails if ctx is done first.
	Dial(ctx context.Context, addr string) (net.Conn, error)
}

// TCP is a Network that uses the operating system's TCP stack.
type TCP struct{}

// Listen listens on a TCP address, "host:port".
func (TCP) Listen(addr string) (net.Listener, error) { return net.Listen("tcp", addr) }

// Dial connects to a TCP address, "host:port".
func (TCP) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}

// Resolver finds the Raft address of a data directory. It is called for every new connection, from
// any goroutine, and must not block.
type Resolver interface {
	// Resolve returns an address to try, or false if it knows none.
	Resolve(directory string) (addr string, ok bool)
	// ReportUnreachable reports that the directory could not be reached at an address. If another address
	// is known, the next call to Resolve returns that address.
	ReportUnreachable(directory, addr string)
}
