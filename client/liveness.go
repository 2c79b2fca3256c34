package client

import (
	"net"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/base/http2frame"
)

const (
	// maxSilence is how long a node may be silent while a response is due. A node that is only slow sends a
	// frame at least every 2 s, unless it has announced a break. The limit leaves time for a dial and a retry within
	// the 5 s of docs/guarantees.md, and all other limits on a link are derived from it.
	maxSilence = 3 * time.Second
	// silenceTick is the unit in which silence is counted. Counting ticks instead of reading a clock omits
	// the time in which this process did not run.
	silenceTick = 250 * time.Millisecond

	// A connection on which nothing is due is checked by HTTP/2 pings. gRPC allows no shorter interval.
	pingInterval = 10 * time.Second
	pingTimeout  = 5 * time.Second
)

// fault is the reason why the client looks for another node.
type fault uint8

const (
	faultNone fault = iota
	// faultRejecting means that the node keeps reporting that it cannot serve.
	faultRejecting
	// faultSilent means that the node has shown no sign of life while a response was due.
	faultSilent
)

func (f fault) String() string {
	return [...]string{"healthy", "cannot serve", "silent"}[f]
}

// expectation is what an attempt expects from its node.
type expectation uint8

const (
	// expectNothing describes an open stream, which may be idle for any length of time.
	expectNothing expectation = iota
	// expectReports describes a watch on which the node regularly reports its progress.
	expectReports
	// expectResponse describes an attempt that waits for a response.
	expectResponse
	// expectRecovery is expectResponse for a call that this node has rejected because it did not serve. The node has
	// had its grace, and must not be silent again, even if it has served other calls since.
	expectRecovery
)

func (e expectation) isResponse() bool { return e == expectResponse || e == expectRecovery }

// liveness tracks whether the node of a link is alive and serves. It only observes what arrives anyway,
// and has no timer running while nothing is due. It is safe for concurrent use.
type liveness struct {
	// timer fires after each silenceTick while something is due. Its receiver must call tick.
	timer *time.Timer
	// changed is notified when the fault or the last attempt of a retired link may have changed.
	changed chan struct{}

	mu        sync.Mutex // protects the fields below
	isTicking bool
	isRetired bool
	// attempts counts the attempts in flight by their expectation.
	attempts [expectRecovery + 1]int
	// pinned counts the attempts that could not be repeated on another link.
	pinned int
	// isUnanswered is set if a request was written after the last sign of life, even if its caller has given up.
	isUnanswered bool
	silence      time.Duration
	// breakUntil is when the break ends that the node has announced. Until then, silence does not count.
	breakUntil time.Time
	// patience extends the limit on silence until patientUntil; see endSilence.
	patience     time.Duration
	patientUntil time.Time
	// leaveAt is zero unless the node has rejected a call since it last served one. From that time on,
	// the rejections are a fault.
	leaveAt time.Time
	// rejectedAt and isUrgent describe the latest of those rejections; see recordRejection.
	rejectedAt time.Time
	isUrgent   bool
	fault      fault
}

func newLiveness() *liveness {
	v := &liveness{timer: time.NewTimer(silenceTick), changed: make(chan struct{}, 1)}
	v.timer.Stop()
	return v
}

// attempt is the place of one attempt or open stream in the liveness of its link. Only its liveness
// accesses the fields, with mu held.
type attempt struct {
	expects    expectation
	isPinned   bool
	isInFlight bool
}

// start records the start of an attempt. The caller must call finish.
func (v *liveness) start(a *attempt, expects expectation, isPinned bool) {
	v.mu.Lock()
	defer v.mu.Unlock()

	// A client may only make calls that cannot refute a rejection, or none at all.
	if !v.leaveAt.IsZero() && time.Since(v.rejectedAt) > memory {
		v.forgetRejections()
	}

	*a = attempt{isPinned: isPinned, isInFlight: true}
	if isPinned {
		v.pinned++
	}
	v.addExpectation(a, expects)
}

// expect changes what an attempt expects, unless it has finished.
func (v *liveness) expect(a *attempt, expects expectation) {
	v.mu.Lock()
	defer v.mu.Unlock()

	if a.isInFlight {
		v.attempts[a.expects]--
		v.addExpectation(a, expects)
	}
}

// addExpectation counts an attempt, and starts the timer if something is due. The caller must hold mu.
func (v *liveness) addExpectation(a *attempt, expects expectation) {
	a.expects = expects
	v.attempts[expects]++
	if expects != expectNothing && !v.isTicking {
		v.isTicking = true
		v.timer.Reset(silenceTick)
	}
}

// finish records the end of an attempt, and returns what it expected last.
func (v *liveness) finish(a *attempt) expectation {
	v.mu.Lock()
	defer v.mu.Unlock()

	a.isInFlight = false
	v.attempts[a.expects]--
	if a.isPinned {
		v.pinned--
	}
	if v.isRetired {
		notify(v.changed)
	}
	return a.expects
}

// isWaiting reports whether an attempt waits for a response. The caller must hold mu.
func (v *liveness) isWaiting() bool { return v.attempts[expectResponse]+v.attempts[expectRecovery] > 0 }

// recordRequest records that part of a request is being written. An attempt alone obliges the node to nothing,
// because it may end before it is sent, or find that its response has already arrived.
func (v *liveness) recordRequest() {
	v.mu.Lock()
	defer v.mu.Unlock()

	if v.isWaiting() {
		v.isUnanswered = true
	}
}

// recordResponse records a sign that the node receives requests and works on them.
func (v *liveness) recordResponse() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.endSilence()
}

// recordBreak records that the node is starved of CPU, and interrupts its heartbeats.
func (v *liveness) recordBreak() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.breakUntil = time.Now().Add(http2frame.BreakLength)
}

