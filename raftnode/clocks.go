package raftnode

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
)

const (
	// maxClockOffset is how far the wall clock of the leader may be from the median of the voters before that is
	// reported.
	maxClockOffset = 10 * time.Minute
	// maxClockGap is the longest time between two readings of the clock that counts for leases. Half a second is
	// usual; a longer gap means that the process was suspended.
	maxClockGap = 2 * expireInterval
)

// termClock is the clock of one term. It continues from the clocks in the state.
type termClock struct {
	clock Clock
	mu    sync.Mutex
	seen  time.Duration // monotonic time of the last reading
	// lease is the clock on which leases end. It counts only time in which this node ran: after the machine was
	// suspended, no lease has ended that its holder could not renew. It never runs ahead of real time.
	lease time.Duration
	// wall is the median of the voters' wall clocks at the last comparison plus the monotonic time since then,
	// as Unix time. One wrong clock does not change it. Wrong clocks at a majority do; catalog.Clocks then
	// delays deletions, so that the clocks can be corrected.
	wall   time.Duration
	offset time.Duration // of this node's wall clock from the median
}

func newTermClock(c Clock, state catalog.Clocks) *termClock {
	t := &termClock{clock: c, seen: c.Monotonic(), lease: time.Duration(state.Lease) * time.Millisecond, wall: time.Duration(state.Wall) * time.Millisecond}
	if state.Wall == 0 { // a new cluster has no time yet
		t.wall = time.Duration(c.Wall().UnixNano())
	}
	return t
}

// now returns the lease clock and the wall time for a command.
func (t *termClock) now() (lease, wall catalog.Millis) {
	t.mu.Lock()
	defer t.mu.Unlock()
	gap := max(0, t.clock.Monotonic()-t.seen)
	t.seen += gap
	t.wall += gap
	if gap <= maxClockGap {
		t.lease += gap
	}
	return catalog.Millis(t.lease / time.Millisecond), catalog.Millis(t.wall / time.Millisecond)
}

// setOffset sets how far this node's wall clock is ahead of the median.
func (t *termClock) setOffset(offset time.Duration) {
	t.now()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.wall, t.offset = time.Duration(t.clock.Wall().UnixNano())-offset, offset
}

// ahead returns how far the wall clock was ahead of the median at the last comparison.
func (t *termClock) ahead() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.offset
}

// fault describes the fault of this node's wall clock; empty if there is none.
func (t *termClock) fault() string {
	off := t.ahead()
	if off.Abs() <= maxClockOffset {
		return ""
	}
	direction := "ahead of"
	if off < 0 {
		direction = "behind"
	}
	return fmt.Sprintf("the wall clock of this leader is %s %s the median of the voters, by which the cluster goes: set it right",
		off.Abs().Round(time.Second), direction)
}

// compareClocks compares the wall clock of the leader with those of the voters that answered. It does nothing
// unless more than half of all voters answered.
func (n *Node) compareClocks(l *leadership, members []memberReport) {
	voters := 0
	var offsets []time.Duration
	for _, r := range members {
		if r.Voter {
			voters++
		}
		if r.Voter && r.Reachable {
			offsets = append(offsets, r.behind)
		}
	}
	if len(offsets) <= voters/2 {
		return
	}
	before := l.clock.fault()
	// expected is how far this node's clock is ahead of the time of the term.
	_, wall := l.clock.now()
	expected := n.cfg.Clock.Wall().Sub(time.UnixMilli(int64(wall)))
	l.clock.setOffset(medianOffset(offsets, expected))
	switch after := l.clock.fault(); {
	case after != "" && before == "":
		n.log.Warn("wall clock is wrong", "reason", after)
	case after == "" && before != "":
		n.log.Info("wall clock is near the others' again")
	}
}

// medianOffset returns the median of offsets. Of two middle values it returns the one nearer to expected,
// because two clocks alone do not show which of them is wrong.
func medianOffset(offsets []time.Duration, expected time.Duration) time.Duration {
	slices.Sort(offsets)
	low, high := offsets[(len(offsets)-1)/2], offsets[len(offsets)/2]
	if (low - expected).Abs() <= (high - expected).Abs() {
		return low
	}
	return high
}
