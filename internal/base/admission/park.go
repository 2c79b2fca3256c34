package admission

import (
	"context"
	"time"
)

// A stalled connection may be an attacker's, or that of a client that is distant or as busy as its whole fleet. Closing
// it makes such a client start over, and be late again. So while the node has resources to spare, the connection only
// gives up its place among the pending ones, and is parked: it is charged like an admitted connection, but to the
// capacity that no principal uses. It may complete its handshake and authenticate, but do nothing else.

// HandshakeTimeout is how long a connection may take to complete its handshake, or may stay parked.
const HandshakeTimeout = 30 * time.Second

// parking is where a listener charges its parked connections.
type parking struct {
	limits Limits
	memory int64 // for each connection
}

// ParkWithin makes the listener park stalled connections instead of closing them, as far as the limits allow. Each one
// is charged the given amount of memory. Call it before Accept.
func (l *Listener) ParkWithin(limits Limits, memory int64) {
	l.parking = &parking{limits: limits, memory: memory}
}

// park is called for a connection that has just lost its place. It reports whether the connection may stay open.
func (c *Conn) park() bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.Admitted() || c.closed {
		return true
	}

	p := c.listener.parking
	isOnlyHandshake := !c.needsPlace && c.received.Load() < freeBytes
	if p == nil || !isOnlyHandshake {
		return false
	}

	c.memory = p.limits.Memory.reserveSpare(p.memory, c.Abort)
	c.descriptor = p.limits.Connections.reserveSpare(1, c.Abort)
	if c.memory == nil || c.descriptor == nil {
		c.releaseLocked()
		return false
	}

	ctx, cancel := context.WithTimeout(c.listener.open, HandshakeTimeout)
	stop := context.AfterFunc(ctx, c.Abort)
	c.endParking = func() {
		stop()
		cancel()
	}
	return true
}

// unparkLocked releases the charge of a parked connection, and reports whether it was parked. The caller holds mu.
func (c *Conn) unparkLocked() (wasParked bool) {
	if c.endParking == nil {
		return false
	}

	c.endParking()
	c.endParking = nil
	c.releaseLocked()
	return true
}

// RequirePlace records that a connection does more than a handshake without being admitted, for example an
// unauthenticated call. Only the limit on pending connections covers that work, so a parked connection is aborted.
func (c *Conn) RequirePlace() {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.needsPlace = true
	if c.endParking != nil {
		c.Abort()
	}
}
