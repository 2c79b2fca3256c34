package client

import (
	linked "container/list"
	"context"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/protocol/wire"
)

const (
	// congestedAfter is how long a cancellation may take before the send window shrinks.
	congestedAfter = 250 * time.Millisecond
	// writeOverhead is added to the size of each write, so that the window also limits their number.
	writeOverhead = 1 << 10
	// readCost stands in for the size of a read, which is not known in advance.
	readCost = 4 << 10
)

// The limits of the send window, in bytes.
var (
	minSendWindow = knob.New("client.minSendWindow", 16<<10, 1)
	maxSendWindow = knob.New("client.maxSendWindow", math.MaxInt32/2, 64<<10)
)

// sendWindow limits the total size of the calls that are in flight or being canceled. A deadline cannot
// recall a call from the network's buffers, where it delays every later call, including renewals. So
// under overload, calls wait here, where abandoning them costs nothing.
//
// A cancellation overtakes the queues in the nodes, so its duration measures the backlog that cannot be
// dropped. A slow one halves the window, and any other response lets it grow as in TCP's slow start.
type sendWindow struct {
	mu       sync.Mutex
	limit    int
	used     int // may exceed the limit by one call
	shrunkAt time.Time
	// roundTrip is the least time.Duration that a call needs. Reading it does not require mu.
	roundTrip atomic.Int64
	// waiters holds *windowWaiter values, by descending deadline. In arrival order, each call would be
	// sent just before it times out, and the window would never grow again.
	waiters linked.List
}

type windowWaiter struct {
	size     int
	deadline time.Time
	admitted chan struct{}
}

var errCongested = &catalog.Error{
	Code:    catalog.ErrUnavailable,
	Message: "the client is delaying calls because earlier ones timed out; reduce the load",
}

// acquire waits for room for a call. It returns false if ctx is done or the closed channel is closed first.
func (w *sendWindow) acquire(ctx context.Context, size int, closed <-chan struct{}) bool {
	queued := w.admitOrQueue(ctx, size)
	if queued == nil {
		return true
	}
	return w.await(ctx, queued, closed)
}

// await continues acquire for a call that admitOrQueue has queued.
func (w *sendWindow) await(ctx context.Context, queued *linked.Element, closed <-chan struct{}) bool {
	admitted := queued.Value.(*windowWaiter).admitted
	select {
	case <-admitted:
	case <-ctx.Done():
	case <-closed:
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	select {
	case <-admitted:
		return true
	default:
		w.waiters.Remove(queued)
		return false
	}
}

// admitOrQueue returns nil if the call has room, and otherwise its element of waiters.
func (w *sendWindow) admitOrQueue(ctx context.Context, size int) *linked.Element {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.used >= w.limit && time.Since(w.shrunkAt) > slowPeriod {
		w.limit = maxSendWindow.Get()
		w.admitWaiters()
	}
	if w.used < w.limit {
		w.used += size
		return nil
	}

	deadline, _ := ctx.Deadline() // every call has one
	waiter := &windowWaiter{size: size, deadline: deadline, admitted: make(chan struct{})}
	for e := w.waiters.Front(); e != nil; e = e.Next() {
		if e.Value.(*windowWaiter).deadline.Before(deadline) {
			return w.waiters.InsertBefore(waiter, e)
		}
	}
	return w.waiters.PushBack(waiter)
}

// release returns the room of a call that is no longer in the network.
func (w *sendWindow) release(size int) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.used > w.limit/2 { // a window that is mostly unused has not shown that it is too small
		w.limit = min(w.limit+size, maxSendWindow.Get())
	}
	w.used -= size
	w.admitWaiters()
}

// startCancellation replaces release for an abandoned call. The caller must call the result once, when the
// cancellation has returned. The window shrinks before that, because the backlog keeps growing meanwhile.
func (w *sendWindow) startCancellation(size int) (finish func()) {
	late := time.AfterFunc(congestedAfter, w.shrink)
	return func() {
		if inTime := late.Stop(); inTime {
			w.release(size)
			return
		}

		w.mu.Lock()
		defer w.mu.Unlock()
		w.used -= size
		w.admitWaiters()
	}
}

