package raftnode

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/admission"
	"github.com/stavedb/stave/internal/consensus"
	"github.com/stavedb/stave/watch"
)

// Node is one running node. All methods may be called concurrently.
type Node struct {
	cfg     Config
	log     *slog.Logger
	history *watch.History
	fsm     *fsm.FSM
	replica *consensus.Replica

	current     atomic.Pointer[leadership] // see leading
	diverged    atomic.Pointer[divergence] // set: this node is fenced
	rounds      rounds
	forwarded   forwardTracker
	session     clientSession
	keepalives  keepalives
	marker      atomic.Pointer[marker] // the last checksum marker applied
	split       atomic.Pointer[string] // set while no majority of the voters has the same state
	isolation   *isolation
	taskErrors  taskErrors
	nextChanges atomic.Pointer[[]string] // from the last poll of the members, at the leader
	inFlight    *admission.Budget        // bytes of commands without an outcome
	restoring   chan struct{}            // cap 1: held during a restore
	appends     appends
	unregister  func()        // of the metrics; set by Open
	started     atomic.Bool   // the start was logged, and the end was not
	reads       atomic.Uint64 // answered since the start
	activity    activity
}

// Open starts a node. With a new directory it waits until the node has begun or joined a
// cluster, see Config.InitialCluster, or until ctx ends. It does not wait for a leader.
func Open(ctx context.Context, cfg Config) (_ *Node, err error) {
	defer func() {
		if err != nil && cfg.RaftListener != nil {
			_ = cfg.RaftListener.Close() //nolint:errcheck // the replica may have closed it
		}
	}()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("config: %w", err)
	}
	if cfg, err = cfg.listen(); err != nil {
		return nil, err
	}
	n := newNode(cfg)
	if cfg.TLS != nil {
		n.replica.Go(n.refreshCertificates)
	}
	if err := n.replica.Open(ctx); err != nil {
		_ = n.Close() //nolint:errcheck // the first error says more
		return nil, err
	}
	n.replica.Go(n.keepAnnounced)
	n.replica.Go(n.watchIsolation)
	n.replica.Go(n.compareStates)
	n.replica.Go(n.countActivity)
	if err := n.registerMetrics(); err != nil {
		_ = n.Close() //nolint:errcheck // as above
		return nil, err
	}
	n.started.Store(true)
	n.log.Info("node started", "cluster", n.replica.ClusterID(), "build", ReadBuild().Version, "raft", cfg.RaftAddr, "api", cfg.APIAddr, "http", cfg.HTTPAddr)
	return n, nil
}

func newNode(cfg Config) *Node {
	n := &Node{cfg: cfg, log: cfg.Logger, appends: newAppends(cfg.ID), restoring: make(chan struct{}, 1), isolation: newIsolation()}
	n.inFlight = admission.NewBudget(cfg.MaxInFlight)
	n.rounds.n = n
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
		MaxLevel: cfg.level, Publisher: n.history,
		OnStop:     n.stopped,
		OnChecksum: func(rev catalog.Revision, _ uint64) { n.marker.Store(&marker{rev, cfg.Clock.Monotonic()}) },
	})
	n.replica = consensus.New(consensus.Config{
		ID: cfg.ID, Dir: cfg.Dir, Listen: cfg.RaftAddr, Advertise: cfg.AdvertiseRaft, NewAddress: cfg.newAddress,
		InitialCluster: cfg.InitialCluster, Build: uint32(cfg.level),
		Machine: &machine{FSM: n.fsm, n: n}, Lead: n.lead, Handlers: n.handlers(), OnWait: cfg.OnWait, OnNewDirectory: cfg.OnNewDirectory,
		MayBeSuccessor: func() bool { return !n.Leads() || new(n.State().Cluster()).Restored() }, // the state is complete only once it serves
		Timeout:        cfg.HeartbeatTimeout,
		Snapshots:      consensus.SnapshotPolicy{Threshold: cfg.SnapshotThreshold, Interval: cfg.SnapshotInterval, Weigh: fsm.CountCommands},
		Verify:         fsm.VerifyEntry, OnAppend: n.appends.observe, Faults: cfg.Faults,
		Network: cfg.Network, TLS: cfg.TLS, Logger: cfg.Logger,
	})
	return n
}

// stopped ends the node when its state machine cannot continue.
func (n *Node) stopped(e *fsm.StopError) {
	if level := (*fsm.LevelError)(nil); errors.As(e, &level) {
		n.replica.Fail(fmt.Errorf("%w: %w", ErrOldBuild, e))
		return
	}
	n.replica.Fail(e)
}

// Done is closed when the node has ended by itself or by Close.
func (n *Node) Done() <-chan struct{} { return n.replica.Done() }

// Err says why the node ended: nil while it runs, ErrClosed after Close.
func (n *Node) Err() error { return n.replica.Err() }

// Close hands leadership over if this node leads, stops everything the node started and
// releases the directory. It returns within about 10 s even when a disk hangs. Waiting calls
// end with ErrClosed or ErrOutcomeUnknown.
func (n *Node) Close() error {
	err := n.replica.Close()
	n.history.Close()
	if n.unregister != nil {
		n.unregister()
	}
	if n.started.Swap(false) && errors.Is(n.Err(), ErrClosed) { // else the replica has said why it ended
		n.log.Info("node stopped")
	}
	return err
}

// Watch subscribes to changes from a revision on; see package watch. While Isolated returns
// an error, subscriptions end with that error and new ones are refused with it. The caller
// then continues from its last revision at another node, or at this node once it is no longer
// isolated.
func (n *Node) Watch(o watch.Options) (*watch.Subscription, error) {
	if err := n.Err(); err != nil {
		return nil, err
	}
	if err := n.excluded(); err != nil {
		return nil, err
	}
	return n.history.Subscribe(o)
}

// retryInterval is the pause between two attempts.
const retryInterval = 20 * time.Millisecond

// pause waits for retryInterval. It returns an error if ctx or the node ended.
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

// callError maps an error of the replica to the errors that this package documents.
func (n *Node) callError(err error) error {
	for _, m := range []struct {
		is error
		as catalog.Code
	}{{consensus.ErrInvalid, catalog.ErrInvalidArgument}, {consensus.ErrUnavailable, catalog.ErrUnavailable}, {consensus.ErrBusy, catalog.ErrBusy}} {
		if errors.Is(err, m.is) {
			return &catalog.Error{Code: m.as, Message: err.Error()}
		}
	}
	switch {
	case errors.Is(err, consensus.ErrNotLeader):
		return n.notLeader()
	case errors.Is(err, consensus.ErrOutcomeUnknown):
		return fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
	}
	return err
}
