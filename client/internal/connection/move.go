package connection

import (
	"context"
	"time"

	"github.com/stavedb/stave/client/internal/backoff"
)

// A client is busy if it makes busyCalls calls that a follower must forward within busyPeriod. Forwarding them has
// cost the cluster about as much as a handshake does. Its throughput limits how many clients can be that busy.
const (
	busyCalls  = 32
	busyPeriod = Memory / 3
)

// mover is the state of the dials that a client with a healthy link makes. They are optional, so they never
// delay a search. Pool.mu protects it.
type mover struct {
	// home is the address of the node in this process, if there is one.
	home string
	// forwarded is the number of calls that a follower has had to forward since countedSince.
	forwarded    int
	countedSince time.Time
	notBefore    time.Time
	// cancel interrupts the optional dial that is in flight, if any.
	cancel context.CancelFunc
}

func (m *mover) recordLink(l *Link) {
	if l.Direct != nil {
		m.home = l.Addr
	}
}

// postpone keeps the client where it is for a random time, so that a fleet moves gradually after an event.
func (m *mover) postpone() { m.notBefore = time.Now().Add(backoff.Jitter(Memory)) }

func (m *mover) interrupt() {
	if m.cancel != nil {
		m.cancel()
	}
}

// countForwarded counts a call that is sent to a follower, and reports whether it shows the client to be busy.
func (m *mover) countForwarded() (isBusy bool) {
	if m.forwarded == 0 {
		m.countedSince = time.Now()
	}
	m.forwarded++
	if m.forwarded < busyCalls {
		return false
	}

	m.forwarded = 0
	return time.Since(m.countedSince) <= busyPeriod
}

// considerMove is called for each attempt on the current link l. It starts moving an embedded client back to its
// own node, and any other client to the leader if it is busy and the cluster can afford a handshake. The caller must
// hold mu.
func (p *Pool) considerMove(l *Link, needsLeader bool) {
	m := &p.mu.mover
	leader := p.mu.book.leader
	isForwarded := needsLeader && leader.addr != "" && leader.node != l.id.node

	var addr string
	var isWanted func(*Link) bool
	switch {
	case l.Direct != nil:
		return
	case m.home != "":
		addr = m.home
		isWanted = func(next *Link) bool { return next.Direct != nil }
	case isForwarded:
		isBusy := m.countForwarded()
		if !isBusy || p.hooks.IsCongested() {
			return
		}
		addr = leader.addr
		isWanted = func(next *Link) bool { return next.id.node == leader.node }
	default:
		return
	}

	if p.mu.search.isRunning || time.Now().Before(m.notBefore) {
		return
	}
	m.postpone()
	p.goLocked(func() { p.moveTo(p.ctx, addr, isWanted) })
}

// LeaveNodes tries to move the client to a node whose ID is not in the given set, for a call that only another
// node can serve. It returns the ID of the node that it has found, or "". The node must respond promptly, because
// the call's failure is the alternative.
func (p *Pool) LeaveNodes(ctx context.Context, avoid map[string]bool) string {
	ctx, cancel := context.WithTimeout(ctx, MaxSilence/2)
	defer cancel()

	isWanted := func(l *Link) bool { return !avoid[l.id.node] }
	dialed := map[string]bool{}
	for ctx.Err() == nil {
		p.mu.Lock()
		book := &p.mu.book
		l := p.mu.current
		q := book.best(func(q *peer) bool { return !dialed[q.addr] && !avoid[q.id.node] && !avoid[book.advertiser(q.addr)] })
		p.mu.Unlock()

		if l != nil && isWanted(l) {
			return l.id.node
		}
		if q == nil {
			return ""
		}
		dialed[q.addr] = true
		p.moveTo(ctx, q.addr, isWanted)
	}
	return ""
}

// moveTo replaces the current link with one to addr, if that leads to a wanted node that serves, and the current
// link does not. The attempts in flight finish where they are.
func (p *Pool) moveTo(ctx context.Context, addr string, isWanted func(*Link) bool) {
	isNeeded := func() bool { return p.mu.current != nil && !isWanted(p.mu.current) }
	l := p.dialOptionally(ctx, addr, isNeeded)
	if l == nil {
		return
	}

	p.mu.Lock()
	isBetter := isWanted(l) && !l.hello.GetUnavailable()
	if isBetter {
		p.adopt(l)
	}
	p.mu.Unlock()

	if !isBetter {
		l.close()
	}
	<-p.dialing
}

// dialOptionally waits for other dials, and then dials addr if isNeeded, which it calls with mu held, returns
// true. A search interrupts it. If it returns a link, the caller must receive from p.dialing.
func (p *Pool) dialOptionally(ctx context.Context, addr string, isNeeded func() bool) *Link {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(p.ctx, cancel)
	defer stop()

	select {
	case p.dialing <- struct{}{}:
	case <-ctx.Done():
		return nil
	}

	p.mu.Lock()
	p.mu.mover.cancel = cancel
	mayDial := !p.mu.search.isRunning && isNeeded()
	p.mu.Unlock()

	if mayDial {
		if l, err := p.dial(ctx, addr, MaxSilence); err == nil {
			return l
		}
	}
	<-p.dialing
	return nil
}
