package raftnode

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

// maxEntriesInFlight is the maximum number of log entries that a leader replicates concurrently.
// While the limit is reached, new commands accumulate for the next entry. If the limit were higher,
// each entry would contain fewer commands, and the per-entry cost would limit throughput.
var maxEntriesInFlight = knob.New("raftnode.maxEntriesInFlight", 2, 1)

// forwardedBytes is charged to Config.MaxInFlightBytes for each forwarded call. It keeps the waiting
// calls below the limit of the peer connection, which also carries renewals and reads.
const forwardedBytes = 8 << 10

// packer batches the concurrently pending commands of one term into log entries, in the order that
// its scheduler chooses. Its pacer decides when an entry is proposed.
type packer struct {
	replica *consensus.Replica
	budget  *admission.Budget // Config.MaxInFlightBytes, which all terms share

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

// call is the commands of one submission, which are executed in order.
type call struct {
	queue    *queue
	commands []encodedCommand
	reserved int64 // the part of Config.MaxInFlightBytes that the call holds
	queued   time.Time
	// results has one element for each command that was executed. Once done is closed,
	// the fields do not change, and err applies to all other commands.
	results []catalog.Result
	dropped []int // the positions of the commands that dropAbandoned has removed
	err     error
	done    chan struct{}
}

type encodedCommand struct {
	data     []byte
	index    int // position in the submission
	write    writeID
	deadline time.Time
}

// segment is the next count commands of a call. A call has only one segment in flight, because the
// state machine may skip the end of an entry; see fsm.MaxEntryWork.
type segment struct {
	*call
	count   int
	charged int64 // the estimate that was charged to the queue
}

// add queues the commands of a call that fit in its share of Config.MaxInFlightBytes, and removes the
// others from the call. It returns the number of queued commands, and the reason why the others will not
// enter the log.
func (p *packer) add(c *call, key queueKey, overhead int64) (queued int, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.closed {
		return 0, consensus.ErrNotLeader
	}

	c.queued = time.Now()
	c.queue = p.sched.queue(key, c.queued, p.budget)
	for i, cmd := range c.commands {
		size := int64(len(cmd.data)) + overhead
		growErr := c.queue.reserved.Grow(size, admission.High)
		if e, full := errors.AsType[*admission.Error](growErr); full {
			c.commands = c.commands[:i]
			p.sched.lastOverload = c.queued
			err = &catalog.Error{
				Code: catalog.ErrBusy, Limit: uint64(e.Limit), Size: uint64(e.Used + e.Need),
				Message: fmt.Sprintf("this principal has %d bytes of commands waiting to be replicated, "+
					"which exceeds its current share of %d; retry later", e.Used+e.Need, e.Limit),
			}
			break
		}

		c.reserved += size
		overhead = 0 // charged once per call
	}

	queued = len(c.commands)
	if queued > 0 {
		p.sched.push(c)
		p.pace.arrive(len(c.commands))
		p.proposeLocked()
	}
	return queued, err
}

// proposeLocked passes entries to the replica as long as fewer than maxEntriesInFlight are in
// flight. It releases the lock while it waits for the replica, which can take seconds if the disk
// hangs. Only one goroutine proposes at a time, so that entries reach the log in order.
func (p *packer) proposeLocked() {
	if p.proposing {
		return
	}

	p.proposing = true
	defer func() { p.proposing = false }()

	for !p.closed && p.inFlight < maxEntriesInFlight.Get() && len(p.sched.ready) > 0 {
		now := time.Now()
		if delay := p.pace.delay(now, p.inFlight, p.replica.SyncLatency()); delay > 0 {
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
		p.mu.Unlock()

		err := p.replica.Propose(entry.Seal(), func(response any, err error) { p.handleOutcome(b, now, response, err) })

		p.mu.Lock()
		if err != nil {
			p.complete(b, nil, err)
		}
	}
}

// handleOutcome completes the calls of an entry that was in flight, and proposes the next entry.
func (p *packer) handleOutcome(b batch, proposed time.Time, response any, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	now := time.Now()
	ended := p.complete(b, response, err)
	p.pace.complete(now, proposed, ended, p.replica.SyncLatency())
	p.sched.entryLatency = p.pace.latency.Get()
	p.proposeLocked()
}

// resumeAt sets the time at which resume is called. The zero time cancels the call.
func (p *packer) resumeAt(at time.Time) {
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

func (p *packer) resume() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.wakeAt = time.Time{}
	p.proposeLocked()
}

var errNoResult = errors.New("the state machine returned no result")

// complete records the outcome of an entry. Calls that have more commands are queued again. It
// returns the number of commands in the calls that have ended.
func (p *packer) complete(b batch, response any, err error) (ended int) {
	p.inFlight--
	r, ok := response.(*fsm.Response)
	if !ok {
		r = new(fsm.Response)
		if err == nil { // the state machine had already applied another entry at that index
			err = fmt.Errorf("%w: %w", consensus.ErrOutcomeUnknown, errNoResult)
		}
	}

	p.sched.settle(b, r, time.Now())
	results := r.Results
	for _, s := range b.segments {
		n := min(s.count, len(results))
		s.addResults(results[:n:n])
		results = results[n:]
	}

	// Going backward keeps the order of the calls that return to the front of their queue.
	for _, s := range slices.Backward(b.segments) {
		switch {
		case s.err != nil || err != nil || len(s.results) == len(s.commands):
			s.finish(err)
			ended += len(s.commands)
		case p.closed:
			s.finish(consensus.ErrNotLeader)
		default:
			p.sched.pushFront(s.call)
			p.pace.backlog = true
		}
	}
	return ended
}

// addResults records the results of the call's next commands. It may retain the slice.
func (c *call) addResults(results []catalog.Result) {
	if c.err != nil { // the call was abandoned, and its caller is reading the results
		return
	}
	if len(results) == len(c.commands) { // the common case needs no copy
		c.results = results
		return
	}
	c.results = append(c.results, results...)
}

// finish releases a call that is neither queued nor in flight, and wakes its caller.
func (c *call) finish(err error) {
	c.queue.reserved.Shrink(c.reserved)
	if c.err == nil {
		c.err = err
		close(c.done)
	}
}

// abandon ends a call with an error, and returns false if it has ended already. Commands that are
// not in flight are never proposed.
func (p *packer) abandon(c *call, err error) bool {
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

// close rejects all waiting and future commands.
func (p *packer) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	p.resumeAt(time.Time{})
	for _, q := range p.sched.queues {
		for q.calls.Len() > 0 {
			q.pop().finish(consensus.ErrNotLeader)
		}
		q.reserved.Release()
	}
}

// health returns an issue if commands were delayed or rejected within the last minute.
func (p *packer) health() []HealthIssue {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.sched.lastOverload.IsZero() || time.Since(p.sched.lastOverload) > time.Minute {
		return nil
	}
	return []HealthIssue{{Code: healthcode.Overloaded, Message: fmt.Sprintf(
		"writes arrive faster than they can be applied; the commands of %s caused the most work", p.sched.busiestAccount())}}
}
