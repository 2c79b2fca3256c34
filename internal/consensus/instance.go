package consensus

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/consensus/raftnet"
)

const (
	// outcomeTimeout is how long a stopping replica waits for the outcomes of its proposals.
	// shutdownTimeout is how long Close waits for the replica to stop.
	outcomeTimeout  = time.Second
	shutdownTimeout = 2 * time.Second
)

// logBytes is the default for SnapshotPolicy.Bytes.
var logBytes = knob.New[uint64]("consensus.logBytes", 64<<20, 64<<10)

// instance is a running hashicorp/raft instance on top of a replica's stores.
type instance struct {
	replica *Replica
	raft    *raft.Raft
	trans   *raftnet.Transport
	machine *machine

	notify    chan bool     // receives leadership changes from hashicorp/raft
	recheck   chan struct{} // signals watchTerms to recheck leadership (capacity 1)
	proposals chan proposal // queues proposals in submission order, with capacity for all in-flight proposals

	peers peerRecords
	// leaderSilence is the total time, in nanoseconds, for which the leaders of this replica have been silent.
	leaderSilence atomic.Int64
	// campaignTerm is the last term whose leader this replica has tried to replace.
	campaignTerm atomic.Uint64
	// These channels signal replaceFailedLeaders (capacity 1).
	leaderSuspected, leaderDisconnected chan struct{}

	followed leaderTracker
	stalls   atomic.Pointer[stalls] // the latest result of replication.update
	pending  atomic.Int64           // number of proposals whose outcome is not known yet

	gone chan struct{} // closed once no more proposals will complete

	mu           sync.RWMutex // protects the flags below; no entry is submitted while either is set
	closing      bool         // the replica has stopped
	transferring bool         // a leadership transfer is in progress
}

// runRaft starts Raft and sends the result on the given channel. It delivers proposal outcomes
// until the replica stops. It then shuts down Raft and closes the transport concurrently, because
// Raft's shutdown waits for in-flight messages. It returns once all hashicorp/raft goroutines have
// exited, which can take a long time if the disk is hung.
func (r *Replica) runRaft(opened chan<- error) {
	i, err := r.openRaft()
	opened <- err
	if err != nil {
		return
	}

	abandon := sync.OnceFunc(func() { close(i.gone) })
	context.AfterFunc(r.ctx, func() {
		r.current.Store(nil)
		time.AfterFunc(outcomeTimeout, abandon)
		i.mu.Lock()
		defer i.mu.Unlock()
		i.closing = true
		close(i.proposals)
	})

	i.drain()
	abandon()
	down := i.raft.Shutdown()
	_ = i.trans.Close() // does not close the port and cannot fail
	_ = down.Error()    // never fails
}

// openRaft starts hashicorp/raft on the replica's stores.
func (r *Replica) openRaft() (_ *instance, err error) {
	if err := r.stores.AlignWithSnapshot(r.snaps.Newest()); err != nil {
		return nil, fmt.Errorf("align log with snapshot: %w", err)
	}
	if err := r.checkStarted(); err != nil {
		return nil, err
	}
	if err := r.bootstrap(); err != nil {
		return nil, err
	}

	last, err := r.stores.LastIndex()
	if err != nil {
		return nil, fmt.Errorf("read last log index: %w", err)
	}
	if err := r.markStarted(last); err != nil { // must be recorded before Raft can vote
		return nil, err
	}

	i := &instance{
		replica: r, notify: make(chan bool, 64), recheck: make(chan struct{}, 1), proposals: make(chan proposal, 1024),
		gone: make(chan struct{}), leaderSuspected: make(chan struct{}, 1), leaderDisconnected: make(chan struct{}, 1),
	}
	i.peers.byDirectory = map[string]Peer{}
	i.trans = raftnet.NewTransport(raftnet.TransportConfig{
		Mux: r.mux, Owner: i, Trusts: r.trusts, PreVoteDelay: r.cfg.Timeout * 3 / 4, Lease: r.cfg.Timeout,
		VoteLatency: r.voteLatency,
	})

	opened := false
	defer func() { // also runs if this goroutine is terminated while the disk is hung (see raftlog.exitIfClosed)
		if !opened {
			err = errors.Join(err, i.trans.Close())
		}
	}()

	r.terms.control(i.trans) // must be called before Raft starts
	m := &machine{
		StateMachine: r.cfg.Machine, replica: r, persisting: make(chan struct{}, 1),
		grown: make(chan struct{}, 1),
	}
	i.machine = m
	logs := snapshotLog{LogStore: r.stores, replica: r}
	begin := time.Now()
	i.raft, err = raft.NewRaft(i.raftConfig(), m, logs, r.stores.Stable(), r.snaps, i.trans)
	if err != nil {
		return nil, fmt.Errorf("open raft: %w", errors.Join(m.restoreErr, err))
	}

	opened = true
	r.current.Store(i)
	i.trans.SetRaft(i.raft)
	r.Go(func() { r.runAddressBookWriter(i) })
	r.Go(i.watchTerms)
	r.Go(i.exchangeStatus)
	r.Go(i.shareStored)
	r.Go(i.measureLeaderSilence)
	r.Go(i.replaceFailedLeaders)
	timeouts := &timers{instance: i, overdue: time.Since(begin) > r.cfg.Timeout}
	r.Go(timeouts.run)
	r.Go(func() { i.takeSnapshots(m) })
	return i, nil
}

