package connection

import (
	"net"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/base/http2frame"
	"github.com/stavedb/stave/internal/base/platform"
)

const (
	// MaxSilence is how long a node may be silent while a response is due. A node that is only slow sends a
	// frame at least every 2 s, unless it has announced a break. The limit leaves time for a dial and a retry within
	// the 5 s of docs/guarantees.md, and all other limits on a link are derived from it.
	MaxSilence = 3 * time.Second
	// silenceTick is the unit in which silence is counted. Counting ticks instead of reading a clock omits
	// the time in which this process did not run.
	silenceTick = 250 * time.Millisecond

	// Memory is how long the client remembers congestion, or that a node has failed.
	Memory = 30 * time.Second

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

// Expectation is what an attempt expects from its node.
type Expectation uint8

const (
	// ExpectNothing describes an open stream, which may be idle for any length of time.
	ExpectNothing Expectation = iota
	// ExpectReports describes a watch on which the node regularly reports its progress.
	ExpectReports
	// ExpectResponse describes an attempt that waits for a response.
	ExpectResponse
	// ExpectRecovery is ExpectResponse for a call that this node has rejected because it did not serve. The node has
	// had its grace, and must not be silent again, even if it has served other calls since.
	ExpectRecovery
)

// IsResponse reports whether the node owes the attempt a response.
func (e Expectation) IsResponse() bool { return e == ExpectResponse || e == ExpectRecovery }

// Liveness tracks whether the node of a link is alive and serves. It only observes what arrives anyway,
// and has no timer running while nothing is due. It is safe for concurrent use.
type Liveness struct {
	// timer fires after each silenceTick while something is due. Its receiver must call tick.
	timer *time.Timer
	// changed is notified when the fault or the last attempt of a retired link may have changed.
	changed chan struct{}

	mu        sync.Mutex // protects the fields below
	isTicking bool
	isRetired bool
	// attempts counts the attempts in flight by their expectation.
	attempts [ExpectRecovery + 1]int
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

func newLiveness() *Liveness {
	v := &Liveness{timer: time.NewTimer(silenceTick), changed: make(chan struct{}, 1)}
	v.timer.Stop()
	return v
}

// Attempt is the place of one attempt or open stream in the liveness of its link. Only its liveness
// accesses the fields, with mu held.
type Attempt struct {
	expects    Expectation
	isPinned   bool
	isInFlight bool
}

// Start records the start of an attempt. The caller must call Finish.
func (v *Liveness) Start(a *Attempt, expects Expectation, isPinned bool) {
	v.mu.Lock()
	defer v.mu.Unlock()

	// A client may only make calls that cannot refute a rejection, or none at all.
	if !v.leaveAt.IsZero() && time.Since(v.rejectedAt) > Memory {
		v.forgetRejections()
	}

	*a = Attempt{isPinned: isPinned, isInFlight: true}
	if isPinned {
		v.pinned++
	}
	v.addExpectation(a, expects)
}

// Expect changes what an attempt expects, unless it has finished.
func (v *Liveness) Expect(a *Attempt, expects Expectation) {
	v.mu.Lock()
	defer v.mu.Unlock()

	if a.isInFlight {
		v.attempts[a.expects]--
		v.addExpectation(a, expects)
	}
}

// addExpectation counts an attempt, and starts the timer if something is due. The caller must hold mu.
func (v *Liveness) addExpectation(a *Attempt, expects Expectation) {
	a.expects = expects
	v.attempts[expects]++
	if expects != ExpectNothing && !v.isTicking {
		v.isTicking = true
		v.timer.Reset(silenceTick)
	}
}

// Finish records the end of an attempt, and returns what it expected last.
func (v *Liveness) Finish(a *Attempt) Expectation {
	v.mu.Lock()
	defer v.mu.Unlock()

	a.isInFlight = false
	v.attempts[a.expects]--
	if a.isPinned {
		v.pinned--
	}
	if v.isRetired {
		platform.Notify(v.changed)
	}
	return a.expects
}

// isWaiting reports whether an attempt waits for a response. The caller must hold mu.
func (v *Liveness) isWaiting() bool { return v.attempts[ExpectResponse]+v.attempts[ExpectRecovery] > 0 }

// recordRequest records that part of a request is being written. An attempt alone obliges the node to nothing,
// because it may end before it is sent, or find that its response has already arrived.
func (v *Liveness) recordRequest() {
	v.mu.Lock()
	defer v.mu.Unlock()

	if v.isWaiting() {
		v.isUnanswered = true
	}
}

// RecordResponse records a sign that the node receives requests and works on them.
func (v *Liveness) RecordResponse() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.endSilence()
}

// recordBreak records that the node is starved of CPU, and interrupts its heartbeats.
func (v *Liveness) recordBreak() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.breakUntil = time.Now().Add(http2frame.BreakLength)
}

