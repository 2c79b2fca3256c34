package raftnode

import (
	"context"
	"encoding/binary"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/consensus"
)

// minServingTimeout replaces a shorter heartbeat timeout in the serving rule. Raft extends a short timeout for
// slow disks and links, but the rule cannot, and would exclude a healthy node in another region.
const minServingTimeout = 500 * time.Millisecond

// The limits of the serving rule, as multiples of serving.timeout.
const (
	// maxAgeTimeouts is the age at which a node stops serving while a majority does better.
	maxAgeTimeouts = 4
	// resumeAgeTimeouts is the age at which it serves again. The gap keeps a slow node from attracting
	// clients after each read that it completes.
	resumeAgeTimeouts = 2
	// maxSharedAgeTimeouts is the age at which a node stops serving even if no majority does better.
	maxSharedAgeTimeouts = 60
	// The finding that a majority is old too is valid for as long as that majority was old, within these
	// limits. In a slow cluster, ages rise and fall at different times.
	minSharedTimeouts = 3
	maxSharedTimeouts = 6
)

// staleWarningInterval limits the log messages of a node that keeps falling behind.
const staleWarningInterval = time.Minute

// servingInterval is how often the node applies the serving rule.
const servingInterval = 100 * time.Millisecond

// CheckServing returns nil if this node may serve anything but explicitly stale reads. Otherwise,
// callers should use another node. It does not block.
//
// A node serves while its Age is at most four heartbeat timeouts, whatever the state of its disk, CPU
// and network. The limit is 60 timeouts if clients have nowhere better to go: on the leader, which is
// replaced if it is slower than the others; on a follower without which the leader has no quorum; and while
// a majority of the voters is over the limit too or at least half as old, as in an election or an overloaded
// cluster. A node does not wait for the limit if it knows that its state cannot advance. A heartbeat timeout
// below 500 ms counts as 500 ms.
//
// The error is catalog.ErrDiverged while the node is fenced, and otherwise ErrUnavailable.
func (n *Node) CheckServing() error { return n.serving.check() }

// WhileServing returns a copy of ctx that is also canceled when CheckServing returns an error. That
// error becomes the context's cause. Callers that can switch to another node use it for every wait.
func (n *Node) WhileServing(ctx context.Context) (context.Context, context.CancelFunc) {
	return n.serving.bindContext(ctx)
}

