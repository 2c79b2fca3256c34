package consensus

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/consensus/failpoint"
)

const (
	metaFile    = "meta.json"
	metaSum     = "meta.sum"
	contentFile = "state.bin"
	// hashicorp/raft stores snapshots in a subdirectory with this name.
	raftSnapshots = "snapshots"
	unfinished    = ".tmp"
	// retainSnapshots is the number of snapshots to keep. An older snapshot is useful only while
	// the log contains all entries after it; see snapshotLog.
	retainSnapshots = 2
)

// A snapshot is synced every syncBytes bytes. Syncing it only at the end would occupy the disk
// for long enough to delay the syncs of the log.
var syncBytes = knob.New("consensus.syncBytes", 2<<20, 4<<10)

// snapshotStore wraps raft.FileSnapshotStore and adds a checksum for every meta file.
type snapshotStore struct {
	*raft.FileSnapshotStore
	dir    string
	mu     sync.Mutex // serializes removals
	latest atomic.Pointer[foundSnapshot]
	// onBroken is called when a required snapshot cannot be read.
	onBroken func(id string, err error)
	broken   atomic.Pointer[string] // why the newest snapshot is unreadable, or nil
	// writeErr is the error from writing the last snapshot, or nil if the write
	// succeeded.
	writeErr atomic.Pointer[error]
	// received is the ID of a snapshot from a leader that the state machine has yet to load, or nil.
	received atomic.Pointer[string]
}

// glob returns the paths of the entries of dir whose names match the pattern. Unlike filepath.Glob,
// it treats characters such as '[' in dir literally.
func glob(dir, pattern string) ([]string, error) {
	names, err := fs.Glob(os.DirFS(dir), pattern)
	for i, name := range names {
		names[i] = filepath.Join(dir, name)
	}
	return names, err
}

// removeUnfinished removes incomplete snapshots left behind by a crash.
func removeUnfinished(dir string, log *slog.Logger) error {
	left, err := glob(filepath.Join(dir, raftSnapshots), "*"+unfinished)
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
	// Disable the library's own reaping, which deletes a snapshot's files one at a time; see reap.
	inner, err := raft.NewFileSnapshotStoreWithLogger(dir, math.MaxInt32, raftLogger(log))
	if err != nil {
		return nil, fmt.Errorf("open snapshots: %w", err)
	}
	return &snapshotStore{FileSnapshotStore: inner, dir: dir}, nil
}

// pathOf returns the directory of a snapshot.
func (s *snapshotStore) pathOf(id string) string { return filepath.Join(s.dir, raftSnapshots, id) }

// List returns only the newest snapshot, which the choose method has already validated. If List
// returned older snapshots and the newest failed to load, hashicorp/raft would fall back to an
// older one, even if the log lacks the entries after it. See
// https://github.com/hashicorp/raft/issues/85.
func (s *snapshotStore) List() ([]*raft.SnapshotMeta, error) {
	list, err := s.FileSnapshotStore.List()
	return list[:min(len(list), 1)], err
}

// size returns the size of the newest snapshot in bytes, or 0 if there is none.
func (s *snapshotStore) size() uint64 {
	list, err := s.List()
	if err != nil || len(list) == 0 {
		return 0
	}
	return uint64(list[0].Size)
}

// newest returns the last index and term of the newest snapshot, or zeros if there is
// none. It does not block on the disk.
func (s *snapshotStore) newest() (index, term uint64) {
	if f := s.latest.Load(); f != nil {
		return f.index, f.term
	}
	return 0, 0
}

// checkNewest calls onBroken if another process has removed or truncated a file of the newest snapshot. The log
// alone would not be enough to restart.
func (s *snapshotStore) checkNewest() {
	f := s.latest.Load()
	if f == nil {
		return
	}

	err := checkSnapshotFiles(s.pathOf(f.id))
	if err == nil {
		return
	}

	// Other file system errors, such as too many open files, say nothing about the snapshot.
	inconclusive := errors.As(err, new(*fs.PathError)) && !errors.Is(err, fs.ErrNotExist)
	if !inconclusive && s.latest.Load() == f {
		s.onBroken(f.id, err)
	}
}

