package tablet

import (
	"context"
	"errors"
	"fmt"
	"sort"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// access is a way to use a log. A sync can overlap with a read, and nothing else overlaps.
type access uint8

const (
	readAccess      access = iota // holds replicaLog.reading
	syncAccess                    // holds replicaLog.writing
	exclusiveAccess               // holds writing, and then reading
	writeAccess                   // exclusive access for an operation that is quick on a healthy disk
)

// withLog calls f with access to an online log. The check, which runs with l.mu held, must pass before, during and
// after the wait, so that no caller stays queued behind a hung disk once its bucket has moved on.
func (l *replicaLog) withLog(ctx context.Context, mode access, check, f func() error) error {
	if mode != readAccess {
		if err := l.acquire(ctx, l.writing, check); err != nil {
			return err
		}
		defer func() { <-l.writing }()
	}
	if mode != syncAccess {
		if err := l.acquire(ctx, l.reading, check); err != nil {
			return err
		}
		defer func() { <-l.reading }()
	}
	if _, err := l.admit(check); err != nil {
		return err
	}

	finish := l.server.disk.begin(l.id, mode)
	defer finish()
	return f()
}

// inAnyRole is the check for operations that only need the log to be online.
func inAnyRole() error { return nil }

// checkResponsive is the check for callers that serve other buckets too, and must not wait for a hung one.
func (l *replicaLog) checkResponsive() error {
	if l.server.disk.isHung(l.id) {
		return errOffline
	}
	return nil
}

func (l *replicaLog) acquire(ctx context.Context, semaphore chan struct{}, check func() error) error {
	for ctx.Err() == nil {
		interrupted, err := l.admit(check)
		if err != nil {
			return err
		}
		select {
		case semaphore <- struct{}{}:
			return nil
		case <-interrupted:
		case <-ctx.Done():
		}
	}
	return context.Cause(ctx)
}

// admit runs a check. The channel is closed when the check must be repeated.
func (l *replicaLog) admit(check func() error) (<-chan struct{}, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.phase != online {
		return nil, errOffline
	}
	if l.interrupted == nil {
		l.interrupted = make(chan struct{})
	}
	return l.interrupted, check()
}

// lockExclusive waits for exclusive access, in any phase.
func (l *replicaLog) lockExclusive() (unlock func()) {
	l.writing <- struct{}{}
	l.reading <- struct{}{}
	return func() {
		<-l.reading
		<-l.writing
	}
}

// reload reads the bounds of the log. The caller must have exclusive access.
func (l *replicaLog) reload() (err error) {
	start := catalog.LogOffset(0)
	end := l.log.End()
	epoch := noEpoch
	if t, ok := l.log.(TrimmableLog); ok {
		start = t.Start()
	}
	if end > start {
		epoch, err = l.log.EpochAt(end - 1)
		if err != nil {
			return l.fail("read the end of", err)
		}
	}

	l.update(func() {
		l.start = start
		l.end = end
		l.lastEpoch = epoch
		l.synced = min(l.synced, end)
		if end == 0 {
			l.synced = 0 // there is nothing to lose
		}
		l.committed = min(l.committed, end)
	})
	return nil
}

// read calls a ReadFunc. The caller must have read access.
func (l *replicaLog) read(ctx context.Context, f ReadFunc, from, end catalog.LogOffset) error {
	err := f(l.original, from, end)
	if err == nil || errors.Is(err, ctx.Err()) {
		return err
	}
	return l.failRead(err)
}

// epochAt returns the epoch of a record. The caller must have read access.
func (l *replicaLog) epochAt(offset catalog.LogOffset) (catalog.LeaderEpoch, error) {
	if offset == l.end-1 {
		return l.lastEpoch, nil
	}
	epoch, err := l.log.EpochAt(offset)
	if err != nil {
		return 0, l.failRead(err)
	}
	return epoch, nil
}

// endOfEpoch returns the highest epoch in the log that is not above the given one, and the offset
// at which it ends (KIP-101 and KIP-279). The caller must have read access.
func (l *replicaLog) endOfEpoch(
	limit catalog.LeaderEpoch,
) (epoch catalog.LeaderEpoch, end catalog.LogOffset, err error) {
	epoch = noEpoch
	n := sort.Search(int(l.end-l.start), func(i int) bool {
		if err != nil {
			return true
		}
		var e catalog.LeaderEpoch
		e, err = l.epochAt(l.start + catalog.LogOffset(i))
		if e <= limit {
			epoch = max(epoch, e)
		}
		return e > limit
	})
	return epoch, l.start + catalog.LogOffset(n), err
}

var errNoRecord error = &catalog.Error{Code: catalog.ErrInvalidArgument, Message: "the callback appended no record"}

// write appends records with f. They must have the given epoch. The caller must have exclusive access.
func (l *replicaLog) write(f func(Log) error, want catalog.LeaderEpoch) error {
	// Records that the Server does not know of would shift the offsets of the new ones.
	if end := l.log.End(); end != l.end {
		return l.fail("append to", fmt.Errorf(
			"Log.End is %d, want %d; a callback has panicked, or the log was written outside of one", end, l.end))
	}
	if err := f(l.original); err != nil {
		return l.fail("append to", err)
	}

	end := l.log.End()
	if end == l.end {
		return errNoRecord
	}
	if end < l.end {
		return l.fail("append to", fmt.Errorf("Log.End went from %d to %d", l.end, end))
	}
	epoch, err := l.log.EpochAt(end - 1)
	if err != nil {
		return l.fail("append to", err)
	}
	if epoch != want {
		return l.fail("append to", fmt.Errorf("the application stored epoch %d, want %d", epoch, want))
	}

	l.update(func() {
		l.end = end
		l.lastEpoch = epoch
		l.advance()
	})
	return nil
}

// appendInEpoch appends a leader's own records. The caller must have exclusive access.
func (l *replicaLog) appendInEpoch(epoch catalog.LeaderEpoch, f func(Log, catalog.LeaderEpoch) error) error {
	defer l.publish()
	return l.write(func(log Log) error { return f(log, epoch) }, epoch)
}

// sync syncs the log if it has unsynced records. The caller must hold l.writing.
func (l *replicaLog) sync() error {
	if l.synced == l.end {
		return nil
	}
	if err := l.log.Sync(); err != nil {
		return l.fail("sync", err)
	}

	l.server.disk.recordSync()
	l.update(func() {
		l.synced = l.end
		l.advance()
	})
	return nil
}

// syncIfRequired makes the log as durable as Config.NoSync requires before it counts toward a commit. The
// caller must hold l.writing.
func (l *replicaLog) syncIfRequired() error {
	if l.server.cfg.NoSync {
		return nil
	}
	return l.sync()
}

// queueSync syncs the log in the background. Appends that are already waiting for the log share that sync.
func (l *replicaLog) queueSync() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isSyncQueued || l.server.cfg.NoSync {
		return
	}

	l.isSyncQueued = true
	l.server.syncs.Go(func() {
		l.writing <- struct{}{}
		defer func() { <-l.writing }()

		l.mu.Lock()
		l.isSyncQueued = false
		isOnline := l.phase == online
		l.mu.Unlock()
		if !isOnline {
			return
		}

		finish := l.server.disk.begin(l.id, syncAccess)
		defer finish()
		_ = l.sync() // a failure changes the phase, which the appends observe
	})
}

