package client

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/stavedb/stave/api"
)

const (
	// maxMoves is how often a call is retried because its link is overdue. A call that simply takes long then completes.
	maxMoves = 2
	// minBytesPerSecond is the lowest bandwidth for which progress is guaranteed; see docs/guarantees.md.
	minBytesPerSecond = 1_000_000 / 8
)

// errMoved is the error of an attempt that the monitor has interrupted.
var errMoved = &api.RPCError{Status: codes.Unavailable, Message: "the client has left the node's connection"}

// interrupter ends an attempt, so that its call can continue on another link. It must not block.
type interrupter interface{ interrupt() }

// cancelAttempt is an interrupter that cancels the attempt's context.
type cancelAttempt context.CancelFunc

func (cancel cancelAttempt) interrupt() { cancel() }

// linkTraffic tracks the attempts on one link, without reading a clock. It is safe for concurrent use.
type linkTraffic struct {
	mu       sync.Mutex
	attempts map[*call]attemptState

	// Since the last interval, an attempt has received a response, or has ended without one.
	responded, abandoned bool
	// unanswered is how long attempts have been abandoned since the last response. Their callers gave up too
	// early for any one of them to be overdue.
	unanswered time.Duration
}

type attemptState struct {
	// interrupter is nil unless the attempt may be moved.
	interrupter   interrupter
	isInterrupted bool
	waited        time.Duration
}

// start records the start of an attempt. The caller must call finish.
func (t *linkTraffic) start(c *call) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.attempts == nil {
		t.attempts = map[*call]attemptState{}
	}
	t.attempts[c] = attemptState{}
}

// finish records the end of an attempt, and reports whether it was interrupted.
func (t *linkTraffic) finish(c *call, responded bool) (interrupted bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	interrupted = t.attempts[c].isInterrupted
	delete(t.attempts, c)
	switch {
	case responded:
		t.responded = true
	case !interrupted && !c.isOpenEnded:
		t.abandoned = true
	}
	return interrupted
}

// update changes the state of a call's attempt, unless it has finished.
func (t *linkTraffic) update(c *call, change func(attemptState) attemptState) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if state, ok := t.attempts[c]; ok {
		t.attempts[c] = change(state)
	}
}

// recordProgress records that an attempt has received a part of its response.
func (t *linkTraffic) recordProgress(c *call) {
	t.update(c, func(state attemptState) attemptState {
		state.waited = 0
		return state
	})
}

// allowMove lets the monitor interrupt a call's current attempt, if the call can be repeated.
func (t *linkTraffic) allowMove(c *call, attempt interrupter) {
	hasMovesLeft := c.isOpenEnded || c.moves < maxMoves
	if c.kind == kindOnce || !hasMovesLeft {
		return
	}
	t.update(c, func(state attemptState) attemptState {
		state.interrupter = attempt
		return state
	})
}

// pin undoes allowMove, and reports whether the attempt has already been interrupted.
func (t *linkTraffic) pin(c *call) (interrupted bool) {
	t.update(c, func(state attemptState) attemptState {
		interrupted = state.isInterrupted
		state.interrupter = nil
		return state
	})
	return interrupted
}

// move interrupts the attempts that may move.
func (t *linkTraffic) move() {
	t.mu.Lock()
	defer t.mu.Unlock()

	for c, state := range t.attempts {
		if state.interrupter != nil {
			state.interrupter.interrupt()
			t.attempts[c] = attemptState{isInterrupted: true}
		}
	}
}

// count returns the number of attempts in flight.
func (t *linkTraffic) count() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.attempts)
}

// hasAbandoned reports whether an attempt has been abandoned since the last response.
func (t *linkTraffic) hasAbandoned() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.abandoned || t.unanswered > 0
}

// resetWaits forgets how long the attempts have waited so far.
func (t *linkTraffic) resetWaits() {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.unanswered = 0
	for c, state := range t.attempts {
		state.waited = 0
		t.attempts[c] = state
	}
}

// trafficSample describes a link's attempts at the end of a monitorInterval.
type trafficSample struct {
	// isInUse is set if a response was due during the interval.
	isInUse bool
	// wait is how long an attempt that may move has waited since the last transfer.
	wait time.Duration
	// replication is how long the nodes may need to send the waiting writes to each other.
	replication time.Duration
}

// advance ends a monitorInterval.
func (t *linkTraffic) advance(isTransferring bool) (s trafficSample) {
	if isTransferring {
		t.resetWaits()
	}
	t.mu.Lock()
	defer t.mu.Unlock()

	s.isInUse = len(t.attempts) > 0 || t.abandoned
	switch {
	case t.responded:
		t.unanswered = 0
	case t.abandoned:
		t.unanswered += monitorInterval
	}
	t.responded = false
	t.abandoned = false
	if !s.isInUse {
		return s
	}

	s.wait = t.unanswered
	for c, state := range t.attempts {
		s.replication += time.Duration(c.requestBytes) * time.Second / minBytesPerSecond
		if state.interrupter == nil || c.isOpenEnded {
			continue
		}
		state.waited += monitorInterval
		t.attempts[c] = state
		s.wait = max(s.wait, state.waited)
	}
	return s
}
