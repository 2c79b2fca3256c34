// Package lossy keeps a server independent of whatever reads its output.
package lossy

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/base/plural"
)

const (
	// maxQueuedOutput limits the output that waits for a slow reader. More is dropped.
	maxQueuedOutput = 1 << 20
	// outputPatience is how long a write waits for its reader, so that nothing is queued if the process crashes.
	outputPatience = 20 * time.Millisecond
	// outputFlush is how long an exiting process waits for its reader.
	outputFlush = time.Second
)

var errOutputFull = errors.New("the reader of the output is not keeping up")

// Writer is a writer that hardly ever blocks. It keeps writes whole and in order.
type Writer struct {
	w         io.Writer
	noteDrops bool

	mu      sync.Mutex
	queue   []byte
	dropped int
	err     error         // from the last write to w
	drained chan struct{} // nil unless a goroutine is writing the queue
	stalled bool          // a write has run out of patience since the queue was last empty
}

// NewWriter returns a writer that drops what w does not accept in time. If noteDrops is true, a line of text reports that.
func NewWriter(w io.Writer, noteDrops bool) *Writer { return &Writer{w: w, noteDrops: noteDrops} }

// Write implements io.Writer. It fails if b is dropped, or if the last write has failed.
func (l *Writer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if len(l.queue) > maxQueuedOutput {
		l.dropped++
		return 0, errOutputFull
	}

	l.queue = append(l.queue, b...)
	if l.drained == nil {
		l.drained = make(chan struct{})
		go l.drain()
	}
	if !l.stalled {
		if inTime := l.wait(outputPatience); !inTime {
			l.stalled = l.drained != nil // the queue may have drained since the timeout
		}
	}
	if l.err != nil {
		return 0, l.err
	}
	return len(b), nil
}

// wait releases the mutex until the queue is empty, and reports whether that happened in time.
func (l *Writer) wait(limit time.Duration) bool {
	drained := l.drained
	l.mu.Unlock()
	defer l.mu.Lock()
	select {
	case <-drained:
		return true
	case <-time.After(limit):
		return false
	}
}

func (l *Writer) drain() {
	l.mu.Lock()
	defer l.mu.Unlock()

	for len(l.queue) > 0 {
		batch := slices.Clip(l.queue)
		if l.dropped > 0 && l.noteDrops {
			batch = fmt.Appendf(batch, "dropped %s, because %s\n", plural.Count(l.dropped, "log record"), errOutputFull)
		}
		l.queue = nil
		l.dropped = 0
		l.mu.Unlock()
		_, err := l.w.Write(batch)
		l.mu.Lock()
		l.err = err
	}

	close(l.drained)
	l.drained = nil
	l.stalled = false
}

// Flush waits briefly for the queued output to be written.
func (l *Writer) Flush() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.drained != nil {
		l.wait(outputFlush)
	}
}
