package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"runtime"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/failpoint"
)

const (
	// maxAppendBytes bounds one append: raft-wal keeps file offsets in 32 bits, and all
	// other writes wait for the append.
	maxAppendBytes = 4 << 20
	// maxEntryBytes is half the size of the largest entry that raft-wal can read back.
	maxEntryBytes = 32 << 20
	// maxCacheBytes bounds the entries kept in memory, whatever their number.
	maxCacheBytes = 32 << 20
	// maxPending is how many entries a pending append may have. Larger appends already
	// share one sync, and commands that arrive during the sync make the next batch.
	maxPending = 4
)

// pendingAppend is an append that returned to raft before it was synced.
//
// A leader has to store an entry and to send it. hashicorp/raft does these one after the
// other, so that a command waits for two syncs in a row. A small append of a leader returns
// as soon as the disk's goroutine has it, and the followers write at the same time. There
// is at most one pending append, and every other write waits for it. The owner must delay
// every step that depends on the sync, see Stores.Synced.
type pendingAppend struct {
	first uint64
	done  <-chan struct{} // closed when it is synced
}

var (
	_ raft.LogStore          = (*Stores)(nil)
	_ raft.MonotonicLogStore = (*Stores)(nil)
)

// IsMonotonic is true: raft then empties the log after a snapshot install instead of
// trusting a gap.
func (s *Stores) IsMonotonic() bool { return true }

// load reads the bounds of a log that was opened for the first time.
func (s *Stores) load(f logFile) error {
	first, err1 := f.FirstIndex()
	last, err2 := f.LastIndex()
	s.mu.first, s.mu.last, s.synced = first, last, last
	return errors.Join(err1, err2)
}

// FirstIndex implements raft.LogStore. It never waits for the disk.
func (s *Stores) FirstIndex() (uint64, error) {
	first, _ := s.bounds()
	return first, nil
}

// LastIndex implements raft.LogStore. It never waits for the disk.
func (s *Stores) LastIndex() (uint64, error) {
	_, last := s.bounds()
	return last, nil
}

func (s *Stores) bounds() (first, last uint64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.mu.first, s.mu.last
}

// GetLog implements raft.LogStore. It returns only raft.ErrLogNotFound. raft panics on any
// other error while it applies entries or starts, so such an error is reported through
// Config.OnFatal, and the call blocks until Close.
func (s *Stores) GetLog(index uint64, l *raft.Log) error {
	got, err := s.Get(index)
	if err == nil || errors.Is(err, raft.ErrLogNotFound) {
		*l = got
		return err
	}
	if !errors.Is(err, errClosed) {
		s.disk.health.end(err)
	}
	<-s.disk.closing
	return exitIfClosed(errClosed)
}

// Get returns one verified entry, from memory if it is recent. Errors: raft.ErrLogNotFound,
// ErrCorrupt, and errClosed. After an error it neither blocks nor calls a callback. Its
// Data may be shared and must not be changed.
func (s *Stores) Get(index uint64) (l raft.Log, err error) {
	s.mu.RLock()
	within := index != 0 && index >= s.mu.first && index <= s.mu.last
	recent := within && s.mu.last-index < uint64(len(s.mu.recent))
	if recent {
		l = *s.mu.recent[uint64(len(s.mu.recent))-1-(s.mu.last-index)]
	}
	s.mu.RUnlock()
	if !within {
		return l, raft.ErrLogNotFound
	}
	if !recent {
		err = s.disk.read(func(f logFile) error { return readEntry(f, index, &l) })
		if errors.Is(err, raft.ErrLogNotFound) {
			if first, last := s.bounds(); index < first || index > last { // deleted meanwhile
				return l, err
			}
			err = fmt.Errorf("%w: entry %d is missing inside the log", ErrCorrupt, index)
		}
	}
	if err == nil && l.Type == raft.LogCommand && s.cfg.Verify != nil {
		if bad := s.cfg.Verify(l.Data); bad != nil {
			err = fmt.Errorf("%w: entry %d: %w", ErrCorrupt, index, bad)
		}
	}
	return l, err
}

