package connection

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/client/internal/backoff"
	"github.com/stavedb/stave/internal/base/dnscache"
)

// Pool provides the client's one link, and replaces it when it breaks or has a fault. It is safe for concurrent use.
type Pool struct {
	cfg   *Config
	hooks Hooks
	names *dnscache.Cache
	ctx   context.Context // controls the lifetime of the pool's goroutines
	stop  context.CancelCauseFunc
	wg    sync.WaitGroup
	// direct is the current link if its node is in this process, or nil.
	direct atomic.Pointer[Link]
	// calls counts the calls in progress. Without any, the pool stops dialing.
	calls atomic.Int64
	// dialing holds a value while a goroutine dials, so that there is one dial at a time.
	dialing chan struct{}
	// rounds is the number of rounds of dials since a call was served.
	rounds atomic.Int32

	mu struct {
		sync.Mutex
		current *Link // nil if there is none
		book    addressBook
		// group is the Raft group that the client uses. It is empty during discovery. The cluster ID would not
		// separate a restored cluster from the surviving nodes of its predecessor.
		group   string
		cluster string // the permanent ID, once it is known

		search search
		mover  mover
		// renewals has the longest silence that each renewal in progress can afford.
		renewals map[*Attempt]time.Duration

		resolving    bool
		resolveAfter time.Time
		changed      chan struct{} // closed and replaced at every change
	}
}

// NewPool returns a pool that connects when it is first used. The caller must close it.
func NewPool(cfg Config, h Hooks) *Pool {
	p := &Pool{cfg: &cfg, hooks: h, dialing: make(chan struct{}, 1)}
	if cfg.Dial != nil {
		p.names = dnscache.New(nil, cfg.Dial) // a custom dialer gets names
	} else {
		p.names = dnscache.New(cfg.Resolve, func(ctx context.Context, addr string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		})
		cfg.Dial = p.names.Dial
	}

	p.ctx, p.stop = context.WithCancelCause(context.Background())
	p.mu.book = newAddressBook(cfg.Endpoints)
	p.mu.renewals = map[*Attempt]time.Duration{}
	p.mu.changed = make(chan struct{})
	return p
}

// Go starts a goroutine that Close waits for. It returns false if the pool is closed. Batchers, the registrar and
// routers call it under their own locks, so the pool never calls them while it holds its own.
func (p *Pool) Go(f func()) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.goLocked(f)
}

func (p *Pool) goLocked(f func()) bool {
	if p.ctx.Err() != nil {
		return false
	}
	p.wg.Go(f)
	return true
}

// Life returns a context that is canceled with the reason why the pool has ended.
func (p *Pool) Life() context.Context { return p.ctx }

// Close ends the pool, and waits for its goroutines.
func (p *Pool) Close() {
	p.End(ErrClosed)
	p.wg.Wait()
	p.names.Close()
}

// End fails all calls with the given cause and closes all connections. If it is called more than
// once, only the first cause is kept.
func (p *Pool) End(cause error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stop(cause)
	p.signal()
}

// signal wakes all goroutines that wait for a change of the pool. The caller must hold mu.
func (p *Pool) signal() {
	close(p.mu.changed)
	p.mu.changed = make(chan struct{})
}

// awaitChange waits for the next signal. The caller must hold mu, which is released meanwhile.
func (p *Pool) awaitChange() {
	changed := p.mu.changed
	p.mu.Unlock()
	<-changed
	p.mu.Lock()
}

// StartCall keeps the pool dialing until FinishCall is called.
func (p *Pool) StartCall() { p.calls.Add(1) }

// FinishCall must follow each StartCall.
func (p *Pool) FinishCall() { p.calls.Add(-1) }

// DirectLink returns the current link if its node is in this process, or nil.
func (p *Pool) DirectLink() *Link { return p.direct.Load() }

