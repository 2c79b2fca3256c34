package rpc

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"

	"github.com/stavedb/stave/internal/base/http2frame"
)

// A client must be able to tell a slow node from a dead one without sending anything, because the probes of a
// fleet would keep a slow node slow. So a node that owes a connection a response, and has sent it none for a
// while, sends a heartbeat. Idle connections cost nothing here.
//
// Heartbeats to a whole fleet could take all the CPU time of a starved node, so its heartbeats announce a break.

// heartbeatPolls is the number of polls without a response after which a connection gets a heartbeat. That takes
// 1 to 2 s, and the Go client leaves a node after 3 s.
const heartbeatPolls = 3

// affordableHeartbeats is the number of waiting connections to which even a starved node can send every heartbeat. A
// break delays the detection of a failure, so it needs more than that.
const affordableHeartbeats = 128

// heartbeat is the state of one connection.
type heartbeat struct {
	// isListed is set while the connection is in Server.waiting.
	isListed atomic.Bool
	// hasNewRequest is set if a request has arrived after the last response or heartbeat. Its caller may have
	// given up, but its client still expects a sign of life.
	hasNewRequest atomic.Bool
	// hasResponded is set if a response was written since the last poll.
	hasResponded atomic.Bool
	// isQueued is set during heartbeatWhile.
	isQueued atomic.Bool
	// These fields are used only by the polling goroutine.
	quietPolls int
	breakUntil time.Time
}

// waitingConns is the set of connections that may be waiting for a response.
type waitingConns struct {
	mu  sync.Mutex
	set map[*meteredConn]struct{} // protected by mu
}

func (w *waitingConns) add(m *meteredConn) {
	if m.heartbeat.isListed.Swap(true) {
		return
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.set[m] = struct{}{}
}

func (w *waitingConns) remove(m *meteredConn) {
	w.mu.Lock()
	defer w.mu.Unlock()

	delete(w.set, m)
	m.heartbeat.isListed.Store(false)
}

func (w *waitingConns) all() []*meteredConn {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Collect(maps.Keys(w.set))
}

// recordRequest is called for each frame of a request.
func (m *meteredConn) recordRequest() {
	if m.waiting != nil {
		m.heartbeat.hasNewRequest.Store(true)
		m.waiting.add(m)
	}
}

// heartbeatWhile calls wait, which delays input that has not been parsed. It may contain a request, so a response
// counts as due. A long wait would otherwise make the whole fleet dial.
func (m *meteredConn) heartbeatWhile(wait func()) {
	m.heartbeat.isQueued.Store(true)
	defer m.heartbeat.isQueued.Store(false)

	m.waiting.add(m)
	wait()
}

// recordResponse is called for each frame of a response. Events do not count, because they do not show the
// client that its requests arrive.
func (m *meteredConn) recordResponse() {
	m.heartbeat.hasNewRequest.Store(false)
	m.heartbeat.hasResponded.Store(true)
}

// owesResponse reports whether the client of an open connection expects a response.
func (m *meteredConn) owesResponse() bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.calls == nil {
		return false
	}
	for _, c := range m.calls {
		if c.unanswered.Load() > 0 {
			return true
		}
	}
	return m.heartbeat.hasNewRequest.Load() || m.heartbeat.isQueued.Load()
}

// recordMessageReceived is called for each message that a stream's handler receives. A response is due even if the
// previous one has taken several messages, which were all counted.
func (c *Call) recordMessageReceived() {
	if wasAnswered := c.unanswered.CompareAndSwap(0, 1); wasAnswered {
		c.conn.recordRequest()
	}
}

// recordMessageSent is called for each message that a stream sends. A list owes its client a response until it ends.
func (c *Call) recordMessageSent() {
	isList := !c.info.IsClientStream && !c.isOpenEnded()
	if !isList && c.unanswered.Load() > 0 {
		c.unanswered.Add(-1)
	}
}

// sendHeartbeats is called at each pollInterval.
func (s *Server) sendHeartbeats(isStarved bool) {
	now := time.Now()
	waiting := s.waiting.all()
	needsBreaks := isStarved && len(waiting) > affordableHeartbeats

	for _, m := range waiting {
		h := &m.heartbeat
		s.waiting.remove(m) // first, so that a request that arrives now lists the connection again
		if !m.owesResponse() {
			h.hasResponded.Store(false)
			h.quietPolls = 0
			continue
		}
		s.waiting.add(m)

		h.quietPolls++
		if hasResponded := h.hasResponded.Swap(false); hasResponded {
			h.quietPolls = 0
		}
		isDue := h.quietPolls >= heartbeatPolls && !now.Before(h.breakUntil)
		if !isDue || !m.tryStartWrite() {
			continue
		}

		var flags http2.Flags
		if needsBreaks && !m.isTabletServer.Load() {
			flags = http2frame.FlagBreak
			h.breakUntil = now.Add(http2frame.BreakLength)
		}
		h.quietPolls = 0
		h.hasNewRequest.Store(false)
		s.group.Go(func() { m.writeHeartbeat(flags) }) // it blocks if the client does not read
	}
}

// tryStartWrite fills m.writing if a frame may be written now, and reports whether it has.
func (m *meteredConn) tryStartWrite() bool {
	select {
	case m.writing <- struct{}{}:
	default:
		return false
	}

	if m.isExtended && m.written.IsBetweenFrames() {
		return true
	}
	<-m.writing
	return false
}

// writeHeartbeat must follow a successful tryStartWrite.
func (m *meteredConn) writeHeartbeat(flags http2.Flags) {
	// gRPC notices a broken connection itself.
	_ = http2.NewFramer(m.Conn, nil).WriteRawFrame(http2frame.Heartbeat, flags, 0, nil)
	<-m.writing
}
