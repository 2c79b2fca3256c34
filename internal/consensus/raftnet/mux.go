package raftnet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/tlscreds"
)

// maxHandshakes limits the number of accepted connections that are still in their handshake.
const maxHandshakes = 256

// MuxConfig specifies this node's identity and its rules for admitting peers.
type MuxConfig struct {
	// Network provides the connections. The default is TCP{}.
	Network Network
	// TLS contains this node's credentials. If it is set, every connection starts with a mutual TLS
	// handshake. Otherwise, connections are neither encrypted nor authenticated.
	TLS *tlscreds.Credentials
	// Listen is the address on which the Raft port listens. It is required.
	Listen string
	// Self is the identity that this node presents to peers. Node and Directory are required.
	Self Peer
	// Build is the feature level of this binary.
	Build uint32
	// Resolver maps directories to addresses. It is required.
	Resolver Resolver
	// Admit is optional. It is called for the peer of every connection, whether dialed or accepted.
	// If Admit returns an error, the connection is rejected and the error message is sent to the
	// peer. Admit must not require the peer to be a member. A node that was down during a member
	// replacement has an outdated configuration, and would otherwise reject the current leader.
	// Admit may be called concurrently and must not block.
	Admit func(Peer) error
	// Runs is optional. It detects directories that were copied or rolled back.
	Runs RunChecker
	// OnMisdirected is optional. It is called when an authenticated node dials this address but
	// expects a different directory. It must not block.
	OnMisdirected func(Hello)
	// MinBuild is optional. It returns the minimum feature level that a peer's build must support.
	MinBuild func() uint32
	// OnRejected is optional. It is called with the reason when a peer rejects this node. It must
	// not block.
	OnRejected func(by Peer, why *RejectedError)
	// OnClosed is optional. It is called when a connection to a directory closes for any reason. It
	// must not block.
	OnClosed func(directory string)
	// Identity returns the response to an identity query. The response must be smaller than 2 MiB.
	// Identity may be called concurrently. If the field is nil, identity queries are rejected.
	Identity func() ([]byte, error)
	// Logger receives rejected handshakes at level Warn. If it is nil, nothing is logged.
	Logger *slog.Logger
}

// Mux is a node's Raft port. It consists of one listener, on which peers identify themselves in a
// handshake, and the inbound and outbound connections that carry requests and Raft messages.
//
// Until SetCluster is called, a Mux serves only identity queries and rejects everything else. Its
// methods are safe for concurrent use.
type Mux struct {
	cfg      MuxConfig
	listener net.Listener
	handlers [256]atomic.Pointer[Handler]
	raft     atomic.Pointer[Transport]
	links    sync.Map       // maps a directory ID to its *link
	wg       sync.WaitGroup // tracks all goroutines

	mu struct {
		sync.Mutex
		cluster string
		conns   []*conn              // all connections, oldest first
		logged  map[string]time.Time // when each warning was last logged; see Mux.warn
		closed  bool
	}
}

