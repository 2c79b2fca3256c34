package raftlog

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/latency"
)

// closeLimit bounds Close while a write hangs.
const closeLimit = 4 * time.Second

// Stores are the open log and stable store of one node. All methods may be
// called concurrently, except that AlignWithSnapshot must come before raft.
//
// Stores implements raft.LogStore. Writes return only refusals: errGap, errTooLarge and
// errMiddle; GetLog returns only raft.ErrLogNotFound. After any other failure the call
// blocks. At Close a blocked call ends its goroutine with runtime.Goexit, and so does any
// later call that needs the disk.
//
// The bounds and the newest entries are kept in memory. A leader sends these entries and
// every node applies them, and neither may wait for a hanging disk.
type Stores struct {
	cfg    *Config
	disk   *disk
	stable stableStore
	ended  chan struct{} // closed when the disk and callback goroutines have exited

	mu struct {
		sync.RWMutex
		first, last uint64 // of the log, a pending append included; 0, 0 when empty
		// recent are the newest entries. Invariant: the final one is at last.
		recent  []*raft.Log
		bytes   int // of recent
		pending *pendingAppend
	}

	// synced is the last synced index: a log that is opened again must not end before it.
	// Only the goroutine of the disk uses it.
	synced uint64

	once     sync.Once
	closeErr error
}

// Open opens or creates the stores in c.Dir, and repairs them after a kill. Errors: ErrLocked
// if another process uses them; ErrCorrupt or ErrLost, with all entries unchanged; or an
// error of the file system. Open returns disk errors at once and does not repeat writes.
func Open(c Config) (_ *Stores, err error) {
	c = c.withDefaults()
	if err := os.MkdirAll(filepath.Join(c.Dir, walName), 0o700); err != nil {
		return nil, fmt.Errorf("create log directory: %w", err)
	}
	if err := errors.Join(SyncDir(filepath.Dir(c.Dir)), SyncDir(c.Dir)); err != nil {
		return nil, fmt.Errorf("create log directory: %w", err)
	}
	d := &disk{
		cfg: &c, health: &health{cfg: &c, changed: make(chan struct{}, 1)}, readers: make(chan struct{}, maxReaders),
		jobs: make(chan *job), closing: make(chan struct{}),
	}
	if d.lock, err = Lock(c.Dir, os.O_RDONLY); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, d.lock.Close())
		}
	}()
	if d.stable, err = openStable(c.Dir, c.Logger); err != nil {
		return nil, err
	}
	s := &Stores{cfg: &c, disk: d, stable: stableStore{disk: d}, ended: make(chan struct{})}
	d.rewind = s.rewind
	if err = guard(func() (err error) {
		if d.log, err = openWAL(&c, d.stable); err != nil {
			return fmt.Errorf("open log: %w", err)
		}
		return s.load(d.log)
	}); err != nil {
		if d.log != nil {
			err = errors.Join(err, d.log.Close())
		}
		return nil, errors.Join(err, d.stable.close())
	}
	var running sync.WaitGroup
	running.Go(d.serve)
	running.Go(func() { d.health.notify(d.closing) })
	go func() {
		running.Wait()
		close(s.ended)
	}()
	return s, nil
}

// Stable returns the stable store for raft. Its writes return no error; after a failure they
// block like those of the log.
func (s *Stores) Stable() raft.StableStore { return &s.stable }

// SyncLatency estimates how long one fsync takes, from recent writes. It does not block.
func (s *Stores) SyncLatency() *latency.Estimate { return &s.disk.health.syncs }

// Size returns the approximate number of bytes that the log occupies on disk. It does not block.
func (s *Stores) Size() uint64 {
	return uint64(len(s.disk.stable.load().Segments.Segments) * s.cfg.segmentBytes)
}

// Fault returns the present disk fault, nil if there is none. It never waits for the disk.
func (s *Stores) Fault() *Fault {
	h := s.disk.health
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.mu.fault
}

// Scan calls fn for each entry from index from, or from the first entry if that is later, to
// the entry that is the last when Scan begins. It stops at the first error of fn or Get and
// returns it.
func (s *Stores) Scan(from uint64, fn func(*raft.Log) error) error {
	first, last := s.bounds()
	for i := max(first, from, 1); i <= last; i++ {
		l, err := s.Get(i)
		if err != nil {
			return err
		}
		if err := fn(&l); err != nil {
			return err
		}
	}
	return nil
}

// Synced returns the highest index, at most the given one, up to which all entries that raft
// has stored are on the disk. The owner must delay every step that depends on later entries:
// applying them, sending a commit index that covers them, and acknowledging the log to
// another leader. It does not block.
func (s *Stores) Synced(index uint64) uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if p := s.mu.pending; p != nil {
		return min(index, p.first-1)
	}
	return index
}

// AlignWithSnapshot makes the log fit the newest snapshot, which ends at
// snapIndex in snapTerm (0, 0 for none). It must be called before raft opens.
//
// A log that ends below the snapshot, or whose entry at snapIndex has another term, is
// emptied: everything in it is either in the snapshot or was never committed. A kill between
// the end of a snapshot install and the removal of the old log leaves such a log, and a store
// without gaps would refuse every append. AlignWithSnapshot deletes no other log. It returns
// errSnapshotGap if the log begins after the end of the snapshot with a gap.
func (s *Stores) AlignWithSnapshot(snapIndex, snapTerm uint64) error {
	first, last := s.bounds()
	if last == 0 || first == snapIndex+1 {
		return nil
	}
	if first > snapIndex+1 {
		return fmt.Errorf("log begins at %d, snapshot ends at %d: %w", first, snapIndex, errSnapshotGap)
	}
	if last >= snapIndex {
		l, err := s.Get(snapIndex)
		if err != nil {
			return fmt.Errorf("entry at snapshot: %w", err)
		}
		if l.Term == snapTerm {
			return nil
		}
	}
	s.cfg.Logger.Warn("emptying a log that does not fit the snapshot",
		"first", first, "last", last, "snapshot", snapIndex, "term", snapTerm)
	return s.deleteRange(first, last)
}

// Close ends every blocked call and closes the files. It returns within 5 s, with
// errStillWriting if a write still hangs then. Further calls return the same error.
func (s *Stores) Close() error {
	s.once.Do(func() {
		close(s.disk.closing)
		select {
		case <-s.ended:
		case <-time.After(closeLimit):
			s.closeErr = fmt.Errorf("close of log stores: %w", errStillWriting)
		}
	})
	return s.closeErr
}
