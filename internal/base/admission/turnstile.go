package admission

import (
	"container/list"
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/internal/base/platform"
)

const (
	// roundPerProcessor is the size of a round for each processor. Its work takes a few milliseconds, which is how
	// long Raft waits for it. Smaller rounds would make Raft's batches smaller too.
	roundPerProcessor = 128
	// starvedRound is the size of a round in a starved process. Smaller ones cost more than they save (`bench fleet`).
	starvedRound = 32

	// requestShare reserves one place in this many for requests, so that a flood of input cannot stop them.
	requestShare = 8
)

// Turnstile keeps clients from starving the rest of a node. The Go scheduler has no priorities, so if
// thousands of connections or requests were runnable, Raft would wait behind all of them at every step.
//
// Their work therefore starts in rounds. The next round starts when everything else that was ready has run. The
// excess waits at the turnstile, where it takes no CPU time and can be dropped. Work that does not pass the turnstile
// has priority: Raft, and the rest of the requests that have started. On a node with spare capacity, nothing else is
// ready, so nothing waits.
//
// In a process that is starved of CPU, rounds are small, and the input of connections needs a turn too. It goes first,
// in the order of its arrival. It may contain renewals, which need no second turn. Serving the newest input first
// completes fewer calls (`bench fleet`).
//
// Requests also start in the order of their arrival. If the wait is longer than their timeouts, that order alone would
// start each request just before it expires, and none would finish. A request that has waited for half of its
// time is therefore late, and starts only if no other request is waiting.
//
// A Turnstile is safe for concurrent use.
type Turnstile struct {
	roundSize int
	isStarved atomic.Bool

	mu sync.Mutex // protects the fields below
	// yield ends a round, and reports whether the process is starved. Only one goroutine at a time calls it.
	yield func(backlog bool) (isStarved bool)
	// free is the number of places left in this round. If it is 0, the ticket that took the last is ending the round.
	free int
	// The queues hold *ticket values in arrival order. A ticket moves from timely to late when it reaches the front.
	input, timely, late list.List
	isHeld              bool // see Hold
}

// ticket is a waiting request or connection.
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
	gauge := &cpuGauge{cpuTime: platform.CPUTime}
	yield := func(backlog bool) bool {
		return gauge.measure(func() { yieldToOthers(backlog) })
	}

	size := roundPerProcessor * runtime.GOMAXPROCS(0)
	return &Turnstile{roundSize: size, yield: yield, free: size}
}

// yieldToOthers lets the runnable goroutines run. The runtime rarely polls the network while it has any, so
// during a backlog, a message from another node would also have to wait for all input that arrived before it.
func yieldToOthers(backlog bool) {
	if backlog {
		awaitPoller()
	}
	runtime.Gosched()
}

// Wait blocks until a request may start, whose input has already waited for inputDelay. It returns the cause of ctx if
// that is done first, and context.DeadlineExceeded if the deadline passes first. The zero deadline never passes.
func (t *Turnstile) Wait(ctx context.Context, deadline time.Time, inputDelay time.Duration) error {
	return t.pass(ctx, &t.timely, deadline, inputDelay)
}

// IsStarved reports whether the process was starved of CPU when the last round ended. If so, a connection must call
// AwaitInput for the input that it has just read.
func (t *Turnstile) IsStarved() bool { return t.isStarved.Load() }

// CutRound ends the current round before it is full. The node calls it periodically, because only the end of a round
// detects starvation, and a fleet may send nothing but renewals.
func (t *Turnstile) CutRound() {
	t.mu.Lock()
	isEnding := t.free == 0
	t.free = 0
	t.mu.Unlock()

	if !isEnding {
		t.endRound()
	}
}

// AwaitInput blocks until a connection may process its input.
func (t *Turnstile) AwaitInput() {
	_ = t.pass(context.Background(), &t.input, time.Time{}, 0) // it fails only through its arguments
}

func (t *Turnstile) pass(ctx context.Context, queue *list.List, deadline time.Time, waited time.Duration) (err error) {
	waiting, isLast := t.enter(queue, deadline, waited)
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

// enter takes a place in the current round, or returns a ticket in the given queue if the round is full.
func (t *Turnstile) enter(queue *list.List, deadline time.Time, waited time.Duration) (waiting *ticket, isLast bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	mayStart := !t.isHeld || queue == &t.input
	if t.free > 0 && mayStart {
		t.free--
		return nil, t.free == 0
	}

	waiting = &ticket{granted: make(chan bool, 1)}
	if !deadline.IsZero() {
		timeout := waited + time.Until(deadline)
		waiting.lateAt = deadline.Add(-timeout / 2)
	}
	waiting.moveTo(queue)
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
	t.mu.Lock()
	yield := t.yield
	hasBacklog := t.input.Len()+t.timely.Len()+t.late.Len() > 0
	t.mu.Unlock()

	isStarved := yield(hasBacklog)
	t.isStarved.Store(isStarved)

	size := t.roundSize
	if isStarved {
		size = starvedRound
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.free = size
	t.grantLocked()
}

// grantLocked gives the free places to the tickets that wait.
func (t *Turnstile) grantLocked() {
	now := time.Now()
	for t.free > 0 {
		next := t.nextLocked(now)
		if next == nil {
			return
		}
		next.moveTo(nil)
		t.free--
		next.granted <- t.free == 0
	}
}

// nextLocked returns the ticket for the next free place, or nil.
func (t *Turnstile) nextLocked(now time.Time) *ticket {
	hasInput := t.input.Len() > 0
	isReserved := t.free%requestShare == 0
	if isReserved || !hasInput {
		if request := t.nextRequestLocked(now); request != nil {
			return request
		}
	}

	if !hasInput {
		return nil
	}
	return t.input.Front().Value.(*ticket)
}

// nextRequestLocked returns the oldest request that is not late, or else the newest, or nil.
func (t *Turnstile) nextRequestLocked(now time.Time) *ticket {
	if t.isHeld {
		return nil
	}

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

// Hold is for tests. It starts no request until the returned function is called, but lets input pass.
func (t *Turnstile) Hold() (resume func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.isHeld = true

	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.isHeld = false
		t.grantLocked()
	}
}

// Starve is for tests in virtual time, where no work takes CPU time. Until the returned function is called, the process
// counts as starved, and each round with a backlog takes the given time.
func (t *Turnstile) Starve(round time.Duration) (restore func()) {
	t.mu.Lock()
	defer t.mu.Unlock()

	original := t.yield
	t.yield = func(backlog bool) bool {
		time.Sleep(time.Millisecond) // so that a burst builds a backlog
		if backlog {
			time.Sleep(round)
		}
		return true
	}

	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.yield = original
	}
}
