package writequeue

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/consensus"
)

// MaxEntriesInFlight is the maximum number of log entries that a leader replicates concurrently.
// While the limit is reached, new commands accumulate for the next entry. If the limit were higher,
// each entry would contain fewer commands, and the per-entry cost would limit throughput.
var MaxEntriesInFlight = knob.New("writequeue.MaxEntriesInFlight", 2, 1)

// Log is the replicated log, as the leader sees it. *consensus.Replica implements it.
type Log interface {
	// Propose appends an entry. Unless it returns an error, it later calls outcome exactly once, from another
	// goroutine, with an *fsm.Response or an error. Outcomes are delivered in log order.
	Propose(entry []byte, outcome func(response any, err error)) error
	// SyncLatency returns the recent duration of a log sync. It must not block.
	SyncLatency() time.Duration
	// ApplyTime returns the total time for which the state machine has been busy. It must not block.
	ApplyTime() time.Duration
}

// Packer batches the concurrently pending commands of one term into log entries, in the order that
// its scheduler chooses. Its pacer decides when an entry is proposed. Its methods are safe for concurrent use.
type Packer struct {
	log      Log
	budget   *admission.Budget // shared by all terms
	recorder *Recorder         // as above

	mu sync.Mutex // protects the fields below, and all calls and queues
	// closed is set once the term has ended. No further commands are accepted.
	closed bool
	// proposing is set while a goroutine runs proposeLocked.
	proposing bool
	inFlight  int
	sched     scheduler
	pace      pacer
	wake      *time.Timer // calls resume when a pause of the pacer or the scheduler ends, or is nil
	wakeAt    time.Time   // zero if the timer is not running
}

// NewPacker returns the packer for one term. The budget limits the total size of the commands that have not
// completed. The caller must call Close when the term ends.
func NewPacker(log Log, budget *admission.Budget, recorder *Recorder) *Packer {
	return &Packer{log: log, budget: budget, recorder: recorder}
}

// segment is the next count commands of a call. A call has only one segment in flight, because the
// state machine may skip the end of an entry; see fsm.MaxEntryWork.
type segment struct {
	*Call
	count   int
	charged int64 // the estimate that was charged to the queue
}

// Add queues as many commands as fit in the account's share of the budget, which is also charged the overhead
// once. It takes ownership of the slice. It returns the call for the queued commands, or nil if there are none.
//
// The remaining commands are rejected, and will not enter the log. The error is then catalog.ErrBusy, or
// consensus.ErrNotLeader after Close. Add can block while the log does.
func (p *Packer) Add(key Key, commands []Command, overhead int64) (c *Call, rejected []Command, err error) {
	c = &Call{commands: commands, recorder: p.recorder, done: make(chan struct{})}

	p.mu.Lock()
	defer p.mu.Unlock()

	if p.closed {
		return nil, commands, consensus.ErrNotLeader
	}

	c.queued = time.Now()
	c.queue = p.sched.queue(key, c.queued, p.budget)
	for i, cmd := range commands {
		size := int64(len(cmd.Data)) + overhead
		growErr := c.queue.reserved.Grow(size, admission.High)
		if e, full := errors.AsType[*admission.Error](growErr); full {
			c.commands = commands[:i]
			rejected = commands[i:]
			p.sched.lastOverload = c.queued
			err = &catalog.Error{
				Code: catalog.ErrBusy, Limit: uint64(e.Limit), Size: uint64(e.Used + e.Need),
				Message: fmt.Sprintf("this principal has %d bytes of commands waiting to be replicated, "+
					"which exceeds its current share of %d; retry later", e.Used+e.Need, e.Limit),
			}
			break
		}

		c.reserved += size
		c.bytes += int64(len(cmd.Data))
		overhead = 0 // charged once per call
	}

	if len(c.commands) == 0 {
		return nil, rejected, err
	}

	p.sched.push(c)
	p.pace.arrive(len(c.commands))
	p.proposeLocked()
	return c, rejected, err
}

