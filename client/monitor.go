package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// A timeout cannot distinguish a failed node from an overloaded cluster, which reconnecting would only
// load further. So a slow link is compared with its rivals, the pool's other links, and its calls stay
// until a rival has responded. A link is slow in one of three ways:
//
//	silent  nothing arrives               the node is dead or stalled, or the connection is black-holed
//	late    data arrives, but no probe    the link is narrow
//	stuck   probes return, but no calls   calls hang in the node
//
// A follower is also stuck if responses only trickle in while calls queue. On the leader, that is overload, which
// no other node would relieve.
//
// If a rival wins, the node is demoted, and the calls that can be repeated are moved. The link is closed
// only if that is the last way to release its calls, so a node that recovers needs no new connection.
const (
	// probeEvery is how long a link that is in use may be silent before it is probed.
	probeEvery = 500 * time.Millisecond
	// streamProbeEvery replaces probeEvery while data arrives, but no call completes or a watch is open.
	streamProbeEvery = time.Second
	// probeTimeout is how long a probe may take before a rival can win. Against a late link, a rival that
	// has been slow itself has to wait for up to maxRivalWait.
	probeTimeout = time.Second
	maxRivalWait = 2500 * time.Millisecond
	// stuckTimeout is how long calls may get no response before the link is stuck. It doubles if moving
	// them does not help.
	stuckTimeout = 1500 * time.Millisecond
	// contestPoll is the interval between the steps of a contest.
	contestPoll = 100 * time.Millisecond
	// maxContest limits a contest. A link that is still silent then is closed.
	maxContest = 30 * time.Second
	// replacedGrace is how long in-flight calls may keep using a connection that has been replaced, or whose
	// token has. It is then closed, so that watches and writes move to a new connection.
	replacedGrace = DefaultTimeout
)

// monitor supervises a link until the link closes. It removes the link from the pool when the node
// shuts down or the token changes, and probes it while calls get no response.
func (p *pool) monitor(l *link) {
	defer l.close()
	t := time.NewTicker(probeEvery)
	defer t.Stop()

	var reload <-chan time.Time
	if p.cfg.tls != nil {
		reload = time.Tick(certificateInterval)
	}

	var grace <-chan time.Time
	schedule := probeSchedule{sampledAt: time.Now(), respondedAt: time.Now()}
	for {
		select {
		case <-p.ctx.Done():
			return
		case <-grace:
			return
		case <-l.raw.closed:
			p.forget(l, nil)
			return
		case <-reload:
			_, _ = p.cfg.tls.Refresh() // on error, the previous certificates are used
			continue
		case <-t.C:
		}

		p.retryUnreached()
		replaced := p.cfg.token != nil && p.cfg.token.read() != l.token
		if replaced || !l.isReady() {
			p.forget(l, nil)
		}
		if replaced && grace == nil {
			grace = time.After(replacedGrace)
		}

		err := p.probeIfDue(l, &schedule)
		if errors.Is(err, errLinkReplaced) {
			grace = time.After(replacedGrace)
		} else if err != nil {
			p.cfg.logger.Warn("node is not responding", slog.String("addr", l.addr), slog.String("node", l.id.node),
				slog.Any("cause", err))
			p.forget(l, err)
			return
		}
		t.Reset(probeEvery - l.raw.silence()%probeEvery)
	}
}

// probeSchedule is what a monitor remembers between probes.
type probeSchedule struct {
	sampledAt   time.Time
	respondedAt time.Time // when a probe last returned, or the link needed none
}

// probeIfDue runs a contest if a link may be slow. An error means that the link must be closed.
func (p *pool) probeIfDue(l *link, s *probeSchedule) error {
	now := time.Now()
	// The limit discounts a pause of this process.
	sample := l.traffic.sample(min(now.Sub(s.sampledAt), probeEvery+probeTimeout))
	s.sampledAt = now
	// Responses that trickle in do not show how far behind a watch is, and a watch has no deadline.
	keepsUp := sample.responded && !sample.watching
	if keepsUp || !sample.inUse {
		s.respondedAt = now
	}

	isAwaited := sample.inUse || l.rivalQueries.Load() > 0
	mayBeSilent := isAwaited && l.raw.silence() >= probeEvery
	mayBeLate := now.Sub(s.respondedAt) >= streamProbeEvery
	stuckFor := sample.stuckFor
	if sample.backlogAge >= stuckTimeout && !p.isLeader(l) {
		stuckFor = max(stuckFor, sample.backlogAge)
	}
	mayBeStuck := stuckFor >= stuckTimeout
	isRequested := l.needsProbe.Swap(false)
	if !mayBeSilent && !mayBeLate && !mayBeStuck && !isRequested {
		return nil
	}

	c := p.newContest(l, stuckFor)
	c.wasIdle = !sample.inUse && !isRequested
	err := c.run()
	if c.probeReturned {
		s.respondedAt = time.Now()
	}
	return err
}

