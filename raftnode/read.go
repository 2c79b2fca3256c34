package raftnode

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"

	"github.com/stavedb/stave/catalog"
)

// Level says how fresh a read must be.
type Level struct {
	kind     levelKind
	revision catalog.Revision
	inc      catalog.Opt[catalog.Incarnation]
}

type levelKind uint8

const (
	levelLinearizable levelKind = iota
	levelAtLeast
	levelStale
)

// Linearizable reads see every write that was acknowledged before the read began, on any node. Stale
// reads see what this node has applied.
var (
	Linearizable = Level{kind: levelLinearizable}
	Stale        = Level{kind: levelStale}
)

// AtLeast reads wait until this node has applied a revision, and then see what it has applied.
func AtLeast(rev catalog.Revision) Level { return Level{kind: levelAtLeast, revision: rev} }

// In sets the incarnation that the revision belongs to. If the cluster is in another incarnation, the
// read fails with a *RestoredError.
func (l Level) In(inc catalog.Incarnation) Level {
	l.inc = catalog.Some(inc)
	return l
}

// State returns the state that this node has applied. It may be old, and wrong if the node is fenced:
// use it only to inspect this node.
func (n *Node) State() *catalog.State { return n.fsm.State() }

// Read returns an immutable state of the wanted freshness, which the caller may keep as long as it
// likes. Errors: ErrUnavailable if no leader, no majority or not the revision is available before ctx
// ends, see UntilIsolated, or if the node was removed from the cluster; *RestoredError; ErrClosed; and
// catalog.ErrDiverged while the node is fenced.
func (n *Node) Read(ctx context.Context, level Level) (*catalog.State, error) {
	if err := cmp.Or(n.Err(), n.excluded()); err != nil {
		return nil, err
	}
	var st *catalog.State
	var err error
	switch level.kind {
	case levelStale:
		st = n.fsm.State()
	case levelAtLeast:
		if st, err = n.fsm.WaitRevision(ctx, level.revision); err != nil {
			err = n.notAppliedError(fmt.Sprintf("revision %d is not here yet, this node is at %d", level.revision, n.fsm.State().Revision()), err)
		}
	default:
		st, err = n.linearizable(ctx)
	}
	if err != nil {
		return nil, withCause(ctx, err)
	}
	if level.inc.Set && level.inc.V != st.Incarnation() {
		return nil, &RestoredError{Current: st.Incarnation()}
	}
	return st, nil
}

func (n *Node) linearizable(ctx context.Context) (*catalog.State, error) {
	for {
		index, err := n.rounds.join(ctx)
		if err == nil {
			return n.await(ctx, index)
		}
		if !errors.Is(err, ErrNotLeader) {
			return nil, err
		}
		if err := n.pause(ctx); err != nil {
			return nil, unavailable("read: no leader was found: %s", causeText(err))
		}
	}
}

// leaderIndex asks the leader for a read index, once for all waiting readers.
func (n *Node) leaderIndex() (uint64, error) {
	leader, ok := n.replica.RemoteLeader()
	if !ok {
		return 0, n.notLeader()
	}
	data, err := leader.Call(n.replica.Context(), methodReadIndex, nil)
	if err != nil {
		return 0, n.notLeader() // reads are repeated until their deadline
	}
	if len(data) != 8 {
		return 0, unavailable("read index from %s has %d bytes", leader.ID, len(data))
	}
	return binary.BigEndian.Uint64(data), nil
}

// await waits until the state contains all entries up to a raft index.
func (n *Node) await(ctx context.Context, index uint64) (*catalog.State, error) {
	st, err := n.fsm.Wait(ctx, index)
	if err != nil {
		return nil, n.notAppliedError(fmt.Sprintf("log index %d is not applied yet, this node is at %d", index, n.fsm.Index()), err)
	}
	return st, nil
}

// notAppliedError returns the error of a read whose state was not available in time.
func (n *Node) notAppliedError(what string, err error) error {
	if e := n.Err(); e != nil {
		return e
	}
	return unavailable("read: %s: %s", what, causeText(err))
}

// causeText returns the text of an error without its code.
func causeText(err error) string {
	var e *catalog.Error
	if errors.As(err, &e) {
		return e.Message
	}
	return err.Error()
}

// rounds provides read indexes: the leader asks the voters, other nodes ask the leader. Readers that are
// queued when a round begins share it; readers that arrive during a round wait for the next one.
type rounds struct {
	n  *Node
	mu struct {
		sync.Mutex
		next    *round
		running bool
	}
}

type round struct {
	done  chan struct{}
	index uint64
	err   error
}

// join waits for a round that began after the call. Its index is at or above
// every write acknowledged before the call.
func (r *rounds) join(ctx context.Context) (uint64, error) {
	r.mu.Lock()
	if r.mu.next == nil {
		r.mu.next = &round{done: make(chan struct{})}
	}
	own := r.mu.next
	if !r.mu.running {
		r.mu.running = true
		if !r.n.replica.Go(r.run) {
			r.mu.running = false
			r.mu.Unlock()
			return 0, ErrClosed
		}
	}
	r.mu.Unlock()
	select {
	case <-own.done:
		return own.index, own.err
	case <-ctx.Done():
		return 0, unavailable("read: leadership was not confirmed: %s", causeText(context.Cause(ctx)))
	}
}

// run runs rounds while readers wait.
func (r *rounds) run() {
	for {
		r.mu.Lock()
		cur := r.mu.next
		r.mu.next = nil
		if cur == nil {
			r.mu.running = false
			r.mu.Unlock()
			return
		}
		r.mu.Unlock()
		cur.index, cur.err = r.n.roundIndex()
		close(cur.done)
	}
}

// roundIndex returns the read index for one round.
func (n *Node) roundIndex() (uint64, error) {
	l := n.leading()
	if l == nil {
		return n.leaderIndex()
	}
	index, err := n.replica.ReadIndex(n.replica.Context(), l.term)
	if err != nil {
		return 0, n.callError(err)
	}
	return index, nil
}
