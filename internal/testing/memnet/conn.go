package memnet

import (
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"
)

// queue is one direction of a connection. It contains bytes along with their arrival times. All
// fields are protected by Network.mu.
type queue struct {
	network  *Network
	link     *link
	ready    *sync.Cond // signaled to make blocked readers and writers recheck the queue
	segments []segment
	size     int // total length of segs, which is at most queueSize

	finished  bool      // the writer has closed, so the reader gets EOF after the queued bytes
	finishAt  time.Time // when the reader observes that the writer has closed
	abandoned bool      // the reader has closed, so writes fail once the writer can know that
	broken    bool      // the connection was reset, so reads and writes fail immediately
}

// segment is the data from one write. Arrival times never decrease within a queue.
type segment struct {
	arrival time.Time
	data    []byte
}

func newQueue(n *Network, l *link) *queue {
	return &queue{network: n, link: l, ready: sync.NewCond(&n.mu)}
}

// scheduleArrival returns the time at which bytes written now reach the other side.
func (q *queue) scheduleArrival(bytes int) time.Time {
	at := q.link.transmit(bytes)
	if k := len(q.segments); k > 0 && q.segments[k-1].arrival.After(at) {
		return q.segments[k-1].arrival
	}
	return at
}

// deliverBy moves later arrivals forward to the given time.
func (q *queue) deliverBy(latest time.Time) {
	for i := range q.segments {
		if q.segments[i].arrival.After(latest) {
			q.segments[i].arrival = latest
		}
	}
	if q.finishAt.After(latest) {
		q.finishAt = latest
	}
}

// wait blocks until the queue changes or the earliest of the given times is reached. Zero times are
// ignored. The caller must hold Network.mu, which is released while waiting.
func (q *queue) wait(times ...time.Time) {
	var first time.Time
	for _, t := range times {
		if t.IsZero() {
			continue
		}
		if first.IsZero() || t.Before(first) {
			first = t
		}
	}

	if !first.IsZero() {
		timer := time.AfterFunc(time.Until(first), func() {
			q.network.mu.Lock()
			defer q.network.mu.Unlock()
			q.ready.Broadcast()
		})
		defer timer.Stop()
	}
	q.ready.Wait()
}

// isReadable reports whether the first segment has arrived and the link lets it through.
func (q *queue) isReadable(now time.Time) bool {
	if q.link.isBlocked() || len(q.segments) == 0 {
		return false
	}
	return !q.segments[0].arrival.After(now)
}

// hasFinished reports whether the writer's close has reached the other side. As in TCP, a write there fails no earlier,
// because gRPC then retries without a pause until its reader fails too, which would stop the virtual clock.
func (q *queue) hasFinished() bool { return q.finished && !q.link.isBlocked() && hasPassed(q.finishAt) }

// take moves the bytes that have already arrived from the queue to p, and returns their count.
func (q *queue) take(p []byte) int {
	now := time.Now()
	total := 0
	for len(p) > 0 && q.isReadable(now) {
		want := p
		if b := q.link.budget; b >= 0 && int64(len(want)) > b {
			want = want[:b]
		}

		k := copy(want, q.segments[0].data)
		p = p[k:]
		total += k
		q.size -= k
		q.segments[0].data = q.segments[0].data[k:]
		if len(q.segments[0].data) == 0 {
			q.segments = q.segments[1:]
		}
		if q.link.budget >= 0 {
			q.link.budget -= int64(k)
			q.link.cut = q.link.budget == 0
		}
	}
	return total
}

// conn is one end of a connection. Network.mu protects all mutable fields.
type conn struct {
	network               *Network
	local, remote         string // host names (immutable)
	localAddr, remoteAddr Addr   // immutable
	in, out               *queue // immutable

	closed                      bool
	readDeadline, writeDeadline time.Time
}

