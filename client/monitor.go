package client

import (
	"fmt"
	"log/slog"
	"slices"
	"time"
)

// Each link has a monitor, which applies three rules:
//
//  1. Retry. If the link is overdue, its node is demoted and the other nodes are dialed. As soon as one of them is
//     connected, the calls that can be repeated are retried there.
//  2. Replace. If a new connection to the same address could do better, the link is retired: it gets no more calls,
//     and its address is dialed again. Its calls are retried as in rule 1.
//  3. Close. A retired link is closed once it has no calls, or once it is silent while another node responds.
//
// linkFacts defines the conditions. All of its durations are counted in the monitor's own intervals, and so omit the
// time in which this process did not run.

const (
	monitorInterval = 250 * time.Millisecond
	// transferBytes is the data that must arrive in one interval to count as a transfer. It is one HTTP/2 frame.
	transferBytes = 16 << 10
)

// linkFacts is what a monitor knows about its link.
type linkFacts struct {
	patience time.Duration // of the node
	age      time.Duration
	// silence is how long nothing has arrived, although a response was due.
	silence time.Duration
	// sinceProbe is how long ago the latest probe was sent.
	sinceProbe time.Duration
	// busyUntil is the age until which the node is known to be slow, because a waiting call has needed a probe.
	busyUntil time.Duration
	trafficSample
	// isUnavailable is set if the node has rejected a call, and has just reported that it does not serve.
	isUnavailable bool
	// isNodeAddress is set if the address leads to this node only. Otherwise, it may be that of a load balancer.
	isNodeAddress bool
}

// overdueReason returns why the link is overdue, or "". A call gets more time than a silent link, because a node that
// cannot complete a call usually says so itself. If the node has said so, its calls try the other addresses, and only
// a load balancer has more to offer.
func (f linkFacts) overdueReason() string {
	hasProbeHadTime := f.sinceProbe >= f.patience-monitorInterval
	switch {
	case f.silence >= f.patience && hasProbeHadTime:
		return fmt.Sprintf("no response for %s", f.silence)
	case f.wait >= 2*f.patience+f.replication.Truncate(monitorInterval):
		return fmt.Sprintf("a call has waited for %s", f.wait)
	case f.isUnavailable && !f.isNodeAddress && f.age >= minPatience:
		return "the node does not serve"
	default:
		return ""
	}
}

// isProbeDue reports whether the facts are in doubt. A probe costs a node more than a call does. If every slow call
// caused one, the probes of many clients would keep an overloaded node slow.
func (f linkFacts) isProbeDue() bool {
	delay := monitorInterval
	if f.age < f.busyUntil {
		delay = minPatience
	}

	isInDoubt := f.silence >= delay || f.wait > delay
	return isInDoubt && f.sinceProbe >= delay
}

// isPresumedBroken reports whether the connection itself is in doubt, and not only its node.
func (f linkFacts) isPresumedBroken() bool { return f.silence >= maxPatience }

// linkPhase is the phase of a monitored link.
type linkPhase uint8

const (
	linkInUse   linkPhase = iota
	linkLeaving           // it was overdue, and its calls wait for another link
	linkRetired           // it is no longer in the pool
)

// monitor supervises one link. Only its own goroutine uses it.
type monitor struct {
	pool *pool
	link *link

	phase linkPhase
	facts linkFacts
	// received is the link's byte count at the last tick.
	received int64
	// probe is nil unless a status request is in flight. It receives facts.isUnavailable.
	probe chan bool
}

// run returns once the link is closed.
func (m *monitor) run() {
	p := m.pool
	defer m.link.close()
	ticker := time.NewTicker(monitorInterval)
	defer ticker.Stop()

	var reload <-chan time.Time
	if p.cfg.tls != nil {
		reload = time.Tick(certificateInterval)
	}

	for {
		var poolChanged <-chan struct{}
		if m.phase != linkInUse {
			poolChanged = m.tryToLeave()
		}

		select {
		case <-p.ctx.Done():
			return
		case <-m.link.raw.closed:
			p.forget(m.link, nil)
			return
		case <-reload:
			_, _ = p.cfg.tls.Refresh() // on error, the previous certificates are used
		case <-poolChanged:
		case isUnavailable := <-m.probe:
			m.probe = nil
			m.facts.isUnavailable = isUnavailable
		case <-ticker.C:
			p.retryUnreached()
			if isFinished := m.tick(); isFinished {
				return
			}
		}
	}
}

// tick applies the rules, and reports whether the link must be closed.
func (m *monitor) tick() (isFinished bool) {
	m.observe()
	if m.phase == linkRetired {
		return m.isFinished()
	}

	p := m.pool
	hasOldToken := p.cfg.token != nil && p.cfg.token.read() != m.link.token
	if hasOldToken || !m.link.isReady() {
		m.retire(nil)
		return false
	}

	reason := m.facts.overdueReason()
	m.facts.isUnavailable = false
	if reason == "" {
		return false
	}

	m.demote(reason)
	isInProcess := m.link.direct != nil
	if !isInProcess && (m.facts.isPresumedBroken() || !m.facts.isNodeAddress) {
		m.retire(fmt.Errorf("%s: %s", m.link.addr, reason))
	}
	return false
}

