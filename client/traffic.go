package client

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/stavedb/stave/api"
)

// maxMoves is how often a call that makes no progress is moved to a better link. An idle link always
// responds sooner than a busy one, so without a limit, a long transfer would restart forever.
const maxMoves = 2

// errMoved is the error of an attempt that the monitor has interrupted.
var errMoved = &api.RPCError{Status: codes.Unavailable, Message: "the node is slow, and another one has responded"}

// interrupter ends an attempt, so that its call can continue on another link. It must not block.
type interrupter interface{ interrupt() }

// cancelAttempt is an interrupter that cancels the attempt's context.
type cancelAttempt context.CancelFunc

func (cancel cancelAttempt) interrupt() { cancel() }

// callClass groups the calls that take the same path through a node. One class can hang while the
// others complete.
type callClass uint8

const (
	classRead callClass = iota
	classWrite
	classIdempotent // changes that need no sequence number, such as the renewal of a lease
	classOther      // cannot be repeated, so no other node could relieve a queue
	classWatch      // may wait for any length of time
	callClasses
)

// linkTraffic tracks the attempts on one link, without reading a clock. It is safe for concurrent use.
type linkTraffic struct {
	mu      sync.Mutex
	classes [callClasses]classTraffic
	// movable holds the attempts that may be interrupted. The value is nil once an attempt has been.
	movable map[*call]interrupter
}

type classTraffic struct {
	waiting int
	// Since the last sample, an attempt has received a response, or has ended without one.
	responded, abandoned bool
	// stuckFor is how long attempts have waited since the last response.
	stuckFor time.Duration
	// cohorts groups the waiting attempts by the interval in which they started, oldest first. The last one belongs to
	// the current interval if isOpen is set.
	cohorts []*cohort
	isOpen  bool
}

// cohort counts the attempts of one interval that are still waiting.
type cohort struct {
	waiting int
	age     time.Duration // since the end of that interval, as of the last sample
}

func (c *classTraffic) currentCohort() *cohort {
	if !c.isOpen {
		c.cohorts = append(c.cohorts, &cohort{})
		c.isOpen = true
	}
	return c.cohorts[len(c.cohorts)-1]
}

// ageCohorts ends an interval.
func (c *classTraffic) ageCohorts(interval time.Duration) {
	for i, group := range c.cohorts {
		endsNow := c.isOpen && i == len(c.cohorts)-1
		if !endsNow {
			group.age += interval
		}
	}
	c.cohorts = slices.DeleteFunc(c.cohorts, func(group *cohort) bool { return group.waiting == 0 })
	c.isOpen = false
}

// backlogAge returns how long the oldest attempt that is still waiting had waited at the last sample.
func (c *classTraffic) backlogAge() time.Duration {
	for _, group := range c.cohorts {
		if group.waiting > 0 {
			return group.age
		}
	}
	return 0
}

// start records the start of an attempt. The caller passes the result to finish.
func (t *linkTraffic) start(c *call) *cohort {
	t.mu.Lock()
	defer t.mu.Unlock()

	class := &t.classes[c.class]
	class.waiting++
	group := class.currentCohort()
	group.waiting++
	return group
}

// finish records the end of an attempt, and reports whether it was interrupted.
func (t *linkTraffic) finish(c *call, group *cohort, responded bool) (interrupted bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	class := &t.classes[c.class]
	class.waiting--
	group.waiting--
	if responded {
		class.responded = true
	} else {
		class.abandoned = true
	}
	return t.pinLocked(c)
}

// recordProgress records that an attempt has received a part of its response.
func (t *linkTraffic) recordProgress(c *call) {
	t.mu.Lock()
	defer t.mu.Unlock()

	class := &t.classes[c.class]
	class.responded = true
	for _, group := range class.cohorts {
		group.age = 0 // a long transfer is not a queue
	}
}

// allowMove lets the monitor interrupt a call's current attempt. A write that cannot be repeated is left alone,
// because its size may be what delays the link.
func (t *linkTraffic) allowMove(c *call, attempt interrupter) {
	if c.kind == kindOnce && !c.isAdministrative {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.movable == nil {
		t.movable = map[*call]interrupter{}
	}
	t.movable[c] = attempt
}

// pin undoes allowMove, and reports whether the attempt has already been interrupted.
func (t *linkTraffic) pin(c *call) (interrupted bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.pinLocked(c)
}

func (t *linkTraffic) pinLocked(c *call) (interrupted bool) {
	attempt, ok := t.movable[c]
	delete(t.movable, c)
	return ok && attempt == nil
}

// move interrupts the attempts that may move, and reports whether any others remain. If the link itself is
// slow, an administrative call also ends, with an unknown outcome as if the node had died. Otherwise, it may simply
// take long.
func (t *linkTraffic) move(isLinkSlow bool) (othersRemain bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	remaining := t.countLocked()
	for c, attempt := range t.movable {
		mayInterrupt := isLinkSlow || c.kind != kindOnce
		if attempt != nil && mayInterrupt && c.takeMove() {
			attempt.interrupt()
			t.movable[c] = nil
		}
		if t.movable[c] == nil {
			remaining--
		}
	}
	return remaining > 0
}

// count returns the number of attempts in flight.
func (t *linkTraffic) count() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.countLocked()
}

func (t *linkTraffic) countLocked() (n int) {
	for _, class := range t.classes {
		n += class.waiting
	}
	return n
}

// trafficSample describes a link's attempts since the previous sample.
type trafficSample struct {
	inUse     bool // an attempt is waiting, or has ended without a response
	responded bool
	watching  bool // a watch or another stream is open
	// stuckFor is the longest time for which a class that is in use has received no response.
	stuckFor time.Duration
	// backlogAge is the longest time for which repeatable calls have queued, even if responses trickle in.
	backlogAge time.Duration
}

// sample ends an interval of the given length.
func (t *linkTraffic) sample(interval time.Duration) (s trafficSample) {
	t.mu.Lock()
	defer t.mu.Unlock()

	s.watching = t.classes[classWatch].waiting > 0
	for i := range callClasses {
		class := &t.classes[i]
		inUse := class.waiting > 0 || class.abandoned
		if inUse {
			s.inUse = true
		}

		switch {
		case class.responded:
			s.responded = true
			class.stuckFor = 0
		case inUse && i != classWatch:
			class.stuckFor += interval
			s.stuckFor = max(s.stuckFor, class.stuckFor)
		}
		class.responded = false
		class.abandoned = false

		class.ageCohorts(interval)
	}

	s.backlogAge = t.backlogAgeLocked()
	return s
}

// isStuck reports whether a class had waited for at least limit at the last sample, and has received no
// response since.
func (t *linkTraffic) isStuck(limit time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, class := range t.classes {
		if class.stuckFor >= limit && !class.responded {
			return true
		}
	}
	return false
}

// hasBacklog reports whether attempts that had waited for at least limit at the last sample are still waiting.
func (t *linkTraffic) hasBacklog(limit time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.backlogAgeLocked() >= limit
}

func (t *linkTraffic) backlogAgeLocked() time.Duration {
	return max(
		t.classes[classRead].backlogAge(),
		t.classes[classWrite].backlogAge(),
		t.classes[classIdempotent].backlogAge(),
	)
}