// Read returns the bytes that have arrived. It blocks until at least one is available.
func (c *conn) Read(p []byte) (int, error) {
	c.network.mu.Lock()
	defer c.network.mu.Unlock()

	if len(p) == 0 {
		return 0, nil
	}

	for {
		q := c.in
		switch {
		case c.closed:
			return 0, c.fail("read", net.ErrClosed)
		case q.broken:
			return 0, c.fail("read", syscall.ECONNRESET)
		case hasPassed(c.readDeadline):
			return 0, c.fail("read", os.ErrDeadlineExceeded)
		}

		if k := q.take(p); k > 0 {
			q.ready.Broadcast() // wake a writer that is waiting for space
			return k, nil
		}

		var next time.Time
		switch {
		case q.link.isBlocked():
			// Nothing arrives, not even EOF, until the link is healed.
		case len(q.segments) > 0:
			next = q.segments[0].arrival
		case q.finished && hasPassed(q.finishAt):
			return 0, io.EOF
		case q.finished:
			next = q.finishAt
		}
		q.wait(next, c.readDeadline)
	}
}

// Write queues all of p, blocking while the queue is full. If it fails, it returns the number of
// bytes that were queued.
func (c *conn) Write(p []byte) (int, error) {
	c.network.mu.Lock()
	defer c.network.mu.Unlock()

	total := 0
	for {
		q := c.out
		switch {
		case c.closed:
			return total, c.fail("write", net.ErrClosed)
		case q.broken:
			return total, c.fail("write", syscall.ECONNRESET)
		case q.abandoned && !q.link.isBlocked() && c.in.hasFinished():
			return total, c.fail("write", syscall.EPIPE)
		case hasPassed(c.writeDeadline):
			return total, c.fail("write", os.ErrDeadlineExceeded)
		}

		for len(p) > 0 && q.size < queueSize {
			k := min(len(p), queueSize-q.size)
			if q.link.rate > 0 || q.link.loss > 0 {
				k = min(k, packetSize)
			}
			arrival := q.scheduleArrival(k)
			q.segments = append(q.segments, segment{arrival: arrival, data: slices.Clone(p[:k])})
			q.size += k
			p = p[k:]
			total += k
			q.ready.Broadcast()
		}

		if len(p) == 0 {
			return total, nil
		}

		var closeArrives time.Time
		if !hasPassed(c.in.finishAt) {
			closeArrives = c.in.finishAt
		}
		q.wait(closeArrives, c.writeDeadline)
	}
}

// Close closes this end of the connection. Bytes that were already written are still delivered,
// after which the other end reads EOF. Unread bytes are discarded.
func (c *conn) Close() error {
	c.network.mu.Lock()
	defer c.network.mu.Unlock()
	if c.closed {
		return c.fail("close", net.ErrClosed)
	}
	c.closeLocked()
	return nil
}

func (c *conn) closeLocked() {
	c.closed = true
	delete(c.network.conns, c)
	c.out.finished = true
	c.out.finishAt = c.out.scheduleArrival(0)
	c.in.abandoned = true
	c.in.ready.Broadcast()
	c.out.ready.Broadcast()
}

// reset breaks both directions. The caller must hold Network.mu.
func (c *conn) reset() {
	c.in.broken = true
	c.out.broken = true
	c.in.ready.Broadcast()
	c.out.ready.Broadcast()
}

func (c *conn) LocalAddr() net.Addr  { return c.localAddr }
func (c *conn) RemoteAddr() net.Addr { return c.remoteAddr }

func (c *conn) SetDeadline(t time.Time) error {
	return c.setDeadlines(func() {
		c.readDeadline = t
		c.writeDeadline = t
	})
}

func (c *conn) SetReadDeadline(t time.Time) error {
	return c.setDeadlines(func() { c.readDeadline = t })
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	return c.setDeadlines(func() { c.writeDeadline = t })
}

func (c *conn) setDeadlines(set func()) error {
	c.network.mu.Lock()
	defer c.network.mu.Unlock()
	if c.closed {
		return c.fail("set", net.ErrClosed)
	}
	set()
	c.in.ready.Broadcast()
	c.out.ready.Broadcast()
	return nil
}

func (c *conn) fail(op string, err error) error {
	return &net.OpError{Op: op, Net: "mem", Source: c.localAddr, Addr: c.remoteAddr, Err: err}
}

// hasPassed reports whether t is non-zero and is not in the future.
func hasPassed(t time.Time) bool { return !t.IsZero() && !time.Now().Before(t) }
