// Package stalllog keeps an application's log handler from stopping Stave when the handler blocks, for example
// on a full pipe or a hung disk.
package stalllog

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

const (
	// patience is how long a caller waits for its record before the handler counts as stalled.
	patience = 100 * time.Millisecond
	// maxQueued limits the records that wait for a stalled handler.
	maxQueued = 1024
)

// Wrap returns a logger that passes records to l's handler in order. Normally, a call returns when its record
// has been handled. If that takes longer than 100 ms, calls only queue their records until the handler has caught
// up. Records that exceed the queue are dropped, and a warning reports their number.
//
// The goroutine that calls the handler exits when the queue is empty. Nothing waits for it, because it may
// block forever.
func Wrap(l *slog.Logger) *slog.Logger {
	inner := l.Handler()
	if _, isWrapped := inner.(handler); isWrapped {
		return l
	}
	return slog.New(handler{Handler: inner, queue: &queue{root: inner}})
}

type handler struct {
	slog.Handler
	queue *queue
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{Handler: h.Handler.WithAttrs(attrs), queue: h.queue}
}

func (h handler) WithGroup(name string) slog.Handler {
	return handler{Handler: h.Handler.WithGroup(name), queue: h.queue}
}

func (h handler) Handle(ctx context.Context, r slog.Record) error {
	handled := make(chan struct{})
	record := r.Clone()
	mustWait := h.queue.add(func() {
		defer close(handled)
		_ = h.Handler.Handle(ctx, record) // slog.Logger ignores the error too
	})
	if !mustWait {
		return nil
	}

	timeout := time.NewTimer(patience)
	defer timeout.Stop()
	select {
	case <-handled:
	case <-timeout.C:
		h.queue.markStalled()
	}
	return nil
}

type queuePhase uint8

const (
	idle    queuePhase = iota
	running            // a goroutine is calling the handler
	stalled            // that goroutine has kept a caller waiting
)

// queue is shared by a handler and all that are derived from it.
type queue struct {
	root slog.Handler

	mu      sync.Mutex // protects the fields below
	phase   queuePhase
	calls   []func()
	dropped int
}

// add queues a call of the handler, and reports whether the caller should wait for it.
func (q *queue) add(call func()) (mustWait bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if len(q.calls) >= maxQueued {
		q.dropped++
		return false
	}
	q.calls = append(q.calls, call)
	if q.phase == idle {
		q.phase = running
		go q.drain()
	}
	return q.phase == running
}

func (q *queue) markStalled() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.phase == running {
		q.phase = stalled
	}
}

func (q *queue) drain() {
	for call := q.next(); call != nil; call = q.next() {
		call()
	}
}

// next returns the next call, or nil if the goroutine must exit.
func (q *queue) next() func() {
	q.mu.Lock()
	defer q.mu.Unlock()

	if len(q.calls) > 0 {
		call := q.calls[0]
		q.calls = q.calls[1:]
		return call
	}
	if q.dropped > 0 {
		dropped := q.dropped
		q.dropped = 0
		return func() {
			slog.New(q.root).Warn("the log handler was blocked, and records were dropped", "records", dropped)
		}
	}

	q.phase = idle
	q.calls = nil
	return nil
}
