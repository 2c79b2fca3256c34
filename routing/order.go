package routing

import (
	"context"
	"slices"
	"sync"
)

// KeyOrder preserves the order of rows with the same key across retries. A rejected row is rerouted
// and resent, and would overwrite any newer row for its key that was stored in the meantime. To
// prevent this, a writer calls Enter before routing each row, in the order in which the rows must
// be stored. It calls Leave on the returned Turn once the row is stored or abandoned:
//
//	turn := order.Enter(key)
//	defer turn.Leave()
//	if err := turn.Wait(ctx); err != nil {
//		return err
//	}
//	// Route and send the row. If it is rejected, reroute and resend it.
//
// A request that is abandoned before its response arrives may still be executed after Leave is
// called. Only the server can order such a request.
//
// A key should be an unambiguous encoding of the partition name and the row's primary key. Turns
// for different keys do not block each other. The zero value is ready to use, and KeyOrder is safe
// for concurrent use.
type KeyOrder struct {
	mu     sync.Mutex
	queues map[string][]*Turn // active turns by key, oldest first
}

// Turn is the position of a row, or of a batch of rows, in the per-key queues. It is not safe for
// concurrent use.
type Turn struct {
	order *KeyOrder
	keys  []string
	// blockedQueues counts the queues in which an older turn is ahead of this turn. Protected by
	// KeyOrder.mu.
	blockedQueues int
	ready         chan struct{} // closed when blockedQueues reaches 0; nil if it started at 0
	// These arrays back keys and the queue of the first key, so that one row needs one allocation.
	oneKey  [1]string
	oneTurn [1]*Turn
}

// Enter appends a new turn to the queue of each key. It does not block.
func (o *KeyOrder) Enter(keys ...string) *Turn {
	t := &Turn{order: o}
	t.keys = t.oneKey[:0]
	o.mu.Lock()
	defer o.mu.Unlock()

	if o.queues == nil {
		o.queues = map[string][]*Turn{}
	}

	for _, k := range keys {
		q := o.queues[k]
		if n := len(q); n > 0 {
			if q[n-1] == t {
				continue // duplicate key
			}
			t.blockedQueues++
		} else if len(t.keys) == 0 {
			q = t.oneTurn[:0]
		}
		o.queues[k] = append(q, t)
		t.keys = append(t.keys, k)
	}

	if t.blockedQueues > 0 {
		t.ready = make(chan struct{})
	}
	return t
}

// Wait blocks until Leave has been called on all older turns for the same keys. If ctx is done
// first, Wait returns context.Cause(ctx). The caller must call Leave in either case.
func (t *Turn) Wait(ctx context.Context) error {
	if t.ready == nil {
		return nil
	}

	select {
	case <-t.ready:
		return nil
	default:
	}

	select {
	case <-t.ready:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Leave releases the turn so that the next turn for each key can proceed. It is idempotent.
func (t *Turn) Leave() {
	o := t.order
	o.mu.Lock()
	defer o.mu.Unlock()

	for _, k := range t.keys {
		q := o.queues[k]
		i := slices.Index(q, t)
		q = slices.Delete(q, i, i+1)
		if len(q) == 0 {
			delete(o.queues, k)
			continue
		}

		o.queues[k] = q
		if i > 0 {
			continue // this turn was abandoned while waiting, so later turns must still wait for the older turns
		}

		q[0].blockedQueues--
		if q[0].blockedQueues == 0 {
			close(q[0].ready)
		}
	}
	t.keys = nil
}