// isLeader reports whether a link's node is the last known leader.
func (p *pool) isLeader(l *link) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.leader.node == l.id.node
}

// contest probes one link and, if that link is slow, its rivals. It runs on the link's monitor.
type contest struct {
	pool  *pool
	link  *link
	start time.Time
	// wasLeader is set if the link's node was the known leader at the start.
	wasLeader bool
	// wasIdle is set if only another link's contest was waiting for the link at the start.
	wasIdle bool
	// expectedSilence is how long the node may be silent, given its recent timing.
	expectedSilence time.Duration
	// stuckLimit is the timeout that the link's calls have exceeded, or 0.
	stuckLimit time.Duration

	queries       sync.WaitGroup
	replies       chan statusReply
	probeReturned bool
	rivals        map[*link]*rival
	dialedAt      time.Time
	// detached holds the peers from which the link was removed because it is silent.
	detached []*peer
}

// statusReply is the outcome of a status request. The status is nil if the request failed.
type statusReply struct {
	link   *link
	status *pb.StatusResponse
	took   time.Duration
}

// rival is the state of another link in a contest.
type rival struct {
	querying  bool
	queriedAt time.Time
	status    *pb.StatusResponse // the latest response, or nil
	// notBefore is the earliest time at which the rival can win. If all nodes resume after a stall, the
	// first one to respond is no better than the others.
	notBefore time.Time
}

func (p *pool) newContest(l *link, stuckFor time.Duration) *contest {
	p.mu.Lock()
	defer p.mu.Unlock()

	c := &contest{
		pool:            p,
		link:            l,
		start:           time.Now(),
		wasLeader:       p.mu.leader.node == l.id.node,
		expectedSilence: l.timing.status.timeout(probeTimeout, maxStatusTimeout),
		replies:         make(chan statusReply),
		rivals:          map[*link]*rival{},
	}

	limit := stuckTimeout
	if !l.timing.isDemoted() {
		limit = p.mu.stuck.timeout(stuckTimeout, maxStatusTimeout)
	}
	if stuckFor >= limit {
		c.stuckLimit = limit
	}
	return c
}

// run returns once the probe has returned and the calls are no longer stuck or have had their chance to
// move. An error means that the link must be closed.
func (c *contest) run() error {
	defer c.queries.Wait()
	ctx, cancel := context.WithCancel(c.pool.ctx)
	defer cancel()
	poll := time.NewTicker(contestPoll)
	defer poll.Stop()

	c.query(ctx, c.link)
	for !c.isOver() {
		select {
		case reply := <-c.replies:
			c.record(reply)
		case <-poll.C:
		case <-ctx.Done():
			return nil
		}

		if err := c.step(ctx); err != nil {
			return err
		}
	}

	if c.isSilent() {
		return c.silenceError()
	}
	return c.reattach()
}

func (c *contest) elapsed() time.Duration { return time.Since(c.start) }

func (c *contest) isOver() bool {
	if !c.probeReturned {
		return c.elapsed() >= maxContest
	}
	return !c.isStuck() || c.elapsed() >= probeTimeout
}

func (c *contest) isSilent() bool { return !c.probeReturned && c.link.raw.silence() >= probeEvery }

// isSilentFor reports whether the probe has waited for d, during which nothing has arrived.
func (c *contest) isSilentFor(d time.Duration) bool {
	return c.isSilent() && min(c.elapsed(), c.link.raw.silence()) >= d
}

func (c *contest) isStuck() bool {
	if c.stuckLimit == 0 {
		return false
	}
	isQueuedOnFollower := !c.wasLeader && c.link.traffic.hasBacklog(c.stuckLimit)
	return isQueuedOnFollower || c.link.traffic.isStuck(c.stuckLimit)
}

