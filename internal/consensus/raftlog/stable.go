package raftlog

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"syscall"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/types"

	"github.com/stavedb/stave/internal/failpoint"
)

// walName is the directory of raft-wal in Config.Dir. Frozen.
const walName = "wal"

// StableFiles are the two copies of the stable store in Config.Dir. Frozen.
var StableFiles = [2]string{"stable-1.db", "stable-2.db"}

// stableFile keeps term and vote, and raft-wal's list of segments, as one value: no part can
// be lost or rolled back without the others. It has two copies, so that damage to one loses no
// data. Each write to a copy is atomic, so both are written in parallel, and a change takes
// the two serial fsyncs of one bbolt commit.
type stableFile struct {
	writing sync.Mutex // guards copies
	copies  [2]boltFile

	mu     sync.Mutex // guards what follows; never held while the disk is waited for
	state  stableState
	synced syncedEntries // the present value; state has the value at its last change
}

// stableState is the value of a copy, as JSON. Frozen: log format 1.
type stableState struct {
	Version  uint64            `json:"version"` // incremented by each change
	Values   map[string][]byte `json:"values"`  // what raft stored, by key
	Segments segmentState      `json:"segments"`
}

// segmentState is raft-wal's list of segments, and the number of entries that the newest one
// must have.
type segmentState struct {
	types.PersistentState
	Synced syncedEntries
}

// syncedEntries is the number of synced entries in the newest segment that has any. Each
// change of the stable file records it, and the first entries of a segment are recorded
// before they are acknowledged. A segment file with fewer entries has lost some, or is an
// older copy. Before that record a kill or power loss may have left the file in any state,
// and it counts as new.
type syncedEntries struct {
	Segment uint64 // its id; 0 for none
	Entries uint64
}

// openStable reads the newer intact copy and makes the other copy equal, because the values
// that raft reads now must not be lost later. If there is no copy, the directory is new, or
// has segments that are in no list, see segmentList.Load.
func openStable(dir string, log *slog.Logger) (*stableFile, error) {
	s := &stableFile{}
	var damage error
	intact := false
	for i, name := range StableFiles {
		s.copies[i].path = filepath.Join(dir, name)
		var st stableState
		value, err := s.copies[i].read()
		if err == nil {
			err = json.Unmarshal(value, &st)
		}
		switch {
		case errors.Is(err, fs.ErrNotExist):
		case err != nil:
			damage = errors.Join(damage, err)
		case !intact || st.Version > s.state.Version:
			intact, s.state = true, st
		}
	}
	if damage != nil {
		if !intact {
			return nil, fmt.Errorf("no intact copy of the stable store: %w", damage)
		}
		log.Warn("repairing a damaged copy of the stable store", "error", damage)
	}
	s.synced = s.state.Segments.Synced
	if err := s.writeCopies(s.state); err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

// writeCopies returns when both copies are durable.
func (s *stableFile) writeCopies(st stableState) error {
	value, err := json.Marshal(st)
	if err != nil {
		return fmt.Errorf("encode stable state: %w", err)
	}
	var errs [len(s.copies)]error
	var writers sync.WaitGroup
	for i := range s.copies {
		writers.Go(func() {
			errs[i] = s.copies[i].write(value)
			failpoint.Hit(failpoint.StableWritten)
		})
	}
	writers.Wait()
	return cmp.Or(errs[:]...)
}

func (s *stableFile) close() error {
	s.writing.Lock()
	defer s.writing.Unlock()
	return errors.Join(s.copies[0].close(), s.copies[1].close())
}

// sync sets the synced entries for the next change, and reports whether that change must be
// made now, because these are the first entries of their segment.
func (s *stableFile) sync(now syncedEntries) (first bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.synced = now
	return now.Segment != s.state.Segments.Synced.Segment
}

// flush stores the synced entries if they are newer than the last change. It is called at a
// clean end.
func (s *stableFile) flush() error {
	s.mu.Lock()
	stored := s.synced == s.state.Segments.Synced
	s.mu.Unlock()
	if stored {
		return nil
	}
	return s.change(func(*stableState) {})
}

// load returns the state, which the caller must not change.
func (s *stableFile) load() stableState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

// change applies f to the state and makes the result durable.
func (s *stableFile) change(f func(*stableState)) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	s.mu.Lock()
	st := s.state
	st.Segments.Synced = s.synced
	s.mu.Unlock()
	st.Values = maps.Clone(st.Values)
	f(&st)
	st.Version++
	if err := s.writeCopies(st); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state = st
	return nil
}

