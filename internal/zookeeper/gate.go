package zookeeper

import (
	"cmp"
	"container/list"
	"context"
	"runtime"
	"slices"
	"sync"
	"time"
)

// gate limits how many goroutines do CPU-heavy work at the same time. Without it, the Go scheduler
// would make a light request wait for a time slice of every busy connection.
//
// The next turn goes to the waiting account that has used the least time (Goyal, Vin and Cheng,
// "Start-time Fair Queueing", 1996).
type gate struct {
	mu   sync.Mutex // protects the fields below, and those of all turns values
	free int
	// waiting lists the accounts that have waiters.
	waiting []*turns
	// floor is the usage of the account that got the latest turn. An account starts from at least
	// this value, so that it cannot save up time while it is idle.
	floor time.Duration
}

// turns is the state of one account at the gate.
type turns struct {
	used    time.Duration
	waiters list.List // holds a chan struct{} for each waiter, in arrival order
}

// do waits for a turn and calls work, which must not wait for memory, the network or another turn.
func (g *gate) do(ctx context.Context, t *turns, work func()) error {
	granted := make(chan struct{})
	g.mu.Lock()
	if t.waiters.Len() == 0 {
		t.used = max(t.used, g.floor)
		g.waiting = append(g.waiting, t)
	}

	queued := t.waiters.PushBack(granted)
	g.grantLocked()
	g.mu.Unlock()

	var took time.Duration
	var err error
	select {
	case <-granted:
		start := time.Now()
		work()
		took = time.Since(start)
		// Keep the turn until other runnable goroutines have run. Otherwise, short turns would never
		// overlap, and the gate would not hold back the work that follows them.
		runtime.Gosched()
	case <-ctx.Done():
		err = context.Cause(ctx)
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	select {
	case <-granted:
		t.used += max(took, 1) // accounts must also alternate if the clock is too coarse
		g.free++
		g.grantLocked()
	default:
		g.removeLocked(t, queued)
	}
	return err
}

// charge adds time that an account has used outside of its turns.
func (g *gate) charge(t *turns, d time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	t.used += d
}

func (g *gate) grantLocked() {
	if g.free == 0 || len(g.waiting) == 0 {
		return
	}
	t := slices.MinFunc(g.waiting, func(a, b *turns) int { return cmp.Compare(a.used, b.used) })
	g.free--
	g.floor = max(g.floor, t.used)
	close(t.waiters.Front().Value.(chan struct{})) // the list holds this type
	g.removeLocked(t, t.waiters.Front())
}

func (g *gate) removeLocked(t *turns, waiter *list.Element) {
	t.waiters.Remove(waiter)
	if t.waiters.Len() == 0 {
		g.waiting = slices.DeleteFunc(g.waiting, func(other *turns) bool { return other == t })
	}
}

// awaitStart waits until the node has the CPU time for another request. Pings are answered and the session is
// renewed in the meantime.
func (c *conn) awaitStart() error { return c.server.cfg.Limits.Turnstile.Wait(c.ctx, time.Time{}, 0) }

// compute calls work, in a turn at the gate if it is heavy. It fails if the connection is closed
// first.
func (c *conn) compute(heavy bool, work func()) error {
	if heavy {
		return c.server.gate.do(c.ctx, &c.account.turns, work)
	}
	work()
	return nil
}

// quantum is how long a connection executes pipelined requests before it passes through the gate.
const quantum = 250 * time.Microsecond

// yield records the time that a request took. A long pipeline of light requests is heavy as a
// whole, so the connection waits for a turn after each quantum. A client that waits for each
// response never does.
func (c *conn) yield(r *request, took time.Duration) error {
	c.busy += took
	pipelined := r.followed || len(c.requests) > 0
	if c.busy < quantum || !pipelined {
		return nil
	}
	c.busy = 0
	return c.compute(true, func() { c.server.gate.charge(&c.account.turns, quantum) })
}