// StoreLog implements raft.LogStore.
func (s *Stores) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore. It returns only errGap and errTooLarge. A crash may
// leave a prefix of logs.
func (s *Stores) StoreLogs(logs []*raft.Log) error {
	_, last := s.bounds()
	for _, l := range logs {
		if last != 0 && l.Index != last+1 || l.Index == 0 {
			return fmt.Errorf("index %d after %d: %w", l.Index, last, errGap)
		}
		if entryBytes(l) > maxEntryBytes {
			return fmt.Errorf("entry %d of %d bytes: %w", l.Index, entryBytes(l), errTooLarge)
		}
		last = l.Index
	}
	for len(logs) > 0 {
		n, bytes := 1, entryBytes(logs[0])
		for n < len(logs) && bytes+entryBytes(logs[n]) <= maxAppendBytes {
			bytes += entryBytes(logs[n])
			n++
		}
		if err := s.append(logs[:n]); err != nil {
			return exitIfClosed(err)
		}
		logs = logs[n:]
	}
	return nil
}

func entryBytes(l *raft.Log) int { return len(l.Data) + len(l.Extensions) }

// append stores entries with one sync, and waits for the sync unless the append may be
// pending.
func (s *Stores) append(logs []*raft.Log) error {
	sealed := make([]*raft.Log, len(logs))
	for i, l := range logs {
		sealed[i] = sealEntry(l)
	}
	var took time.Duration
	j := newJob(OpAppend, func(f logFile) error {
		failpoint.Hit(failpoint.AppendBegin)
		start := time.Now()
		if err := f.StoreLogs(sealed); err != nil {
			return err
		}
		took = time.Since(start)
		failpoint.Hit(failpoint.AppendDone)
		return nil
	})
	pending := s.mayBePending(logs)
	j.then = func() {
		s.synced = logs[len(logs)-1].Index
		s.cfg.OnAppend(len(logs), took)
		if !pending {
			s.add(logs, nil)
			return
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.mu.pending = nil
	}
	if pending {
		s.add(logs, &pendingAppend{first: logs[0].Index, done: j.done})
		return s.disk.submit(j)
	}
	return s.disk.run(j)
}

func (s *Stores) mayBePending(logs []*raft.Log) bool {
	s.mu.RLock()
	busy := s.mu.pending != nil
	s.mu.RUnlock()
	if busy || len(logs) > maxPending {
		return false
	}
	for _, l := range logs {
		if l.Type != raft.LogCommand {
			return false
		}
	}
	return s.cfg.AllowPending()
}

// add makes entries visible to readers, and drops the oldest entries from memory.
func (s *Stores) add(logs []*raft.Log, pending *pendingAppend) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.last == 0 {
		s.mu.first = logs[0].Index
	}
	for _, l := range logs {
		s.mu.recent = append(s.mu.recent, l)
		s.mu.bytes += entryBytes(l)
		for len(s.mu.recent) > s.cfg.cacheEntries || s.mu.bytes > maxCacheBytes && len(s.mu.recent) > 1 {
			s.mu.bytes -= entryBytes(s.mu.recent[0])
			s.mu.recent[0] = nil
			s.mu.recent = s.mu.recent[1:]
		}
	}
	s.mu.last = logs[len(logs)-1].Index
	s.mu.pending = pending
}

// WaitSynced returns when everything that raft has stored up to an index, which may lie
// beyond the end of the log, is on the disk. It is for goroutines of raft: after Close it
// ends them, like every blocked call.
func (s *Stores) WaitSynced(index uint64) {
	for {
		s.mu.RLock()
		p := s.mu.pending
		s.mu.RUnlock()
		if p == nil || index < p.first {
			return
		}
		select {
		case <-p.done:
		case <-s.disk.closing:
			runtime.Goexit()
		}
	}
}

// DeleteRange implements raft.LogStore: a prefix or a suffix. It returns only
// errMiddle.
func (s *Stores) DeleteRange(lo, hi uint64) error { return exitIfClosed(s.deleteRange(lo, hi)) }

