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

	"github.com/stavedb/stave/certs"
)

// maxHandshakes is how many accepted connections may be in their handshake at once. If
// there are more, the oldest is closed: a node needs milliseconds for its handshake, so
// that silent connections cannot keep nodes out.
const maxHandshakes = 256

// MuxConfig has the identity of this node and its rules for other nodes.
type MuxConfig struct {
	// Network carries the connections. Default: TCP{}.
	Network Network
	// TLS is this node's certificate; every connection then begins with a TLS handshake
	// in which both sides prove their identity. Default: connections are not protected.
	TLS *certs.Credentials
	// Listen is the address of the raft port to listen on. Required.
	Listen string
	// Self is how this node introduces itself. Node and Directory are required.
	Self Peer
	// Build is the build level of this binary.
	Build uint32
	// Resolver gives the address of a directory. Required.
	Resolver Resolver
	// Admit is called for every node that introduces itself, in both directions; an error
	// rejects the connection, and the other side gets its message. Admit must not require
	// membership: a node that was away while a member was replaced has an old
	// configuration, and would refuse the leader that has the new one. It may be called
	// from many goroutines and must not block. Default: every node is admitted.
	Admit func(Peer) error
	// Runs detects directories that were rolled back. Default: none is detected.
	Runs RunChecker
	// OnMisdirected is called when an authenticated node dials this address for another
	// directory. It must not block. Default: none.
	OnMisdirected func(Hello)
	// MinBuild is the lowest build level that may take part. Default: 0.
	MinBuild func() uint32
	// OnRefused is called when another node refuses this one, with its reason. It must
	// not block. Default: none.
	OnRefused func(*RefusedError)
	// OnClosed is called when a connection with a directory has ended for any reason. It
	// must not block. Default: none.
	OnClosed func(directory string)
	// Identity returns the answer to identity questions, which must be below 2 MiB. It is
	// called from many goroutines. Default: questions are refused.
	Identity func() ([]byte, error)
	// Logger gets refused handshakes at level Warn. Default: nothing is logged.
	Logger *slog.Logger
}

// Mux is the raft port of a node: one listener, on which other nodes identify themselves
// in a handshake, and the connections in both directions, which carry requests and raft's
// messages.
//
// Until SetCluster a Mux only answers identity questions and refuses everything
// else. All methods may be called concurrently.
type Mux struct {
	cfg      MuxConfig
	listener net.Listener
	handlers [256]atomic.Pointer[Handler]
	raft     atomic.Pointer[Transport]
	links    sync.Map       // of *link, by directory
	wg       sync.WaitGroup // every goroutine

	mu struct {
		sync.Mutex
		cluster string
		conns   []*conn              // all of them, oldest first
		logged  map[string]time.Time // see warn
		closed  bool
	}
}

// Listen opens the raft port. The caller must Close it, after the transports that use it.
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
		return nil, fmt.Errorf("raft port: node id is %q and directory id %q, want both", cfg.Self.Node, cfg.Self.Directory)
	}
	if _, err := encodeHandshake(frameWelcome, (&Welcome{Peer: cfg.Self}).fields); err != nil {
		return nil, fmt.Errorf("raft port: %w", err)
	}
	l, err := cfg.Network.Listen(cfg.Listen)
	if err != nil {
		return nil, fmt.Errorf("listen on raft port %s: %w", cfg.Listen, err)
	}
	m := &Mux{cfg: cfg, listener: l}
	m.mu.logged = map[string]time.Time{}
	m.wg.Go(m.accept)
	return m, nil
}

// SetCluster sets the cluster id once it is known. From then on the Mux accepts and makes
// connections of every kind.
func (m *Mux) SetCluster(id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.cluster = id
}

// Addr returns the address the port listens on.
func (m *Mux) Addr() net.Addr { return m.listener.Addr() }

// Disconnect closes every connection with a directory, in both directions.
func (m *Mux) Disconnect(directory string) {
	m.closeConns(errClosed, func(c *conn) bool { return c.peer.Directory == directory })
}

// Ended reports whether the process with a directory has ended: no connection that it
// dialled is open, and its host refuses connections to its address. A running leader
// always has an open connection, so it does not count as ended if only its port refuses
// new ones. Ended returns false if there is no answer before ctx ends.
func (m *Mux) Ended(ctx context.Context, directory string) bool {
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
	return ctx.Err() == nil && errors.Is(err, syscall.ECONNREFUSED) // if there are several addresses, one may not have answered
}

// Close stops listening, fails every call, ends the context of every handler, and waits
// for the handlers.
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

// start runs a new connection until it ends, beginning with its handshake. Mux.mu must be
// held.
func (m *Mux) start(c *conn, handshake func(*conn) error) *conn {
	c.m, c.ready, c.wake, c.mu.waiting = m, make(chan struct{}), make(chan struct{}, 1), map[uint64]chan frame{}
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
		err := handshake(c)
		if err == nil {
			err = c.carry()
		}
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

// accept takes connections until Close.
func (m *Mux) accept() {
	for {
		raw, err := m.listener.Accept()
		m.mu.Lock()
		closed := m.mu.closed
		if err == nil {
			m.start(&conn{accepted: true}, func(c *conn) error {
				err := m.receive(c, raw)
				if err != nil {
					m.logRefusal(raw, err)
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
			m.warn("accept", "raft port cannot accept", "error", err)
			time.Sleep(100 * time.Millisecond) // too many open files, for example
			continue
		}
		shaking := m.connsOf(func(c *conn) bool { return c.accepted && c.peer.Directory == "" })
		if len(shaking) > maxHandshakes {
			shaking[0].close(errors.New("raftnet: too many handshakes"))
		}
	}
}

// logInterval is how often the same refusal of the same node is logged, because the node
// tries again many times a second.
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

// logRefusal logs a failed handshake, unless the other side only checked whether the port
// is open, or this node is not ready, which happens at every start.
func (m *Mux) logRefusal(c net.Conn, err error) {
	r := new(RefusedError)
	if errors.As(err, &r); r.Code != RefusedNotReady && !errors.Is(err, io.EOF) && !errors.Is(err, errAnswered) {
		m.warn(fmt.Sprint(r.Code, r.Node), "handshake refused", "remote_addr", c.RemoteAddr().String(), "error", err)
	}
}

func (m *Mux) welcome() Welcome {
	m.mu.Lock()
	defer m.mu.Unlock()
	return Welcome{Cluster: m.mu.cluster, Peer: m.cfg.Self, Build: m.cfg.Build}
}

// admit applies the owner's rules to the other side of a connection.
func (m *Mux) admit(p Peer, build uint32, known KnownRuns) *RefusedError {
	if err := m.cfg.Runs.Check(p, known); err != nil {
		return refused(p.Node, RefusedOldCopy, "%v", err)
	}
	if r := m.checkBuild(p.Node, build); r != nil || m.cfg.Admit == nil {
		return r
	}
	if err := m.cfg.Admit(p); err != nil {
		return refused(p.Node, RefusedDirectory, "%v", err)
	}
	return nil
}

func (m *Mux) checkBuild(node string, build uint32) *RefusedError {
	if m.cfg.MinBuild == nil || build >= m.cfg.MinBuild() {
		return nil
	}
	return refused(node, RefusedBuild, "build level %d of node %q is below %d, which the cluster uses", build, node, m.cfg.MinBuild())
}
