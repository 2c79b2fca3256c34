package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/internal/testing/world"
	"github.com/stavedb/stave/raftnode"
)

// sim runs all hosts on the machines of package world. It must be created and closed in the same synctest bubble.
type sim struct {
	cfg     Config
	world   *world.World
	dns     *DNS
	initial map[string]string
	// endpoints returns the API addresses of the current members.
	endpoints func() []string

	mu         sync.Mutex
	hosts      map[string]*simHost
	links      links
	unexpected []string
	// rejections has the entry in unexpected of each tablet server that must be abandoned before it can start.
	rejections map[string]string
	// lostGroup is the ID of the Raft group that the current one has replaced, if any.
	lostGroup string
}

// simHost is a node or a tablet server.
type simHost struct {
	*world.Machine
	setup NodeSetup // nil unless the node was added with Cluster.AddNode

	// These are protected by sim.mu.
	isPaused      bool
	countsAtStart testdisk.Counts
}

func newSim(cfg Config, dns *DNS, endpoints func() []string) *sim {
	s := &sim{
		cfg: cfg, world: world.New(), dns: dns, initial: map[string]string{}, hosts: map[string]*simHost{},
		rejections: map[string]string{}, endpoints: endpoints,
	}
	s.world.Network.SetLatency(cfg.Latency)

	// A connection to the dead address would be refused at once, unless the network knows its host.
	if l, err := s.world.Network.Host(deadIP).Listen(deadIP + RaftPort); err == nil {
		_ = l.Close() // it has no connections
	}

	for _, id := range cfg.initialIDs() {
		s.initial[id] = s.raftAddr(id)
	}
	for _, id := range slices.Concat(cfg.NodeIDs(), cfg.TabletIDs()) {
		s.addHost(id)
	}
	return s
}

func (s *sim) addHost(name string) *simHost {
	m := s.world.AddMachine(name, filepath.Join(s.cfg.Dir, name))
	m.Disk.SetSyncTime(s.cfg.SyncTime)
	s.world.Network.Cut(name, deadIP)

	s.mu.Lock()
	defer s.mu.Unlock()
	s.hosts[name] = &simHost{Machine: m}
	return s.hosts[name]
}

func (s *sim) host(name string) *simHost {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hosts[name]
}

func (s *sim) kind() string                      { return Sim }
func (s *sim) raftAddr(id string) string         { return advertisedRaft(id, s.cfg.peerIP(id)) }
func (s *sim) apiAddr(id string) string          { return id + ":7401" }
func (s *sim) zooKeeperAddr(id string) string    { return id + ":2181" }
func (s *sim) network(h string) raftnode.Network { return s.world.Network.Host(h) }

func (s *sim) dial(ctx context.Context, addr string) (net.Conn, error) {
	return s.dialFrom(ctx, ClientHost, addr)
}

func (s *sim) dialFrom(ctx context.Context, from, addr string) (net.Conn, error) {
	return clientNetwork{Network: s.network(from), dns: s.dns}.Dial(ctx, addr)
}

// clientNetwork is the network of a client, which DNS faults do not affect. A host without a DNS record listens on its name.
type clientNetwork struct {
	raftnode.Network
	dns *DNS
}

func (n clientNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	if ips, err := n.dns.lookupWithoutFaults(ctx, host); err == nil {
		addr = net.JoinHostPort(ips[0], port)
	}
	return n.Network.Dial(ctx, addr)
}

func (s *sim) dir(id string) string {
	if id == ArchiveHost {
		return filepath.Join(s.cfg.Dir, id)
	}
	return s.host(id).Dir()
}

func (s *sim) supports(f Feature) error {
	if f == Rejects {
		return unsupported(f, "the sim backend has no packets")
	}
	return nil
}

func (s *sim) unexpectedExits() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.unexpected)
}