// checkSnapshotFiles checks that the files of a snapshot exist and match, without reading its content.
func checkSnapshotFiles(dir string) error {
	meta, err := readMeta(dir)
	if err != nil {
		return err
	}
	sum, err := os.ReadFile(filepath.Join(dir, metaSum))
	if err != nil {
		return err
	}
	content, err := os.Stat(filepath.Join(dir, contentFile))
	if err != nil {
		return err
	}

	if content.Size() != meta.Size || !bytes.Equal(sum, meta.sum()) {
		return errors.New("its files do not match each other")
	}
	return nil
}

// Open implements raft.SnapshotStore. It calls onBroken if the snapshot cannot be read.
func (s *snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, rc, err := s.FileSnapshotStore.Open(id)
	_, statErr := os.Stat(s.pathOf(id))
	reaped := errors.Is(statErr, fs.ErrNotExist)
	if err != nil && !reaped && s.onBroken != nil {
		s.onBroken(id, err)
	}
	return meta, rc, err
}

// Create implements raft.SnapshotStore. hashicorp/raft verifies the content against the meta file
// but does not verify the meta file itself. A corrupt index could therefore make an old snapshot
// appear to be the newest, and cause the log after it to be deleted. To prevent this, Create writes
// a checksum of the meta file. It does so before the snapshot gets its final name, so a snapshot
// without a checksum is corrupt.
func (s *snapshotStore) Create(
	v raft.SnapshotVersion, index, term uint64, c raft.Configuration, ci uint64, t raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.FileSnapshotStore.Create(v, index, term, c, ci, t)
	if err != nil {
		return nil, s.recordWriteError(err)
	}

	out := &snapshotSink{SnapshotSink: sink, store: s, name: foundSnapshot{id: sink.ID(), term: term, index: index}}
	if err := writeMetaSum(s.pathOf(sink.ID()) + unfinished); err != nil {
		err = s.recordWriteError(fmt.Errorf("snapshot meta: %w", err))
		return nil, errors.Join(err, out.Cancel())
	}

	failpoint.Hit(failpoint.SnapshotCreated)
	return out, nil
}

// writeMetaSum writes the checksum of the meta file in a snapshot's directory.
func writeMetaSum(dir string) error {
	meta, err := readMeta(dir)
	if err != nil {
		return err
	}

	file := platform.AtomicFile{
		Path:         filepath.Join(dir, metaSum),
		SoleWriter:   true,
		BeforeRename: func() { failpoint.Hit(failpoint.SnapshotSum) },
	}
	return file.Replace(meta.sum())
}

// recordWriteError records a disk error so that it is reported as a health condition. Without this,
// hashicorp/raft would only log the error while the Raft log keeps growing.
func (s *snapshotStore) recordWriteError(err error) error {
	s.writeErr.Store(&err)
	return err
}

type snapshotSink struct {
	raft.SnapshotSink
	store    *snapshotStore
	name     foundSnapshot
	unsynced int  // bytes written since the last sync
	own      bool // written by this replica's state machine, which has verified the state
	closed   bool
}

// Write implements raft.SnapshotSink.
func (s *snapshotSink) Write(b []byte) (int, error) {
	k, err := s.SnapshotSink.Write(b)
	s.unsynced += k
	if err != nil {
		return k, s.store.recordWriteError(err)
	}
	if s.unsynced < syncBytes.Get() {
		return k, nil
	}

	s.unsynced = 0
	if err := s.sync(); err != nil {
		return k, s.store.recordWriteError(err)
	}
	return k, nil
}

