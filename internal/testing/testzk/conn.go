// Package testzk is a low-level ZooKeeper client for tests. Unlike a real client, it never
// reconnects or retries, and it exposes the order in which responses and watch events arrive. It
// shares no code with the server.
package testzk

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// ErrExpired is returned by Connect if the server reports that the session has expired.
var ErrExpired = errors.New("the session has expired")

// Session identifies a session. An ID of 0 requests a new session.
type Session struct {
	ID       int64
	Password []byte
	Timeout  time.Duration
}

// Frame is a response or a watch event.
type Frame struct {
	Xid  int32
	Zxid int64
	Code int32
	Body []byte
}

// Event is a watch event.
type Event struct {
	Type int32
	Path string
}

// Event returns the watch event in the frame. The boolean result is false if the frame is a
// response.
func (f Frame) Event() (e Event, ok bool) {
	if f.Xid != xidEvent {
		return Event{}, false
	}
	var state int32
	Decode(f.Body, &e.Type, &state, &e.Path)
	return e, true
}

const (
	xidEvent = -1
	xidPing  = -2
	opPing   = 11
)

// Conn is a client connection that is attached to a session. Like ZooKeeper's own clients, it sends
// a ping at intervals of one third of the session timeout. It closes the connection if it receives
// nothing for two thirds of the timeout, or, like aiozk, a ping response that it has not requested.
//
// Send and Next may be called concurrently with each other. Neither may be called by several
// goroutines at the same time.
type Conn struct {
	// Session is the negotiated session.
	Session Session
	// Events collects the watch events that Receive and Do encounter while they wait for a
	// response.
	Events []Event

	conn   net.Conn
	frames chan Frame
	lost   chan struct{} // closed after the err field is set
	err    error
	closed chan struct{}
	close  sync.Once
	tasks  sync.WaitGroup
	pings  atomic.Int64 // the number of pings without a response

	mu  sync.Mutex // protects writes to conn
	xid int32
}

// Connect opens or resumes a session on conn. If Connect fails, it closes conn.
func Connect(conn net.Conn, s Session) (*Conn, error) {
	c := &Conn{conn: conn, frames: make(chan Frame, 1024), lost: make(chan struct{}), closed: make(chan struct{})}
	in := bufio.NewReader(conn)
	negotiated, err := c.handshake(in, s)
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}

	c.Session = negotiated
	c.tasks.Go(func() {
		c.err = c.readFrames(in)
		close(c.lost)
		close(c.frames)
		_ = conn.Close() // c.err explains the failure
	})

	c.tasks.Go(c.ping)
	return c, nil
}

// handshake requests the session s, and returns the session that the server granted.
func (c *Conn) handshake(in io.Reader, s Session) (Session, error) {
	if s.Password == nil {
		s.Password = make([]byte, 16)
	}

	const (
		protocolVersion int32 = 0
		lastZxid        int64 = 0
		readOnly              = false
	)
	timeoutMs := int32(s.Timeout.Milliseconds())
	request := Encode(protocolVersion, lastZxid, timeoutMs, s.ID, s.Password, readOnly)
	if _, err := c.conn.Write(Encode(request)); err != nil {
		return Session{}, err
	}

	response, err := c.readFrame(in, s.Timeout)
	if err != nil {
		return Session{}, err
	}
	Decode(response, new(int32), &timeoutMs, &s.ID, &s.Password)
	if timeoutMs == 0 {
		return Session{}, ErrExpired
	}

	s.Timeout = time.Duration(timeoutMs) * time.Millisecond
	return s, nil
}

func (c *Conn) readFrame(in io.Reader, timeout time.Duration) ([]byte, error) {
	if err := c.conn.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return nil, err
	}
	var head [4]byte
	if _, err := io.ReadFull(in, head[:]); err != nil {
		return nil, err
	}
	var size int32
	Decode(head[:], &size)
	frame := make([]byte, size)
	_, err := io.ReadFull(in, frame)
	return frame, err
}

func (c *Conn) readFrames(in io.Reader) error {
	for {
		data, err := c.readFrame(in, c.Session.Timeout*2/3)
		if err != nil {
			return err
		}

		var f Frame
		f.Body = Decode(data, &f.Xid, &f.Zxid, &f.Code)
		if f.Xid == xidPing {
			if c.pings.Add(-1) < 0 {
				return errors.New("the server sent a ping response that was not requested")
			}
			continue
		}

		select {
		case c.frames <- f:
		case <-c.closed:
			return net.ErrClosed
		}
	}
}

func (c *Conn) ping() {
	tick := time.NewTicker(c.Session.Timeout / 3)
	defer tick.Stop()

	for {
		select {
		case <-c.lost:
			return
		case <-tick.C:
		}
		if c.mu.TryLock() { // skip the ping if a request is being written
			c.pings.Add(1)
			_, _ = c.conn.Write(Encode(Encode(int32(xidPing), int32(opPing)))) // the reader fails too
			c.mu.Unlock()
		}
	}
}

// Send writes requests without waiting for their responses. It assigns consecutive xids, starting
// at 1 on each connection.
func (c *Conn) Send(requests ...Request) error {
	var out []byte
	for _, r := range requests {
		if r.Op == opPing {
			c.pings.Add(1)
		}
		c.xid++
		out = append(out, Encode(int32(8+len(r.Body)), c.xid, r.Op)...)
		out = append(out, r.Body...)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	_, err := c.conn.Write(out)
	return err
}

// Next returns the next response or watch event. If the connection is lost, Next returns the
// remaining frames and then an error.
func (c *Conn) Next() (Frame, error) {
	f, ok := <-c.frames
	if !ok {
		return f, fmt.Errorf("connection lost: %w", c.err)
	}
	return f, nil
}

// Receive returns the next response. Any watch events that arrive before the response are appended
// to c.Events.
func (c *Conn) Receive() (Frame, error) {
	for {
		f, err := c.Next()
		if err != nil {
			return f, err
		}
		e, ok := f.Event()
		if !ok {
			return f, nil
		}
		c.Events = append(c.Events, e)
	}
}

// Do sends a request and receives its response. No other request may be outstanding.
func (c *Conn) Do(r Request) (Frame, error) {
	if err := c.Send(r); err != nil {
		return Frame{}, err
	}
	return c.Receive()
}

// Lost returns a channel that is closed when the connection is lost. Until then, a real client
// would assume that its session is alive.
func (c *Conn) Lost() <-chan struct{} { return c.lost }

// Close closes the connection, but not the session.
func (c *Conn) Close() {
	c.close.Do(func() { close(c.closed) })
	_ = c.conn.Close() // the connection may be lost already
	c.tasks.Wait()
}
