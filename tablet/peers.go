package tablet

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
)

// peers caches the records of the cluster's tablet servers.
type peers struct {
	// loading has a capacity of one. Its holder reads the records, and other callers share the result.
	loading chan struct{}

	mu      sync.Mutex
	servers map[catalog.ServerID]*catalog.Server // replaced, never modified
	asOf    time.Time
	warned  map[catalog.ServerID]time.Time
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

// warn logs that fetching from a leader fails, at most once per TTL for all of its buckets.
func (p *peers) warn(cfg Config, leader catalog.ServerID, err error) {
	p.mu.Lock()
	due := time.Since(p.warned[leader]) >= cfg.TTL
	if due {
		p.warned[leader] = time.Now()
	}
	p.mu.Unlock()
	if due {
		cfg.Logger.Warn("fetching from a leader failed, retrying", "leader", leader, "error", err)
	}
}

// isAlive reports whether a server can be a leader or an ISR member. Its record is nil if it is not registered.
func isAlive(server *catalog.Server) bool {
	return server != nil && server.Live && !server.ShuttingDown
}
