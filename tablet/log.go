package tablet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/routing"
)

// LogStore stores the logs of a server's buckets on its own disk, and carries messages to other
// servers. The Server does the replication. The methods must be safe for concurrent use.
type LogStore interface {
	// Open returns the log of a bucket, which is empty if it does not exist yet. A log that a crash
	// left with an incomplete last record must discard that record. The Server keeps the log open
	// until it deletes the bucket or stops. An error stops the Server.
	Open(routing.TableBucket) (Log, error)

	// Delete removes the logs of all buckets that d covers. The Server has closed them. Delete must
	// succeed if there are no such logs. It is retried after an error.
	Delete(ctx context.Context, d Deletion) error

	// Fetch passes the request to [Server.ServeFetch] on the server whose Config.Addr is addr, and
	// returns the response. Any transport works, and errors need not keep their type. Fetch must
	// return when ctx is done.
	//
	// Each followed bucket has one call in flight, which waits for up to half of Config.MaxLag if
	// there are no new records. A response holds about 1 MiB of records, or one larger record.
	Fetch(ctx context.Context, addr string, request []byte) (response []byte, err error)
}

// Log is one replica of a bucket: a sequence of records with consecutive offsets, starting at 0.
// The Server never calls its methods concurrently. An error from any method stops the Server, so
// that other replicas take over. Reads and Trim of the same bucket wait for a running method, so a
// method must not wait for a lock that the application holds across those calls.
//
// A log also contains records that are not committed and may be truncated. Use [Server.Read] to get
// the committed ones.
type Log interface {
	// End returns the offset of the next record.
	End() catalog.LogOffset
	// Read returns consecutive records, starting at an offset below End. It returns at least one
	// record, and should stop when their data reaches maxBytes. The caller does not modify them, and
	// keeps their Data after later calls, so it must not be in a buffer that is reused.
	Read(from catalog.LogOffset, maxBytes int) ([]Record, error)
	// Append adds records at the end. The log may keep their Data. A crash may lose any suffix of
	// the records that were appended since the last Sync.
	Append([]Record) error
	// Truncate removes the records at and after the given offset, which becomes End.
	//
	// After a data loss, such as one that an operator accepted, these can include committed rows,
	// and their offsets are reused. State that was derived from such rows must be rebuilt. A
	// TrimmableLog cannot do that from its own records, so it then returns ErrStateAhead.
	Truncate(end catalog.LogOffset) error
	// Sync makes the log survive a power failure. For a new file, that includes its directory entry.
	Sync() error
	Close() error
}

// TrimmableLog is a Log whose oldest records can be removed with [Server.Trim].
type TrimmableLog interface {
	Log
	// Start returns the offset of the first record, or End if there is none.
	Start() catalog.LogOffset
	// Trim removes records before the given offset. It may keep some of them, for example to remove
	// only whole files.
	Trim(start catalog.LogOffset) error
	// Reset atomically removes all records and sets Start and End to the given offset, which may be
	// lower than both. It is called on a follower whose next record the leader has trimmed, or that
	// has committed rows that the leader lacks. It is retried after an error.
	//
	// If the application derives state from the rows, Reset must first replace that state with a
	// durable copy from the leader at addr, even if the copy is older. The copy may be ahead of
	// start, so it must include the offset of the next row to apply.
	Reset(ctx context.Context, addr string, start catalog.LogOffset) error
}

// ErrStateAhead is returned by the Truncate method of a [TrimmableLog] if the application's state
// includes rows that would be removed. The Server then calls Reset. It usually calls Reset without
// trying Truncate, but after a crash it may not know that the rows were committed.
var ErrStateAhead = errors.New("tablet: the derived state includes rows beyond the truncation point")

// Record is an entry of a log. The log must store both fields.
type Record struct {
	// Epoch is the leader epoch in which the record was appended.
	Epoch catalog.LeaderEpoch
	// Data is a row that was passed to Server.Append. It is empty in the record that a new leader
	// may append to commit the records of earlier epochs.
	Data []byte
}

const (
	// noEpoch is the last epoch of a log without records.
	noEpoch catalog.LeaderEpoch = -1
	// batchBytes is the amount of data that one Log.Read call requests.
	batchBytes = 1 << 20
)

var errDeleted error = &catalog.Error{Code: catalog.ErrUnknownTableOrBucket, Message: "the replica was deleted"}

// replicaLog is the replication state of one bucket. It exists until the replica is deleted, so it
// outlasts registrations and role changes.
type replicaLog struct {
	server *Server
	id     routing.TableBucket

	// access has a capacity of one. Its holder may use the log field.
	access chan struct{}
	log    Log // nil until it is opened

	// stopFetching, if not nil, stops the fetcher and waits for it. Only Store calls use it.
	stopFetching func()

	// mu protects the following fields. It is acquired after Server.mu, and is not held during I/O.
	mu sync.Mutex

	// The writer of this group holds access as well as mu, so either is enough to read it.
	start     catalog.LogOffset   // offset of the first record
	end       catalog.LogOffset   // offset of the next record
	lastEpoch catalog.LeaderEpoch // epoch of the last record, or noEpoch
	synced    catalog.LogOffset   // the records before it survive a power failure
	closed    error               // if set, the log must not be used again

	// committed is the high watermark as far as this replica knows: the records before it are committed.
	committed catalog.LogOffset
	// saved is the value of committed in the directory.
	saved catalog.LogOffset
	// interruptions counts the events after which a pending Append cannot learn its outcome.
	interruptions int
	// latest is the bucket's most recent state from the feed.
	latest feed.Activation
	// term is the latest epoch in which this server led the bucket, or nil.
	term *term
	// leading is set while the server appends and serves fetches in that epoch.
	leading bool
	// changed, if not nil, is closed at the next change to these fields.
	changed chan struct{}
}

