package admission

import (
	"slices"
	"time"
)

// A pending connection loses its place only for the time that it keeps the server waiting, and never because
// the server is slow. Otherwise, a burst of clients would replace each other's handshakes, and none would finish.
//
// These are the times for which a connection may keep the server waiting while another one needs its place.
// Anyone can hold all places for that long, so it is short unless the host has proven that it has real clients.
const (
	strangerPatience = 250 * time.Millisecond
	memberPatience   = 8 * strangerPatience
)

// host counts the open connections from one address; see HostName. It is protected by Listener.mu.
type host struct {
	name              string
	pending, admitted int
}

// stallClock measures how long the server has waited for a peer. It is protected by Listener.mu.
type stallClock struct {
	past    time.Duration
	blocked int       // the number of waits in progress
	since   time.Time // when the first of them started
}

func (s *stallClock) start(now time.Time) {
	if s.blocked == 0 {
		s.since = now
	}
	s.blocked++
}

func (s *stallClock) stop(now time.Time) {
	s.past = s.total(now)
	s.since = now
	s.blocked--
}

func (s *stallClock) total(now time.Time) time.Duration {
	if s.blocked == 0 {
		return s.past
	}
	return s.past + now.Sub(s.since)
}

// protection returns how much longer a pending connection keeps its place, at least. The caller holds Listener.mu.
func (c *Conn) protection(now time.Time) time.Duration {
	stalled := c.stall.total(now)
	if c.received.Load() >= freeBytes { // a flood never keeps the server waiting, but is not a handshake
		stalled = now.Sub(c.acceptedAt)
	}

	if c.host.admitted > 0 {
		return memberPatience - stalled
	}
	return strangerPatience - stalled
}

// hasUnnoticedResponse reports whether the peer has done all that the server waits for. Input ends only a read.
func (c *Conn) hasUnnoticedResponse() bool {
	return c.isReading.Load() && hasUnread(c.Conn) && !hasUnsent(c.Conn)
}

// isCrowding reports whether a host's new connections must be refused. The kernel's backlog is a single queue,
// so a host that connects faster than the server can follow would keep all others waiting behind it. A burst
// may wait there, but not a backlog that lasts.
//
// A load balancer also keeps the backlog full while its fleet connects, and refusing those clients would only make
// them dial again. Unlike a flood, they get admitted, so each admitted connection earns its host another place.
func (l *Listener) isCrowding(name string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	isLasting := !l.fullSince.IsZero() && time.Since(l.fullSince) >= memberPatience
	hasRoomToSpare := l.pending.Len() < l.limit*3/4
	h := l.hosts[name]
	if !isLasting || hasRoomToSpare || h == nil {
		return false
	}

	// Stalled connections do not count. They are replaced, which also admits real clients of the same host.
	queued := 0
	for e := l.pending.Front(); e != nil; e = e.Next() {
		if c := e.Value.(*Conn); c.host == h && c.stall.blocked == 0 {
			queued++
		}
	}
	return queued > l.limit/8+h.admitted
}

// takeReplaceable removes and returns the pending connection to replace, or else returns how long to wait for
// one. It returns neither if the listener has room.
func (l *Listener) takeReplaceable() (*Conn, time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.pending.Len() < l.limit {
		return nil, 0
	}

	now := time.Now()
	if l.fullSince.IsZero() {
		l.fullSince = now
	}
	if first := l.pending.Front().Value.(*Conn); first.rejected {
		l.removeLocked(first)
		return first, 0
	}

	wait := strangerPatience
	for _, c := range l.ofBusiestHostsLocked() {
		if c.protection(now) <= 0 && c.hasUnnoticedResponse() {
			c.stall.since = now
		}

		left := c.protection(now)
		if left <= 0 {
			l.removeLocked(c)
			return c, 0
		}
		wait = min(wait, left)
	}
	return nil, max(wait, time.Millisecond)
}

// ofBusiestHostsLocked returns, oldest first, the pending connections of the hosts that have the most. They are at
// least half of all, because waiting for one of a few would slow down Accept.
func (l *Listener) ofBusiestHostsLocked() []*Conn {
	conns := make([]*Conn, 0, l.pending.Len())
	counts := make([]int, 0, l.pending.Len())
	for e := l.pending.Front(); e != nil; e = e.Next() {
		c := e.Value.(*Conn)
		conns = append(conns, c)
		counts = append(counts, c.host.pending)
	}

	slices.Sort(counts)
	median := counts[len(counts)/2]
	return slices.DeleteFunc(conns, func(c *Conn) bool { return c.host.pending < median })
}
