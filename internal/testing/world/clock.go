package world

import (
	"sync"
	"time"
)

// Clock is a raftnode.Clock whose wall time can jump, and which can skip time. It is safe for concurrent use.
type Clock struct {
	origin time.Time

	mu      sync.Mutex
	offset  time.Duration // of the wall time
	skipped time.Duration // of both times
	// The next readings of Monotonic skip toSkip in total, and at most step each.
	toSkip, step time.Duration
}

// NewClock returns a clock with the correct time.
func NewClock() *Clock { return &Clock{origin: time.Now()} }

// Jump moves the wall clock.
func (c *Clock) Jump(by time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.offset += by
}

// Skip makes each of the next readings of Monotonic advance both times by a step, until they have advanced by the
// total. To a node, small steps look like time in which it was running.
func (c *Clock) Skip(total, step time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.toSkip = total
	c.step = step
}

// Wall implements raftnode.Clock.
func (c *Clock) Wall() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Now().Add(c.offset + c.skipped)
}

// Monotonic implements raftnode.Clock.
func (c *Clock) Monotonic() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()

	step := min(c.toSkip, c.step)
	c.toSkip -= step
	c.skipped += step
	return time.Since(c.origin) + c.skipped
}
