package cli

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync"

	"github.com/stavedb/stave/internal/consensus/raftlog"
)

// writeFile writes a new file through a temporary one in the same directory. path then has either
// everything that f wrote, durably, or its old content. A symbolic link is kept, and a pipe or a
// device is written to directly.
func writeFile(path string, f func(io.Writer) error) (err error) {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	if at, err := os.Stat(path); err == nil && !at.Mode().IsRegular() {
		return writeInto(path, f)
	}
	tmp, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".tmp-*")
	if err != nil {
		return local("create %s: %w", path, err)
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, os.Remove(tmp.Name()))
		}
	}()
	if err := f(diskWriter{tmp}); err != nil {
		return errors.Join(err, tmp.Close())
	}
	if err := errors.Join(tmp.Sync(), tmp.Close()); err != nil {
		return local("write %s: %w", path, err)
	}
	if err := os.Rename(tmp.Name(), path); err != nil {
		return local("write %s: %w", path, err)
	}
	if err := raftlog.SyncDir(filepath.Dir(path)); err != nil {
		return local("write %s: %w", path, err)
	}
	return nil
}

func writeInto(path string, f func(io.Writer) error) error {
	out, err := os.OpenFile(path, os.O_WRONLY, 0) // this fails if path is a directory
	if err != nil {
		return local("write %s: %w", path, err)
	}
	if err := f(diskWriter{out}); err != nil {
		return errors.Join(err, out.Close())
	}
	if err := out.Close(); err != nil {
		return local("write %s: %w", path, err)
	}
	return nil
}

// diskWriter marks write errors as local errors.
type diskWriter struct{ w io.Writer }

func (d diskWriter) Write(p []byte) (int, error) {
	n, err := d.w.Write(p)
	if err != nil {
		return n, local("write: %w", err)
	}
	return n, nil
}

// writeOut lets f write to standard output without blocking. Data that, for example, a pager has
// not read yet waits in memory, because a node ends a stream that is not read.
func (a *app) writeOut(f func(io.Writer) error) error {
	q := &outQueue{}
	q.changed.L = &q.mu
	copied := make(chan error, 1)
	go func() { copied <- q.copyTo(diskWriter{a.out}) }()
	err := f(q)
	q.close(err)
	if cerr := <-copied; cerr != nil {
		return cerr
	}
	return err
}

// outQueue holds data that was written and not yet copied.
type outQueue struct {
	mu      sync.Mutex
	changed sync.Cond
	parts   [][]byte
	closed  bool
	err     error // the error of copying
}

// Write implements io.Writer. It never waits.
func (q *outQueue) Write(p []byte) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.err != nil {
		return 0, q.err
	}
	q.parts = append(q.parts, append([]byte(nil), p...))
	q.changed.Signal()
	return len(p), nil
}

// close ends the data. After an error, the waiting data is dropped.
func (q *outQueue) close(err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	if err != nil {
		q.parts = nil
	}
	q.changed.Signal()
}

func (q *outQueue) copyTo(w io.Writer) error {
	for {
		q.mu.Lock()
		for len(q.parts) == 0 && !q.closed {
			q.changed.Wait()
		}
		parts := q.parts
		q.parts = nil
		q.mu.Unlock()
		if len(parts) == 0 {
			return nil
		}
		for _, p := range parts {
			if _, err := w.Write(p); err != nil {
				q.mu.Lock()
				q.err = err
				q.mu.Unlock()
				return err
			}
		}
	}
}
