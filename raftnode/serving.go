package raftnode

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/consensus"
)

// The limits of the serving rule, as multiples of serving.timeout.
const (
	// maxAgeTimeouts is the age at which a node stops serving while a majority does better.
	maxAgeTimeouts = 4
	// resumeAgeTimeouts is the age at which it serves again. The gap keeps a slow node from attracting
	// clients after each read that it completes.
	resumeAgeTimeouts = 2
	// maxSharedAgeTimeouts is the age at which a node stops serving even if no majority does better.
	maxSharedAgeTimeouts = 60
	// minComparedTimeouts is the lowest age that the node compares with those of the others. A healthy voter's age
	// reaches one timeout, which must be less than half of it.
	minComparedTimeouts = 2.5
	// A comparison is valid for as long as the voter was old, within these limits. In a slow cluster, ages rise
	// and fall at different times.
	minValidTimeouts = 3
	maxValidTimeouts = 6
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
// a majority of the voters is over the limit too, at least half as old, or overloaded together with this node.
// A node does not wait for the limit if it knows that its state cannot advance, or if it is a follower
// that keeps stalling, or whose syncs or applies keep delaying entries by half a timeout, unlike a quorum. A heartbeat
// timeout below 500 ms counts as 500 ms.
//
// The error is catalog.ErrDiverged while the node is quarantined, and otherwise ErrUnavailable with
// catalog.ReasonNotServing.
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
	timeout time.Duration // the heartbeat timeout, or consensus.MinServingTimeout

	period atomic.Pointer[servingPeriod] // replaced with mu held

	mu       sync.Mutex // protects the fields below
	opened   time.Time  // zero until the replica is open
	tooOld   error      // set while its age or slowness alone keeps the node from serving
	warnedAt time.Time  // when tooOld was last logged
	// excusedAt is when the node last had no leader or could not advance. Both have their own log messages.
	excusedAt time.Time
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
	s.timeout = max(c.cfg.HeartbeatTimeout, consensus.MinServingTimeout)
	s.period.Store(newServingPeriod())
	return s
}

// start must be called once the replica is open.
func (s *serving) start() {
	s.mu.Lock()
	s.opened = time.Now()
	s.mu.Unlock()

	s.replica.Go(func() {
		for s.replica.Sleep(servingInterval) {
			s.update()
		}
	})
}

// check implements Node.CheckServing.
func (s *serving) check() error {
	if err := s.replica.Err(); err != nil {
		return notServing("node %s has stopped: %s", s.cfg.ID, err)
	}
	return context.Cause(s.period.Load().ctx)
}

// update applies the rule and publishes the result.
func (s *serving) update() {
	s.mu.Lock()
	defer s.mu.Unlock()

	why := s.checkHasProspectLocked()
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
	if err := s.checkIntact(); err != nil {
		return err
	}
	if why := s.replica.Isolated(); why.Code != "" {
		return notServing("%s", why.Message)
	}
	return nil
}

// checkIntact returns an error if no leader could help the node.
func (s *serving) checkIntact() error {
	if err := s.role.checkReadable(); err != nil {
		return err
	}
	if s.replica.DiskBlocked() {
		return notServing("the disk of node %s is not accepting writes", s.cfg.ID)
	}
	return nil
}

// checkHasProspectLocked is like checkCanAdvance, but lets a node wait for a long election if the others are
// known to do no better. Its clients would otherwise all resume their watches and dial, which prolongs the election.
func (s *serving) checkHasProspectLocked() error {
	why := s.checkCanAdvance()
	if why == nil || s.checkIntact() != nil {
		return why
	}

	facts := s.factsLocked()
	isShared := !facts.hasYoungerMajority() && facts.age <= maxSharedAgeTimeouts*s.timeout
	if isShared {
		return nil
	}
	return why
}

func (s *serving) factsLocked() servingFacts {
	return servingFacts{
		age:       s.ageLocked(),
		timeout:   s.timeout,
		leads:     s.replica.Leads(),
		wasTooOld: s.tooOld != nil,
		peers:     s.replica.Peers(),
	}
}

