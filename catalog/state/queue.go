package state

import (
	"encoding/binary"
	"iter"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// QueueOf returns the queue of a lock or an election that a key belongs to. Such a key has the form
// KIND/NAME/ENTRY, and its queue is the prefix "KIND/NAME/"; see docs/reference/locks.md.
func QueueOf(key string) (queue string, ok bool) {
	rest, ok := strings.CutPrefix(key, "lock/")
	if !ok {
		rest, ok = strings.CutPrefix(key, "election/")
	}
	if !ok || strings.LastIndexByte(rest, '/') <= 0 {
		return "", false
	}
	return key[:strings.LastIndexByte(key, '/')+1], true
}

// queuePosition returns the key in State.queues that precedes the entries created at a revision. The length
// keeps the entries of a queue apart from those of the queues whose names start with its own.
func queuePosition(queue string, created catalog.Revision) string {
	key := binary.BigEndian.AppendUint32(make([]byte, 0, 12+len(queue)), uint32(len(queue)))
	key = append(key, queue...)
	return string(binary.BigEndian.AppendUint64(key, uint64(created)))
}

// queueKey returns the key of a row in State.queues, or false if the row is not in a queue.
func queueKey(v *catalog.KeyValue) (string, bool) {
	queue, ok := QueueOf(v.Key)
	if !ok {
		return "", false
	}
	return queuePosition(queue, v.CreateRevision) + v.Key[len(queue):], true
}

// queueEntrySize returns the size of a key's entry in State.queues, or 0 if it has none.
func queueEntrySize(key string) int {
	if _, ok := QueueOf(key); !ok {
		return 0
	}
	return 64 + len(key)
}

func isInQueue(v *catalog.KeyValue, queue string) bool {
	own, _ := QueueOf(v.Key)
	return own == queue
}

// QueueEntries returns an iterator over the keys of a queue in order of creation. It starts with those
// that were created at the given revision or later.
func (s *State) QueueEntries(queue string, from catalog.Revision) iter.Seq[*catalog.KeyValue] {
	return func(yield func(*catalog.KeyValue) bool) {
		tree.Ascend(&s.queues, queuePosition(queue, from), func(_ string, v *catalog.KeyValue) bool {
			return isInQueue(v, queue) && yield(v)
		})
	}
}

// QueueHead returns the oldest key of a queue, which holds the lock or has won the election. It returns
// nil if the queue is empty.
func (s *State) QueueHead(queue string) *catalog.KeyValue {
	for v := range s.QueueEntries(queue, 0) {
		return v
	}
	return nil
}

// QueueEntryBefore returns the newest key of a queue that was created before a revision, or nil.
func (s *State) QueueEntryBefore(queue string, rev catalog.Revision) *catalog.KeyValue {
	v, ok := tree.Before(&s.queues, queuePosition(queue, rev))
	if !ok || !isInQueue(v, queue) {
		return nil
	}
	return v
}

// queues checks the index of the queues.
func (c *checker) queues() {
	entries := 0
	for v := range tree.Values(&c.state.kv) {
		key, ok := queueKey(v)
		if !ok {
			continue
		}
		entries++
		if indexed, _ := tree.Get(&c.state.queues, key); indexed != v {
			c.failf("I10: key %q is not indexed in its queue", v.Key)
		}
	}
	if n := tree.Len(&c.state.queues); n != entries {
		c.failf("I10: %d keys are indexed in queues, but %d belong to one", n, entries)
	}
}
