package raftnode

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/consensus"
)

// Node is a running cluster node. Its methods are safe for concurrent use.
type Node struct {
	findConnection atomic.Pointer[func(catalog.ClientID) (Connection, bool)]
	conditions     atomic.Pointer[func() []HealthIssue]
	uploads        sync.Map // of *upload, by ID

	cfg     Config
	log     *slog.Logger
	history *watch.History
	znodes  ZnodeFeed
	fsm     *fsm.FSM
	replica *consensus.Replica

	current    atomic.Pointer[leadership] // see the leading method
	diverged   atomic.Pointer[divergence] // non-nil if this node is fenced
	upToDate   atomic.Pointer[time.Time]  // see Age
	readRounds readRounds
	forwarded  forwardTracker
	merger     merger
	session    clientSession
	keepalives keepalives
	marker     atomic.Pointer[marker] // the last checksum marker applied
	split      atomic.Pointer[string] // non-nil while no majority of the voters agrees on a state hash
	isolation  *isolation
	taskErrors taskErrors
	outlook    atomic.Pointer[outlook] // result of the leader's last member poll
	inFlight   *admission.Budget       // total size of the commands that have not completed
	// These fields cache the results of the scans for quotaHealth.
	largestConsumer, largestZnodes consumerCache
	restoring                      chan struct{} // semaphore held during a restore
	appends                        appends
	unregister                     func()        // set by Open to a function that unregisters the metrics
	started                        atomic.Bool   // true if the start has been logged but the stop has not
	reads                          atomic.Uint64 // reads served since the node started
	activity                       activity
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

	cfg, err = cfg.listen()
	if err != nil {
		return nil, err
	}
	if info, ok := debug.ReadBuildInfo(); ok {
		warnUntested(cfg.Logger, info)
	}

	n := newNode(cfg)
	if cfg.TLS != nil {
		n.replica.Go(n.refreshCertificates)
	}
	if err := n.replica.Open(ctx); err != nil {
		_ = n.Close() // the original error is more useful
		return nil, err
	}

	n.replica.Go(n.keepAnnounced)
	n.replica.Go(n.watchIsolation)
	n.replica.Go(n.keepAgeLow)
	n.replica.Go(n.compareStates)
	n.replica.Go(n.countActivity)
	if err := n.registerMetrics(); err != nil {
		_ = n.Close() // as above
		return nil, err
	}

	n.started.Store(true)
	n.log.Info("node started", "cluster", n.replica.ClusterID(), "build", ReadBuild().Version, "raft", cfg.RaftAddr,
		"api", cfg.APIAddr, "http", cfg.HTTPAddr)
	return n, nil
}

func newNode(cfg Config) *Node {
	n := &Node{
		cfg: cfg, log: cfg.Logger, appends: newAppends(cfg.ID), restoring: make(chan struct{}, 1), isolation: newIsolation(),
	}
	n.inFlight = admission.NewBudget(cfg.MaxInFlight)
	n.readRounds.n = n
	n.session.n, n.session.registering = n, make(chan struct{}, 1)
	n.keepalives.n = n
	n.history = watch.New(watch.Config{TablePath: func(id catalog.TableID) (string, bool) {
		t, ok := n.fsm.State().TableByID(id)
		if !ok {
			return "", false
		}
		return t.Path, true
	}})

	n.fsm = fsm.New(fsm.Config{
		MaxLevel: cfg.featureLevel, Publisher: publisher{n.history, n},
		OnStop:     n.stopped,
		OnChecksum: func(rev catalog.Revision, _ uint64) { n.marker.Store(&marker{rev, cfg.Clock.Monotonic()}) },
	})
	n.znodes.state = n.fsm.State()
	n.znodes.published = make(chan struct{}, 1)
	n.replica = consensus.New(consensus.Config{
		ID: cfg.ID, Dir: cfg.Dir, Listen: cfg.RaftAddr, Advertise: cfg.AdvertiseRaft, NewAddress: cfg.newAddress,
		InitialCluster: cfg.InitialCluster, Build: uint32(cfg.featureLevel),
		Machine: &fsmAdapter{FSM: n.fsm, n: n}, Lead: n.lead, Handlers: n.handlers(), OnWait: cfg.OnWait,
		OnNewDirectory: cfg.OnNewDirectory,
		// The cluster may be the successor of another cluster if it was restored from a snapshot. A
		// leader cannot rule that out until it is serving and has the full state.
		MayBeSuccessor: func() bool { return !n.Leads() || new(n.State().Cluster()).Restored() },
		Timeout:        cfg.HeartbeatTimeout,
		Snapshots:      n.snapshotPolicy(),
		Verify:         fsm.VerifyEntry, OnAppend: n.appends.observe, Faults: cfg.Faults,
		Network: cfg.Network, LookupHost: cfg.LookupHost, TLS: cfg.TLS, Logger: cfg.Logger,
	})
	return n
}

// The stopped method shuts the node down when its state machine cannot continue.
func (n *Node) stopped(e *fsm.StopError) {
	if level := (*fsm.LevelError)(nil); errors.As(e, &level) {
		n.replica.Fail(fmt.Errorf("%w: %w", ErrOldBuild, e))
		return
	}
	n.replica.Fail(e)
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
	if n.unregister != nil {
		n.unregister()
	}
	// If the node stopped with any other error, the replica has already logged the reason.
	if n.started.Swap(false) && errors.Is(n.Err(), ErrClosed) {
		n.log.Info("node stopped")
	}
	return err
}

// Watch subscribes to changes starting at a revision; see package watch.
//
// While Isolated returns an error, existing subscriptions are closed and new ones are rejected with
// that error. The caller should resume from its last revision on another node, or on this node once
// it is no longer isolated.
func (n *Node) Watch(o watch.Options) (*watch.Subscription, error) {
	if err := n.Err(); err != nil {
		return nil, err
	}
	if err := n.excluded(); err != nil {
		return nil, err
	}
	return n.history.Subscribe(o)
}

// retryInterval is the delay between retries.
const retryInterval = 20 * time.Millisecond

// pause waits for retryInterval. It returns an error if ctx is done or the node stops first.
func (n *Node) pause(ctx context.Context) error {
	t := time.NewTimer(retryInterval)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-n.Done():
		return n.Err()
	}
}