func (s *sim) start(id string) error {
	h := s.host(id)
	if s.cfg.isTablet(id) {
		cfg := s.cfg.tablet(s, id)
		cfg.AdoptFrom = s.replacedGroup()
		cfg.Endpoints = s.endpoints()
		h.Start(func(ctx context.Context, p *world.Process) error { return s.runTablet(ctx, p, cfg) })
		return nil
	}

	cfg, observer, err := s.nodeConfig(h)
	if err != nil {
		return err
	}

	s.mu.Lock()
	h.countsAtStart = h.Disk.Counts()
	s.mu.Unlock()

	h.Start(func(ctx context.Context, p *world.Process) error {
		hooks := seams.From(ctx)
		hooks.LookupHost = s.dns.LookupHost
		hooks.Observer = observer
		cfg.Logger = s.logger(p)
		return runNode(seams.With(ctx, hooks), cfg)
	})
	return nil
}

func (s *sim) nodeConfig(h *simHost) (stave.Config, Observer, error) {
	cfg := stave.Config{
		ID:                h.Name,
		Dir:               h.Dir(),
		APIAddr:           s.apiAddr(h.Name),
		ZooKeeper:         stave.ZooKeeperConfig{Addr: s.zooKeeperAddr(h.Name)},
		InitialOperators:  s.cfg.operators(),
		SnapshotThreshold: s.cfg.SnapshotThreshold,
		SnapshotInterval:  s.cfg.SnapshotInterval,
	}
	if h.setup != nil {
		observer := h.setup.SetUp(&cfg)
		return cfg, observer, nil
	}

	cfg.Peers = s.initial
	cfg.AwaitRestore = s.replacedGroup() != ""
	cfg.RaftAddr = s.cfg.peerIP(h.Name) + RaftPort
	cfg.AdvertiseRaft = s.raftAddr(h.Name)

	var err error
	cfg.TLS, err = s.cfg.credentials(h.Name)
	return cfg, nil, err
}

// runNode runs a node like the binary, which exits if the node stops by itself.
func runNode(ctx context.Context, cfg stave.Config) error {
	server, err := stave.Start(ctx, cfg)
	switch {
	case err != nil && ctx.Err() != nil:
		return nil //nolint:nilerr // it was stopped during the start
	case err != nil:
		cfg.Logger.Error("failed to start", "error", err)
		return err
	}

	select {
	case <-ctx.Done():
		return server.Close()
	case <-server.Done():
		cause := server.Err()
		_ = server.Close() // the cause is more useful
		return cause
	}
}

func (s *sim) runTablet(ctx context.Context, p *world.Process, cfg tabletserver.Config) error {
	err := tabletserver.Serve(ctx, cfg, clientNetwork{Network: p, dns: s.dns}, s.logger(p))
	if err != nil && !p.HasCrashed() {
		s.mu.Lock()
		defer s.mu.Unlock()
		exit := fmt.Sprintf("%s exited unexpectedly: %v", p.Machine().Name, err)
		s.unexpected = append(s.unexpected, exit)

		if rejection, ok := errors.AsType[*catalog.Error](err); ok && rejection.Reason == catalog.ReasonAbandonRequired {
			s.rejections[p.Machine().Name] = exit
		}
	}
	return nil
}

// RejectedTablets returns the simulated tablet servers that have exited because their old directories have the only
// copy of a bucket.
func (c *Cluster) RejectedTablets() []string {
	s, ok := c.backend.(*sim)
	if !ok {
		return nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(maps.Keys(s.rejections))
}

// AcceptRejection keeps the exit of one of RejectedTablets from failing the run.
func (c *Cluster) AcceptRejection(id string) {
	s := c.backend.(*sim)
	s.mu.Lock()
	defer s.mu.Unlock()

	s.unexpected = slices.DeleteFunc(s.unexpected, func(exit string) bool { return exit == s.rejections[id] })
	delete(s.rejections, id)
}

func (s *sim) logger(p *world.Process) *slog.Logger {
	log := processLog{process: p, file: appendTo(s.cfg.logFile(p.Machine().Name))}
	return slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: s.cfg.LogLevel}))
}

// processLog discards what a process logs after it has crashed.
type processLog struct {
	process *world.Process
	file    io.Writer
}

