package server

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/tap"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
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

	// The fields below are for gRPC calls, and for HTTP calls until their body has arrived. cancel ends
	// ctx, or the wait for the body; the caller then gets only a status.
	ctx    context.Context //nolint:containedctx // the context of the call itself
	cancel context.CancelFunc
	cut    chan error // holds at most one reason why this node ends the stream, see end
	// receives and sends are the waits for a message from the caller, and for the caller to read one.
	receives, sends waits
	// sub is set while the call is a watch or a feed.
	sub atomic.Pointer[watch.Subscription]
}

type callKey struct{}

// callOf returns the call of a context, or nil.
func callOf(ctx context.Context) *call {
	c, _ := ctx.Value(callKey{}).(*call)
	return c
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

// end ends the wait that the last poll found. It returns false if that wait is over.
func (w *waits) end() bool { return w.count.CompareAndSwap(w.seen, w.seen+1) }

// calls are the calls in flight: unary and HTTP calls until their message has arrived, streams until
// they end.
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

// admit examines the headers of a call before its message is read. Up to 4 MiB of the message may
// have arrived before, and gRPC limits neither the sum over all calls nor the time.
func (s *Server) admit(ctx context.Context, info *tap.Info) (context.Context, error) {
	c := &call{caller: callerOf(ctx), method: info.FullMethodName, cut: make(chan error, 1)}
	if err := s.admitUnproven(ctx, &c.caller); err != nil {
		return ctx, err
	}
	c.ctx, c.cancel = context.WithCancel(context.WithValue(ctx, callKey{}, c))
	c.receives.count.Store(1) // until an interceptor takes over
	s.calls.add(c)
	return c.ctx, nil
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
	// incomingWithin is how long a message may take to arrive if the node is short of memory.
	incomingWithin = time.Second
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
			s.pollCalls(s.node.ShortOfMemory())
		}
	}
}

// pollCalls ends calls whose callers lost their permission or do not read. If the node is short of
// memory, it also ends calls whose message has not arrived after incomingWithin. That includes idle
// streams; their callers open new ones.
func (s *Server) pollCalls(short bool) {
	incomplete := 0
	for _, c := range s.calls.all() {
		if c.ctx.Err() != nil {
			s.calls.remove(c) // the call may have ended without a message
			continue
		}
		received, sent := c.receives.poll(), c.sends.poll()
		if err := s.stillPermitted(c); err != nil {
			c.end(err)
		} else if err := c.unread(sent); err != nil && c.end(err) {
			s.metrics.cut.Inc()
		} else if received >= stallAfter && c.method == pb.Cluster_SnapshotRestore_FullMethodName {
			c.end(refuse(catalog.ErrRequestTimeOut, "the snapshot did not move on for %.0f s", stallAfter.Seconds()))
		} else if short && received >= incomingWithin && c.receives.end() {
			incomplete++
			s.metrics.refused("incomplete_messages")()
			c.cancel()
		}
	}
	if incomplete > 0 {
		s.cfg.Logger.Warn("short of memory, ended calls whose messages do not come", "calls", incomplete)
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
