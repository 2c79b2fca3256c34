package connection

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/client/internal/backoff"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/base/platform"
)

// maxDialTimeout is how long a node may stay silent at most before the client abandons a dial.
const maxDialTimeout = 4 * MaxSilence

// search is the state of the goroutine that looks for a link while the client has none, or its link has a
// fault. It dials in rounds, in which each address gets its turn. Pool.mu protects it.
type search struct {
	isRunning bool
	// dialed is the address that is being dialed, if any.
	dialed string
	// silentDials is the number of dials that have timed out since one has reached a node.
	silentDials int
	// roundStarted and roundEnded describe the latest round.
	roundStarted, roundEnded time.Time
}

// needsLink reports whether the client has no link, or should leave it. The caller must hold mu.
func (p *Pool) needsLink() bool {
	return p.mu.current == nil || p.mu.current.Liveness.currentFault() != faultNone
}

// startSearch starts the search if it is needed and not running. The caller must hold mu.
func (p *Pool) startSearch() {
	if p.mu.search.isRunning || !p.needsLink() {
		return
	}

	p.mu.mover.interrupt()
	p.mu.search.isRunning = p.goLocked(func() {
		for isNeeded := true; isNeeded; isNeeded = p.continueSearch() {
			if isDue := p.awaitRound(); isDue {
				p.runRound()
			}
		}
	})
}

// continueSearch ends the search and returns false, unless calls still need another link.
func (p *Pool) continueSearch() bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.mu.search.isRunning = p.ctx.Err() == nil && p.needsLink() && p.calls.Load() > 0
	return p.mu.search.isRunning
}

// awaitRound waits until the next round is due. It returns false if the pool is closed first.
func (p *Pool) awaitRound() bool {
	share := 0.5 + rand.Float64()/2 // the jitter stays the same if the delay is recomputed
	for {
		p.mu.Lock()
		delay := time.Duration(share * float64(p.roundDelay()))
		wait := time.Until(p.mu.search.roundEnded.Add(delay))
		changed := p.mu.changed
		p.mu.Unlock()
		if wait <= 0 {
			return p.ctx.Err() == nil
		}

		select {
		case <-p.ctx.Done():
			return false
		case <-changed:
		case <-time.After(min(wait, MaxSilence)): // a call may be served meanwhile
		}
	}
}

// roundDelay returns the time between two rounds, before jitter. The caller must hold mu.
func (p *Pool) roundDelay() time.Duration {
	rounds := int(p.rounds.Load())
	limit := p.silenceLimitLocked()

	switch {
	case rounds == 0:
		return 0
	case p.mu.current != nil:
		// The last round has not helped, so the whole cluster is probably in trouble, and each dial costs it a
		// handshake. The client's calls notice when its node recovers, and its pings when the link is dead. But
		// the cluster may recover without that node, and leases then start to expire.
		return backoff.Doubled(limit/3, rounds-1, p.affordableDelay(Memory))
	default:
		return backoff.Doubled(backoff.First, rounds-1, limit)
	}
}

