package raftlog

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"maps"
	"os"
	"slices"
	"sync"

	"github.com/hashicorp/raft-wal/types"
)

// fileMonitor notices changes that another process makes to the open files. Writes to such a file still succeed,
// but the stores could not be opened again.
type fileMonitor struct {
	mu    sync.Mutex
	files map[string]*monitoredFile // by path
}

type monitoredFile struct {
	path    string
	info    fs.FileInfo
	content []byte // nil unless it is kept
	// For a segment that was opened for writing, sum is the checksum of the entry with the given index. It
	// reveals an older copy that was written over the file. Only the caller of hasChanged uses index and sum.
	writer types.SegmentWriter
	index  uint64
	sum    uint32
}

// add starts monitoring a file. If keep is true, the file is small, and its content must not change. The result is nil
// if the file cannot be examined.
func (m *fileMonitor) add(path string, writer types.SegmentWriter, keep bool) *monitoredFile {
	f := &monitoredFile{path: path, writer: writer}
	var err error
	f.info, err = os.Stat(path)
	if err == nil && keep {
		f.content, err = os.ReadFile(path)
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	delete(m.files, path)
	if err != nil {
		return nil
	}
	if m.files == nil {
		m.files = map[string]*monitoredFile{}
	}

	m.files[path] = f
	return f
}

// forget must be called before the stores themselves remove or replace files.
func (m *fileMonitor) forget(match func(path string) bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.files, func(path string, _ *monitoredFile) bool { return match(path) })
}

// ChangedFile returns the path of a file that another process has removed, replaced, truncated or overwritten, or
// "" if it finds none. It reads from the disk, and must not be called concurrently.
func (s *Stores) ChangedFile() string {
	m := &s.disk.stable.monitor
	m.mu.Lock()
	files := slices.Collect(maps.Values(m.files))
	m.mu.Unlock()

	for _, f := range files {
		if f.hasChanged() {
			m.mu.Lock()
			current := m.files[f.path] == f
			m.mu.Unlock()
			if current {
				return f.path
			}
		}
	}
	return ""
}

// hasChanged ignores I/O errors, because writes also report them.
func (f *monitoredFile) hasChanged() bool {
	now, err := os.Stat(f.path)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	if !os.SameFile(f.info, now) || now.Size() < f.info.Size() {
		return true
	}
	if f.content != nil {
		content, err := os.ReadFile(f.path)
		return err == nil && !bytes.Equal(content, f.content)
	}
	if f.writer == nil {
		return false
	}
	if f.index != 0 {
		sum, err := f.checksum(f.index)
		ioFailed := errors.As(err, new(*fs.PathError))
		intact := err == nil && sum == f.sum
		if !ioFailed && !intact {
			return true
		}
	}

	index := f.writer.LastIndex()
	if sum, err := f.checksum(index); err == nil {
		f.index = index
		f.sum = sum
	}
	return false
}

func (f *monitoredFile) checksum(index uint64) (uint32, error) {
	entry, err := f.writer.GetLog(index)
	if err != nil {
		return 0, fmt.Errorf("read entry %d: %w", index, err)
	}
	defer entry.Close() //nolint:errcheck // it only returns the buffer to a pool
	return crc32.Checksum(entry.Bs, castagnoli), nil
}
