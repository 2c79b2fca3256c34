package connection

import (
	linked "container/list"
	"context"
	"sync"

	"golang.org/x/sync/semaphore"

	"github.com/stavedb/stave/internal/base/http2frame"
)

// outboxBytes is half a second on the narrowest supported link.
const outboxBytes = 64 << 10

// outbox limits the unary requests that gRPC has accepted, but not yet written to a connection. gRPC writes the first
// frame of each in turn, even if its caller has given up, so a renewal would wait for all of them. The later frames of
// a request alternate with other streams, and do not count. An outbox is safe for concurrent use.
type outbox struct {
	room *semaphore.Weighted

	mu sync.Mutex
	// unwritten holds an *int for each request, in order: the bytes for which it still has room.
	unwritten linked.List
}

func newOutbox() *outbox { return &outbox{room: semaphore.NewWeighted(outboxBytes)} }

// enter waits until a request may be passed to gRPC. Unless it fails, the caller must call leave when the attempt ends.
func (o *outbox) enter(ctx context.Context, requestBytes int) (leave func(), err error) {
	left := min(requestBytes, http2frame.MaxPayload)
	if err := o.room.Acquire(ctx, int64(left)); err != nil {
		return nil, err
	}

	o.mu.Lock()
	defer o.mu.Unlock()
	request := o.unwritten.PushBack(&left)
	return func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.release(request, left)
	}, nil
}

// recordWrite records that the connection has taken the given number of bytes.
func (o *outbox) recordWrite(written int) {
	o.mu.Lock()
	defer o.mu.Unlock()

	for written > 0 && o.unwritten.Len() > 0 {
		written -= o.release(o.unwritten.Front(), written)
	}
}

// release returns at most the given part of a request's room, and reports how much that was. The caller must hold mu.
func (o *outbox) release(request *linked.Element, atMost int) int {
	left := request.Value.(*int)
	released := min(*left, atMost)
	o.room.Release(int64(released))

	*left -= released
	if *left == 0 {
		o.unwritten.Remove(request)
	}
	return released
}
