package raftlog

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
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

// stableNames are the two copies of the stable file in Config.Dir. Frozen.
var stableNames = [2]string{"stable-1", "stable-2"}

// stablePage is the unit of the size of a copy: a file that keeps its size is synced faster.
const stablePage = 16 << 10

// stableFile keeps term and vote, and raft-wal's list of segments, as one value: no part can
// be lost or set back without the others. It has two copies that are written one after the
// other, so that an interrupted write, or damage to one copy, loses no data.
type stableFile struct {
	dir     string
	writing sync.Mutex // held while the copies are written
	next    int        // the copy to write first. Invariant: the other one is intact and durable

	mu     sync.Mutex // guards what follows; never held while the disk is waited for
	state  stableState
	synced syncedEntries // the present value; state has the value at its last change
}

// stableState is the content of a copy: JSON after a line with its CRC-32C and length.
// Blanks fill the rest. Frozen: log format 1.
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
func openStable(dir string) (*stableFile, error) {
	s := &stableFile{dir: dir}
	best, gone := -1, 0
	var damage error
	for i := range stableNames {
		st, err := s.read(i)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			gone++
		case err != nil:
			damage = err
		case best < 0 || st.Version > s.state.Version:
			best, s.state = i, st
		}
	}
	if best < 0 && damage != nil {
		// The first start may have been cut off while it wrote the first copy.
		segments, err := os.ReadDir(filepath.Join(dir, walName))
		if gone == 0 || err != nil || len(segments) > 0 {
			return nil, fmt.Errorf("%w: neither %s nor %s in %s is whole", damage, stableNames[0], stableNames[1], dir)
		}
	}
	s.next, s.synced = 1-max(best, 0), s.state.Segments.Synced
	return s, errors.Join(s.writeCopies(s.state), SyncDir(dir))
}

// read returns the content of a copy, or ErrLost if it is damaged.
func (s *stableFile) read(i int) (st stableState, err error) {
	data, err := os.ReadFile(filepath.Join(s.dir, stableNames[i]))
	if err != nil {
		return st, err
	}
	var sum, size int
	head, rest, _ := bytes.Cut(data, []byte("\n"))
	if _, err := fmt.Sscanf(string(head), stableHead, &sum, &size); err != nil || size < 0 || size > len(rest) ||
		uint32(sum) != crc32.Checksum(rest[:size], castagnoli) || json.Unmarshal(rest[:size], &st) != nil {
		return st, ErrLost
	}
	return st, nil
}

const stableHead = "%08x %d"

// writeCopies writes the copies one after the other.
func (s *stableFile) writeCopies(st stableState) error {
	for range stableNames {
		if err := s.write(s.next, st); err != nil {
			return err
		}
		s.next = 1 - s.next
		failpoint.Hit(failpoint.StableWritten)
	}
	return nil
}

// write replaces the content of a copy and returns when it is durable.
func (s *stableFile) write(i int, st stableState) error {
	text, err := json.Marshal(st)
	if err != nil {
		return fmt.Errorf("encode %s: %w", stableNames[i], err)
	}
	data := append(fmt.Appendf(nil, stableHead+"\n", crc32.Checksum(text, castagnoli), len(text)), text...)
	data = append(data, bytes.Repeat([]byte{' '}, stablePage-len(data)%stablePage)...)
	f, err := os.OpenFile(filepath.Join(s.dir, stableNames[i]), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(data, 0)
	if err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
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

// raft stores a vote under these keys, the term first. A kill between the two writes must
// not leave the new term with the candidate of an older one: raft would treat that as a vote
// it has given, and repeat it without a check of the candidate's log. So a write of the term
// deletes the candidate.
const (
	voteTerm      = "LastVoteTerm"
	voteCandidate = "LastVoteCand"
)

// stableStore implements raft.StableStore.
type stableStore struct{ disk *disk }

var _ raft.StableStore = stableStore{}

// errNotFound must have this text, which raft compares.
var errNotFound = errors.New("not found")

// Set implements raft.StableStore.
func (s stableStore) Set(key, val []byte) error {
	return exitIfClosed(s.disk.run(newJob(OpSet, func(logFile) error {
		failpoint.Hit(failpoint.StableBegin)
		if err := s.disk.stable.change(func(st *stableState) {
			if st.Values == nil {
				st.Values = map[string][]byte{}
			}
			st.Values[string(key)] = bytes.Clone(val)
			if string(key) == voteTerm {
				delete(st.Values, voteCandidate)
			}
		}); err != nil {
			return err
		}
		failpoint.Hit(failpoint.StableDone)
		return nil
	})))
}

// SetUint64 implements raft.StableStore.
func (s stableStore) SetUint64(key []byte, val uint64) error {
	return s.Set(key, binary.BigEndian.AppendUint64(nil, val))
}

// Get implements raft.StableStore. It never waits for the disk.
func (s stableStore) Get(key []byte) ([]byte, error) {
	val, ok := s.disk.stable.load().Values[string(key)]
	if !ok {
		return nil, errNotFound
	}
	return bytes.Clone(val), nil
}

// GetUint64 implements raft.StableStore.
func (s stableStore) GetUint64(key []byte) (uint64, error) {
	val, err := s.Get(key)
	if err == nil && len(val) != 8 {
		err = fmt.Errorf("%w: %s has %d bytes, want 8", ErrCorrupt, key, len(val))
	}
	if err != nil {
		return 0, err
	}
	return binary.BigEndian.Uint64(val), nil
}

// Lock opens and locks a file or a directory. The lock lasts until the returned file is
// closed. The error is ErrLocked if it is already locked.
func Lock(path string, flag int) (*os.File, error) {
	f, err := os.OpenFile(path, flag, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(fmt.Errorf("lock %s: %w", path, ErrLocked), f.Close())
	}
	return f, nil
}

// SyncDir makes the names in a directory durable.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
