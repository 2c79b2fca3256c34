package raftnode

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/base/latency"
	"github.com/stavedb/stave/internal/consensus"
)

// Consistency specifies how fresh the result of a read must be.
type Consistency struct {
	kind           consistencyKind
	revision       catalog.Revision
	inc            catalog.Opt[catalog.Incarnation]
	administrative bool
	abort          <-chan struct{} // see Prompt
}

type consistencyKind uint8

const (
	kindLinearizable consistencyKind = iota
	kindAtLeast
	kindStale
)

// A Linearizable read observes every write that was acknowledged, on any node, before the read
// started. It uses the ReadIndex protocol (Raft dissertation, section 6.4). A Stale read observes
// whatever this node has applied; see Node.Age.
var (
	Linearizable = Consistency{kind: kindLinearizable}
	Stale        = Consistency{kind: kindStale}
)

// AtLeast returns a Consistency that waits until this node has applied rev and then reads the
// node's current state.
func AtLeast(rev catalog.Revision) Consistency { return Consistency{kind: kindAtLeast, revision: rev} }

// In returns a copy of c that specifies the incarnation to which the revision belongs. If the
// cluster is in a different incarnation, the read fails with a *catalog.RestoredError.
func (c Consistency) In(inc catalog.Incarnation) Consistency {
	c.inc = catalog.Some(inc)
	return c
}

// Administrative returns a copy of c that also reads a cluster that awaits a restore. Use it to manage the
// cluster, but not to serve applications, which would take the empty state for their data.
func (c Consistency) Administrative() Consistency {
	c.administrative = true
	return c
}

// Prompt returns a copy of c with which a linearizable read makes a single attempt. It fails with ErrUnavailable
// after two election timeouts at the latest, or when abort, which must not be nil, is closed. Concurrent
// readers share the timer, because a context with a timeout for each would cost more than the read.
func (c Consistency) Prompt(abort <-chan struct{}) Consistency {
	c.abort = abort
	return c
}

// State returns the state that this node has applied. The state may be stale, or incorrect if the
// node is quarantined, so use it only to inspect this node.
func (n *Node) State() *state.State { return n.fsm.State() }

// Read returns an immutable state with the requested consistency. The caller may retain the state
// indefinitely.
//
// Read can fail with the following errors:
//   - ErrUnavailable, if the leader, a quorum or the requested revision is not available before ctx
//     is done (see WhileServing), or if the node was removed from the cluster.
//   - *catalog.RestoredError, if the cluster is not in the requested incarnation.
//   - catalog.ErrDiverged, while the node is quarantined.
//   - state.ErrAwaitingRestore, which wraps ErrUnavailable; see Config.AwaitRestore.
//   - ErrClosed, after Close.
func (n *Node) Read(ctx context.Context, consistency Consistency) (*state.State, error) {
	st, err := n.reader.read(ctx, consistency)
	if err != nil {
		return nil, err
	}
	if consistency.administrative {
		return st, nil
	}
	if err := n.checkNotAwaiting(st); err != nil {
		return nil, err
	}
	return st, nil
}

// checkNotAwaiting returns an error if applications must not see a state, because it may precede a restore.
func (n *Node) checkNotAwaiting(st *state.State) error {
	if st.AwaitsRestore() {
		return state.ErrAwaitingRestore
	}
	if n.cfg.AwaitRestore && st.Incarnation().IsZero() {
		return unavailable("node %s has no state yet, and may have to await a restore; start the other members", n.cfg.ID)
	}
	return nil
}

// reader serves reads, and tracks how stale this node's state may be.
type reader struct {
	*core
	role *role

	elections     *electionWaiter
	rounds        readRounds
	upToDate      atomic.Pointer[time.Time]        // see Node.Age
	firstUpToDate atomic.Pointer[catalog.Revision] // see Node.HasAge
}

