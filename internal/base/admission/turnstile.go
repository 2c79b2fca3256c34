package admission

import (
	"container/list"
	"context"
	"runtime"
	"sync"
	"time"
)

// roundPerProcessor is the number of requests that start in one round, for each processor. They take a few
// milliseconds together, which is how long Raft waits for them. Smaller rounds would make Raft's batches smaller too.
const roundPerProcessor = 128

// Turnstile keeps requests from starving the rest of a node. The Go scheduler has no priorities, so if
// thousands of requests were runnable, Raft would wait behind all of them at every step.
//
// Requests therefore start in rounds of a fixed size. The next round starts when everything else that was
// ready has run. The excess waits at the turnstile, where it takes no CPU time and can be dropped. Work that does
// not pass the turnstile has priority: Raft, renewals, and the rest of the requests that have started. On a
// node with spare capacity, nothing else is ready, so nothing waits.
//
// Requests start in the order of their arrival. If the wait is longer than their timeouts, that order alone would
// start each request just before it expires, and none would finish. A request that has waited for half of its
// time is therefore late, and starts only if no other request is waiting.
//
// A Turnstile is safe for concurrent use.
type Turnstile struct {
	roundSize int
	yield     func(backlog bool) // ends a round

	mu sync.Mutex // protects the fields below
	// started counts the requests of this round. If it equals roundSize, the last of them is ending the round.
	started int
	// timely and late hold *ticket values in arrival order. A ticket moves to late when it reaches the front.
	timely, late list.List
}

// ticket is a waiting request.
type ticket struct {
	lateAt time.Time // zero if the request has no deadline
	// granted receives whether the request is the last one of its round.
	granted chan bool

	// These fields are protected by Turnstile.mu. The queue is nil once the request may start.
	queue   *list.List
	element *list.Element
}

// NewTurnstile returns a Turnstile for all ports of a node.
func NewTurnstile() *Turnstile {
	return &Turnstile{roundSize: roundPerProcessor * runtime.GOMAXPROCS(0), yield: yieldToOthers}
}

// yieldToOthers lets the runnable goroutines run. The runtime rarely polls the network while it has any, so
// during a backlog, a message from another node would also have to wait for all input that arrived before it.
func yieldToOthers(backlog bool) {
	if backlog {
		awaitPoller()
	}
	runtime.Gosched()
}

// Wait blocks until a request may start. It returns the cause of ctx if that is done first, and
// context.DeadlineExceeded if the deadline passes first. The zero deadline never passes.
func (t *Turnstile) Wait(ctx context.Context, deadline time.Time) (err error) {
	waiting, isLast := t.enter(deadline)
	if waiting != nil {
		isLast, err = t.await(ctx, waiting, deadline)
	}
	if isLast {
		t.endRound()
	}
	return err
}

// Waiting returns the number of requests that wait.
func (t *Turnstile) Waiting() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.timely.Len() + t.late.Len()
}

// enter adds a request to the current round, or returns a ticket if the round is full.
func (t *Turnstile) enter(deadline time.Time) (waiting *ticket, isLast bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.started < t.roundSize {
		t.started++
		return nil, t.started == t.roundSize
	}

	waiting = &ticket{granted: make(chan bool, 1)}
	if !deadline.IsZero() {
		waiting.lateAt = deadline.Add(-time.Until(deadline) / 2)
	}
	waiting.moveTo(&t.timely)
	return waiting, false
}

func (t *Turnstile) await(ctx context.Context, waiting *ticket, deadline time.Time) (isLast bool, err error) {
	var expired <-chan time.Time
	if !deadline.IsZero() {
		timer := time.NewTimer(time.Until(deadline))
		defer timer.Stop()
		expired = timer.C
	}

	select {
	case isLast = <-waiting.granted:
		return isLast, nil
	case <-ctx.Done():
		err = context.Cause(ctx)
	case <-expired:
		err = context.DeadlineExceeded
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if waiting.queue == nil { // it was granted at the same time, and may have to end its round
		return <-waiting.granted, err
	}
	waiting.moveTo(nil)
	return false, err
}

// endRound waits for everything else that is ready, and starts the next round.
func (t *Turnstile) endRound() {
	t.yield(t.Waiting() > 0)

	t.mu.Lock()
	defer t.mu.Unlock()

	now := time.Now()
	t.started = 0
	for t.started < t.roundSize {
		next := t.nextLocked(now)
		if next == nil {
			return
		}
		next.moveTo(nil)
		t.started++
		next.granted <- t.started == t.roundSize
	}
}

// nextLocked returns the oldest request that is not late, or else the newest, or nil.
func (t *Turnstile) nextLocked(now time.Time) *ticket {
	for t.timely.Len() > 0 {
		oldest := t.timely.Front().Value.(*ticket)
		if oldest.lateAt.IsZero() || now.Before(oldest.lateAt) {
			return oldest
		}
		oldest.moveTo(&t.late)
	}

	if t.late.Len() == 0 {
		return nil
	}
	return t.late.Back().Value.(*ticket)
}

// moveTo takes the ticket out of its queue, and appends it to another one unless that is nil.
func (k *ticket) moveTo(queue *list.List) {
	if k.queue != nil {
		k.queue.Remove(k.element)
	}
	k.queue = queue
	if queue != nil {
		k.element = queue.PushBack(k)
	}
}

// Hold is for tests. It ends the current round, and starts no request until the returned function is called.
// No other round may be ending.
func (t *Turnstile) Hold() (resume func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.started = t.roundSize
	return t.endRound
}
