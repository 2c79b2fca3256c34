package routing

import (
	"context"
	"hash/maphash"
	"math/bits"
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
	queues map[uint64][]*Turn // active turns by key, oldest first
	// alone is the only active turn, if there has been no other since it entered. It is not in the
	// queues, because a single writer would spend most of its time on maintaining them.
	alone *Turn
}

// keySeed seeds the hashes that represent keys in a KeyOrder. A hash is never 0. If two keys have the
// same hash, their turns merely wait for each other.
var keySeed = maphash.MakeSeed()

// hashKey combines the hash of a partition name with a key.
func hashKey(partition uint64, key []byte) uint64 {
	// The rotation keeps a name and an equal key from canceling each other out.
	return (bits.RotateLeft64(partition, 1) ^ maphash.Bytes(keySeed, key)) | 1
}

// Turn is the position of a row, or of a batch of rows, in the per-key queues. It is not safe for
// concurrent use.
type Turn struct {
	order *KeyOrder
	keys  []uint64 // protected by KeyOrder.mu
	// blockedQueues counts the queues in which an older turn is ahead of this turn. Protected by
	// KeyOrder.mu.
	blockedQueues int
	ready         chan struct{} // closed when blockedQueues reaches 0; nil if it started at 0
	// first is the queue of all keys that had none. They can share it, because appending copies it,
	// and a queue of one turn is deleted rather than changed.
	first [1]*Turn
}

// Enter appends a new turn to the queue of each key. It does not block.
func (o *KeyOrder) Enter(keys ...string) *Turn {
	hashes := make([]uint64, len(keys))
	for i, key := range keys {
		hashes[i] = maphash.String(keySeed, key) | 1
	}

	t := &Turn{}
	o.EnterHashes(t, hashes)
	return t
}

// EnterHashes is like Enter, but initializes a zero Turn of the caller. It takes ownership of keys.
//
// Unstable: only Stave's own packages may use this method.
func (o *KeyOrder) EnterHashes(t *Turn, keys []uint64) {
	t.order = o
	t.keys = keys
	o.mu.Lock()
	defer o.mu.Unlock()

	if o.alone == nil && len(o.queues) == 0 {
		o.alone = t
		return
	}
	if o.alone != nil {
		o.enqueue(o.alone)
		o.alone = nil
	}

	o.enqueue(t)
	if t.blockedQueues > 0 {
		t.ready = make(chan struct{})
	}
}

// enqueue appends a turn to the queues of its keys, and removes its duplicate keys.
func (o *KeyOrder) enqueue(t *Turn) {
	if o.queues == nil {
		o.queues = map[uint64][]*Turn{}
	}

	t.first[0] = t
	distinct := t.keys[:0]
	for _, k := range t.keys {
		switch q := o.queues[k]; {
		case len(q) == 0:
			o.queues[k] = t.first[:]
		case q[len(q)-1] == t:
			continue
		default:
			t.blockedQueues++
			o.queues[k] = append(q, t)
		}
		distinct = append(distinct, k)
	}
	t.keys = distinct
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

	keys := t.keys
	t.keys = nil
	if o.alone == t {
		o.alone = nil
		return
	}

	for _, k := range keys {
		q := o.queues[k]
		if len(q) == 1 {
			delete(o.queues, k)
			continue
		}

		i := slices.Index(q, t)
		q = slices.Delete(q, i, i+1)
		o.queues[k] = q
		if i > 0 {
			continue // this turn was abandoned while waiting, so later turns must still wait for the older turns
		}

		q[0].blockedQueues--
		if q[0].blockedQueues == 0 {
			close(q[0].ready)
		}
	}
}
