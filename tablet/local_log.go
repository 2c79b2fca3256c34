package tablet

import (
	"context"
	"errors"
	"fmt"
	"sort"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/logseam"
	"github.com/stavedb/stave/routing"
)

const (
	// noEpoch is the last epoch of a log without records.
	noEpoch catalog.LeaderEpoch = -1
	// unknownOffset is lower than all offsets.
	unknownOffset catalog.LogOffset = -1
)

// bounds are the offsets of a log.
type bounds struct {
	start     catalog.LogOffset   // offset of the first record
	end       catalog.LogOffset   // offset of the next record
	lastEpoch catalog.LeaderEpoch // epoch of the last record, or noEpoch
	// synced is the end of the records that survive a power failure, or unknownOffset.
	synced catalog.LogOffset
}

// unopenedBounds are those of a log that has not been read yet.
var unopenedBounds = bounds{lastEpoch: noEpoch, synced: unknownOffset}

// storedEnd returns the end of the records that are durable enough to count toward a commit.
func (b *bounds) storedEnd(cfg *Config) catalog.LogOffset {
	if cfg.NoSync {
		return b.end
	}
	return b.synced
}

// localLog is the application's Log of one bucket, with its offsets and locks. It does all I/O on that log, and checks
// the results. It knows nothing about roles or commits.
type localLog struct {
	id    routing.TableBucket
	host  *replicaHost
	owner logOwner

	// These semaphores protect the remaining fields; see access. A change needs both, except that synced only needs
	// writing.
	writing, reading chan struct{}
	// waiters counts the operations that wait for the semaphores, other than the application's reads.
	waiters atomic.Int32

	store Log // nil unless it is open
	// original is what LogStore.Open returned, for the application's callbacks. Only tests make store differ from it.
	original Log
	bounds
}

// logOwner is notified of what happens to a localLog, before the operation gives up its access.
type logOwner interface {
	observeBounds(bounds)
	// fail reports that the contents of the log are unknown, and failRead that a record is unreadable. Both return the
	// error for the operation.
	fail(op string, cause error) error
	failRead(cause error) error
}

func (l *localLog) isOpen() bool { return l.store != nil }

// open opens the log in the store. The caller must have exclusive access.
func (l *localLog) open() error {
	original, err := l.host.cfg.Logs.Open(l.id)
	if err != nil {
		return err
	}

	wrap := logseam.From[routing.TableBucket, Log](l.host.ctx)
	log, err := wrap(l.host.cfg.Dir, l.id, original)
	if err != nil {
		return errors.Join(err, original.Close())
	}

	l.store = log
	l.original = original
	return nil
}

// close closes the log if it is open. The caller must have exclusive access.
func (l *localLog) close() error {
	log := l.store
	if log == nil {
		return nil
	}
	l.store = nil
	l.original = nil
	return log.Close()
}

// reload reads the bounds of the log. The caller must have exclusive access.
func (l *localLog) reload() (err error) {
	start := catalog.LogOffset(0)
	end := l.store.End()
	epoch := noEpoch
	if t := l.trimmer(); t != nil {
		start = t.Start()
	}
	if end > start {
		epoch, err = l.store.EpochAt(end - 1)
		if err != nil {
			return l.owner.fail("read the end of", err)
		}
	}

	l.start = start
	l.end = end
	l.lastEpoch = epoch
	l.synced = min(l.synced, end)
	if end == 0 {
		l.synced = 0 // there is nothing to lose
	}
	l.owner.observeBounds(l.bounds)
	return nil
}

// read calls a ReadFunc. The caller must have read access.
func (l *localLog) read(f ReadFunc, from, end catalog.LogOffset) (err error) {
	defer func() { // also after a panic, so that the next callback does not get this one's I/O error
		if ioErr := l.store.TakeIOError(); ioErr != nil {
			err = l.owner.failRead(ioErr)
		}
	}()

	return runCallback(func() error { return f(l.original, from, end) })
}

