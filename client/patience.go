package client

import "time"

const (
	// minPatience allows for a status request to the other side of the Earth, after one silent monitorInterval.
	minPatience = 3 * monitorInterval
	// maxPatience leaves time for a retry within the 5 s of docs/guarantees.md.
	maxPatience = 4 * minPatience
	// slowPeriod is how long the client remembers that a node or a link was slow.
	slowPeriod = 30 * time.Second
)

// demotion records that the client has lost its patience with a node. The zero value is that of a node
// that is not demoted.
type demotion struct {
	at       time.Time
	patience time.Duration // from then on
}

func (d demotion) isActive() bool { return time.Since(d.at) < slowPeriod }

// currentPatience returns how long the node may be silent.
func (d demotion) currentPatience() time.Duration {
	if !d.isActive() {
		return minPatience
	}
	return d.patience
}

// renewed returns the demotion that follows d. The patience doubles, so that a cluster that is slow as a whole
// soon causes no more retries.
func (d demotion) renewed() demotion {
	return demotion{at: time.Now(), patience: min(2*d.currentPatience(), maxPatience)}
}

// isDemoted reports whether calls use a node only as a last resort, even if it is the leader. The caller must hold mu.
func (p *pool) isDemoted(node string) bool {
	d, wasDemoted := p.mu.demotions[node]
	return wasDemoted && d.isActive()
}

// bestLink returns the usable link that satisfies the predicate, and whose node was demoted longest ago or not at
// all. It returns nil if there is none. The caller must hold mu.
func (p *pool) bestLink(wanted func(*link) bool) (best *link) {
	if l := p.findLink(func(l *link) bool { return wanted(l) && !p.isDemoted(l.id.node) }); l != nil {
		return l
	}

	demotedAt := func(l *link) time.Time { return p.mu.demotions[l.id.node].at }
	for _, q := range p.mu.peers {
		if !q.isConnected() || !wanted(q.link) {
			continue
		}
		if best == nil || demotedAt(q.link).Before(demotedAt(best)) {
			best = q.link
		}
	}
	return best
}
