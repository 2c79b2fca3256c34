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
	"path/filepath"
	"sync"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/types"

	"github.com/stavedb/stave/internal/consensus/failpoint"
)

// walName is the raft-wal subdirectory of Config.Dir. It is part of the disk format and must not
// change.
const walName = "wal"

// StableFiles are the names of the two copies of the stable store in Config.Dir. They are part of
// the disk format and must not change.
var StableFiles = [2]string{"stable-1.db", "stable-2.db"}

// stableFile stores the term, the vote and the raft-wal segment list as a single value, so that no
// part can be lost or rolled back independently. It keeps two copies, so that no data is lost if
// one copy is corrupted. Each write to a copy is atomic, so both copies can be written in parallel.
// A change therefore takes only as long as the two sequential fsyncs of one bbolt commit.
type stableFile struct {
	writing  sync.Mutex // protects copies
	copies   [2]boltFile
	monitor  fileMonitor // also covers the segments
	repaired error       // the corruption of one copy when the store was opened, or nil

	mu     sync.Mutex // protects the fields below; never held during I/O
	state  stableState
	synced syncedEntries // the current count, which may be newer than the count in the state field
}

// stableState is the value of each copy, encoded as JSON. It is part of log format 1 and must not
// change.
type stableState struct {
	Version  uint64            `json:"version"` // incremented by each change
	Values   map[string][]byte `json:"values"`  // values stored by hashicorp/raft
	Segments segmentState      `json:"segments"`
}

// segmentState holds the raft-wal segment list and the minimum number of entries that the newest
// segment must contain.
type segmentState struct {
	types.PersistentState
	Synced syncedEntries
}

// syncedEntries is the number of synced entries in the newest non-empty segment. A segment file
// with fewer entries has lost data or is an older copy.
//
// The count is saved with every change to the stable file. It is also saved before the first
// entries of a segment are acknowledged. Until then, a crash or power loss may leave the segment
// file in any state, so the segment is treated as new.
type syncedEntries struct {
	Segment uint64 // segment ID, or 0 if there is none
	Entries uint64
}

// openStable reads the newest intact copy and rewrites both copies from it, so that a value that
// Raft has read cannot be lost later. If neither copy exists, either the directory is new or its
// segment list has been lost; see segmentList.Load.
func openStable(dir string, log *slog.Logger) (*stableFile, error) {
	s := &stableFile{}
	var corruption error
	intact := false
	for i, name := range StableFiles {
		s.copies[i].path = filepath.Join(dir, name)
		s.copies[i].monitor = &s.monitor
		st, err := readCopy(&s.copies[i])
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}

		switch {
		case err != nil:
			corruption = errors.Join(corruption, err)
		case !intact || st.Version > s.state.Version:
			intact = true
			s.state = st
		}
	}

	if corruption != nil {
		if !intact {
			return nil, fmt.Errorf("no intact copy of the stable store: %w", corruption)
		}
		log.Warn("repairing a corrupt copy of the stable store", "error", corruption)
		s.repaired = corruption
	}

	s.synced = s.state.Segments.Synced
	if err := s.writeCopies(s.state); err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

func readCopy(file *boltFile) (stableState, error) {
	value, err := file.read()
	if err != nil {
		return stableState{}, err
	}

	var st stableState
	err = json.Unmarshal(value, &st)
	return st, err
}

// writeCopies writes st to both copies and returns once they are durable.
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

// setSynced sets the count of synced entries. The count is normally written with the next change to the
// file. The method returns true if the count must be written immediately, which is the case for the
// first entries of a segment.
func (s *stableFile) setSynced(now syncedEntries) (first bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.synced = now
	return now.Segment != s.state.Segments.Synced.Segment
}

// flush writes the count of synced entries if it has changed since the last write. It is called on
// a clean shutdown.
func (s *stableFile) flush() error {
	s.mu.Lock()
	stored := s.synced == s.state.Segments.Synced
	s.mu.Unlock()
	if stored {
		return nil
	}
	return s.change(func(*stableState) {})
}

// load returns the state, which the caller must not modify.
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