func newReader(c *core, role *role) *reader {
	r := &reader{core: c, role: role, elections: &electionWaiter{core: c, role: role}}
	r.rounds.fetchIndex = r.roundIndex
	r.rounds.core = c
	return r
}

// read implements Node.Read.
func (r *reader) read(ctx context.Context, consistency Consistency) (*state.State, error) {
	if err := r.replica.Err(); err != nil {
		return nil, err
	}
	if err := r.role.checkReadable(); err != nil {
		return nil, err
	}

	var st *state.State
	var err error
	switch consistency.kind {
	case kindStale:
		st = r.fsm.State()
	case kindAtLeast:
		st, err = r.fsm.WaitRevision(ctx, consistency.revision)
		if err != nil {
			err = r.notAppliedError(fmt.Sprintf("revision %d has not been applied yet (this node is at revision %d)",
				consistency.revision, r.fsm.State().Revision()), err)
		}
	case kindLinearizable:
		if consistency.abort != nil {
			st, err = r.readPromptly(ctx, consistency.abort)
		} else {
			st, err = r.readLinearizable(ctx)
		}
	}

	if err != nil {
		return nil, withCause(ctx, err)
	}
	if consistency.inc.Set && consistency.inc.V != st.Incarnation() {
		return nil, &catalog.RestoredError{Incarnation: st.Incarnation()}
	}
	return st, nil
}

func (r *reader) readLinearizable(ctx context.Context) (*state.State, error) {
	for {
		start := time.Now()
		index, err := r.rounds.join(ctx)
		if errors.Is(err, ErrNotLeader) {
			_ = r.elections.await(ctx) // pause reports why it has failed
			if err := r.pause(ctx); err != nil {
				return nil, unavailable("read: no leader found: %s", causeMessage(err))
			}
			continue
		}
		if err != nil {
			return nil, err
		}

		st, err := r.awaitIndex(ctx, index)
		if err != nil {
			return nil, err
		}
		r.markUpToDate(st, start)
		return st, nil
	}
}

// readPromptly implements Consistency.Prompt.
func (r *reader) readPromptly(ctx context.Context, abort <-chan struct{}) (*state.State, error) {
	round, err := r.rounds.enter(true)
	if err != nil {
		return nil, err
	}

	select {
	case <-round.done:
	case <-round.late:
		return nil, errNotPrompt
	case <-abort:
		return nil, errNotPrompt
	case <-ctx.Done():
		return nil, errNotPrompt
	}
	if round.err != nil {
		return nil, errNotPrompt
	}

	if r.fsm.Index() < round.index {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.replica.ElectionTimeout())
		defer cancel()
	}
	st, err := r.awaitIndex(ctx, round.index)
	if err != nil {
		return nil, err
	}
	r.markUpToDate(st, round.started)
	return st, nil
}

var errNotPrompt = unavailable("read: leadership was not confirmed in time")

// leaderIndex requests a read index from the leader on behalf of all waiting readers.
func (r *reader) leaderIndex() (uint64, error) {
	leader, ok := r.replica.RemoteLeader()
	if !ok {
		return 0, r.notLeader()
	}
	data, err := leader.Call(r.replica.Context(), methodReadIndex, nil)
	if err != nil {
		return 0, r.notLeader() // the read is retried until its deadline
	}

	var index uint64
	if err := codec.Unmarshal(data, &index); err != nil {
		return 0, unavailable("read index response from %s: %s", leader.ID, err)
	}
	return index, nil
}

// awaitIndex waits until all entries up to the given Raft index have been applied.
func (r *reader) awaitIndex(ctx context.Context, index uint64) (*state.State, error) {
	st, err := r.fsm.Wait(ctx, index)
	if err != nil {
		return nil, r.notAppliedError(fmt.Sprintf("log index %d has not been applied yet (this node is at index %d)", index,
			r.fsm.Index()), err)
	}
	return st, nil
}

