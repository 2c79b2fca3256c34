package raftnode

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/consensus"
)

// Node is a running cluster node. Its methods are safe for concurrent use.
type Node struct {
	*core
	role *role

	// Writes.
	proposer   *proposer
	dispatcher *dispatcher
	session    *clientSession
	keepalives *keepalives

	// Reads and watches.
	reader  *reader
	history *watch.History
	znodes  ZnodeFeed
	serving *serving

	// Cluster management.
	reporter   *reporter
	announcer  *announcer
	comparer   *comparer
	membership *membership
	admin      *admin
	duties     *leaderDuties

	urgentElections *urgentElections

	// Monitoring.
	health      *healthMonitor
	activity    *activity
	connections *connectionFinder
	monitor     *Monitor
	sizes       *SizeService
	metrics     *collector

	started atomic.Bool // true if the start has been logged but the stop has not
}

// Open starts a node. If the directory is new, Open blocks until the node has bootstrapped or
// joined a cluster (see Config.InitialCluster) or until ctx is done. It does not wait for a leader.
func Open(ctx context.Context, cfg Config) (_ *Node, err error) {
	defer func() {
		if err != nil && cfg.RaftListener != nil {
			_ = cfg.RaftListener.Close() // the replica may have closed it
		}
	}()

	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("config: %w", err)
	}

	cfg.Dir, err = platform.Abs(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("resolve the data directory: %w", err)
	}

	if err := cfg.checkTLSRequirement(); err != nil {
		return nil, err
	}

	cfg, err = cfg.listen()
	if err != nil {
		return nil, err
	}

	isNewDirectory := consensus.IsNew(cfg.Dir)
	n := newNode(cfg)
	if cfg.TLS != nil {
		n.TLS().SetRevocations(func(key string) bool { return n.State().IsKeyRevoked(key) })
		n.replica.Go(n.refreshCertificates)
	}
	if err := n.replica.Open(ctx); err != nil {
		_ = n.Close() // the original error is more useful
		return nil, err
	}
	if err := n.recordTLS(isNewDirectory); err != nil {
		_ = n.Close() // as above
		return nil, err
	}

	n.replica.Go(n.announcer.keepAnnounced)
	n.serving.start()
	n.replica.Go(n.reader.keepAgeLow)
	n.replica.Go(n.comparer.compareStates)
	n.replica.Go(n.activity.countActivity)
	n.replica.Go(n.health.auditState)
	n.replica.Go(n.urgentElections.run)
	if err := n.metrics.register(); err != nil {
		_ = n.Close() // as above
		return nil, err
	}

	n.started.Store(true)
	n.log.Info("node started", "group", n.replica.GroupID(), "build", ReadBuild().Version, "raft", cfg.RaftAddr,
		"api", cfg.APIAddr, "http", cfg.HTTPAddr)
	return n, nil
}

// newNode assembles a node without starting anything. The state machine and the replica come last,
// because they call back into the components.
func newNode(cfg Config) *Node {
	n := &Node{core: &core{cfg: cfg, log: cfg.Logger}}
	n.createComponents()

	n.fsm = fsm.New(fsm.Config{
		MaxLevel:   cfg.featureLevel,
		Publisher:  publisher{History: n.history, znodes: &n.znodes, urgent: n.urgentElections, state: n.State},
		OnStop:     n.handleStop,
		OnChecksum: n.comparer.recordHashPoint,
		IsAwaited:  func() bool { return n.replica.MayHaveProposals() },
		Observer:   cfg.Observer,
	})
	n.znodes.state = n.fsm.State()
	n.znodes.published = make(chan struct{}, 1)

	n.replica = consensus.New(n.replicaConfig())
	return n
}

// createComponents creates the components. Each depends only on those before it.
func (n *Node) createComponents() {
	c := n.core
	n.role = &role{core: c}

	n.reader = newReader(c, n.role)
	n.history = watch.New(watch.Config{MaxBytes: c.cfg.WatchHistoryBytes, TablePath: n.tablePath, Servers: n.feedAudience})
	n.serving = newServing(c, n.role, n.reader, n.history)

	load := newLoadMeter(c.cfg.ID)
	n.proposer = &proposer{core: c, inFlight: admission.NewBudget(c.cfg.MaxInFlightBytes), recorder: load.writes}
	merger := &merger{core: c, open: map[mergeKey]*mergedMessage{}}
	n.dispatcher = &dispatcher{core: c, role: n.role, proposer: n.proposer, merger: merger}
	n.session = &clientSession{core: c, dispatcher: n.dispatcher, registering: make(chan struct{}, 1)}
	n.keepalives = &keepalives{core: c, role: n.role, dispatcher: n.dispatcher, reader: n.reader, serving: n.serving}

	n.reporter = &reporter{core: c, serving: n.serving}
	n.announcer = &announcer{core: c, dispatcher: n.dispatcher}
	n.comparer = &comparer{core: c, role: n.role, dispatcher: n.dispatcher}
	grants := &missingGrants{core: c, grants: map[catalog.Grant]struct{}{}}
	n.membership = &membership{
		core: c, reader: n.reader, role: n.role, proposer: n.proposer, reporter: n.reporter, missingGrants: grants,
	}
	restorer := &restorer{core: c, reader: n.reader, role: n.role, proposer: n.proposer, restoring: make(chan struct{}, 1)}
	n.admin = &admin{core: c, serving: n.serving, reader: n.reader, membership: n.membership, restorer: restorer}
	n.duties = &leaderDuties{
		core: c, role: n.role, proposer: n.proposer, reporter: n.reporter, announcer: n.announcer,
		comparer: n.comparer, membership: n.membership, restorer: restorer, history: n.history,
	}
	n.urgentElections = &urgentElections{core: c, role: n.role, dispatcher: n.dispatcher, wake: make(chan struct{}, 1)}

	n.health = &healthMonitor{
		core: c, role: n.role, serving: n.serving, comparer: n.comparer, taskErrors: &n.duties.taskErrors,
		missingGrants: grants,
	}
	n.activity = &activity{core: c, health: n.health, load: load}
	n.connections = &connectionFinder{core: c}
	n.monitor = &Monitor{core: c, reporter: n.reporter, health: n.health, activity: n.activity, connections: n.connections}
	n.sizes = &SizeService{core: c, role: n.role, scan: make(chan struct{}, 1)}
	n.metrics = &collector{
		core: c, role: n.role, membership: n.membership, inFlight: n.proposer.inFlight, status: n.Status,
		serving: n.serving, load: load,
	}
}

