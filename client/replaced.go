package client

import (
	"fmt"
	"log/slog"
	"time"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
)

// otherCluster is a cluster that is not the client's own.
type otherCluster struct {
	id          string
	incarnation catalog.Incarnation
}

// checkReplaced ends the client, or makes it follow, if another cluster answers at the addresses of
// its own. Further attempts would all fail.
func (p *pool) checkReplaced() {
	p.mu.Lock()
	other, own := p.replacement(), p.mu.cluster
	p.mu.Unlock()
	if other == nil {
		return
	}
	attrs := []any{slog.String("own", own), slog.String("other", other.id), slog.String("incarnation", other.incarnation.String())}
	if !p.cfg.follow {
		p.cfg.logger.Warn("another cluster took the place of the client's own, the client ends", attrs...)
		p.end(&api.RestoredError{Incarnation: other.incarnation, Message: fmt.Sprintf(
			"cluster %s, with history %s, took the place of cluster %s: connect again if it is the right one", other.id, other.incarnation, own)})
		return
	}
	p.cfg.logger.Warn("another cluster took the place of the client's own, the client follows", attrs...)
	p.onNewCluster()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.cluster != own {
		return
	}
	p.mu.cluster, p.mu.members, p.mu.membersAt, p.mu.leader = other.id, nil, position{}, hint{}
	for _, q := range p.mu.peers {
		q.failures, q.notBefore, q.err, q.other = 0, time.Time{}, nil, nil
	}
	p.rebuild()
	p.signal()
}

// forgetFailures makes replacement wait for a new attempt at each unreachable address: a node that
// failed before another cluster appeared may have returned since. Must hold mu.
func (p *pool) forgetFailures() {
	for _, q := range p.mu.peers {
		if q.other == nil {
			q.failures, q.notBefore = 0, time.Time{}
		}
	}
}

// replacement returns the cluster that replaced the client's own: no known address leads to the own
// cluster any more, and more than half of the endpoints lead to the same other cluster. Must hold
// mu.
func (p *pool) replacement() *otherCluster {
	if p.ctx.Err() != nil || p.mu.cluster == "" {
		return nil
	}
	given := map[string]bool{}
	for _, e := range p.endpoints {
		if !e.dns {
			given[e.String()] = true
		}
	}
	for a := range p.mu.resolved {
		given[a] = true
	}
	votes := map[string]int{}
	for _, q := range p.mu.peers {
		if q.link != nil || q.failures == 0 {
			return nil
		}
		if q.other != nil && given[q.addr] {
			votes[q.other.id]++
		}
	}
	for _, q := range p.mu.peers {
		if q.other != nil && 2*votes[q.other.id] > len(given) {
			return q.other
		}
	}
	return nil
}