// runRound dials one address after another, until the client has a healthy link or no address is left.
func (p *Pool) runRound() {
	p.dialing <- struct{}{} // any other dial has been interrupted
	defer func() { <-p.dialing }()

	p.mu.Lock()
	isDiscovering := p.mu.group == ""
	isNeeded := p.needsLink()
	if isNeeded {
		p.resolve(time.Now())
		p.countRound()
	}
	p.mu.Unlock()
	if !isNeeded {
		return
	}

	if isDiscovering {
		p.discover()
	} else {
		p.reconnect()
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.search.roundEnded = time.Now()
}

// countRound doubles the time until the next round. The caller must hold mu.
func (p *Pool) countRound() {
	if time.Since(p.mu.search.roundStarted) > 2*Memory {
		p.rounds.Store(0)
	}
	p.rounds.Add(1)
	p.mu.search.roundStarted = time.Now()
}

// RecordServed records that the cluster has served a call, so that the next search starts at once.
func (p *Pool) RecordServed() {
	if p.rounds.Load() != 0 { // a store would make the callers contend for the cache line
		p.rounds.Store(0)
	}
}

// round is what a round has done so far.
type round struct {
	dials map[string]int // by address
	// unavailable is true for the IDs of the members that are known not to serve. A removed node says nothing about the
	// quorum, although the client's member list may still have it.
	unavailable map[string]bool
	// hasSilentMember is set once a dial to an address that is not among the client's endpoints has timed out.
	hasSilentMember bool
}

// reconnect is a round in a known cluster.
func (p *Pool) reconnect() {
	r := &round{dials: map[string]int{}, unavailable: map[string]bool{}}
	for {
		addr := p.nextAddress(r)
		if addr == "" {
			p.checkReplaced()
			return
		}

		l, err := p.dialPatiently(addr)
		if err != nil {
			r.hasSilentMember = r.hasSilentMember || p.isSilentMember(addr, err)
			continue
		}
		if isAdopted := p.offer(l, r); isAdopted {
			return
		}
		l.close()
	}
}

// isSilentMember reports whether err is the timeout of a dial to an address that only the cluster has named.
func (p *Pool) isSilentMember(addr string, err error) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	q := p.mu.book.find(addr)
	return q != nil && !q.isGiven && errors.Is(err, context.DeadlineExceeded)
}

// nextAddress returns the address to dial next, or "" at the end of the round.
func (p *Pool) nextAddress(r *round) string {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.ctx.Err() != nil || !p.needsLink() {
		return ""
	}

	book := &p.mu.book
	if l := p.mu.current; l != nil && len(r.dials) == 0 {
		book.recordLeft(l.Addr)
		if l.Liveness.currentFault() == faultRejecting {
			r.unavailable[l.id.node] = true
		}
	}

	lacksQuorum := book.lacksQuorum(r.unavailable)
	q := book.best(func(q *peer) bool {
		// The endpoints may be machines that were replaced, so they say nothing about a member at another address.
		isUntriedMember := !q.isGiven && q.recentFailure().IsZero()
		if lacksQuorum && !isUntriedMember {
			return false
		}

		// A load balancer may choose the same node again.
		if book.mayBeBalancer(q) {
			return r.dials[q.addr] < max(1, len(book.members))
		}

		// A firewall may hide all members, and their timeouts must not keep the client from its endpoints.
		mayBeHidden := !q.isGiven && r.hasSilentMember
		return r.dials[q.addr] == 0 && !mayBeHidden
	})
	if q == nil {
		return ""
	}

	r.dials[q.addr]++
	return q.addr
}

// offer adopts a new link if it is better than the current one, which may have recovered during the dial.
func (p *Pool) offer(l *Link, r *round) (isAdopted bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	previous := p.mu.current
	if previous == nil {
		p.adopt(l)
		return true
	}

	why := previous.Liveness.currentFault()
	isAlternative := !l.hello.GetUnavailable() && l.id != previous.id
	if !isAlternative && why != faultSilent {
		r.unavailable[l.id.node] = !isRemoved(l.hello)
		p.mu.book.recordLeft(l.Addr)
		return false
	}
	if why == faultNone {
		return false
	}

	p.cfg.Logger.Warn(
		"leaving an unhealthy node",
		slog.String("addr", previous.Addr),
		slog.String("node", previous.id.node),
		slog.String("reason", why.String()),
		slog.String("next", l.id.node),
	)
	p.adopt(l)
	return true
}

// dialPatiently is like dial, but doubles the timeout each time that it expires, and backs off after a failed
// handshake. The nodes may be overloaded, and starting over only adds to their load.
func (p *Pool) dialPatiently(addr string) (*Link, error) {
	p.mu.Lock()
	timeout := backoff.Doubled(p.dialTimeout(), p.mu.search.silentDials, maxDialTimeout)
	p.mu.Unlock()

	l, err := p.dial(p.ctx, addr, timeout)
	_, wasAccepted := errors.AsType[*identifyError](err)

	var pause time.Duration
	p.mu.Lock()
	switch {
	case err == nil:
		p.mu.search.silentDials = 0
	case errors.Is(err, context.DeadlineExceeded):
		p.mu.search.silentDials++
	case wasAccepted:
		pause = backoff.Delay(int(p.rounds.Load()), p.silenceLimitLocked())
	}
	p.mu.Unlock()

	_ = platform.Sleep(p.ctx, pause) // the caller notices that the pool is closed
	return l, err
}

