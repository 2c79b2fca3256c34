package writequeue

import (
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/protocol/deadline"
	"github.com/stavedb/stave/internal/syscmd"
)

// The commands of a call may belong to different callers, so each of them can be abandoned on its own:
// its deadline passes, or the leader receives its CancelWrite. Dropping it is always safe, because that
// is the same as losing it in the network. The log alone decides the outcome of a sequence number.

// maxCanceled limits the cancellations that a queue remembers. A write whose cancellation is forgotten
// enters the log, and is deduplicated there.
var maxCanceled = knob.New("writequeue.maxCanceled", 4*syscmd.ClientWindow, 1)

// WriteID identifies a command of a registered client.
type WriteID struct {
	Client   catalog.ClientID
	Sequence uint64
}

// MarkCanceled marks queued writes as abandoned. The key is that of their cancellations. It affects only the ordinary
// queue of the same account, because the state machine has not checked yet who owns the client.
func (p *Packer) MarkCanceled(key Key, writes []WriteID) {
	p.mu.Lock()
	defer p.mu.Unlock()

	q := p.sched.queues[Key{Principal: key.Principal}]
	if q == nil {
		return
	}
	if q.calls.Len() == 0 {
		q.canceled = nil
		return
	}

	if q.canceled == nil || len(q.canceled) >= maxCanceled.Get() {
		q.canceled = map[WriteID]time.Time{}
	}
	now := time.Now()
	for _, write := range writes {
		q.canceled[write] = now
	}
}

// dropAbandoned removes the abandoned commands of a queued call, and reports whether any command remains
// to be proposed.
func (c *Call) dropAbandoned(now time.Time) (hasMore bool) {
	if c.err != nil { // the whole call was abandoned, and its caller is reading the fields
		return false
	}

	executed := len(c.results)
	remaining := slices.DeleteFunc(c.commands[executed:], func(cmd Command) bool {
		// A copy that is sent after the cancellation is a request for the stored result.
		canceledAt, ok := c.queue.canceled[cmd.Write]
		canceled := ok && !c.queued.After(canceledAt)
		if !canceled && !deadline.HasPassed(cmd.Deadline, now) {
			return false
		}
		c.dropped = append(c.dropped, cmd.Index)
		return true
	})
	c.commands = c.commands[:executed+len(remaining)]
	return len(remaining) > 0
}