// hasTakenBreak reports whether the node has recently announced a break.
func (v *liveness) hasTakenBreak() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return time.Since(v.breakUntil) <= memory
}

// recordEvent records a message on an open stream. It needs no request, so it does not show that
// requests arrive.
func (v *liveness) recordEvent() {
	v.mu.Lock()
	defer v.mu.Unlock()

	if !v.isUnanswered && !v.isWaiting() {
		v.endSilence()
	}
}

// endSilence records a sign of life. The caller must hold mu.
//
// A node that returns from silence has only been slow, and no other node has done better in the meantime. The limit was
// then too short, and is doubled, as in Chandra and Toueg's failure detector. A prompt response restores it.
func (v *liveness) endSilence() {
	if v.fault == faultSilent {
		v.fault = faultNone
		v.patience = min(2*v.silence, maxDialTimeout)
		v.patientUntil = time.Now().Add(memory)
	}
	v.isUnanswered = false
	v.silence = 0
}

// recordSuccess records a final response, which took the given time. If the call did not need a node that serves, it does
// not refute earlier rejections. recordSuccess reports whether the node is now considered to serve.
func (v *liveness) recordSuccess(neededService bool, took time.Duration) (serves bool) {
	v.mu.Lock()
	defer v.mu.Unlock()

	v.endSilence()
	if took < v.patience/4 {
		v.patience = 0
	}
	if neededService {
		v.forgetRejections()
	}
	return v.leaveAt.IsZero()
}

// forgetRejections considers the node to serve again. The caller must hold mu.
func (v *liveness) forgetRejections() {
	v.leaveAt = time.Time{}
	v.isUrgent = false
	if v.fault == faultRejecting {
		v.fault = faultNone
	}
}

// recordRejection records that the node has failed a call that another node might complete. Unless it serves
// a call within the grace period, its next rejection is a fault. If the rejection is urgent, so is a call that
// still waits then. recordRejection returns the time until then.
func (v *liveness) recordRejection(grace time.Duration, isUrgent bool) time.Duration {
	v.mu.Lock()
	defer v.mu.Unlock()

	now := time.Now()
	v.rejectedAt = now
	v.isUrgent = isUrgent
	if v.leaveAt.IsZero() || now.Add(grace).Before(v.leaveAt) {
		v.leaveAt = now.Add(grace)
	}
	if !now.Before(v.leaveAt) {
		v.setFault(faultRejecting)
	}
	return v.leaveAt.Sub(now)
}

// setFault records a fault, unless a worse one is known. The caller must hold mu.
func (v *liveness) setFault(f fault) {
	if f > v.fault {
		v.fault = f
		notify(v.changed)
	}
}

// tick ends a silenceTick. The limit is maxSilence or less.
func (v *liveness) tick(limit time.Duration) {
	v.mu.Lock()
	defer v.mu.Unlock()

	isWaiting := v.isWaiting()
	isDue := isWaiting || v.isUnanswered || v.attempts[expectReports] > 0
	if !isDue {
		v.isTicking = false
		v.silence = 0
		return
	}

	now := time.Now()
	if now.Before(v.patientUntil) {
		limit = max(limit, v.patience)
	}
	if !now.Before(v.breakUntil) {
		v.silence += silenceTick
	}
	if v.silence >= limit {
		v.setFault(faultSilent)
	}

	hasRelapsed := v.attempts[expectRecovery] > 0 && v.silence >= limit/3
	if hasRelapsed {
		v.setFault(faultRejecting)
	}

	// The node may not even reject the next attempt. Unless the rejection was urgent, that counts as slowness.
	if isWaiting && v.isUrgent && !now.Before(v.leaveAt) {
		v.setFault(faultRejecting)
	}

	v.isTicking = v.fault != faultSilent || isWaiting || v.attempts[expectReports] > 0
	if v.isTicking {
		v.timer.Reset(silenceTick)
	}
}

// currentFault returns why the client should leave the link, if it should.
func (v *liveness) currentFault() fault {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.fault
}

// retire records that the link gets no more attempts.
func (v *liveness) retire() {
	v.mu.Lock()
	defer v.mu.Unlock()

	v.isRetired = true
	notify(v.changed)
}

// isFinished reports whether the link is retired and should be closed. Closing it makes its attempts
// continue on the next link, and fails those that cannot.
func (v *liveness) isFinished() bool {
	v.mu.Lock()
	defer v.mu.Unlock()

	switch {
	case !v.isRetired:
		return false
	case v.fault == faultSilent:
		return true
	case v.fault == faultRejecting:
		return v.pinned == 0
	default:
		return v.attempts == [len(v.attempts)]int{}
	}
}

// observedConn reports the requests that are written, and the signs of life in the HTTP/2 frames that arrive.
// Those are all frames but the small DATA frames, which may be events. The responses among them are reported by
// their calls.
type observedConn struct {
	net.Conn
	liveness      *liveness
	read, written http2frame.Scanner
}

func observeConn(c net.Conn, v *liveness) *observedConn {
	return &observedConn{Conn: c, liveness: v, written: http2frame.ClientScanner()}
}

// Read implements net.Conn.
func (c *observedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	for h := range c.read.Scan(p[:n]) {
		if !h.IsData() || h.Length >= http2frame.MaxPayload {
			c.liveness.recordResponse()
		}
		if h.AnnouncesBreak() {
			c.liveness.recordBreak()
		}
	}
	return n, err
}

// Write implements net.Conn.
func (c *observedConn) Write(p []byte) (int, error) {
	for h := range c.written.Scan(p) { // first, because the response may arrive before the write returns
		if h.IsData() || h.IsHeaders() {
			c.liveness.recordRequest()
		}
	}
	return c.Conn.Write(p)
}
