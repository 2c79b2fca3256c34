package testzk

import (
	"bufio"
	"fmt"
	"net"
	"time"
)

// Ping returns a ping request.
func Ping() Request { return Raw(opPing) }

// Transcript opens a session on conn, sends the requests at once, and describes all frames up to the response to
// the last request, which must not be a ping. It starts reading after the given delay, and sends no pings of its
// own. It closes conn.
//
// The lines are "ping", "event TYPE PATH" and "response XID code CODE". A request's xid is its position, from 1.
func Transcript(conn net.Conn, timeout, delay time.Duration, requests ...Request) (lines []string, err error) {
	c := &Conn{conn: conn}
	defer c.tasks.Wait()
	defer func() { _ = conn.Close() }() // only the frames matter

	in := bufio.NewReader(conn)
	if _, err := c.handshake(in, Session{Timeout: timeout}); err != nil {
		return nil, err
	}

	var out []byte
	for i, r := range requests {
		xid := int32(i + 1)
		if r.Op == opPing {
			xid = xidPing
		}
		out = append(out, Encode(int32(8+len(r.Body)), xid, r.Op)...)
		out = append(out, r.Body...)
	}
	c.tasks.Go(func() { _, _ = conn.Write(out) }) // the reader fails too
	time.Sleep(delay)

	for {
		data, err := c.readFrame(in, timeout)
		if err != nil {
			return lines, fmt.Errorf("after %d frames: %w", len(lines), err)
		}

		var f Frame
		f.Body = Decode(data, &f.Xid, &f.Zxid, &f.Code)
		lines = append(lines, f.describe())
		if int(f.Xid) == len(requests) {
			return lines, nil
		}
	}
}

func (f Frame) describe() string {
	if e, ok := f.Event(); ok {
		return fmt.Sprintf("event %d %s", e.Type, e.Path)
	}
	if f.Xid == xidPing {
		return "ping"
	}
	return fmt.Sprintf("response %d code %d", f.Xid, f.Code)
}
