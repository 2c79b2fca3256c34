package stave

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/configerr"
	"github.com/stavedb/stave/internal/base/dnscache"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/base/stalllog"
	"github.com/stavedb/stave/internal/base/tlscreds"
	"github.com/stavedb/stave/internal/consensus"
	"github.com/stavedb/stave/internal/consensus/raftnet"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/server/gateway"
	"github.com/stavedb/stave/internal/server/rpc"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/internal/zookeeper"
	"github.com/stavedb/stave/raftnode"
)

// ErrClosed is the error that a Server reports after Close.
var ErrClosed = raftnode.ErrClosed

const (
	// closeTimeout is how long Close waits for in-flight calls. It is one deadline for all ports and
	// connections.
	closeTimeout = 5 * time.Second
	// readyInterval is how often Ready checks the node.
	readyInterval = 10 * time.Millisecond
)

// Server is a running node. All methods are safe for concurrent use.
type Server struct {
	cfg     Config // the configuration after applying defaults and opening listeners
	front   *gateway.Front
	client  *client.Client
	metrics *prometheus.Registry
	recent  recentLog
	names   *dnscache.Cache // for the API addresses of other nodes

	// waiting contains the reason why the node is not open yet.
	waiting atomic.Pointer[gateway.Waiting]
	// opened is closed once the node and api fields are set.
	opened          chan struct{}
	node            *raftnode.Node
	api             *rpc.Server
	zookeeper       atomic.Pointer[zookeeper.Server] // nil if the ZooKeeper listener is disabled
	removeMetrics   func()                           // nil unless the metrics are in Config.Registerer
	zooKeeperIssues atomic.Pointer[[]raftnode.HealthIssue]
	zooKeeperUsers  atomic.Pointer[map[string]string] // nil unless the ZooKeeper listener has started

	// These fields record the calls of Handler.
	hasHandler, hasAnonymousHandler atomic.Bool

	ctx   context.Context // canceled with the reason why the server stops
	stop  context.CancelCauseFunc
	tasks sync.WaitGroup
	// done is closed when all resources are released and closeErr is set.
	done     chan struct{}
	closeErr error
}

// Start starts a node. The context only applies to the startup; the node runs until Close is
// called.
//
// A one-node cluster is ready when Start returns, unless it awaits [ApproveCreation] or a restore. A member of a
// larger cluster does not wait for the other members, so one goroutine can start several nodes in a row. Calls on
// the node's Client wait for a leader within their own timeout; use Ready to wait explicitly.
//
// Before a node bootstraps a one-node cluster on a fixed Raft port, it waits 2 s. If an existing
// cluster contacts it as a member during that time, Start fails, because the node has probably lost
// its data directory.
func Start(ctx context.Context, cfg Config) (*Server, error) {
	cfg.seams = seams.From(ctx)
	cfg.fieldNames = configerr.NamesFrom(ctx)
	cfg = cfg.withDefaults()
	newPort := cfg.RaftListener == nil && raftnet.HasZeroPort(cfg.AdvertiseRaft)

	if err := cfg.prepare(); err != nil {
		cfg.closeListeners()
		return nil, err
	}
	s, err := newServer(cfg.withDefaults()) // again, for the addresses of the new listeners
	if err != nil {
		cfg.closeListeners()
		return nil, err
	}

	node := s.cfg.nodeConfig()
	if newPort { // the port was just assigned, so no existing cluster can know the node's address
		node.RaftAddr = cfg.RaftAddr
		node.AdvertiseRaft = cfg.AdvertiseRaft
	}

	needsPeers := make(chan struct{})
	if cfg.bootstrapsAlone() {
		node.InitialCluster = map[string]string{node.ID: cmp.Or(node.AdvertiseRaft, node.RaftAddr)}
	}
	awaitsApproval := cfg.needsApproval() && !consensus.IsCreationApproved(cfg.Dir)
	if awaitsApproval || !cfg.bootstrapsAlone() {
		node.OnNewDirectory = func() { close(needsPeers) }
	}

	go s.run(node)
	if err := s.awaitStart(ctx, needsPeers); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	if cfg.seams.OnStart != nil {
		cfg.seams.OnStart(s)
	}
	return s, nil
}

