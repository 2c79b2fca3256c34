package command

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
)

// WriteFile atomically and durably replaces the file at path with the output of f, using a
// temporary file in the same directory. It follows symbolic links, and writes directly to pipes and
// devices.
func WriteFile(path string, f func(io.Writer) error) error { return WriteVerifiedFile(path, f, nil) }

// WriteVerifiedFile is like WriteFile, but a regular file is replaced only if verify accepts the new content.
func WriteVerifiedFile(path string, f func(io.Writer) error, verify func(io.Reader) error) error {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	if at, err := os.Stat(path); err == nil && !at.Mode().IsRegular() {
		return writeInto(path, f)
	}

	started := false
	var contentErr error
	err := platform.AtomicFile{Path: path, Verify: verify}.ReplaceFunc(func(w io.Writer) error {
		started = true
		contentErr = f(diskWriter{w: w})
		return contentErr
	})
	switch {
	case err == nil:
		return nil
	case !started:
		return Localf("create %s: %w", path, err)
	case contentErr != nil: // it may come from the cluster, and must keep its exit code
		return err
	}
	return Localf("write %s: %w", path, err)
}

func writeInto(path string, f func(io.Writer) error) error {
	out, err := os.OpenFile(path, os.O_WRONLY, 0) // this fails if path is a directory
	if err != nil {
		return Localf("write %s: %w", path, err)
	}
	if err := f(diskWriter{w: out}); err != nil {
		return errors.Join(err, out.Close())
	}
	if err := out.Close(); err != nil {
		return Localf("write %s: %w", path, err)
	}
	return nil
}

// diskWriter marks write errors as local errors.
type diskWriter struct{ w io.Writer }

func (d diskWriter) Write(p []byte) (int, error) {
	n, err := d.w.Write(p)
	if err != nil {
		return n, Localf("write: %w", err)
	}
	return n, nil
}

// WriteOut calls f with a buffered writer for standard output, which holds back f while the reader catches up. A node
// closes a stream that is not read, so if the reader pauses, as a pager does, the rest is buffered in memory.
func (inv *Invocation) WriteOut(f func(io.Writer) error) error {
	q := &outQueue{}
	q.changed.L = &q.mu
	copied := make(chan error, 1)
	go func() { copied <- q.copyTo(inv.Stdout) }()
	err := f(q)
	q.close(err)
	if cerr := <-copied; cerr != nil {
		return Localf("write output: %w", cerr)
	}
	return err
}

// maxQueuedOutput is how far a command can get ahead of a reader that makes progress.
const maxQueuedOutput = 1 << 20

// outQueue buffers the data that has not been copied to the output yet.
type outQueue struct {
	mu      sync.Mutex
	changed sync.Cond
	parts   [][]byte
	bytes   int // the size of parts
	closed  bool
	err     error // the error from copyTo
}

// Write implements io.Writer. Only the call that fills the queue waits, and only for a limited time.
func (q *outQueue) Write(p []byte) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.err != nil {
		return 0, q.err
	}

	wasFull := q.isFull()
	q.parts = append(q.parts, bytes.Clone(p))
	q.bytes += len(p)
	q.changed.Broadcast()
	if q.isFull() && !wasFull {
		q.awaitSpace()
	}
	return len(p), nil
}

func (q *outQueue) isFull() bool { return q.bytes >= maxQueuedOutput }

// awaitSpace waits until the queue is emptied, or the reader counts as paused. The caller holds q.mu.
func (q *outQueue) awaitSpace() {
	isPaused := false
	timer := time.AfterFunc(defaultTimeout, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		isPaused = true
		q.changed.Broadcast()
	})
	defer timer.Stop()

	for q.isFull() && q.err == nil && !isPaused {
		q.changed.Wait()
	}
}

// close marks the end of the data. If err is not nil, buffered data is discarded.
func (q *outQueue) close(err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	if err != nil {
		q.parts = nil
	}
	q.changed.Broadcast()
}

// take waits for data, and removes it from the queue. It returns nothing at the end of the data.
func (q *outQueue) take() [][]byte {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.parts) == 0 && !q.closed {
		q.changed.Wait()
	}

	parts := q.parts
	q.parts = nil
	q.bytes = 0
	q.changed.Broadcast()
	return parts
}

func (q *outQueue) copyTo(w io.Writer) error {
	for {
		parts := q.take()
		if len(parts) == 0 {
			return nil
		}

		for _, p := range parts {
			if _, err := w.Write(p); err != nil {
				q.mu.Lock()
				q.err = err
				q.changed.Broadcast()
				q.mu.Unlock()
				return err
			}
		}
	}
}

// ReadValue returns arg, or the content of standard input if arg is "-".
func (inv *Invocation) ReadValue(arg string, limit int) ([]byte, error) {
	if arg != "-" {
		return []byte(arg), nil
	}

	value, err := io.ReadAll(io.LimitReader(inv.Stdin, int64(limit)+1))
	if err != nil {
		return nil, Localf("read value: %w", err)
	}
	if len(value) > limit {
		return nil, &catalog.Error{
			Code: catalog.ErrTooLarge, Limit: uint64(limit),
			Message: fmt.Sprintf("the value on standard input exceeds the limit of %d bytes", limit),
		}
	}
	return value, nil
}
