package rpc

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/tap"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/server"
)

// Call is the transport's state for one gRPC or HTTP call. It implements server.Meter.
type Call struct {
	server.Call
	server *Server
	// memory is the call's reservation in the memory budget.
	memory *admission.Reservation
	// If anonymous is true, the call is charged to the connection's budget instead of a principal's
	// budget.
	anonymous bool
	// mustFinish gives the call's responses a high admission priority. It is set when rejecting a
	// response would cost more than a retry: a write would lose its outcome, a list would be cut
	// off, or a shared stream would fail all of its callers.
	mustFinish bool
	// scanning is true while the call holds a scan slot; see startScan.
	scanning bool
	// work is the work done since the call took its slot or was last idle.
	work int

	// The fields below are for gRPC calls.
	info grpc.MethodInfo
	conn *meteredConn
	// holders is a reference count. The open stream and the running handler each hold one
	// reference, and dropping the last one releases the call's memory.
	holders atomic.Int32
	in      inbound
	out     outbound
	// unanswered is the number of received messages to which a response is due; see heartbeat.go.
	unanswered atomic.Int32
	// receives tracks how long the call has been waiting for the peer to send a message.
	receives waitTracker
	// sends tracks how long the call has been waiting for the peer to read a message.
	sends waitTracker
	// pinned is non-nil while the stream keeps a catalog state in memory in order to send
	// it.
	pinned atomic.Pointer[pin]
}

func (s *Server) newCall(from server.Caller, method string) *Call {
	c := &Call{
		Call: server.Call{Caller: from, Method: method, Aborted: make(chan error, 1)}, server: s, info: s.methods[method],
	}
	c.Meter = c
	return c
}

// callOf returns the call stored in ctx.
func callOf(ctx context.Context) *Call { return server.CallOf(ctx).Meter.(*Call) }

func (c *Call) isUnary() bool { return !c.info.IsClientStream && !c.info.IsServerStream }

func (c *Call) isWatch() bool { return c.Method == pb.Watch_Watch_FullMethodName }

// isOpenEnded reports whether the call is a stream of events, which may be idle for any length of time.
func (c *Call) isOpenEnded() bool {
	return c.isWatch() || c.Method == pb.Placement_Feed_FullMethodName || c.Method == healthpb.Health_Watch_FullMethodName
}

// hold keeps the call's memory charged until release is called. It returns false if the stream is
// already closed.
func (c *Call) hold() bool {
	for n := c.holders.Load(); n > 0; n = c.holders.Load() {
		if c.holders.CompareAndSwap(n, n+1) {
			return true
		}
	}
	return false
}

func (c *Call) release() {
	if c.holders.Add(-1) > 0 {
		return
	}
	c.memory.Release()
	if c.isWatch() {
		c.conn.watches.Add(-1)
	}
}

// pollInterval is how often the server checks the calls in flight. Waits are measured by counting
// polls instead of reading a clock, so a peer is not penalized for time during which this process
// was suspended.
const pollInterval = 500 * time.Millisecond

// waitTracker measures how long a call has been waiting for its peer. It tracks one wait at a time.
type waitTracker struct {
	// count is incremented at the start and at the end of each wait, so it is odd during a wait.
	count atomic.Uint64
	// seen is the value of count at the last poll.
	seen uint64
	// polls is the number of consecutive polls that observed the same wait.
	polls int
}

func (w *waitTracker) startWait() { w.count.Add(1) }

func (w *waitTracker) endWait() { w.count.Add(1) }

// poll returns how long the current wait has lasted. Only pollCall calls it.
func (w *waitTracker) poll() time.Duration {
	now := w.count.Load()
	waiting := now%2 == 1
	if waiting && now == w.seen {
		w.polls++
	} else {
		w.seen = now
		w.polls = 0
	}
	return time.Duration(w.polls) * pollInterval
}

// calls is the set of open streams.
type calls struct {
	mu  sync.Mutex
	set map[*Call]struct{} // protected by mu
}

func (l *calls) add(c *Call) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.set[c] = struct{}{}
}

func (l *calls) remove(c *Call) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.set, c)
}

func (l *calls) all() []*Call {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Collect(maps.Keys(l.set))
}

// tap admits a gRPC call when its headers arrive. It runs on the connection's reading goroutine, and must
// not block.
func (s *Server) tap(ctx context.Context, info *tap.Info) (context.Context, error) {
	from, conn := s.callerOf(ctx, info.Header)
	c := s.newCall(from, info.FullMethodName)
	c.conn = conn
	c.in.complete = make(chan struct{})
	if s.hosted[c.Method] {
		return s.tapHosted(ctx, c)
	}

	if err := s.admitStream(c, headerSize(info.Header)); err != nil {
		err = s.handlers.StatusError(err)
		if _, own := s.methods[c.Method]; own { // unknown method names would make the metric's cardinality unbounded
			s.handlers.CountCall(c.Method, err)
		}
		return ctx, err
	}

	c.conn.open(c)
	return server.WithCall(ctx, &c.Call), nil
}

