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
	*core

	// loading has a capacity of one. Its holder reads the records, and other callers share the result.
	loading chan struct{}

	mu      sync.Mutex
	servers map[catalog.ServerID]*catalog.Server // replaced, never modified
	asOf    time.Time
	conduct map[catalog.ServerID]conduct
}

func newPeers(c *core) *peers {
	return &peers{core: c, loading: make(chan struct{}, 1), conduct: map[catalog.ServerID]conduct{}}
}

// PeerAddr returns the Config.Addr of a tablet server, without its NAME:// prefix. It may query the cluster, so keep
// the result until a call to that address fails. It returns catalog.ErrServerNotExist for an unknown ID.
func (s *Server) PeerAddr(ctx context.Context, id catalog.ServerID) (string, error) {
	return s.peers.addr(ctx, id)
}

func (p *peers) addr(ctx context.Context, id catalog.ServerID) (string, error) {
	now := time.Now()
	servers, err := p.list(ctx, now.Add(-p.maintenanceInterval()))
	if err == nil && servers[id] == nil {
		servers, err = p.list(ctx, now)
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

// verdictOn judges the follower that sent a position. Its ID is separate, because it may never have sent one.
func (p *peers) verdictOn(id catalog.ServerID, last *Position) verdict {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.conduct[id].verdictOn(last.Follower.Incarnation, p.servers[id], time.Now())
}

func (p *peers) recordProgress(id catalog.ServerID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.conduct[id] = p.conduct[id].afterProgress(time.Now())
}

func (p *peers) recordEviction(pos *Position, maxLag time.Duration) {
	if pos.Follower.Incarnation == 0 {
		return // it has never responded
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	id := pos.Follower.ID
	p.conduct[id] = p.conduct[id].afterEviction(pos, maxLag, time.Now())
}

// recordRound records which followers a periodic round has found overdue. It returns those that are newly stalled.
func (p *peers) recordRound(overdue map[catalog.ServerID]bool, maxLag time.Duration) (added []catalog.ServerID) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for id := range overdue {
		if _, isKnown := p.conduct[id]; !isKnown {
			p.conduct[id] = conduct{}
		}
	}

	for id, before := range p.conduct {
		after := before.afterRound(overdue[id], maxLag, time.Now())
		p.conduct[id] = after
		if after.isStalled && !before.isStalled {
			added = append(added, id)
		}
	}
	return added
}

// dirOf returns the directory of a server, or "" if its record has not been read.
func (p *peers) dirOf(id catalog.ServerID) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if v := p.servers[id]; v != nil {
		return v.Disk.Dir
	}
	return ""
}

// mayBeAlive reports whether a server was alive when the records were last read, if they ever were.
func (p *peers) mayBeAlive(id catalog.ServerID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.servers == nil || isAlive(p.servers[id])
}

// list returns the records as of the given time or later.
func (p *peers) list(ctx context.Context, since time.Time) (map[catalog.ServerID]*catalog.Server, error) {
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
	list, _, err := p.client.Servers(ctx)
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
			p.conduct[id] = p.conduct[id].afterProgress(time.Now())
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
