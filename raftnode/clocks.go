package raftnode

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
)

const (
	// maxClockOffset is how far the leader's wall clock may differ from the voters' median before a
	// health issue is reported.
	maxClockOffset = 10 * time.Minute
	// maxClockGap is the longest gap between two clock readings that is added to the lease clock.
	// Readings are normally half a second apart, so a longer gap means that the process was
	// suspended.
	maxClockGap = 2 * expireInterval
)

// termClock is the leader's clock for one term. It resumes from the clocks recorded in the state.
type termClock struct {
	clock Clock
	mu    sync.Mutex
	seen  time.Duration // monotonic time of the last reading
	// lease is the lease clock, which determines when leases expire. It never runs faster than real
	// time, and it advances only while this node is running. Suspending the machine therefore does
	// not expire leases whose holders had no chance to renew them.
	lease time.Duration
	// wall is the cluster time, as Unix time. It is the median of the voters' wall clocks at the
	// last comparison, plus the monotonic time elapsed since that comparison. A single incorrect
	// clock does not affect it. If a majority of the clocks are incorrect, catalog.Clocks delays
	// deletions to give the operator time to correct the clocks.
	wall   time.Duration
	offset time.Duration // offset of this node's wall clock from the median
}

func newTermClock(c Clock, state catalog.Clocks) *termClock {
	t := &termClock{
		clock: c, seen: c.Monotonic(), lease: time.Duration(state.Lease) * time.Millisecond,
		wall: time.Duration(state.Wall) * time.Millisecond,
	}
	if state.Wall == 0 { // a new cluster has not recorded a time yet
		t.wall = time.Duration(c.Wall().UnixNano())
	}
	return t
}

// now returns the lease clock and the wall time to record in a command.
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
	t.now() // consumes the elapsed time, which the next reading would otherwise add to the new wall time

	t.mu.Lock()
	defer t.mu.Unlock()
	t.wall = time.Duration(t.clock.Wall().UnixNano()) - offset
	t.offset = offset
}

// lastOffset returns how far this node's wall clock was ahead of the median at the last
// comparison.
func (t *termClock) lastOffset() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.offset
}

// offsetWarning returns a warning if this node's wall clock is too far from the median, and an
// empty string otherwise.
func (t *termClock) offsetWarning() string {
	off := t.lastOffset()
	if off.Abs() <= maxClockOffset {
		return ""
	}
	direction := "ahead of"
	if off < 0 {
		direction = "behind"
	}
	return fmt.Sprintf("the leader's wall clock is %s %s the cluster time (the median of the voters' clocks); "+
		"correct the clock on this node",
		off.Abs().Round(time.Second), direction)
}

// compareClocks compares the leader's wall clock with the clocks of the voters that responded. It
// does nothing unless a quorum responded.
func (rp *reporter) compareClocks(l *leadership, members []memberReport) {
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

	before := l.clock.offsetWarning()
	// The expected offset is how far this node's clock is ahead of the cluster time currently in
	// use.
	_, wall := l.clock.now()
	expected := rp.cfg.Clock.Wall().Sub(time.UnixMilli(int64(wall)))
	l.clock.setOffset(medianOffset(offsets, expected))
	switch after := l.clock.offsetWarning(); {
	case after != "" && before == "":
		rp.log.Warn("wall clock differs from the cluster time", "reason", after)
	case after == "" && before != "":
		rp.log.Info("wall clock is back in sync with the cluster time")
	}
}

// medianOffset returns the median of the offsets. If there are two middle values, there is no way
// to tell which clock is wrong, so it returns the value that is closer to the expected offset.
func medianOffset(offsets []time.Duration, expected time.Duration) time.Duration {
	slices.Sort(offsets)
	low := offsets[(len(offsets)-1)/2]
	high := offsets[len(offsets)/2]
	if (low - expected).Abs() <= (high - expected).Abs() {
		return low
	}
	return high
}
