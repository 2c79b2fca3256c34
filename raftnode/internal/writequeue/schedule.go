package writequeue

import (
	"cmp"
	"container/list"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/knob"
)

// entryWork is the work that an entry with several commands should take, which is about 20 ms. Nothing
// overtakes an entry, so this limits how long other commands wait.
var entryWork = knob.New[int64]("writequeue.entryWork", 4<<20, 64<<10)

const (
	// TimePerWork is the time that a unit of work stands for.
	TimePerWork = 5 * time.Nanosecond
	// The apply time of an entry may be this fraction of its latency; see fullEntryWork.
	applyShare = 0.25
	// A queue is slow if its commands take more work than slowCommand each.
	slowCommand = 1 << 20
	// While accounts compete, slow queues pause for pauseFactor times as long as their last entry took.
	pauseFactor = 3
	// controlCredit is how much work a queue of control commands can use before it loses its
	// priority.
	controlCredit = int64(time.Second / TimePerWork)
	// An account competes with others for activeTime after it has submitted a command.
	activeTime = time.Second
	// An unused queue is forgotten after idleTime.
	idleTime = time.Minute
	// A call that has waited for overloadDelay shows that the leader is overloaded.
	overloadDelay = time.Second
)

// scheduler shares the state machine's time among accounts. It charges each queue for the work of
// its commands (see fsm.Response), and serves the queue that has used the least (Goyal, Vin and
// Cheng, "Start-time fair queueing", 1996). It is not part of the replicated state.
type scheduler struct {
	queues map[Key]*queue
	ready  []*queue // the queues that have calls, and some that no longer do
	// virtualTime is the highest queue.used at which a queue was chosen. A queue that was idle
	// continues from there, so that it cannot save up time.
	virtualTime int64
	// slowdown is how many times longer than TimePerWork a unit of work has recently taken here. It only
	// determines the size of entries, and not what a queue is charged.
	slowdown int64
	// entryLatency is how long entries have recently taken, from proposing them until they were applied.
	entryLatency time.Duration
	// Slow queues have one entry in flight at a time. While accounts compete, slow queues also pause
	// after it, so that followers and readers keep up.
	slowInFlight bool
	pausedUntil  time.Time
	// displaced is a queue whose command did not fit in the last entry, although that entry
	// was mostly empty, or was skipped by the state machine. It goes first in the next one. Otherwise, it
	// would wait until a trickle of cheap commands has done as much work as it has.
	displaced      *queue
	lastClient     *queue    // the queue of the client that was last active
	lastContention time.Time // when a different client was last active
	lastOverload   time.Time // when a call was last rejected, or delayed by overloadDelay
	lastSweep      time.Time // when idle queues were last removed
}

// Key identifies a queue. Control commands have their own, so that they do not wait for the
// account's other commands. So does each kind of command that Stave proposes by itself.
type Key struct {
	admission.Principal
	// Control is set for commands that have priority; see controlCredit.
	Control bool
	// Task is the kind of the commands if Stave proposes them by itself, and 0 otherwise.
	Task catalog.Kind
	// Cancellations is set for the account's CancelWrite commands, which must not wait for their writes.
	Cancellations bool
}

type queue struct {
	Key
	calls    list.List // of *Call
	listed   bool      // in scheduler.ready
	reserved *admission.Reservation
	active   time.Time
	// canceled records when the leader received the cancellation of a write that may be in calls.
	canceled map[WriteID]time.Time
	// used is the queue's virtual time.
	used int64
	// total is the work that was recently charged to the queue.
	total int64
	// estimate is the work of a recent command, without the part that its size predicts.
	estimate int64
}

func (q *queue) front() *Call { return q.calls.Front().Value.(*Call) }           // see queue.calls
func (q *queue) pop() *Call   { return q.calls.Remove(q.calls.Front()).(*Call) } // as above
func (q *queue) isSlow() bool { return q.Task == 0 && q.estimate > slowCommand }

// queue returns the queue with the given key, and marks it as active.
func (s *scheduler) queue(key Key, now time.Time, inFlight *admission.Budget) *queue {
	if now.Sub(s.lastSweep) > idleTime {
		s.sweep(now)
	}

	q := s.queues[key]
	if q == nil {
		if s.queues == nil {
			s.queues = map[Key]*queue{}
		}
		q = &queue{Key: key, reserved: inFlight.Open(key.Principal, nil), used: s.virtualTime - controlCredit}
		s.queues[key] = q
	}
	if key.Task == 0 {
		if s.lastClient != nil && s.lastClient.Name != key.Name {
			s.lastContention = s.lastClient.active
		}
		s.lastClient = q
	}

	q.active = now
	return q
}

// sweep removes idle queues, and lets the totals of the others decay.
func (s *scheduler) sweep(now time.Time) {
	s.lastSweep = now
	for key, q := range s.queues {
		q.total /= 4
		if q.calls.Len() == 0 && now.Sub(q.active) > idleTime {
			q.reserved.Release()
			delete(s.queues, key)
		}
	}
}

func (s *scheduler) push(c *Call) {
	c.queue.calls.PushBack(c)
	s.markReady(c.queue)
}

func (s *scheduler) pushFront(c *Call) {
	c.queue.calls.PushFront(c)
	s.markReady(c.queue)
}

func (s *scheduler) markReady(q *queue) {
	if q.listed {
		return
	}
	floor := s.virtualTime
	if q.Control {
		floor -= controlCredit
	}
	q.used = max(q.used, floor)
	q.listed = true
	s.ready = append(s.ready, q)
}

