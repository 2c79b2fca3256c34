package raftnet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"

	"github.com/stavedb/stave/internal/base/admission"
)

// errQueryDone closes the connection of a completed identity query.
var errQueryDone = errors.New("raftnet: identity query completed")

// receive reads the Hello on an accepted connection and responds to it.
func (m *Mux) receive(c *conn, raw net.Conn) error {
	if err := c.secure(raw); err != nil {
		return err
	}

	var h Hello
	err := readHandshake(c.reader, frameHello, maxHello, &h)
	var why *RejectedError
	if err == nil {
		why = m.validateHello(c, h)
	} else if !errors.As(err, &why) {
		return err
	}

	w := m.welcome()
	switch {
	case why != nil:
		w.Code = why.Code
		w.Reason = reasonOf(why.Reason)
	case h.To == "":
		w.Identity, err = m.cfg.Identity()
		if err != nil {
			return fmt.Errorf("respond to identity query: %w", err)
		}
	default:
		w.Known = m.cfg.Runs.Known(h.From.Directory)
	}

	b, err := encodeHandshake(frameWelcome, &w)
	if err != nil {
		return err
	}
	if _, err := c.stream.Write(b); err != nil {
		return fmt.Errorf("respond to handshake: %w", err)
	}

	switch {
	case why != nil:
		return rejected(h.From.Node, why.Code, "%s", why.Reason)
	case h.To == "":
		return errQueryDone
	}

	if err := admission.ConnOf(raw).Admit(admission.Principal{}, admission.Limits{}, 0); err != nil {
		return err
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	c.peer = h.From
	c.unrecorded = &h.From
	c.link.Store(m.link(h.From.Directory))
	return nil
}

// validateHello returns the reason for rejecting a Hello, or nil if it is acceptable.
func (m *Mux) validateHello(c *conn, h Hello) *RejectedError {
	if r := c.validateNode(h.From); r != nil {
		return r
	}

	me := m.welcome()
	reject := func(code Code, format string, args ...any) *RejectedError {
		return rejected(h.From.Node, code, format, args...)
	}
	isQueryFromNamesake := h.To == "" && h.From.Directory != me.Peer.Directory // other clusters have an n1 too
	switch {
	case h.From.Node == "" || h.From.Directory == "":
		return reject(RejectedMalformed, "node ID or directory ID is empty")
	case h.From.Node == me.Peer.Node && !isQueryFromNamesake:
		return reject(RejectedNode, "the peer claims this node's own ID %q", h.From.Node)
	case h.To == "" && m.cfg.Identity == nil:
		return reject(RejectedNotReady, "this node does not serve identity queries")
	case h.To == "":
		return m.checkBuild(h.From.Node, h.Build)
	case h.To != me.Peer.Directory:
		if m.cfg.OnMisdirected != nil {
			m.cfg.OnMisdirected(h)
		}
		return reject(RejectedDirectory,
			"this is node %q with directory %q, not directory %q", me.Peer.Node, me.Peer.Directory, h.To)
	case me.Cluster != "" && h.Cluster != me.Cluster:
		return reject(RejectedCluster, "cluster ID mismatch: local %q, remote %q", me.Cluster, h.Cluster)
	}

	if r := m.admit(h.From, h.Build); r != nil {
		return r
	}
	if me.Cluster == "" { // checked after Admit, so that Admit still sees the caller
		return reject(RejectedNotReady, "node %q does not belong to a cluster yet", me.Peer.Node)
	}

	if r := m.cfg.Runs.Verify(c.ctx, h.From); r != nil {
		return r
	}
	hasPassedBefore := m.cfg.Runs.Known(h.From.Directory).HasSeen(h.From.Run)
	return m.checkRollback(h.From, h.Known, hasPassedBefore)
}

// connect returns the connection of the given kind to a directory, dialing one if necessary. It
// returns the connection even if it also returns an error. In that case, the handshake may still be
// in progress.
func (m *Mux) connect(ctx context.Context, directory string, kind connKind) (*conn, error) {
	m.mu.Lock()
	i := slices.IndexFunc(m.mu.conns, func(c *conn) bool {
		return c.kind == kind && !c.accepted && c.peer.Directory == directory && c.ctx.Err() == nil
	})
	var c *conn
	if i >= 0 && kind != connSnapshot { // never share a connection with a snapshot from an earlier term
		c = m.mu.conns[i]
	} else {
		c = m.start(&conn{kind: kind, peer: Peer{Directory: directory}}, m.dial)
	}
	m.mu.Unlock()

	select {
	case <-c.ready:
		return c, nil
	case <-ctx.Done():
	case <-c.ctx.Done():
		ctx = c.ctx
	}
	return c, &PeerError{Directory: directory, Err: context.Cause(ctx)}
}

// dial connects to the connection's target directory and verifies that the responding node has that
// directory.
func (m *Mux) dial(c *conn) error {
	me := m.welcome()
	if me.Cluster == "" {
		return rejected(me.Peer.Node, RejectedNotReady, "this node does not belong to a cluster yet")
	}

	addr, ok := m.cfg.Resolver.Resolve(c.peer.Directory)
	if !ok {
		return errors.New("raftnet: unknown node")
	}

	h := Hello{
		Cluster: me.Cluster, From: me.Peer, To: c.peer.Directory, Build: m.cfg.Build,
		Known: m.cfg.Runs.Known(c.peer.Directory),
	}
	w, err := m.greetDirectory(c, addr, h)
	if err != nil {
		m.cfg.Resolver.ReportUnreachable(c.peer.Directory, addr)
		return fmt.Errorf("dial %s: %w", addr, err)
	}

	c.unrecorded = &w.Peer
	return nil
}

// greetDirectory is like greet, but also requires that the responding node is the one that h addresses,
// and that this node admits it.
func (m *Mux) greetDirectory(c *conn, addr string, h Hello) (Welcome, error) {
	w, err := m.greet(c, addr, h)
	if rejection, ok := errors.AsType[*RejectedError](err); ok {
		if m.cfg.OnRejected != nil {
			m.cfg.OnRejected(w.Peer, rejection)
		}
		return w, rejection
	}
	if err != nil {
		return w, err
	}

	if w.Peer.Directory != h.To {
		return w, rejected(w.Peer.Node, RejectedDirectory,
			"node %q with directory %q responded instead", w.Peer.Node, w.Peer.Directory)
	}
	if w.Cluster != h.Cluster {
		return w, rejected(w.Peer.Node, RejectedCluster, "cluster ID mismatch: local %q, remote %q", h.Cluster, w.Cluster)
	}
	if rejection := m.admit(w.Peer, w.Build); rejection != nil {
		return w, rejection
	}
	const hasPassed = true // or it would have rejected the Hello
	if rejection := m.checkRollback(w.Peer, w.Known, hasPassed); rejection != nil {
		return w, rejection
	}
	return w, nil
}

// QueryIdentity queries the node at addr. It returns the node's identity and the result of the
// node's MuxConfig.Identity function. Neither node needs to belong to a cluster. The query fails
// when ctx is done, or if no response arrives within five seconds. If the node rejects the query, as this
// node does its own, the identity is returned with the error.
func (m *Mux) QueryIdentity(ctx context.Context, addr string) (Peer, []byte, error) {
	var w Welcome
	var responder atomic.Pointer[Peer]
	m.mu.Lock()
	c := m.start(&conn{kind: connIdentity}, func(c *conn) (err error) {
		w, err = m.greet(c, addr, Hello{From: m.cfg.Self, Build: m.cfg.Build})
		if err != nil {
			responder.Store(new(w.Peer))
			return err
		}
		return errQueryDone
	})
	m.mu.Unlock()
	stop := context.AfterFunc(ctx, func() { c.close(context.Cause(ctx)) })
	defer stop()

	<-c.ctx.Done()
	if err := context.Cause(c.ctx); !errors.Is(err, errQueryDone) {
		if errors.As(err, new(*RejectedError)) && responder.Load() != nil {
			return *responder.Load(), nil, fmt.Errorf("query identity of %s: %w", addr, err)
		}
		return Peer{}, nil, fmt.Errorf("query identity of %s: %w", addr, err)
	}
	return w.Peer, w.Identity, nil
}

// greet connects to addr, sends a Hello, and reads the Welcome.
func (m *Mux) greet(c *conn, addr string, h Hello) (w Welcome, err error) {
	raw, err := m.cfg.Network.Dial(c.ctx, addr)
	if err != nil {
		return w, err
	}
	if err := c.secure(raw); err != nil {
		return w, m.explain(err)
	}

	w, err = c.exchange(h)
	if err != nil {
		return w, m.explain(err)
	}
	return w, nil
}

// explain adds advice to a handshake error that the certificates may have caused.
func (m *Mux) explain(err error) error {
	if m.cfg.TLS == nil {
		return err
	}
	return m.cfg.TLS.Explain(err)
}

// exchange sends a Hello and reads the Welcome.
func (c *conn) exchange(h Hello) (w Welcome, err error) {
	b, err := encodeHandshake(frameHello, &h)
	if err != nil {
		return w, err
	}
	if _, err := c.stream.Write(b); err != nil {
		return w, fmt.Errorf("write handshake: %w", err)
	}
	if err := readHandshake(c.reader, frameWelcome, maxWelcome, &w); err != nil {
		return w, err
	}

	if r := c.validateNode(w.Peer); r != nil { // validate the peer even if the Welcome is a rejection
		return w, r
	}
	if w.Code != Accepted {
		return w, &RejectedError{Code: w.Code, Reason: w.Reason, Node: w.Peer.Node}
	}
	return w, nil
}
