package tablet

import "github.com/stavedb/stave/catalog"

// A drain requests all leaderships of a server much faster than that server can resign them, and a bucket accepts no
// writes from the moment that it yields until its successor leads. So only a few commands' worth of buckets start to
// yield in each round of maintenance. The others keep serving, as if the request had not arrived yet.
// None starts during a round, which may have thousands of other changes to send before the next can resign it.

// maxYieldsPerRound is the number of buckets that start to yield in one round of maintenance.
const maxYieldsPerRound = 4 * catalog.MaxBucketChanges

// yieldQueue has the buckets that wait for their turn to yield. bucketTable.mu protects it.
type yieldQueue struct {
	waiting []*bucket
	started int // in this round
}

// postpone reports whether a bucket must wait before it starts to yield, and queues it if so.
func (q *yieldQueue) postpone(b *bucket) bool {
	if q.started < maxYieldsPerRound {
		q.started++
		return false
	}
	q.waiting = append(q.waiting, b)
	return true
}

// postponeYields makes all buckets wait for startNextYields.
func (t *bucketTable) postponeYields() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.yields.started = maxYieldsPerRound
}

// startNextYields starts another round, once the resignations of the previous one have been sent.
func (t *bucketTable) startNextYields() {
	t.mu.Lock()
	defer t.mu.Unlock()

	q := &t.yields
	q.started = 0
	for len(q.waiting) > 0 && q.started < maxYieldsPerRound {
		b := q.waiting[0]
		q.waiting = q.waiting[1:]
		if !b.assigned || !b.isYieldPostponed {
			continue
		}

		q.started++
		b.isYieldPostponed = false
		b.latest.State.Yield = true
		t.reconcile(b)
		t.queues.maybeQueue(b)
	}
	if len(q.waiting) == 0 {
		q.waiting = nil // release the array
	}
}