func (c *contest) silenceError() error {
	return fmt.Errorf("no response from %s for %s", c.link.addr, c.link.raw.silence().Round(time.Millisecond))
}

// query requests a node's status in the background.
func (c *contest) query(ctx context.Context, l *link) {
	c.queries.Go(func() {
		if l != c.link { // an idle rival may be black-holed too, which only its own monitor can detect
			l.rivalQueries.Add(1)
			defer l.rivalQueries.Add(-1)
		}

		start := time.Now()
		status, _ := l.status(ctx) // an error also shows that the node responds, or that the link is closed
		took := time.Since(start)
		l.rivalBackoff.observe(status != nil && took < promptStatus)

		select {
		case c.replies <- statusReply{link: l, status: status, took: took}:
		case <-ctx.Done():
		}
	})
}

func (c *contest) record(reply statusReply) {
	if reply.status != nil {
		c.pool.observeReply(reply)
	}
	if reply.link == c.link {
		c.probeReturned = true
		return
	}

	r := c.rivals[reply.link]
	if r.status == nil {
		r.notBefore = time.Now().Add(contestPoll)
	}
	r.querying = false
	r.status = reply.status
}

func (p *pool) observeReply(reply statusReply) {
	p.mu.Lock()
	defer p.mu.Unlock()
	reply.link.timing.status.observe(reply.took)
	if reply.link.id.group == p.mu.group {
		p.observeStatus(reply.status)
	}
}

// step acts on what is known so far. An error means that the link must be closed.
func (c *contest) step(ctx context.Context) error {
	if c.isSilentFor(c.expectedSilence) && c.detached == nil {
		// New calls now wait for another link, which may be a new one to the same node.
		c.detached = c.pool.forget(c.link, c.silenceError())
	}
	if !c.isSilent() {
		if err := c.reattach(); err != nil {
			return err
		}
	}
	if !c.needsRivals() {
		return nil
	}

	c.queryRivals(ctx)
	if winner := c.chooseWinner(); winner != nil {
		return c.concede(winner)
	}
	return nil
}

// errLinkReplaced means that a silent link has recovered too late. Its calls may still complete.
var errLinkReplaced = errors.New("a new connection has replaced this one")

// reattach returns a detached link to the pool.
func (c *contest) reattach() error {
	if c.detached == nil || !c.link.isReady() {
		return nil
	}
	if restored := c.pool.restore(c.link, c.detached); !restored {
		return errLinkReplaced
	}
	c.detached = nil
	return nil
}

// awaitsSuccessor reports whether the cluster may be replacing the link's node as its leader, which
// usually takes less than probeTimeout. A healthy former leader first gets time to respond to the probe.
func (c *contest) awaitsSuccessor() bool { return c.wasLeader && c.isSilentFor(2*contestPoll) }

// needsRivals is false for a link that has no calls to move. Otherwise, the contests of idle links would keep
// starting each other.
func (c *contest) needsRivals() bool {
	expectsCalls := !c.wasIdle && !c.link.timing.isDemoted()
	if !expectsCalls && c.link.traffic.count() == 0 {
		return false
	}
	probeIsSlow := !c.probeReturned && c.elapsed() >= probeTimeout/2
	return probeIsSlow || c.awaitsSuccessor() || c.isStuck()
}

// queryRivals queries the pool's other links, and opens one more until a promising one has responded.
func (c *contest) queryRivals(ctx context.Context) {
	interval := probeEvery
	if c.awaitsSuccessor() && c.elapsed() < probeTimeout {
		interval = contestPoll
	}

	slowRivalCanWin := c.probeReturned && c.isStuck()
	promising := false
	for _, l := range c.pool.linksExcept(c.link) {
		r := c.rivals[l]
		if r == nil {
			r = &rival{}
			c.rivals[l] = r
			c.dialedAt = time.Now() // give it time to respond
		}
		if r.status != nil && c.isCurrent(r) && !l.timing.isDemoted() {
			promising = true
		}
		isDue := !r.querying && time.Since(r.queriedAt) >= interval
		if isDue && (slowRivalCanWin || !l.rivalBackoff.isPaused()) {
			r.querying = true
			r.queriedAt = time.Now()
			c.query(ctx, l)
		}
	}

	if !promising && time.Since(c.dialedAt) >= stagger {
		if started := c.pool.connectAny(); started {
			c.dialedAt = time.Now()
		}
	}
}

