package consensus

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/consensus/raftnet"
)

const (
	// answerTimeout is how long an ending replica waits for the outcomes of its proposals, and
	// shutdownTimeout how long Close waits for the replica to do so.
	answerTimeout   = time.Second
	shutdownTimeout = 2 * time.Second
	// logBytes is the default of SnapshotPolicy.Bytes.
	logBytes = 64 << 20
)

// instance is a running raft on the stores of a replica.
type instance struct {
	r     *Replica
	raft  *raft.Raft
	trans *raftnet.Transport

	notify    chan bool     // raft reports here that leadership begins or ends
	recheck   chan struct{} // cap 1: makes watchTerms check the leadership again
	proposals chan proposal // in the order raft got them; has room for all proposals under way

	followed followed
	stalled  atomic.Pointer[[]Condition] // see replication
	pending  atomic.Int64                // proposals without an outcome

	mu                    sync.RWMutex  // guards closing and transferring: raft gets no entry after they are set
	closing, transferring bool          // no entry is accepted
	gone                  chan struct{} // closed when no more proposals are answered
}

// runRaft opens raft, sends the result to opened, and answers proposals until the replica ends. Then it
// closes raft and its connections together, because raft waits for messages that are under way. It returns
// when every goroutine of raft has ended, which a hanging disk may delay.
func (r *Replica) runRaft(opened chan<- error) {
	i, err := r.openRaft()
	opened <- err
	if err != nil {
		return
	}
	abandon := sync.OnceFunc(func() { close(i.gone) })
	context.AfterFunc(r.ctx, func() {
		r.current.Store(nil)
		time.AfterFunc(answerTimeout, abandon)
		i.mu.Lock()
		defer i.mu.Unlock()
		i.closing = true
		close(i.proposals)
	})
	i.drain()
	abandon()
	down := i.raft.Shutdown()
	_ = i.trans.Close() //nolint:errcheck // the port stays with the replica; nothing else can fail
	_ = down.Error()    //nolint:errcheck // never fails
}

// openRaft starts raft on the stores of the replica.
func (r *Replica) openRaft() (_ *instance, err error) {
	if err := r.stores.AlignWithSnapshot(r.snaps.newest()); err != nil {
		return nil, fmt.Errorf("align log with snapshot: %w", err)
	}
	if err := r.checkStarted(); err != nil {
		return nil, err
	}
	if err := r.bootstrap(); err != nil {
		return nil, err
	}
	if last, err := r.stores.LastIndex(); err != nil {
		return nil, fmt.Errorf("last index of the log: %w", err)
	} else if err := r.markStarted(last); err != nil { // before raft votes
		return nil, err
	}
	i := &instance{
		r: r, notify: make(chan bool, 64), recheck: make(chan struct{}, 1), proposals: make(chan proposal, 1024), gone: make(chan struct{}),
	}
	i.trans = raftnet.NewTransport(raftnet.TransportConfig{
		Mux: r.mux, Owner: i, Trusts: r.trusts, PreVoteDelay: r.cfg.Timeout * 3 / 4, Lease: r.cfg.Timeout, VoteLatency: r.voteLatency,
	})
	opened := false
	defer func() { // also when a hanging disk ends this goroutine, see raftlog.Stores.Log
		if !opened {
			err = errors.Join(err, i.trans.Close())
		}
	}()
	r.terms.control(i.trans) // before raft runs
	m := &machine{StateMachine: r.cfg.Machine, r: r, persisting: make(chan struct{}, 1)}
	i.raft, err = raft.NewRaft(i.raftConfig(), m, snapshotLog{r.stores, r}, r.stores.Stable(), r.snaps, i.trans)
	if err != nil {
		return nil, fmt.Errorf("open raft: %w", errors.Join(m.restoreErr, err))
	}
	opened = true
	r.current.Store(i)
	i.trans.SetRaft(i.raft)
	r.Go(func() { r.saveBook(i) })
	r.Go(i.watchTerms)
	r.Go((&timers{i: i}).run)
	r.Go(func() { i.takeSnapshots(m) })
	return i, nil
}

func (i *instance) raftConfig() *raft.Config {
	cfg := &i.r.cfg
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(i.r.DirectoryID())
	c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLeaseTimeout = cfg.Timeout, cfg.Timeout, cfg.Timeout
	c.CommitTimeout = cfg.Timeout / 10
	c.MaxAppendEntries = 64
	c.BatchApplyCh = true
	c.SnapshotThreshold = math.MaxUint64 // see takeSnapshots
	c.TrailingLogs = 1                   // see snapshotLog
	c.NotifyCh = i.notify
	c.ShutdownOnRemove = false
	c.Logger = raftLogger(i.r.log)
	return c
}

// raftLogger passes the warnings of raft to slog at debug level only, because raft reports several times a
// second that a peer is down. This package logs each event that an operator may act on once.
func raftLogger(l *slog.Logger) hclog.Logger {
	level := hclog.Off
	if l.Enabled(context.Background(), slog.LevelDebug) {
		level = hclog.Warn
	}
	out := slog.NewLogLogger(l.With("part", "raft").Handler(), slog.LevelDebug).Writer()
	return hclog.New(&hclog.LoggerOptions{Level: level, Output: out, DisableTime: true})
}

// await waits until no more proposals are answered, for d at most.
func (i *instance) await(d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-i.gone:
	case <-timer.C:
	}
}

// serverOf returns a member in the form of raft's configuration. The directory is raft's ServerID, so that
// raft itself counts votes and acknowledgements by directory, and the node id its ServerAddress: raft
// refuses two directories under one node id, and an id can change its directory only by being removed and
// added.
func serverOf(node, directory string) raft.Server {
	return raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(directory), Address: raft.ServerAddress(node)}
}

// members returns the latest configuration, committed or not.
func (i *instance) members() []Member {
	var out []Member
	for _, s := range i.raft.GetConfiguration().Configuration().Servers {
		out = append(out, Member{ID: string(s.Address), Directory: string(s.ID), Voter: s.Suffrage == raft.Voter})
	}
	return out
}

// view returns the present role of raft; leader is a directory id.
func (i *instance) view() (follower bool, term uint64, leader string) {
	state := i.raft.State()
	term = i.raft.CurrentTerm()
	_, id := i.raft.LeaderWithID()
	return state == raft.Follower, term, string(id)
}

// Synced implements raftnet.Owner, like the next two methods.
func (i *instance) Synced(index uint64) uint64 { return i.r.stores.Synced(index) }

// Covers reports whether raft has all entries that a snapshot covers. A snapshot in the store is no proof
// of that: the state machine may have failed to restore it.
func (i *instance) Covers(index, term uint64) bool {
	l, err := i.r.stores.Get(index)
	return i.raft.AppliedIndex() >= index || err == nil && l.Term == term
}

// SnapshotEnd returns where the newest snapshot ends, if raft has applied all of it.
func (i *instance) SnapshotEnd() uint64 {
	if end, _ := i.r.snaps.newest(); i.raft.AppliedIndex() >= end {
		return end
	}
	return 0
}

// termAt returns the term of the entry at an index, from the log or the newest
// snapshot.
func (r *Replica) termAt(index uint64) (uint64, bool) {
	if at, term := r.snaps.newest(); at == index {
		return term, true
	}
	l, err := r.stores.Get(index)
	return l.Term, err == nil
}