// replicaConfig connects the replica to the state machine and the components.
func (n *Node) replicaConfig() consensus.Config {
	cfg := n.cfg
	return consensus.Config{
		ID:              cfg.ID,
		Dir:             cfg.Dir,
		Listen:          cfg.RaftAddr,
		Advertise:       cfg.AdvertiseRaft,
		MovedFrom:       cfg.MovedFrom,
		NewAddress:      cfg.newAddress,
		InitialCluster:  cfg.InitialCluster,
		RequireExisting: cfg.RequireExisting,
		Build:           uint32(cfg.featureLevel),
		Timeout:         cfg.HeartbeatTimeout,
		OnWait:          cfg.OnWait,
		OnNewDirectory:  cfg.OnNewDirectory,
		Faults:          cfg.Faults,
		Network:         cfg.Network,
		LookupHost:      cfg.LookupHost,
		TLS:             cfg.credentials(),
		Logger:          cfg.Logger,

		Machine:   &fsmAdapter{FSM: n.fsm, role: n.role, applyHook: cfg.apply},
		Verify:    fsm.VerifyEntry,
		ClusterID: func() string { return n.State().Cluster().ID },
		Report:    n.reporter.report,
		Snapshots: n.snapshotPolicy(),
		Lead:      n.duties.lead,
		OnAppend:  n.metrics.load.observeAppend,
		// The cluster may be the successor of another cluster if it was restored from a snapshot. A
		// leader cannot rule that out until it is serving and has the full state.
		MayBeSuccessor: func() bool { return !n.Leads() || new(n.State().Cluster()).Restored() },
		Handlers: map[uint8]consensus.Handler{
			methodReadIndex:   n.reader.serveReadIndex,
			methodForward:     n.dispatcher.serveForward,
			methodHash:        n.comparer.serveHash,
			methodActivity:    n.activity.serveActivity,
			methodNextChanges: n.membership.serveNextChanges,
			methodConnections: n.connections.serveConnections,
			methodAdmin:       n.admin.serveAdmin,
			methodReadUpload:  n.admin.serveReadUpload,
			methodBackups:     n.monitor.serveBackupListing,
			methodRecordSizes: recordSizesCall.handler(n.sizes),
			methodReadSizes:   readSizesCall.handler(n.sizes),
			methodTableSize:   tableSizeCall.handler(n.sizes),
			methodSizeAdvice:  sizeAdviceCall.handler(n.sizes),
			methodServerSizes: serverSizesCall.handler(n.sizes),
		},
	}
}

func (n *Node) tablePath(id catalog.TableID) (string, bool) {
	t, ok := n.fsm.State().TableByID(id)
	if !ok {
		return "", false
	}
	return t.Path, true
}

// handleStop shuts the node down when its state machine cannot continue.
func (n *Node) handleStop(e *fsm.StopError) {
	if errors.As(e, new(*fsm.LevelError)) || errors.Is(e, fsm.ErrUnknownKind) {
		n.replica.Fail(fmt.Errorf("%w: %w", ErrOldBuild, e))
		return
	}
	n.replica.FailToApply(e)
}

// Done returns a channel that is closed when the node has stopped, either on its own or because of
// Close.
func (n *Node) Done() <-chan struct{} { return n.replica.Done() }

// Err returns the reason why the node stopped. It returns nil while the node is running, and
// ErrClosed after Close.
func (n *Node) Err() error { return n.replica.Err() }

// Close transfers leadership if this node is the leader, stops all background work, and releases
// the data directory. It returns within about 10 seconds even if the disk hangs. Pending calls fail
// with ErrClosed or ErrOutcomeUnknown.
func (n *Node) Close() error {
	err := n.replica.Close()
	n.history.Close()
	n.metrics.unregister()
	// If the node stopped with any other error, the replica has already logged the reason.
	wasStarted := n.started.Swap(false)
	if wasStarted && errors.Is(n.Err(), ErrClosed) {
		n.log.Info("node stopped")
	}
	return err
}

// Watch subscribes to changes starting at a revision; see package watch.
//
// While CheckServing returns an error, existing subscriptions are closed and new ones are rejected with
// that error. The caller should resume from its last revision on another node, or on this node once
// it serves again.
func (n *Node) Watch(o watch.Options) (*watch.Subscription, error) {
	if err := n.Err(); err != nil {
		return nil, err
	}
	if err := n.role.checkReadable(); err != nil {
		return nil, err
	}
	if err := n.checkNotAwaiting(n.State()); err != nil {
		return nil, err
	}
	return n.history.Subscribe(o)
}

// WatchStats returns the statistics of the node's watch history.
func (n *Node) WatchStats() watch.Stats { return n.history.Stats() }
