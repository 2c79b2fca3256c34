package tablet

import (
	"context"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/routing"
)

// bucketTable has the facts that Check must see together: the lease, and the buckets that the feed has assigned, with
// their roles and deletions. A change of any of them gives each affected bucket its role in the same step.
//
// It never calls the storage or the cluster, so those cannot delay Check. It only records which Store calls
// and deletions are due, and other components make them.
type bucketTable struct {
	core      *core
	cfg       *Config
	replicas  *replicaSet
	queues    *workQueues
	resharder *resharder

	// startStoreCalls starts a goroutine that calls firstStoreCall.
	startStoreCalls func()
	// startDeletion starts one that waits for the channels, and then calls continueDeletion.
	startDeletion func(id Deletion, idle []chan struct{})
	// ready is closed when the first lease becomes valid.
	ready     chan struct{}
	readyOnce sync.Once

	// mu protects the following fields, and what they point to. It is acquired before all other locks.
	mu sync.RWMutex
	// reg is nil between registrations.
	reg *registration
	// active is set while the store is allowed to lead and follow buckets. A timer clears it shortly after the lease
	// deadline. Because of that delay, Check must also compare the current time with the deadline.
	active    bool
	phase     serverPhase
	buckets   bucketMap[bucket]
	deletions deletionSet
	// awaitingRole lists the buckets that wait for a goroutine to change their role. Unless it is empty, exactly one
	// goroutine is about to take the first.
	awaitingRole []*bucket
	yields       yieldQueue
}

func newBucketTable(c *core, replicas *replicaSet, queues *workQueues, rs *resharder) *bucketTable {
	return &bucketTable{
		core: c, cfg: &c.cfg, replicas: replicas, queues: queues, resharder: rs,
		ready: make(chan struct{}), buckets: bucketMap[bucket]{}, deletions: deletionSet{},
	}
}

// serverPhase is how far a server has shut down. It never goes back.
type serverPhase uint8

const (
	running serverPhase = iota
	leaving             // it is being drained, and stops each replica that has left its ISR
	closing             // it has stopped serving, and never becomes active again
)

// lookup returns a copy of an assigned bucket.
func (t *bucketTable) lookup(id routing.TableBucket) (bucket, bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()

	b := t.buckets.get(id)
	if b == nil || !b.assigned {
		return bucket{}, false
	}
	return *b, true
}

// all yields every bucket, including those that are still being stopped. It holds the lock for reading, so the loop must
// not change or keep a bucket, call the table, or block.
func (t *bucketTable) all(yield func(*bucket) bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	t.buckets.all()(yield)
}

// replicaOf returns the replica of a bucket that need not be assigned, and creates it if necessary.
func (t *bucketTable) replicaOf(id routing.TableBucket) *replica {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.replicas.ensure(id, t.deletions.cover(id))
}

// describeForRound appends a bucket to those of a round of maintenance, if it is assigned.
func (t *bucketTable) describeForRound(
	list []maintainedBucket, reg *registration, id routing.TableBucket,
) ([]maintainedBucket, error) {
	t.mu.RLock()
	defer t.mu.RUnlock()

	if t.reg != reg {
		return nil, ErrLeaseExpired
	}
	b := t.buckets.get(id)
	if b == nil || !b.assigned {
		return list, nil
	}

	isStopped := b.hasStopped(t.cfg.TTL) && !t.deletions.cover(id)
	return append(list, maintainedBucket{
		Activation: b.latest, replica: b.replica, outgoing: b.outgoing, stopped: isStopped,
	}), nil
}

// apply atomically makes a feed update visible to Check, and schedules the Store calls that the
// update requires.
func (t *bucketTable) apply(reg *registration, step *feed.Step) error {
	update := step.GuardUpdate(t.cfg.ID)
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.reg != reg {
		return context.Canceled
	}
	if err := reg.guard.Apply(update); err != nil {
		// The guard may now disagree with the buckets. Serve nothing until a snapshot is accepted.
		t.forgetAssignments()
		return err
	}

	t.assign(step)
	reg.revision = step.Revision
	reg.lastFeed = time.Now()
	reg.confirm(t.cfg.TTL)
	return nil
}

// assign applies one feed update to the buckets and deletions. The caller must hold t.mu.
func (t *bucketTable) assign(step *feed.Step) {
	if step.Snapshot {
		for b := range t.buckets.all() {
			b.assigned = false
		}
		t.deletions.withdrawAllBut(step.Deletions)
	}

	for _, a := range step.Activations {
		id := feed.TableBucket(a.Bucket)
		if _, ok := t.reg.guard.Replica(id); !ok {
			continue // the bucket has already been dropped
		}

		b := t.buckets.get(id)
		if b == nil {
			b = &bucket{id: id}
			t.buckets.put(id, b)
		}

		if a.Creation != b.latest.Creation {
			b.keys = nil // the ID may name another table now
		}
		startsToYield := a.State.Yield && a.State.Leader == t.cfg.ID && !b.latest.State.Yield
		b.isYieldPostponed = startsToYield && t.yields.postpone(b)
		if b.isYieldPostponed {
			a.State.Yield = false
		}
		b.latest = a
		b.assigned = true

		for _, key := range deletionsCovering(id) {
			if d := t.deletions[key]; d != nil {
				d.withdraw()
				d.blocksBucket = t.cfg.Logs == nil
			}
		}

		t.reconcile(b)
		t.queues.maybeQueue(b)
	}

	for _, ref := range step.Removed {
		if b := t.buckets.get(feed.TableBucket(ref)); b != nil {
			b.assigned = false
			t.reconcile(b)
		}
	}

	for _, table := range step.KeptTables {
		for _, b := range t.buckets.coveredBy(Deletion{Table: table}) {
			if !b.isKept() {
				b.latest.Lifecycle = feed.Lifecycle{Kept: feed.KeptTable}
				t.reconcile(b)
			}
		}
	}

	for _, d := range step.Drops {
		for _, b := range t.buckets.coveredBy(Deletion{Table: d.Table, Partition: d.Partition}) {
			b.assigned = false
			t.reconcile(b)
		}
	}

	if step.Snapshot {
		t.reconcileAll()
	}
	t.startDeletions(step.Deletions)
}

// forgetAssignments stops all buckets and cancels all deletions. They resume when the feed delivers
// its next snapshot. The caller must hold t.mu.
func (t *bucketTable) forgetAssignments() {
	t.deletions.withdrawAllBut(nil)
	for b := range t.buckets.all() {
		b.assigned = false
		t.reconcile(b)
	}
}