// ApproveCreation allows nodes with a port to create one new, empty cluster, as 'stave cluster create' does.
// Call it with the data directory of one initial member, before or after Start. It fails if the directory does
// not exist or already belongs to a cluster. Without an approval, Start returns, and Ready reports the wait.
//
// The approval is stored in the directory, and is deleted as soon as the node creates or finds a cluster. Call
// ApproveCreation from an installation step, never on every start.
func ApproveCreation(dir string) error { return consensus.ApproveCreation(dir) }

// awaitStart waits until the node has done all that it can do without other members.
func (s *Server) awaitStart(ctx context.Context, needsPeers <-chan struct{}) error {
	select {
	case <-needsPeers:
		return nil
	case <-s.opened:
		isOnlyMember := len(s.node.Status().Members) == 1 && s.node.HasMember(s.cfg.ID)
		if !isOnlyMember {
			return nil
		}
		return s.ReadyExceptPeers(ctx)
	case <-s.done:
		return s.Err()
	case <-ctx.Done():
		return fmt.Errorf("start node %s: %s: %w", s.cfg.ID, s.waiting.Load().Reason, context.Cause(ctx))
	}
}

func newServer(cfg Config) (_ *Server, err error) {
	s := &Server{cfg: cfg, metrics: prometheus.NewRegistry(), opened: make(chan struct{}), done: make(chan struct{})}
	s.ctx, s.stop = context.WithCancelCause(context.Background())
	hostLogger := stalllog.Wrap(cfg.Logger)
	s.cfg.Logger = slog.New(slog.NewMultiHandler(hostLogger.Handler(), slog.NewTextHandler(&s.recent, nil)))
	s.names = dnscache.New(cfg.lookupHost(), cfg.network().Dial)
	s.waiting.Store(&gateway.Waiting{Reason: "it is opening its data directory"})
	s.front = gateway.NewFront(func() gateway.Waiting { return *s.waiting.Load() }, (*tlscreds.Credentials)(cfg.TLS))
	options := []client.Option{
		client.WithDialer(s.dial), client.WithName("node " + cfg.ID), client.WithLogger(hostLogger),
		client.WithRegisterer(s.metrics), client.WithNode(cfg.ID),
	}
	if cfg.TracerProvider != nil {
		options = append(options, client.WithTracerProvider(cfg.TracerProvider))
	}
	s.client, err = client.New([]string{s.localAddr()}, options...)
	if err != nil {
		return nil, err
	}

	if cfg.APIListener != nil {
		s.cfg.APIListener = rejectUntil(s.opened, cfg.APIListener, &s.tasks, closeConn)
	}
	s.respondToProbes()
	return s, nil
}

// run opens the node. It releases all resources when Close is called, or when the node or a
// listener fails.
func (s *Server) run(cfg raftnode.Config) {
	defer close(s.done)
	if l := s.cfg.HTTPListener; l != nil { // health probes must work while the node is opening
		s.serve("HTTP", func() error { return s.front.Serve(l) })
	}
	if err := s.open(cfg); err != nil {
		s.stop(err)
	} else {
		select {
		case <-s.node.Done():
			s.stop(s.node.Err())
		case <-s.ctx.Done():
		}
	}
	s.closeErr = s.release()
}

func (s *Server) serve(port string, serve func() error) {
	s.tasks.Go(func() {
		if err := serve(); err != nil {
			s.listenerFailed(port, err)
		}
	})
}

// listenerFailed stops the node, unless it is stopping already.
func (s *Server) listenerFailed(port string, err error) {
	if s.ctx.Err() == nil {
		s.cfg.Logger.Error("listener failed", "port", port, "error", err)
		s.stop(fmt.Errorf("%s port: %w", port, err))
	}
}

// open opens the node, and then starts serving its ports.
func (s *Server) open(cfg raftnode.Config) error {
	if err := s.openNode(cfg); err != nil {
		return err
	}
	s.node.Monitor().SetSettings(s.sharedSettings)
	if err := s.openAPI(); err != nil {
		return err
	}
	if err := s.startZooKeeper(); err != nil {
		return err
	}
	if r := s.cfg.Registerer; r != nil {
		var err error
		s.removeMetrics, err = exportMetrics(r, s.metrics)
		if err != nil {
			return err
		}
	}

	close(s.opened)
	if l := s.cfg.APIListener; l != nil {
		s.serve("API", func() error { return s.api.Serve(l) })
	}
	s.tasks.Go(s.keepVote)
	return nil
}

