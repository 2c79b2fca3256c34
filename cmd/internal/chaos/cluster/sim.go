package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/server/rpc"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/zookeeper"
	"github.com/stavedb/stave/raftnode"
)

// sim runs all nodes in this process. It must be created and closed in the same synctest bubble.
type sim struct {
	cfg     Config
	net     *memnet.Network
	dns     *DNS
	initial map[string]string

	mu     sync.Mutex
	nodes  map[string]*simNode
	links  links
	frozen map[string]bool
	clocks map[string]*Clock

	tablets    map[string]*simTablet
	copies     map[string]int // the number of times that each tablet server's directory was copied
	unexpected []string
	background sync.WaitGroup // all tablet servers, including killed ones
}

type simNode struct {
	cancel context.CancelFunc
	opened chan struct{} // closed once either the node field or the err field is set
	node   *raftnode.Node
	srv    *rpc.Server
	zk     *zookeeper.Server
	served chan error
	err    error
	disk   *Disk
}

func newSim(cfg Config, ids []string, dns *DNS) *sim {
	s := &sim{
		cfg: cfg, net: memnet.New(), dns: dns, initial: map[string]string{}, nodes: map[string]*simNode{},
		frozen: map[string]bool{}, clocks: map[string]*Clock{},
		tablets: map[string]*simTablet{}, copies: map[string]int{},
	}
	for _, id := range ids {
		s.initial[id] = s.raftAddr(id)
	}
	for _, id := range cfg.NodeIDs() {
		DropToDeadAddress(s.net, id)
	}
	return s
}

func (s *sim) kind() string                      { return Sim }
func (s *sim) raftAddr(id string) string         { return advertisedRaft(id, s.cfg.peerIP(id)) }
func (s *sim) apiAddr(id string) string          { return id + ":7401" }
func (s *sim) zooKeeperAddr(id string) string    { return id + ":2181" }
func (s *sim) network(h string) raftnode.Network { return s.net.Host(h) }

func (s *sim) dir(id string) string {
	if !s.cfg.isTablet(id) {
		return filepath.Join(s.cfg.Dir, id)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return filepath.Join(s.cfg.Dir, id, strconv.Itoa(s.copies[id]))
}

func (s *sim) unexpectedExits() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.unexpected)
}

func (s *sim) dial(ctx context.Context, addr string) (net.Conn, error) {
	return s.net.Host(ClientHost).Dial(ctx, addr)
}

func (s *sim) get(id string) *simNode {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.nodes[id]
}

func (s *sim) start(id string) error {
	if s.cfg.isTablet(id) {
		return s.startTablet(id)
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if s.nodes[id] != nil {
		return fmt.Errorf("%s is already running", id)
	}
	if s.clocks[id] == nil {
		s.clocks[id] = NewClock()
	}

	ctx, cancel := context.WithCancel(context.Background())
	n := &simNode{cancel: cancel, opened: make(chan struct{}), served: make(chan error, 1), disk: NewDisk()}
	s.nodes[id] = n
	clock := s.clocks[id]
	go func() {
		defer close(n.opened)
		n.err = s.open(ctx, id, n, clock)
	}()
	return nil
}

func (s *sim) open(ctx context.Context, id string, n *simNode, clock *Clock) (err error) {
	cert, err := s.cfg.credentials(id)
	if err != nil {
		return err
	}

	n.node, err = raftnode.Open(ctx, raftnode.Config{
		ID: id, Dir: s.dir(id), RaftAddr: s.cfg.peerIP(id) + raftPort, AdvertiseRaft: s.raftAddr(id),
		APIAddr: s.apiAddr(id), InitialCluster: s.initial, LookupHost: s.dns.LookupHost,
		SnapshotThreshold: s.cfg.SnapshotThreshold, SnapshotInterval: s.cfg.SnapshotInterval,
		Network: s.net.Host(id), TLS: cert, Faults: n.disk, Clock: clock, Logger: s.cfg.logger(id),
	})
	if err != nil {
		return err
	}

	n.srv, err = rpc.New(rpc.Config{Config: server.Config{Node: n.node, SpoolDir: s.cfg.Dir}})
	if err != nil {
		return errors.Join(err, n.node.Close())
	}

	l, err := s.net.Host(id).Listen(s.apiAddr(id))
	if err != nil {
		n.served <- nil
		return err
	}

	go func() { n.served <- n.srv.Serve(l) }()
	zk, err := s.net.Host(id).Listen(s.zooKeeperAddr(id))
	if err != nil {
		return err
	}

	cfg := zookeeper.Config{
		Node: n.node, Limits: n.srv.Limits(), MinTimeout: zookeeper.MinTimeout, MaxTimeout: zookeeper.MaxTimeout,
		Logger: s.cfg.logger(id), Registerer: prometheus.NewRegistry(),
	}
	port := zookeeper.Port{Listener: zk}
	if cert != nil {
		port.TLS = cert.Server(tls.RequireAndVerifyClientCert)
	}

	// The listener fails only when the node is killed.
	n.zk, err = zookeeper.Start([]zookeeper.Port{port}, cfg, func(error) {})
	return err
}

func (s *sim) take(id string) (*simNode, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.nodes[id]
	if n == nil {
		return nil, fmt.Errorf("%s is not running", id)
	}
	delete(s.nodes, id)
	return n, nil
}

// shutdown closes the node. It waits for in-flight requests until ctx is done.
func (n *simNode) shutdown(ctx context.Context) error {
	n.cancel()
	<-n.opened
	if n.node == nil || n.srv == nil {
		return nil
	}
	if n.zk != nil {
		n.zk.Close()
	}

	err := n.srv.Close(ctx)
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		err = nil
	}
	return errors.Join(err, <-n.served, n.node.Close())
}

