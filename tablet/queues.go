package tablet

import (
	"maps"
	"slices"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/routing"
)

// workQueues has the buckets whose state may call for a command. Each queue has its own goroutine per registration, so
// that one kind of work cannot delay another.
type workQueues struct {
	cfg *Config

	pending        *bucketSet // for the maintenance that must continue while the disk hangs
	pendingReports *bucketSet // for the logs of buckets without a leader
	pendingSeals   *bucketSet // for the ends of sealed buckets
	pendingCopies  *bucketSet // for the progress of reshards
}

func newWorkQueues(cfg *Config) *workQueues {
	return &workQueues{
		cfg: cfg, pending: newBucketSet(), pendingReports: newBucketSet(), pendingSeals: newBucketSet(),
		pendingCopies: newBucketSet(),
	}
}

// maybeQueue queues a bucket for maintenance if its state or role may call for a command. The caller must hold
// bucketTable.mu.
func (q *workQueues) maybeQueue(b *bucket) {
	if !b.assigned {
		return
	}

	state := &b.latest.State
	leads := state.Leader == q.cfg.ID
	if leads && (state.Yield || q.cfg.Logs != nil) { // a follower only reports damage, for which its log queues it
		q.pending.addUrgent(b.id)
	}

	switch {
	case leads && b.latest.Successor.Set:
		q.pendingCopies.addUrgent(b.id)
	case leads && b.latest.Seal != 0:
		q.pendingSeals.addUrgent(b.id)
	}

	if q.mustReportLog(state) {
		q.pendingReports.addUrgent(b.id)
	}
}

// mustReportLog reports whether the cluster or an operator may need this server's log to elect a leader.
func (q *workQueues) mustReportLog(state *catalog.BucketState) bool {
	if state.Leader != catalog.NoServer {
		return false
	}

	clusterNeedsLog := len(state.Suspect) > 0
	operatorMayNeedLog := state.Ready && q.cfg.Logs != nil
	reported := slices.ContainsFunc(state.Logs, func(l catalog.LogEnd) bool { return l.Server == q.cfg.ID })
	return (clusterNeedsLog || operatorMayNeedLog) && !reported
}

// bucketSet collects the buckets that one goroutine has to examine. Its lock is acquired after all others.
type bucketSet struct {
	wake             chan struct{} // has a capacity of one
	mu               sync.Mutex
	urgent, periodic map[routing.TableBucket]bool
}

func newBucketSet() *bucketSet {
	return &bucketSet{
		wake: make(chan struct{}, 1), urgent: map[routing.TableBucket]bool{}, periodic: map[routing.TableBucket]bool{},
	}
}

// add queues a bucket for the next periodic round.
func (set *bucketSet) add(id routing.TableBucket) {
	set.mu.Lock()
	defer set.mu.Unlock()
	set.periodic[id] = true
}

// addUrgent queues a bucket, and wakes the goroutine.
func (set *bucketSet) addUrgent(id routing.TableBucket) {
	set.mu.Lock()
	defer set.mu.Unlock()
	set.urgent[id] = true
	platform.Notify(set.wake)
}

// take removes and returns the urgent buckets, and in a periodic round all others too.
func (set *bucketSet) take(isPeriodic bool) map[routing.TableBucket]bool {
	set.mu.Lock()
	defer set.mu.Unlock()

	ids := set.urgent
	set.urgent = map[routing.TableBucket]bool{}
	if isPeriodic {
		maps.Copy(ids, set.periodic)
		set.periodic = map[routing.TableBucket]bool{}
	}
	return ids
}