// Demand describes an attempt that needs a link.
type Demand struct {
	Expects Expectation
	// IsPinned is set if the attempt could not be repeated on another link.
	IsPinned bool
	// NeedsLeader is set if a follower must forward the attempt.
	NeedsLeader bool
}

// Acquire returns the link, connecting if necessary, and starts an attempt on it. The caller
// must call Liveness.Finish.
func (p *Pool) Acquire(ctx context.Context, a *Attempt, d Demand) (*Link, error) {
	l, changed, err := p.tryAcquire(a, d)
	if l != nil || err != nil {
		return l, err
	}

	// The connect timeout is counted in steps, because the time of name lookups is not part of it.
	const connectSteps = 10
	var step <-chan time.Time
	if p.cfg.ConnectTimeout > 0 {
		step = time.Tick(p.cfg.ConnectTimeout / connectSteps)
	}

	for steps := 0; steps < connectSteps; {
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, p.noNodeError()
		case <-step:
			if p.awaitsFirstResponse() {
				steps++
			}
		}

		l, changed, err = p.tryAcquire(a, d)
		if l != nil || err != nil {
			return l, err
		}
	}
	return nil, p.noNodeError()
}

// tryAcquire is like Acquire, but does not wait. If there is no link, it returns a channel that is closed
// when there may be one.
func (p *Pool) tryAcquire(a *Attempt, d Demand) (*Link, <-chan struct{}, error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.ctx.Err() != nil {
		return nil, nil, context.Cause(p.ctx)
	}
	if l := p.mu.current; l != nil && !l.IsReady() {
		p.dropLink(l)
	}
	p.startSearch()

	l := p.mu.current
	if l == nil {
		return nil, p.mu.changed, nil
	}

	l.Liveness.Start(a, d.Expects, d.IsPinned)
	p.considerMove(l, d.NeedsLeader)
	return l, nil, nil
}

// awaitsFirstResponse reports whether no node has ever responded, although there are addresses to dial.
func (p *Pool) awaitsFirstResponse() bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	isFirstLookup := p.mu.resolving && !p.mu.book.hasResolved()
	awaitsAddresses := isFirstLookup || p.names.Resolving()
	return p.mu.group == "" && !p.mu.book.hasResponse() && !awaitsAddresses
}

// adopt makes a new link the current one. The caller must hold mu.
func (p *Pool) adopt(l *Link) {
	if started := p.goLocked(func() { p.supervise(l) }); !started {
		l.close() // the client is closed, so no call waits for mu
		return
	}
	if previous := p.mu.current; previous != nil {
		p.dropLink(previous)
	}

	l.Attachment = p.hooks.OnLink(l)
	p.mu.current = l
	if l.Direct != nil {
		p.direct.Store(l)
	}

	p.mu.book.recordConnected()
	p.mu.mover.recordLink(l)
	p.cfg.Logger.Debug("connected", slog.String("addr", l.Addr), slog.String("node", l.id.node))
	p.signal()
}

// dropLink retires the current link l. The caller must hold mu.
func (p *Pool) dropLink(l *Link) {
	if !l.IsReady() {
		p.mu.book.recordLeft(l.Addr)
	}

	p.mu.current = nil
	p.mu.mover.postpone()
	p.direct.Store(nil)
	l.retire()
}

// supervise runs for as long as a link is open, and then closes it.
func (p *Pool) supervise(l *Link) {
	defer l.close()

	var reloadCertificates, reloadToken <-chan time.Time
	if p.cfg.TLS != nil {
		reloadCertificates = time.Tick(certificateInterval)
	}
	if p.cfg.Token != nil && p.cfg.Token.file != "" {
		reloadToken = time.Tick(tokenInterval)
	}

	refreshMembers := time.Tick(backoff.Jitter(membersInterval))

	for !l.Liveness.isFinished() {
		select {
		case <-p.ctx.Done():
			return
		case <-l.raw.closed:
			p.dropIfCurrent(l)
			return
		case <-l.Liveness.timer.C:
			if l.Direct == nil { // a node in this process is never silent
				l.Liveness.tick(p.SilenceLimit())
			}
		case <-l.Liveness.changed:
			p.mu.Lock()
			p.startSearch()
			p.mu.Unlock()
		case <-refreshMembers:
			p.Go(func() { p.refreshMembers(l) })
		case <-reloadCertificates:
			_, _ = p.cfg.TLS.Refresh() // on error, the previous certificates are used
		case <-reloadToken:
			if p.cfg.Token.read() != l.token {
				p.dropIfCurrent(l)
			}
		}
	}
}

