package server

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/tap"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/admission"
	"github.com/stavedb/stave/watch"
)

// call is one gRPC or HTTP call, with the permission that was granted to it.
type call struct {
	caller
	method string
	// request is the original request of an HTTP call.
	request *http.Request
	// operators says that only operators may make the call, whatever its message.
	operators bool
	permitted atomic.Pointer[permission]
	// writing is true while a write of a stream is executed and not answered.
	writing atomic.Bool

	server *Server
	// memory is the call's part of the budget. building is the part that build has charged.
	memory   *admission.Reservation
	building int64
	// anonymous is set if memory belongs to the budget of the connection instead of a principal.
	anonymous bool
	// started is set when the call has had an effect or has sent a message.
	started bool

	// The fields below are for gRPC calls.
	info grpc.MethodInfo
	conn *meteredConn
	// holders counts the open stream and the running handler. The last one releases memory.
	holders atomic.Int32
	in      inbound
	out     outbound
	cut     chan error // holds at most one reason why this node ends the call, see end
	// receives and sends are the waits for a message from the caller, and for the caller to read one.
	receives, sends waits
	// pinned is set while a stream sends from one state.
	pinned atomic.Pointer[pin]
	// sub is set while the call is a watch or a feed.
	sub atomic.Pointer[watch.Subscription]
}

type callKey struct{}

// callOf returns the call of a context, or nil.
func callOf(ctx context.Context) *call {
	c, _ := ctx.Value(callKey{}).(*call)
	return c
}

func (c *call) unary() bool { return !c.info.IsClientStream && !c.info.IsServerStream }

// hold keeps the call's memory charged until release. It returns false if the stream is already closed.
func (c *call) hold() bool {
	for n := c.holders.Load(); n > 0; n = c.holders.Load() {
		if c.holders.CompareAndSwap(n, n+1) {
			return true
		}
	}
	return false
}

func (c *call) release() {
	if c.holders.Add(-1) == 0 {
		c.memory.Release()
	}
}

// end ends a stream with an error for its caller. It returns false if the stream was ended before.
func (c *call) end(why error) bool {
	select {
	case c.cut <- why:
		return true
	default:
		return false
	}
}

// pollEvery is how often the server checks the calls in flight. The length of a wait is counted in
// polls, not by a clock: the time in which this process was suspended must not count against a peer.
const pollEvery = 500 * time.Millisecond

// waits tracks how long a call waits for its peer. There is one wait at a time.
type waits struct {
	// count is incremented when a wait begins and when it ends: it is odd during a wait.
	count atomic.Uint64
	// seen is the value of count at the last poll. polls counts the polls in a row that found the
	// same wait.
	seen  uint64
	polls int
}

// poll returns how long the current wait has lasted. Only pollCalls calls it.
func (w *waits) poll() time.Duration {
	now := w.count.Load()
	if now != w.seen || now%2 == 0 {
		w.seen, w.polls = now, 0
	} else {
		w.polls++
	}
	return time.Duration(w.polls) * pollEvery
}

// calls are the open streams.
type calls struct {
	mu  sync.Mutex
	set map[*call]struct{} // guarded by mu
}

func (l *calls) add(c *call) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.set[c] = struct{}{}
}

func (l *calls) remove(c *call) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.set, c)
}

func (l *calls) all() []*call {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Collect(maps.Keys(l.set))
}

// tap admits a gRPC call when its headers arrive. It runs on the connection's reading goroutine, and must
// not block.
func (s *Server) tap(ctx context.Context, info *tap.Info) (context.Context, error) {
	method, own := s.methods[info.FullMethodName]
	c := &call{method: info.FullMethodName, info: method, cut: make(chan error, 1), in: inbound{complete: make(chan struct{})}}
	c.caller, c.conn = s.callerOf(ctx, info.Header)
	if s.hosted[c.method] {
		return s.tapHosted(ctx, c)
	}
	size, priority := int64(streamBytes), admission.Normal
	switch {
	case c.unary():
		size = callBytes
	case c.method == pb.Watch_Watch_FullMethodName, c.method == healthpb.Health_Watch_FullMethodName:
		priority = admission.Low
	}
	if err := s.admit(c, c.conn.socket, c.conn.anonymous, size+headerSize(info.Header), priority); err != nil {
		err = s.status(err)
		if own { // the caller chooses the names of unknown methods
			s.metrics.count(c.method, err)
		}
		return ctx, err
	}
	c.conn.open(c)
	return context.WithValue(ctx, callKey{}, c), nil
}

// tapHosted admits a call to a service of the host program.
func (s *Server) tapHosted(ctx context.Context, c *call) (context.Context, error) {
	p, ok := s.principal(&c.caller)
	if !ok {
		_, err := s.rights(s.node.State(), &c.caller)
		return ctx, s.status(cmp.Or(err, errUndetermined))
	}
	if err := s.admitConnection(c.conn.socket, p); err != nil {
		return ctx, s.status(err)
	}
	if s.hostedCalls.Add(1); s.draining.Load() {
		s.hostedCalls.Add(-1)
		return ctx, s.status(closingError())
	}
	context.AfterFunc(ctx, func() { s.hostedCalls.Add(-1) })
	return context.WithValue(ctx, callKey{}, c), nil
}

// Principal returns the name of the caller of a gRPC call, or "" without TLS.
func Principal(ctx context.Context) string {
	if c := callOf(ctx); c != nil {
		return c.name
	}
	return ""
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
	// stallAfter is how long a send may wait for the peer to read, before the server ends the stream
	// or the HTTP connection. The peer's machine may still work: a program that forgot a stream
	// answers the pings of gRPC. A peer counts as reading when it has taken a whole message, or a
	// quarter of its window if that is more: usually 16 KiB. A peer that reads that much in time is
	// never cut off, however long the whole takes. After a stream was ended, gRPC keeps the
	// last message or two until the peer reads them or is gone.
	stallAfter = time.Minute
	// slowAfter is how long a watch that is too far behind may wait for its peer.
	slowAfter = time.Second
)

// endCalls runs pollCalls until the server closes.
func (s *Server) endCalls() {
	t := time.NewTicker(pollEvery)
	defer t.Stop()
	for {
		select {
		case <-s.closing.Done():
			return
		case <-t.C:
			s.pollCalls()
		}
	}
}

// pollCalls ends streams whose callers lost their permission or make no progress.
func (s *Server) pollCalls() {
	calls := s.calls.all()
	s.limitPinned(calls)
	for _, c := range calls {
		received, sent := c.receives.poll(), c.sends.poll()
		if err := s.stillPermitted(c); err != nil {
			c.end(err)
		} else if err := c.unread(sent); err != nil && c.end(err) {
			s.metrics.cut.Inc()
		} else if received >= stallAfter && c.method == pb.Cluster_SnapshotRestore_FullMethodName {
			c.end(refuse(catalog.ErrRequestTimeOut, "the snapshot did not move on for %.0f s", stallAfter.Seconds()))
		}
	}
}

// unread returns why a call must end whose peer has read nothing for the time waited; nil if it may
// continue.
func (c *call) unread(waited time.Duration) error {
	sub := c.sub.Load()
	if sub != nil && waited >= slowAfter && sub.Err() != nil {
		return sub.Err()
	}
	switch {
	case waited < stallAfter:
		return nil
	case sub != nil:
		return refuse(catalog.ErrBusy, "next to nothing of this stream was read for %.0f s: read on from the last revision that you got", stallAfter.Seconds())
	default:
		return refuse(catalog.ErrRequestTimeOut, "next to nothing of the answer was read for %.0f s: call again, and read without such a pause", stallAfter.Seconds())
	}
}