// raft stores a vote under these keys, the term first, and acts on it only after both calls.
// They become one write. That saves fsyncs in every election, and a crash cannot leave the new
// term with an older candidate, for which raft would vote again without checking its log.
const (
	voteTerm      = "LastVoteTerm"
	voteCandidate = "LastVoteCand"
)

// stableStore implements raft.StableStore.
type stableStore struct {
	disk     *disk
	voteTerm []byte // waits for its candidate; only raft's main goroutine uses it
}

var _ raft.StableStore = (*stableStore)(nil)

// errNotFound must have this text, which raft compares.
var errNotFound = errors.New("not found")

// Set implements raft.StableStore.
func (s *stableStore) Set(key, val []byte) error {
	values := map[string][]byte{string(key): bytes.Clone(val)}
	switch string(key) {
	case voteTerm:
		s.voteTerm = values[voteTerm]
		return nil
	case voteCandidate:
		if s.voteTerm != nil {
			values[voteTerm] = s.voteTerm
		}
	}
	return exitIfClosed(s.disk.run(newJob(OpSet, func(logFile) error {
		failpoint.Hit(failpoint.StableBegin)
		if err := s.disk.stable.change(func(st *stableState) {
			if st.Values == nil {
				st.Values = map[string][]byte{}
			}
			maps.Copy(st.Values, values)
		}); err != nil {
			return err
		}
		failpoint.Hit(failpoint.StableDone)
		return nil
	})))
}

// SetUint64 implements raft.StableStore.
func (s *stableStore) SetUint64(key []byte, val uint64) error {
	return s.Set(key, binary.BigEndian.AppendUint64(nil, val))
}

// Get implements raft.StableStore. It never waits for the disk.
func (s *stableStore) Get(key []byte) ([]byte, error) {
	val, ok := s.disk.stable.load().Values[string(key)]
	if !ok {
		return nil, errNotFound
	}
	return bytes.Clone(val), nil
}

// GetUint64 implements raft.StableStore.
func (s *stableStore) GetUint64(key []byte) (uint64, error) {
	val, err := s.Get(key)
	if err == nil && len(val) != 8 {
		err = fmt.Errorf("%w: %s has %d bytes, want 8", ErrCorrupt, key, len(val))
	}
	if err != nil {
		return 0, err
	}
	return binary.BigEndian.Uint64(val), nil
}

// LockedFile is a file or directory that this process has locked.
type LockedFile struct{ *os.File }

// Close unlocks and closes the file. Closing alone would not be enough: a child process that the
// host program is starting shares the descriptor, and with it the lock, until its exec.
func (f LockedFile) Close() error {
	return errors.Join(syscall.Flock(int(f.Fd()), syscall.LOCK_UN), f.File.Close())
}

// Lock opens and locks a file or a directory. The lock lasts until the returned file is
// closed. The error is ErrLocked if it is already locked.
func Lock(path string, flag int) (LockedFile, error) {
	f, err := os.OpenFile(path, flag, 0o600)
	if err != nil {
		return LockedFile{}, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return LockedFile{}, errors.Join(fmt.Errorf("lock %s: %w", path, ErrLocked), f.Close())
	}
	return LockedFile{f}, nil
}

// SyncDir makes the names in a directory durable.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