func (p *Pool) dropIfCurrent(l *Link) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.mu.current == l {
		p.dropLink(l)
		p.signal()
	}
}

// StartRenewal shortens the silence limit to half of a renewal's timeout, so that the other half is left for
// another node. The caller must call FinishRenewal.
func (p *Pool) StartRenewal(a *Attempt, timeout time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.mu.renewals[a] = max(timeout/2, silenceTick)
	if p.mu.search.isRunning {
		p.signal()
	}
}

// FinishRenewal must follow each StartRenewal.
func (p *Pool) FinishRenewal(a *Attempt) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.mu.renewals, a)
}

// IsNodeStarved reports whether the client's node has recently announced that it is starved of CPU.
func (p *Pool) IsNodeStarved() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.current != nil && p.mu.current.Liveness.hasTakenBreak()
}

// SilenceLimit returns MaxSilence, or less while a lease with a short TTL is being renewed.
func (p *Pool) SilenceLimit() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.silenceLimitLocked()
}

func (p *Pool) silenceLimitLocked() time.Duration { return p.affordableDelay(MaxSilence) }

// affordableDelay shortens a limit to what the renewals in progress can afford. The caller must hold mu.
func (p *Pool) affordableDelay(limit time.Duration) time.Duration {
	for _, affordable := range p.mu.renewals {
		limit = min(limit, affordable)
	}
	return limit
}

// CheckReachable returns the reason why there is no link, or nil if there is one.
func (p *Pool) CheckReachable() error {
	p.mu.Lock()
	isConnected := p.mu.current != nil && p.mu.current.IsReady()
	p.mu.Unlock()

	if isConnected {
		return nil
	}
	return p.noNodeError()
}

// noNodeError returns an error that describes the state of each address.
func (p *Pool) noNodeError() error {
	p.mu.Lock()
	defer p.mu.Unlock()

	var errs Failures
	for _, q := range p.mu.book.peers {
		var pending error
		switch {
		case q.addr == p.mu.search.dialed:
			pending = &dialError{fmt.Errorf("dial %s: no response yet", q.addr)}
		case p.mu.group == "" && q.id.group != "":
			pending = fmt.Errorf("%s is in cluster %s; waiting for the cluster IDs of the other endpoints", q.addr, q.id.group)
		}
		if err := cmp.Or(q.err, pending); err != nil {
			errs = append(errs, err)
		}
	}
	return p.cfg.NoNodeError(errs)
}

// State is a snapshot of a pool, for tests.
type State struct {
	// ClusterID, Leader and LeaderAddr are empty while unknown.
	ClusterID, Leader, LeaderAddr string
	// Node, Addr and Distance are those of the link, and are zero if there is none.
	Node, Addr string
	Distance   time.Duration
	// Addresses lists the known addresses, each with its last connection error.
	Addresses []string
}

// State returns the current state of the pool.
func (p *Pool) State() State {
	p.mu.Lock()
	defer p.mu.Unlock()

	book := &p.mu.book
	s := State{ClusterID: p.mu.cluster, Leader: book.leader.node, LeaderAddr: book.leader.addr}
	if l := p.mu.current; l != nil {
		s.Node = l.id.node
		s.Addr = l.Addr
		s.Distance = l.Distance()
	}
	for _, q := range book.peers {
		s.Addresses = append(s.Addresses, fmt.Sprintf("%s (error: %v)", q.addr, q.err))
	}
	return s
}