func (w *sendWindow) shrink() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.limit = max(min(w.limit, w.used)/2, minSendWindow.Get())
	w.shrunkAt = time.Now()
}

func (w *sendWindow) minRoundTrip() time.Duration { return time.Duration(w.roundTrip.Load()) }

// setMinRoundTrip sets the least time that a call needs.
func (w *sendWindow) setMinRoundTrip(d time.Duration) {
	if d == w.minRoundTrip() {
		return
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.roundTrip.Store(int64(d))
	w.admitWaiters()
}

// inherit adopts the limit of another window if it is lower.
func (w *sendWindow) inherit(from *sendWindow) {
	from.mu.Lock()
	limit := from.limit
	shrunkAt := from.shrunkAt
	from.mu.Unlock()

	w.mu.Lock()
	defer w.mu.Unlock()
	if limit < w.limit {
		w.limit = limit
		w.shrunkAt = shrunkAt
	}
}

// admitWaiters admits the calls that fit and can still complete. Any other call would hold its room until it has been
// canceled, and so delay the next one past its own chance. An idle cluster could then never complete a call again.
func (w *sendWindow) admitWaiters() {
	for w.used < w.limit && w.waiters.Len() > 0 {
		waiter := w.waiters.Front().Value.(*windowWaiter)
		if time.Until(waiter.deadline) <= w.minRoundTrip() {
			return // the others have even less time
		}

		w.waiters.Remove(w.waiters.Front())
		w.used += waiter.size
		close(waiter.admitted)
	}
}

// unaryCost returns the room that a call with its own RPC needs in link.window, or 0 if it is exempt.
// Renewals must never wait, at-least reads may wait for long, and Client.window covers registered writes.
func (c *call) unaryCost(req any) int {
	switch req := req.(type) {
	case *pb.StatusRequest:
		return 0
	case wire.Request:
		if !c.kind.needsTicket() {
			return proto.Size(req) + writeOverhead
		}
	case wire.Read:
		if isLinearizable(req) || isStale(req) {
			return readCost
		}
	}
	return 0
}

// runRPC runs an attempt that has its own RPC, within the link's window. The monitor may interrupt it.
func (c *call) runRPC(ctx context.Context, l *link, req any, rpc func(context.Context) error) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	if cost := c.unaryCost(req); cost > 0 {
		if err := c.enterLink(ctx, l, cost); err != nil {
			return err
		}
		defer func() { c.leaveLink(ctx, l, cost, err) }()
	}

	l.traffic.allowMove(c, cancelAttempt(cancel))
	return rpc(ctx)
}

// enterLink waits until a link's window has room for an attempt. After it has succeeded, the caller must
// call leaveLink.
func (c *call) enterLink(ctx context.Context, l *link, cost int) error {
	queued := l.window.admitOrQueue(ctx, cost)
	if queued == nil {
		return nil
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	l.traffic.allowMove(c, cancelAttempt(cancel))
	if admitted := l.window.await(ctx, queued, l.raw.closed); !admitted {
		return &streamError{err: errCongested}
	}
	return nil
}

// leaveLink returns the room of an attempt that ended with err.
func (c *call) leaveLink(ctx context.Context, l *link, cost int, err error) {
	gaveUp := err != nil && isExpired(ctx)
	if !gaveUp && !errors.Is(err, errStreamReset) {
		l.window.release(cost)
		return
	}

	// gRPC queues a cancellation behind earlier data, on both sides. Only a later round trip shows that
	// the link is rid of the attempt.
	c.client.spawn(func(context.Context) {
		finish := l.window.startCancellation(cost)
		defer finish()
		_, _ = l.roundTrips.do(struct{}{}) // any response will do
	})
}

// addWindow prepares a link for enterLink and leaveLink.
func (p *pool) addWindow(l *link) {
	l.window.limit = maxSendWindow.Get()
	l.roundTrips = newCoalescer(math.MaxInt, func([]struct{}) (*pb.StatusResponse, error) { return l.status(p.ctx) })
}
