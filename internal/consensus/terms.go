package consensus

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// fault is a reason why this replica must not lead.
type fault uint8

const (
	faultDisk   fault = 1 << iota // writes are held: no message of raft is sent
	faultFenced                   // see Replica.ForbidLeading: the replica still votes and replicates
	faultEnded                    // the replica has ended
)

// terms runs Config.Lead for the terms that this replica leads.
type terms struct {
	r     *Replica
	mu    sync.Mutex // guards the rest
	trans *raftnet.Transport
	// Invariant: if faults is not 0, current is nil.
	faults  fault
	current *leading
	last    *leading // the last term begun: its Lead may still run
}

// leading is one term that this replica leads.
type leading struct {
	term   uint64
	ctx    context.Context //nolint:containedctx // canceled with the term
	cancel context.CancelCauseFunc
	done   chan struct{} // closed when Lead has returned
}

// forbid ends the present term, and no term begins before allow. When forbid returns,
// this replica no longer serves as leader, and with a disk fault it sends no more
// messages of raft.
func (t *terms) forbid(f fault) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.faults |= f
	t.endLocked()
	t.applyLocked()
}

// allow removes a fault. If raft still leads, its term begins again.
func (t *terms) allow(f fault) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.faults &^= f
	t.applyLocked()
	if i := t.r.current.Load(); i != nil {
		select {
		case i.recheck <- struct{}{}:
		default:
		}
	}
}

// control applies present and later faults to raft's transport.
func (t *terms) control(trans *raftnet.Transport) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.trans = trans
	t.applyLocked()
}

func (t *terms) applyLocked() {
	if t.trans != nil {
		t.trans.SetCandidacy(t.faults == 0)
		t.trans.BlockOutbound(t.faults&(faultDisk|faultEnded) != 0)
	}
}

func (t *terms) has(f fault) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.faults&f != 0
}

// term returns the term that this replica leads, 0 if none.
func (t *terms) term() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.current == nil {
		return 0
	}
	return t.current.term
}

// context returns a context that is canceled with a term, or false if this replica does not lead it.
func (t *terms) context(term uint64) (context.Context, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.current == nil || t.current.term != term {
		return nil, false
	}
	return t.current.ctx, true
}

// lastTerm returns the last term that this replica has led, 0 if none.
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

// update sets the term that raft leads, 0 for none.
func (t *terms) update(term uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.faults != 0 {
		term = 0
	}
	if t.current != nil && t.current.term != term {
		t.endLocked()
	}
	if t.current != nil || term == 0 {
		return
	}
	ctx, cancel := context.WithCancelCause(t.r.ctx)
	l, before := &leading{term: term, ctx: ctx, cancel: cancel, done: make(chan struct{})}, t.last
	if t.r.Go(func() {
		defer close(l.done)
		if before != nil {
			<-before.done
		}
		if ctx.Err() == nil {
			t.r.cfg.Lead(ctx, term)
		}
	}) {
		t.current, t.last = l, l
	}
}

// watchTerms follows the leadership of a raft instance. It must always read notify, or
// raft blocks. A leader hands leadership over if it must not lead, or if it has
// uncommitted entries that make no progress for three election timeouts. Otherwise
// no other node would be elected, because followers with hanging disks still answer
// heartbeats.
func (i *instance) watchTerms() {
	ticker := time.NewTicker(i.r.cfg.Timeout / 4)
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
		case <-i.r.Done():
			return
		}
		term := i.ledTerm()
		i.r.terms.update(term)
		i.followed.refresh(i)
		conditions, stuck := progress.update(i, term)
		i.stalled.Store(&conditions)
		patience := 3 * i.r.ElectionTimeout()
		stalled := stuck >= patience
		if term == 0 || i.r.terms.has(faultDisk) || !stalled && !i.r.terms.has(faultFenced) || time.Since(tried) < patience {
			continue
		}
		tried = time.Now()
		commit := i.raft.CommitIndex()
		i.r.Go(func() { i.resign(term, commit) })
	}
}

// resign transfers the leadership of a replica that is fenced, or whose commit index is stuck at commit.
//
// The voter that catches up first may be the slow one that the commit was waiting for. A transfer to it
// would end a term that has just started to work, and the next leader would do the same.
func (i *instance) resign(term, commit uint64) {
	r := i.r
	fenced := r.terms.has(faultFenced)
	err := r.transfer(r.ctx, "", func() bool {
		return fenced || r.Sleep(r.cfg.Timeout/10+r.Slack()) && i.raft.CommitIndex() == commit // its acknowledgment may be in flight
	})
	if fenced || i.raft.CommitIndex() == commit || err == nil {
		r.log.Warn("leader cannot continue, transferring leadership", "term", term, "stalled", !fenced, "error", err)
	}
}

// ledTerm returns the term that raft leads, 0 if it does not.
func (i *instance) ledTerm() uint64 {
	term := i.raft.CurrentTerm()
	if i.raft.State() != raft.Leader || i.raft.CurrentTerm() != term {
		return 0
	}
	return term
}

// ForbidLeading stops this replica from leading until it is reopened. The replica still votes
// and acknowledges entries, because its log is intact.
func (r *Replica) ForbidLeading() { r.terms.forbid(faultFenced) }
