package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"runtime"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/consensus/failpoint"
)

const (
	// maxEntryBytes limits the size of one entry. It is half of the maximum size that raft-wal can
	// read back.
	maxEntryBytes = 32 << 20
	// maxPendingEntryBytes is the size of the largest entry that may be pending. It is not a knob, because
	// a leader finds out that its disk is slow from followers that sync a pending entry first.
	maxPendingEntryBytes = 4 << 20
	// maxCacheBytes limits the total size of the cached entries, regardless of their number.
	maxCacheBytes = 32 << 20
)

// maxAppendBytes limits the size of one append, because raft-wal uses 32-bit file offsets and
// all other writes wait for the append.
var maxAppendBytes = knob.New("raftlog.maxAppendBytes", 4<<20, 1<<10)

// pendingAppend is a group of appends that have returned to hashicorp/raft but have not been synced
// yet. They are written with one sync.
//
// hashicorp/raft stores entries on its main goroutine. If that waited for the sync, a leader would
// start replicating an entry only after its own sync, and a follower would neither apply committed
// entries nor accept further ones during a sync. So an append of commands returns as soon as the
// writer goroutine has it in its queue (Raft dissertation, section 10.2.1).
//
// At most two groups are pending: one that is being written, and one that collects the appends that
// arrive meanwhile. Every other write waits for them. The owner of the stores must delay every step
// that depends on the sync; see Stores.Synced.
type pendingAppend struct {
	first uint64
	done  <-chan struct{} // closed once the entries are synced
	// Stores.mu protects the remaining fields. No entry is added once the started flag is set.
	checksummed []*raft.Log
	bytes       int
	started     bool
}

var (
	_ raft.LogStore          = (*Stores)(nil)
	_ raft.MonotonicLogStore = (*Stores)(nil)
)

// IsMonotonic implements raft.MonotonicLogStore. It returns true, so that hashicorp/raft clears the
// log after installing a snapshot instead of leaving a gap. See
// https://github.com/hashicorp/raft/issues/697.
func (s *Stores) IsMonotonic() bool { return true }

// load reads the first and last index when the log is first opened.
func (s *Stores) load(f logFile) error {
	first, err1 := f.FirstIndex()
	last, err2 := f.LastIndex()
	s.mu.first = first
	s.mu.last = last
	s.synced = last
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

// GetLog implements raft.LogStore. The only error that it returns is raft.ErrLogNotFound.
// hashicorp/raft panics on any other error during startup or while it applies entries, so such
// errors are reported through Config.OnFatal and the call blocks until Close.
func (s *Stores) GetLog(index uint64, l *raft.Log) error {
	got, err := s.Get(index)
	if err == nil || errors.Is(err, raft.ErrLogNotFound) {
		*l = got
		return err
	}
	return s.disk.stopRaft(err)
}

// Get returns a verified entry, from the cache if it is recent. It can fail with
// raft.ErrLogNotFound, ErrCorrupt or errClosed. Unlike GetLog, it does not block or invoke a
// callback after an error. The entry's Data may be shared and must not be modified.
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
		if err := s.readFromDisk(index, &l); err != nil {
			return l, err
		}
	}

	if l.Type == raft.LogCommand && s.cfg.Verify != nil {
		if err := s.cfg.Verify(l.Data); err != nil {
			return l, fmt.Errorf("%w: entry %d: %w", ErrCorrupt, index, err)
		}
	}
	return l, nil
}

// readFromDisk reads an entry that was within the bounds of the log a moment ago.
func (s *Stores) readFromDisk(index uint64, l *raft.Log) error {
	err := s.disk.read(func(f logFile) error { return readEntry(f, index, l) })
	if !errors.Is(err, raft.ErrLogNotFound) {
		return err
	}
	if first, last := s.bounds(); index < first || index > last { // deleted concurrently
		return err
	}
	return fmt.Errorf("%w: entry %d is missing from the middle of the log", ErrCorrupt, index)
}

// StoreLog implements raft.LogStore.
func (s *Stores) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore. The only errors that it returns are errGap and errTooLarge.
// If the process crashes during the call, only a prefix of the entries may have been stored.
func (s *Stores) StoreLogs(logs []*raft.Log) error {
	_, last := s.bounds()
	for _, l := range logs {
		leavesGap := last != 0 && l.Index != last+1
		if leavesGap || l.Index == 0 {
			return fmt.Errorf("index %d after %d: %w", l.Index, last, errGap)
		}
		if entryBytes(l) > maxEntryBytes {
			return fmt.Errorf("entry %d of %d bytes: %w", l.Index, entryBytes(l), errTooLarge)
		}
		last = l.Index
	}

	for len(logs) > 0 {
		n := 1
		bytes := entryBytes(logs[0])
		for n < len(logs) && bytes+entryBytes(logs[n]) <= maxAppendBytes.Get() {
			bytes += entryBytes(logs[n])
			n++
		}
		if err := s.append(logs[:n], bytes); err != nil {
			return exitIfClosed(err)
		}
		logs = logs[n:]
	}
	return nil
}

