package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/dnscache"
)

// pool provides the client's one link, and replaces it when it breaks or has a fault. docs/internals/clients.md
// has the rules.
type pool struct {
	cfg    *config
	budget *budget
	names  *dnscache.Cache
	ctx    context.Context // controls the lifetime of the pool's goroutines
	stop   context.CancelCauseFunc
	wg     sync.WaitGroup
	// Counters for batched commands and batched reads.
	commands, reads batchLoad
	// direct is the current link if its node is in this process, or nil.
	direct atomic.Pointer[link]
	// calls counts the calls in progress. Without any, the pool stops dialing.
	calls atomic.Int64
	// dialing holds a value while a goroutine dials, so that there is one dial at a time.
	dialing chan struct{}
	// onNewCluster is called before the client switches to another cluster. The pool does not hold
	// mu during the call.
	onNewCluster func()

	// A batcher, the registrar and a finder take mu under their own locks to start a goroutine, so the pool never
	// calls them while it holds mu.
	mu struct {
		sync.Mutex
		current *link // nil if there is none
		book    addressBook
		// group is the Raft group that the client uses. It is empty during discovery. The cluster ID would not
		// separate a restored cluster from the surviving nodes of its predecessor.
		group   string
		cluster string // the permanent ID, once it is known

		search search
		mover  mover
		// renewals has the longest silence that each renewal in progress can afford.
		renewals map[*call]time.Duration

		resolving    bool
		resolveAfter time.Time
		changed      chan struct{} // closed and replaced at every change
	}
}

func newPool(cfg *config, endpoints []endpoint, b *budget, m *metrics) *pool {
	p := &pool{cfg: cfg, budget: b, dialing: make(chan struct{}, 1)}
	if cfg.dial != nil {
		p.names = dnscache.New(nil, cfg.dial) // a custom dialer gets names
	} else {
		p.names = dnscache.New(cfg.resolve, func(ctx context.Context, addr string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		})
		cfg.dial = p.names.Dial
	}

	p.commands.calls = m.batched.WithLabelValues("command")
	p.commands.batches = m.batches.WithLabelValues("command")
	p.reads.calls = m.batched.WithLabelValues("read")
	p.reads.batches = m.batches.WithLabelValues("read")

	p.ctx, p.stop = context.WithCancelCause(context.Background())
	p.mu.book = newAddressBook(endpoints)
	p.mu.renewals = map[*call]time.Duration{}
	p.mu.changed = make(chan struct{})
	return p
}

// goFunc starts a goroutine that the close method waits for. It returns false if the pool is
// closed.
func (p *pool) goFunc(f func()) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.goLocked(f)
}

func (p *pool) goLocked(f func()) bool {
	if p.ctx.Err() != nil {
		return false
	}
	p.wg.Go(f)
	return true
}

func (p *pool) close() {
	p.end(ErrClosed)
	p.wg.Wait()
	p.names.Close()
}

// end fails all calls with the given cause and closes all connections. If it is called more than
// once, only the first cause is kept.
func (p *pool) end(cause error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stop(cause)
	p.signal()
}

// signal wakes all goroutines that wait for a change of the pool. The caller must hold mu.
func (p *pool) signal() {
	close(p.mu.changed)
	p.mu.changed = make(chan struct{})
}

// awaitChange waits for the next signal. The caller must hold mu, which is released meanwhile.
func (p *pool) awaitChange() {
	changed := p.mu.changed
	p.mu.Unlock()
	<-changed
	p.mu.Lock()
}

// acquire returns the link, connecting if necessary, and starts the next attempt of a call on it. The caller
// must call liveness.finish.
func (p *pool) acquire(ctx context.Context, c *call) (*link, error) {
	l, changed, err := p.tryAcquire(c)
	if l != nil || err != nil {
		return l, err
	}

	// The connect timeout is counted in steps, because the time of name lookups is not part of it.
	const connectSteps = 10
	var step <-chan time.Time
	if p.cfg.connectTimeout > 0 {
		step = time.Tick(p.cfg.connectTimeout / connectSteps)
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

		l, changed, err = p.tryAcquire(c)
		if l != nil || err != nil {
			return l, err
		}
	}
	return nil, p.noNodeError()
}

// tryAcquire is like acquire, but does not wait. If there is no link, it returns a channel that is closed
// when there may be one.
func (p *pool) tryAcquire(c *call) (*link, <-chan struct{}, error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.ctx.Err() != nil {
		return nil, nil, context.Cause(p.ctx)
	}
	if l := p.mu.current; l != nil && !l.isReady() {
		p.dropLink(l)
	}
	p.startSearch()

	l := p.mu.current
	if l == nil {
		return nil, p.mu.changed, nil
	}

	l.liveness.start(&c.attempt, c.class.firstExpectation(), c.class.kind == kindOnce)
	p.considerMove(l, c.class)
	return l, nil, nil
}

// awaitsFirstResponse reports whether no node has ever responded, although there are addresses to dial.
func (p *pool) awaitsFirstResponse() bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	isFirstLookup := p.mu.resolving && !p.mu.book.hasResolved()
	awaitsAddresses := isFirstLookup || p.names.Resolving()
	return p.mu.group == "" && !p.mu.book.hasResponse() && !awaitsAddresses
}