// The keys that hashicorp/raft writes. They are part of log format 1 and must not change.
//
// The library stores a vote with two calls, first the term and then the candidate. It acts on the
// vote only after both calls. This package combines the two calls into one write, which saves fsyncs
// in every election. It also prevents a crash from leaving the new term paired with the candidate of
// an older term. After such a crash, the library would vote for that candidate again without checking
// the candidate's log.
const (
	currentTerm   = "CurrentTerm"
	voteTerm      = "LastVoteTerm"
	voteCandidate = "LastVoteCand"
)

// stableStore implements raft.StableStore. It reports success for a vote's term that is only
// buffered, which is safe only if the candidate follows at once. The library does not promise that,
// so any other sequence of calls is fatal.
type stableStore struct {
	disk     *disk
	voteTerm []byte // buffered until the candidate is set; used only by Raft's main goroutine
}

var _ raft.StableStore = (*stableStore)(nil)

// errNotFound must have exactly this message, because hashicorp/raft matches the error by its
// message.
var errNotFound = errors.New("not found")

// Set implements raft.StableStore.
func (s *stableStore) Set(key, val []byte) error {
	name := string(key)
	if err := s.checkWrite(name); err != nil {
		return s.disk.stopRaft(err)
	}

	values := map[string][]byte{name: bytes.Clone(val)}
	switch name {
	case voteTerm:
		s.voteTerm = values[voteTerm]
		return nil
	case voteCandidate:
		values[voteTerm] = s.voteTerm
		s.voteTerm = nil
	}

	j := newJob(OpSet, func(logFile) error { return s.disk.stable.setValues(values) })
	err := s.disk.run(j)
	return exitIfClosed(err)
}

// checkWrite returns an error unless key is known, and is the candidate exactly if a term is buffered.
func (s *stableStore) checkWrite(key string) error {
	isKnown := key == currentTerm || key == voteTerm || key == voteCandidate
	isWithinVote := s.voteTerm != nil

	switch {
	case !isKnown:
		return fmt.Errorf("%w: it wrote the unknown key %s", ErrIncompatibleRaft, key)
	case key == voteCandidate && !isWithinVote:
		return fmt.Errorf("%w: it wrote %s without writing %s first", ErrIncompatibleRaft, key, voteTerm)
	case key != voteCandidate && isWithinVote:
		return fmt.Errorf("%w: it wrote %s between %s and %s", ErrIncompatibleRaft, key, voteTerm, voteCandidate)
	}
	return nil
}

// setValues durably stores values in one write.
func (s *stableFile) setValues(values map[string][]byte) error {
	failpoint.Hit(failpoint.StableBegin)
	err := s.change(func(st *stableState) {
		if st.Values == nil {
			st.Values = map[string][]byte{}
		}
		maps.Copy(st.Values, values)
	})
	if err != nil {
		return err
	}

	failpoint.Hit(failpoint.StableDone)
	return nil
}

// SetUint64 implements raft.StableStore.
func (s *stableStore) SetUint64(key []byte, val uint64) error {
	return s.Set(key, binary.BigEndian.AppendUint64(nil, val))
}

// Get implements raft.StableStore. It never waits for the disk.
func (s *stableStore) Get(key []byte) ([]byte, error) {
	name := string(key)
	readsVote := name == voteTerm || name == voteCandidate
	if readsVote && s.voteTerm != nil {
		err := fmt.Errorf("%w: it read %s between writing %s and %s", ErrIncompatibleRaft, key, voteTerm, voteCandidate)
		return nil, s.disk.stopRaft(err)
	}

	val, ok := s.disk.stable.load().Values[name]
	if !ok {
		return nil, errNotFound
	}
	return bytes.Clone(val), nil
}

// GetUint64 implements raft.StableStore.
func (s *stableStore) GetUint64(key []byte) (uint64, error) {
	val, err := s.Get(key)
	if err != nil {
		return 0, err
	}
	if len(val) != 8 {
		return 0, fmt.Errorf("%w: %s is %d bytes, expected 8", ErrCorrupt, key, len(val))
	}
	return binary.BigEndian.Uint64(val), nil
}
