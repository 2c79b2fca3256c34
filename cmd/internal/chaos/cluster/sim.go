package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/internal/testing/memnet"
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

// simNode is one run of a node in virtual time.
type simNode struct {
	disk        *Disk
	cancelStart context.CancelFunc
	started     chan struct{} // closed once server and startErr have the results of stave.Start
	server      *stave.Server
	startErr    error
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
	n := &simNode{disk: NewDisk(), cancelStart: cancel, started: make(chan struct{})}
	s.nodes[id] = n

	ctx = seams.With(ctx, seams.Set{
		Network: s.net.Host(id), LookupHost: s.dns.LookupHost, Clock: s.clocks[id], Faults: n.disk,
	})
	go func() {
		defer close(n.started)
		n.server, n.startErr = s.startServer(ctx, id)
	}()
	return nil
}

func (s *sim) startServer(ctx context.Context, id string) (*stave.Server, error) {
	cert, err := s.cfg.credentials(id)
	if err != nil {
		return nil, err
	}

	return stave.Start(ctx, stave.Config{
		ID:                id,
		Dir:               s.dir(id),
		Peers:             s.initial,
		RaftAddr:          s.cfg.peerIP(id) + raftPort,
		AdvertiseRaft:     s.raftAddr(id),
		APIAddr:           s.apiAddr(id),
		ZooKeeper:         stave.ZooKeeperConfig{Addr: s.zooKeeperAddr(id)},
		TLS:               cert,
		InitialOperators:  s.cfg.operators(),
		SnapshotThreshold: s.cfg.SnapshotThreshold,
		SnapshotInterval:  s.cfg.SnapshotInterval,
		Logger:            s.cfg.logger(id),
	})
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

// shutdown closes the node, even if it is still starting or its disk is stalled.
func (n *simNode) shutdown() error {
	if err := n.disk.Set(DiskHealthy); err != nil {
		return err
	}

	n.cancelStart()
	<-n.started
	if n.server == nil {
		return nil
	}
	return n.server.Close()
}

func (s *sim) stop(_ context.Context, id string) error {
	if s.cfg.isTablet(id) {
		return s.stopTablet(id)
	}
	n, err := s.take(id)
	if err != nil {
		return err
	}
	return n.shutdown()
}

func (s *sim) kill(id string) error {
	if s.cfg.isTablet(id) {
		return s.killTablet(id)
	}

	n, err := s.take(id)
	if err != nil {
		return err
	}

	// The node loses its connections and links before it learns of the shutdown. Like a killed
	// process, it can neither respond to the calls in flight nor transfer its leadership.
	s.freeze(id, true)
	s.net.Crash(id)
	_ = n.shutdown() // the error of a killed node does not matter
	s.freeze(id, false)
	return nil
}

func (s *sim) pause(id string) error {
	s.freeze(id, true)
	return nil
}

func (s *sim) resume(id string) error {
	s.freeze(id, false)
	return nil
}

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
			k := direction{from: a, to: b}
			if all[k] != before[k] {
				s.applyLinks(a, b)
			}
		}
	}
	return nil
}

// applyLinks updates the network between two hosts to match s.links and s.frozen. The caller must
// hold s.mu.
func (s *sim) applyLinks(a, b string) {
	ab := s.links[direction{from: a, to: b}]
	ba := s.links[direction{from: b, to: a}]
	s.net.Delay(a, b, ab.delay)
	s.net.Delay(b, a, ba.delay)
	s.net.Throttle(a, b, ab.rate)
	s.net.Throttle(b, a, ba.rate)
	frozen := s.frozen[a] || s.frozen[b]
	bothCut := ab.cut && ba.cut
	if !frozen && !bothCut { // Heal opens both directions, so one may have to be cut again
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
	case <-n.started:
	case <-ctx.Done():
		return Status{}, fmt.Errorf("%s is not open yet", id)
	}

	if n.startErr != nil {
		return Status{}, fmt.Errorf("%s: %w", id, n.startErr)
	}

	node := n.server.Node()
	if node != nil {
		return statusOf(ctx, node, n.disk)
	}
	if err := n.server.Err(); err != nil {
		return Status{}, fmt.Errorf("%s: %w", id, err)
	}
	return Status{}, fmt.Errorf("%s is not open yet", id)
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

	out.Revision = state.Revision()
	out.Hash = state.Hash()
	out.Incarnation = state.Cluster().Incarnation.Number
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