// openNode opens the data directory. If that is new, it waits until the node has formed or joined a cluster.
func (s *Server) openNode(cfg raftnode.Config) (err error) {
	cfg.Registerer = s.metrics
	var join *joiner
	var joined string // the ID of the cluster at Config.Join, if that cluster has responded
	if len(s.cfg.Join) > 0 {
		join, err = s.newJoiner()
		if err != nil {
			return err
		}
		s.tasks.Go(func() { join.closeAfter(s.ctx) })
		joined, cfg.InitialCluster, err = s.findCluster(join)
		if err != nil {
			return err
		}
	}

	enter := sync.OnceFunc(func() { s.tasks.Go(func() { join.addSelf(s.ctx, s.cfg.AdvertiseRaft) }) })
	cfg.OnWait = func(what string, peers bool) {
		s.waiting.Store(&gateway.Waiting{Reason: "it is waiting for " + what, Peers: peers})
		if !peers && join != nil {
			enter()
		}
	}

	s.node, err = raftnode.Open(s.ctx, cfg)
	if err != nil {
		return explainOpenError(s.cfg.Dir, err)
	}
	return s.checkMembership(joined)
}

// checkMembership compares the cluster in the data directory with the configuration. The joined
// argument is the ID of the cluster at Config.Join, or "" if it is unknown.
func (s *Server) checkMembership(joined string) error {
	st := s.node.Status()
	switch {
	case joined != "" && joined != st.GroupID && len(st.Members) == 1:
		return configerr.Errorf("data directory %s belongs to cluster %s, but %s leads to cluster %s: "+
			"use an empty %s to join it", s.cfg.Dir, st.GroupID, field("Join"), joined, field("Dir"))
	case s.cfg.RaftAddr == "" && len(st.Members) > 1:
		return configerr.Errorf("data directory %s belongs to a cluster of %d nodes, but the node has no raft port: set %s",
			s.cfg.Dir, len(st.Members), field("RaftAddr"))
	}
	return nil
}

// configIssues reports the settings that have no effect in the current state of the node.
func (s *Server) configIssues() (issues []raftnode.HealthIssue) {
	if s.cfg.NonVoter && s.node.HasVoter(s.cfg.ID) {
		message := "the node is configured as a non-voter, but is a voter; " +
			"remove the setting, or run 'stave cluster remove' and 'stave cluster add'"
		issues = append(issues, raftnode.HealthIssue{Code: healthcode.Config, Message: message})
	}
	return issues
}

// openAPI creates the gRPC and HTTP handlers, and starts the backups whose health they report.
func (s *Server) openAPI() (err error) {
	// Use a separate registry, because Config.Registerer usually has these collectors already.
	process := prometheus.NewRegistry()
	process.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	gatherer := prometheus.Gatherers{s.metrics, process}
	backupIssues := s.startBackups()
	conditions := func() (issues []raftnode.HealthIssue) {
		issues = backupIssues()
		if more := s.zooKeeperIssues.Load(); more != nil {
			issues = append(issues, *more...)
		}
		if z := s.zookeeper.Load(); z != nil {
			issues = append(issues, z.MigrationIssues()...)
		}
		return append(issues, s.configIssues()...)
	}

	handlers := server.Config{
		Node:                 s.node,
		Logger:               s.cfg.Logger,
		SpoolDir:             s.cfg.Dir,
		Registerer:           s.metrics,
		Gatherer:             gatherer,
		TracerProvider:       s.cfg.TracerProvider,
		AuditLog:             s.cfg.AuditLog,
		Conditions:           conditions,
		RecentLog:            s.recent.String,
		Backups:              s.cfg.Backup.repository(),
		MaxRequestsPerSecond: s.cfg.MaxRequestsPerSecond,
	}
	s.api, err = rpc.New(rpc.Config{Config: handlers, RegisterServices: s.cfg.RegisterServices})
	if err != nil {
		return err
	}

	return s.front.Open(s.api, gateway.Config{
		Gatherer: gatherer, PProf: s.cfg.PProf, HTTPHosts: s.cfg.HTTPHosts, AwaitsVote: s.wantsVote,
	})
}

