package client

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// slowPeriod is how long a delay is remembered.
	slowPeriod = 30 * time.Second
	// A node is demoted for minDemotion at first, and for twice as long each time that it is still slow
	// afterward.
	minDemotion = 30 * time.Second
	maxDemotion = 8 * time.Minute

	// promptStatus is a little over the longest round trip on Earth.
	promptStatus = 350 * time.Millisecond
	// toleratedSlowRequests is the number of status requests that a single stall can delay.
	toleratedSlowRequests = 2
	// maxRivalPause can add to a failover that follows an overload.
	maxRivalPause = 2 * time.Second
)

// recentDelay remembers a long delay for slowPeriod.
type recentDelay struct {
	took time.Duration
	at   time.Time
}

func (d *recentDelay) observe(took time.Duration) {
	// An overloaded node responds quickly at times, which must not end the slow period.
	if took > d.get()/2 {
		d.took = took
		d.at = time.Now()
	}
}

func (d *recentDelay) get() time.Duration {
	if time.Since(d.at) >= slowPeriod {
		return 0
	}
	return d.took
}

// timeout returns twice the delay, within the given limits.
func (d *recentDelay) timeout(least, most time.Duration) time.Duration {
	return min(max(2*d.get(), least), most)
}

// nodeTiming is what the client has learned about a node's speed. It outlives the node's links, and is
// protected by pool.mu.
type nodeTiming struct {
	status recentDelay // of status requests
	// The latest demotion started at demotedAt, and was to last for demotedFor.
	demotedAt  time.Time
	demotedFor time.Duration
	// demotedUntil is nil or in the past unless the node is demoted. It may be read without pool.mu.
	demotedUntil atomic.Pointer[time.Time]
}

// timingOf returns the timing of the node with the given ID. The caller must hold mu.
func (p *pool) timingOf(node string) *nodeTiming {
	t := p.mu.timings[node]
	if t == nil {
		t = &nodeTiming{}
		p.mu.timings[node] = t
	}
	return t
}

// isDemoted reports whether calls use the node only as a last resort, even if it is the leader.
func (t *nodeTiming) isDemoted() bool {
	until := t.demotedUntil.Load()
	return until != nil && time.Now().Before(*until)
}

func (t *nodeTiming) demote() {
	if t.isDemoted() {
		return
	}

	elapsed := time.Since(t.demotedAt)
	switch {
	case elapsed > t.demotedFor+slowPeriod:
		t.demotedFor = minDemotion
	case elapsed >= t.demotedFor: // the node is slow again right after a whole demotion
		t.demotedFor = min(2*t.demotedFor, maxDemotion)
	}

	t.demotedAt = time.Now()
	until := t.demotedAt.Add(t.demotedFor)
	t.demotedUntil.Store(&until)
}

func (t *nodeTiming) endDemotion() { t.demotedUntil.Store(nil) }

// rivalBackoff spares a link that keeps responding slowly from the status requests of other links' contests. It is
// unlikely to win them, and if all nodes are slow, the requests would prolong the overload. It is safe for concurrent use.
type rivalBackoff struct {
	mu           sync.Mutex
	slowRequests int // since the last prompt response
	pausedUntil  time.Time
}

// observe records the end of a status request.
func (b *rivalBackoff) observe(respondedPromptly bool) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.slowRequests++
	if respondedPromptly {
		b.slowRequests = 0
	}
	pause := time.Duration(b.slowRequests-toleratedSlowRequests) * time.Second
	b.pausedUntil = time.Now().Add(min(pause, maxRivalPause))
}

func (b *rivalBackoff) isPaused() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return time.Now().Before(b.pausedUntil)
}