func entryBytes(l *raft.Log) int { return len(l.Data) + len(l.Extensions) }

// append stores entries with one sync. It waits for the sync unless the entries may be pending; see
// pendingAppend.
func (s *Stores) append(logs []*raft.Log, bytes int) error {
	checksummed := make([]*raft.Log, len(logs))
	for i, l := range logs {
		checksummed[i] = withChecksum(l)
	}

	if !s.mayBePending(logs) {
		j := s.appendJob(func() []*raft.Log { return checksummed }, func() { s.add(logs) })
		return s.disk.run(j)
	}

	for {
		s.mu.Lock()
		pending := s.mu.pending
		if n := len(pending); n > 0 && pending[n-1].accepts(len(logs), bytes, s.cfg.cacheEntries/2) {
			p := pending[n-1]
			p.checksummed = append(p.checksummed, checksummed...)
			p.bytes += bytes
			s.add(logs)
			s.mu.Unlock()
			return nil
		}
		if len(pending) < 2 {
			break // with s.mu held, to start a new group
		}
		s.mu.Unlock()
		if err := s.disk.await(pending[0].done); err != nil {
			return err
		}
	}

	p := &pendingAppend{first: logs[0].Index, checksummed: checksummed, bytes: bytes}
	j := s.appendJob(func() []*raft.Log {
		s.mu.Lock()
		defer s.mu.Unlock()
		p.started = true
		return p.checksummed
	}, func() { s.mu.pending = s.mu.pending[1:] })

	p.done = j.done
	s.mu.pending = append(s.mu.pending, p)
	s.add(logs)
	s.mu.Unlock()
	return s.disk.submit(j)
}

// accepts reports whether more entries can join the group.
func (p *pendingAppend) accepts(entries, bytes, maxEntries int) bool {
	return !p.started && p.bytes+bytes <= maxAppendBytes.Get() && len(p.checksummed)+entries <= maxEntries
}

// appendJob returns a job that writes the checksummed entries that the take function returns. Once they are
// synced, it calls the finish function with s.mu held.
func (s *Stores) appendJob(take func() []*raft.Log, finish func()) *job {
	var checksummed []*raft.Log
	j := newJob(OpAppend, func(f logFile) error {
		checksummed = take()
		failpoint.Hit(failpoint.AppendBegin)
		if err := f.StoreLogs(checksummed); err != nil {
			return err
		}
		failpoint.Hit(failpoint.AppendDone)
		return nil
	})

	j.onSuccess = func() {
		s.synced = checksummed[len(checksummed)-1].Index
		s.cfg.OnAppend(len(checksummed), s.SyncLatency().Last()) // the latest sample is that of this job
		s.mu.Lock()
		defer s.mu.Unlock()
		finish()
	}
	return j
}

// mayBePending reports whether an append may return before its sync. A configuration takes effect as
// soon as it is stored, so it must be on disk by then.
func (s *Stores) mayBePending(logs []*raft.Log) bool {
	if !s.cfg.AllowPending || len(logs) > s.cfg.cacheEntries/2 {
		return false
	}
	return !slices.ContainsFunc(logs, func(l *raft.Log) bool {
		return l.Type != raft.LogCommand || entryBytes(l) > maxPendingEntryBytes
	})
}

// add makes entries visible to readers and evicts the oldest entries from the cache. s.mu must be held.
func (s *Stores) add(logs []*raft.Log) {
	if s.mu.last == 0 {
		s.mu.first = logs[0].Index
	}

	for _, l := range logs {
		// Cache a copy. On a leader, l points into a hashicorp/raft future, and keeping l would
		// also keep the entry's results in memory.
		s.mu.recent = append(s.mu.recent, new(*l))
		s.mu.bytes += entryBytes(l)
		for s.isCacheOverfull() {
			s.mu.bytes -= entryBytes(s.mu.recent[0])
			s.mu.recent[0] = nil
			s.mu.recent = s.mu.recent[1:]
		}
	}
	s.mu.last = logs[len(logs)-1].Index
}

// isCacheOverfull reports whether the oldest cached entry must be evicted. The newest entry stays, whatever
// its size. s.mu must be held.
func (s *Stores) isCacheOverfull() bool {
	tooLarge := s.mu.bytes > maxCacheBytes && len(s.mu.recent) > 1
	return tooLarge || len(s.mu.recent) > s.cfg.cacheEntries
}

// Unsynced returns a channel that is closed once the entries that are stored now, up to the given index,
// are on disk. It returns nil if they already are. The index may be beyond the end of the log. The
// channel is never closed if the stores are closed first.
func (s *Stores) Unsynced(index uint64) <-chan struct{} {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, p := range slices.Backward(s.mu.pending) {
		if index >= p.first {
			return p.done
		}
	}
	return nil
}