func (l processLog) Write(p []byte) (int, error) {
	if l.process.HasCrashed() {
		return len(p), nil
	}
	return l.file.Write(p)
}

func (s *sim) stop(ctx context.Context, id string) error {
	h := s.host(id)
	if err := h.Disk.Set(testdisk.Healthy); err != nil {
		return err
	}

	p := h.Process()
	err := h.Stop(context.WithoutCancel(ctx))
	if p.Failure() != nil {
		return nil //nolint:nilerr // it had already exited, and logged why
	}
	return err
}

func (s *sim) kill(id string) error {
	h := s.host(id)
	killErr := h.Kill()
	repairErr := h.Disk.Set(testdisk.Healthy)
	return errors.Join(killErr, repairErr)
}

func (s *sim) powerLoss(id string) error { return s.kill(id) }

func (s *sim) pause(id string) error  { return s.setPaused(id, true) }
func (s *sim) resume(id string) error { return s.setPaused(id, false) }

func (s *sim) setPaused(id string, isPaused bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hosts[id].isPaused = isPaused
	s.world.Network.SetPaused(id, isPaused)
	return nil
}

func (s *sim) setLinks(all links) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	before := s.links
	s.links = all
	for k := range before {
		if _, isFaulty := all[k]; !isFaulty {
			s.applyLink(k)
		}
	}
	for k := range all {
		if all[k] != before[k] {
			s.applyLink(k)
		}
	}
	return nil
}

// applyLink updates one direction of the network to match s.links. The caller must hold s.mu.
func (s *sim) applyLink(k direction) {
	l := s.links[k]
	n := s.world.Network
	n.SetCut(k.from, k.to, l.cut)
	n.Delay(k.from, k.to, l.delay)
	n.Throttle(k.from, k.to, l.rate)
	n.Loss(k.from, k.to, float64(l.loss)/100, uint64(time.Now().UnixNano()))
}

func (s *sim) reset(host string, peers ...string) error {
	for _, peer := range peers {
		s.world.Network.Reset(host, peer)
	}
	return nil
}

func (s *sim) disk(id string, mode testdisk.Mode) error { return s.host(id).Disk.Set(mode) }

// slowDisk adds to the sync time of a node's disk.
func (s *sim) slowDisk(id string, by time.Duration) { s.host(id).Disk.SetSyncTime(s.cfg.SyncTime + by) }

func (s *sim) clock(id string, by time.Duration) error {
	s.host(id).Clock.Jump(by)
	return nil
}

func (s *sim) status(ctx context.Context, id string) (Status, error) {
	s.mu.Lock()
	h := s.hosts[id]
	isPaused := h.isPaused
	before := h.countsAtStart
	s.mu.Unlock()

	p := h.Process()
	switch {
	case p == nil:
		return Status{}, fmt.Errorf("%s is not running", id)
	case isPaused:
		return Status{}, fmt.Errorf("%s is paused", id)
	case p.Failure() != nil:
		return Status{}, fmt.Errorf("%s: %w", id, p.Failure())
	case p.Server() == nil || p.Server().Node() == nil:
		return Status{}, fmt.Errorf("%s is not open yet", id)
	}

	now := h.Disk.Counts()
	return statusOf(ctx, p.Server().Node(), testdisk.Counts{
		Full: now.Full - before.Full, Stalled: now.Stalled - before.Stalled,
	})
}

// statusOf returns the status of a node in this process.
func statusOf(ctx context.Context, n *raftnode.Node, disk testdisk.Counts) (Status, error) {
	st := n.Status()
	out := Status{
		ID: st.ID, Role: st.Role, Leader: st.Leader, Term: st.Term, Installed: st.SnapshotsInstalled, Full: disk.Full,
		Stalled: disk.Stalled,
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

// lostWrites returns how many writes of the nodes have been lost in crashes.
func (s *sim) lostWrites() (total int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range s.hosts {
		total += int(h.Disk.Counts().Lost)
	}
	return total
}

func (s *sim) close() error {
	s.world.Close()
	return nil
}
