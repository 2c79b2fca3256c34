package consensus

import (
	"context"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/base/platform"
)

// tasks runs goroutines for a replica and for the replica's owner. The goroutines share a context
// that is canceled when the replica stops, and Close waits for them.
type tasks struct {
	ctx    context.Context // canceled when the replica stops
	cancel context.CancelCauseFunc
	mu     sync.Mutex // protects the closed field, and orders wg.Go before wg.Wait
	closed bool
	wg     sync.WaitGroup
}

// Context returns a context that is canceled when the replica stops, with Err as its cause.
func (t *tasks) Context() context.Context { return t.ctx }

// Done returns a channel that is closed when the replica has stopped, either on its own or because
// of Close.
func (t *tasks) Done() <-chan struct{} { return t.ctx.Done() }

// Err returns the reason why the replica stopped. It returns nil while the replica is running, and
// ErrClosed after Close.
func (t *tasks) Err() error { return context.Cause(t.ctx) }

// Go runs f in a new goroutine and returns true. Once Close has started waiting for the tasks, Go
// returns false without running f, so a caller that depends on f must check the result.
func (t *tasks) Go(f func()) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return false
	}
	t.wg.Go(f)
	return true
}

// wait waits until every task has returned.
func (t *tasks) wait() {
	t.mu.Lock()
	t.closed = true
	t.mu.Unlock()
	t.wg.Wait()
}

// Sleep waits for d. It returns false if the replica stops first.
func (t *tasks) Sleep(d time.Duration) bool { return platform.Sleep(t.ctx, d) == nil }