// notAppliedError returns the error for a read that timed out waiting for this node to apply
// entries.
func (r *reader) notAppliedError(what string, err error) error {
	if e := r.replica.Err(); e != nil {
		return e
	}
	return unavailable("read: %s: %s", what, causeMessage(err))
}

// causeMessage returns the message of err without its code.
func causeMessage(err error) string {
	var e *catalog.Error
	if errors.As(err, &e) {
		return e.Message
	}
	return err.Error()
}

// readRounds batches ReadIndex requests (Raft dissertation, section 6.4). In each round, the leader
// confirms its leadership with the voters, and any other node queries the leader. Readers that are
// queued when a round starts share that round. Readers that arrive during a round wait for the next
// one.
type readRounds struct {
	*core
	fetchIndex func() (uint64, error) // executes one round

	mu struct {
		sync.Mutex
		next    *readRound
		running bool
	}
}

type readRound struct {
	done    chan struct{} // closed once the next three fields are set
	started time.Time
	index   uint64
	err     error

	// These fields are for the readers of Consistency.Prompt.
	prompt atomic.Int32  // their number
	late   chan struct{} // closed by the timer, an election timeout after the first of them has entered
	timer  *time.Timer
}

// join waits for a round that starts after join is called, and returns that round's read index. The
// index covers every write that was acknowledged before the call.
func (r *readRounds) join(ctx context.Context) (uint64, error) {
	own, err := r.enter(false)
	if err != nil {
		return 0, err
	}

	select {
	case <-own.done:
		return own.index, own.err
	case <-ctx.Done():
		return 0, unavailable("read: leadership was not confirmed: %s", causeMessage(context.Cause(ctx)))
	}
}

// enter returns a round that has not started yet.
func (r *readRounds) enter(prompt bool) (*readRound, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if !r.mu.running && !r.replica.Go(r.run) {
		return nil, ErrClosed
	}
	r.mu.running = true

	if r.mu.next == nil {
		r.mu.next = &readRound{done: make(chan struct{})}
	}
	round := r.mu.next
	if prompt && round.prompt.Add(1) == 1 {
		round.late = make(chan struct{})
		round.timer = time.AfterFunc(r.replica.ElectionTimeout(), func() { close(round.late) })
	}
	return round, nil
}

// run executes rounds until no readers are waiting.
func (r *readRounds) run() {
	for {
		r.mu.Lock()
		cur := r.mu.next
		r.mu.running = cur != nil
		r.mu.Unlock()
		if cur == nil {
			return
		}

		// Prompt readers are goroutines of this process, and the previous round has just woken them.
		latency.Gather(func() int { return int(cur.prompt.Load()) })
		r.mu.Lock()
		r.mu.next = nil
		r.mu.Unlock()

		cur.started = time.Now()
		cur.index, cur.err = r.fetchIndex()
		if cur.timer != nil {
			cur.timer.Stop()
		}
		close(cur.done)
	}
}

// roundIndex returns the read index for one round.
func (r *reader) roundIndex() (uint64, error) {
	l := r.role.currentLeadership()
	if l == nil {
		return r.leaderIndex()
	}
	index, err := r.replica.ReadIndex(r.replica.Context(), l.term)
	if err != nil {
		return 0, r.callError(err)
	}
	return index, nil
}

func (r *reader) serveReadIndex(ctx context.Context, from consensus.Member, _ []byte) ([]byte, error) {
	index, err := r.readIndexFor(ctx, from)
	if err != nil {
		return nil, err
	}
	return codec.Marshal(&index)
}

// readIndexFor returns a read index for a follower. It returns 0 and an error if this node is not the leader.
func (r *reader) readIndexFor(ctx context.Context, follower consensus.Member) (uint64, error) {
	if !r.role.isLeading() {
		return 0, r.notLeader()
	}
	index, err := r.rounds.join(ctx)
	if err != nil {
		return 0, err
	}
	r.replica.NotifyCommit(follower) // the reader now waits until its node has applied the index
	return index, nil
}