// isCurrent reports whether a rival has been up to date since the link became slow. Otherwise, the rival
// is unhealthy itself, or the whole cluster is.
func (c *contest) isCurrent(r *rival) bool {
	age := time.Duration(r.status.GetHeader().GetAgeMs()) * time.Millisecond
	return age <= max(c.stuckLimit, probeEvery)+c.elapsed()
}

// hasSuccessor reports whether a rival knows of a leader that has replaced the link's node.
func (c *contest) hasSuccessor(r *rival) bool {
	leader := r.status.GetHeader().GetLeader().GetNodeId()
	return c.awaitsSuccessor() && leader != "" && leader != c.link.id.node
}

// chooseWinner returns a rival that is better than the link, or nil.
func (c *contest) chooseWinner() (winner *link) {
	for l, r := range c.rivals {
		if !c.wins(l, r) {
			continue
		}
		if c.isCurrent(r) && !l.timing.isDemoted() {
			return l
		}
		winner = l
	}
	return winner
}

func (c *contest) wins(l *link, r *rival) bool {
	hasStalled := r.querying && time.Since(r.queriedAt) >= probeEvery
	if r.status == nil || hasStalled || !l.isReady() {
		return false
	}

	switch {
	case c.hasSuccessor(r):
		return true
	case time.Now().Before(r.notBefore):
		return false
	case c.isSilentFor(probeTimeout):
		return true
	case !c.isCurrent(r):
		return false
	case c.isStuck(): // after an outage, the calls need a moment to resume
		return c.elapsed() >= probeEvery
	default:
		return !c.probeReturned && c.elapsed() >= c.pool.rivalWait(l)
	}
}

// concede moves the link's calls to a better link. An error means that the link must be closed.
func (c *contest) concede(winner *link) error {
	wasFast := c.expectedSilence == probeTimeout
	failedAsLeader := wasFast && c.hasSuccessor(c.rivals[winner])
	if demoted := c.prefer(winner); demoted {
		c.pool.cfg.logger.Warn("node is slow, using another one", slog.String("addr", c.link.addr),
			slog.String("node", c.link.id.node), slog.String("other", winner.id.node))
	}
	c.stuckLimit = 0

	isLate := !c.probeReturned && !c.isSilent()
	othersRemain := c.link.traffic.move(isLate)
	presumedDead := failedAsLeader || c.isSilentFor(c.expectedSilence)
	reconnected := winner.id == c.link.id
	if presumedDead && (othersRemain || reconnected) {
		return c.silenceError()
	}
	return nil
}

// prefer directs new calls to the winner, and reports whether that has demoted the link's node.
func (c *contest) prefer(winner *link) (demoted bool) {
	p := c.pool
	p.mu.Lock()
	defer p.mu.Unlock()

	timing := c.link.timing
	if !c.probeReturned {
		timing.status.observe(c.elapsed())
	}
	if winner.id == c.link.id { // only the connection was at fault
		return false
	}

	demoted = !timing.isDemoted()
	if demoted && c.probeReturned {
		p.mu.stuck.observe(c.stuckLimit)
	}
	if demoted { // the load that has congested this link must not flood the next one
		winner.window.inherit(&c.link.window)
	}

	timing.demote()
	winner.timing.endDemotion()
	p.mu.current = p.findLink(func(l *link) bool { return l == winner })
	return demoted
}

// rivalWait returns how late another link's probe must be for l to be the better choice.
func (p *pool) rivalWait(l *link) time.Duration {
	if l.timing.isDemoted() {
		return maxRivalWait
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return l.timing.status.timeout(probeTimeout, maxRivalWait)
}

// linksExcept returns the other usable links. It may contain duplicates.
func (p *pool) linksExcept(l *link) (others []*link) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, q := range p.mu.peers {
		if q.isConnected() && q.link != l {
			others = append(others, q.link)
		}
	}
	return others
}

// connectAny starts connecting to a random address. It returns false if no attempt is due.
func (p *pool) connectAny() bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	now := time.Now()
	p.resolve(now)
	due := slices.DeleteFunc(slices.Clone(p.mu.peers), func(q *peer) bool { return !q.mayConnect(now) })
	if len(due) == 0 {
		return false
	}
	p.connect(due[rand.IntN(len(due))])
	return true
}