// WaitSynced waits for the channel that Unsynced returns. It is intended for hashicorp/raft goroutines:
// like every other blocked call, it terminates the calling goroutine on Close.
func (s *Stores) WaitSynced(index uint64) {
	done := s.Unsynced(index)
	if done == nil {
		return
	}
	if err := s.disk.await(done); err != nil {
		runtime.Goexit()
	}
}

// DeleteRange implements raft.LogStore. The range must be a prefix or a suffix of the log. The only
// error that it returns is errMiddle.
func (s *Stores) DeleteRange(lo, hi uint64) error { return exitIfClosed(s.deleteRange(lo, hi)) }

// deleteRange hides the entries from readers and then deletes them.
func (s *Stores) deleteRange(lo, hi uint64) error {
	if done := s.Unsynced(hi); done != nil { // pending entries can only be read from the cache
		if err := s.disk.await(done); err != nil {
			return err
		}
	}

	s.mu.Lock()
	first := s.mu.first
	last := s.mu.last
	switch {
	case last == 0 || lo > hi || lo > last || hi < first:
		s.mu.Unlock()
		return nil
	case lo > first && hi < last:
		s.mu.Unlock()
		return fmt.Errorf("delete entries %d to %d from log range %d to %d: %w", lo, hi, first, last, errMiddle)
	case hi < last:
		s.mu.first = hi + 1
	default:
		s.mu.last = lo - 1
		if lo <= first {
			lo = 0 // include entries that a compaction has not deleted yet
			s.mu.first = 0
			s.mu.last = 0
		}
		s.mu.recent = nil
		s.mu.bytes = 0
	}
	s.mu.Unlock()
	return s.disk.run(newJob(OpDelete, func(f logFile) error { return s.delete(f, lo, hi) }))
}

// delete deletes the entries that exist in the range [lo, hi].
func (s *Stores) delete(f logFile, lo, hi uint64) error {
	if hi >= s.synced { // a suffix of the log is being deleted
		s.synced = min(s.synced, max(lo, 1)-1)
	}
	if last, err := f.LastIndex(); err != nil || last == 0 {
		return err
	}

	begin := failpoint.DeleteBegin
	done := failpoint.DeleteDone
	if lo == 0 {
		begin = failpoint.EmptyBegin
		done = failpoint.EmptyDone
	}

	failpoint.Hit(begin)
	if err := f.DeleteRange(lo, hi); err != nil {
		return err
	}

	failpoint.Hit(done)
	return nil
}

// rewind checks that a reopened log contains every acknowledged entry. It also removes the entries
// of a failed append, so that they are written again. This is necessary because, after a failed
// fsync, the kernel may mark pages as clean even though they never reached the disk.
func (s *Stores) rewind(f logFile) error {
	last, err := f.LastIndex()
	if err != nil || last == s.synced {
		return err
	}
	if last < s.synced {
		return fmt.Errorf("%w: entry %d was synced, but the reopened log ends at %d", ErrCorrupt, s.synced, last)
	}
	return f.DeleteRange(s.synced+1, last)
}

// stopRaft reports a fatal error, blocks the calling hashicorp/raft goroutine until the stores are
// closed, and then terminates it. It never returns.
func (d *disk) stopRaft(err error) error {
	if !errors.Is(err, errClosed) {
		d.health.setFatal(err)
	}

	<-d.closing
	return exitIfClosed(errClosed)
}

// exitIfClosed terminates the calling hashicorp/raft goroutine if the stores are closed. Returning
// an error would make the library panic, and blocking would make its Shutdown wait forever.
func exitIfClosed(err error) error {
	if errors.Is(err, errClosed) {
		runtime.Goexit()
	}
	return err
}

// sumLen is the length of the checksum that follows the data of every stored entry. It is part of
// log format 1 and must not change.
const sumLen = 4

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// entrySum returns a checksum of all the entry fields that Raft uses. Unlike a checksum inside the
// data, it also detects a flipped bit in the term or in a configuration entry. It omits AppendedAt,
// which is only informational.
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

// withChecksum returns a copy of l with the checksum appended to its data. It does not modify l or its
// data, because hashicorp/raft still uses both.
func withChecksum(l *raft.Log) *raft.Log {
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
		return raft.ErrLogNotFound // hashicorp/raft compares with == and does not unwrap
	}

	if err != nil {
		return fmt.Errorf("%w: entry %d: %w", ErrCorrupt, index, err)
	}
	if l.Index != index {
		return fmt.Errorf("%w: entry %d: stored index is %d", ErrCorrupt, index, l.Index)
	}

	n := len(l.Data) - sumLen
	if n < 0 || binary.BigEndian.Uint32(l.Data[n:]) != entrySum(l, l.Data[:n]) {
		return fmt.Errorf("%w: entry %d: checksum mismatch", ErrCorrupt, index)
	}

	l.Data = l.Data[:n:n]
	if n == 0 {
		l.Data = nil
	}
	return nil
}
