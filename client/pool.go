package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/dnscache"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// peer is one address and its connection.
type peer struct {
	addr            string
	link            *link // may be shared by two addresses of the same node
	connecting      bool
	connectingSince time.Time // when the connection attempt started
	failures        int
	notBefore       time.Time
	err             error
	// identifyTook is the duration of the last connection attempt, if the address accepted the connection.
	identifyTook time.Duration
	// otherCluster is non-nil if the last connection attempt reached a node of a different
	// cluster.
	otherCluster *otherCluster
	// candidate is set while a new connection waits in awaitCluster.
	candidate *candidate
	failedAt  time.Time // time of the last connection attempt that got no response
	// blocksWrites is set while writes must wait for a connection attempt, because the attempt
	// could reveal that the client selected the wrong cluster.
	blocksWrites bool
}

// pool manages the addresses and connections of one cluster.
type pool struct {
	cfg       *config
	endpoints []endpoint
	names     *dnscache.Cache
	ctx       context.Context // controls the lifetime of the pool's goroutines
	stop      context.CancelCauseFunc
	wg        sync.WaitGroup
	// Counters for batched commands and batched reads.
	commands, reads batchLoad
	// direct is the pooled link to a node in this process, or nil.
	direct atomic.Pointer[link]
	// onNewCluster is called before the client switches to another cluster. The pool does not hold
	// mu during the call.
	onNewCluster func()

	// A batcher, the registrar and a finder take mu under their own locks to start a goroutine, so the pool never
	// calls them while it holds mu.
	mu struct {
		sync.Mutex
		peers []*peer
		// group is the Raft group that the client uses. It is empty during discovery. The cluster ID would not
		// separate a restored cluster from the surviving nodes of its predecessor.
		group   string
		cluster string // the permanent ID, once it is known
		// provisional is set as long as the client knows of only one node in the selected cluster.
		provisional bool
		// resolved maps each resolved address to its DNS endpoint, for use in certificate verification.
		resolved map[string]string
		// members contains the addresses in the cluster's member list.
		members []string
		// membersAt identifies the state that the member list was read from.
		membersAt    position
		leader       hint
		current      *link
		resolving    bool
		resolveAfter time.Time
		changed      chan struct{}       // closed and replaced at every change
		demotions    map[string]demotion // by node ID
	}
}

func (q *peer) isConnected() bool { return q.link != nil && q.link.isReady() }

// mayConnect reports whether the peer lacks a connection, and a new attempt is due.
func (q *peer) mayConnect(now time.Time) bool {
	return !q.isConnected() && !q.connecting && !now.Before(q.notBefore)
}

// isCandidate reports whether the peer has responded during discovery, and has not been ruled out.
func (q *peer) isCandidate() bool { return q.candidate != nil && q.candidate.err == nil }

// recordFailure delays the next connection attempt.
func (q *peer) recordFailure(err error) {
	q.failures++
	q.err = err
	q.notBefore = time.Now().Add(backoff(q.failures, maxBackoff))
}

// position identifies a version of the catalog state. A newer state has a greater position.
type position struct {
	inc catalog.Incarnation
	rev catalog.Revision
}

func (p position) compare(o position) int {
	return cmp.Or(p.inc.Compare(o.inc), cmp.Compare(p.rev, o.rev))
}

// hint is the last known leader.
type hint struct{ node, addr string }

