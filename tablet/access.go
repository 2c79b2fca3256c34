package tablet

import (
	"context"
	"sort"
	"time"

	"github.com/stavedb/stave/catalog"
)

// access is a way to use a log. A sync can overlap with a read, and nothing else overlaps.
type access uint8

const (
	readAccess      access = iota // holds replicaLog.reading
	scanAccess                    // read access for an application's read, which may take long
	syncAccess                    // holds replicaLog.writing
	exclusiveAccess               // holds writing, and then reading
	writeAccess                   // exclusive access for an operation that is quick on a healthy disk
)

// withLog calls f with access to an online log. The check, which runs with l.mu held, must pass before, during and
// after the wait, so that no caller stays queued behind a hung disk once its bucket has moved on.
func (l *replicaLog) withLog(ctx context.Context, mode access, check, f func() error) error {
	if mode != readAccess && mode != scanAccess {
		if err := l.acquire(ctx, l.writing, mode, check); err != nil {
			return err
		}
		defer func() { <-l.writing }()
	}
	if mode != syncAccess {
		if err := l.acquire(ctx, l.reading, mode, check); err != nil {
			return err
		}
		defer func() { <-l.reading }()
	}
	if _, err := l.admit(check); err != nil {
		return err
	}

	finish := l.begin(mode)
	defer finish()
	return f()
}

// inAnyRole is the check for operations that only need the log to be online.
func inAnyRole() error { return nil }

// checkResponsive is the check for callers that serve other buckets too, and must not wait for a hung one.
func (l *replicaLog) checkResponsive() error {
	if l.host.disk.isHung(l.id) {
		return errOffline
	}
	return nil
}

func (l *replicaLog) acquire(ctx context.Context, semaphore chan struct{}, mode access, check func() error) error {
	if mode != scanAccess {
		l.waiters.Add(1)
		defer l.waiters.Add(-1)
	}

	var longWait <-chan time.Time // see callback.go
	for ctx.Err() == nil {
		interrupted, err := l.admit(check)
		if err != nil {
			return err
		}
		select {
		case semaphore <- struct{}{}:
			return nil
		default:
		}

		if longWait == nil {
			longWait = time.After(l.host.cfg.MaxLag / 4)
		}
		select {
		case semaphore <- struct{}{}:
			return nil
		case <-longWait:
			if isInCallback() {
				return invalidArgument("a callback has called the Server, and waits for %s; make that call after it returns", l.id)
			}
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
	l.waiters.Add(1)
	defer l.waiters.Add(-1)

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
	if t, ok := l.log.(trimmableLog); ok {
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
func (l *replicaLog) read(f ReadFunc, from, end catalog.LogOffset) (err error) {
	defer func() { // also after a panic, so that the next callback does not get this one's I/O error
		if ioErr := l.log.TakeIOError(); ioErr != nil {
			err = l.failRead(ioErr)
		}
	}()

	return runCallback(func() error { return f(l.original, from, end) })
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

// sync syncs the log if it has unsynced records. The caller must hold l.writing.
func (l *replicaLog) sync() error {
	if l.synced == l.end {
		return nil
	}
	if err := l.log.Sync(); err != nil {
		return l.fail("sync", err)
	}

	l.host.disk.recordSync()
	l.update(func() {
		l.synced = l.end
		l.advance()
	})
	return nil
}

// syncIfRequired makes the log as durable as Config.NoSync requires before it counts toward a commit. The
// caller must hold l.writing.
func (l *replicaLog) syncIfRequired() error {
	if l.host.cfg.NoSync {
		return nil
	}
	return l.sync()
}

// queueSync syncs the log in the background. Appends that are already waiting for the log share that sync.
func (l *replicaLog) queueSync() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isSyncQueued || l.host.cfg.NoSync {
		return
	}

	l.isSyncQueued = true
	l.host.syncs.Go(func() {
		l.writing <- struct{}{}
		defer func() { <-l.writing }()

		l.mu.Lock()
		l.isSyncQueued = false
		isOnline := l.phase == online
		l.mu.Unlock()
		if !isOnline {
			return
		}

		finish := l.begin(syncAccess)
		defer finish()
		_ = l.sync() // a failure changes the phase, which the appends observe
	})
}