// proposeLocked passes entries to the log as long as fewer than MaxEntriesInFlight are in
// flight. It releases the lock while it waits for the log, which can take seconds if the disk
// hangs. Only one goroutine proposes at a time, so that entries reach the log in order.
func (p *Packer) proposeLocked() {
	if p.proposing {
		return
	}

	p.proposing = true
	defer func() { p.proposing = false }()

	for !p.closed && p.inFlight < MaxEntriesInFlight.Get() && len(p.sched.ready) > 0 {
		now := time.Now()
		if delay := p.pace.delay(now, p.inFlight, p.log.SyncLatency()); delay > 0 {
			p.resumeAt(now.Add(delay))
			return
		}

		var entry fsm.Entry
		b, pause := p.sched.next(&entry, now)
		if len(b.segments) == 0 {
			if pause > 0 {
				p.resumeAt(now.Add(pause))
			}
			return
		}

		p.pace.propose(now, len(p.sched.ready) > 0)
		p.resumeAt(time.Time{})
		p.inFlight++
		b.proposed = now
		b.applyTimeBefore = p.log.ApplyTime()
		p.mu.Unlock()

		err := p.log.Propose(entry.Finish(), func(response any, err error) { p.handleOutcome(b, response, err) })

		p.mu.Lock()
		if err != nil {
			p.complete(b, time.Now(), nil, err)
		}
	}
}

// handleOutcome completes the calls of an entry that was in flight, and proposes the next entry.
func (p *Packer) handleOutcome(b batch, response any, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	now := time.Now()
	ended := p.complete(b, now, response, err)
	p.pace.complete(now, b.proposed, ended, p.log.SyncLatency())
	p.sched.entryLatency = p.pace.latency.Get()
	p.proposeLocked()
}

// resumeAt sets the time at which resume is called. The zero time cancels the call.
func (p *Packer) resumeAt(at time.Time) {
	if at.Equal(p.wakeAt) {
		return
	}

	switch {
	case at.IsZero():
		p.wake.Stop()
	case p.wake == nil:
		p.wake = time.AfterFunc(time.Until(at), p.resume)
	default:
		p.wake.Reset(time.Until(at))
	}
	p.wakeAt = at
}

func (p *Packer) resume() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.wakeAt = time.Time{}
	p.proposeLocked()
}

var errNoResult = errors.New("the state machine returned no result")

// complete records the outcome of an entry. Calls that have more commands are queued again. It
// returns the number of commands in the calls that have ended.
func (p *Packer) complete(b batch, now time.Time, response any, err error) (ended int) {
	p.inFlight--
	r, ok := response.(*fsm.Response)
	if !ok {
		r = new(fsm.Response)
		if err == nil { // the state machine had already applied another entry at that index
			err = fmt.Errorf("%w: %w", consensus.ErrOutcomeUnknown, errNoResult)
		}
	}

	p.sched.settle(b, r, now)
	times := p.flightTimes(b, now)
	results := r.Results
	for _, s := range b.segments {
		s.times.add(times, 1)
		n := min(s.count, len(results))
		s.addResults(results[:n:n])
		results = results[n:]
	}

	// Going backward keeps the order of the calls that return to the front of their queue.
	for _, s := range slices.Backward(b.segments) {
		switch {
		case s.err != nil || err != nil || len(s.results) == len(s.commands):
			s.finish(now, err)
			ended += len(s.commands)
		case p.closed:
			s.finish(now, consensus.ErrNotLeader)
		default:
			p.sched.pushFront(s.Call)
			p.pace.backlog = true
		}
	}
	return ended
}

// flightTimes divides the time for which an entry was in flight. The log does not report when an entry is committed, so
// all the time in which the state machine was busy counts as apply, and the rest as replication.
func (p *Packer) flightTimes(b batch, now time.Time) Times {
	flight := now.Sub(b.proposed)
	busy := p.log.ApplyTime() - b.applyTimeBefore
	apply := min(max(busy, 0), flight) // the total starts at 0 when Raft restarts
	return Times{Replication: flight - apply, Apply: apply}
}

// Abandon ends a call with an error, and returns false if it has ended already. Commands that are
// not in flight are never proposed.
func (p *Packer) Abandon(c *Call, err error) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	select {
	case <-c.done:
		return false
	default:
		c.err = err
		close(c.done)
		return true
	}
}

// Close rejects all waiting and future commands.
func (p *Packer) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	p.resumeAt(time.Time{})
	for _, q := range p.sched.queues {
		for q.calls.Len() > 0 {
			q.pop().finish(time.Now(), consensus.ErrNotLeader)
		}
		q.reserved.Release()
	}
}

// InFlight returns the number of entries that have been proposed and have no outcome yet.
func (p *Packer) InFlight() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.inFlight
}

// Conditions returns a health condition if commands were delayed or rejected within the last minute.
func (p *Packer) Conditions() []consensus.Condition {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.sched.lastOverload.IsZero() || time.Since(p.sched.lastOverload) > time.Minute {
		return nil
	}
	return []consensus.Condition{{Code: healthcode.Overloaded, Message: fmt.Sprintf(
		"writes arrive faster than they can be applied; the commands of %s caused the most work", p.sched.busiestAccount())}}
}