// observe updates the facts at the end of an interval, and probes the node if they are in doubt.
func (m *monitor) observe() {
	l := m.link
	f := &m.facts
	f.age += monitorInterval
	f.sinceProbe += monitorInterval
	f.patience, f.isNodeAddress = m.pool.describe(l)

	total := l.raw.received.Load()
	arrived := total - m.received
	m.received = total

	// A node acknowledges every frame that it receives. So if data keeps arriving ahead of a probe, that probe is
	// queued behind a transfer in either direction. Events are no such evidence, because they need no request.
	isProbing := m.probe != nil
	hasStreamed := l.streamed.Swap(false)
	isAcknowledged := arrived > 0 && !hasStreamed
	isProbeQueued := isProbing && isAcknowledged && f.sinceProbe > monitorInterval

	// The request ahead of the probe may be one that nobody waits for, and only another connection overtakes it.
	isSending := isProbeQueued && !l.traffic.hasAbandoned()
	f.trafficSample = l.traffic.advance(arrived >= transferBytes || isSending)

	isSilent := arrived == 0 && (f.isInUse || isProbing)
	if isSilent {
		f.silence += monitorInterval
	} else {
		f.silence = 0
	}

	if !isProbing {
		isRequested := l.needsProbe.Swap(false)
		if isRequested || f.isProbeDue() {
			m.startProbe(isRequested)
		}
	}
}

// startProbe requests the node's status in the background. The request ends with the link at the latest.
func (m *monitor) startProbe(isRequested bool) {
	p := m.pool
	l := m.link
	result := make(chan bool, 1)
	m.probe = result
	m.facts.sinceProbe = 0
	if m.facts.wait > 0 {
		m.facts.busyUntil = m.facts.age + slowPeriod
	}

	sent := time.Now()
	p.goFunc(func() {
		status, err := l.status(p.ctx)
		if err == nil {
			p.observeProbe(l, status, sent)
		}
		result <- isRequested && status.GetUnavailable()
	})
}

// demote starts rule 1.
func (m *monitor) demote(reason string) {
	p := m.pool
	node := m.link.id.node
	m.phase = linkLeaving
	m.link.traffic.resetWaits()

	p.mu.Lock()
	previous := p.mu.demotions[node]
	p.mu.demotions[node] = previous.renewed()
	p.mu.Unlock()

	p.connectAll()
	if !previous.isActive() {
		p.cfg.logger.Warn("node is slow, using another one", slog.String("addr", m.link.addr), slog.String("node", node),
			slog.String("reason", reason))
	}
}

// tryToLeave retries the link's calls if there is a better link. Otherwise, it returns a channel that is closed when
// there may be one.
func (m *monitor) tryToLeave() (poolChanged <-chan struct{}) {
	p := m.pool
	p.mu.Lock()
	isForgiven := m.phase == linkLeaving && !p.isDemoted(m.link.id.node)
	best := p.bestLink(func(*link) bool { return true })
	poolChanged = p.mu.changed
	p.mu.Unlock()

	if isForgiven {
		m.phase = linkInUse
		return nil
	}
	if best == nil || best == m.link {
		p.connectAll()
		return poolChanged
	}

	best.window.inherit(&m.link.window) // the load that has congested this link must not flood the next one
	m.link.traffic.move()
	if m.phase == linkLeaving {
		m.phase = linkInUse
	}
	return nil
}

// retire applies rule 2. The cause is nil unless the link has failed.
func (m *monitor) retire(cause error) {
	m.phase = linkRetired
	m.pool.forget(m.link, cause)
}

// isFinished applies rule 3. Closing a link fails the calls that cannot be repeated, so it needs evidence that the
// client's own network is not at fault.
func (m *monitor) isFinished() bool {
	if m.link.traffic.count() == 0 {
		return true
	}
	if m.facts.silence < minPatience {
		return false
	}

	anotherResponds := m.pool.confirmResponseSince(time.Now().Add(-m.facts.silence))
	return anotherResponds && m.facts.isPresumedBroken()
}

// describe returns the facts about a link that the pool has.
func (p *pool) describe(l *link) (patience time.Duration, isNodeAddress bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	advertisers := 0
	for _, addr := range p.mu.members {
		if addr == l.addr {
			advertisers++
		}
	}
	return p.mu.demotions[l.id.node].currentPatience(), advertisers == 1 || l.direct != nil
}

// confirmResponseSince reports whether a pooled link has completed a probe that was sent after the given time. If none
// has, it requests probes.
func (p *pool) confirmResponseSince(since time.Time) bool {
	p.connectAll()
	p.mu.Lock()
	defer p.mu.Unlock()

	if slices.ContainsFunc(p.mu.peers, func(q *peer) bool { return q.isConnected() && q.link.probedAt.After(since) }) {
		return true
	}
	for _, q := range p.mu.peers {
		if q.isConnected() {
			q.link.needsProbe.Store(true)
		}
	}
	return false
}

// connectAll starts connecting to every address for which an attempt is due.
func (p *pool) connectAll() {
	p.mu.Lock()
	defer p.mu.Unlock()

	now := time.Now()
	p.resolve(now)
	for _, q := range p.mu.peers {
		if q.mayConnect(now) {
			p.connect(q)
		}
	}
}
