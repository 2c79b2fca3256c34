package raftnet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
)

// errAnswered ends the connection of an identity question that has its answer.
var errAnswered = errors.New("raftnet: identity question answered")

// receive reads and answers the hello on an accepted connection.
func (m *Mux) receive(c *conn, raw net.Conn) error {
	if err := c.secure(raw); err != nil {
		return err
	}
	var h Hello
	err := readHandshake(c.r, frameHello, maxHello, h.fields)
	var why *RefusedError
	if err == nil {
		why = m.validateHello(c, h)
	} else if !errors.As(err, &why) {
		return err
	}
	w := m.welcome()
	switch {
	case why != nil:
		w.Code, w.Reason = why.Code, reasonOf(why.Reason)
	case h.To == "":
		if w.Identity, err = m.cfg.Identity(); err != nil {
			return fmt.Errorf("answer identity question: %w", err)
		}
	default:
		w.Known = m.cfg.Runs.Known(h.From.Directory)
	}
	b, err := encodeHandshake(frameWelcome, w.fields)
	if err != nil {
		return err
	}
	if _, err := c.stream.Write(b); err != nil {
		return fmt.Errorf("answer handshake: %w", err)
	}
	switch {
	case why != nil:
		return refused(h.From.Node, why.Code, "%s", why.Reason)
	case h.To == "":
		return errAnswered
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	c.peer = h.From
	c.link.Store(m.link(h.From.Directory))
	return nil
}

// validateHello applies the rules to a hello.
func (m *Mux) validateHello(c *conn, h Hello) *RefusedError {
	if r := c.validateNode(h.From); r != nil {
		return r
	}
	me := m.welcome()
	refuse := func(code Code, format string, args ...any) *RefusedError {
		return refused(h.From.Node, code, format, args...)
	}
	switch {
	case h.From.Node == "" || h.From.Directory == "":
		return refuse(RefusedMalformed, "node id or directory id is empty")
	case h.From.Node == me.Peer.Node:
		return refuse(RefusedNode, "node id %q is this node's own", h.From.Node)
	case h.To == "" && m.cfg.Identity == nil:
		return refuse(RefusedNotReady, "identity questions are not answered here")
	case h.To == "":
		return m.checkBuild(h.From.Node, h.Build)
	case h.To != me.Peer.Directory:
		if m.cfg.OnMisdirected != nil {
			m.cfg.OnMisdirected(h)
		}
		return refuse(RefusedDirectory, "this is node %q with directory %q, not directory %q", me.Peer.Node, me.Peer.Directory, h.To)
	case me.Cluster != "" && h.Cluster != me.Cluster:
		return refuse(RefusedCluster, "cluster id is %q here and %q there", me.Cluster, h.Cluster)
	}
	if r := m.admit(h.From, h.Build, h.Known); r != nil {
		return r
	}
	if me.Cluster == "" { // Admit was called first, so the owner knows the caller
		return refuse(RefusedNotReady, "node %q belongs to no cluster yet", me.Peer.Node)
	}
	return nil
}

// connect returns the connection to a directory on a lane, and makes it if there is none.
// After an error the connection may still be in its handshake.
func (m *Mux) connect(ctx context.Context, directory string, l lane) (*conn, error) {
	m.mu.Lock()
	i := slices.IndexFunc(m.mu.conns, func(c *conn) bool {
		return c.lane == l && !c.accepted && c.peer.Directory == directory && c.ctx.Err() == nil
	})
	var c *conn
	if i >= 0 && l != laneSnapshot { // the transfer of an earlier term may still be in flight
		c = m.mu.conns[i]
	} else {
		c = m.start(&conn{lane: l, peer: Peer{Directory: directory}}, m.dial)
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

// dial connects to the directory that a connection is for, and verifies that this
// directory answers.
func (m *Mux) dial(c *conn) error {
	me := m.welcome()
	if me.Cluster == "" {
		return refused(me.Peer.Node, RefusedNotReady, "this node belongs to no cluster yet")
	}
	addr, ok := m.cfg.Resolver.Resolve(c.peer.Directory)
	if !ok {
		return errors.New("raftnet: unknown node")
	}
	h := Hello{Cluster: me.Cluster, From: me.Peer, To: c.peer.Directory, Build: m.cfg.Build, Known: m.cfg.Runs.Known(c.peer.Directory)}
	w, err := m.greet(c, addr, h)
	r := (*RefusedError)(nil)
	if errors.As(err, &r) && m.cfg.OnRefused != nil {
		m.cfg.OnRefused(r)
	}
	switch {
	case err != nil:
	case w.Peer.Directory != h.To:
		r = refused(w.Peer.Node, RefusedDirectory, "node %q with directory %q answered instead", w.Peer.Node, w.Peer.Directory)
	case w.Cluster != h.Cluster:
		r = refused(w.Peer.Node, RefusedCluster, "cluster id is %q here and %q there", h.Cluster, w.Cluster)
	default:
		r = m.admit(w.Peer, w.Build, w.Known)
	}
	if r != nil {
		err = r
	}
	if err != nil {
		m.cfg.Resolver.Unreachable(c.peer.Directory, addr)
		return fmt.Errorf("dial %s: %w", addr, err)
	}
	m.cfg.Runs.Record(w.Peer)
	return nil
}

// AskIdentity asks the node at an address for its identity, and returns it with the
// answer of that node's MuxConfig.Identity. Neither node needs to belong to a cluster
// yet. It ends with ctx, and after five seconds without an answer.
func (m *Mux) AskIdentity(ctx context.Context, addr string) (Peer, []byte, error) {
	var w Welcome
	m.mu.Lock()
	c := m.start(&conn{lane: laneIdentity}, func(c *conn) (err error) {
		if w, err = m.greet(c, addr, Hello{From: m.cfg.Self, Build: m.cfg.Build}); err != nil {
			return err
		}
		return errAnswered
	})
	m.mu.Unlock()
	defer context.AfterFunc(ctx, func() { c.close(context.Cause(ctx)) })()
	<-c.ctx.Done()
	if err := context.Cause(c.ctx); !errors.Is(err, errAnswered) {
		return Peer{}, nil, fmt.Errorf("ask identity of %s: %w", addr, err)
	}
	return w.Peer, w.Identity, nil
}

// greet connects to an address, says hello and reads the answer.
func (m *Mux) greet(c *conn, addr string, h Hello) (w Welcome, err error) {
	raw, err := m.cfg.Network.Dial(c.ctx, addr)
	if err != nil {
		return w, err
	}
	if err = c.secure(raw); err == nil {
		w, err = c.exchange(h)
	}
	if err != nil && m.cfg.TLS != nil {
		err = m.cfg.TLS.Explain(err)
	}
	return w, err
}

// exchange sends a hello and reads the answer to it.
func (c *conn) exchange(h Hello) (w Welcome, err error) {
	b, err := encodeHandshake(frameHello, h.fields)
	if err != nil {
		return w, err
	}
	if _, err := c.stream.Write(b); err != nil {
		return w, fmt.Errorf("write handshake: %w", err)
	}
	if err := readHandshake(c.r, frameWelcome, maxWelcome, w.fields); err != nil {
		return w, err
	}
	if r := c.validateNode(w.Peer); r != nil { // whatever the answer was
		return w, r
	}
	if w.Code != Accepted {
		return w, &RefusedError{Code: w.Code, Reason: w.Reason, Node: w.Peer.Node}
	}
	return w, nil
}
