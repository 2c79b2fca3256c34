package tablet

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
)

// peers is what this server knows about the other ones. Its lock is acquired after all others.
type peers struct {
	// loading has a capacity of one. Its holder reads the records, and other callers share the result.
	loading chan struct{}

	mu      sync.Mutex
	servers map[catalog.ServerID]*catalog.Server // replaced, never modified
	asOf    time.Time
	// progressTimes says when each server last restarted, or stored more of any log that this one leads.
	progressTimes map[catalog.ServerID]time.Time
	stalled       map[catalog.ServerID]bool
	evictions     map[catalog.ServerID]eviction
}

// eviction is the last time that a follower held up commits until it was removed from an ISR.
type eviction struct {
	incarnation catalog.ServerIncarnation
	time        time.Time
	backoff     time.Duration
}

// maxEvictionBackoff limits eviction.backoff, as a multiple of Config.MaxLag.
const maxEvictionBackoff = 16

// recordEviction keeps a follower that is evicted repeatedly out of the ISRs for longer each time. One with a slow disk
// catches up in every pause, and would hold up the next append again.
func (p *peers) recordEviction(pos *Position, maxLag time.Duration) {
	follower := pos.Follower
	if follower.Incarnation == 0 {
		return // it has never responded
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	last := p.evictions[follower.ID]
	next := eviction{incarnation: follower.Incarnation, time: time.Now()}
	limit := maxEvictionBackoff * maxLag
	switch age := time.Since(last.time); {
	case last.incarnation != follower.Incarnation || age > 2*limit:
		if pos.Offline { // unlike a network fault, a slow disk is likely to last
			next.backoff = 4 * maxLag
		}
	case age < maxLag: // another bucket in the same incident
		return
	default:
		next.backoff = min(4*max(last.backoff, maxLag), limit)
	}
	p.evictions[follower.ID] = next
}

func (p *peers) isBarred(follower catalog.Lease) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	last := p.evictions[follower.ID]
	return last.incarnation == follower.Incarnation && time.Since(last.time) < last.backoff
}

// PeerAddr returns the Config.Addr of a tablet server, without its NAME:// prefix. It may query the cluster, so keep
// the result until a call to that address fails. It returns catalog.ErrServerNotExist for an unknown ID.
func (s *Server) PeerAddr(ctx context.Context, id catalog.ServerID) (string, error) {
	now := time.Now()
	servers, err := s.peers.list(ctx, s.client, now.Add(-s.maintenanceInterval()))
	if err == nil && servers[id] == nil {
		servers, err = s.peers.list(ctx, s.client, now)
	}
	if err != nil {
		return "", err
	}

	peer := servers[id]
	if peer == nil || len(peer.Listeners) == 0 {
		return "", &catalog.Error{
			Code: catalog.ErrServerNotExist, Message: fmt.Sprintf("tablet server %d is not registered", id),
		}
	}
	if _, addr, named := strings.Cut(peer.Listeners[0], "://"); named {
		return addr, nil
	}
	return peer.Listeners[0], nil
}

func (p *peers) recordProgress(id catalog.ServerID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.progressTimes[id] = time.Now()
	delete(p.stalled, id)
}

// judge marks as stalled those overdue followers that have made no progress in any other bucket either. They
// leave all ISRs at once, so that each bucket need not find out for itself. It returns those that are newly stalled.
func (p *peers) judge(overdue map[catalog.ServerID]bool, limit time.Duration) (added []catalog.ServerID) {
	p.mu.Lock()
	defer p.mu.Unlock()

	before := p.stalled
	p.stalled = map[catalog.ServerID]bool{}
	for id := range overdue {
		if time.Since(p.progressTimes[id]) <= limit {
			continue
		}
		p.stalled[id] = true
		if !before[id] {
			added = append(added, id)
		}
	}
	return added
}

func (p *peers) isStalled(id catalog.ServerID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.stalled[id]
}

// mayBeAlive reports whether a server was alive when the records were last read, if they ever were.
func (p *peers) mayBeAlive(id catalog.ServerID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.servers == nil || isAlive(p.servers[id])
}

// list returns the records as of the given time or later.
func (p *peers) list(ctx context.Context, c cluster, since time.Time) (map[catalog.ServerID]*catalog.Server, error) {
	if servers := p.cached(since); servers != nil {
		return servers, nil
	}

	select {
	case p.loading <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	defer func() { <-p.loading }()

	if servers := p.cached(since); servers != nil {
		return servers, nil
	}

	asOf := time.Now()
	list, _, err := c.Servers(ctx)
	if err != nil {
		return nil, fmt.Errorf("list tablet servers: %w", err)
	}

	servers := make(map[catalog.ServerID]*catalog.Server, len(list))
	for _, v := range list {
		servers[v.ID] = v
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	for id, old := range p.servers {
		if v := servers[id]; v != nil && v.Incarnation != old.Incarnation { // its silence was its own fault
			p.progressTimes[id] = time.Now()
			delete(p.stalled, id)
		}
	}
	p.servers = servers
	p.asOf = asOf
	return servers, nil
}

func (p *peers) cached(since time.Time) map[catalog.ServerID]*catalog.Server {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.asOf.After(since) {
		return nil
	}
	return p.servers
}

// isAlive reports whether a server can be a leader or an ISR member. Its record is nil if it is not registered.
func isAlive(server *catalog.Server) bool {
	return server != nil && server.Live && !server.ShuttingDown
}