// deleteRange hides the entries from readers and then deletes them.
func (s *Stores) deleteRange(lo, hi uint64) error {
	s.mu.Lock()
	first, last := s.mu.first, s.mu.last
	switch {
	case last == 0 || lo > hi || lo > last || hi < first:
		s.mu.Unlock()
		return nil
	case lo > first && hi < last:
		s.mu.Unlock()
		return fmt.Errorf("delete %d to %d of %d to %d: %w", lo, hi, first, last, errMiddle)
	case hi < last:
		s.mu.first = hi + 1
	default:
		s.mu.last = lo - 1
		if lo <= first {
			lo = 0 // includes entries that a compaction has not deleted yet
			s.mu.first, s.mu.last = 0, 0
		}
		s.mu.recent, s.mu.bytes = nil, 0
	}
	s.mu.Unlock()
	return s.disk.run(newJob(OpDelete, func(f logFile) error { return s.delete(f, lo, hi) }))
}

// delete deletes the existing entries of [lo, hi].
func (s *Stores) delete(f logFile, lo, hi uint64) error {
	if hi >= s.synced { // a suffix
		s.synced = min(s.synced, max(lo, 1)-1)
	}
	if last, err := f.LastIndex(); err != nil || last == 0 {
		return err
	}
	begin, done := failpoint.DeleteBegin, failpoint.DeleteDone
	if lo == 0 {
		begin, done = failpoint.EmptyBegin, failpoint.EmptyDone
	}
	failpoint.Hit(begin)
	if err := f.DeleteRange(lo, hi); err != nil {
		return err
	}
	failpoint.Hit(done)
	return nil
}

// rewind checks that a log that was opened again has every entry acknowledged to raft. It
// removes entries of a failed append, which are then written again: after a failed fsync
// the kernel may mark pages as clean that never reached the disk.
func (s *Stores) rewind(f logFile) error {
	last, err := f.LastIndex()
	if err != nil || last == s.synced {
		return err
	}
	if last < s.synced {
		return fmt.Errorf("%w: entry %d was synced, and after opening it again the log ends at %d", ErrCorrupt, s.synced, last)
	}
	return f.DeleteRange(s.synced+1, last)
}

// exitIfClosed ends the calling goroutine of raft if the stores are closed: raft would panic on
// an error, and its Shutdown would wait for a call that never returns.
func exitIfClosed(err error) error {
	if errors.Is(err, errClosed) {
		runtime.Goexit()
	}
	return err
}

// sumLen is the length of the checksum after the data of every stored entry. Frozen: log
// format 1.
const sumLen = 4

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// entrySum covers all fields of an entry that raft uses. So it also detects a flipped bit
// in a term or a configuration entry, which a checksum inside the data cannot. It omits
// AppendedAt, which is only for operators.
func entrySum(l *raft.Log, data []byte) uint32 {
	var head [25]byte
	binary.BigEndian.PutUint64(head[0:], l.Index)
	binary.BigEndian.PutUint64(head[8:], l.Term)
	head[16] = byte(l.Type)
	binary.BigEndian.PutUint64(head[17:], uint64(len(data)))
	c := crc32.Update(0, castagnoli, head[:])
	c = crc32.Update(c, castagnoli, data)
	return crc32.Update(c, castagnoli, l.Extensions)
}

// sealEntry returns a copy of l whose data ends with the checksum; l and its data are not
// changed, because raft still uses both.
func sealEntry(l *raft.Log) *raft.Log {
	out := *l
	out.Data = make([]byte, len(l.Data), len(l.Data)+sumLen)
	copy(out.Data, l.Data)
	out.Data = binary.BigEndian.AppendUint32(out.Data, entrySum(l, l.Data))
	return &out
}

// readEntry reads one entry from the file, verifies it and removes the checksum.
func readEntry(f logFile, index uint64, l *raft.Log) error {
	err := f.GetLog(index, l)
	if errors.Is(err, raft.ErrLogNotFound) {
		return raft.ErrLogNotFound // raft compares, it does not unwrap
	}
	n := len(l.Data) - sumLen
	switch {
	case err != nil:
	case l.Index != index:
		err = fmt.Errorf("holds index %d", l.Index)
	case n < 0 || binary.BigEndian.Uint32(l.Data[n:]) != entrySum(l, l.Data[:n]):
		err = errors.New("checksum does not match")
	case n == 0:
		l.Data = nil
	default:
		l.Data = l.Data[:n:n]
	}
	if err != nil {
		return fmt.Errorf("%w: entry %d: %w", ErrCorrupt, index, err)
	}
	return nil
}
