package cluster

import (
	"context"
	"errors"
	"io"
	"net"
	"os/exec"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/consensus/raftnet"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
)

// loopback is the fabric of the proxy backend.
type loopback struct {
	direct bool
	ports  *testkit.Reservation
	hosts  map[string]hostAddrs
	gates  map[direction]*gate
	// between is keyed by (from, to). The proxies from ClientHost forward to the API and ZooKeeper
	// ports, and those from a tablet server to the API port. All others forward to the Raft port.
	between map[direction][]*proxy
}

func newLoopback(hosts []string, cfg Config) (fabric, error) {
	ports, err := testkit.Reserve(4 * len(hosts))
	if err != nil {
		return nil, err
	}

	l := &loopback{
		direct: cfg.Direct, ports: ports, hosts: map[string]hostAddrs{}, gates: map[direction]*gate{},
		between: map[direction][]*proxy{},
	}
	for i, h := range hosts {
		a := ports.Addrs[4*i:]
		l.hosts[h] = hostAddrs{raft: a[0], api: a[1], http: a[2], zooKeeper: a[3]}
	}

	all := append(slices.Clone(hosts), ClientHost)
	for _, a := range all {
		for _, b := range all {
			l.gates[direction{from: a, to: b}] = newGate()
		}
	}

	for _, from := range all {
		for to, addrs := range l.hosts {
			if from == to || cfg.Direct {
				continue
			}

			k := direction{from: from, to: to}
			targets := []string{addrs.raft}
			if from == ClientHost {
				targets = []string{addrs.api, addrs.zooKeeper}
			} else if cfg.isTablet(from) {
				targets = []string{addrs.api}
			}

			for _, target := range targets {
				back := direction{from: to, to: from}
				x, err := newProxy("127.0.0.1:0", target, from != ClientHost, l.gates[k], l.gates[back])
				if err != nil {
					return nil, errors.Join(err, l.close())
				}
				l.between[k] = append(l.between[k], x)
			}
		}
	}
	return l, nil
}

func (l *loopback) kind() string                         { return Proxy }
func (l *loopback) addrs(host string) hostAddrs          { return l.hosts[host] }
func (l *loopback) network(host string) raftnode.Network { return l.proxies(host) }
func (l *loopback) start(_ string, cmd *exec.Cmd) error  { return cmd.Start() }

func (l *loopback) probe(ctx context.Context, addr string) (net.Conn, error) {
	return raftnet.TCP{}.Dial(ctx, addr)
}

func (l *loopback) supports(f Feature) error {
	switch {
	case f == DNSFaults:
		return unsupported(f, "the nodes have no host names; use the sim or netns backend")
	case l.direct:
		return unsupported(f, "the nodes do not connect through proxies; use the netns backend")
	case f == Rejects, f == RateLimits:
		return unsupported(f, "a proxy does not handle packets; use the netns backend")
	}
	return nil
}

func (l *loopback) proxies(from string) proxiedNetwork {
	via := map[string]string{}
	for to := range l.hosts {
		for _, x := range l.between[direction{from: from, to: to}] {
			via[x.target] = x.addr()
		}
	}
	return proxiedNetwork{Via: via, Greeted: from != ClientHost}
}

func (l *loopback) setLinks(all links) error {
	for k, g := range l.gates {
		g.set(all[k])
	}
	return nil
}

func (l *loopback) reset(host string, peers ...string) error {
	for _, peer := range peers {
		outgoing := l.between[direction{from: host, to: peer}]
		incoming := l.between[direction{from: peer, to: host}]
		for _, x := range slices.Concat(outgoing, incoming) {
			x.reset()
		}
	}
	return nil
}

func (l *loopback) close() error {
	errs := []error{l.setLinks(nil)}
	for _, list := range l.between {
		for _, x := range list {
			errs = append(errs, x.close())
		}
	}
	return errors.Join(append(errs, l.ports.Close())...)
}