func newPool(cfg *config, endpoints []endpoint, m *metrics) *pool {
	p := &pool{cfg: cfg, endpoints: endpoints, names: dnscache.New(nil, cfg.dial)} // a custom dialer gets names
	if cfg.dial == nil {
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
	p.mu.changed = make(chan struct{})
	p.mu.demotions = map[string]demotion{}
	p.mu.Lock()
	p.rebuild()
	p.mu.Unlock()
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

// signal wakes all callers that wait in acquire. The caller must hold mu.
func (p *pool) signal() {
	close(p.mu.changed)
	p.mu.changed = make(chan struct{})
}

// rebuild recomputes the list of peers from all address sources. Existing peers keep their state.
// The caller must hold mu.
func (p *pool) rebuild() {
	var addrs []string
	for _, e := range p.endpoints {
		if !e.dns {
			addrs = append(addrs, e.String())
		}
	}

	addrs = append(addrs, slices.Sorted(maps.Keys(p.mu.resolved))...)
	addrs = append(addrs, p.mu.members...)
	if p.mu.leader.addr != "" {
		addrs = append(addrs, p.mu.leader.addr)
	}

	p.names.Track(p.mu.members) // a failover cannot wait for a lookup
	var peers []*peer
	for _, a := range addrs {
		if slices.ContainsFunc(peers, func(q *peer) bool { return q.addr == a }) {
			continue
		}
		i := slices.IndexFunc(p.mu.peers, func(q *peer) bool { return q.addr == a })
		if i >= 0 {
			peers = append(peers, p.mu.peers[i])
		} else {
			peers = append(peers, &peer{addr: a})
		}
	}

	for _, q := range p.mu.peers { // keep connections whose address is no longer listed
		inUse := q.link != nil || q.connecting
		if inUse && !slices.Contains(peers, q) {
			peers = append(peers, q)
		}
	}
	p.mu.peers = peers
}

// connect opens a link in the background. The caller must hold mu.
func (p *pool) connect(q *peer) {
	name := cmp.Or(p.mu.resolved[q.addr], q.addr)
	q.connectingSince = time.Now()
	timeout := min(max(helloTimeout, 2*q.identifyTook), maxHelloTimeout)

	q.connecting = p.goLocked(func() {
		l, st, err := openLink(p.ctx, q.addr, name, timeout, p.cfg)
		if err != nil {
			p.finishConnect(q, nil, nil, err)
			p.checkReplaced()
			return
		}

		err = p.awaitCluster(q, st)
		if kept := p.finishConnect(q, l, st, err); !kept {
			l.close()
			p.checkReplaced()
		}
	})
}

// finishConnect adds a new link to the pool, or records the connection error. It reports whether the
// link was kept.
func (p *pool) finishConnect(q *peer, l *link, st *pb.StatusResponse, err error) bool {
	var mismatch error
	defer func() { // runs after mu is released
		if mismatch != nil {
			p.cfg.logger.Warn("endpoint belongs to another cluster", slog.Any("error", mismatch))
			p.cfg.onMismatch(mismatch)
		}
	}()

	p.mu.Lock()
	defer p.mu.Unlock()

	reported := q.otherCluster != nil
	q.connecting = false
	q.otherCluster = nil
	q.candidate = nil
	q.identifyTook = 0
	defer p.signal()

	if _, isUnidentified := errors.AsType[*identifyError](err); isUnidentified || l != nil {
		q.identifyTook = time.Since(q.connectingSince)
	}
	if l == nil {
		q.failedAt = time.Now()
	}
	if errors.Is(err, errSurplus) {
		q.failures = 0
		q.err = nil
		q.notBefore = time.Time{}
		return false
	}
	if err == nil && p.mu.group != "" && l.id.group != p.mu.group {
		err = fmt.Errorf("identify %s: node %s belongs to cluster %s, want %s", q.addr, l.id.node, l.id.group, p.mu.group)
		q.otherCluster = &otherCluster{
			id: l.id.group, permanentID: permanentIDOf(st),
			incarnation: wire.IncarnationFromProto(st.GetHeader().GetIncarnation()),
		}
		if !reported {
			p.forgetFailures()
			mismatch = fmt.Errorf("ignoring endpoint %s: node %s belongs to cluster %s, but this client uses cluster %s",
				q.addr, l.id.node, l.id.group, p.mu.group)
		}
		p.checkProvisional(q, st)
	}

	q.blocksWrites = false
	if err == nil && p.ctx.Err() != nil {
		err = context.Cause(p.ctx)
	}
	if err != nil {
		q.recordFailure(err)
		if q.failures == 1 {
			p.cfg.logger.Info("failed to connect", slog.String("addr", q.addr), slog.Any("error", err))
		}
		p.rebuild()
		return false
	}

	q.failures = 0
	q.err = nil
	q.link = p.findLink(func(o *link) bool { return o.id == l.id }) // two addresses of one node share a link
	if q.link == nil {
		q.link = l
		p.startLink(l)
	}

	p.observeStatus(st)
	return q.link == l
}

// startLink prepares a new link for calls, and starts its monitor. The caller must hold mu.
func (p *pool) startLink(l *link) {
	p.addBatchers(l)
	p.addWindow(l)
	if l.direct != nil {
		p.direct.Store(l)
	}
	p.cfg.logger.Debug("connected", slog.String("addr", l.addr), slog.String("node", l.id.node))
	m := &monitor{pool: p, link: l, received: l.raw.received.Load()}
	p.goLocked(m.run)
}

// forget removes a link from the pool. If cause is not nil, the pool backs off before it reconnects.
func (p *pool) forget(l *link, cause error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	wasPooled := false
	for _, q := range p.mu.peers {
		if q.link != l {
			continue
		}
		wasPooled = true
		q.link = nil
		if cause != nil {
			q.recordFailure(cause)
		}
	}

	p.direct.CompareAndSwap(l, nil)
	if p.mu.current == l {
		p.mu.current = nil
	}
	if !wasPooled {
		return
	}
	if p.mu.leader.node == l.id.node {
		p.mu.leader = hint{} // if the node is still the leader, other nodes will report that again
	}

	p.rebuild()
	p.signal()
}

// observeProbe records the response to a status request that was sent at the given time.
func (p *pool) observeProbe(l *link, st *pb.StatusResponse, sent time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()

	l.probedAt = sent
	if l.id.group == p.mu.group {
		p.observeStatus(st)
	}
}

// observeStatus updates the known members and the known leader from the status of a node. The
// caller must hold mu.
func (p *pool) observeStatus(st *pb.StatusResponse) {
	h := st.GetHeader()
	at := position{wire.IncarnationFromProto(h.GetIncarnation()), catalog.Revision(h.GetRevision())}
	if at.compare(p.mu.membersAt) >= 0 {
		p.mu.membersAt = at
		p.mu.cluster = cmp.Or(p.mu.cluster, permanentIDOf(st))
		if len(st.GetMembers()) != 1 {
			p.mu.provisional = false
		}
		p.mu.members = p.mu.members[:0]
		for _, m := range st.GetMembers() {
			if a := m.GetMember().GetApiAddress(); a != "" {
				p.mu.members = append(p.mu.members, a)
			}
		}
		p.rebuild()
	}
	p.observeLeader(h.GetLeader())
}

// observeLeader records the leader. The caller must hold mu.
func (p *pool) observeLeader(l *pb.LeaderHint) {
	h := hint{l.GetNodeId(), l.GetAddress()}
	if h == (hint{}) || h == p.mu.leader {
		return
	}
	p.mu.leader = h
	p.rebuild()
}

func (p *pool) learnLeader(l *pb.LeaderHint) {
	if l == nil {
		return
	}
	p.mu.Lock()
	p.observeLeader(l)
	p.mu.Unlock()
}
