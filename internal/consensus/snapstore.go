package consensus

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/failpoint"
)

const (
	metaFile    = "meta.json"
	metaSum     = "meta.sum"
	contentFile = "state.bin"
	// raft keeps its snapshots in a folder of this name below its directory.
	raftSnapshots = "snapshots"
	unfinished    = ".tmp"
	// retainSnapshots is how many snapshots are kept. An older one is useful only while the log
	// reaches back to it, see snapshotLog.
	retainSnapshots = 2
)

// snapshotStore is raft's file store. It adds a checksum to every meta file.
type snapshotStore struct {
	*raft.FileSnapshotStore
	dir    string
	mu     sync.Mutex // one removal at a time
	latest atomic.Pointer[foundSnapshot]
	// onBroken is called when a snapshot that is needed cannot be read.
	onBroken func(id string, err error)
	broken   atomic.Pointer[string] // the fault of the newest snapshot; nil: none
	// unwritten is why the last snapshot was not written; nil: it was.
	unwritten atomic.Pointer[error]
}

// removeUnfinished removes the snapshots that a kill left unfinished.
func removeUnfinished(dir string, log *slog.Logger) error {
	left, err := filepath.Glob(filepath.Join(dir, raftSnapshots, "*"+unfinished))
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	for _, d := range left {
		if err := os.RemoveAll(d); err != nil {
			return fmt.Errorf("remove unfinished snapshot: %w", err)
		}
		log.Info("removed an unfinished snapshot", "name", strings.TrimSuffix(filepath.Base(d), unfinished))
	}
	return nil
}

func openSnapshots(dir string, log *slog.Logger) (*snapshotStore, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create snapshot directory: %w", err)
	}
	// Raft's own removal deletes the files of a snapshot one by one: see reap.
	inner, err := raft.NewFileSnapshotStoreWithLogger(dir, math.MaxInt32, raftLogger(log))
	if err != nil {
		return nil, fmt.Errorf("open snapshots: %w", err)
	}
	return &snapshotStore{FileSnapshotStore: inner, dir: dir}, nil
}

// folder returns the directory of a snapshot.
func (s *snapshotStore) folder(id string) string { return filepath.Join(s.dir, raftSnapshots, id) }

// List returns only the newest snapshot. If that did not load, raft would try the next one, even
// if the log does not reach back to it. choose has already decided which snapshot to start from.
func (s *snapshotStore) List() ([]*raft.SnapshotMeta, error) {
	list, err := s.FileSnapshotStore.List()
	return list[:min(len(list), 1)], err
}

// size returns the bytes of the newest snapshot, 0 for none.
func (s *snapshotStore) size() uint64 {
	list, err := s.List()
	if err != nil || len(list) == 0 {
		return 0
	}
	return uint64(list[0].Size)
}

// newest returns index and term at which the newest snapshot ends, 0 and 0 for none. It
// does not wait for the disk.
func (s *snapshotStore) newest() (index, term uint64) {
	if f := s.latest.Load(); f != nil {
		return f.index, f.term
	}
	return 0, 0
}

// Open returns a snapshot. It calls onBroken if the snapshot cannot be read.
func (s *snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, rc, err := s.FileSnapshotStore.Open(id)
	if _, gone := os.Stat(s.folder(id)); err != nil && !errors.Is(gone, fs.ErrNotExist) && s.onBroken != nil {
		s.onBroken(id, err)
	}
	return meta, rc, err
}

// Create begins a snapshot. Raft checks the content against the meta file, but not the meta file
// itself: a damaged index would make an old snapshot the newest and delete the log after it. The
// checksum is written before the snapshot gets its final name, so a snapshot without a checksum
// is damaged.
func (s *snapshotStore) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, ci uint64, t raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.FileSnapshotStore.Create(v, index, term, c, ci, t)
	if err != nil {
		return nil, s.notWritten(err)
	}
	out := &snapshotSink{sink, s}
	dir := s.folder(sink.ID()) + unfinished
	meta, err := readMeta(dir)
	if err == nil {
		err = writeDurable(filepath.Join(dir, metaSum), meta.sum(), failpoint.SnapshotSum)
	}
	if err != nil {
		return nil, errors.Join(s.notWritten(fmt.Errorf("snapshot meta: %w", err)), out.Cancel())
	}
	failpoint.Hit(failpoint.SnapshotCreated)
	return out, nil
}

// notWritten records a disk error for the node's health: raft only logs it and tries again, and
// the log grows meanwhile.
func (s *snapshotStore) notWritten(err error) error {
	s.unwritten.Store(&err)
	return err
}

type snapshotSink struct {
	raft.SnapshotSink
	s *snapshotStore
}

// Write adds to the content.
func (s *snapshotSink) Write(b []byte) (int, error) {
	k, err := s.SnapshotSink.Write(b)
	if err != nil {
		err = s.s.notWritten(err)
	}
	return k, err
}

// Cancel deletes an unfinished snapshot. After a write that failed, raft's own sink leaves the
// files, and keeps the content open.
func (s *snapshotSink) Cancel() error {
	_ = s.SnapshotSink.Cancel() //nolint:errcheck // fails again with the error of the write
	dir := s.s.folder(s.ID()) + unfinished
	_ = os.Truncate(filepath.Join(dir, contentFile), 0) //nolint:errcheck // frees the space of an open file
	return os.RemoveAll(dir)
}