// dialTimeout returns the timeout of a first dial. It lets the client get past a silent minority of the nodes in
// time, but allows for the two round trips until a distant node's first byte. The caller must hold mu.
func (p *Pool) dialTimeout() time.Duration {
	book := &p.mu.book
	timeout := max(p.silenceLimitLocked()/time.Duration(book.minority()), 2*maxDistance)
	if p.mu.group == "" && p.cfg.ConnectTimeout > 0 {
		return min(timeout, p.cfg.ConnectTimeout/time.Duration(len(book.peers)))
	}
	return timeout
}

// dial opens a link, and records the result in the address book. Once a cluster is selected, it rejects the
// nodes of any other. The caller must have filled p.dialing, and must adopt or close the link.
func (p *Pool) dial(ctx context.Context, addr string, timeout time.Duration) (*Link, error) {
	p.mu.Lock()
	name := p.mu.book.resolved[addr]
	p.mu.search.dialed = addr
	p.mu.Unlock()

	l, err := openLink(ctx, addr, name, timeout, p.cfg)

	p.mu.Lock()
	p.mu.search.dialed = ""
	p.mu.Unlock()

	if err != nil {
		p.recordDialError(addr, err)
		return nil, err
	}
	if err := p.checkCluster(l); err != nil {
		l.close()
		return nil, err
	}
	return l, nil
}

func (p *Pool) recordDialError(addr string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	q := p.mu.book.find(addr)
	if q == nil || errors.Is(err, context.Canceled) {
		return
	}

	if q.err == nil {
		p.cfg.Logger.Info("failed to connect", slog.String("addr", addr), slog.Any("error", err))
	}
	q.id = identity{}
	q.err = err
	q.otherCluster = nil
	q.failedAt = time.Now()
}

// checkCluster records the node of a new link. It returns an error if a cluster is selected, and the node
// belongs to another one.
func (p *Pool) checkCluster(l *Link) error {
	p.mu.Lock()
	q := p.mu.book.find(l.Addr)
	if q == nil { // the address is no longer listed
		q = &peer{addr: l.Addr}
	}

	group := p.mu.group
	wasReported := q.otherCluster != nil
	q.id = l.id
	q.err = nil
	q.otherCluster = nil

	switch group {
	case "":
	case l.id.group:
		p.observeStatus(l.hello)
	default:
		q.err = fmt.Errorf("identify %s: node %s belongs to cluster %s, want %s", l.Addr, l.id.node, l.id.group, group)
		q.otherCluster = otherClusterOf(l.hello)
		q.failedAt = time.Now()
	}
	err := q.err
	p.mu.Unlock()

	if err == nil {
		return nil
	}
	if !wasReported {
		mismatch := fmt.Errorf("ignoring endpoint %s: node %s belongs to cluster %s, but this client uses cluster %s",
			l.Addr, l.id.node, l.id.group, group)
		p.cfg.Logger.Warn("endpoint belongs to another cluster", slog.Any("error", mismatch))
		p.cfg.OnMismatch(mismatch)
	}
	p.checkProvisional(l)
	return err
}

// isRemoved reports whether the node that sent st is no longer a member.
func isRemoved(st *pb.StatusResponse) bool {
	return slices.ContainsFunc(st.GetConditions(), func(c *pb.Condition) bool { return c.GetCode() == healthcode.Removed })
}

// hasLeader reports whether the node that sent st knows a leader.
func hasLeader(st *pb.StatusResponse) bool { return st.GetHeader().GetLeader().GetNodeId() != "" }