// findCluster contacts the cluster at Config.Join. A node that is already a member starts even if
// the cluster does not respond, because the whole cluster may be restarting. Such a node only uses
// the response to update its peers' addresses.
func (s *Server) findCluster(join *joiner) (cluster string, addrs map[string]string, err error) {
	if !consensus.IsNew(s.cfg.Dir) {
		ctx, cancel := context.WithTimeout(s.ctx, time.Second)
		defer cancel()
		cluster, addrs, _ = join.fetchMembers(ctx) // a member starts even if the cluster does not respond
		return cluster, addrs, nil
	}

	s.waiting.Store(&gateway.Waiting{
		Reason: "it is waiting for a response from the cluster to join at " + strings.Join(s.cfg.Join, ", "),
	})

	cluster, addrs, err = join.fetchMembers(s.ctx)
	if err != nil {
		return "", nil, configerr.Errorf("data directory %s is new, and the cluster of %s does not respond: %w",
			s.cfg.Dir, field("Join"), err)
	}
	return cluster, addrs, nil
}

// explainOpenError adds troubleshooting advice to an error from raftnode.Open.
func explainOpenError(dir string, err error) error {
	moved, hasMoved := errors.AsType[*consensus.MovedError](err)
	switch {
	case hasMoved && strings.HasPrefix(moved.To, inProcessHost+":"):
		return configerr.Errorf("data directory %s belongs to the member at %s, but the node has no raft port: set %s",
			dir, moved.From, field("RaftAddr"))
	case hasMoved:
		return configerr.Errorf(
			"%w. If the directory is a copy, load it into another cluster with 'stave snapshot restore'. "+
				"If the node has moved and will never run at its old address again, set %s to %s",
			err,
			field("MovedFrom"),
			moved.From,
		)
	case errors.Is(err, consensus.ErrNoInitialCluster):
		return configerr.Errorf("%w: set %s to start a cluster, or %s to join one", err, field("Peers"), field("Join"))
	case errors.Is(err, raftnode.ErrDirInUse):
		return configerr.Errorf("%w: another node is running in %s; stop it, or change %s", err, dir, field("Dir"))
	case errors.Is(err, syscall.ENOSPC):
		return fmt.Errorf("no space is left for data directory %s: %w", dir, err)
	case errors.Is(err, syscall.EROFS):
		return fmt.Errorf("data directory %s is on a read-only file system: %w", dir, err)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("data directory %s cannot be written by this user: %w", dir, err)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ENOTDIR):
		return configerr.Errorf("data directory %s cannot be created; change %s: %w", dir, field("Dir"), err)
	}
	return err
}

func (s *Server) release() error {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()

	if z := s.zookeeper.Load(); z != nil {
		z.Close()
	}
	if s.api != nil {
		s.api.DrainHosted(ctx) // drain the program's own services first, because they may use the client
	}

	// Close the client before the API, so that it can unregister.
	clientErr := s.client.CloseWithCause(fmt.Errorf("node %s has stopped: %w", s.cfg.ID, s.Err()))
	if s.removeMetrics != nil {
		s.removeMetrics()
	}

	apiErr := s.front.Close(ctx)
	if s.api != nil {
		apiErr = errors.Join(apiErr, s.api.Close(ctx))
	}
	if errors.Is(apiErr, context.DeadlineExceeded) {
		apiErr = nil // canceling calls after closeTimeout is not a failure
	}

	var nodeErr error
	if s.node != nil {
		nodeErr = s.node.Close()
	}

	s.cfg.closeListeners()
	s.tasks.Wait()
	s.names.Close()
	return errors.Join(clientErr, apiErr, nodeErr)
}

// Close stops the node, closes its Client and listeners, and releases its directory. It waits up to
// 5 s in total for in-flight calls, and transfers leadership if the node is the leader. It does not wait
// for connections that have not authenticated. Later calls return the same error.
//
// After 5 s, Close cancels any running handlers of the services from Config.RegisterServices, and
// waits for them to return. A handler that stops the node must therefore call Close in a new
// goroutine.
func (s *Server) Close() error {
	s.stop(ErrClosed)
	<-s.done
	return s.closeErr
}

// Done returns a channel that is closed when the node has stopped. The node stops after Close, or
// after a failure such as a corrupt log. The node never terminates the process.
func (s *Server) Done() <-chan struct{} { return s.done }

// Err returns nil while the node is running, ErrClosed after Close, or the failure that stopped it.
func (s *Server) Err() error { return context.Cause(s.ctx) }