// adopt makes a new link the current one. The caller must hold mu.
func (p *pool) adopt(l *link) {
	if started := p.goLocked(func() { p.supervise(l) }); !started {
		l.close() // the client is closed, so no call waits for mu
		return
	}
	if previous := p.mu.current; previous != nil {
		p.dropLink(previous)
	}

	p.addBatchers(l)
	p.mu.current = l
	if l.direct != nil {
		p.direct.Store(l)
	}

	p.mu.book.recordConnected()
	p.mu.mover.recordLink(l)
	p.budget.recordNewLink()
	p.cfg.logger.Debug("connected", slog.String("addr", l.addr), slog.String("node", l.id.node))
	p.signal()
}

// dropLink retires the current link l. The caller must hold mu.
func (p *pool) dropLink(l *link) {
	if !l.isReady() {
		p.mu.book.recordLeft(l.addr)
	}

	p.mu.current = nil
	p.mu.mover.postpone()
	p.direct.Store(nil)
	l.retire()
}

// supervise runs for as long as a link is open, and then closes it.
func (p *pool) supervise(l *link) {
	defer l.close()

	var reloadCertificates, reloadToken <-chan time.Time
	if p.cfg.tls != nil {
		reloadCertificates = time.Tick(certificateInterval)
	}
	if p.cfg.token != nil && p.cfg.token.file != "" {
		reloadToken = time.Tick(tokenInterval)
	}

	refreshMembers := time.Tick(jitter(membersInterval))

	for !l.liveness.isFinished() {
		select {
		case <-p.ctx.Done():
			return
		case <-l.raw.closed:
			p.dropIfCurrent(l)
			return
		case <-l.liveness.timer.C:
			if l.direct == nil { // a node in this process is never silent
				l.liveness.tick(p.silenceLimit())
			}
		case <-l.liveness.changed:
			p.mu.Lock()
			p.startSearch()
			p.mu.Unlock()
		case <-refreshMembers:
			p.goFunc(func() { p.refreshMembers(l) })
		case <-reloadCertificates:
			_, _ = p.cfg.tls.Refresh() // on error, the previous certificates are used
		case <-reloadToken:
			if p.cfg.token.read() != l.token {
				p.dropIfCurrent(l)
			}
		}
	}
}

func (p *pool) dropIfCurrent(l *link) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.mu.current == l {
		p.dropLink(l)
		p.signal()
	}
}

// startRenewal shortens the silence limit to half of a renewal's timeout, so that the other half is left for
// another node. The caller must call finishRenewal.
func (p *pool) startRenewal(c *call, timeout time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.mu.renewals[c] = max(timeout/2, silenceTick)
	if p.mu.search.isRunning {
		p.signal()
	}
}

func (p *pool) finishRenewal(c *call) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.mu.renewals, c)
}

// isNodeStarved reports whether the client's node has recently announced that it is starved of CPU.
func (p *pool) isNodeStarved() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.current != nil && p.mu.current.liveness.hasTakenBreak()
}

// silenceLimit returns maxSilence, or less while a lease with a short TTL is being renewed.
func (p *pool) silenceLimit() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.silenceLimitLocked()
}

func (p *pool) silenceLimitLocked() time.Duration { return p.affordableDelay(maxSilence) }

// affordableDelay shortens a limit to what the renewals in progress can afford. The caller must hold mu.
func (p *pool) affordableDelay(limit time.Duration) time.Duration {
	for _, affordable := range p.mu.renewals {
		limit = min(limit, affordable)
	}
	return limit
}

// ErrNoNode means that a call was not sent because the client is not connected to any node. The
// call returns an error that wraps ErrNoNode.
var ErrNoNode = errors.New("no node is connected")

// NoNodeError matches ErrNoNode and describes why each address is not connected.
type NoNodeError struct{ known errorList }

// Error lists the connection errors.
func (e *NoNodeError) Error() string {
	if e.known == nil {
		return ErrNoNode.Error()
	}
	return ErrNoNode.Error() + ": " + e.known.Error()
}

// Is matches ErrNoNode. It also matches ErrTLSRequired if a node rejected a plaintext connection.
func (e *NoNodeError) Is(target error) bool {
	if target == ErrTLSRequired {
		return errors.Is(e.known, ErrTLSRequired)
	}
	return target == ErrNoNode
}

// DialFailed reports whether at least one address did not accept a connection.
func (e *NoNodeError) DialFailed() bool {
	var dial *dialError
	return errors.As(e.known, &dial)
}

// MayBeStarting reports whether a node accepted a connection, but did not respond as a member of a cluster.
func (e *NoNodeError) MayBeStarting() bool {
	return slices.ContainsFunc(e.known, func(err error) bool {
		failed, ok := errors.AsType[*identifyError](err)
		return ok && !failed.isMismatch
	})
}

// Unwrap returns catalog.ErrAuthenticate if a node rejected the client's token.
func (e *NoNodeError) Unwrap() error {
	if errors.Is(e.known, catalog.ErrAuthenticate) {
		return catalog.ErrAuthenticate
	}
	return nil
}

// checkReachable returns the reason why there is no link, or nil if there is one.
func (p *pool) checkReachable() error {
	p.mu.Lock()
	isConnected := p.mu.current != nil && p.mu.current.isReady()
	p.mu.Unlock()

	if isConnected {
		return nil
	}
	return p.noNodeError()
}

// noNodeError returns an error that describes the state of each address.
func (p *pool) noNodeError() error {
	p.mu.Lock()
	defer p.mu.Unlock()

	var errs errorList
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
	return &NoNodeError{errs}
}