// Close finishes the snapshot, which replaces a damaged one, and removes snapshots that are too
// old.
func (s *snapshotSink) Close() error {
	failpoint.Hit(failpoint.SnapshotWritten)
	if err := s.SnapshotSink.Close(); err != nil {
		return errors.Join(s.s.notWritten(err), s.Cancel())
	}
	failpoint.Hit(failpoint.SnapshotDone)
	s.s.broken.Store(nil)
	s.s.unwritten.Store(nil)
	_, err := s.s.reap()
	return err
}

// reap removes all but the newest snapshots and returns the ones it keeps. It renames a snapshot
// before it deletes the files, so that an interrupted removal leaves no partial snapshot.
func (s *snapshotStore) reap() ([]foundSnapshot, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	found, err := s.find()
	if err != nil {
		return nil, err
	}
	if len(found) > 0 {
		s.latest.Store(&found[0])
	}
	for len(found) > retainSnapshots {
		dir := s.folder(found[len(found)-1].id)
		if err := os.Rename(dir, dir+unfinished); err != nil {
			return nil, fmt.Errorf("remove old snapshot: %w", err)
		}
		failpoint.Hit(failpoint.SnapshotReap)
		if err := os.RemoveAll(dir + unfinished); err != nil {
			return nil, fmt.Errorf("remove old snapshot: %w", err)
		}
		found = found[:len(found)-1]
	}
	return found, nil
}

// snapshotMeta is the content of raft's meta file.
type snapshotMeta struct {
	raft.SnapshotMeta
	CRC []byte // of the content, CRC-64/ECMA
}

func readMeta(dir string) (snapshotMeta, error) {
	var m snapshotMeta
	data, err := os.ReadFile(filepath.Join(dir, metaFile))
	if err != nil {
		return m, err
	}
	return m, json.Unmarshal(data, &m)
}

// sum returns the content of meta.sum. It covers every field that is known when a snapshot is
// begun. Size and CRC are checked against the content. Frozen: directory format v1.
func (m *snapshotMeta) sum() []byte {
	servers := [][3]string{}
	for _, s := range m.Configuration.Servers {
		servers = append(servers, [3]string{s.Suffrage.String(), string(s.ID), string(s.Address)})
	}
	text, err := json.Marshal([]any{m.Version, m.ID, m.Index, m.Term, m.ConfigurationIndex, servers})
	if err != nil {
		return nil // numbers and texts always encode
	}
	return checksum(text)
}

// snapshotLog is the log store that raft uses. It keeps the log back to the older one of two
// snapshots, for followers that lag, and to replace a damaged newest snapshot. Raft itself would
// keep a fixed number of entries, whatever the snapshots cover.
type snapshotLog struct {
	raft.LogStore
	r *Replica
}

// IsMonotonic implements raft.MonotonicLogStore, as the log below does.
func (l snapshotLog) IsMonotonic() bool { return true }

// GetLog implements raft.LogStore. When raft has installed a snapshot, it deletes its log but
// keeps the old last index in memory. If that is above the end of the snapshot, raft reads the
// entry there to check the next append, and would refuse the append. So GetLog returns an entry
// of term 0 for an index above the end of the log. Raft then finds a conflict, and the append
// replaces the old last index. Until then this replica cannot win an election, because its last
// entry is older than the committed ones.
func (l snapshotLog) GetLog(index uint64, out *raft.Log) error {
	err := l.LogStore.GetLog(index, out)
	if errors.Is(err, raft.ErrLogNotFound) && index > l.r.lastIndex() {
		*out, err = raft.Log{Index: index}, nil
	}
	return err
}

// DeleteRange implements raft.LogStore. A range that begins with the first entry and does not
// include the last one is a compaction, which stops at the older snapshot. The whole log, after
// a snapshot was installed, and a conflicting tail are deleted as requested.
func (l snapshotLog) DeleteRange(lo, hi uint64) error {
	first, err := l.FirstIndex()
	if err != nil {
		return err
	}
	last, err := l.LastIndex()
	if err != nil {
		return err
	}
	if lo == first && hi < last {
		found, err := l.r.snaps.find()
		if err != nil {
			return fmt.Errorf("find snapshots: %w", err)
		}
		if len(found) < 2 {
			return nil
		}
		if hi = min(hi, found[1].index, l.r.compactionLimit()); hi < lo {
			return nil
		}
	}
	if err := l.keepsApplied(lo, hi); err != nil {
		return err
	}
	return l.LogStore.DeleteRange(lo, hi)
}

// keepsApplied ends this replica if the leader replaces an entry that this replica has applied.
// An applied entry was committed, so a voter has lost entries that it acknowledged, for example
// because its directory was set back. The state of this replica then differs from that of the
// cluster.
func (l snapshotLog) keepsApplied(lo, hi uint64) error {
	i := l.r.current.Load()
	if end, _ := l.r.snaps.newest(); i == nil || lo <= end || lo > i.raft.AppliedIndex() {
		return nil
	}
	err := fmt.Errorf("%w: the leader replaces entries %d to %d, of which this node had applied those up to %d: a voter forgot what it acknowledged, "+
		"and this node's state is not that of the cluster. Find the node whose data directory was set back; then %s", ErrForked, lo, hi, i.raft.AppliedIndex(), l.r.replaceCommands())
	l.r.Fail(err)
	return err
}