// Ready waits until the node knows a leader and has applied all committed entries. This is the same
// condition that /readyz checks. If ctx is done first, the error includes the reason why the node
// is not ready. If the node stops, Ready returns the result of Err.
func (s *Server) Ready(ctx context.Context) error { return s.awaitReady(ctx, false) }

// ReadyExceptPeers is like Ready, but it also returns nil if the node is only waiting for other
// members to come up, or for a restore. Use it to report readiness to a service manager that starts the
// nodes one after another.
func (s *Server) ReadyExceptPeers(ctx context.Context) error { return s.awaitReady(ctx, true) }

func (s *Server) awaitReady(ctx context.Context, exceptPeers bool) error {
	for {
		err := s.checkReady(ctx, exceptPeers)
		if s.Err() != nil || err == nil {
			return s.Err()
		}
		select {
		case <-s.done:
		case <-time.After(readyInterval):
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

// checkReady returns the reason why the node is not ready, or nil.
func (s *Server) checkReady(ctx context.Context, exceptPeers bool) error {
	var awaitsPeers bool
	var err error
	if isClosed(s.opened) {
		awaitsPeers, err = s.api.Handlers().Ready(ctx)
	} else {
		w := s.waiting.Load()
		awaitsPeers = w.Peers
		err = fmt.Errorf("node %s is not open yet: %s", s.cfg.ID, w.Reason)
	}

	awaitsOthers := awaitsPeers || errors.Is(err, state.ErrAwaitingRestore)
	if awaitsOthers && exceptPeers {
		return nil
	}
	return err
}

// Client returns the node's client, which connects in process and has the operator role. If other
// members have an API port, the client also connects to them, using the node's certificate.
//
// Client always returns the same client. When the node stops, the client is closed, and its calls
// fail with an error that wraps both client.ErrClosed and the result of Err.
func (s *Server) Client() *client.Client { return s.client }

func (s *Server) localAddr() string { return cmp.Or(s.cfg.AdvertiseAPI, inProcessAddr) }

// dial is the dialer of the node's own client. That client has no TLS configuration of its own. If
// Config.TLS is set, dial therefore wraps connections to other nodes in TLS.
func (s *Server) dial(ctx context.Context, addr string) (net.Conn, error) {
	if addr == s.localAddr() {
		select {
		case <-s.opened:
			return s.api.DialLocal(ctx)
		case <-s.done:
			return nil, s.Err()
		case <-ctx.Done():
			return nil, s.checkReady(ctx, false)
		}
	}

	c, err := s.names.Dial(ctx, addr)
	if err != nil || s.cfg.TLS == nil {
		return c, err
	}

	conf := s.cfg.TLS.Client()
	conf.ServerName, _, _ = net.SplitHostPort(addr) // addr is valid, because dialing it succeeded
	conf.NextProtos = []string{"h2"}
	secured := tls.Client(c, conf)
	if err := secured.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return secured, nil
}

// ID returns the ID of the node.
func (s *Server) ID() string { return s.cfg.ID }

// RaftAddr returns the advertised address of the Raft port, or "" if there is none.
func (s *Server) RaftAddr() string { return s.cfg.AdvertiseRaft }

// APIAddr returns the advertised address of the gRPC port, or "" if there is none.
func (s *Server) APIAddr() string { return s.cfg.AdvertiseAPI }

// HTTPAddr returns the advertised address of the HTTP port, or "" if there is none.
func (s *Server) HTTPAddr() string { return s.cfg.AdvertiseHTTP }

// Node returns the low-level node. It returns nil while a new node is waiting to form or join its
// cluster. The caller must not close the returned node. Unlike the rest of this package, the node's
// API is not stable.
func (s *Server) Node() *raftnode.Node {
	if !isClosed(s.opened) {
		return nil
	}
	return s.node
}

// HasMember reports whether a node is in the latest membership that this node knows, without waiting for a leader.
func (s *Server) HasMember(id string) bool { return s.Node() != nil && s.Node().HasMember(id) }

// Principal returns the name of the authenticated caller. Call it from the handler of a service
// that was registered with Config.RegisterServices. The result is the common name in the caller's
// certificate, or the principal of the caller's token. If TLS is off, Principal returns "".
func Principal(ctx context.Context) string { return server.Principal(ctx) }
