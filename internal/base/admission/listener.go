package admission

import (
	"container/list"
	"context"
	"fmt"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// minPending is how long a connection has to authenticate before a newer connection can replace it.
const minPending = 250 * time.Millisecond

// Limits are the budgets that all client listeners of a node share.
type Limits struct {
	Memory, Connections *Budget
	// MaxPending is the maximum number of unauthenticated connections per listener.
	MaxPending int
}

// Listener limits the number of pending connections, which are connections that have not been
// admitted yet. At the limit, each new connection replaces a pending connection. The listener
// replaces rejected connections first, and then an old connection of the host that has the most. Idle
// connections therefore cannot lock out other clients.
type Listener struct {
	net.Listener
	limit     int
	onReplace func()
	expired   context.Context // see AbortAfter

	mu      sync.Mutex
	pending list.List      // holds *Conn values ordered by Conn.replaceableAt, and is protected by mu
	hosts   map[string]int // the number of pending connections of each host; protected by mu
	room    chan struct{}  // signaled when a connection is removed from the pending list
	closed  bool           // protected by mu
}

// NewListener returns a listener whose connections are of type *Conn. It invokes the callback each
// time it closes a pending connection to make room for a new one. Accept must be called by one
// goroutine at a time.
func NewListener(l net.Listener, limit int, replaced func()) *Listener {
	return &Listener{
		Listener: l, limit: limit, onReplace: replaced, expired: context.Background(),
		hosts: map[string]int{}, room: make(chan struct{}, 1),
	}
}

// AbortAfter makes the listener abort all its connections when ctx is done. A server cannot do that in
// time by itself, because closing a TLS connection waits for the peer to read. Call it before Accept.
func (l *Listener) AbortAfter(ctx context.Context) { l.expired = ctx }

// Close stops accepting, and aborts the pending connections. They have no work that is worth waiting for,
// and a server's graceful shutdown would wait for their handshakes to time out.
func (l *Listener) Close() error {
	l.mu.Lock()
	l.closed = true
	for e := l.pending.Front(); e != nil; e = e.Next() {
		e.Value.(*Conn).Abort()
	}
	l.mu.Unlock()

	return l.Listener.Close()
}

// Accept implements net.Listener.
func (l *Listener) Accept() (net.Conn, error) {
	raw, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}

	LimitUnsent(raw)
	l.makeRoom()

	c := &Conn{Conn: raw, listener: l, host: hostOf(raw), replaceableAt: time.Now().Add(minPending)}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	stop := context.AfterFunc(l.expired, c.Abort)
	c.AfterClose(func() { stop() })
	l.mu.Lock()
	defer l.mu.Unlock()

	c.pending = l.pending.PushBack(c)
	l.hosts[c.host]++
	if l.closed {
		c.Abort()
	}
	return c, nil
}

// makeRoom blocks until the pending list is not full. It closes connections whose time to authenticate has passed.
func (l *Listener) makeRoom() {
	for {
		oldest, wait := l.oldestIfFull()
		if oldest == nil {
			return
		}
		if wait > 0 {
			select {
			case <-l.room:
			case <-time.After(wait):
			}
			continue
		}

		if wasPending := l.remove(oldest); wasPending {
			l.onReplace()
			oldest.Abort()
		}
	}
}

func hostOf(c net.Conn) string {
	host, _, _ := net.SplitHostPort(fmt.Sprint(c.RemoteAddr())) // other addresses count as one host
	return HostName(host)
}

// oldestIfFull returns the next connection to replace, and how long to wait before replacing it. It
// returns nil if the pending list is not full.
func (l *Listener) oldestIfFull() (*Conn, time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.pending.Len() < l.limit {
		return nil, 0
	}

	e := l.pending.Front()
	c := e.Value.(*Conn)
	for range l.limit / 2 { // waiting for a connection in the newer half would slow down Accept
		if other := e.Value.(*Conn); !c.rejected && l.hosts[other.host] > l.hosts[c.host] {
			c = other
		}
		e = e.Next()
	}
	return c, time.Until(c.replaceableAt)
}

// extend protects a pending connection for longer, because the server has kept it waiting.
func (l *Listener) extend(c *Conn, waited time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.pending == nil {
		return
	}
	c.replaceableAt = c.replaceableAt.Add(min(waited, minPending))
	for { // restore the order of the list
		next := c.pending.Next()
		if next == nil || !next.Value.(*Conn).replaceableAt.Before(c.replaceableAt) {
			return
		}
		l.pending.MoveAfter(c.pending, next)
	}
}