// bindContext implements Node.WhileServing.
func (s *serving) bindContext(ctx context.Context) (context.Context, context.CancelFunc) {
	period := s.period.Load().ctx
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(period, func() { cancel(context.Cause(period)) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// serving applies the rule of Node.CheckServing. When the node stops serving, it closes the
// subscriptions and cancels the contexts of Node.WhileServing.
type serving struct {
	*core
	role    *role
	reader  *reader
	history *watch.History
	timeout time.Duration // the heartbeat timeout, or minServingTimeout

	period atomic.Pointer[servingPeriod] // replaced with mu held

	mu       sync.Mutex // protects the fields below
	opened   time.Time  // zero until the replica is open
	tooOld   error      // set while the age alone keeps the node from serving
	warnedAt time.Time  // when tooOld was last logged
	// excusedAt is when the node last had no leader or could not advance. Both have their own log messages.
	excusedAt time.Time
	// sharedUntil is when the finding expires that a majority is about as old as this node.
	sharedUntil time.Time
}

// servingPeriod is a period during which the node serves.
type servingPeriod struct {
	ctx context.Context // canceled with the reason why the node does not serve
	end context.CancelCauseFunc
}

func newServingPeriod() *servingPeriod {
	ctx, end := context.WithCancelCause(context.Background())
	return &servingPeriod{ctx: ctx, end: end}
}

func newServing(c *core, role *role, reader *reader, history *watch.History) *serving {
	s := &serving{core: c, role: role, reader: reader, history: history}
	s.timeout = max(c.cfg.HeartbeatTimeout, minServingTimeout)
	s.period.Store(newServingPeriod())
	return s
}

// start must be called once the replica is open.
func (s *serving) start() {
	s.mu.Lock()
	s.opened = time.Now()
	s.mu.Unlock()

	s.replica.Go(s.compareAges)
	s.replica.Go(func() {
		for s.replica.Sleep(servingInterval) {
			s.update()
		}
	})
}

// check implements Node.CheckServing.
func (s *serving) check() error {
	if err := s.replica.Err(); err != nil {
		return unavailable("node %s has stopped: %s", s.cfg.ID, err)
	}
	return context.Cause(s.period.Load().ctx)
}

// update applies the rule and publishes the result.
func (s *serving) update() {
	s.mu.Lock()
	defer s.mu.Unlock()

	why := s.checkCanAdvance()
	if why != nil || s.replica.Leader() == "" {
		s.excusedAt = time.Now()
	}

	if why == nil {
		why = s.checkAgeLocked()
		if why != nil {
			s.warnLocked()
		}
		s.tooOld = why
	} else {
		s.tooOld = nil
	}

	period := s.period.Load()
	if period.ctx.Err() != nil { // a context keeps its first cause, but the reason changes over time
		period = newServingPeriod()
	}
	if why != nil {
		period.end(why)
	}
	s.history.Interrupt(why)
	s.period.Store(period)
}

// warnLocked logs that the state is too old. A node that is starting or has just found a leader
// is expected to be old.
func (s *serving) warnLocked() {
	age, hasServed := s.reader.age()
	catchingUp := time.Since(s.excusedAt) < maxAgeTimeouts*s.timeout
	if !hasServed || catchingUp || time.Since(s.warnedAt) < staleWarningInterval {
		return
	}
	s.warnedAt = time.Now()
	s.log.Warn("state is too old; not serving", "age_ms", age.Milliseconds())
}

// checkCanAdvance returns an error if the node knows that its state will only get older.
func (s *serving) checkCanAdvance() error {
	if err := s.role.checkReadable(); err != nil {
		return err
	}
	if s.replica.DiskBlocked() {
		return unavailable("the disk of node %s is not accepting writes", s.cfg.ID)
	}
	if why := s.replica.Isolated(); why.Code != "" {
		return unavailable("%s", why.Message)
	}
	return nil
}

func (s *serving) checkAgeLocked() error {
	limit := maxAgeTimeouts * s.timeout
	switch {
	case s.replica.Leads(), time.Now().Before(s.sharedUntil):
		limit = maxSharedAgeTimeouts * s.timeout
	case s.tooOld != nil:
		limit = resumeAgeTimeouts * s.timeout
	}

	age := s.ageLocked()
	if age <= limit {
		return nil
	}
	return unavailable("node %s has not caught up with a leader for %s, and the limit is %s; "+
		"use another node, and check this node's disk, CPU and network", s.cfg.ID, age.Round(time.Millisecond), limit)
}

// ageLocked is like Node.Age, but counts from the node's start if the age is unknown, so that the
// first calls wait for the first leader.
func (s *serving) ageLocked() time.Duration {
	age, known := s.reader.age()
	if known || s.opened.IsZero() {
		return age
	}
	return time.Since(s.opened)
}

func (s *serving) age() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ageLocked()
}

// issues reports a node that does not serve for a reason that no other health issue describes.
func (s *serving) issues() []HealthIssue {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.tooOld == nil {
		return nil
	}
	return []HealthIssue{{Code: "STALE", Message: causeMessage(s.tooOld)}}
}

// compareAges maintains sharedUntil while the node approaches the limit or exceeds it. The node's own
// latencies must not raise the limit, because an unhealthy node would then excuse itself.
func (s *serving) compareAges() {
	for s.replica.Sleep(s.timeout / 2) {
		// A healthy voter's age reaches one timeout, which must be less than half of this one.
		age := s.age()
		if age < 5*s.timeout/2 {
			continue
		}
		// Comparisons overlap, so that neither a silent voter nor a long round trip lets a finding expire.
		s.replica.Go(func() { s.compareAge(age) })
	}
}

func (s *serving) compareAge(age time.Duration) {
	shared, ok := s.findSharedAge(min(age/2, maxAgeTimeouts*s.timeout))
	if !ok {
		return
	}
	validity := min(max(shared, minSharedTimeouts*s.timeout), maxSharedTimeouts*s.timeout)

	s.mu.Lock()
	defer s.mu.Unlock()
	s.sharedUntil = time.Now().Add(validity)
}

// findSharedAge reports whether so many voters are at least the given age that the others are not a
// majority, and returns the lowest of their ages. A voter that does not respond may be healthy, unless the
// leader cannot reach it either.
func (s *serving) findSharedAge(least time.Duration) (time.Duration, bool) {
	start := time.Now()
	ctx, cancel := context.WithTimeout(s.replica.Context(), s.timeout+s.replica.Slack())
	defer cancel()

	voters := consensus.Voters(s.replica.Members())
	younger := len(voters)
	if self, _ := s.replica.Member(s.cfg.ID); self.Voter {
		younger--
	}
	shared := s.age()
	for response := range s.replica.Broadcast(ctx, voters, methodAge, nil) {
		var report ageReport
		if _, err := binary.Decode(response.Data, binary.BigEndian, &report); err != nil {
			continue
		}
		if report.NeedsCaller {
			return maxSharedTimeouts * s.timeout, true
		}

		age := report.Age
		// If all links were this slow, the voter would be older. It may have caught up since it responded.
		outdated := time.Since(start) > age
		if age < least || outdated {
			continue
		}

		shared = min(shared, age)
		younger--
		if younger <= len(voters)/2 {
			return shared, true
		}
	}
	return 0, false
}

// ageReport is the response to methodAge. The format is part of peer protocol v1.
type ageReport struct {
	Age time.Duration
	// NeedsCaller is set by a leader that has no quorum without the caller.
	NeedsCaller bool
}

func (s *serving) serveAge(_ context.Context, from consensus.Member, _ []byte) ([]byte, error) {
	report := ageReport{Age: s.age(), NeedsCaller: s.replica.Leads() && !s.replica.HasQuorumWithout(from.ID)}
	return binary.Append(nil, binary.BigEndian, report)
}
