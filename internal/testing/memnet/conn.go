package memnet

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// queue is one direction of a connection. It contains bytes along with their arrival times. All
// fields are guarded by Network.mu.
type queue struct {
	n     *Network
	link  *link
	ready *sync.Cond // signaled to make blocked readers and writers recheck the queue
	segs  []segment
	size  int // total length of segs, which is at most queueSize

	finished  bool      // the writer has closed, so the reader gets EOF after the queued bytes
	finishAt  time.Time // when the reader observes that the writer has closed
	abandoned bool      // the reader has closed, so writes fail
	broken    bool      // the connection was reset, so reads and writes fail immediately
}

// segment is the data from one write. Arrival times never decrease within a queue.
type segment struct {
	at   time.Time
	data []byte
}

func newQueue(n *Network, l *link) *queue {
	return &queue{n: n, link: l, ready: sync.NewCond(&n.mu)}
}

// arrival returns the time at which bytes written now reach the other side.
func (q *queue) arrival(bytes int) time.Time {
	at := q.link.transmit(bytes)
	if k := len(q.segs); k > 0 && q.segs[k-1].at.After(at) {
		return q.segs[k-1].at
	}
	return at
}

// wait blocks until the queue changes or the earliest of the given times is reached. Zero times are
// ignored. The caller must hold Network.mu, which is released while waiting.
func (q *queue) wait(times ...time.Time) {
	var first time.Time
	for _, t := range times {
		if !t.IsZero() && (first.IsZero() || t.Before(first)) {
			first = t
		}
	}

	if !first.IsZero() {
		timer := time.AfterFunc(time.Until(first), func() {
			q.n.mu.Lock()
			defer q.n.mu.Unlock()
			q.ready.Broadcast()
		})
		defer timer.Stop()
	}
	q.ready.Wait()
}

// take moves the bytes that have already arrived from the queue to p, and returns their count.
func (q *queue) take(p []byte) int {
	now := time.Now()
	total := 0
	for len(q.segs) > 0 && len(p) > 0 && !q.link.cut && !q.segs[0].at.After(now) {
		want := p
		if b := q.link.budget; b >= 0 && int64(len(want)) > b {
			want = want[:b]
		}

		k := copy(want, q.segs[0].data)
		p = p[k:]
		total = total + k
		q.size = q.size - k
		q.segs[0].data = q.segs[0].data[k:]
		if len(q.segs[0].data) == 0 {
			q.segs = q.segs[1:]
		}
		if q.link.budget >= 0 {
			q.link.budget -= int64(k)
			q.link.cut = q.link.budget == 0
		}
	}
	return total
}

// conn is one end of a connection. Network.mu guards all mutable fields.
type conn struct {
	n                     *Network
	local, remote         string // host names (immutable)
	localAddr, remoteAddr Addr   // immutable
	in, out               *queue // immutable

	closed                bool
	readUntil, writeUntil time.Time
}

// Read returns the bytes that have arrived. It blocks until at least one is available.
func (c *conn) Read(p []byte) (int, error) {
	c.n.mu.Lock()
	defer c.n.mu.Unlock()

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
		case passed(c.readUntil):
			return 0, c.fail("read", os.ErrDeadlineExceeded)
		}

		if k := q.take(p); k > 0 {
			q.ready.Broadcast() // wake a writer that is waiting for space
			return k, nil
		}

		var next time.Time
		switch {
		case q.link.cut:
		case len(q.segs) > 0:
			next = q.segs[0].at
		case q.finished && passed(q.finishAt):
			return 0, io.EOF
		case q.finished:
			next = q.finishAt
		}
		q.wait(next, c.readUntil)
	}
}

// Write queues all of p, blocking while the queue is full. If it fails, it returns the number of
// bytes that were queued.
func (c *conn) Write(p []byte) (int, error) {
	c.n.mu.Lock()
	defer c.n.mu.Unlock()

	total := 0
	for {
		q := c.out
		switch {
		case c.closed:
			return total, c.fail("write", net.ErrClosed)
		case q.broken:
			return total, c.fail("write", syscall.ECONNRESET)
		case q.abandoned && !q.link.cut:
			return total, c.fail("write", syscall.EPIPE)
		case passed(c.writeUntil):
			return total, c.fail("write", os.ErrDeadlineExceeded)
		}

		for len(p) > 0 && q.size < queueSize {
			k := min(len(p), queueSize-q.size)
			if q.link.rate > 0 || q.link.loss > 0 {
				k = min(k, packetSize)
			}
			q.segs = append(q.segs, segment{at: q.arrival(k), data: append([]byte(nil), p[:k]...)})
			q.size += k
			p = p[k:]
			total = total + k
			q.ready.Broadcast()
		}

		if len(p) == 0 {
			return total, nil
		}
		q.wait(c.writeUntil)
	}
}

// Close closes this end of the connection. Bytes that were already written are still delivered,
// after which the other end reads EOF. Unread bytes are discarded.
func (c *conn) Close() error {
	c.n.mu.Lock()
	defer c.n.mu.Unlock()
	if c.closed {
		return c.fail("close", net.ErrClosed)
	}
	c.closeLocked()
	return nil
}

func (c *conn) closeLocked() {
	c.closed = true
	delete(c.n.conns, c)
	c.out.finished, c.out.finishAt = true, c.out.arrival(0)
	c.in.abandoned = true
	c.in.ready.Broadcast()
	c.out.ready.Broadcast()
}

// reset breaks both directions. The caller must hold Network.mu.
func (c *conn) reset() {
	c.in.broken, c.out.broken = true, true
	c.in.ready.Broadcast()
	c.out.ready.Broadcast()
}

func (c *conn) LocalAddr() net.Addr  { return c.localAddr }
func (c *conn) RemoteAddr() net.Addr { return c.remoteAddr }

func (c *conn) SetDeadline(t time.Time) error {
	return c.setDeadlines(func() {
		c.readUntil = t
		c.writeUntil = t
	})
}

func (c *conn) SetReadDeadline(t time.Time) error {
	return c.setDeadlines(func() { c.readUntil = t })
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	return c.setDeadlines(func() { c.writeUntil = t })
}

func (c *conn) setDeadlines(set func()) error {
	c.n.mu.Lock()
	defer c.n.mu.Unlock()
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

// passed reports whether t is non-zero and is not in the future.
func passed(t time.Time) bool { return !t.IsZero() && !time.Now().Before(t) }