func (s *serving) checkAgeLocked() error {
	facts := s.factsLocked()
	if !facts.leads && facts.peers.IsSlowFollower() {
		return notServing("node %s keeps stalling, or syncs or applies its log much more slowly than the other nodes; "+
			"use another node, and check this node's disk, CPU and network", s.cfg.ID)
	}

	limit := ageLimit(facts)
	if facts.age <= limit {
		return nil
	}
	return notServing("node %s has not caught up with a leader for %s, and the limit is %s; "+
		"use another node, and check this node's disk, CPU and network", s.cfg.ID, facts.age.Round(time.Millisecond), limit)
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

// isUpToDate is like check, but does not excuse a node that is old because it has just started, or is needed.
func (s *serving) isUpToDate() bool {
	age, isKnown := s.reader.age()
	return isKnown && age <= maxAgeTimeouts*s.timeout && s.check() == nil
}

// issues reports a node that does not serve for a reason that no other health issue describes.
func (s *serving) issues() []HealthIssue {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.tooOld == nil {
		return nil
	}
	return []HealthIssue{{Code: healthcode.SlowNode, Message: causeMessage(s.tooOld)}}
}

// servingFacts is what the age limit depends on.
type servingFacts struct {
	age       time.Duration
	timeout   time.Duration // serving.timeout
	leads     bool
	wasTooOld bool
	peers     consensus.PeerTable
}

// ageLimit returns the age up to which a node serves. The node's own latencies do not raise it, because an unhealthy
// node would then excuse itself.
func ageLimit(f servingFacts) time.Duration {
	switch {
	case f.leads, f.isNeededByLeader(), !f.hasYoungerMajority():
		return maxSharedAgeTimeouts * f.timeout
	case f.wasTooOld:
		return resumeAgeTimeouts * f.timeout
	default:
		return maxAgeTimeouts * f.timeout
	}
}

// isNeededByLeader reports whether a leader has no quorum without this node.
func (f servingFacts) isNeededByLeader() bool {
	for _, p := range f.peers.Others {
		latest := p.Latest()
		if latest == nil || latest.Leader != p.Directory {
			continue
		}
		if !f.peers.HasQuorumWithout(append([]string{f.peers.Self.ID}, latest.Unresponsive...)) {
			return true
		}
	}
	return false
}

// hasYoungerMajority reports whether a majority of the voters may be within the limit and less than half as old as this
// node. That includes the voters that do not respond, and those of a configuration that the node does not know yet. It
// excludes those that share the node's overload, which its clients would only add to.
func (f servingFacts) hasYoungerMajority() bool {
	younger := 0
	for _, p := range f.peers.OtherVoters() {
		if !f.isAboutAsOld(p) && !f.peers.SharesOverload(p) {
			younger++
		}
	}

	voters := f.peers.Voters()
	return voters == 0 || younger > voters/2
}

// isAboutAsOld reports whether a voter is over the limit or at least half as old as this node, or has recently been. A
// voter that has been silent for as long as the limit may have caught up since.
func (f servingFacts) isAboutAsOld(p consensus.Peer) bool {
	latest := p.Latest()
	isSilent := latest == nil || f.peers.Now.Sub(latest.Arrived) > maxAgeTimeouts*f.timeout
	if isSilent {
		return false
	}

	isComparable := func(s *consensus.Sample, own time.Duration) bool {
		own = max(own, time.Duration(minComparedTimeouts*float64(f.timeout)))
		return s.Age >= min(own/2, maxAgeTimeouts*f.timeout)
	}

	for _, s := range p.Samples {
		elapsed := f.peers.Now.Sub(s.Arrived)
		validity := min(max(s.Age, minValidTimeouts*f.timeout), maxValidTimeouts*f.timeout)
		if elapsed <= validity && isComparable(s, f.age-elapsed) {
			return true
		}
	}
	return isComparable(latest, f.age)
}
