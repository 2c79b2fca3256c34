package raftnet

import (
	"net"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/internal/base/latency"
)

// Messages do not have individual deadlines, because a large message on a low-bandwidth link would
// miss its deadline on every attempt. Instead, a connection is closed when it makes no progress.
const (
	// stallAfter is how long a connection may go without progress. It is also the handshake
	// timeout. Both limits are extended by stallRoundTrips times the round-trip time.
	stallAfter = 5 * time.Second
	// raftStallAfter replaces stallAfter for votes, heartbeats and appends on an idle link. After a
	// network fault, TCP retransmissions are seconds apart, so a new connection recovers sooner.
	raftStallAfter = 2 * time.Second
	// stallRoundTrips leaves time for TCP to retransmit a packet several times.
	stallRoundTrips = 8
	// pingInterval is how often each side of a connection measures the round-trip time.
	pingInterval = time.Second
	// progressInterval is how often the receiver of an incomplete frame reports progress.
	progressInterval = 50 * time.Millisecond
)

// timestamp is a time that is safe for concurrent use. Its zero value is the zero time.
type timestamp struct{ at atomic.Pointer[time.Time] }

func (t *timestamp) touch() { t.at.Store(new(time.Now())) }

// isWithin reports whether the timestamp was updated less than d ago.
func (t *timestamp) isWithin(d time.Duration) bool { return time.Since(t.get()) < d }

func (t *timestamp) get() time.Time {
	if at := t.at.Load(); at != nil {
		return *at
	}
	return time.Time{}
}

// link contains the measurements for one directory. All connections to and from that directory
// share them.
type link struct {
	roundTrip latency.Estimate // includes queueing delay
	measured  timestamp        // when roundTrip was last sampled
	transfer  timestamp        // when an incomplete frame last made progress, in either direction
	contact   timestamp        // time of the last transfer progress or Raft response
}

// sampleLifetime is how long a measured round-trip time remains valid after the node has gone
// silent.
const sampleLifetime = 10 * time.Second

// measure records the round-trip time of a ping. It ignores pings that were sent before the
// previous sample was taken, so that an outage that delays many pings counts only once. It also
// ignores pings that waited behind a large frame on the same connection.
func (c *conn) measure(sent time.Time) {
	if l := c.link.Load(); !sent.Before(l.measured.get()) && !sent.Before(c.transfer.get()) {
		sample := time.Since(sent)
		l.roundTrip.Add(sample)
		l.measured.touch()
		if sample > l.roundTrip.Get()+progressInterval {
			c.ping() // check immediately whether the increase persists
		}
	}
}

func (l *link) rtt() time.Duration {
	if !l.measured.isWithin(sampleLifetime) && !l.transfer.isWithin(sampleLifetime) {
		return 0
	}
	return l.roundTrip.Get()
}

func (l *link) stallLimit() time.Duration { return stallAfter + stallRoundTrips*l.rtt() }

func (m *Mux) link(directory string) *link {
	l, ok := m.links.Load(directory)
	if !ok {
		l, _ = m.links.LoadOrStore(directory, new(link))
	}
	return l.(*link) // the only type in the map
}

// Slack returns the time to add to the timeout of a call to a directory. The result is at most four
// round-trip times, which is enough to establish a TLS connection and complete a request. It is 0
// for a node that has been silent for ten seconds.
func (m *Mux) Slack(directory string) time.Duration {
	// A very long round trip consists mostly of queueing delay. Limit the margin so that it does
	// not delay a failover further.
	const maxMargin = 1500 * time.Millisecond
	rtt := m.link(directory).rtt()
	return rtt + min(3*rtt, maxMargin)
}

// LastContact returns when a directory last responded to a Raft message, or when a transfer to or
// from it last made progress. It returns the zero time if neither has happened.
func (m *Mux) LastContact(directory string) time.Time { return m.link(directory).contact.get() }

// LastTransfer returns when a transfer to or from a directory last made progress, or the zero time.
func (m *Mux) LastTransfer(directory string) time.Time { return m.link(directory).transfer.get() }

// LastReceived returns when a request, a response or a part of either last arrived on an open connection with a
// directory. It returns the zero time if there is no such connection.
func (m *Mux) LastReceived(directory string) (last time.Time) {
	for _, c := range m.connsOf(func(c *conn) bool { return c.peer.Directory == directory }) {
		if at := c.progress.get(); c.isReady() && at.After(last) {
			last = at
		}
	}
	return last
}

// isReady reports whether the handshake has completed.
func (c *conn) isReady() bool {
	select {
	case <-c.ready:
		return true
	default:
		return false
	}
}

// watch closes the connection if it stalls. It returns once the connection is closed.
func (c *conn) watch() {
	for {
		l := c.link.Load()
		limit := l.stallLimit()
		urgent := c.kind == connRaft || c.kind == connAppends
		if urgent && !l.transfer.isWithin(stallAfter) {
			limit -= stallAfter - raftStallAfter
		}

		left := time.Until(c.progress.get().Add(limit))
		if left <= 0 {
			c.close(errStalled)
			return
		}

		select {
		case <-time.After(left):
		case <-c.ctx.Done():
			return
		}
	}
}

// recordTransfer records that either side of the connection has received part of a frame.
func (c *conn) recordTransfer() {
	l := c.link.Load()
	c.progress.touch()
	c.transfer.touch()
	l.transfer.touch()
	l.contact.touch()
	if t := c.mux.raft.Load(); t != nil {
		t.repeatHeartbeat(c.peer.Directory)
	}
}

// wire is a network connection that reports the progress of incomplete frames. It sits below TLS,
// because a single TLS record can take longer than a heartbeat timeout to arrive. Only the reader
// goroutine may use its fields.
type wire struct {
	net.Conn
	onProgress func() // nil during the handshake
	partial    bool   // whether bytes were read since the last complete frame
	reported   time.Time
}

// Read implements net.Conn.
func (w *wire) Read(p []byte) (int, error) {
	if w.partial && w.onProgress != nil && time.Since(w.reported) >= progressInterval {
		w.reported = time.Now()
		w.onProgress()
	}
	w.partial = true
	return w.Conn.Read(p)
}