// batch is the content of one entry.
type batch struct {
	segments []segment
	estimate int64
	slow     bool // contains a command of a slow queue

	proposed        time.Time
	applyTimeBefore time.Duration // Log.ApplyTime when the entry was proposed
}

// next fills an entry. If the only waiting queues are paused, it returns an empty batch and the
// time until they continue.
func (s *scheduler) next(entry *fsm.Entry, now time.Time) (b batch, pause time.Duration) {
	slices.SortStableFunc(s.ready, func(x, y *queue) int { return cmp.Compare(x.used, y.used) })
	if i := slices.Index(s.ready, s.displaced); i > 0 {
		s.ready = slices.Delete(s.ready, i, i+1)
		s.ready = slices.Insert(s.ready, 0, s.displaced)
	}

	s.displaced = nil
	for _, q := range s.ready {
		slowMustWait := s.slowInFlight || now.Before(s.pausedUntil)
		if q.isSlow() && slowMustWait {
			pause = s.pausedUntil.Sub(now)
			continue
		}

		used := q.used
		before := len(b.segments)
		s.take(q, &b, entry, now)
		if len(b.segments) == before { // nothing fit
			mostlyEmpty := b.estimate < s.fullEntryWork()/2
			if s.displaced == nil && q.calls.Len() > 0 && mostlyEmpty {
				s.displaced = q
			}
			continue
		}

		if before == 0 {
			s.virtualTime = max(s.virtualTime, used)
		}
		if q.isSlow() {
			b.slow = true
			s.slowInFlight = true
		}
	}

	s.ready = slices.DeleteFunc(s.ready, func(q *queue) bool {
		q.listed = q.calls.Len() > 0
		return !q.listed
	})
	return b, pause
}

// fullEntryWork returns entryWork, or less if this machine would take too long for that. Too long is relative
// to the latency that entries have anyway. Only MaxEntriesInFlight of them complete in that time, so with a fixed
// limit, an overloaded leader would apply ever fewer commands as its round trips grow.
func (s *scheduler) fullEntryWork() int64 {
	nominalTime := time.Duration(entryWork.Get()) * TimePerWork
	allowedTime := max(nominalTime, time.Duration(applyShare*float64(s.entryLatency)))
	allowedWork := int64(allowedTime/TimePerWork) / max(1, s.slowdown)
	return min(entryWork.Get(), allowedWork)
}

// measureSpeed updates the slowdown. It falls slowly, so that one fast entry does not admit a long one.
func (s *scheduler) measureSpeed(r *fsm.Response) {
	var work int64
	for _, w := range r.Work {
		work += w
	}
	if work > 0 {
		s.slowdown = max(int64(r.Duration/TimePerWork)/work, s.slowdown/4)
	}
}

// take adds a queue's next commands to an entry, up to an equal share of a full one.
func (s *scheduler) take(q *queue, b *batch, entry *fsm.Entry, now time.Time) {
	full := s.fullEntryWork()
	limit := b.estimate + max(1, full/int64(len(s.ready)))
	for q.calls.Len() > 0 {
		c := q.front()
		if hasMore := c.dropAbandoned(now); !hasMore {
			q.pop().finish(now, nil)
			continue
		}

		seg := segment{Call: c}
		for _, cmd := range c.commands[len(c.results):] {
			cost := q.estimate + cmd.sizeWork()
			// A slow command gets its own entry, because no result is reported until the whole entry
			// has been applied.
			delaysOthers := entry.Len() > 0 && b.estimate+cost > full
			if b.estimate >= limit || delaysOthers {
				break
			}
			if !entry.Add(cmd.Data) {
				break
			}
			seg.count++
			seg.charged += cost
			b.estimate += cost
		}

		if seg.count == 0 {
			return
		}
		if now.Sub(c.queued) > overloadDelay {
			s.lastOverload = now
		}

		q.pop()
		q.used += seg.charged
		q.active = now
		b.segments = append(b.segments, seg)
	}
}

// settle replaces the estimates that were charged for an entry with the work of the commands that were
// executed.
func (s *scheduler) settle(b batch, r *fsm.Response, now time.Time) {
	s.measureSpeed(r)

	var sum, count int64
	work := r.Work
	slow := b.slow
	for i, seg := range b.segments {
		q := seg.queue
		executed := min(seg.count, len(work))
		var cost int64
		for k, w := range work[:executed] {
			cost += w
			sum += w - seg.commands[len(seg.results)+k].sizeWork()
			count++
		}

		work = work[executed:]
		q.used += cost - seg.charged
		q.total += cost
		seg.work += cost
		lastOfQueue := i+1 == len(b.segments) || b.segments[i+1].queue != q
		if count == 0 && s.displaced == nil {
			s.displaced = q
		}
		if count > 0 && lastOfQueue {
			// The estimate falls slowly, so that one cheap command does not admit many slow ones.
			q.estimate = max(sum/count, q.estimate/4)
			sum = 0
			count = 0
			if q.isSlow() {
				slow = true
			}
		}
	}

	if b.slow {
		s.slowInFlight = false
	}

	// The pause lets this machine's readers catch up, so it follows the time that the entry really took.
	tookLong := slow && r.Duration > slowCommand*TimePerWork
	contended := now.Sub(s.lastContention) < activeTime
	until := now.Add(min(pauseFactor*r.Duration, activeTime))
	if tookLong && contended && until.After(s.pausedUntil) {
		s.pausedUntil = until
	}
}

// busiestAccount returns the name of the account that was charged the most work.
func (s *scheduler) busiestAccount() string {
	var most queue
	for _, q := range s.queues {
		if q.total >= most.total {
			most.Name = q.Name
			most.total = q.total
		}
	}
	return cmp.Or(most.Name, "the embedding application")
}