// diskMonitor finds operations that do not return. Its lock is acquired after all others.
type diskMonitor struct {
	mu       sync.Mutex
	running  map[*diskOperation]bool
	syncTime time.Time // when a sync last succeeded

	// These fields are the result of the last inspection.
	hungBuckets map[routing.TableBucket]bool
	isDiskHung  bool
}

type diskOperation struct {
	bucket    routing.TableBucket
	mode      access
	startTime time.Time
}

const (
	// maxHungBuckets is the number of hung logs from which the cause is taken to be the disk.
	maxHungBuckets = 8
	// singleHangLimits is how long a single hung write is blamed on the disk, as a multiple of its time limit. The
	// other logs then get a chance to show that they work.
	singleHangLimits = 16
)

func (m *diskMonitor) begin(id routing.TableBucket, mode access) (finish func()) {
	op := &diskOperation{bucket: id, mode: mode, startTime: time.Now()}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.running[op] = true

	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.running, op)
	}
}

func (m *diskMonitor) recordSync() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.syncTime = time.Now()
}

// inspect returns the buckets with an operation that has exceeded the limit, and whether the whole disk is hung.
// A disk that still completes syncs is only busy.
func (m *diskMonitor) inspect(limit time.Duration) (buckets map[routing.TableBucket]bool, isDiskHung bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.hungBuckets = map[routing.TableBucket]bool{}
	hungWrites := 0
	hasNewHungWrite := false
	for op := range m.running {
		age := time.Since(op.startTime)
		if age < limit {
			continue
		}
		m.hungBuckets[op.bucket] = true
		if op.mode == writeAccess || op.mode == syncAccess {
			hungWrites++
			hasNewHungWrite = age < singleHangLimits*limit
		}
	}

	isWidespread := hasNewHungWrite || hungWrites > 1 || len(m.hungBuckets) >= maxHungBuckets
	m.isDiskHung = isWidespread && time.Since(m.syncTime) >= limit
	return m.hungBuckets, m.isDiskHung
}

func (m *diskMonitor) isHung(id routing.TableBucket) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.isDiskHung || m.hungBuckets[id]
}

func (m *diskMonitor) countHung() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.hungBuckets)
}