// notify wakes the callers of await. The caller must hold l.mu.
func (l *replicaLog) notify() {
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

// await calls done with l.mu held, after each change, until it returns true or ctx is done.
func (l *replicaLog) await(ctx context.Context, done func() bool) error {
	for {
		l.mu.Lock()
		if done() {
			l.mu.Unlock()
			return nil
		}
		if l.changed == nil {
			l.changed = make(chan struct{})
		}

		changed := l.changed
		l.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// update calls f with l.mu held, and wakes the callers of await.
func (l *replicaLog) update(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
	l.notify()
}

// withLog calls f with exclusive access to the log, which it opens if necessary.
func (l *replicaLog) withLog(ctx context.Context, f func() error) error {
	select {
	case l.access <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	defer func() { <-l.access }()

	if l.closed != nil {
		return l.closed
	}
	if l.log == nil {
		log, err := l.server.cfg.Logs.Open(l.id)
		if err != nil {
			return l.fail("open", err)
		}
		l.log = log
		if err := l.reload(); err != nil {
			return err
		}
	}
	return f()
}

// fail stops the server after an error from the log, whose contents are then unknown. The caller
// must hold l.access.
func (l *replicaLog) fail(op string, cause error) error {
	err := fmt.Errorf("%s the log of %s: %w: %w", op, l.id, catalog.ErrStorage, cause)
	l.markClosed(err)
	l.server.cfg.Logger.Error("log failed, stopping", "error", err)
	l.server.logFailed.Store(true)
	l.server.stopWith(err)
	return err
}

// reload reads the bounds of the log. The caller must hold l.access.
func (l *replicaLog) reload() (err error) {
	start := catalog.LogOffset(0)
	end := l.log.End()
	epoch := noEpoch
	if t, ok := l.log.(TrimmableLog); ok {
		start = t.Start()
	}
	if end > start {
		epoch, err = l.epochAt(end - 1)
		if err != nil {
			return err
		}
	}

	l.update(func() {
		l.start = start
		l.end = end
		l.lastEpoch = epoch
		l.synced = min(l.synced, end)
		l.committed = min(l.committed, end)
	})
	return nil
}

// read returns at least one record. The caller must hold l.access.
func (l *replicaLog) read(from catalog.LogOffset, maxBytes int) ([]Record, error) {
	records, err := l.log.Read(from, maxBytes)
	if err != nil {
		return nil, l.fail("read", err)
	}
	if len(records) == 0 {
		err = fmt.Errorf("Log.Read returned no record at offset %d, although End is %d", from, l.log.End())
		return nil, l.fail("read", err)
	}
	return slices.Clone(records), nil // the log may overwrite its slice after a truncation
}

func (l *replicaLog) epochAt(offset catalog.LogOffset) (catalog.LeaderEpoch, error) {
	records, err := l.read(offset, 1)
	if err != nil {
		return 0, err
	}
	return records[0].Epoch, nil
}

// endOfEpoch returns the highest epoch in the log that is not above the given one, and the offset
// at which it ends (KIP-101 and KIP-279). The caller must hold l.access.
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

// write appends records. The caller must hold l.access.
func (l *replicaLog) write(records []Record) error {
	end := l.end + catalog.LogOffset(len(records))
	epoch := records[len(records)-1].Epoch
	if err := l.log.Append(records); err != nil {
		return l.fail("append to", err)
	}
	if got := l.log.End(); got != end {
		err := fmt.Errorf("Log.End is %d after appending %d records at offset %d", got, len(records), l.end)
		return l.fail("append to", err)
	}

	l.update(func() {
		l.end = end
		l.lastEpoch = epoch
		l.advance()
	})
	return nil
}

// sync syncs the log if it has unsynced records. The caller must hold l.access.
func (l *replicaLog) sync() error {
	if l.synced == l.end {
		return nil
	}
	if err := l.log.Sync(); err != nil {
		return l.fail("sync", err)
	}
	l.update(func() {
		l.synced = l.end
		l.advance()
	})
	return nil
}

// syncIfRequired makes the log as durable as Config.NoSync requires before it counts toward a commit. The
// caller must hold l.access.
func (l *replicaLog) syncIfRequired() error {
	if l.server.cfg.NoSync {
		return nil
	}
	return l.sync()
}

// close closes the log for good. If sync is true, it first syncs the log.
func (l *replicaLog) close(reason error, sync bool) (err error) {
	l.access <- struct{}{}
	defer func() { <-l.access }()

	if l.log != nil {
		if sync && l.closed == nil {
			err = l.sync()
		}
		err = errors.Join(err, l.log.Close())
		l.log = nil
	}

	l.markClosed(reason)
	return err
}

// markClosed makes pending and later uses of the log fail. The caller must hold l.access.
func (l *replicaLog) markClosed(reason error) {
	l.update(func() {
		l.closed = reason
		l.leading = false
		l.interruptions++
	})
}
