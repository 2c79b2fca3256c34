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

// acquire returns a link to a node, connecting if necessary. It uses an address in the avoid set
// only if no other node is available. If the leader argument is true, it prefers the current Raft
// leader.
func (p *pool) acquire(ctx context.Context, leader, readOnly bool, avoid map[string]bool) (*link, error) {
	start := time.Now()
	limit := p.cfg.connect
	for now := start; ; now = time.Now() {
		p.mu.Lock()
		if p.ctx.Err() != nil {
			p.mu.Unlock()
			return nil, context.Cause(p.ctx)
		}

		waited := now.Sub(start)
		l, wait := p.choose(now, waited, leader, readOnly, avoid)
		changed := p.mu.changed
		failFast := p.cfg.connect > 0 && p.mu.cluster == ""
		resolving := failFast && (p.mu.resolving && len(p.mu.resolved) == 0 || p.names.Resolving())
		failFast = failFast && !slices.ContainsFunc(p.mu.peers, func(q *peer) bool {
			return q.candidate != nil && q.candidate.err == nil
		})
		p.mu.Unlock()
		if l != nil {
			return l, nil
		}
		if failFast && !resolving && waited >= limit {
			return nil, p.noNode()
		}

		select {
		case <-changed:
		case <-time.After(wait):
		case <-ctx.Done():
			return nil, p.noNode()
		}

		if resolving { // otherwise a slow lookup would leave no time to connect
			limit += time.Since(now)
		}
	}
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
	return target == ErrNoNode || target == ErrTLSRequired && errors.Is(e.known, ErrTLSRequired)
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

// unreachable returns the reason why no node is usable, or nil if there is a usable node.
func (p *pool) unreachable() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ready(func(*link) bool { return true }) != nil {
		return nil
	}
	return p.noNodeLocked()
}

func (p *pool) noNode() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.noNodeLocked()
}

// noNodeLocked returns an error that describes the state of each address. The caller must hold mu.
func (p *pool) noNodeLocked() error {
	var errs errorList
	for _, q := range p.mu.peers {
		switch {
		case q.link != nil:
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

// ready returns a usable link that satisfies the given predicate, or nil. It prefers the most
// recently used link. The caller must hold mu.
func (p *pool) ready(wanted func(*link) bool) *link {
	if l := p.mu.current; l != nil && l.ready() && wanted(l) {
		return l
	}
	for _, q := range p.mu.peers {
		if q.connected() && wanted(q.link) {
			return q.link
		}
	}
	return nil
}

// choose either returns a link, or starts connecting and returns how long to wait before trying
// again. The caller must hold mu.
func (p *pool) choose(
	now time.Time, waited time.Duration, leader, readOnly bool, avoid map[string]bool,
) (*link, time.Duration) {
	if p.mu.cluster == "" {
		return nil, p.discover(now, readOnly)
	}
	if !readOnly && slices.ContainsFunc(p.mu.peers, func(q *peer) bool { return q.blocksWrites }) {
		return nil, stagger
	}
	if leader {
		if l, wait := p.leaderLink(now, avoid); l != nil || wait > 0 {
			return l, wait
		}
	}

	if l := p.ready(func(l *link) bool { return !avoid[l.addr] }); l != nil {
		p.mu.current = l
		return l, 0
	}

	p.resolve(now)
	next, connecting := stagger, 0
	var untried []*peer
	var tried *peer
	for _, q := range p.mu.peers {
		switch wait := q.notBefore.Sub(now); {
		case q.connecting:
			connecting++
		case q.connected():
		case wait > 0:
			next = min(next, wait)
		case avoid[q.addr]:
			tried = q
		default:
			untried = append(untried, q)
		}
	}

	switch {
	case len(untried) > 0 && waited >= stagger*time.Duration(connecting):
		p.connect(untried[rand.IntN(len(untried))])
		return nil, stagger
	// Limit the wait, because connection attempts to unresponsive hosts can overlap indefinitely.
	case waited < stagger*time.Duration(connecting):
		return nil, stagger
	}

	if l := p.ready(func(*link) bool { return true }); l != nil { // as a last resort, use a node that failed before
		return l, 0
	}
	if tried != nil {
		p.connect(tried)
	}
	return nil, next
}

// leaderLink returns the link to the leader. If there is none, it starts connecting and returns how
// long calls should wait for the connection. An unreachable leader delays calls for at most
// leaderGrace.
func (p *pool) leaderLink(now time.Time, avoid map[string]bool) (l *link, wait time.Duration) {
	h := p.mu.leader
	if h == (hint{}) {
		return nil, 0
	}
	if l := p.ready(func(l *link) bool { return l.id.node == h.node && !avoid[l.addr] }); l != nil {
		return l, 0
	}

	for _, q := range p.mu.peers {
		if q.addr != h.addr || avoid[q.addr] {
			continue
		}
		if !q.connected() && !q.connecting && !now.Before(q.notBefore) {
			p.connect(q)
		}
		if q.connecting {
			return nil, max(0, leaderGrace-now.Sub(q.since))
		}
	}
	return nil, 0
}

// untried reports whether there may be a node left to try. The done argument contains the IDs of
// the nodes that were already tried.
func (p *pool) untried(done map[string]bool) bool {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, q := range p.mu.peers {
		switch {
		case q.connected():
			if !done[q.link.id.node] {
				return true
			}
		case q.failures == 0 || (q.connecting || !now.Before(q.notBefore)) && q.failures < 3:
			return true
		}
	}
	return false
}

// backoff returns an exponential backoff with jitter for the given number of consecutive failures,
// capped at limit.
func backoff(failures int, limit time.Duration) time.Duration {
	d := minBackoff << min(failures-1, 10)
	d = min(max(d, minBackoff), limit)
	return d/2 + rand.N(d/2+1)
}
