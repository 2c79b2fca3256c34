package call

import (
	linked "container/list"
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/backoff"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/base/knob"
)

const (
	// MaxBackoff is the longest time between two retries.
	MaxBackoff = connection.MaxSilence
	// notServingTurn is the turn at which the retries start if the node does not serve, so that the first comes after
	// up to 640 ms. Every client of the node has just been told so, and quick retries would only delay it.
	notServingTurn = 6

	// congestedAfter is how long a canceled attempt must have waited to count as a timeout.
	congestedAfter = 250 * time.Millisecond
	// maxPause lets a few thousand calls per second be shared by 10,000 clients.
	maxPause = 8 * time.Second

	// writeOverhead is added to the size of each write, so that the window also limits their number.
	writeOverhead = 1 << 10
	// readCost stands in for the size of a read, which is not known in advance.
	readCost = 4 << 10
)

// The limits of the send window, in bytes.
var (
	minSendWindow = knob.New("client.minSendWindow", 16<<10, 1)
	maxSendWindow = knob.New("client.maxSendWindow", math.MaxInt32/2, 64<<10)
)

// budget limits what a client sends while the cluster is in trouble, however many calls wait. Every
// failure draws on it, and only a call that the cluster has served restores it.
//
//   - A timeout halves the send window. Once the window is at its minimum, a timeout pauses the client
//     instead, for a time that doubles. TCP treats a loss in the same way (RFC 5681 and RFC 6298). After several
//     timeouts, a call that needs more than half of its time repeats the pause, and halves it.
//   - A rejection doubles the time between retries. All calls take turns in that schedule.
//
// So the excess load waits here, where abandoning it costs nothing. A budget is safe for concurrent use.
type budget struct {
	mu sync.Mutex // protects all fields

	// The send window limits the total size of the attempts in flight.
	limit    int
	used     int // may exceed the limit by one attempt
	shrunkAt time.Time
	// abandoned is the size of the attempts that have timed out, but may still be in the network's buffers, where
	// they delay even renewals. Only the response to an attempt that was sent later shows that they are gone.
	abandoned     int
	abandonedSent time.Time // when the latest of them was sent
	// canceling is the room of the cancellations in flight. They never wait for room, but cost the cluster as much
	// as a write, so a client that gives up on its writes would otherwise send twice its window.
	canceling int
	// distance is the least time that an attempt needs.
	distance time.Duration
	// senders holds *sender values, by descending deadline. In arrival order, each call would be sent
	// just before it times out, and the window would never grow again.
	senders linked.List

	pause       time.Duration // before jitter
	pausedUntil time.Time
	// isTimingOut is set from a timeout until an attempt that needs room is served.
	isTimingOut bool
	// Meanwhile, busyAt is when the latest attempt has ended, and idle is how long none was in flight before the next.
	busyAt time.Time
	idle   time.Duration
	// tooShort is the timeout of the call that has caused the pause.
	tooShort time.Duration

	// rejections is the number of turns since a call was served, and nextTurn is when a call may retry.
	rejections int
	nextTurn   time.Time
	retriers   []retrier
	turnTimer  *time.Timer
}

func newBudget() *budget { return &budget{limit: maxSendWindow.Get()} }

// sender is a call that waits for room in the send window.
type sender struct {
	size     int
	deadline time.Time
	admitted chan struct{}
}

// retrier is a call that waits for its turn to retry.
type retrier struct {
	hasDeadline bool
	turn        chan struct{}
}

var errCongested = &catalog.Error{
	Code:    catalog.ErrUnavailable,
	Message: "the client is delaying calls because earlier ones timed out; reduce the load",
}

// pauseFor returns how long a call with the given timeout must wait before it is sent. A timeout says
// nothing about calls that are much more patient.
func (b *budget) pauseFor(timeout time.Duration) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.pausedUntil.IsZero() || timeout > 2*b.tooShort {
		return 0
	}
	return max(0, time.Until(b.pausedUntil))
}

// isCongested reports whether a call has timed out recently.
func (b *budget) isCongested() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.isCongestedLocked()
}

func (b *budget) isCongestedLocked() bool { return time.Since(b.shrunkAt) <= connection.Memory }

// isPausingLocked reports whether more than one recent timeout has paused the client, and few calls were served since.
func (b *budget) isPausingLocked() bool { return b.pause > congestedAfter && b.isCongestedLocked() }