// hasTakenBreak reports whether the node has recently announced a break.
func (v *Liveness) hasTakenBreak() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return time.Since(v.breakUntil) <= Memory
}

// RecordEvent records a message on an open stream. It needs no request, so it does not show that
// requests arrive.
func (v *Liveness) RecordEvent() {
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
func (v *Liveness) endSilence() {
	if v.fault == faultSilent {
		v.fault = faultNone
		v.patience = min(2*v.silence, maxDialTimeout)
		v.patientUntil = time.Now().Add(Memory)
	}
	v.isUnanswered = false
	v.silence = 0
}

// RecordSuccess records a final response, which took the given time. If the call did not need a node that serves, it
// does not refute earlier rejections. It reports whether the node is now considered to serve.
func (v *Liveness) RecordSuccess(neededService bool, took time.Duration) (serves bool) {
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
func (v *Liveness) forgetRejections() {
	v.leaveAt = time.Time{}
	v.isUrgent = false
	if v.fault == faultRejecting {
		v.fault = faultNone
	}
}

// RecordRejection records that the node has failed a call that another node might complete. Unless it serves
// a call within the grace period, its next rejection is a fault. If the rejection is urgent, so is a call that
// still waits then. It returns the time until then.
func (v *Liveness) RecordRejection(grace time.Duration, isUrgent bool) time.Duration {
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
func (v *Liveness) setFault(f fault) {
	if f > v.fault {
		v.fault = f
		platform.Notify(v.changed)
	}
}

// tick ends a silenceTick. The limit is MaxSilence or less.
func (v *Liveness) tick(limit time.Duration) {
	v.mu.Lock()
	defer v.mu.Unlock()

	isWaiting := v.isWaiting()
	isDue := isWaiting || v.isUnanswered || v.attempts[ExpectReports] > 0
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

	hasRelapsed := v.attempts[ExpectRecovery] > 0 && v.silence >= limit/3
	if hasRelapsed {
		v.setFault(faultRejecting)
	}

	// The node may not even reject the next attempt. Unless the rejection was urgent, that counts as slowness.
	if isWaiting && v.isUrgent && !now.Before(v.leaveAt) {
		v.setFault(faultRejecting)
	}

	v.isTicking = v.fault != faultSilent || isWaiting || v.attempts[ExpectReports] > 0
	if v.isTicking {
		v.timer.Reset(silenceTick)
	}
}

// currentFault returns why the client should leave the link, if it should.
func (v *Liveness) currentFault() fault {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.fault
}

// retire records that the link gets no more attempts.
func (v *Liveness) retire() {
	v.mu.Lock()
	defer v.mu.Unlock()

	v.isRetired = true
	platform.Notify(v.changed)
}

// isFinished reports whether the link is retired and should be closed. Closing it makes its attempts
// continue on the next link, and fails those that cannot.
func (v *Liveness) isFinished() bool {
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
	liveness      *Liveness
	read, written http2frame.Scanner
}

func observeConn(c net.Conn, v *Liveness) *observedConn {
	return &observedConn{Conn: c, liveness: v, written: http2frame.ClientScanner()}
}

// Read implements net.Conn.
func (c *observedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	for h := range c.read.Scan(p[:n]) {
		if !h.IsData() || h.Length >= http2frame.MaxPayload {
			c.liveness.RecordResponse()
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