// Listen opens the Raft port. The caller must close the Mux after closing the transports that use
// it.
func Listen(cfg MuxConfig) (*Mux, error) {
	if cfg.Network == nil {
		cfg.Network = TCP{}
	}
	if cfg.Runs == nil {
		cfg.Runs = noRuns{}
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if len(cfg.Self.Node) == 0 || len(cfg.Self.Directory) == 0 {
		return nil, fmt.Errorf("raft port: node ID %q and directory ID %q must both be set",
			cfg.Self.Node, cfg.Self.Directory)
	}

	if _, err := encodeHandshake(frameWelcome, &Welcome{Peer: cfg.Self}); err != nil {
		return nil, fmt.Errorf("raft port: %w", err)
	}

	l, err := cfg.Network.Listen(cfg.Listen)
	if err != nil {
		return nil, fmt.Errorf("listen on raft port %s: %w", cfg.Listen, err)
	}

	l = admission.NewListener(l, maxHandshakes, func() {})
	if cfg.TLS != nil {
		l = admission.LimitHandshakes(l)
	}

	m := &Mux{cfg: cfg, listener: l}
	m.mu.logged = map[string]time.Time{}
	m.wg.Go(m.accept)
	return m, nil
}

// SetCluster sets the cluster ID once it is known. From then on, the Mux accepts and dials
// connections of every kind.
func (m *Mux) SetCluster(id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.cluster = id
}

// Addr returns the listener's address.
func (m *Mux) Addr() net.Addr { return m.listener.Addr() }

// Disconnect closes all inbound and outbound connections with a directory.
func (m *Mux) Disconnect(directory string) {
	m.closeConns(errClosed, func(c *conn) bool { return c.peer.Directory == directory })
}

// Exited reports whether the process that owns a directory has exited. Two conditions must hold:
// every connection that the process dialed is closed, and new connections to its address are
// refused. A refused connection alone is not enough. The first condition rules out a running
// leader, which always has an open connection. Exited returns false if ctx is done before the
// result is known.
func (m *Mux) Exited(ctx context.Context, directory string) bool {
	if len(m.connsOf(func(c *conn) bool { return c.accepted && c.peer.Directory == directory })) > 0 {
		return false
	}

	addr, ok := m.cfg.Resolver.Resolve(directory)
	if !ok {
		return false
	}

	c, err := m.cfg.Network.Dial(ctx, addr)
	if err == nil {
		_ = c.Close()
	}

	// Also check ctx: if the host name has several addresses, the dial to one of them may have
	// timed out.
	return ctx.Err() == nil && errors.Is(err, syscall.ECONNREFUSED)
}

// Close stops listening, fails all calls, cancels the contexts of all handlers, and waits for the
// handlers to return.
func (m *Mux) Close() error {
	m.mu.Lock()
	m.mu.closed = true
	m.mu.Unlock()
	err := m.listener.Close()
	m.closeConns(errClosed, func(*conn) bool { return true })
	m.wg.Wait()
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

func (m *Mux) closeConns(why error, match func(*conn) bool) {
	for _, c := range m.connsOf(match) {
		c.close(why)
	}
}

func (m *Mux) connsOf(match func(*conn) bool) []*conn {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(m.mu.conns), func(c *conn) bool { return !match(c) })
}

// start runs the handshake for a new connection and then serves the connection, both in the
// background. Mux.mu must be held.
func (m *Mux) start(c *conn, handshake func(*conn) error) *conn {
	c.mux = m
	c.ready = make(chan struct{})
	c.wake = make(chan struct{}, 1)
	c.mu.waiting = map[uint64]func(frame){}
	c.mu.serving = map[uint64]context.CancelFunc{}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	if m.mu.closed {
		c.cancel(errClosed)
		return c
	}

	m.mu.conns = append(m.mu.conns, c)
	c.started = time.Now()
	c.progress.touch()
	c.link.Store(m.link(c.peer.Directory))
	m.wg.Go(c.watch)
	m.wg.Go(func() {
		err := c.handshakeAndRun(handshake)
		c.close(err)
		m.mu.Lock()
		m.mu.conns = slices.DeleteFunc(m.mu.conns, func(o *conn) bool { return o == c })
		m.mu.Unlock()
		if c.peer.Directory != "" && c.raw.Load() != nil && m.cfg.OnClosed != nil {
			m.cfg.OnClosed(c.peer.Directory)
		}
	})
	return c
}

// handshakeAndRun serves a new connection, and returns the reason to close it.
func (c *conn) handshakeAndRun(handshake func(*conn) error) error {
	if err := handshake(c); err != nil {
		return err
	}
	return c.run()
}

// accept accepts connections until Close is called.
func (m *Mux) accept() {
	for {
		raw, err := m.listener.Accept()
		m.mu.Lock()
		closed := m.mu.closed
		if err == nil {
			m.start(&conn{accepted: true}, func(c *conn) error {
				err := m.receive(c, raw)
				if err != nil {
					m.logRejection(raw, err)
				}
				return err
			})
		}
		m.mu.Unlock()

		switch {
		case closed:
			if err == nil {
				_ = raw.Close()
			}
			return
		case err != nil:
			m.warn("accept", "failed to accept a connection on the Raft port", "error", err)
			time.Sleep(100 * time.Millisecond) // too many open files, for example
		}
	}
}

// logInterval limits how often an identical rejection is logged, because a rejected node retries
// many times per second.
const logInterval = time.Minute

// warn logs a warning unless the same one was logged within logInterval.
func (m *Mux) warn(what, text string, args ...any) {
	now := time.Now()
	m.mu.Lock()
	skip := m.mu.closed || now.Sub(m.mu.logged[what]) < logInterval
	if !skip {
		if len(m.mu.logged) >= maxHandshakes {
			clear(m.mu.logged)
		}
		m.mu.logged[what] = now
	}
	m.mu.Unlock()
	if !skip {
		m.cfg.Logger.Warn(text, args...)
	}
}

// logRejection logs a failed handshake. It ignores port probes, which send nothing.
// It also ignores rejections that occur because this node is not ready yet, which happen at every
// startup.
func (m *Mux) logRejection(c net.Conn, err error) {
	r := new(RejectedError)
	errors.As(err, &r)
	isProbe := !admission.ConnOf(c).HasReceived() || errors.Is(err, io.EOF)
	if r.Code != RejectedNotReady && !isProbe && !errors.Is(err, errQueryDone) {
		m.warn(fmt.Sprint(r.Code, r.Node), "handshake rejected", "remote_addr", fmt.Sprint(c.RemoteAddr()), "error", err)
	}
}

func (m *Mux) welcome() Welcome {
	m.mu.Lock()
	defer m.mu.Unlock()
	return Welcome{Cluster: m.mu.cluster, Peer: m.cfg.Self, Build: m.cfg.Build}
}

// admit checks a peer against the MinBuild and Admit settings of MuxConfig.
func (m *Mux) admit(p Peer, build uint32) *RejectedError {
	if r := m.checkBuild(p.Node, build); r != nil {
		return r
	}
	if m.cfg.Admit == nil {
		return nil
	}
	if err := m.cfg.Admit(p); err != nil {
		return rejected(p.Node, RejectedDirectory, "%v", err)
	}
	return nil
}

// checkRollback compares this node's directory with what a peer remembers about it.
func (m *Mux) checkRollback(by Peer, known PeerHistory, credible bool) *RejectedError {
	if err := m.cfg.Runs.Check(by, known, credible); err != nil {
		return rejected(by.Node, RejectedOldCopy, "%v", err)
	}
	return nil
}

func (m *Mux) checkBuild(node string, build uint32) *RejectedError {
	if m.cfg.MinBuild == nil || build >= m.cfg.MinBuild() {
		return nil
	}
	return rejected(node, RejectedBuild,
		"node %q supports feature level %d, but the cluster requires level %d", node, build, m.cfg.MinBuild())
}