// acquire waits for room in the send window. It returns false if ctx is done or the closed channel is
// closed first. Otherwise, the caller must call release.
func (b *budget) acquire(ctx context.Context, size int, closed <-chan struct{}) bool {
	queued := b.admitOrQueue(ctx, size)
	if queued == nil {
		return true
	}

	admitted := queued.Value.(*sender).admitted
	select {
	case <-admitted:
	case <-ctx.Done():
	case <-closed:
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	select {
	case <-admitted:
		return true
	default:
		b.senders.Remove(queued)
		return false
	}
}

// hasRoom reports whether another attempt may be sent. The caller must hold mu.
func (b *budget) hasRoom() bool { return b.used == 0 || b.used+b.abandoned+b.canceling < b.limit }

// admitOrQueue returns nil if the call has room, and otherwise its element of senders.
func (b *budget) admitOrQueue(ctx context.Context, size int) *linked.Element {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.isTimingOut && b.used == 0 {
		b.idle = time.Since(b.busyAt)
	}
	if !b.hasRoom() && !b.isCongestedLocked() {
		b.limit = maxSendWindow.Get()
		b.admitSenders()
	}
	if b.hasRoom() {
		b.used += size
		return nil
	}

	deadline, _ := ctx.Deadline() // every call that needs room has one
	s := &sender{size: size, deadline: deadline, admitted: make(chan struct{})}
	for e := b.senders.Front(); e != nil; e = e.Next() {
		if e.Value.(*sender).deadline.Before(deadline) {
			return b.senders.InsertBefore(s, e)
		}
	}
	return b.senders.PushBack(s)
}

// admitSenders admits the calls that fit and can still complete. Any other call would hold its room until
// it times out, and so delay the next one past its own chance. The caller must hold mu.
func (b *budget) admitSenders() {
	for b.hasRoom() && b.senders.Len() > 0 {
		s := b.senders.Front().Value.(*sender)
		if time.Until(s.deadline) <= b.distance {
			return // the others have even less time
		}

		b.senders.Remove(b.senders.Front())
		b.used += s.size
		close(s.admitted)
	}
}

// release returns the room of an attempt.
func (b *budget) release(size int) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.isTimingOut {
		b.busyAt = time.Now()
	}
	b.used -= size
	b.admitSenders()
}

// startCancellation takes room for a cancellation without waiting. The caller must call finishCancellation.
func (b *budget) startCancellation() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.canceling += writeOverhead
}

func (b *budget) finishCancellation() {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.canceling -= writeOverhead
	b.admitSenders()
}

// flight describes an attempt that has ended.
type flight struct {
	size int // its room in the send window
	sent time.Time
	took time.Duration
	// left is the time that remained until the deadline, and timeout the time that the whole call had.
	left, timeout time.Duration
	// distance is that of the attempt's link.
	distance time.Duration
}

// ranOutOfTime reports whether the attempt has ended at about its deadline. A node responds shortly before it, to
// explain the timeout.
func (f flight) ranOutOfTime() bool { return f.left < min(f.took/4, congestedAfter) }

// recordServed restores the budget after the cluster has served an attempt. The zero flight stands for a watch
// that was accepted.
func (b *budget) recordServed(f flight) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.releaseRetriers()
	if b.abandoned > 0 && f.sent.After(b.abandonedSent) {
		b.abandoned = 0
		b.admitSenders()
	}
	if f.size == 0 {
		return
	}

	b.distance = f.distance
	b.isTimingOut = false
	b.pause -= b.pause / 8 // so that one timeout in six calls keeps it constant

	// A window that is mostly unused has not shown that it is too small.
	isLimiting := b.used > b.limit/2
	hadTimeToSpare := f.took-f.distance < f.left
	if isLimiting && hadTimeToSpare {
		b.limit = min(b.limit+f.size, maxSendWindow.Get())
	}

	// If only timeouts held a fleet back, it would keep the cluster's latency at its deadline, and most calls would fail.
	// The pause halves, so that a client whose calls are merely slow soon runs freely.
	wasSlow := f.took-f.distance > f.timeout/2
	if wasSlow && b.isPausingLocked() && time.Now().After(b.pausedUntil) {
		b.pausedUntil = time.Now().Add(backoff.Jitter(b.pause))
		b.pause /= 2
	}
}