func (s *sim) stop(ctx context.Context, id string) error {
	if s.cfg.isTablet(id) {
		return s.stopTablet(id)
	}
	n, err := s.take(id)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	return errors.Join(n.disk.Set(DiskHealthy), n.shutdown(ctx))
}

func (s *sim) kill(id string) error {
	if s.cfg.isTablet(id) {
		return s.killTablet(id)
	}

	n, err := s.take(id)
	if err != nil {
		return err
	}

	// Like a killed process, the node must not send anything while it shuts down.
	s.freeze(id, true)
	s.net.Crash(id)
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	err = n.disk.Set(DiskHealthy)
	_ = n.shutdown(ctx) // the error of a killed node does not matter
	s.freeze(id, false)
	return err
}

func (s *sim) pause(id string) error  { s.freeze(id, true); return nil }
func (s *sim) resume(id string) error { s.freeze(id, false); return nil }

func (s *sim) powerLoss(string) error { return s.supports(PowerLoss) }

func (s *sim) supports(f Feature) error {
	switch f {
	case PowerLoss:
		return unsupported(f, "the sim backend has no separate file systems")
	case Rejects:
		return unsupported(f, "the sim backend has no packets")
	default:
		return nil
	}
}

func (s *sim) freeze(id string, on bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.frozen[id] = on
	for _, other := range s.hosts() {
		if other != id {
			s.applyLinks(id, other)
		}
	}
}

func (s *sim) hosts() []string {
	out := append(s.cfg.TabletIDs(), ClientHost, ArchiveHost)
	for i := range s.cfg.Nodes + s.cfg.Spares {
		out = append(out, nodeID(i))
	}
	return out
}

func (s *sim) setLinks(all links) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.links
	s.links = all
	for _, a := range s.hosts() {
		for _, b := range s.hosts() {
			if k := [2]string{a, b}; all[k] != before[k] {
				s.applyLinks(a, b)
			}
		}
	}
	return nil
}

// applyLinks updates the network between two hosts to match s.links and s.frozen. The caller must
// hold s.mu.
func (s *sim) applyLinks(a, b string) {
	ab := s.links[[2]string{a, b}]
	ba := s.links[[2]string{b, a}]
	s.net.Delay(a, b, ab.delay)
	s.net.Delay(b, a, ba.delay)
	s.net.Throttle(a, b, ab.rate)
	s.net.Throttle(b, a, ba.rate)
	frozen := s.frozen[a] || s.frozen[b]
	if !frozen && !(ab.cut && ba.cut) {
		s.net.Heal(a, b)
	}
	if frozen || ab.cut {
		s.net.Cut(a, b)
	}
	if frozen || ba.cut {
		s.net.Cut(b, a)
	}
}

func (s *sim) reset(host string, peers ...string) error {
	for _, peer := range peers {
		s.net.Reset(host, peer)
	}
	return nil
}

func (s *sim) disk(id string, mode DiskMode) error {
	n := s.get(id)
	if n == nil {
		return fmt.Errorf("%s is not running", id)
	}
	return n.disk.Set(mode)
}

func (s *sim) clock(id string, by time.Duration) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.clocks[id] == nil {
		return fmt.Errorf("%s has never been started", id)
	}
	s.clocks[id].Jump(by)
	return nil
}

func (s *sim) status(ctx context.Context, id string) (Status, error) {
	n := s.get(id)
	if n == nil {
		return Status{}, fmt.Errorf("%s is not running", id)
	}

	s.mu.Lock()
	frozen := s.frozen[id]
	s.mu.Unlock()
	if frozen {
		return Status{}, fmt.Errorf("%s is paused", id)
	}

	select {
	case <-n.opened:
	case <-ctx.Done():
		return Status{}, fmt.Errorf("%s is not open yet", id)
	}

	if n.err != nil {
		return Status{}, fmt.Errorf("%s: %w", id, n.err)
	}
	return statusOf(ctx, n.node, n.disk)
}

// statusOf returns the status of a node in this process.
func statusOf(ctx context.Context, n *raftnode.Node, d *Disk) (Status, error) {
	st := n.Status()
	out := Status{
		ID: st.ID, Role: st.Role, Leader: st.Leader, Term: st.Term, Installed: st.SnapshotsInstalled, Full: d.full.Load(),
		Stalled: d.stalled.Load(),
	}
	for _, h := range st.Health {
		out.Health = append(out.Health, h.Code+": "+h.Message)
	}

	state, err := n.Read(ctx, raftnode.Stale)
	if err != nil {
		return out, err
	}

	out.Revision, out.Hash, out.Incarnation = state.Revision(), state.Hash(), state.Cluster().Incarnation.Number
	return out, nil
}

func (s *sim) close() error {
	var errs []error
	s.mu.Lock()
	for _, n := range s.nodes {
		errs = append(errs, n.disk.Set(DiskHealthy))
	}

	s.frozen = map[string]bool{}
	tablets := slices.Collect(maps.Keys(s.tablets))
	s.mu.Unlock()

	s.net.HealAll()
	for _, id := range tablets {
		errs = append(errs, s.killTablet(id))
	}
	defer s.background.Wait()

	for _, id := range s.hosts() {
		if s.get(id) != nil {
			errs = append(errs, s.kill(id))
		}
	}
	return errors.Join(errs...)
}
