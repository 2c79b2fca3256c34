package zookeeper

import (
	"bufio"
	"container/list"
	"errors"
	"math"
	"math/bits"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
)

const (
	// The publisher encodes a connection's events itself if there are at most maxEagerEvents, and if
	// it has encoded fewer than maxEagerBatch events of the batch. Otherwise, the connection's
	// writer does, so that the work under the view's lock is not events times watchers.
	maxEagerEvents = 16
	maxEagerBatch  = 4096
	// eventWindow is the number of a batch's events that a writer filters in one step.
	eventWindow = 4096
	// maxRetainedEvents limits the memory of the batches that wait for a writer, in bytes. It holds
	// the events of more than one of the largest multi requests.
	maxRetainedEvents = 64 << 20
	// These are the sizes of a batch and a delivery with their references, and of a slice header.
	batchBytes, deliveryBytes, sliceBytes = 160, 192, 24
)

// batch holds the events of one published state that match a watch. Connections share it.
type batch struct {
	events []znode.Event
	// size is the memory that the batch retains. It is complete once the batch is in an eventStore.
	size int64

	// These fields are guarded by eventStore.mu.
	deliveries []*delivery
	unreleased int
	stored     *list.Element
}

// delivery is one connection's part of a batch.
type delivery struct {
	batch *batch
	// lists has an ascending list of indexes into batch.events for each watch that matched. The
	// lists are shared with other connections, and may overlap.
	lists [][]int32
	// count and bytes are upper bounds for the number and the encoded size of the events.
	count, bytes int
	// caller holds the connection's identities at the time of the events.
	caller *znode.Caller
	// conn is nil once the delivery has been released. It is guarded by eventStore.mu.
	conn *conn
}

// next removes the earliest events from the delivery, and appends to out the indexes of those that
// the client may read. An event appears once, even if several watches matched it. The delivery is
// complete when it has no lists left.
func (d *delivery) next(out []int32) []int32 {
	first := int32(math.MaxInt32)
	for _, l := range d.lists {
		first = min(first, l[0])
	}

	var window [eventWindow / 64]uint64
	rest := d.lists[:0]
	for _, l := range d.lists {
		for ; len(l) > 0 && l[0]-first < eventWindow; l = l[1:] {
			window[(l[0]-first)/64] |= 1 << ((l[0] - first) % 64)
		}
		if len(l) > 0 {
			rest = append(rest, l)
		}
	}

	d.lists = rest

	var access *znode.Access
	allowed := true
	for w, word := range window {
		for ; word != 0; word &= word - 1 {
			i := first + int32(64*w+bits.TrailingZeros64(word))
			if a := d.batch.events[i].Access; a != access && a != nil {
				access, allowed = a, a.Allows(znode.PermRead, d.caller)
			}
			if allowed || d.batch.events[i].Access == nil {
				out = append(out, i)
			}
		}
	}
	return out
}

// deliver queues the deliveries of one batch. The caller must hold the view's write lock.
func (s *Server) deliver(deliveries []*delivery) {
	var lazy []*delivery
	var indexes []int32
	eager := 0
	for _, d := range deliveries {
		c := d.conn
		// A client that is behind gets references, so that its events take no memory of their own.
		if d.count > maxEagerEvents || eager > maxEagerBatch || c.out.backlog()+int64(d.bytes) > smallResponse {
			lazy = append(lazy, d)
			continue
		}

		eager += d.count
		for indexes = indexes[:0]; len(d.lists) > 0; {
			indexes = d.next(indexes)
		}

		if len(indexes) > 0 {
			data := make([]byte, 0, d.bytes)
			for _, i := range indexes {
				e := &d.batch.events[i]
				data = appendEvent(data, e.Type, e.Path, e.Zxid)
			}
			c.notify(data, len(indexes))
		}
	}

	if len(lazy) == 0 {
		return
	}

	for _, c := range s.events.retain(lazy) {
		if c.ctx.Err() == nil {
			c.close(errSlowClient)
			s.rejected("events", c, errSlowClient)
			s.cfg.Limits.Memory.ReportExhausted(c.account.name+" unread events", s.events.limit)
		}
	}

	for _, d := range lazy {
		if i := (item{events: d}); !d.conn.out.add(i) {
			s.events.release(i)
		}
	}
}

var errSlowClient = errors.New("the client is not reading its watch events fast enough")

// writeEvents encodes and writes a delivery, and returns the number of frames.
func (c *conn) writeEvents(w *bufio.Writer, d *delivery) (frames int, err error) {
	var indexes []int32
	for len(d.lists) > 0 {
		if err := c.compute(d.count > heavyItems, func() { indexes = d.next(indexes[:0]) }); err != nil {
			return 0, err
		}
		for _, i := range indexes {
			e := &d.batch.events[i]
			if _, err := w.Write(appendEvent(w.AvailableBuffer(), e.Type, e.Path, e.Zxid)); err != nil {
				return 0, err
			}
		}
		frames += len(indexes)
	}
	return frames, nil
}

// eventStore accounts for the batches that outboxes refer to. A batch counts once, however many
// connections wait for it.
type eventStore struct {
	limit int64

	mu      sync.Mutex // guards the fields below
	batches list.List  // holds *batch values, oldest first
	size    int64
}

// retain stores the batch of the deliveries until all of them are released. To stay within the
// limit, it drops the oldest other batches. It returns the connections that still needed them,
// which the caller must close.
func (s *eventStore) retain(deliveries []*delivery) (slow []*conn) {
	b := deliveries[0].batch
	b.size += batchBytes + state.EventSize((&catalog.Event{Znodes: b.events}))
	for _, d := range deliveries {
		b.size += int64(deliveryBytes + sliceBytes*cap(d.lists))
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	for s.batches.Len() > 0 && s.size+b.size > s.limit {
		oldest := s.batches.Front().Value.(*batch) // the list holds this type
		for _, d := range oldest.deliveries {
			if d.conn != nil {
				slow = append(slow, d.conn)
			}
		}
		s.removeLocked(oldest)
	}

	b.deliveries, b.unreleased, b.stored = deliveries, len(deliveries), s.batches.PushBack(b)
	s.size += b.size
	return slow
}

// release records that the events in the items have been sent, or never will be. Releasing an item
// again has no effect.
func (s *eventStore) release(items ...item) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, i := range items {
		if d := i.events; d != nil && d.conn != nil {
			d.conn = nil
			d.caller = nil
			d.batch.unreleased--
			if d.batch.unreleased == 0 && d.batch.stored != nil {
				s.removeLocked(d.batch)
			}
		}
	}
}

func (s *eventStore) removeLocked(b *batch) {
	s.batches.Remove(b.stored)
	s.size = s.size - b.size
	b.stored = nil
}