// sync writes the content so far to the disk. It opens the file again, because the hashicorp/raft
// sink does not expose its own.
func (s *snapshotSink) sync() error {
	f, err := os.OpenFile(filepath.Join(s.store.pathOf(s.ID())+unfinished, contentFile), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	syncErr := f.Sync()
	return errors.Join(syncErr, f.Close())
}

// Cancel deletes an unfinished snapshot. The hashicorp/raft sink does not do this after a failed
// write: it leaves its files behind and keeps the content file open.
func (s *snapshotSink) Cancel() error {
	_ = s.SnapshotSink.Cancel() // would only repeat the write error
	dir := s.store.pathOf(s.ID()) + unfinished
	_ = os.Truncate(filepath.Join(dir, contentFile), 0) // frees the space of an open file
	return os.RemoveAll(dir)
}

// Close completes the snapshot and reads it back. If it is intact, the replica's own snapshot replaces
// older ones at once, and a leader's snapshot once it has been loaded; see finishInstall.
func (s *snapshotSink) Close() error {
	if s.closed { // both the state machine and hashicorp/raft close the sink
		return nil
	}

	failpoint.Hit(failpoint.SnapshotWritten)
	if err := s.SnapshotSink.Close(); err != nil {
		err = s.store.recordWriteError(err)
		return errors.Join(err, s.Cancel())
	}
	if err := s.store.check(s.name); err != nil {
		err = s.store.recordWriteError(fmt.Errorf("read snapshot back: %w", err))
		return errors.Join(err, s.store.discard(s.name.id))
	}

	s.closed = true
	failpoint.Hit(failpoint.SnapshotDone)
	if s.own {
		return s.store.supersede()
	}
	s.store.received.Store(&s.name.id)
	_, err := s.store.keepNewest(math.MaxInt)
	return err
}

// finishInstall keeps a received snapshot if the state machine has loaded it, and removes it otherwise.
// The replica could not restart from it, and a leader that resends it would displace all others.
func (s *snapshotStore) finishInstall(loaded bool) error {
	id := s.received.Swap(nil)
	switch {
	case id == nil: // the replica is starting
		return nil
	case loaded:
		return s.supersede()
	default:
		return s.discard(*id)
	}
}

// supersede lets a verified snapshot replace old snapshots, including any corrupt one.
func (s *snapshotStore) supersede() error {
	s.broken.Store(nil)
	s.writeErr.Store(nil)
	_, err := s.reap()
	return err
}

// discard removes a snapshot that has failed its verification.
func (s *snapshotStore) discard(id string) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	found, err := s.find()
	if err != nil {
		return err
	}
	s.setLatest(slices.DeleteFunc(found, func(f foundSnapshot) bool { return f.id == id }))
	return s.remove(id)
}

func (s *snapshotStore) setLatest(found []foundSnapshot) {
	if len(found) == 0 {
		s.latest.Store(nil)
	} else {
		s.latest.Store(&found[0])
	}
}

// reap removes all but the newest retainSnapshots snapshots and returns the remaining ones.
func (s *snapshotStore) reap() ([]foundSnapshot, error) { return s.keepNewest(retainSnapshots) }

// keepNewest updates s.latest, removes all but the newest n snapshots, and returns the remaining ones.
func (s *snapshotStore) keepNewest(n int) ([]foundSnapshot, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	found, err := s.find()
	if err != nil {
		return nil, err
	}
	s.setLatest(found)

	for len(found) > n {
		if err := s.remove(found[len(found)-1].id); err != nil {
			return nil, err
		}
		found = found[:len(found)-1]
	}
	return found, nil
}

// remove renames a snapshot before deleting its files, so that an interrupted removal does not leave a
// partial snapshot.
func (s *snapshotStore) remove(id string) error {
	dir := s.pathOf(id)
	if err := os.Rename(dir, dir+unfinished); err != nil {
		return fmt.Errorf("remove snapshot: %w", err)
	}
	failpoint.Hit(failpoint.SnapshotReap)
	if err := os.RemoveAll(dir + unfinished); err != nil {
		return fmt.Errorf("remove snapshot: %w", err)
	}
	return nil
}

// snapshotMeta is the content of a hashicorp/raft snapshot meta file.
type snapshotMeta struct {
	raft.SnapshotMeta
	CRC []byte // CRC-64/ECMA of the content
}

func readMeta(dir string) (snapshotMeta, error) {
	var m snapshotMeta
	data, err := os.ReadFile(filepath.Join(dir, metaFile))
	if err != nil {
		return m, err
	}
	err = json.Unmarshal(data, &m)
	return m, err
}

// sum returns the content of meta.sum. It covers every field that is known when a snapshot is
// created. Size and CRC are verified against the content instead. The encoding is part of directory
// format v4 and must not change.
func (m *snapshotMeta) sum() []byte {
	servers := [][3]string{}
	for _, s := range m.Configuration.Servers {
		servers = append(servers, [3]string{s.Suffrage.String(), string(s.ID), string(s.Address)})
	}
	text, err := json.Marshal([]any{m.Version, m.ID, m.Index, m.Term, m.ConfigurationIndex, servers})
	if err != nil {
		return nil // cannot fail, because the fields are numbers and strings
	}
	return checksum(text)
}