// demote marks a connection as the next one to be replaced. The connection stays open until it is
// replaced, so that the server can report the rejection.
func (l *Listener) demote(c *Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.pending != nil {
		c.replaceableAt = time.Now()
		c.rejected = true
		l.pending.MoveToFront(c.pending)
	}
}

// remove removes c from the pending list and reports whether c was in the list.
func (l *Listener) remove(c *Conn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	if c.pending == nil {
		return false
	}

	l.pending.Remove(c.pending)
	c.pending = nil
	l.hosts[c.host]--
	if l.hosts[c.host] == 0 {
		delete(l.hosts, c.host)
	}

	select {
	case l.room <- struct{}{}:
	default:
	}
	return true
}

// Conn is a connection accepted by a Listener.
type Conn struct {
	net.Conn
	listener      *Listener
	host          string
	ctx           context.Context // done after Abort
	cancel        func()
	rejected      bool          // protected by Listener.mu
	replaceableAt time.Time     // protected by Listener.mu
	pending       *list.Element // protected by Listener.mu
	admitted      atomic.Bool
	received      atomic.Int64 // bytes read before admission

	mu           sync.Mutex // protects the fields below
	reservations []*Reservation
	afterClose   []func()
	closed       bool
}

// A connection that has sent freeBytes without being admitted is read in steps of stepBytes.
const freeBytes, stepBytes = 16 << 10, 1 << 10

// Read implements net.Conn. Until the connection is admitted, it lets other goroutines run between
// steps. Otherwise, each connection that always has input would run for the scheduler's entire time
// slice of 10 ms, and a hundred of them would delay Raft's heartbeats by an election timeout.
func (c *Conn) Read(p []byte) (int, error) {
	if c.Admitted() {
		return c.Conn.Read(p)
	}
	if c.received.Load() >= freeBytes {
		runtime.Gosched()
		p = p[:min(len(p), stepBytes)]
	}
	n, err := c.Conn.Read(p)
	c.received.Add(int64(n))
	return n, err
}

// HasReceived reports whether the peer has sent anything. A connection that has not is a port probe.
func (c *Conn) HasReceived() bool { return c.received.Load() > 0 }

// AfterAbort calls f in its own goroutine after Abort, like context.AfterFunc.
func (c *Conn) AfterAbort(f func()) (stop func() bool) { return context.AfterFunc(c.ctx, f) }

// Admitted reports whether Admit has charged the connection to a principal.
func (c *Conn) Admitted() bool { return c.admitted.Load() }

// Charge is an amount to reserve from a budget.
type Charge struct {
	Budget *Budget
	N      int64
}

// Admit charges the connection to a principal until the connection is closed. An admitted
// connection is no longer pending, so the listener never replaces it. Admitting a connection again
// has no effect. If a charge does not fit into its budget, Admit charges nothing, and returns that
// charge's index and an *Error.
func (c *Conn) Admit(p Principal, charges []Charge) (failed int, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.Admitted() || c.closed {
		return 0, nil
	}

	for i, charge := range charges {
		r, err := charge.Budget.Reserve(p, charge.N, Low, c.Abort)
		if err != nil {
			c.releaseLocked()
			c.listener.demote(c)
			return i, err
		}
		c.reservations = append(c.reservations, r)
	}

	c.admitted.Store(true)
	c.listener.remove(c)
	return 0, nil
}

func (c *Conn) releaseLocked() {
	for _, r := range c.reservations {
		r.Release()
	}
	c.reservations = nil
}

// Abort makes all reads and writes fail, so that the owner closes the connection. It acquires no
// lock of this package, so it can serve as the evict function of a reservation.
func (c *Conn) Abort() {
	c.cancel()
	_ = c.Conn.Close() // the owner's next read or write reports any failure
}

// AfterClose makes Close call f, or calls it now if the connection is closed. The function must not block
// or use the connection.
func (c *Conn) AfterClose(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.closed {
		f()
		return
	}
	c.afterClose = append(c.afterClose, f)
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.listener.remove(c)
	c.mu.Lock()
	c.closed = true
	c.releaseLocked()
	for _, f := range c.afterClose {
		f()
	}
	c.afterClose = nil
	c.mu.Unlock()
	return c.Conn.Close()
}

// HasUnsent reports whether the socket holds data that the peer has not acknowledged. It always returns
// false on systems other than Linux.
func (c *Conn) HasUnsent() bool { return hasUnsent(c.Conn) }

// DiscardUnsent makes Close reset the connection if HasUnsent is true. Otherwise, the kernel continues
// to send after Close.
func (c *Conn) DiscardUnsent() {
	if tcp, ok := c.Conn.(*net.TCPConn); ok && c.HasUnsent() {
		_ = tcp.SetLinger(0) // the socket may be closed already
	}
}