// epochAt returns the epoch of a record. The caller must have read access.
func (l *localLog) epochAt(offset catalog.LogOffset) (catalog.LeaderEpoch, error) {
	if offset == l.end-1 {
		return l.lastEpoch, nil
	}
	epoch, err := l.store.EpochAt(offset)
	if err != nil {
		return 0, l.owner.failRead(err)
	}
	return epoch, nil
}

// endOfEpoch returns the highest epoch in the log that is not above the given one, and the offset
// at which it ends (KIP-101 and KIP-279). The caller must have read access.
func (l *localLog) endOfEpoch(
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
func (l *localLog) sync() error {
	if l.synced == l.end {
		return nil
	}
	if err := l.store.Sync(); err != nil {
		return l.owner.fail("sync", err)
	}

	l.host.disk.recordSync()
	l.setSynced(l.end)
	return nil
}

// syncIfRequired makes the log as durable as Config.NoSync requires before it counts toward a commit. The
// caller must hold l.writing.
func (l *localLog) syncIfRequired() error {
	if l.host.cfg.NoSync {
		return nil
	}
	return l.sync()
}

// setSynced records which records are durable. The caller must hold l.writing.
func (l *localLog) setSynced(end catalog.LogOffset) {
	l.synced = end
	l.owner.observeBounds(l.bounds)
}

// truncate removes the end of the log. It returns ErrStateAhead if the log must be reset instead. The caller must
// have exclusive access.
func (l *localLog) truncate(end catalog.LogOffset) error {
	synced := l.synced
	l.setSynced(min(synced, end)) // even if the call fails, the records may be gone
	err := l.store.Truncate(end)
	if errors.Is(err, ErrStateAhead) {
		l.setSynced(synced)
		return err
	}
	if err != nil {
		return l.owner.fail("truncate", err)
	}

	// Without the sync, a crash could bring the old records back, behind newer ones.
	if err := l.store.Sync(); err != nil {
		return l.owner.fail("sync", err)
	}
	return l.reloadSynced(end)
}

// reloadSynced reads the bounds of a log that was durably truncated or reset. The caller must have exclusive access.
func (l *localLog) reloadSynced(end catalog.LogOffset) error {
	if got := l.store.End(); got != end {
		return l.owner.fail("shorten", fmt.Errorf("Log.End is %d afterward, want %d", got, end))
	}
	if err := l.reload(); err != nil {
		return err
	}
	l.setSynced(l.end)
	return nil
}

// trimmer returns the log if it is a Trimmer, and otherwise nil. The caller must have read access.
func (l *localLog) trimmer() trimmableLog {
	log, _ := l.store.(trimmableLog)
	return log
}

// trim removes the start of a Trimmer. The caller must have exclusive access.
func (l *localLog) trim(start catalog.LogOffset) error {
	if err := l.sync(); err != nil { // a crash must not lose the records that remain
		return err
	}
	if err := l.trimmer().Trim(start); err != nil {
		return l.owner.fail("trim", err)
	}
	return l.reload()
}

// reset replaces the records of a Trimmer with the state of the server at addr. The caller must have exclusive access.
func (l *localLog) reset(ctx context.Context, addr string, start catalog.LogOffset) error {
	if err := l.trimmer().Reset(ctx, addr, start); err != nil {
		reloadErr := l.reload() // it may have taken effect
		return errors.Join(err, reloadErr)
	}
	return l.reloadSynced(start)
}

// readRecords calls Copier.ReadRecords. The caller must have read access.
func (l *localLog) readRecords(from, end catalog.LogOffset, maxBytes int) (records []CopyRecord, err error) {
	copier := l.host.copier()
	if copier == nil {
		return nil, errors.New("its store cannot copy rows")
	}

	read := func(log Log, from, end catalog.LogOffset) (err error) {
		records, err = copier.ReadRecords(log, from, end, maxBytes)
		return err
	}
	if err := l.read(read, from, end); err != nil {
		return nil, err
	}

	if n := catalog.LogOffset(len(records)); n == 0 || n > end-from {
		return nil, fmt.Errorf("ReadRecords returned %d records, want 1 to %d", n, end-from)
	}
	return records, nil
}
