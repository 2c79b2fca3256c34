package consensus

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// blocker is a bit set of reasons why this replica must not be leader.
type blocker uint8

const (
	blockerDisk      blocker = 1 << iota // disk writes are blocked, so no Raft messages are sent
	blockerForbidden                     // set by Replica.ForbidLeading (the replica still votes and replicates)
	blockerStopped                       // the replica has stopped
	blockerSlow                          // the replica was a slow leader; see probation

	anyBlocker = blockerDisk | blockerForbidden | blockerStopped | blockerSlow
)

// terms runs Config.Lead for each term in which this replica is the leader.
type terms struct {
	replica *Replica

	mu    sync.Mutex // protects the fields below
	trans *raftnet.Transport
	// Invariant: the current field is nil whenever any blocker is set.
	blockers blocker
	current  *leadership
	last     *leadership // the most recently started term, whose Lead may still be running
}

// leadership represents one term in which this replica is the leader.
type leadership struct {
	term   uint64
	ctx    context.Context // canceled with the term
	cancel context.CancelCauseFunc
	done   chan struct{} // closed when Lead has returned
}

// forbid adds a blocker. It ends the current term and prevents new terms until the blocker is
// removed. When forbid returns, this replica no longer serves as leader. Unless the blocker is
// blockerForbidden, the replica also stops sending Raft messages.
//
// Blocking outbound messages lets the cluster replace a leader whose disk is hung or failing, which
// hashicorp/raft does not do on its own. See https://github.com/hashicorp/raft/issues/503 and
// https://github.com/hashicorp/raft/issues/614.
func (t *terms) forbid(f blocker) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.blockers |= f
	t.endLocked()
	t.applyLocked()
}

// allow removes a blocker. If this replica is still the Raft leader, it resumes serving its term.
func (t *terms) allow(f blocker) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.blockers &^= f
	t.applyLocked()
	if i := t.replica.current.Load(); i != nil {
		platform.Notify(i.recheck)
	}
}

// control makes the transport enforce the current blockers and all later changes to them.
func (t *terms) control(trans *raftnet.Transport) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.trans = trans
	t.applyLocked()
}

func (t *terms) applyLocked() {
	if t.trans != nil {
		t.trans.SetCandidacy(t.blockers == 0)
		t.trans.BlockOutbound(t.blockers&^blockerForbidden != 0)
	}
}

func (t *terms) has(f blocker) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.blockers&f != 0
}

// term returns the term in which this replica is serving as leader, or 0 if it is not.
func (t *terms) term() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.current == nil {
		return 0
	}
	return t.current.term
}

// context returns a context that is canceled when the given term ends. It returns false if this
// replica is not the leader of that term.
func (t *terms) context(term uint64) (context.Context, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.current == nil || t.current.term != term {
		return nil, false
	}
	return t.current.ctx, true
}

// lastTerm returns the last term in which this replica was the leader, or 0 if there is none.
func (t *terms) lastTerm() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.last == nil {
		return 0
	}
	return t.last.term
}

func (t *terms) leads() bool { return t.term() != 0 }

func (t *terms) endLocked() {
	if t.current != nil {
		t.current.cancel(ErrNotLeader)
		t.current = nil
	}
}

// update records the term in which this replica is the Raft leader. The term is 0 if the replica is
// not the leader.
func (t *terms) update(term uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.blockers != 0 {
		term = 0
	}
	if t.current != nil && t.current.term != term {
		t.endLocked()
	}
	if t.current != nil || term == 0 {
		return
	}

	ctx, cancel := context.WithCancelCause(t.replica.ctx)
	l := &leadership{term: term, ctx: ctx, cancel: cancel, done: make(chan struct{})}
	before := t.last
	started := t.replica.Go(func() {
		defer close(l.done)
		if before != nil {
			<-before.done
		}
		if ctx.Err() == nil {
			t.replica.cfg.Lead(ctx, term)
		}
	})
	if started {
		t.current = l
		t.last = l
	}
}

// watchTerms tracks the leadership of a Raft instance. It must keep receiving from the notify
// channel, or hashicorp/raft blocks.
//
// A leader transfers leadership after ForbidLeading, or if its uncommitted entries make no progress for
// three election timeouts. Without the transfer, no other node would be elected, because followers
// with hung disks still respond to heartbeats.
func (i *instance) watchTerms() {
	ticker := time.NewTicker(i.replica.cfg.Timeout / 4)
	defer ticker.Stop()

	var progress replication
	var tried time.Time
	leaderChanged := i.observeLeader()
	for {
		select {
		case <-i.notify:
		case <-leaderChanged:
		case <-i.recheck:
		case <-ticker.C:
		case <-i.replica.Done():
			return
		}

		term := i.leaderTerm()
		i.replica.terms.update(term)
		i.followed.refresh(i)
		found, stuck := progress.update(i, term)
		i.stalls.Store(&found)
		threshold := 3 * i.replica.ElectionTimeout()
		stalled := stuck >= threshold
		canResign := term != 0 && !i.replica.terms.has(blockerDisk|blockerSlow)
		shouldResign := stalled || i.replica.terms.has(blockerForbidden)
		if !canResign || !shouldResign || time.Since(tried) < threshold {
			continue
		}

		tried = time.Now()
		commit := i.raft.CommitIndex()
		i.replica.Go(func() { i.resign(term, commit) })
	}
}

// resign transfers leadership away from this replica after ForbidLeading, or because its commit
// index is stuck at the given value.
//
// The transfer is aborted if the commit index advances, because the first voter to catch up may be
// the slow voter that the commit was waiting for. Transferring leadership to that voter would end a
// term that has just started to make progress, and the next leader would repeat the mistake.
func (i *instance) resign(term, commit uint64) {
	r := i.replica
	forbidden := r.terms.has(blockerForbidden)
	err := r.transfer(r.ctx, "", func() bool {
		if forbidden {
			return true
		}

		// Wait briefly, because the target's acknowledgment may still be in flight.
		if !r.Sleep(r.cfg.Timeout/10 + r.Slack()) {
			return false
		}
		return i.raft.CommitIndex() == commit
	})
	if forbidden || i.raft.CommitIndex() == commit || err == nil {
		r.log.Warn("leader cannot continue; transferring leadership", "term", term, "stalled", !forbidden, "error", err)
	}
}

// leaderTerm returns the current term if hashicorp/raft is in the leader state, and 0 otherwise.
func (i *instance) leaderTerm() uint64 {
	term := i.raft.CurrentTerm()
	if i.raft.State() != raft.Leader || i.raft.CurrentTerm() != term {
		return 0
	}
	return term
}

// Leads reports whether this replica is the leader and is allowed to be.
func (r *Replica) Leads() bool { return r.terms.leads() }

// DiskBlocked returns Status.DiskBlocked.
func (r *Replica) DiskBlocked() bool { return r.terms.has(blockerDisk) }

// ForbidLeading prevents this replica from being leader until it is reopened. The replica still
// votes and acknowledges entries, because its log is intact.
func (r *Replica) ForbidLeading() { r.terms.forbid(blockerForbidden) }
