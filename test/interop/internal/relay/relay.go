// Package relay forwards TCP connections, like a virtual IP address or a firewall in front of servers.
package relay

import (
	"context"
	"io"
	"net"
	"sync"
)

// Relays has one loopback port for each target. It is safe for concurrent use.
type Relays struct {
	listeners []net.Listener

	mu      sync.Mutex
	targets []string
	drop    context.CancelFunc // closes the current connections
	current context.Context    // canceled by drop
}

// Start starts relays to the targets. The caller must call Close.
func Start(targets []string) (*Relays, error) { return StartAt("127.0.0.1", targets) }

// StartAt is like Start, for another loopback address.
func StartAt(host string, targets []string) (*Relays, error) {
	r := &Relays{drop: func() {}}
	r.Redirect(targets)
	for i := range targets {
		l, err := net.Listen("tcp", host+":0")
		if err != nil {
			r.Close()
			return nil, err
		}
		r.listeners = append(r.listeners, l)
		go r.accept(l, i)
	}
	return r, nil
}

// accept serves relay i until its listener is closed.
func (r *Relays) accept(l net.Listener, i int) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		go r.forward(conn, i)
	}
}

func (r *Relays) forward(client net.Conn, i int) {
	defer client.Close() //nolint:errcheck // the connection has ended
	r.mu.Lock()
	targets := r.targets
	ctx := r.current
	r.mu.Unlock()
	if len(targets) == 0 {
		return
	}

	server, err := net.Dial("tcp", targets[i%len(targets)])
	if err != nil {
		return
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	context.AfterFunc(ctx, func() { _ = server.Close() })
	go func() {
		defer cancel()
		_, _ = io.Copy(server, client)
	}()
	_, _ = io.Copy(client, server)
}

// Addrs returns the address of each relay.
func (r *Relays) Addrs() (addrs []string) {
	for _, l := range r.listeners {
		addrs = append(addrs, l.Addr().String())
	}
	return addrs
}

// Redirect closes all connections, and sends new ones to other targets.
func (r *Relays) Redirect(targets []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.drop()
	r.targets = targets
	r.current, r.drop = context.WithCancel(context.Background()) // it has no parent
}

// Block closes all connections, including new ones.
func (r *Relays) Block() { r.Redirect(nil) }

// Close stops the relays.
func (r *Relays) Close() {
	r.Block()
	for _, l := range r.listeners {
		_ = l.Close()
	}
}