func (i *instance) raftConfig() *raft.Config {
	cfg := &i.replica.cfg
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(i.replica.DirectoryID())
	c.HeartbeatTimeout = cfg.Timeout
	c.ElectionTimeout = cfg.Timeout
	c.LeaderLeaseTimeout = cfg.Timeout
	c.CommitTimeout = cfg.Timeout / 10
	c.MaxAppendEntries = 64
	c.BatchApplyCh = true
	c.SnapshotThreshold = math.MaxUint64 // see takeSnapshots
	c.TrailingLogs = 1                   // see snapshotLog
	c.NotifyCh = i.notify
	c.ShutdownOnRemove = false
	c.Logger = raftLogger(i.replica.log)
	return c
}

// raftLogger forwards hashicorp/raft warnings to slog. It uses the debug level because the library
// reports an unreachable peer several times per second. This package separately logs each
// actionable event once.
func raftLogger(l *slog.Logger) hclog.Logger {
	level := hclog.Off
	if l.Enabled(context.Background(), slog.LevelDebug) {
		level = hclog.Warn
	}
	out := slog.NewLogLogger(l.With("part", "raft").Handler(), slog.LevelDebug).Writer()
	return hclog.New(&hclog.LoggerOptions{Level: level, Output: out, DisableTime: true})
}

// awaitGone blocks until no more proposals can complete, or until the duration d has elapsed.
func (i *instance) awaitGone(d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-i.gone:
	case <-timer.C:
	}
}

// serverOf converts a member to a raft.Server. The directory ID is the ServerID, so that
// hashicorp/raft counts votes and acknowledgments by directory. The node ID is the ServerAddress,
// so that the library rejects two directories with the same node ID. A node ID can therefore change
// its directory only by being removed and added again.
func serverOf(node, directory string) raft.Server {
	return raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(directory), Address: raft.ServerAddress(node)}
}

// members returns the latest configuration, committed or not.
func (i *instance) members() []Member {
	var out []Member
	for _, s := range i.raft.GetConfiguration().Configuration().Servers {
		out = append(out, memberOf(s))
	}
	return out
}

// member returns the member that has the given directory ID.
func (i *instance) member(directory string) (m Member, ok bool) {
	for _, s := range i.raft.GetConfiguration().Configuration().Servers {
		if string(s.ID) == directory {
			return memberOf(s), true
		}
	}
	return Member{}, false
}

func memberOf(s raft.Server) Member {
	return Member{ID: string(s.Address), Directory: string(s.ID), Voter: s.Suffrage == raft.Voter}
}

// otherMembers returns the members except this replica.
func (i *instance) otherMembers() []Member {
	return slices.DeleteFunc(i.members(), func(m Member) bool { return m.Directory == i.replica.DirectoryID() })
}

// view returns whether this replica is a follower, the current term, and the leader's directory ID.
func (i *instance) view() (follower bool, term uint64, leader string) {
	state := i.raft.State()
	term = i.raft.CurrentTerm()
	_, id := i.raft.LeaderWithID()
	return state == raft.Follower, term, string(id)
}

// Synced implements raftnet.Owner.
func (i *instance) Synced(index uint64) uint64 { return i.replica.stores.Synced(index) }

// Unsynced implements raftnet.Owner.
func (i *instance) Unsynced(index uint64) <-chan struct{} { return i.replica.stores.Unsynced(index) }

// Covers implements raftnet.Owner. It reports whether Raft already has all the entries that a
// snapshot covers. Finding the snapshot in the store would not prove that, because the state
// machine may have failed to restore it.
func (i *instance) Covers(index, term uint64) bool {
	l, err := i.replica.stores.Get(index)
	logged := err == nil && l.Term == term
	return i.raft.AppliedIndex() >= index || logged
}

// SnapshotEnd implements raftnet.Owner. It returns the last index of the newest snapshot, or 0 if
// Raft has not applied that snapshot.
func (i *instance) SnapshotEnd() uint64 {
	if end, _ := i.replica.snaps.Newest(); i.raft.AppliedIndex() >= end {
		return end
	}
	return 0
}

// termAt returns the term of the entry at an index, from the log or the newest
// snapshot.
func (r *Replica) termAt(index uint64) (uint64, bool) {
	if at, term := r.snaps.Newest(); at == index {
		return term, true
	}
	l, err := r.stores.Get(index)
	return l.Term, err == nil
}
