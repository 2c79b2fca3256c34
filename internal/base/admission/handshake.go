package admission

import (
	"hash/maphash"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// A quantum is how long handshakes compute in one slot before other goroutines get to run. Within these
// limits, it is a third of the time that the others took, so that a busy node still accepts connections.
const minQuantum, maxQuantum = 2 * time.Millisecond, 30 * time.Millisecond

// LimitHandshakes returns a listener on which TLS handshakes compute on at most half of the processors,
// and at least one. A ClientHello costs its sender nothing and the server about a millisecond, so
// without a limit, Raft's goroutines would wait for the scheduler behind hundreds of handshakes.
//
// A connection holds a slot from the end of each read or write until the start of the next one, so a
// slow peer holds none. After the handshake, the caller must call EndHandshake or close the connection.
// The argument must come from NewListener.
func LimitHandshakes(l net.Listener) net.Listener {
	h := &handshakeListener{
		Listener: l, slots: make(chan time.Duration, max(1, runtime.GOMAXPROCS(0)/2)), seed: maphash.MakeSeed(),
		closed: make(chan struct{}),
	}
	for range cap(h.slots) {
		h.slots <- minQuantum
	}
	for i := range h.hosts {
		h.hosts[i] = hostQueues{fresh: make(chan struct{}, cap(h.slots)), responded: make(chan struct{}, cap(h.slots))}
	}
	return h
}

type handshakeListener struct {
	net.Listener
	// slots holds the free slots. Each value is the rest of that slot's quantum.
	slots chan time.Duration
	// hosts is indexed by a hash of the host (McKenney, "Stochastic Fairness Queueing", 1990).
	hosts [256]hostQueues
	seed  maphash.Seed

	closed    chan struct{}
	closeOnce sync.Once
}

// hostQueues are semaphores that limit how many handshakes of a host compute or wait for a slot, so that
// hosts take turns. Handshakes that the server has responded to do not wait behind fresh ones.
type hostQueues struct{ fresh, responded chan struct{} }

func (l *handshakeListener) queuesOf(host string) hostQueues {
	return l.hosts[uint8(maphash.String(l.seed, host))]
}

func (l *handshakeListener) Accept() (net.Conn, error) {
	raw, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &handshakeConn{Conn: ConnOf(raw), limiter: l}, nil
}

// Close also fails the handshakes that wait for a turn. A server that shuts down writes TLS alerts while
// it holds a lock that the current turn may need.
func (l *handshakeListener) Close() error {
	l.closeOnce.Do(func() { close(l.closed) })
	return l.Listener.Close()
}

type handshakeConn struct {
	*Conn
	limiter *handshakeListener

	responded atomic.Bool            // the server has written to the connection
	ended     atomic.Bool            // EndHandshake has been called
	endTurn   atomic.Pointer[func()] // nil unless the connection is computing
}

func (c *handshakeConn) Read(p []byte) (int, error) {
	if c.ended.Load() {
		return c.Conn.Read(p)
	}
	c.release()
	n, err := c.Conn.Read(p)
	return c.resume(n, err)
}

func (c *handshakeConn) Write(p []byte) (int, error) {
	if c.ended.Load() {
		return c.Conn.Write(p)
	}
	c.responded.Store(true)
	c.release()
	n, err := c.Conn.Write(p)
	return c.resume(n, err) // the peer's next message may be buffered already
}

func (c *handshakeConn) Close() error {
	c.cancel()
	EndHandshake(c)
	return c.Conn.Close()
}

// resume waits for a slot if a read or write has succeeded, and returns its result. It fails if the
// connection is closed first, or if the client has left before the server has done any work for it.
func (c *handshakeConn) resume(n int, err error) (int, error) {
	if err != nil {
		return n, err
	}

	queues := c.limiter.queuesOf(c.host.name)
	queue := queues.fresh
	if c.responded.Load() {
		queue = queues.responded
	}

	select {
	case queue <- struct{}{}:
	case <-c.limiter.closed:
		return 0, net.ErrClosed
	case <-c.ctx.Done():
		return 0, net.ErrClosed
	}

	c.beginTurn(queue)
	if !c.responded.Load() && c.IsAbandoned() { // the client cannot complete the handshake any more
		c.release()
		return 0, net.ErrClosed
	}
	return n, nil
}

// beginTurn takes a slot. The caller has a place in the queue, which the end of the turn gives up.
func (c *handshakeConn) beginTurn(queue chan struct{}) {
	left := <-c.limiter.slots
	if left <= 0 {
		start := time.Now()
		runtime.Gosched() // while holding the slot, so that other handshakes leave the run queue
		left = min(max(time.Since(start)/3, minQuantum), maxQuantum)
	}

	until := time.Now().Add(left)
	// Verifying a malicious certificate chain can take half a second. It must delay only its own host.
	overrun := time.AfterFunc(maxQuantum, func() { c.limiter.slots <- 0 })
	end := func() {
		if overrun.Stop() {
			c.limiter.slots <- time.Until(until)
		}
		<-queue
	}
	if !c.endTurn.CompareAndSwap(nil, &end) { // another goroutine is closing the TLS connection
		end()
	} else if c.ended.Load() {
		c.release()
	}
}

func (c *handshakeConn) release() {
	if end := c.endTurn.Swap(nil); end != nil {
		(*end)()
	}
}

// EndHandshake lifts the limit of LimitHandshakes from c. It has no effect on other connections, or
// if it is called again.
func EndHandshake(c net.Conn) {
	h, ok := c.(*handshakeConn)
	if !ok {
		return
	}
	if hadEnded := h.ended.Swap(true); !hadEnded {
		h.release()
	}
}

// ConnOf returns the connection that a Listener accepted, even if LimitHandshakes has wrapped it. It
// returns nil if c comes from another listener.
func ConnOf(c net.Conn) *Conn {
	if h, ok := c.(*handshakeConn); ok {
		return h.Conn
	}
	conn, _ := c.(*Conn)
	return conn
}
