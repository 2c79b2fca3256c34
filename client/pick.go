package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
)

const (
	// stagger is how long the client waits for one address before it also tries the next.
	stagger = 200 * time.Millisecond
	// leaderGrace is how long calls wait for a new connection to the leader. After that, they use
	// another node, which forwards them to the leader.
	leaderGrace = 100 * time.Millisecond

	minBackoff = 20 * time.Millisecond
	maxBackoff = 2 * time.Second
)

// linkChoice describes the node that a call wants.
type linkChoice struct {
	// preferLeader selects the Raft leader if it is reachable.
	preferLeader bool
	// readOnly is set if the call does not modify the cluster's state. Such a call need not wait for
	// cluster discovery to finish.
	readOnly bool
	// avoid contains the addresses that have failed in this round. They are used only if no other node
	// is available.
	avoid map[string]bool
}

// avoidAddress records a failure at addr. A second failure there means that every node has had its
// turn, and starts a new round.
func (c *linkChoice) avoidAddress(addr string) {
	if c.avoid == nil {
		c.avoid = map[string]bool{}
	}
	if c.avoid[addr] {
		clear(c.avoid)
	}
	c.avoid[addr] = true
}

// acquire returns a link to a node, connecting if necessary.
func (p *pool) acquire(ctx context.Context, choice linkChoice) (*link, error) {
	start := time.Now()
	limit := p.cfg.connectTimeout
	for now := start; ; now = time.Now() {
		p.mu.Lock()
		if p.ctx.Err() != nil {
			p.mu.Unlock()
			return nil, context.Cause(p.ctx)
		}

		waited := now.Sub(start)
		l, wait := p.choose(now, waited, choice)
		if l != nil {
			p.mu.Unlock()
			return l, nil
		}

		// The connect timeout applies only until the first node responds.
		limited := p.cfg.connectTimeout > 0 && p.mu.group == ""
		resolving := limited && p.isAwaitingAddresses()
		responded := slices.ContainsFunc(p.mu.peers, (*peer).isCandidate)
		changed := p.mu.changed
		p.mu.Unlock()

		if limited && !resolving && !responded && waited >= limit {
			return nil, p.noNodeError()
		}

		select {
		case <-changed:
		case <-time.After(wait):
		case <-ctx.Done():
			return nil, p.noNodeError()
		}

		if resolving { // otherwise a slow lookup would leave no time to connect
			limit += time.Since(now)
		}
	}
}

// isAwaitingAddresses reports whether a name lookup keeps the pool from connecting. The caller must
// hold mu.
func (p *pool) isAwaitingAddresses() bool {
	firstLookup := p.mu.resolving && len(p.mu.resolved) == 0
	return firstLookup || p.names.Resolving()
}

// ErrNoNode means that a call was not sent because the client is not connected to any node. The
// call returns an error that wraps ErrNoNode.
var ErrNoNode = errors.New("no node is connected")

// NoNodeError matches ErrNoNode and describes why each address is not connected.
type NoNodeError struct{ known errorList }

// Error lists the connection errors.
func (e *NoNodeError) Error() string {
	if e.known == nil {
		return ErrNoNode.Error()
	}
	return ErrNoNode.Error() + ": " + e.known.Error()
}

// Is matches ErrNoNode. It also matches ErrTLSRequired if a node rejected a plaintext connection.
func (e *NoNodeError) Is(target error) bool {
	if target == ErrTLSRequired {
		return errors.Is(e.known, ErrTLSRequired)
	}
	return target == ErrNoNode
}

// DialFailed reports whether at least one address did not accept a connection.
func (e *NoNodeError) DialFailed() bool {
	var dial *dialError
	return errors.As(e.known, &dial)
}

// Unwrap returns catalog.ErrAuthenticate if a node rejected the client's token.
func (e *NoNodeError) Unwrap() error {
	if errors.Is(e.known, catalog.ErrAuthenticate) {
		return catalog.ErrAuthenticate
	}
	return nil
}

// checkReachable returns the reason why no node is usable, or nil if there is a usable node.
func (p *pool) checkReachable() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.findLink(func(*link) bool { return true }) != nil {
		return nil
	}
	return p.noNodeErrorLocked()
}

func (p *pool) noNodeError() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.noNodeErrorLocked()
}

// noNodeErrorLocked returns an error that describes the state of each address. The caller must hold mu.
func (p *pool) noNodeErrorLocked() error {
	var errs errorList
	for _, q := range p.mu.peers {
		if q.link != nil {
			continue
		}
		switch {
		case q.err != nil:
			errs = append(errs, q.err)
		case q.candidate != nil:
			errs = append(errs, fmt.Errorf("%s is in cluster %s; waiting for the cluster IDs of the other endpoints", q.addr,
				q.candidate.cluster))
		case q.connecting:
			errs = append(errs, &dialError{fmt.Errorf("dial %s: no response yet", q.addr)})
		}
	}
	return &NoNodeError{errs}
}

