package world

import (
	"sync/atomic"
	"time"
)

// Clock is a raftnode.Clock whose wall time can jump.
type Clock struct {
	origin time.Time
	offset atomic.Int64
}

// NewClock returns a clock with the correct time.
func NewClock() *Clock { return &Clock{origin: time.Now()} }

// Jump moves the wall clock.
func (c *Clock) Jump(by time.Duration) { c.offset.Add(int64(by)) }

// Wall implements raftnode.Clock.
func (c *Clock) Wall() time.Time { return time.Now().Add(time.Duration(c.offset.Load())) }

// Monotonic implements raftnode.Clock.
func (c *Clock) Monotonic() time.Duration { return time.Since(c.origin) }