// proxy forwards connections from a dialing host to a listening host.
type proxy struct {
	listener net.Listener
	target   string
	greets   bool  // send a byte once the target has accepted the connection
	out      *gate // controls traffic from the dialer to the listener
	in       *gate // controls traffic from the listener to the dialer

	mu    sync.Mutex
	conns map[net.Conn]struct{}
	shut  bool
	wg    sync.WaitGroup
}

// gate delays or blocks the traffic in one direction. The two proxies between a pair of hosts share
// one gate per direction.
type gate struct {
	mu      sync.Mutex
	link    link
	changed chan struct{} // closed when the gate next changes
}

func newGate() *gate { return &gate{changed: make(chan struct{})} }

func (g *gate) set(l link) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.link == l {
		return
	}
	g.link = l
	close(g.changed)
	g.changed = make(chan struct{})
}

// wait blocks until the link is not cut and the link's delay has elapsed since the given arrival
// time.
func (g *gate) wait(arrived time.Time) {
	for {
		g.mu.Lock()
		l := g.link
		changed := g.changed
		g.mu.Unlock()

		left := time.Until(arrived.Add(l.delay))
		switch {
		case l.cut:
			<-changed
		case left > 0:
			time.Sleep(left)
		default:
			return
		}
	}
}

func newProxy(addr, target string, greets bool, out, in *gate) (*proxy, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	p := &proxy{listener: l, target: target, greets: greets, out: out, in: in, conns: map[net.Conn]struct{}{}}
	p.wg.Go(p.accept)
	return p, nil
}

func (p *proxy) addr() string { return p.listener.Addr().String() }

func (p *proxy) accept() {
	for {
		c, err := p.listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue
		}
		if p.keep(c) {
			p.wg.Go(func() { p.serve(c) })
		}
	}
}

func (p *proxy) keep(c net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.shut {
		_ = c.Close()
		return false
	}
	p.conns[c] = struct{}{}
	return true
}

func (p *proxy) drop(c net.Conn) {
	_ = c.Close()
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.conns, c)
}

func (p *proxy) serve(c net.Conn) {
	defer p.drop(c)
	p.out.wait(time.Now())
	p.in.wait(time.Now())
	t, err := net.DialTimeout("tcp", p.target, time.Second)
	if err != nil {
		abort(c)
		return
	}
	if !p.keep(t) {
		return
	}
	defer p.drop(t)

	if p.greets {
		if _, err := c.Write([]byte{0}); err != nil {
			return
		}
	}

	var wg sync.WaitGroup
	wg.Go(func() { pump(t, c, p.out) })
	wg.Go(func() { pump(c, t, p.in) })
	wg.Wait()
}

// pump copies data until either connection is closed, and then closes both. Each buffer passes
// through the gate, so cutting the link also holds back bytes that were already in flight.
func pump(to, from net.Conn, g *gate) {
	buf := make([]byte, 64<<10)
	for {
		n, err := from.Read(buf)
		if n > 0 {
			g.wait(time.Now())
			if _, werr := to.Write(buf[:n]); werr != nil {
				err = werr
			}
		}
		if err != nil {
			if !errors.Is(err, io.EOF) {
				abort(to)
			}
			g.wait(time.Now())
			_ = to.Close()
			_ = from.Close()
			return
		}
	}
}

// abort closes c so that the peer sees a connection reset instead of EOF.
func abort(c net.Conn) {
	if t, ok := c.(*net.TCPConn); ok {
		_ = t.SetLinger(0)
	}
	_ = c.Close()
}

// reset aborts all connections.
func (p *proxy) reset() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.conns {
		abort(c)
	}
}

// close closes the proxy and its connections. Both gates must be open.
func (p *proxy) close() error {
	err := p.listener.Close()
	p.mu.Lock()
	p.shut = true
	p.mu.Unlock()
	p.reset()
	p.wg.Wait()
	return err
}