// admitStream charges for a new gRPC call and its headers, and enforces the connection's limit on watches.
func (s *Server) admitStream(c *Call, headers int64) error {
	if c.isWatch() && c.conn.watches.Load() >= maxWatches {
		s.handlers.Rejected("connection_watches")()
		return server.Busy(maxWatches,
			"this connection has reached the limit of %d watches: close some, or use another client", maxWatches)
	}

	size := int64(streamBytes)
	priority := c.requestPriority()
	switch {
	case c.isUnary():
		size = callBytes
	case c.isWatch():
		size = watchBytes
		priority = admission.Low
	case c.Method == healthpb.Health_Watch_FullMethodName:
		priority = admission.Low
	}
	return s.admit(c, c.conn.socket, c.conn.anonymous, size+headers, priority)
}

// tapHosted admits a call to a service registered by the embedding application.
func (s *Server) tapHosted(ctx context.Context, c *Call) (context.Context, error) {
	p, err := s.principal(&c.Caller)
	if err != nil {
		return ctx, s.handlers.StatusError(err)
	}
	if err := s.admitConnection(c.conn.socket, p); err != nil {
		return ctx, s.handlers.StatusError(err)
	}

	// Count the call before checking the flag, so that DrainHosted cannot miss it.
	s.hostedCalls.Add(1)
	if s.draining.Load() {
		s.hostedCalls.Add(-1)
		return ctx, s.handlers.StatusError(server.ClosingError())
	}

	context.AfterFunc(ctx, func() { s.hostedCalls.Add(-1) })
	return server.WithCall(ctx, &c.Call), nil
}

// headerSize returns the memory that the headers of a request use.
func headerSize(headers map[string][]string) (n int64) {
	for name, values := range headers {
		for _, v := range values {
			n += int64(64 + len(name) + len(v))
		}
	}
	return n
}

const (
	// StallTimeout is how long a send may wait for the peer to read before the server closes the
	// stream or the HTTP connection. Keepalives cannot detect this case, because a client that has
	// abandoned a stream still responds to gRPC pings.
	//
	// A peer makes progress when it reads a whole message or a quarter of its flow control window
	// (usually 16 KiB, but 512 KiB for the Go client), whichever is larger. A peer that keeps making
	// progress is never disconnected, no matter how long the response takes. After a stream is
	// closed, gRPC buffers the last message or two until the peer reads them or disconnects.
	StallTimeout = time.Minute
	// slowTimeout is used instead of StallTimeout for a watch that has already fallen too far
	// behind.
	slowTimeout = time.Second
)

// monitorCalls sends heartbeats and runs pollCalls periodically until the server closes.
func (s *Server) monitorCalls() {
	t := time.NewTicker(pollInterval)
	defer t.Stop()
	for {
		select {
		case <-s.handlers.Stopping().Done():
			return
		case <-t.C:
			s.sendHeartbeats(s.turnstile.IsStarved())
			s.pollCalls()
			s.turnstile.CutRound()
		}
	}
}

// pollCalls aborts streams whose callers have lost their permission or are not making progress.
func (s *Server) pollCalls() {
	calls := s.calls.all()
	s.limitPinned(calls)
	for _, c := range calls {
		s.pollCall(c)
	}
}

func (s *Server) pollCall(c *Call) {
	receiveWait := c.receives.poll()
	sendWait := c.sends.poll()

	if err := s.handlers.CheckStillAuthorized(&c.Call); err != nil {
		c.Abort(err)
		return
	}

	if err := c.checkStalled(sendWait); err != nil {
		if c.Abort(err) {
			s.metrics.abortedStreams.Inc()
			return
		}
	}

	// Other client streams may be idle for any length of time.
	if receiveWait >= StallTimeout && c.Method == pb.Cluster_SnapshotRestore_FullMethodName {
		c.Abort(server.Reject(catalog.ErrRequestTimeOut, "snapshot upload stalled for %.0f s", StallTimeout.Seconds()))
	}
}

// checkStalled returns the error with which to abort the call, or nil if the call may continue. The
// waited argument is how long the current send has been blocked.
func (c *Call) checkStalled(waited time.Duration) error {
	sub := c.Subscription()
	if sub != nil && waited >= slowTimeout && sub.Err() != nil {
		return sub.Err()
	}

	switch {
	case waited < StallTimeout:
		return nil
	case sub != nil:
		return server.Reject(catalog.ErrBusy,
			"stream closed because the client stopped reading for %.0f s: resume from the last revision received",
			StallTimeout.Seconds())
	default:
		return server.Reject(catalog.ErrRequestTimeOut,
			"stream closed because the client stopped reading for %.0f s: retry, and read the response without pausing",
			StallTimeout.Seconds())
	}
}
