package raftnode

import (
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/protocol/deadline"
	"github.com/stavedb/stave/internal/syscmd"
)

// The commands of a call may belong to different callers, so each of them can be abandoned on its own:
// its deadline passes, or the leader receives its CancelWrite. Dropping it is always safe, because that
// is the same as losing it in the network. The log alone decides the outcome of a sequence number.

// maxCanceled limits the cancellations that a queue remembers. A write whose cancellation is forgotten
// enters the log, and is deduplicated there.
var maxCanceled = knob.New("raftnode.maxCanceled", 4*syscmd.ClientWindow, 1)

// errDropped is the outcome of a dropped command.
var errDropped = &catalog.Error{
	Code:    catalog.ErrRequestTimeOut,
	Message: "the command timed out or was canceled before it entered the log; retry with a longer timeout",
}

// writeID identifies a command of a registered client.
type writeID struct {
	client   catalog.ClientID
	sequence uint64
}

func (s *Submission) writeID() writeID { return writeID{s.Envelope.Client, s.Envelope.Sequence} }

// areCancellations reports whether all commands cancel a write, and may overtake it. The commands of a
// ZooKeeper session must stay in order.
func areCancellations(list []Submission) bool {
	for i := range list {
		env := &list[i].Envelope
		_, cancels := list[i].Command.(syscmd.CancelWrite)
		if !cancels || env.Client == 0 || env.Actor == state.ZooKeeperActor {
			return false
		}
	}
	return true
}

// markCanceled marks the writes that the given cancellations refer to. It affects only the ordinary
// queue of the same account, because the state machine has not checked yet who owns the client.
func (p *packer) markCanceled(key queueKey, cancellations []Submission) {
	p.mu.Lock()
	defer p.mu.Unlock()

	q := p.sched.queues[queueKey{Principal: key.Principal}]
	if q == nil {
		return
	}
	if q.calls.Len() == 0 {
		q.canceled = nil
		return
	}

	if q.canceled == nil || len(q.canceled) >= maxCanceled.Get() {
		q.canceled = map[writeID]time.Time{}
	}
	now := time.Now()
	for i := range cancellations {
		q.canceled[cancellations[i].writeID()] = now
	}
}

// dropAbandoned removes the abandoned commands of a queued call, and reports whether any command remains
// to be proposed.
func (c *call) dropAbandoned(now time.Time) (hasMore bool) {
	if c.err != nil { // the whole call was abandoned, and its caller is reading the fields
		return false
	}

	executed := len(c.results)
	remaining := slices.DeleteFunc(c.commands[executed:], func(cmd encodedCommand) bool {
		// A copy that is sent after the cancellation is a request for the stored result.
		canceledAt, ok := c.queue.canceled[cmd.write]
		canceled := ok && !c.queued.After(canceledAt)
		if !canceled && !deadline.HasPassed(cmd.deadline, now) {
			return false
		}
		c.dropped = append(c.dropped, cmd.index)
		return true
	})
	c.commands = c.commands[:executed+len(remaining)]
	return len(remaining) > 0
}