// findLink returns a usable link that satisfies the given predicate, or nil. It prefers the most
// recently used link. The caller must hold mu.
func (p *pool) findLink(wanted func(*link) bool) *link {
	if l := p.mu.current; l != nil && l.isReady() && wanted(l) {
		return l
	}
	for _, q := range p.mu.peers {
		if q.isConnected() && wanted(q.link) {
			return q.link
		}
	}
	return nil
}

// choose either returns a link, or starts connecting and returns how long to wait before trying
// again. The caller must hold mu.
func (p *pool) choose(now time.Time, waited time.Duration, choice linkChoice) (*link, time.Duration) {
	if p.mu.group == "" {
		wait := p.discover(now, choice.readOnly)
		return nil, wait
	}
	if !choice.readOnly && slices.ContainsFunc(p.mu.peers, func(q *peer) bool { return q.blocksWrites }) {
		return nil, stagger
	}
	if choice.preferLeader {
		l, wait := p.leaderLink(now, choice.avoid)
		if l != nil || wait > 0 {
			return l, wait
		}
	}

	if l := p.bestLink(func(l *link) bool { return !choice.avoid[l.addr] }); l != nil {
		p.mu.current = l
		return l, 0
	}
	return p.connectAnother(now, waited, choice.avoid)
}

// connectAnother continues choose if there is no link to a node that the call has not tried yet. The
// caller must hold mu.
func (p *pool) connectAnother(now time.Time, waited time.Duration, avoid map[string]bool) (*link, time.Duration) {
	p.resolve(now)

	var (
		nextCheck  = stagger
		connecting int
		untried    []*peer
		tried      *peer
	)
	for _, q := range p.mu.peers {
		switch {
		case q.connecting:
			connecting++
		case q.isConnected():
			continue
		case now.Before(q.notBefore):
			nextCheck = min(nextCheck, q.notBefore.Sub(now))
		case avoid[q.addr]:
			tried = q
		default:
			untried = append(untried, q)
		}
	}

	// Give the attempts in flight time to succeed. Limit that time, because attempts to reach
	// unresponsive hosts can overlap indefinitely.
	if waited < stagger*time.Duration(connecting) {
		return nil, stagger
	}
	if len(untried) > 0 {
		p.connect(untried[rand.IntN(len(untried))])
		return nil, stagger
	}

	// As a last resort, use a node that failed before.
	if l := p.bestLink(func(*link) bool { return true }); l != nil {
		return l, 0
	}
	if tried != nil {
		p.connect(tried)
	}
	return nil, nextCheck
}

// leaderLink returns the link to the leader. If there is none, it starts connecting and returns how
// long calls should wait for the connection. An unreachable leader delays calls for at most
// leaderGrace.
func (p *pool) leaderLink(now time.Time, avoid map[string]bool) (l *link, wait time.Duration) {
	h := p.mu.leader
	if h == (hint{}) || p.isDemoted(h.node) {
		return nil, 0
	}
	// The address distinguishes the leader from a removed node with its ID, but the client may have another one.
	hasLeaderID := func(l *link) bool { return l.id.node == h.node && !avoid[l.addr] }
	if l := p.findLink(func(l *link) bool { return hasLeaderID(l) && l.addr == h.addr }); l != nil {
		return l, 0
	}
	if l := p.findLink(hasLeaderID); l != nil {
		return l, 0
	}

	for _, q := range p.mu.peers {
		if q.addr != h.addr || avoid[q.addr] {
			continue
		}
		if q.mayConnect(now) {
			p.connect(q)
		}
		if q.connecting {
			return nil, max(0, leaderGrace-now.Sub(q.connectingSince))
		}
	}
	return nil, 0
}

// hasUntriedNode reports whether there may be a node left to try. The done argument contains the IDs of
// the nodes that were already tried.
func (p *pool) hasUntriedNode(done map[string]bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	return slices.ContainsFunc(p.mu.peers, func(q *peer) bool {
		if q.isConnected() {
			return !done[q.link.id.node] && !p.isDemoted(q.link.id.node)
		}
		return q.failures == 0 || q.connecting
	})
}

// backoff returns an exponential backoff with jitter for the given number of consecutive failures,
// capped at limit.
func backoff(failures int, limit time.Duration) time.Duration {
	d := minBackoff << min(failures-1, 10)
	d = min(max(d, minBackoff), limit)
	return d/2 + rand.N(d/2+1)
}