// recordTimeout draws on the budget for an attempt that its caller has given up on.
func (b *budget) recordTimeout(f flight) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.abandoned += f.size
	if f.sent.After(b.abandonedSent) {
		b.abandonedSent = f.sent
	}
	if f.sent.Before(b.shrunkAt) {
		return // the attempt was part of the load that the budget has already reacted to
	}

	now := time.Now()
	if !b.isCongestedLocked() {
		b.pause = 0
	} else if b.isTimingOut {
		// A client that seldom calls has paused for longer by itself, and that has not been enough.
		b.pause = min(max(b.pause, b.idle), maxPause)
	}
	b.shrunkAt = now
	b.isTimingOut = true
	b.busyAt = now
	b.idle = 0

	half := min(b.limit, b.used) / 2
	b.limit = max(half, minSendWindow.Get())

	isAtMinimum := half < minSendWindow.Get() || b.used == f.size
	if isAtMinimum && f.ranOutOfTime() { // a canceled call does not show which timeouts are too short
		first := min(f.took, congestedAfter)
		b.pause = min(max(2*b.pause, first), maxPause)
		b.pausedUntil = now.Add(backoff.Jitter(b.pause))
		b.tooShort = f.timeout
	}
}

// recordRejection draws on the budget for an attempt that must be repeated, and returns the number of
// turns so far. The next turn comes after the given time at the latest.
func (b *budget) recordRejection(latest time.Duration, isNotServing bool) int {
	b.mu.Lock()
	defer b.mu.Unlock()

	now := time.Now()
	switch {
	case isNotServing && b.rejections < notServingTurn:
		b.rejections = notServingTurn - 1
		b.startTurn(now)
		b.scheduleTurn()
	case len(b.retriers) == 0 && !now.Before(b.nextTurn):
		b.startTurn(now)
	}

	if b.nextTurn.Sub(now) > latest {
		b.nextTurn = now.Add(latest)
		b.scheduleTurn()
	}
	return b.rejections
}

// awaitTurn waits until a rejected call may be sent again. It returns early if ctx is done or the closed
// channel is closed.
func (b *budget) awaitTurn(ctx context.Context, closed <-chan struct{}) {
	_, hasDeadline := ctx.Deadline()
	r := retrier{hasDeadline: hasDeadline, turn: make(chan struct{})}

	b.mu.Lock()
	if b.rejections == 0 {
		b.mu.Unlock()
		return
	}
	b.retriers = append(b.retriers, r)
	b.scheduleTurn()
	b.mu.Unlock()

	select {
	case <-r.turn:
		return
	case <-ctx.Done():
	case <-closed:
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	if i := slices.Index(b.retriers, r); i >= 0 {
		b.retriers = slices.Delete(b.retriers, i, i+1)
	}
}

// startTurn lengthens the time between retries. The caller must hold mu.
func (b *budget) startTurn(now time.Time) {
	b.rejections++
	b.nextTurn = now.Add(backoff.Delay(b.rejections, MaxBackoff))
}

// scheduleTurn arranges a call of grantTurn at nextTurn. The caller must hold mu.
func (b *budget) scheduleTurn() {
	if b.turnTimer == nil {
		b.turnTimer = time.AfterFunc(time.Until(b.nextTurn), b.grantTurn)
		return
	}
	b.turnTimer.Reset(time.Until(b.nextTurn))
}

// grantTurn lets one call retry. Calls with a deadline go first, because watches can be rejected for as long
// as the client runs.
func (b *budget) grantTurn() {
	b.mu.Lock()
	defer b.mu.Unlock()

	now := time.Now()
	if len(b.retriers) == 0 || now.Before(b.nextTurn) {
		return
	}

	i := max(0, slices.IndexFunc(b.retriers, func(r retrier) bool { return r.hasDeadline }))
	close(b.retriers[i].turn)
	b.retriers = slices.Delete(b.retriers, i, i+1)

	b.startTurn(now)
	b.scheduleTurn()
}

// releaseRetriers lets all calls retry. The caller must hold mu.
func (b *budget) releaseRetriers() {
	for _, r := range b.retriers {
		close(r.turn)
	}
	b.retriers = nil
	b.rejections = 0
	b.nextTurn = time.Time{}
}

// recordNewLink forgets the failures that the previous link may have caused. The window stays, so that the
// load that has congested one link does not flood the next.
func (b *budget) recordNewLink() {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.releaseRetriers()
	b.pausedUntil = time.Time{}
	b.abandoned = 0
	b.admitSenders()
}
