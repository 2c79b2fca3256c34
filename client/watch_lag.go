package client

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
)

// A node closes its watches when its state is too old. But it cannot see a backlog on the way to the
// client, and its error would wait behind that backlog. A request on the same connection measures it.
const (
	lagInterval = time.Second
	// maxLag is the delay at which watches move to a node that responds within a quarter of that time.
	maxLag = 1500 * time.Millisecond
	// lagMemory is how long a move raises the limit.
	lagMemory = time.Minute
)

// lagLimit doubles maxLag each time that watches leave a link after they have left another one. All links
// may be narrow, and a large event would then never arrive.
type lagLimit struct {
	mu      sync.Mutex
	moves   int
	left    string // the address that was left last
	movedAt time.Time
}

func (m *lagLimit) get(addr string) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.movedAt) > lagMemory+maxLag<<m.moves {
		m.moves = 0
	}
	if m.moves > 0 && addr == m.left {
		return maxLag << (m.moves - 1)
	}
	return maxLag << m.moves
}

func (m *lagLimit) recordMove(addr string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.moves == 0 || addr != m.left {
		m.moves++
	}
	m.left = addr
	m.movedAt = time.Now()
}

// awaitLag returns an error when the watches of m should leave their link, or nil when ctx is done.
func (c *Client) awaitLag(ctx context.Context, l *link, m *watchMux) error {
	for platform.Sleep(ctx, lagInterval) == nil {
		if m.isEmpty() {
			continue
		}
		limit := c.lagLimit.get(l.addr)
		if !isSlowerThan(ctx, l, limit) || !c.hasPromptAlternative(ctx, l) {
			continue
		}

		c.lagLimit.recordMove(l.addr)
		return &catalog.Error{
			Code: catalog.ErrUnavailable, Message: fmt.Sprintf("responses from %s are delayed by more than %s", l.addr, limit),
		}
	}
	return nil
}

func isSlowerThan(ctx context.Context, l *link, limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	_, err := l.status(ctx)
	return err != nil && isExpired(ctx)
}

func (c *Client) hasPromptAlternative(ctx context.Context, slow *link) bool {
	ctx, cancel := context.WithTimeout(ctx, maxLag)
	defer cancel()
	other, err := c.pool.acquire(ctx, linkChoice{readOnly: true, avoid: map[string]bool{slow.addr: true}})
	return err == nil && other != slow && !isSlowerThan(ctx, other, maxLag/4)
}
